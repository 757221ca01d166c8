"""Checks of what makes reads linearizable: the promises behind leader leases (I16), and read index rounds (Q1).

A follower that acknowledges a heartbeat promises not to vote for a while, and a lease rests on a quorum of such
promises. A broken promise rarely causes a stale read, so the promises are checked directly.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.quorum import has_quorum, voter_sets
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import Micros, NodeId, RequestId, Term
from raftlog.core.membership import Membership
from raftlog.core.message import Heartbeat, HeartbeatAck, Message, TimeoutNow

FASTEST_CLOCK = (12, 13)
"""The fraction of a promise's duration that remains in true time on a clock that runs a twelfth too fast."""
_NEVER: Micros = -(1 << 62)


class VotePromises:
    """A check, in true time, that no node is elected while a quorum has promised another leader not to vote.

    A promise starts when the heartbeat is sent, and lasts as long as it would on the fastest permitted clock. The
    check applies whether or not the old leader holds a lease. A leader that is transferring leadership, or is not a
    voter, relies on no promise. A revocable heartbeat asks for none.
    """

    def __init__(
        self, membership: Callable[[NodeId], Membership], span: Micros, *, enabled: bool = True
    ) -> None:
        """Check promises of the duration `span`. Pass `enabled=False` when clocks drift more than leases allow."""
        self._membership = membership
        self._enabled = enabled
        self._duration = span * FASTEST_CLOCK[0] // FASTEST_CLOCK[1] - 2
        self._views: dict[NodeId, CoreView] = {}
        self._leads: dict[NodeId, Term] = {}
        self._sent_at: dict[tuple[NodeId, Term], dict[int, Micros]] = {}
        """The send time of each heartbeat round, by leader and term."""
        self._promised: dict[tuple[NodeId, Term], dict[NodeId, Micros]] = {}
        """The send time of the newest round that each follower has acknowledged, by leader and term."""
        self._transferring: set[tuple[NodeId, Term]] = set()

    def started(self, node: NodeId, view: CoreView) -> None:
        """Register a newly started process."""
        self._views[node] = view
        self._leads.pop(node, None)

    def message_made(self, message: Message, now: Micros) -> None:
        """Record heartbeats, their acknowledgements and leadership transfers."""
        match message:
            case Heartbeat(sender=leader, term=term, round=number):
                self._sent_at.setdefault((leader, term), {}).setdefault(
                    number, _NEVER if message.revocable else now
                )
            case HeartbeatAck(sender=follower, to=leader, term=term, round=number) if number:
                promised = self._promised.setdefault((leader, term), {})
                promised[follower] = max(promised.get(follower, _NEVER), self._sent_at[leader, term][number])
            case TimeoutNow(sender=leader, term=term):
                self._transferring.add((leader, term))
            case _:
                pass

    def after_input(self, node: NodeId, now: Micros) -> None:
        """Check the promises made to earlier leaders if the node has just become the leader."""
        view = self._views[node]
        if view.progress is None:
            self._leads.pop(node, None)
            return
        term = view.state.term
        if self._leads.get(node) == term:
            return
        self._leads[node] = term
        for old_leader, led in self._leads.items():
            if led < term and (old_leader, led) not in self._transferring and self._enabled:
                self._check_promises(old_leader, led, node, now)

    def _check_promises(self, leader: NodeId, term: Term, elected: NodeId, now: Micros) -> None:
        groups = voter_sets(self._membership(leader))
        if not any(leader in group for group in groups):
            return
        promised = {**self._promised.get((leader, term), {}), leader: now}
        until = min(_majority_since(group, promised) for group in groups) + self._duration
        if now < until:
            raise violation(
                "I16",
                elected,
                f"is elected at {now}, and a quorum has promised n{leader}, which leads term {term}, to vote"
                f" for no other node before {until}",
            )


def _majority_since(voters: Sequence[NodeId], promised: dict[NodeId, Micros]) -> Micros:
    """Return the latest time since which a majority of `voters` has made a promise, or the distant past."""
    times = sorted((promised.get(node, _NEVER) for node in voters), reverse=True)
    return times[len(voters) // 2]


class CoalescedHeartbeatPromises:
    """A check that a leader counts the response to a coalesced heartbeat only if the follower promised not to vote.

    Coalesced heartbeats keep the lease of an idle leader alive. A missing promise causes a stale read only if an
    election falls into the lease, which is rare. So every promise is checked instead, by the follower's own clock.
    """

    def __init__(self) -> None:
        self._promised: dict[tuple[NodeId, Term], int] = {}
        """The newest round of each term for which a follower has made its promise."""

    def heartbeat_received(
        self, view: CoreView, term: Term, round: int, until: Micros, *, revocable: bool = False
    ) -> None:
        """Record a follower's promise after a coalesced heartbeat, if the promise lasts at least until `until`."""
        state = view.state
        if state.term == term and (state.votes_refused_until if revocable else state.promised_until) >= until:
            self._promised[state.node, term] = max(round, self._promised.get((state.node, term), 0))

    def response_received(self, view: CoreView, follower: NodeId, counted_before: int) -> None:
        """Check a leader after a follower's response. `counted_before` is `counted_round` before the response."""
        state, counted = view.state, counted_round(view, follower)
        promised = self._promised.get((follower, state.term), 0)
        if counted > max(counted_before, promised):
            raise violation(
                "I16",
                state.node,
                f"counts on a promise of n{follower} for round {counted} of term {state.term}, which was not made",
            )


def counted_round(view: CoreView, follower: NodeId) -> int:
    """Return the newest round that a leader believes the follower to have confirmed, or 0."""
    progress = (view.progress or {}).get(follower)
    return 0 if progress is None else progress.acked_round


_Round = tuple[Term, int]
_NONE: _Round = (0, 0)


@dataclass(slots=True)
class _Incarnation:
    """The heartbeat rounds and open reads of one running process."""

    view: CoreView
    sent: _Round = _NONE
    answered: dict[NodeId, _Round] = field(default_factory=dict)
    reads: dict[RequestId, tuple[_Round, Membership]] = field(default_factory=dict)
    """For each open read, the last round sent and the membership at the start of the read."""


class ReadRounds:
    """A check that a leader confirms its leadership for each read that may not use a lease (Q1).

    An unconfirmed read is stale only if another node leads at that moment, which is rare. So the confirmation
    itself is checked: a majority must have acknowledged a heartbeat that was sent after the read began.
    """

    def __init__(self) -> None:
        self._running: dict[NodeId, _Incarnation] = {}

    def started(self, node: NodeId, view: CoreView) -> None:
        """Register a newly started process."""
        self._running[node] = _Incarnation(view)

    def message_made(self, message: Message) -> None:
        """Record the round of an outgoing heartbeat."""
        if isinstance(message, Heartbeat):
            self._running[message.sender].sent = message.term, message.round

    def before_message(self, message: Message) -> None:
        """Record the round of an incoming heartbeat acknowledgement."""
        running = self._running[message.to]
        if isinstance(message, HeartbeatAck) and message.term == running.view.state.term:
            answered = running.answered
            answered[message.sender] = max(answered.get(message.sender, _NONE), (message.term, message.round))

    def read_begun(self, node: NodeId, read: RequestId) -> None:
        """Record the start of a read without a lease. Only reads on a leader are checked."""
        running = self._running[node]
        if running.view.progress is not None:
            running.reads[read] = running.sent, running.view.membership.membership

    def read_released(self, node: NodeId, read: RequestId) -> None:
        """Check that a quorum has confirmed the leader since the released read began."""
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
