"""Client configuration: the public `ClientLimits`, and the `EngineOptions` that a client passes to its engines."""

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from raftlog.core.ids import META_GROUP, ClusterId, GroupId
from raftlog.machine.builtin.sessions import DEFAULT_TTL
from raftlog.transport.client.frames import Routing
from raftlog.util.units import Duration, to_seconds


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientLimits:
    """A client's flow control limits, in bytes or calls, and timeouts. The defaults fill a gigabit link.

    Give a timeout as a `timedelta`. Its attribute has the seconds.

    Invariants: `frame_bytes <= window_bytes`; `ping_after < silence_timeout`; `spread` is below the 8,192 results
    that a node keeps per session, or later results could evict the result of a slow call.

    Example:
        client = Client(addresses, limits=ClientLimits(silence_timeout=timedelta(seconds=10)))
    """

    window_calls: int = 4_096
    """The max number of calls in flight. Further calls wait in the client."""
    window_bytes: int = 4 << 20
    """The max total size of the call bodies in flight. The last body may exceed the limit."""
    frame_bytes: int = 256 << 10
    """The max total size of the call bodies in one frame. The last body may exceed the limit."""
    call_bytes: int = 8 << 20
    """The max size of one call body. Nodes reject larger messages, which would break the stream for all calls."""
    spread: int = 4_096
    """How far a session's sequence numbers may run ahead of its oldest unanswered command."""
    ping_after: float = 1.0
    """Seconds of silence, with calls in flight, after which the client pings the node.

    If the ping gets no response, or commands wait this long while the node applies nothing, the client asks other nodes
    whether they know a newer leader.
    """
    silence_timeout: float = 3.0
    """Seconds of silence, with calls in flight, after which the client tries another node in any case.

    Placed state machines use two thirds of this time, and half of `ping_after`.
    """
    dial_timeout: float = 2.0
    """Seconds allowed for connecting to one address. After a quarter of this time, the next address is dialed too."""
    refusal_timeout: float = 0.5
    """Seconds for which a node may reject every call before the client tries another node."""
    avoid: float = 5.0
    """Seconds for which a client with a working node does not dial a leader again that it has failed to reach."""
    drain: float = 0.5
    """Seconds to wait for outstanding results before moving from a follower to the leader."""
    blocking_links: int = 1
    """The max number of direct connections per state machine on which a `BlockingClient`'s threads send by themselves.

    Further threads share one connection, which batches their calls. That gives more throughput, but a higher latency.
    """

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            window_calls: int = ...,
            window_bytes: int = ...,
            frame_bytes: int = ...,
            call_bytes: int = ...,
            spread: int = ...,
            ping_after: Duration = ...,
            silence_timeout: Duration = ...,
            dial_timeout: Duration = ...,
            refusal_timeout: Duration = ...,
            avoid: Duration = ...,
            drain: Duration = ...,
            blocking_links: int = ...,
        ) -> None: ...

    def __post_init__(self) -> None:
        for name in ("ping_after", "silence_timeout", "dial_timeout", "refusal_timeout", "avoid", "drain"):
            object.__setattr__(self, name, to_seconds(getattr(self, name)))
        if not 0 < self.frame_bytes <= self.window_bytes:
            raise ValueError(
                f"frame_bytes {self.frame_bytes} must be positive and at most window_bytes {self.window_bytes}"
            )
        if not 0 < self.ping_after < self.silence_timeout:
            raise ValueError(
                f"ping_after {self.ping_after} s must be positive and below silence_timeout {self.silence_timeout} s"
            )
        if not 0 < self.spread <= 6_000 or self.window_calls <= 0:
            raise ValueError("spread must be 1 to 6,000, and window_calls positive")


ANY_CLUSTER = ClusterId(0)
SESSION_TTL = DEFAULT_TTL / 1_000
"""The default number of seconds for which nodes keep an inactive session."""


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineOptions:
    """The options of an `Engine`, most of which are the `Client` arguments of the same names."""

    session: bool = True
    """Whether to send commands in a session, so that a command can be retried and is still applied only once."""
    session_ttl: float = SESSION_TTL
    """Seconds for which nodes keep an inactive session."""
    follow: bool = True
    """Whether to follow leader hints. If False, the engine connects only to the given addresses."""
    follow_placed: bool = False
    """Whether the engines of placed groups follow leader hints even without `follow`."""
    gathers_calls: bool = False
    """Whether to pause after a frame while several calls are in flight, for links whose `send` returns at once."""
    group: GroupId = META_GROUP
    """The Raft group that receives the calls."""
    routing: Routing = Routing.GIVEN
    """How `group` was chosen."""
    cluster_id: ClusterId = ANY_CLUSTER
    """The only cluster to accept. With 0, the engine binds to the first cluster that responds."""
    limits: ClientLimits = field(default_factory=ClientLimits)
