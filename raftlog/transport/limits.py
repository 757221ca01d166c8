"""Queue sizes, message sizes and timeouts of the transport, and the two lanes of traffic between nodes."""

from dataclasses import dataclass
from enum import Enum


class Lane(Enum):
    """A class of traffic with its own queue and stream per peer, so that entries never delay heartbeats.

    An empty `AppendRequest` also uses the bulk lane, because it asks whether earlier entries have arrived and must not
    overtake them. A full queue drops frames instead of blocking the core, since Raft tolerates loss.
    """

    URGENT = "urgent"
    """Small, latency-sensitive messages: votes, heartbeats, acknowledgements and read index messages."""
    BULK = "bulk"
    """Append requests, forwarded commands and their results, and group lists."""

    __hash__ = object.__hash__
    """A hash implemented in C: `Enum.__hash__` is a Python call, and a lane is looked up for every frame."""


MIN_BYTES_PER_SECOND = 6_000
"""The rate of the slowest link over which a transfer does not time out."""

FRAME_OVERHEAD = 64
"""Extra bytes charged for each queued frame, so that a flood of tiny frames also fills the queue."""


@dataclass(frozen=True, slots=True)
class TransportLimits:
    """The sizes, in bytes, and timeouts, in seconds, of a transport. The defaults suit nodes in one region.

    Invariant: a frame of `frame_bytes` fits into one gRPC message and into the bulk queue.
    """

    urgent_bytes: int = 1 << 20
    """The capacity of one peer's urgent queue."""
    bulk_bytes: int = 12 << 20
    """The capacity of one peer's bulk queue. Larger than `frame_bytes`, so that the largest entry fits."""
    packet_bytes: int = 512 << 10
    """The max size to which frames are batched into one packet. A larger frame is sent alone."""
    message_bytes: int = 12 << 20
    """The max size of a gRPC message, for nodes and clients alike. Smaller than a log segment."""
    handshake_timeout: float = 3.0
    """Seconds allowed for connecting to a peer and completing the handshake."""
    stall_timeout: float = 10.0
    """Seconds that a write to a peer may block before the connection is closed and reopened."""
    direct_timeout: float = 3.0
    """Seconds of silence after which a direct connection between nodes is closed and its stream reopened."""
    bulk_rate: int = 64 << 20
    """Max snapshot bytes sent to peers per second, which leaves disk and network bandwidth for the log."""
    bulk_answers: int = 4
    """Max snapshot requests served concurrently. Each request holds one piece in memory."""

    def __post_init__(self) -> None:
        if self.message_bytes < 2 * self.packet_bytes:
            raise ValueError(
                f"message_bytes {self.message_bytes} must be twice packet_bytes {self.packet_bytes}"
            )
        if self.bulk_bytes < self.message_bytes:
            raise ValueError(f"bulk_bytes {self.bulk_bytes} must hold a message of {self.message_bytes}")

    @property
    def frame_bytes(self) -> int:
        """The size of the largest frame that can be sent."""
        return self.message_bytes - self.packet_bytes - 1024

    def queue_bytes(self, lane: Lane) -> int:
        """Return the capacity of a lane's queue."""
        return self.urgent_bytes if lane is Lane.URGENT else self.bulk_bytes
