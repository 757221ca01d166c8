"""Transfers snapshots between nodes, and resumes interrupted transfers.

`SnapshotFetcher` chooses a peer and fetches its manifest, and `PartsReceiver` downloads the parts. On the other
side, `SnapshotSource` serves the requests.

The leader offers its newest snapshot. The follower fetches it in pieces of up to 1 MiB, so a broken connection costs
one piece, and skips shared files that it already has. The follower verifies every part before it restores the state.
The source keeps the snapshot until no request has come for `HOLD_TIME`, and the leader keeps the log after the snapshot
while the follower is connected. An older snapshot never replaces a newer state.

Any node with the same snapshot can continue a transfer. The piece size adapts to the connection, because a fixed size
would always time out on a slow link.
"""

import asyncio
from collections.abc import Callable, Sequence

from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.raft import Raft
from raftlog.core.ready import Fetch
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.event_transfer import EventFetcher, serve_events
from raftlog.storage import DiskError, LogDamaged, StorageRefused
from raftlog.storage.snapshots import HOLD_TIME, Manifest, SnapshotId, SnapshotReceiver, Snapshots
from raftlog.storage.snapshots.manifest import decode_manifest, encode_manifest
from raftlog.transport.peer.bulk import (
    EventsWanted,
    ManifestWanted,
    PeerUnreachable,
    PieceSize,
    PieceWanted,
    SnapshotNotFound,
    SnapshotRequest,
)
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.clock import Clock

TIMEOUT = 3.0
"""Seconds without a response after which a request is retried, or another peer is asked."""
_LEADER_TIMEOUT = 10.0
"""Seconds without a response after which a transfer from the leader, the last resort, is abandoned."""
_PAUSE = 0.5
"""Seconds before a request is repeated."""
_WARNING_INTERVAL: Micros = 60_000_000
"""The min time between two warnings of a disk error, since each heartbeat starts another transfer."""
_MANIFEST_TIMEOUT = 0.5
"""Seconds that a follower gets to send its manifest. Short, since the group may lack a quorum without this node."""


class SnapshotFetcher:
    """Fetches one group's snapshots, one at a time. Followers are asked first, to spare the leader."""

    def __init__(
        self,
        context: GroupContext,
        node: NodeId,
        group: GroupId,
        raft: Raft,
        on_event: OnEvent,
        events: EventStream | None = None,
        needs_events: Callable[[], bool] = lambda: False,
    ) -> None:
        """`needs_events` returns whether to copy a peer's events with its snapshot."""
        self._needs_events = needs_events
        self._context = context
        self._node = node
        self._group = group
        self._raft = raft
        self._on_event = on_event
        self._receiving: SnapshotReceiver | None = None
        """An incomplete snapshot, which the next transfer may continue."""
        self._source: NodeId | None = None
        """The peer that `_receiving` comes from; None if that peer no longer has the snapshot."""
        self._kept_until: Micros = 0
        self._next_disk_warning: Micros = 0
        self._first_offer: Fetch | None = None
        """The leader's first offer since the last successful fetch. The leader keeps the log after that offer."""
        self._parts = PartsReceiver(context, group, raft, on_event)
        self._events = None if events is None else EventFetcher(context, group, raft, events, on_event)
        self._lock = asyncio.Lock()
        """Serializes fetching and dropping snapshots, since a snapshot being dropped may be fetched again."""
        self.last_fetched: Manifest | None = None
        """The last fetched snapshot that was reported to the core."""

    @property
    def received_bytes(self) -> int:
        """The bytes of the incomplete snapshot that are stored already."""
        if self._receiving is None:
            return 0
        manifest = self._receiving.manifest
        return manifest.size - sum(manifest.parts[number - 1].length for number in self._receiving.missing)

    def begin(self, fetch: Fetch) -> None:
        """Begin the transfer that the core asked for."""
        self._context.start_background(self._fetch(fetch))

    def remove_incomplete(self, now: Micros, *, is_fenced: bool) -> None:
        """Remove an incomplete snapshot once its source no longer keeps it, or this node has a later one of its own."""
        if self._receiving is None or self._lock.locked():
            return
        is_passed = self._receiving.manifest.meta.last.index < self._raft.state.snapshot.index
        if now >= self._kept_until or (is_passed and not is_fenced):
            self._context.start_background(self.drop_incomplete())

    def _report_end(self, fetched: Manifest | None) -> None:
        """Report the end of a transfer to the core."""
        now = self._context.clock.monotonic()
        self._kept_until = now + HOLD_TIME
        if fetched is None:
            self._raft.fetch_failed(now)
        else:
            self.last_fetched = fetched
            self._raft.snapshot_fetched(fetched.meta, fetched.digest, now)
            if fetched.meta.last.index > self._raft.state.snapshot.index:
                self._context.start_background(self._drop(fetched))
        self._context.schedule_full_run()

    async def _drop(self, manifest: Manifest) -> None:
        """Remove a fetched snapshot that the core has rejected, so that the next start does not use it."""
        async with self._lock:
            if manifest.meta.last.index <= self._raft.state.snapshot.index:
                return  # this node has reached that index meanwhile
            try:
                await self._context.wal.snapshots.drop(manifest)
            except DiskError as problem:
                self._on_event(f"cannot delete an unwanted snapshot: {problem}", {"group": self._group})

    async def drop_incomplete(self) -> None:
        """Remove the files of an interrupted transfer."""
        async with self._lock:
            try:
                await self._abandon()
            except DiskError as problem:
                self._on_event(f"cannot delete an incomplete snapshot: {problem}", {"group": self._group})

    async def _fetch(self, fetch: Fetch) -> None:
        if self._first_offer is None or self._first_offer.peer != fetch.peer:
            self._first_offer = fetch
        fetched = None
        try:
            async with self._lock:
                for peer in [fetch.peer] if fetch.only else self._peers_in_order(fetch.peer):
                    if (fetched := await self._fetch_from(peer, fetch)) is not None:
                        self._first_offer = None
                        break
        except DiskError as problem:
            if (now := self._context.clock.monotonic()) >= self._next_disk_warning:
                self._next_disk_warning = now + _WARNING_INTERVAL
                self._on_event(f"a snapshot could not be received: {problem}", {"group": self._group})
            await self.drop_incomplete()
        self._report_end(fetched)

    def _peers_in_order(self, leader: NodeId) -> Sequence[NodeId]:
        """Return the peers to ask: the source of an interrupted transfer, then the followers, then the leader."""
        followers = [peer for peer in self._raft.state.membership.ids if peer not in (self._node, leader)]
        return sorted([*followers, leader], key=lambda peer: peer != self._source)

    async def _fetch_from(self, peer: NodeId, fetch: Fetch) -> Manifest | None:
        """Fetch a peer's snapshot and make it durable. Return its manifest, or None if the peer cannot provide one."""
        try:
            async with asyncio.timeout(TIMEOUT if peer == fetch.peer else _MANIFEST_TIMEOUT):
                manifest = await self._fetch_manifest(peer)
        except (SnapshotNotFound, PeerUnreachable, TimeoutError, LogDamaged, StorageRefused) as problem:
            if peer == fetch.peer:
                reason = str(problem) or f"no response for {TIMEOUT:g} s"
                self._on_event(f"no snapshot from node {peer:016x}: {reason}", {"group": self._group})
            return None
        if (unfinished := self._unfinished_snapshot(peer)) is not None:
            manifest = unfinished
        elif manifest.group != self._group or manifest.meta.last.index < fetch.last.index:
            return None
        if self._context.wal.snapshots.find(manifest.id) is not None:
            return manifest
        receiver, self._source = await self._receiver_for(manifest), peer
        try:
            await self._parts.receive(receiver, peer, fetch)
            if self._events is not None and self._needs_events():
                await self._events.fetch(peer, manifest.meta.last.index)
        except PeerUnreachable:
            return None
        except SnapshotNotFound:
            self._source = None
            return None
        await receiver.commit()
        self._receiving = self._source = None
        return manifest

    def _unfinished_snapshot(self, peer: NodeId) -> Manifest | None:
        """Return the snapshot partly received from `peer`, if it is still recent enough.

        The peer may have newer snapshots by now, but a transfer that restarted with each of them might never finish.
        """
        if self._receiving is None or self._source != peer or self._first_offer is None:
            return None
        manifest = self._receiving.manifest
        return manifest if manifest.meta.last.index >= self._first_offer.last.index else None

    async def _receiver_for(self, manifest: Manifest) -> SnapshotReceiver:
        """Return a receiver for a snapshot, reusing any parts of the same snapshot that were received earlier."""
        if self._receiving is None or self._receiving.manifest != manifest:
            await self._abandon()
            self._receiving = self._context.wal.snapshots.receive(manifest)
        return self._receiving

    async def _abandon(self) -> None:
        """Remove the incomplete snapshot, if there is one. May raise `DiskError`."""
        receiver, self._receiving = self._receiving, None
        if receiver is not None:
            await receiver.abandon()

    async def _fetch_manifest(self, peer: NodeId) -> Manifest:
        content = await self._context.bulk.fetch(peer, ManifestWanted(self._group))
        return decode_manifest(content, f"the manifest of node {peer:016x}")


class PartsReceiver:
    """Downloads the parts of a snapshot, in pieces whose size adapts to the connection's speed."""

    def __init__(self, context: GroupContext, group: GroupId, raft: Raft, on_event: OnEvent) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._on_event = on_event
        self._piece_size = PieceSize()

    async def receive(self, receiver: SnapshotReceiver, peer: NodeId, fetch: Fetch) -> None:
        """Download all missing parts. Each part is written to disk while the next is downloaded.

        Raises:
            PeerUnreachable: the peer does not respond; the transfer can be resumed later.
            SnapshotNotFound: the peer no longer has the snapshot, or its copy is damaged.
            DiskError: writing to this node's disk failed.
        """
        self._piece_size = PieceSize()
        storing: asyncio.Task[None] | None = None
        try:
            for number in receiver.missing:
                content = await self._part(receiver.manifest, number, peer, fetch)
                if storing is not None:
                    await storing
                storing = asyncio.create_task(self._store(receiver, number, content, peer))
        finally:
            if storing is not None:
                await storing

    async def _store(self, receiver: SnapshotReceiver, number: int, content: bytes, peer: NodeId) -> None:
        try:
            await receiver.store_part(number, content)
        except LogDamaged as damage:
            self._on_event(f"node {peer:016x} sent a part that is damaged: {damage.damage}", {})
            raise SnapshotNotFound from None

    async def _part(self, manifest: Manifest, number: int, peer: NodeId, fetch: Fetch) -> bytes:
        length, content = manifest.parts[number - 1].length, bytearray()
        answered_at = self._now
        while len(content) < length:
            size = self._piece_size.bytes
            offsets = range(len(content), length, size)[: self._piece_size.parallel]
            wanted = [PieceWanted(manifest.id.value, number, at, min(size, length - at)) for at in offsets]
            try:
                content += await self._pieces(peer, wanted)
            except PeerUnreachable, TimeoutError:
                self._give_up_if_silent(peer, fetch, self._now - answered_at)
                await asyncio.sleep(_PAUSE)
                continue
            answered_at = self._now
            if len(content) != offsets[-1] + wanted[-1].length:
                break  # the part will not fit its checksum
        return bytes(content)

    async def _pieces(self, peer: NodeId, wanted: Sequence[PieceWanted]) -> bytes:
        """Fetch consecutive pieces concurrently. If one fails, the others are cancelled."""
        others = [asyncio.create_task(self._piece(peer, piece)) for piece in wanted[1:]]
        try:
            return b"".join([await self._piece(peer, wanted[0]), *[await task for task in others]])
        finally:
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

    def _give_up_if_silent(self, peer: NodeId, fetch: Fetch, silent: float) -> None:
        """Raise `PeerUnreachable` if the peer has been silent too long. The current leader gets a longer timeout."""
        is_last_resort = peer == fetch.peer and self._raft.leader in (None, peer)
        if silent >= (_LEADER_TIMEOUT if is_last_resort else TIMEOUT):
            reason = f"nothing came from node {peer:016x} for {silent:.0f} s"
            self._on_event(f"gave up a transfer: {reason}", {"group": self._group})
            raise PeerUnreachable(reason)

    async def _piece(self, peer: NodeId, wanted: PieceWanted) -> bytes:
        started_at = self._now
        try:
            async with asyncio.timeout(TIMEOUT):
                piece = await self._context.bulk.fetch(peer, wanted)
        except PeerUnreachable, TimeoutError:
            self._piece_size.record_failure()
            raise
        self._piece_size.record_arrival(len(piece), self._now - started_at)
        return piece

    @property
    def _now(self) -> float:
        return asyncio.get_running_loop().time()


class SnapshotSource:
    """Serves snapshot manifests and pieces to peers and operators, as the `PieceSource` of this node's `Bulk`."""

    def __init__(
        self,
        snapshots: Snapshots,
        newest: Callable[[GroupId], Manifest | None],
        events: Callable[[GroupId], EventStream | None],
        clock: Clock,
        on_file_sent: Callable[[Manifest, int], None] = lambda manifest, number: None,
    ) -> None:
        """`newest` returns a group's newest snapshot, or None if the group's state is not trusted.

        `on_file_sent` gets a snapshot and the number of a shared part whose transfer begins.
        """
        self._on_file_sent = on_file_sent
        self._snapshots = snapshots
        self._newest = newest
        self._events = events
        self._clock = clock

    async def read_piece(self, wanted: SnapshotRequest) -> bytes | None:
        """Return the requested manifest, piece or events, or None if this node cannot provide them."""
        snapshots = self._snapshots
        match wanted:
            case ManifestWanted(group=group):
                newest = self._newest(group)
                if newest is None:
                    return None
                snapshots.record_sent(newest, self._clock.monotonic())
                return encode_manifest(newest)
            case EventsWanted(group=group):
                if (newest := self._newest(group)) is None:
                    return None
                content = await serve_events(self._events(group), wanted, newest.meta.last.index)
                return None if self._newest(group) is None else content  # fenced or removed meanwhile
            case PieceWanted():
                manifest = snapshots.find(SnapshotId(wanted.snapshot))
                if manifest is None or wanted.part > len(manifest.parts):
                    return None
                if self._newest(manifest.group) is None:
                    return None
                snapshots.record_sent(manifest, self._clock.monotonic())
                if not wanted.offset and wanted.part > len(manifest.own):
                    self._on_file_sent(manifest, wanted.part)
                try:
                    return await snapshots.piece(manifest, wanted.part, wanted.offset, wanted.length)
                except DiskError:
                    return None  # dropped meanwhile, or unreadable: another node may have it
