"""Checks that a leader proves its leadership for each read that no lease may answer (Q1)."""

from dataclasses import dataclass, field

from jepsen_like.sim.invariants.quorum import has_quorum
from jepsen_like.sim.invariants.view import View
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import NodeId, RequestId, Term
from raftlog.core.membership import Membership
from raftlog.core.message import Heartbeat, HeartbeatAck, Message

_Round = tuple[Term, int]
_NONE: _Round = (0, 0)


@dataclass(slots=True)
class _Incarnation:
    """One run of a node's process."""

    view: View
    sent: _Round = _NONE
    answered: dict[NodeId, _Round] = field(default_factory=dict)
    reads: dict[RequestId, tuple[_Round, Membership]] = field(default_factory=dict)
    """The last round that it had sent when a read began, and the membership then."""


class ReadRounds:
    """A read without proof is stale only if another node leads at that moment, which is rare. So the proof is checked:
    a majority has answered a heartbeat that left after the read began."""

    def __init__(self) -> None:
        self._running: dict[NodeId, _Incarnation] = {}

    def started(self, node: NodeId, view: View) -> None:
        """A node's process starts."""
        self._running[node] = _Incarnation(view)

    def message_made(self, message: Message) -> None:
        """A node has made a message."""
        if isinstance(message, Heartbeat):
            self._running[message.sender].sent = message.term, message.round

    def before_message(self, message: Message) -> None:
        """A message is about to be processed."""
        running = self._running[message.to]
        if isinstance(message, HeartbeatAck) and message.term == running.view.state.term:
            answered = running.answered
            answered[message.sender] = max(answered.get(message.sender, _NONE), (message.term, message.round))

    def read_begun(self, node: NodeId, read: RequestId) -> None:
        """A node is about to be asked for a read without a lease. Only those of leaders are checked."""
        running = self._running[node]
        if running.view.progress is not None:
            running.reads[read] = running.sent, running.view.membership.membership

    def read_released(self, node: NodeId, read: RequestId) -> None:
        """A node may answer a read."""
        running = self._running[node]
        if read not in running.reads:
            return
        before, membership = running.reads.pop(read)
        proof = {node, *(peer for peer, last in running.answered.items() if last > before)}
        if not (has_quorum(membership, proof) or has_quorum(running.view.membership.membership, proof)):
            raise violation(
                "Q1",
                node,
                f"releases read {read}, for which only {sorted(proof)} have confirmed that it leads",
            )
