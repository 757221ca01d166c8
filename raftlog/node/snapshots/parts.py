"""Receives the parts of a snapshot from a peer, in pieces as large as the connection carries in a short time.

`SnapshotFetcher` has one `PartsReceiver`.
"""

import asyncio

from raftlog.core.ids import GroupId, NodeId
from raftlog.core.raft import Raft
from raftlog.core.ready import Fetch
from raftlog.node.context import GroupContext
from raftlog.storage import LogDamaged
from raftlog.storage.snapshots import Manifest, SnapshotReceiver
from raftlog.transport.nodes.bulk import NotThere, PeerUnreachable, PieceSize, PieceWanted
from raftlog.transport.nodes.events import OnEvent

TIMEOUT = 3.0
"""Seconds without an answer after which a request is repeated, or another node is asked."""
_LEADER_TIMEOUT = 10.0
"""Seconds without an answer after which the leader is given up. It is asked last: if it cannot be reached, another
leader is waited for."""
_PAUSE = 0.5
"""Seconds before a request is repeated."""


class PartsReceiver:
    """Receives parts of snapshots, one piece after the other."""

    def __init__(self, context: GroupContext, group: GroupId, raft: Raft, on_event: OnEvent) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._on_event = on_event
        self._piece_size = PieceSize()

    async def receive(self, receiver: SnapshotReceiver, peer: NodeId, fetch: Fetch) -> None:
        """Receive all parts that are missing. Each is written while the next one comes.

        Raises:
            PeerUnreachable: the peer is silent; the transfer may be continued later.
            NotThere: the peer does not have the snapshot any more, or it is damaged there.
            DiskError: this node's disk refused.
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
            raise NotThere from None

    async def _part(self, manifest: Manifest, number: int, peer: NodeId, fetch: Fetch) -> bytes:
        length, content = manifest.parts[number - 1].length, bytearray()
        answered_at = self._now
        while len(content) < length:
            size = min(self._piece_size.bytes, length - len(content))
            try:
                piece = await self._piece(peer, PieceWanted(manifest.id.value, number, len(content), size))
            except (PeerUnreachable, TimeoutError):
                self._give_up_if_silent(peer, fetch, self._now - answered_at)
                await asyncio.sleep(_PAUSE)
                continue
            content += piece
            answered_at = self._now
            if len(piece) != size:
                break  # the part will not fit its checksum
        return bytes(content)

    def _give_up_if_silent(self, peer: NodeId, fetch: Fetch, silent: float) -> None:
        """Raise PeerUnreachable after too long a silence, which is shorter where another leader can be asked."""
        is_last = peer == fetch.peer and self._raft.leader in (None, peer)
        if silent >= (_LEADER_TIMEOUT if is_last else TIMEOUT):
            reason = f"nothing came from node {peer:016x} for {silent:.0f} s"
            self._on_event(f"gave up a transfer: {reason}", {"group": self._group})
            raise PeerUnreachable(reason)

    async def _piece(self, peer: NodeId, wanted: PieceWanted) -> bytes:
        begun = self._now
        try:
            async with asyncio.timeout(TIMEOUT):
                piece = await self._context.bulk.fetch(peer, wanted)
        except (PeerUnreachable, TimeoutError):
            self._piece_size.note_failure()
            raise
        self._piece_size.note_arrival(len(piece), self._now - begun)
        return piece

    @property
    def _now(self) -> float:
        return asyncio.get_running_loop().time()
