"""`LossDetector`: decides when a peer has closed all its connections and cannot be reconnected."""

from collections import Counter
from collections.abc import Callable, Container
from functools import partial

from raftlog.core.ids import NodeId
from raftlog.transport.peer.port import Inbox

RECONNECT_SECONDS = 0.3
"""How long a dial may stay without a response. The address of a deleted container does not even refuse."""


class LossDetector:
    """Counts the streams to and from each peer, and reports a peer as lost.

    A peer is lost if no stream is open in either direction, and a dial has failed or takes too long. So a reset of
    one connection is no loss, and neither is the restart of a proxy in front of one node. A report is only a hint:
    the peer may be alive.

    Invariant: a peer is reported at most once until one of its streams opens again.
    """

    def __init__(
        self,
        call_later: Callable[[float, Callable[[], None]], object],
        peers: Container[NodeId],
    ) -> None:
        """`peers` is a live view of the nodes that the transport dials. No other node is reported."""
        self.inbox: Inbox | None = None
        """Receives the reports of losses and of opened streams."""
        self._call_later = call_later
        self._peers = peers
        self._streams = Counter[NodeId]()
        self._failed: dict[NodeId, bool] = {}
        """The peers to which a dial has failed since a stream opened, and whether a proxy was to blame."""
        self._outages: dict[NodeId, object] = {}
        """The peers without streams that were not reported yet, with a token that identifies the outage."""

    def stream_opened(self, peer: NodeId) -> None:
        self._streams[peer] += 1
        self._failed.pop(peer, None)
        self._outages.pop(peer, None)
        self._call_later(0.0, partial(self._report_stream, peer))

    def stream_closed(self, peer: NodeId) -> None:
        self._streams[peer] -= 1
        if not self._streams[peer]:
            del self._streams[peer]
            outage = self._outages[peer] = object()
            delay = 0.0 if peer in self._failed else RECONNECT_SECONDS
            self._call_later(delay, partial(self._report_loss, peer, outage))

    def dial_failed(self, peer: NodeId, *, is_proxy_down: bool = False) -> None:
        """Record a failed dial. A proxy that is down says nothing about the peer behind it."""
        self._failed[peer] = is_proxy_down
        if (outage := self._outages.get(peer)) is not None:
            self._call_later(0.0, partial(self._report_loss, peer, outage))

    def _report_stream(self, peer: NodeId) -> None:
        if (inbox := self._inbox_for(peer)) is not None:
            inbox.stream_opened(peer)

    def _report_loss(self, peer: NodeId, outage: object) -> None:
        if self._outages.get(peer) is outage:
            del self._outages[peer]
            if not self._failed.get(peer) and (inbox := self._inbox_for(peer)) is not None:
                inbox.peer_lost(peer)

    def _inbox_for(self, peer: NodeId) -> Inbox | None:
        return self.inbox if peer in self._peers else None
