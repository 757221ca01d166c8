"""`Worker`, the base class of link workers, with helpers to call both state machines.

A worker's cursor is its position in the link's source. To advance a link is to send one command,
`Topics.advance_link`, that appends records and stores the new cursor atomically.

That command takes effect only if the cursor has not moved. So a link needs no outbox, unlike a handler.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from typing import Any, ParamSpec, TypeVar

import msgspec

from raftlog import LeadershipLost, Method, OwnNode
from statemachines.topics.link_state import Advance, Link, LinkState, LinkStatus
from statemachines.topics.links.messages import (
    Message,
    StoredRecord,
    decode_batch,
    encode_batch,
    partition_of,
)
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part, Read
from statemachines.topics.partitions.batch import HEADER_BYTES
from statemachines.topics.partitions.isolation import committed_batches
from statemachines.topics.settings import OLD_MAX_BATCH_BYTES

P = ParamSpec("P")
R = TypeVar("R")

CALL_SECONDS = 60.0
"""The timeout of a call to a state machine. After a timeout, the worker is restarted."""
COMMAND_BYTES = 1_000_000
"""The maximum bytes of records or rows in one command."""
UNSTORED_POSITIONS = 10_000
"""How many changes of other tables a link skips before it stores its position."""
_READ_BYTES = 256 << 10
"""The maximum bytes of records to read at once. Decoding them blocks the event loop."""


class LinkBlocked(Exception):
    """A link cannot continue until an operator fixes something. The message says what to fix."""


class LinkEnd:
    """One end of a link: a handle for calling a state machine through this node."""

    def __init__(self, node: OwnNode) -> None:
        self.node = node

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Run a command, or a query on this node's local state. Later queries see the command's effect."""
        async with asyncio.timeout(CALL_SECONDS):
            await asyncio.sleep(0)  # a query that is answered at once would let nothing else run
            answer = await self.node.call(0, method, *args, **kwargs)
            if not method.call.is_query and self.node.is_local and self.node.leader(0) != self.node.id:
                await self.node.catch_up(0)
            return answer

    async def catch_up(self) -> None:
        """Wait until queries reflect all commands so far."""
        async with asyncio.timeout(CALL_SECONDS):
            await self.node.catch_up(0)

    @property
    def applied(self) -> int:
        """The index of the last log entry that this node has applied."""
        return self.node.applied(0)

    async def wait_for_change(self, applied: int) -> None:
        """Wait until an entry after `applied` is applied, or the leader changes."""
        if self.applied == applied:
            await self.node.wait_for_change(0)


class Worker[L: Link, C: msgspec.Struct](ABC):
    """Runs a link from its stored position until an error occurs. The runner then starts a new worker.

    Invariant: `cursor` is the position that `Topics` has stored, or a position up to which nothing is left to
    deliver.
    """

    cursor_type: type[C]

    def __init__(
        self, link: L, state: LinkState, topics: LinkEnd, other: LinkEnd, report: Callable[[LinkStatus], None]
    ) -> None:
        self.link = link
        self.state = state
        self.topics = topics
        self.other_end = other
        """The state machine at the other end of the link: a database, or the source of the events."""
        self.report = report
        self.cluster = topics.node.cluster
        self.cursor = decode_cursor(self.cursor_type, state.cursor)
        self.clock = asyncio.get_running_loop().time
        self.max_record_bytes = COMMAND_BYTES
        """The maximum bytes of records in one `Topics.advance_link` command."""
        self.wake_up = asyncio.Event()
        """Set by a `Watcher` when the source may have changed."""

    @abstractmethod
    async def run(self) -> None:
        """Deliver the link's data until cancelled."""

    async def sleep(self, seconds: float | None = None) -> None:
        """Wait until the source may have changed since the last call, or until `seconds` have passed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wake_up.wait()
        self.wake_up.clear()

    async def load_size_limit(self) -> None:
        """Compute `max_record_bytes` from the target topic's `max.message.bytes` and the command size limit."""
        (topic,) = await self.topics.call(Topics.topics, [self.link.written])
        limit = int(topic.settings.get("max.message.bytes", OLD_MAX_BATCH_BYTES))
        self.max_record_bytes = (
            min(limit, COMMAND_BYTES - HEADER_BYTES * self.state.partitions) - HEADER_BYTES
        )

    @property
    def log_time(self) -> int:
        """The current log time of the topics, in milliseconds.

        Raises:
            LeadershipLost: this node is not the leader of the topics.
        """
        if (now := self.topics.node.log_time(0)) is None:
            raise LeadershipLost
        return now // 1000

    def cursor_with(self, **changes: Any) -> C:
        """Return a copy of the cursor with some fields replaced."""
        return msgspec.structs.replace(self.cursor, **changes)

    async def advance(
        self, cursor: C, messages: Sequence[Message] = (), *, has_seen_marks: bool = False
    ) -> None:
        """Atomically append records and store the cursor. The records must fit in `max_record_bytes`.

        Raises:
            TopicsError: another worker has advanced the link, or the link was removed.
        """
        state, by_partition = self.state, defaultdict[int, list[Message]](list)
        for message in messages:
            at = message.destination
            by_partition[partition_of(message.key, state.partitions) if at is None else at].append(message)
        batches = [(at, encode_batch(records)) for at, records in by_partition.items()]
        advance = Advance(state.id, state.step, msgspec.msgpack.encode(cursor), batches, has_seen_marks)
        await self.topics.call(Topics.advance_link, self.link.name, advance)
        state.step, self.cursor = state.step + 1, cursor

    async def bounds(self, topic: str) -> list[Read]:
        """Return the start, end and last stable offset of each partition of a topic."""
        (view,) = await self.topics.call(Topics.topics, [topic])
        parts = [Part(topic, at, 0, 0) for at in range(view.partitions)]
        return await self.topics.call(Topics.read_committed, parts, 0)

    async def read(
        self, topic: str, partition: int, offset: int, *, committed: bool = True, max_bytes: int = _READ_BYTES
    ) -> tuple[list[StoredRecord], int]:
        """Return some records from `offset` on, and the offset after them. Offsets lost to retention are skipped."""
        method = Topics.read_committed if committed else Topics.read
        (read,) = await self.topics.call(method, [Part(topic, partition, offset, max_bytes)], max_bytes)
        records, end = list[StoredRecord](), max(offset, read.start)
        for data, batch, is_visible in committed_batches(read):
            if is_visible:
                records += (
                    record for record in decode_batch(partition, data, batch) if record.offset >= offset
                )
            end = max(end, batch.end)
        return records, end

    async def scan(self, partition: int, start: int, end: int) -> AsyncIterator[list[StoredRecord]]:
        """Yield the records between two offsets of the link's target topic, in chunks."""
        while start < end:
            records, after = await self.read(self.link.written, partition, start, committed=False)
            yield [record for record in records if record.offset < end]
            start = after if after > start else end


class RecordBuffer[C: msgspec.Struct]:
    """Buffers a worker's records, so that they are appended in as few commands as the size limit allows."""

    def __init__(self, worker: Worker[Any, C]) -> None:
        self._worker = worker
        self._messages: list[Message] = []
        self._size = 0

    def has_room(self, messages: Sequence[Message]) -> bool:
        """Return whether the records fit into one command with the buffered records. If not, call `send` first."""
        return (
            not self._messages
            or self._size + sum(message.size for message in messages) <= self._worker.max_record_bytes
        )

    def add(self, messages: Sequence[Message]) -> None:
        """Buffer records that must be appended by the same command."""
        self._messages += messages
        self._size += sum(message.size for message in messages)

    async def send(self, cursor: C) -> None:
        """Append the buffered records and store `cursor`, then empty the buffer."""
        await self._worker.advance(cursor, self._messages)
        self._messages, self._size = [], 0


def decode_cursor[C: msgspec.Struct](kind: type[C], stored: bytes) -> C:
    """Decode a stored cursor. Empty bytes give the initial cursor."""
    return msgspec.msgpack.decode(stored, type=kind) if stored else kind()
