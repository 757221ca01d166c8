"""Handles Produce, Fetch, ListOffsets and DeleteRecords."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from functools import partial
from typing import Any

import msgspec

from raftlog import CallError
from statemachines.topics.check_reporter import CheckReporter
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.instructions import HOME
from statemachines.topics.kafka.clock import loop_time, seconds_until
from statemachines.topics.kafka.fetch_sessions import FetchSession, FetchSessions
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.responses import by_partition, by_partition_concurrently
from statemachines.topics.kafka.routing import Log, Routing
from statemachines.topics.kafka.schema import Message
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Part, Read
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch
from statemachines.topics.partitions.compression import Unreadable, decompress
from statemachines.topics.partitions.records import all_have_keys, prepare_batch
from statemachines.topics.settings import MAX_BATCH_BYTES
from statemachines.topics.spread.admission import Admission
from statemachines.topics.spread.locator import class_of
from statemachines.topics.transactions import Claim, TopicPartition

_ADDING_VERSION = 12
"""The first version of Produce that adds its partitions to the transaction (KIP-890)."""
_TIMED_OUT = "the batch was not committed within the request's timeout, and may still be appended"
_KEY_CHECK_CACHE_SECONDS = 1.0
_END, _START, _LATEST, _LOCAL_START = -1, -2, -3, -4
"""The special timestamps of ListOffsets: latest, earliest, max timestamp, and earliest local."""
_POLL_SECONDS = 0.5
"""How often a waiting fetch reads all of its partitions without being woken."""
_MAX_WAIT_SECONDS = 60.0
_REPORT_SECONDS = 600.0
"""How long the status shows that a batch was not validated."""
_INLINE_RECORDS, _INLINE_COMPRESSED_BYTES = 20_000, 128 << 10
"""The largest batch that is decoded on the event loop, which takes a few milliseconds."""


class RecordRequests:
    """Handles the Kafka requests that write, read and delete records, and that look up offsets."""

    def __init__(self, routing: Routing, notifier: ChangeNotifier) -> None:
        self._routing = routing
        self._node = routing.node
        self._notifier = notifier
        self._sessions = FetchSessions()
        self._keys = KeyCheck(routing, self._report_unchecked)
        self._validation = CheckReporter(routing.node, "topic_records")
        self._reported_until = 0.0
        self._admission = Admission(routing.node, routing.courier)
        self._produce_lock = asyncio.Lock()

    def producer_handler(self) -> Callable[[Message], Awaitable[Message]]:
        """Return the handler of Produce for a newly opened connection."""
        return partial(self.produce, in_order=asyncio.Lock())

    async def produce(self, request: Message, in_order: asyncio.Lock) -> Message:
        """Handle Produce: append each batch, and respond once all batches are committed.

        Batches enter the log in the order in which their requests start. `in_order` is the connection's lock.
        A batch that is not committed within the request's timeout gets `REQUEST_TIMED_OUT`, and may still be appended.
        """
        parts = [(topic["name"], part) for topic in request["topics"] for part in topic["partitions"]]
        timeout_ms = request.get("timeout_ms", 0)
        deadline = loop_time() + timeout_ms / 1000 if timeout_ms > 0 and request["acks"] else None
        try:
            try:
                async with asyncio.timeout_at(deadline):
                    if self._node.attached_groups:
                        # Waiting for the home must not hold up other connections.
                        async with in_order:
                            await self._route(request, parts)
                            await self._propose(parts)
                    else:
                        await self._propose(parts)
            except TimeoutError:
                for _, part in parts:
                    part["offset"] = _reject(Code.REQUEST_TIMED_OUT, _TIMED_OUT)
            appended = partial(self._appended, deadline)
            return await by_partition(request["topics"], appended, failed=Code.NOT_ENOUGH_REPLICAS)
        except BaseException:  # the connection ends, and Python would warn of each unawaited result
            for _, part in parts:
                if "offset" in part:
                    part["offset"].close()
            raise

    def expire_report(self) -> None:
        """Withdraw the report of a batch that was not validated, once the report is old."""
        if loop_time() >= self._reported_until:
            self._validation.set_cause("")

    def _report_unchecked(self, error: Exception) -> None:
        self._reported_until = loop_time() + _REPORT_SECONDS
        self._validation.set_cause(f"a producer's records were not validated: {error}")

    async def _route(self, request: Message, parts: list[tuple[str, dict[str, Any]]]) -> None:
        """Add `log` and perhaps `rejection` to each spread partition, and `claim` for a transactional batch."""
        logs = await self._routing.locator.locate((topic, part["partition"]) for topic, part in parts)
        by_claim: dict[Claim, dict[TopicPartition, Log]] = {}
        for topic, part in parts:
            if (log := logs.get(place := (topic, part["partition"]))) is None:
                continue
            part["log"], data = log, part["records"] or b""
            if not self._routing.leadership.serves(log):
                # Even if this node leads a moment later: a batch without admission would fail its transaction.
                part["rejection"] = TopicsError(
                    Code.NOT_LEADER_OR_FOLLOWER, "another node leads this partition"
                )
            elif request["transactional_id"] and len(data) >= HEADER_BYTES:
                if (head := Batch.read(data)).is_transactional:
                    part["claim"] = Claim(request["transactional_id"], head.producer, head.epoch)
                    by_claim.setdefault(part["claim"], {})[place] = log
        # Other clients add partitions themselves. Their late batch must not begin a transaction.
        for claim, places in by_claim.items() if request["version"] >= _ADDING_VERSION else ():
            if rejection := await self._admission.add_written(claim, places):
                for _, part in parts:
                    if part.get("claim") == claim:
                        part["rejection"] = rejection

    async def _propose(self, parts: list[tuple[str, dict[str, Any]]]) -> None:
        """Submit the batches, and add the awaitable `offset` to each partition."""
        # Pipelined requests run concurrently. Propose under the lock to keep their order, but await the results
        # outside it, so that the requests share disk syncs.
        async with self._produce_lock:
            await self._keys.refresh({topic: None for topic, _ in parts})
            for _, part in parts:
                part["records"] = part.get("rejection") or await _prepare(
                    part["records"] or b"", self._report_unchecked
                )
            for topic, part in parts:
                part["offset"] = self._append(
                    part.get("log", HOME), topic, part["partition"], part["records"]
                )

    def _append(
        self, log: Log, topic: str, partition: int, batch: bytes | TopicsError
    ) -> Coroutine[object, object, int]:
        if not self._routing.leadership.serves(log):
            return _reject(Code.NOT_LEADER_OR_FOLLOWER, "another node leads this partition")
        if isinstance(batch, TopicsError):
            return _reject(Code(batch.code), batch.reason)
        if len(batch) > MAX_BATCH_BYTES:
            reason = f"the batch has {len(batch):,} bytes, and {MAX_BATCH_BYTES:,} is the limit for any topic"
            return _reject(Code.MESSAGE_TOO_LARGE, reason)
        if self._keys.has_keyless_record(topic, batch):
            return _reject(Code.INVALID_RECORD, f"{topic!r} is compacted, so each record needs a key")
        return self._node.call(log, class_of(log).append, topic, partition, batch)

    async def _appended(self, deadline: float | None, topic: str, part: Message) -> Message:
        try:
            async with asyncio.timeout_at(deadline):
                offset = await self._routing.leadership.while_leading(part.get("log", HOME), part["offset"])
        except TimeoutError:
            raise TopicsError(Code.REQUEST_TIMED_OUT, _TIMED_OUT) from None
        except TopicsError as error:
            if error.code == Code.NOT_LEADER_OR_FOLLOWER:
                self._routing.locator.forget(topic)
            elif error.code == Code.INVALID_TXN_STATE and "claim" in part:
                await self._admission.raise_if_fenced(part["claim"])
            raise
        self._notifier.notify((topic, part["partition"]))
        return {"offset": offset}

    async def fetch(self, request: Message) -> Message:
        """Handle Fetch: read the partitions, waiting up to `max_wait_ms` for `min_bytes` unless there is a backlog."""
        deadline = loop_time() + min(request["max_wait_ms"] / 1000, _MAX_WAIT_SECONDS)
        session = self._sessions.check_out(request)
        if isinstance(session, Code):
            return {"error": session}
        while True:
            await self._read_changed(session, max(request["max_bytes"], 1))  # Kafka always returns one batch
            seconds_left = seconds_until(deadline)
            has_error = any(read.code for read in session.results.values())
            if session.size >= request["min_bytes"] or seconds_left <= 0 or has_error or session.has_backlog:
                break
            if not session.unread(self._notifier):
                await self._notifier.wait(session.parts, min(seconds_left, _POLL_SECONDS))
        answer = {"session": session.id, "topics": session.build_response()}
        self._sessions.check_in(session)
        return answer

    async def _read_changed(self, session: FetchSession, max_bytes: int) -> None:
        """Read a session's changed partitions. Periodically read all of them, since some changes are not notified."""
        now = loop_time()
        if now - session.read_at >= _POLL_SECONDS:
            session.read_at = now
            session.results.clear()
        parts = session.unread(self._notifier)
        session.seen = self._notifier.count
        for part in parts:
            session.results.pop((part.topic, part.partition), None)
        size = session.size
        reads = await self._read(parts, max(max_bytes - size, 0), committed=session.committed)
        for part, read in zip(parts, reads, strict=True):
            place = part.topic, part.partition
            # Only the first batch may exceed the limit: librdkafka rejects a response that is too large.
            if size and size + len(read.records) > max_bytes:
                session.results[place] = msgspec.structs.replace(read, records=b"", aborted=[])
            else:
                session.results[place] = read
                size += len(read.records)

    async def _read(self, parts: list[Part], max_bytes: int, *, committed: bool) -> list[Read]:
        """Read partitions from their logs. A partition that cannot be read gets an error code."""
        logs: dict[Log, list[int]] = {}
        results = [Read(Code.NOT_LEADER_OR_FOLLOWER)] * len(parts)
        readable = set(filter(self._routing.may_read, {part.topic for part in parts}))
        located = await self._routing.locator.locate((part.topic, part.partition) for part in parts)
        for at, part in enumerate(parts):
            if part.topic in readable:
                logs.setdefault(located.get((part.topic, part.partition), HOME), []).append(at)
            else:
                results[at] = Read(Code.TOPIC_AUTHORIZATION_FAILED)
        # The first log may use all of `max_bytes`. Clients rotate only the partitions that had records, so an idle
        # partition could keep its log first for good. The offsets change with every response, and choose the log.
        groups = list(logs.items())
        first = hash(tuple(part.offset for part in parts)) % len(groups) if len(groups) > 1 else 0
        for log, places in groups[first:] + groups[:first]:
            try:
                reads = await self._read_log(
                    log, [parts[at] for at in places], max_bytes, committed=committed
                )
            except CallError, TopicsError:  # clients look for the leader then
                continue
            for at, read in zip(places, reads, strict=True):
                results[at] = read
                max_bytes -= len(read.records)
                if read.code == Code.NOT_LEADER_OR_FOLLOWER:
                    self._routing.locator.forget(parts[at].topic)
        return results

    async def _read_log(self, log: Log, parts: list[Part], max_bytes: int, *, committed: bool) -> list[Read]:
        if not await self._routing.leads(log):
            return [Read(Code.NOT_LEADER_OR_FOLLOWER)] * len(parts)
        method = class_of(log).read_committed if committed else class_of(log).read
        reads = await self._node.call(log, method, parts, max_bytes)
        if any(read.code == Code.OFFSET_OUT_OF_RANGE for read in reads):
            # This node may be a stale leader. Confirm the error first, because it makes a consumer reset its
            # offset.
            await self._routing.catch_up(log)
            reads = await self._node.call(log, method, parts, max_bytes)
        return reads

    async def list_offsets(self, request: Message) -> Message:
        """Handle ListOffsets: find each partition's start or end offset, or the first offset at a timestamp."""
        caught_up: dict[Log, asyncio.Task[None]] = {}

        async def find(topic: str, part: Message) -> Message:
            log = await self._routing.require_leader(topic, part["partition"])
            if log not in caught_up:  # one read index serves the whole request
                caught_up[log] = asyncio.create_task(self._routing.catch_up(log))
            try:
                await caught_up[log]
            except TopicsError as error:  # not every client retries a timeout here
                raise TopicsError(Code.NOT_LEADER_OR_FOLLOWER, error.reason) from None
            return await self._find_offset(log, topic, part, committed=request["isolation"])

        return await by_partition_concurrently(request["topics"], find)

    async def _find_offset(self, log: Log, topic: str, part: Message, *, committed: bool) -> Message:
        partition, moment = part["partition"], part["time"]
        (read,) = await self._node.call(log, class_of(log).read, [Part(topic, partition, 0, 0)], 0)
        if read.code in (Code.UNKNOWN_TOPIC_OR_PARTITION, Code.NOT_LEADER_OR_FOLLOWER):
            self._routing.locator.forget(topic)
            raise TopicsError(read.code, "there is no such partition here")
        end = read.stable if committed else read.end
        if moment in (_END, _START, _LOCAL_START):
            return {"offset": end if moment == _END else read.start}
        if moment == _LATEST:
            offset_and_time = await self._node.call(log, class_of(log).latest, topic, partition)
        elif moment >= 0:
            offset_and_time = await self._node.call(log, class_of(log).offset_since, topic, partition, moment)
        else:
            raise TopicsError(Code.UNSUPPORTED_VERSION, f"the special timestamp {moment} is not supported")
        if offset_and_time is None or offset_and_time[0] >= end:
            return {}
        # A record's time is the sum of two numbers from its producer, and may not fit into the response.
        return {"offset": offset_and_time[0], "time": max(-(1 << 63), min(offset_and_time[1], (1 << 63) - 1))}

    async def delete(self, request: Message) -> Message:
        """Handle DeleteRecords: delete each partition's records before an offset, if the topic's policy allows."""

        async def delete(topic: str, part: Message) -> Message:
            log = await self._routing.require_leader(topic, part["partition"])
            await self._node.call(log, class_of(log).may_delete_records, topic, part["partition"])
            call = self._node.call(
                log, class_of(log).delete_records, topic, part["partition"], part["offset"]
            )
            return {"start": await self._routing.leadership.while_leading(log, call)}

        return await by_partition_concurrently(request["topics"], delete)


class KeyCheck:
    """Detects records without a key before they enter a compacted topic, where nothing could ever replace them.

    The check is best effort: only the leader runs it, with cached settings. A record that slips through is kept.
    """

    def __init__(self, routing: Routing, on_unchecked: Callable[[Exception], None]) -> None:
        self._routing = routing
        self._on_unchecked = on_unchecked
        self._is_compacted: dict[str, bool] = {}
        self._known_until = 0.0
        self._lookup_error: CallError | None = None

    async def refresh(self, topics: Iterable[str]) -> None:
        """Cache which of these topics are compacted. The cache expires after a second."""
        self._lookup_error = None
        if (now := loop_time()) > self._known_until:
            self._is_compacted, self._known_until = {}, now + _KEY_CHECK_CACHE_SECONDS
        if names := [name for name in topics if name not in self._is_compacted]:
            try:
                with self._routing.node.unchecked():
                    views = await self._routing.node.call(self._routing.topic_list, Topics.topics, names)
            except CallError as error:
                self._lookup_error = error
                return
            for view in views:
                self._is_compacted[view.name] = "compact" in view.settings.get("cleanup.policy", "")

    def has_keyless_record(self, topic: str, data: bytes) -> bool:
        """Return whether the topic is cached as compacted and the batch has a record without a key."""
        if self._lookup_error is not None and topic not in self._is_compacted:
            self._on_unchecked(self._lookup_error)
        if not self._is_compacted.get(topic) or len(data) < HEADER_BYTES:
            return False
        try:
            return not all_have_keys(decompress(Batch.read(data).codec, data[HEADER_BYTES:]))
        except Unreadable:  # `_prepare` has reported this batch
            return False


async def _prepare(data: bytes, on_unchecked: Callable[[Exception], None]) -> bytes | TopicsError:
    """Return a checked and corrected batch, or its error. Use a thread if decoding would stall the event loop.

    The leader does this before it proposes the batch, so replicas need neither the time nor the codecs.
    """
    if not HEADER_BYTES <= len(data) <= MAX_BATCH_BYTES:
        return data
    batch = Batch.read(data)
    try:
        if batch.records > _INLINE_RECORDS or (batch.codec and len(data) > _INLINE_COMPRESSED_BYTES):
            loop = asyncio.get_running_loop()
            return await asyncio.to_thread(
                prepare_batch, data, lambda error: loop.call_soon_threadsafe(on_unchecked, error)
            )
        return prepare_batch(data, on_unchecked)
    except TopicsError as error:
        return error


async def _reject(code: Code, reason: str) -> int:
    raise TopicsError(code, reason)
