"""`WatchStream`, which serves the watches of one gRPC stream from the state machine's list of changes."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass

from raft_etcd import etcd_pb2 as pb
from raft_etcd.errors import EtcdError, Reason
from raft_etcd.machine import BATCH_BYTES, Batch, Etcd
from raft_etcd.replica import Replica
from raft_etcd.validation import OPEN_END, covers

PROGRESS_SECONDS = 5.0
LEADERLESS_SECONDS = 3.0
"""How long a stream that needs a leader survives without one. An ordinary election must not end the stream."""
MAX_WATCHES = 10_000
NO_WATCH = -1
"""The id in a response that is for the whole stream, or that rejects a new watch."""


@dataclass
class Watch:
    request: pb.WatchCreate
    next_revision: int
    """The first revision whose events have not been sent."""
    is_idle: bool = True
    """Whether the current progress interval has had no events."""

    def events(self, batch: Batch) -> list[pb.Event]:
        request, events = self.request, []
        for new, old in batch.changes:
            kind = pb.Event.PUT if new.exists else pb.Event.DELETE
            if (
                new.mod_revision >= self.next_revision
                and covers(request, new.key)
                and kind not in request.excluded
            ):
                # A new key has no previous version, even if the same revision deleted a key of that name.
                previous = old.message() if request.prev_kv and old.exists and new.version != 1 else None
                events.append(pb.Event(type=kind, kv=new.message(), prev_kv=previous))
        return events


class WatchStream:
    """The watches of one stream. A watch is only a position in the history, so a slow client needs no buffer.

    Invariant: only the holder of `_lock` sends or changes watches, so a progress response never overtakes an event.
    """

    def __init__(self, replica: Replica, send: Callable[[pb.WatchResponse], Awaitable[None]]) -> None:
        self._replica = replica
        self._node = replica.node
        self._send = send
        self._lock = asyncio.Lock()
        self._watches: dict[int, Watch] = {}
        self._next_id = 0
        self._owes_progress = False

    async def serve(self, requests: AsyncIterator[pb.WatchRequest], *, needs_leader: bool) -> None:
        """Serve the stream until it is cancelled. Events continue after the client's last request."""
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._follow_changes())
                tasks.create_task(self._notify_idle_watches())
                if needs_leader:
                    tasks.create_task(self._require_leader())
                async for request in requests:
                    async with self._lock:
                        await self._handle(request)
                        await self._deliver()
        except ExceptionGroup as errors:
            if errors.split(EtcdError)[1] is not None:
                raise
            raise errors.exceptions[0] from None

    async def _follow_changes(self) -> None:
        while True:
            applied = self._node.applied(0)
            async with self._lock:
                await self._deliver()
            if self._node.applied(0) == applied:  # otherwise the state changed while we were sending
                await self._node.wait_for_change(0)

    async def _notify_idle_watches(self) -> None:
        while True:
            await asyncio.sleep(PROGRESS_SECONDS)
            async with self._lock:
                revision = await self._deliver()
                for id, watch in self._watches.items():
                    if (
                        watch.request.progress_notify
                        and watch.is_idle
                        and watch.next_revision == revision + 1
                    ):
                        await self._respond(revision, pb.WatchResponse(watch_id=id))
                    watch.is_idle = True

    async def _require_leader(self) -> None:
        misses = 0
        while misses <= LEADERLESS_SECONDS:
            await asyncio.sleep(1)
            misses = misses + 1 if self._node.leader(0) is None else 0
        raise Reason.NO_LEADER.error()

    async def _handle(self, request: pb.WatchRequest) -> None:
        if request.HasField("create"):
            if not request.create.start_revision:
                await self._replica.catch_up()  # on a node that is behind, "now" would be in the past
            revision = await self._revision()
            await self._respond(revision, self._create(request.create, revision))
        elif request.HasField("cancel") and (id := request.cancel.watch_id) in self._watches:
            del self._watches[id]
            await self._respond(await self._revision(), pb.WatchResponse(watch_id=id, canceled=True))
        elif request.HasField("progress"):
            self._owes_progress = True

    def _create(self, request: pb.WatchCreate, revision: int) -> pb.WatchResponse:
        request.key = request.key or b"\0"  # the smallest key
        if reason := self._why_rejected(request):
            return pb.WatchResponse(watch_id=NO_WATCH, created=True, canceled=True, cancel_reason=reason)
        if not (id := request.watch_id):
            while self._next_id in self._watches:
                self._next_id += 1
            id, self._next_id = self._next_id, self._next_id + 1
        self._watches[id] = Watch(request, request.start_revision or revision + 1)
        return pb.WatchResponse(watch_id=id, created=True)

    def _why_rejected(self, request: pb.WatchCreate) -> str | None:
        if request.range_end not in (b"", OPEN_END) and request.range_end <= request.key:
            return "mvcc: watcher range is empty"
        if request.watch_id and request.watch_id in self._watches:
            return "mvcc: duplicate watch ID provided on the WatchStream"
        if len(self._watches) >= MAX_WATCHES:
            return f"a stream can have only {MAX_WATCHES} watches"
        return None

    async def _deliver(self) -> int:
        """Send all events up to the current revision, and return the revision that every watch has reached."""
        revision = await self._revision()
        while behind := [
            each.next_revision for each in self._watches.values() if each.next_revision <= revision
        ]:
            batch = await self._replica.read_locally(Etcd.changes_from, min(behind))
            for id, watch in list(self._watches.items()):
                await self._advance(id, watch, batch)
            revision = max(revision, batch.last)
            await asyncio.sleep(0)  # a long replay without matches must not block the node's event loop
        # A client resumes after the reported revision, which therefore must not lie before the start of a watch.
        if self._owes_progress and all(each.next_revision == revision + 1 for each in self._watches.values()):
            self._owes_progress = False
            await self._respond(revision, pb.WatchResponse(watch_id=NO_WATCH))
        return revision

    async def _advance(self, id: int, watch: Watch, batch: Batch) -> None:
        if watch.next_revision < batch.compacted:
            del self._watches[id]
            await self._respond(
                0, pb.WatchResponse(watch_id=id, canceled=True, compact_revision=batch.compacted)
            )
            return
        response, size = pb.WatchResponse(watch_id=id), 0
        for event in watch.events(batch):
            if watch.request.fragment and size and size + event.ByteSize() > BATCH_BYTES:
                response.fragment = True
                await self._respond(batch.revision, response)
                response, size = pb.WatchResponse(watch_id=id), 0
            response.events.append(event)
            size += event.ByteSize()
        if response.events:
            watch.is_idle = False
            await self._respond(batch.revision, response)
        watch.next_revision = max(watch.next_revision, batch.last + 1)

    async def _revision(self) -> int:
        return (await self._replica.read_locally(Etcd.summary)).revision

    async def _respond(self, revision: int, response: pb.WatchResponse) -> None:
        response.header.revision = revision
        await self._send(response)
