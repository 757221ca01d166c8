"""Checks that a node gains and keeps leadership only with the consent of a majority.

`ElectionRules` counts votes and contacts from the delivered messages, independently of the Raft core. The rules
cover votes, pre-votes, terms and election timeouts (E4 to E23). A leader must also append an entry of its own term
(R2), and step down if it loses contact with a majority (Q1) or if its disk stalls while a quorum is ahead (W10).

The codes in parentheses name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.quorum import has_quorum, voter_sets
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import Index, Micros, NodeId, Term
from raftlog.core.membership import Membership
from raftlog.core.message import (
    AppendAccepted,
    AppendRequest,
    Heartbeat,
    Message,
    PreVoteResponse,
    TimeoutNow,
    VoteResponse,
)
from raftlog.core.roles.role import Role

TIMEOUTS = 2
"""The election timeouts that a leader gets to react: twice the core's limit, since the checks use true time."""
ALIKE_DIVISOR = 40
"""Two random timeouts count as alike if they differ by less than the election timeout divided by this number.

About one pair in ten is alike by chance.
"""
MAX_ALIKE_PAIRS = 15
"""The number of consecutive alike timeout pairs that fails the check; by chance, once in 10^15 heartbeats."""


@dataclass(slots=True)
class _Incarnation:
    """The election-related messages that have reached one running process, and their times."""

    view: CoreView
    since: Micros
    """The time at which the node took its current role."""
    role: Role = field(init=False)
    grants: set[NodeId] = field(default_factory=set)
    """The voters that have granted their vote or pre-vote in the current election."""
    last_contact: dict[NodeId, Micros] = field(default_factory=dict)
    """The time of the last message from each peer."""
    counted: Index | None = None
    """The match index of a follower whose acknowledgement of an earlier term is being processed."""
    stale_leader: NodeId | None = None
    """The stale leader whose message is being processed, and which must be told the current term."""
    unsynced: bool = False
    """Whether the node is a candidate whose own vote is not durable yet."""
    may_campaign_from: Term | None = None
    """The term from which the node may campaign without a pre-vote: after `TimeoutNow`, or as a ticking leader."""
    first_seen: dict[NodeId, Micros] = field(default_factory=dict)
    """The time at which each voter was first seen in the membership during the current role."""
    writing: deque[Micros] = field(default_factory=deque)
    """The start time of each pending disk write."""

    def __post_init__(self) -> None:
        self.role = self.view.role


class ElectionRules:
    """Checks of elections and leadership, which count votes and contacts independently from the delivered messages.

    - E4: a node leads only with the votes of a majority in the same term (this covers E3, E20 and M18).
    - E9: a node whose pre-vote is rejected from a higher term adopts that term.
    - E11: a node that hears from a stale leader responds with the current term.
    - E14: a node campaigns only after a majority has granted its pre-vote, or once in a leadership transfer. A
      leader may also campaign in the next term, to step log time forward.
    - E19: a node starts another election on its own only after its vote in the last election is durable.
    - E21: a node that hears from the leader of its term follows that leader.
    - E23: the receivers of one heartbeat choose different election timeouts, or all would campaign at once.
    - I9: a leader ignores acknowledgements of earlier terms, since the follower's log may have been truncated.
    - Q1: a leader that has not heard from a majority for `TIMEOUTS` election timeouts steps down at its next tick.
    - R2: a leader appends an entry of its own term within that time; until then it cannot commit or confirm reads.
    - W10: a leader whose disk has stalled for that long steps down if a quorum of the other nodes is ahead of it.

    Majorities refer to the newest membership that the node has written to its log.
    """

    def __init__(self, membership: Callable[[NodeId], Membership], election_timeout: Micros) -> None:
        self._membership = membership
        self._timeout = TIMEOUTS * election_timeout
        self._alike = election_timeout // ALIKE_DIVISOR
        self._running: dict[NodeId, _Incarnation] = {}
        self._last_wait: tuple[Term, int, Micros] = (0, 0, 0)
        """The term and round of the last delivered heartbeat, and the election timeout that its receiver chose."""
        self._alike_pairs = 0
        """The number of consecutive pairs of receivers that chose alike timeouts."""

    def started(self, node: NodeId, view: CoreView, now: Micros) -> None:
        """Register a newly started process."""
        self._running[node] = _Incarnation(view, now)

    def wrote(self, node: NodeId, now: Micros) -> None:
        """Record that a node has queued a disk write."""
        self._running[node].writing.append(now)

    def synced(self, node: NodeId) -> None:
        """Record that a node's oldest pending write has completed."""
        writing = self._running[node].writing
        if writing:
            writing.popleft()

    # -- messages

    def before_message(self, message: Message, now: Micros) -> None:
        """Check the receiver's role, and record what later checks need, before the receiver processes a message.

        Records when the receiver last heard from the sender, and whether the message grants a vote, permits a
        campaign, or comes from an earlier term.
        """
        self._check_role(message.to, now)
        node = self._running[message.to]
        node.last_contact[message.sender] = now
        node.may_campaign_from = None
        match message:
            case TimeoutNow(term=term):
                node.may_campaign_from = term
                return
            case PreVoteResponse(granted=True, proposed_term=proposed) if node.role.name == "pre-candidate":
                counts = proposed == node.view.state.term + 1
            case AppendAccepted(term=term, sender=sender) if term < node.view.state.term:
                node.counted = self._match(node, sender)
                return
            case VoteResponse(granted=True, term=term) if node.role.name == "candidate":
                counts = term == node.view.state.term
            case AppendRequest(term=term, sender=sender) | Heartbeat(term=term, sender=sender):
                node.stale_leader = sender if term < node.view.state.term else None
                return
            case _:
                return
        if counts:
            node.grants.add(message.sender)

    def message_made(self, message: Message) -> None:
        """Record that a node has responded to a stale leader, if the message is addressed to one."""
        node = self._running[message.sender]
        if message.to == node.stale_leader:
            node.stale_leader = None

    def after_message(self, message: Message, now: Micros) -> None:
        """Check the receiver's role, leader and vote count after a message."""
        self._check_role(message.to, now)
        node = self._running[message.to]
        match message:
            case AppendRequest():
                self._check_following(node, message)
            case Heartbeat():
                self._check_following(node, message)
                self._check_timeout(node, message)
            case VoteResponse() | PreVoteResponse():
                self._check_ballots(node, message)
                self._check_rejection(node, message)
            case AppendAccepted(term=term, sender=sender) if term < node.view.state.term:
                if self._match(node, sender) != node.counted:
                    raise violation(
                        "I9", message.to, f"leads term {node.view.state.term} and counts {message}"
                    )
            case _:
                pass

    def _match(self, node: _Incarnation, peer: NodeId) -> Index | None:
        progress = node.view.progress
        return None if progress is None or peer not in progress else progress[peer].match_index

    def _check_ballots(self, node: _Incarnation, message: Message) -> None:
        """Check that a candidate counts only the votes that were granted in the current election."""
        counted = {voter for voter, granted in node.view.ballots.items() if granted}
        if not counted <= {*node.grants, message.to}:
            rule, term = "E4" if node.role.name == "candidate" else "E14", node.view.state.term
            raise violation(
                rule,
                message.to,
                f"counts in term {term} the votes of {sorted(counted)}, was given those of {sorted(node.grants)}",
            )

    def _check_rejection(self, node: _Incarnation, message: VoteResponse | PreVoteResponse) -> None:
        term = node.view.state.term
        if not message.granted and message.term > term:
            raise violation("E9", message.to, f"stays in term {term} after {message}")

    def _check_following(self, node: _Incarnation, message: Message) -> None:
        term = node.view.state.term
        if node.stale_leader is not None:
            raise violation(
                "E11",
                message.to,
                f"is in term {term}, but does not inform n{node.stale_leader}, which leads {message.term}",
            )
        safety.follows_leader_of_its_term(message, term, node.view.leader)

    def _check_timeout(self, node: _Incarnation, message: Heartbeat) -> None:
        """Check that consecutive receivers of one heartbeat do not keep choosing alike election timeouts (E23)."""
        timeout = node.view.election_timeout
        if timeout is None:
            return
        term, round, before = self._last_wait
        self._last_wait = message.term, message.round, timeout
        if (term, round) != (message.term, message.round):
            return
        self._alike_pairs = self._alike_pairs + 1 if abs(timeout - before) < self._alike else 0
        if self._alike_pairs == MAX_ALIKE_PAIRS:
            raise violation(
                "E23",
                message.to,
                f"waits for {timeout} us, as long as the others, {MAX_ALIKE_PAIRS} times in a row",
            )

    # -- other inputs

    def after_request(self, node: NodeId, now: Micros) -> None:
        """Check a node's role after an operator's request."""
        self._check_role(node, now)

    def before_tick(self, node: NodeId) -> None:
        """Capture the state that `after_tick` compares with."""
        running = self._running[node]
        running.unsynced = running.view.role.name == "candidate" and not running.view.state.vote_is_durable
        if running.view.role.name == "leader":
            running.may_campaign_from = running.view.state.term

    def after_input(self, node: NodeId, now: Micros) -> None:
        """Check a new leader's votes before its writes reach the disk.

        The check cannot wait, since the leader may change the membership at once.
        """
        running = self._running[node]
        if running.view.role is not running.role and running.view.role.name == "leader":
            self._check_role(node, now)

    def after_tick(self, node: NodeId, now: Micros) -> None:
        """Check a node's role after a tick, and check that a leader has stepped down if it had to."""
        running = self._running[node]
        role, state = running.view.role, running.view.state
        was_leader = running.role.name == "leader"
        if running.unsynced and role is not running.role and role.name in ("pre-candidate", "candidate"):
            raise violation(
                "E19", node, f"campaigns again in term {state.term}, but durable is only {state.synced}"
            )
        self._check_role(node, now)
        if was_leader:
            running.may_campaign_from = None
        if running.role.name == "leader":
            self._check_contact(node, running, now)
            self._check_progress(node, running, now)

    def _check_contact(self, node: NodeId, running: _Incarnation, now: Micros) -> None:
        """Check that a leader has recently heard from a majority. A newly added voter counts as heard from (Q1)."""
        since = now - self._timeout
        first_seen, last_contact = running.first_seen, running.last_contact
        groups = voter_sets(self._membership(node))
        for removed in first_seen.keys() - {peer for group in groups for peer in group}:
            del first_seen[removed]
        for voters in groups:
            known = {
                peer
                for peer in voters
                if max(last_contact.get(peer, 0), running.since, first_seen.setdefault(peer, now)) > since
            }
            if 2 * len(known | ({node} & {*voters})) <= len(voters):
                raise violation(
                    "Q1", node, f"still leads at {now}, without contact with a majority since {since}"
                )

    def _check_progress(self, node: NodeId, running: _Incarnation, now: Micros) -> None:
        """Check that a leader appends an entry of its term (R2), and that its disk keeps up (W10)."""
        state, since = running.view.state, now - self._timeout
        if running.since <= since and state.log.last.term != state.term:
            raise violation(
                "R2",
                node,
                f"leads term {state.term} since {running.since}; its log ends at {state.log.last}",
            )
        if running.writing and running.writing[0] <= since and self._others_have_more(node, running):
            raise violation(
                "W10", node, f"still leads at {now}, with a write pending since {running.writing[0]}"
            )

    def _others_have_more(self, node: NodeId, running: _Incarnation) -> bool:
        durable, membership = running.view.state.log.durable, self._membership(node)
        others = {peer for half in voter_sets(membership) for peer in half if peer != node}
        ahead = {peer for peer in others if (self._match(running, peer) or 0) > durable}
        return has_quorum(membership, ahead)

    def _check_role(self, node: NodeId, now: Micros) -> None:
        """Check that a new candidate has won the pre-vote (E14), and that a new leader has won the vote (E4)."""
        running = self._running[node]
        role = running.view.role
        if role is running.role:
            return
        called = role.name == "candidate" and running.may_campaign_from == running.view.state.term - 1
        if role.name in ("candidate", "leader") and not called and not self._has_votes(node):
            term, grants = running.view.state.term, sorted(running.grants)
            if role.name == "leader":
                raise violation("E4", node, f"leads term {term} with its own vote and those of {grants}")
            raise violation("E14", node, f"campaigns in term {term}; {grants} would vote for it")
        running.role, running.since = role, now
        running.grants.clear()
        running.first_seen.clear()

    def _has_votes(self, node: NodeId) -> bool:
        """Return whether the votes granted to a node, including its own, are a quorum."""
        return has_quorum(self._membership(node), {*self._running[node].grants, node})
