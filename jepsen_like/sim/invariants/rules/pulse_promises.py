"""Checks the promises behind coalesced heartbeats, which keep the lease of an idle leader alive (I16)."""

from jepsen_like.sim.invariants.view import View
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import Micros, NodeId, Term


class PulsePromises:
    """A leader counts the answer to a coalesced heartbeat only if the follower has promised not to vote.

    An empty promise causes a stale read only if an election falls into the lease, which is rare. So every promise is
    checked instead, by the follower's own clock.
    """

    def __init__(self) -> None:
        self._promised: dict[tuple[NodeId, Term], int] = {}
        """The newest round of each term for which a follower has made its promise."""

    def heartbeat_received(self, view: View, term: Term, round: int, until: Micros) -> None:
        """Record the promise of a node that has processed a coalesced heartbeat, if the promise lasts `until` then."""
        state = view.state
        if state.term == term and state.votes_refused_until >= until:
            self._promised[state.node, term] = max(round, self._promised.get((state.node, term), 0))

    def answer_received(self, view: View, follower: NodeId, counted_before: int) -> None:
        """Check a node that has processed an answer; `counted_before` is `counted_round` before the answer."""
        state, counted = view.state, counted_round(view, follower)
        promised = self._promised.get((follower, state.term), 0)
        if counted > max(counted_before, promised):
            raise violation(
                "I16",
                state.node,
                f"counts on a promise of n{follower} for round {counted} of term {state.term}, which was not made",
            )


def counted_round(view: View, follower: NodeId) -> int:
    """Return the newest round that a leader believes the follower to have confirmed, or 0."""
    progress = (view.progress or {}).get(follower)
    return 0 if progress is None else progress.acked_round
