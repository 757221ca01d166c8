"""The outbox: the replicated queues of events that handlers have yet to handle.

The log alone says which handlers exist: each leader declares those of its class before its first command. So adding a
handler changes no replay, and nodes with different classes keep equal queues. `Applier` appends the events,
`HandlerGate` declares the handlers and pushes back, and `HandlerRunner` takes the events out.
"""

import hashlib
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, Final
from uuid import UUID

import msgspec

from raftlog.core.entry import Command
from raftlog.core.ids import Index, Micros
from raftlog.machine.event import Emitted, Position
from raftlog.machine.method import Method, command, query
from raftlog.machine.state_machine import OUTBOX, Context
from raftlog.machine.typed_machine import Machine, method_name_in

MAX_BACKLOG_BYTES: Final = 64 << 20
"""The size of one handler's unhandled events at which a group stops accepting commands."""
_CHUNK_BYTES: Final = 1 << 18


class Declaration(msgspec.Struct, frozen=True, array_like=True):
    """A handler's name, event types and backlog limit, as a leader writes them to the log."""

    name: str
    kinds: tuple[str, ...]
    """The names of the event types to queue."""
    max_backlog: int


class PendingEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An event in a handler's queue."""

    index: Index
    ordinal: int
    n: int
    log_time: Micros
    kind: str
    body: bytes

    @property
    def position(self) -> Position:
        return Position(self.index, self.ordinal, self.n)

    @property
    def size(self) -> int:
        return len(self.body) + 64


class NextEvent(msgspec.Struct, frozen=True):
    """The oldest event of a queue."""

    event: PendingEvent
    key: str
    failures: int


class HandlerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """One handler's progress in one group."""

    machine: str = ""
    """The name of the state machine or shard; empty until the node fills it in."""
    name: str
    applied: Index
    """The index of the last entry that the status reflects."""
    backlog: int
    lag_seconds: float
    """The age of the oldest unhandled event, which the next three fields describe."""
    key: str
    event: str
    position: str
    failures: int
    """The number of failed attempts at the oldest event."""
    error: str
    """The reason for the last failure, even if a later attempt has succeeded."""
    is_full: bool
    is_held: bool
    is_missing: bool


class _Progress(msgspec.Struct, array_like=True):
    """The state of a queue, except for its events."""

    declaration: Declaration
    history: str
    """The cluster and the group in which the handler was first declared, so that no other has the same keys."""
    failures: int = 0
    error: str = ""
    is_missing: bool = False
    """Whether the class of the last leader lacks the handler."""


class _Queue:
    def __init__(self, progress: _Progress) -> None:
        self.progress = progress
        self.events: deque[PendingEvent] = deque()
        self.size = 0

    @property
    def is_full(self) -> bool:
        return len(self.events) >= self.progress.declaration.max_backlog or self.size >= MAX_BACKLOG_BYTES

    @property
    def head(self) -> PendingEvent | None:
        with suppress(IndexError):  # the state machine's thread may empty the queue at any time
            return self.events[0]
        return None

    def key_of(self, event: PendingEvent) -> str:
        # A restored cluster uses the same positions again, but at other log times.
        text = f"{self.progress.history} {self.progress.declaration.name} {event.position} {event.log_time}"
        return str(UUID(bytes=hashlib.sha256(text.encode()).digest()[:16], version=4))

    def append(self, event: PendingEvent) -> None:
        self.events.append(event)
        self.size += event.size

    def remove_head(self) -> None:
        self.size -= self.events.popleft().size
        self.progress.failures = 0


class Outbox(Machine):
    """The outbox: state machine 4 of every group. Without handlers it is empty, and takes no space in snapshots.

    Invariants: a queue is in log order; an event leaves its queue only through `acknowledge`, `skip` or `remove`;
    `full` names a full queue if there is one.
    """

    name = "raftlog.outbox"
    version = 1

    def __init__(self) -> None:
        self.queues: dict[str, _Queue] = {}
        self.full = ""
        """The name of a handler whose backlog has reached its limit; empty if there is none."""
        self._resumed_at: Index = 0

    # -- the leader's commands

    @command
    def declare(self, history: str, declarations: list[Declaration]) -> None:
        """Queue later events for these handlers. Other handlers keep their queues until an operator removes them."""
        for queue in self.queues.values():
            queue.progress.is_missing = True
        for declaration in declarations:
            progress = self.queues.setdefault(
                declaration.name, _Queue(_Progress(declaration, history))
            ).progress
            progress.declaration, progress.is_missing = declaration, False
        self._update_full()

    @command
    def acknowledge(self, handler: str, position: Position) -> None:
        """Record that a handler has handled all events up to and including `position`."""
        if (queue := self.queues.get(handler)) is not None:
            while queue.events and queue.events[0].position <= position:
                queue.remove_head()
            self._update_full()

    @command
    def fail(self, handler: str, position: Position, error: str) -> None:
        """Record a failed attempt at an event, unless that event has left the queue."""
        queue = self.queues.get(handler)
        if queue is not None and queue.events and queue.events[0].position == position:
            queue.progress.failures += 1
            queue.progress.error = error

    # -- operators' commands

    @command
    def skip(self, key: str) -> bool:
        """Drop the event with this key if it is the oldest of its queue, and return whether it was."""
        for queue in self.queues.values():
            if queue.events and queue.key_of(queue.events[0]) == key:
                queue.remove_head()
                self._update_full()
                return True
        return False

    @command
    def remove(self, handler: str) -> int | None:
        """Drop the queue of a handler that the class no longer has, and return its length. Otherwise return None."""
        if handler not in self.queues or not self.queues[handler].progress.is_missing:
            return None
        dropped = len(self.queues.pop(handler).events)
        self._resumed_at = self._resumed_at if self.queues else 0
        self._update_full()
        return dropped

    @command
    def resume(self, context: Context) -> None:
        """Let the handlers of a restored cluster run."""
        self._resumed_at = context.index if self.queues else 0

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        """Reject clients' commands, except those of operators. The leader's own commands bypass this check."""
        if not query and method_name_in(body) not in (
            Outbox.skip.name,
            Outbox.remove.name,
            Outbox.resume.name,
        ):
            return "only the leader runs handlers"
        return super().check(body, query=query)

    @query
    def next_event(self, handler: str, restored_at: Index) -> NextEvent | None:
        """Return the event to handle next, or None if there is none or the queue is held."""
        if self.waiting(handler, restored_at) is None:
            return None
        queue = self.queues[handler]
        return NextEvent(queue.events[0], queue.key_of(queue.events[0]), queue.progress.failures)

    # -- for the event loop, which may call these while a command runs

    @property
    def has_events(self) -> bool:
        return any(queue.events for queue in list(self.queues.values()))

    @property
    def backlog(self) -> int:
        """The total length of all queues."""
        return sum(len(queue.events) for queue in list(self.queues.values()))

    def has_handled(self, index: Index) -> bool:
        """Return whether the events of all entries up to `index` have left the queues."""
        return all((head := queue.head) is None or head.index > index for queue in list(self.queues.values()))

    def waiting(self, handler: str, restored_at: Index) -> Position | None:
        """Return the position of the event that `next_event` would return, or None."""
        head = None if (queue := self.queues.get(handler)) is None else queue.head
        return None if head is None or self._is_held(head, restored_at) else head.position

    def statuses(self, applied: Index, now: Micros, restored_at: Index) -> Iterator[HandlerStatus]:
        """Yield the status of each handler at the log time `now`."""
        for name, queue in list(self.queues.items()):
            head, progress = queue.head, queue.progress
            yield HandlerStatus(
                name=name,
                applied=applied,
                backlog=len(queue.events),
                lag_seconds=0.0 if head is None else max(0, now - head.log_time) / 1e6,
                key="" if head is None else queue.key_of(head),
                event="" if head is None else head.kind,
                position="" if head is None else str(head.position),
                failures=progress.failures,
                error=progress.error,
                is_full=queue.is_full,
                is_held=head is not None and self._is_held(head, restored_at),
                is_missing=progress.is_missing,
            )

    def _is_held(self, head: PendingEvent, restored_at: Index) -> bool:
        """Return whether an event waits for `resume`, because the cluster of its backup may have handled it."""
        return max(head.index, self._resumed_at) <= restored_at

    # -- for the applier

    def add_events(self, rows: Sequence[Emitted], log_time: Micros) -> None:
        """Append the events of an entry to the queues that take their types."""
        for row in rows:
            event = PendingEvent(row.index, row.ordinal, row.n, log_time, row.kind, row.body)
            for queue in self.queues.values():
                if row.kind in queue.progress.declaration.kinds:
                    queue.append(event)
        self._update_full()

    def why_not_sealable(self) -> str:
        """Return why a split must wait, or "". Queued events have no key, so no child could take them over in order."""
        return (
            "its handlers have unhandled events: let them finish (`raftlog handlers list`)"
            if self.has_events
            else ""
        )

    def _update_full(self) -> None:
        self.full = next((name for name, queue in self.queues.items() if queue.is_full), "")

    def capture(self) -> object:
        """Return a view of all queues. Only references to the events are copied."""
        queues = self.queues.values()
        return self._resumed_at, [
            (msgspec.structs.replace(each.progress), list(each.events)) for each in queues
        ]

    def write(self, view: Any) -> Iterator[bytes]:
        """Serialize the captured queues in chunks of about 256 KiB, at least one for each queue."""
        resumed_at, queues = view
        for progress, events in queues:
            start = size = 0
            for end, event in enumerate(events):
                if size >= _CHUNK_BYTES:
                    yield msgspec.msgpack.encode(_Chunk(resumed_at, progress, events[start:end]))
                    start, size = end, 0
                size += event.size
            yield msgspec.msgpack.encode(_Chunk(resumed_at, progress, events[start:]))

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        for chunk in map(_decode_chunk, chunks):
            self._resumed_at = chunk.resumed_at
            queue = self.queues.setdefault(chunk.progress.declaration.name, _Queue(chunk.progress))
            for event in chunk.events:
                queue.append(event)
        self._update_full()


class _Chunk(msgspec.Struct, frozen=True, array_like=True, tag="outbox"):
    """Events of one queue in a snapshot."""

    resumed_at: Index
    progress: _Progress
    events: Sequence[PendingEvent]


_decode_chunk = msgspec.msgpack.Decoder(_Chunk).decode
_CHUNK_PREFIX: Final = b"\x94" + msgspec.msgpack.encode("outbox")


def is_chunk_of_outbox(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section belongs to the outbox."""
    return chunk.startswith(_CHUNK_PREFIX)


def has_unhandled_events(chunk: bytes) -> bool:
    """Return whether a chunk in a snapshot's first section holds events of the outbox."""
    return is_chunk_of_outbox(chunk) and bool(_decode_chunk(chunk).events)


def outbox_command(method: Method[..., ..., Any], *arguments: object) -> Command:
    """Return a command of the outbox."""
    return Command(0, 0, 0, OUTBOX, Outbox.version, method.call.encode(*arguments))
