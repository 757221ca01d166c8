"""The `Bulk` interface, through which a node downloads a snapshot from its peers piece by piece.

A snapshot consists of numbered *parts*, which its *manifest* lists. A *piece* is a byte range of one part.

A node that needs a snapshot requests the manifest, and then each part in pieces, from any node that has the
snapshot. Every request names the snapshot, the part and the offset. The serving node therefore keeps no state
between requests, transfers cannot get mixed up, and a broken connection loses only one piece. Each side holds one
piece in memory per request in flight.
"""

import asyncio
from collections.abc import Mapping
from typing import Protocol, TypeAlias

import msgspec

from raftlog.core.ids import GroupId, NodeId

MAX_PIECE = 1 << 20
"""The max size of a piece in bytes. Manifests and events are not limited by it."""
_INITIAL_PIECE = 16 << 10
_MIN_PIECE = 1 << 10
_PARALLEL_PIECES = 4
_QUICK_SECONDS = 1.0
"""The time within which a piece must arrive for the piece size to double."""


class ManifestWanted(msgspec.Struct, frozen=True):
    """A request for the manifest of a group's newest snapshot."""

    group: GroupId


class PieceWanted(msgspec.Struct, frozen=True):
    """A request for `length` bytes, up to `MAX_PIECE`, at `offset` in a snapshot's part. Parts are numbered from 1."""

    snapshot: int
    part: int
    offset: int
    length: int


class EventsWanted(msgspec.Struct, frozen=True):
    """A request for a placed group's earliest retained events at or after a position."""

    group: GroupId
    index: int
    ordinal: int
    n: int


SnapshotRequest: TypeAlias = ManifestWanted | PieceWanted | EventsWanted


class PieceSize:
    """The number of bytes to request from a peer, adapted to the speed of the connection.

    A fixed piece size would always time out on a slow connection.
    """

    def __init__(self) -> None:
        self.bytes = _INITIAL_PIECE
        self.parallel = 1
        """The number of pieces to request at once. One at a time would leave a long, fast link idle."""

    def record_arrival(self, length: int, seconds: float) -> None:
        """Record that a piece of `length` bytes arrived, and grow the piece size if it arrived quickly."""
        if length == MAX_PIECE:
            self.parallel = _PARALLEL_PIECES if seconds <= _QUICK_SECONDS / _PARALLEL_PIECES else 1
        if seconds <= _QUICK_SECONDS:
            self.bytes = min(MAX_PIECE, max(self.bytes, 2 * length))

    def record_failure(self) -> None:
        """Shrink the piece size after a failed request."""
        self.bytes, self.parallel = max(_MIN_PIECE, self.bytes // 4), 1


class SnapshotNotFound(Exception):
    """The peer does not have the requested snapshot. Try another peer, or request a newer snapshot."""


class PeerUnreachable(Exception):
    """The peer did not respond, or rejected this node. The message names the peer and the reason."""


class PieceSource(Protocol):
    """The local snapshot store from which peers' requests are served."""

    async def read_piece(self, wanted: SnapshotRequest) -> bytes | None:
        """Read a manifest or a piece from disk. Return None if this node does not have the snapshot."""
        ...


class Bulk(Protocol):
    """Downloads snapshot pieces from peers, and serves this node's snapshots to them."""

    def serve(self, source: PieceSource) -> None:
        """Start serving peers' requests from `source`. Call this only once."""
        ...

    def connect(self, peers: Mapping[NodeId, str]) -> None:
        """Replace the set of peers and their addresses."""
        ...

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        """Request a manifest or a piece from one peer.

        Raises:
            SnapshotNotFound: the peer does not have the snapshot.
            PeerUnreachable: the peer rejected this node, or did not respond within `TransportLimits.stall_timeout`.
        """
        ...

    async def close(self) -> None:
        """Stop serving peers. Requests in flight fail with `PeerUnreachable`."""
        ...


class NoBulk:
    """A `Bulk` that neither serves nor downloads snapshots."""

    def serve(self, source: PieceSource) -> None:
        """Ignore the source: no peer can send requests."""

    def connect(self, peers: Mapping[NodeId, str]) -> None:
        """Ignore the peers: no connections are opened."""

    async def fetch(self, peer: NodeId, wanted: SnapshotRequest) -> bytes:
        raise PeerUnreachable("this node was started without a way to get snapshots from its peers")

    async def close(self) -> None:
        """Do nothing: there are no connections to close."""


class Throttle:
    """A token bucket that limits the rate of snapshot transfers, so that they leave bandwidth for the log.

    The bucket refills at `rate` bytes per second and holds one second's worth. Callers wait in FIFO order.
    """

    def __init__(self, rate: int) -> None:
        assert rate > 0, f"the rate must be positive, not {rate} bytes per second"
        self._rate = rate
        self._free_at: float = 0.0

    async def acquire(self, size: int) -> None:
        """Wait until `size` bytes may be sent."""
        now = asyncio.get_running_loop().time()
        # `_free_at` is when the bucket is out of debt. Time in the past is unused budget, capped at one second.
        self._free_at = max(self._free_at, now - 1.0) + size / self._rate
        if self._free_at > now:
            await asyncio.sleep(self._free_at - now)
