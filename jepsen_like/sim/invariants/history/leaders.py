"""Checks that span a whole run: one leader per term, one vote per node and term, and safe membership changes.

- `Leaders` checks that a term has at most one leader (I1), and that a deposed leader holds no lease (I16).
- `Votes` remembers durable votes across crashes (I2), and checks that only voters request votes (E16).
- `MembershipSteps` checks each new membership entry: when the leader creates the entry, whether consecutive quorums
  intersect, and whether all members support the versions that the group adopts.

The codes in parentheses name invariants in `jepsen_like.sim.invariants.catalog`.
"""

from jepsen_like.sim.disk_image import DiskImage
from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.history.committed_log import CommittedLog
from jepsen_like.sim.invariants.history.durability import Disk
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.verdict import violation
from raftlog.core.entry import Entry
from raftlog.core.ids import NodeId, Term
from raftlog.core.membership import Membership, decode_membership
from raftlog.core.message import VoteRequest, VoteResponse
from raftlog.core.persistent_state import HardState
from raftlog.core.state import State
from raftlog.core.versions import OLDEST_LEVEL, Versions


class Leaders:
    """The leader of each term. Checks that a term has one leader (I1) and that a deposed leader has no lease (I16)."""

    def __init__(self, *, leases: bool) -> None:
        """Pass `leases=False` to skip the lease check, when clocks drift more than leases allow."""
        self.by_term: dict[Term, NodeId] = {}
        self.newest_term: Term = 0
        """The highest term that had a leader."""
        self.deposed_lease_checks = 0
        """The number of times that the lease of a deposed leader was checked."""
        self._leases = leases

    def elected(self, node: NodeId, term: Term) -> None:
        """Record a new leader, and check that its term has no other leader."""
        safety.one_leader_per_term(node, term, self.by_term.setdefault(term, node))
        self.newest_term = max(self.newest_term, term)

    def check_lease(self, node: NodeId, term: Term, view: CoreView) -> None:
        """Check that a leader holds no lease once another node has been elected in a later term."""
        if term >= self.newest_term or not self._leases:
            return
        self.deposed_lease_checks += 1
        if view.leased:
            newest = self.newest_term
            raise violation(
                "I16",
                node,
                f"holds a lease in term {term}, and n{self.by_term[newest]} was elected in {newest}",
            )


class Votes:
    """A record of all votes that outlives crashes. Checks that a node votes at most once per term (I2).

    Only durable votes are recorded. A vote that a crash erased before its sync may be cast again, because no
    message has announced it.
    """

    def __init__(self) -> None:
        self._durable_votes: dict[tuple[NodeId, Term], NodeId] = {}
        self._states: dict[NodeId, State] = {}

    def started(self, node: NodeId, state: State) -> None:
        """Register the state of a newly started process."""
        self._states[node] = state

    def forget_after(self, node: NodeId, term: Term) -> None:
        """Forget a node's votes in the terms after `term`."""
        for voter, voted_in in list(self._durable_votes):
            if voter == node and voted_in > term:
                del self._durable_votes[voter, voted_in]

    def check_vote(self, node: NodeId, term: Term, candidate: NodeId, hard: HardState) -> None:
        """Check a vote, held in memory or sent in a message, against the node's earlier votes.

        `hard` is the voter's durable term and vote.
        """
        if hard.term == term and hard.vote is not None:
            earlier_vote = self._durable_votes.setdefault((node, term), hard.vote)
            if earlier_vote != hard.vote:
                raise violation("I2", node, f"voted for {earlier_vote} in term {term}, now for {hard.vote}")
        earlier_vote = self._durable_votes.get((node, term), candidate)
        if earlier_vote != candidate:
            raise violation("I2", node, f"voted for {earlier_vote} in term {term}, now for {candidate}")

    def vote_requested(self, message: VoteRequest, disk: Disk) -> None:
        """Check that the sender of a vote request is a voter in a membership that may be in force (E16).

        Call this when the request is created. The request leaves after a sync, and by then another leader may have
        replaced the entry that made the node a voter.
        """
        node = message.sender
        image, committed = disk.written, self._states[node].committed
        known = [image.base.membership, *image.memberships]
        newest = max(at.index for at in known if at.index <= max(committed, known[0].index))
        possible = [at.membership for at in known if at.index >= newest]
        if not any(node in membership.voters + membership.outgoing for membership in possible):
            raise violation(
                "E16",
                node,
                f"asks for votes of term {message.term}, and is no voter: {members_text(possible[-1])}",
            )

    def check_request_sent(self, message: VoteRequest, hard: HardState, disk: Disk) -> None:
        """Check that a candidate's own vote is durable and unique when its vote request is sent."""
        self._check_sent_vote(message, message.sender, hard, disk)

    def check_grant_sent(self, message: VoteResponse, hard: HardState, disk: Disk) -> None:
        """Check that a granted vote is durable and unique when the response is sent."""
        self._check_sent_vote(message, message.to, hard, disk)

    def _check_sent_vote(
        self, message: VoteRequest | VoteResponse, candidate: NodeId, hard: HardState, disk: Disk
    ) -> None:
        if disk.durable.impaired:
            raise violation(
                "D10", message.sender, f"votes for n{candidate} in term {message.term}, and is impaired"
            )
        safety.vote_is_durable(message, candidate, hard)
        self.check_vote(message.sender, message.term, candidate, hard)


class MembershipSteps:
    """Checks of each membership entry as its leader writes it (M1, M2, M7, M10, U1, U2).

    Quorums of consecutive memberships must intersect, and every member must support the versions that the group
    adopts. The rules are stated independently of the core, so that they do not share its bugs.
    """

    def __init__(self, log: CommittedLog) -> None:
        self._log = log
        self._versions: dict[NodeId, Versions] = {}
        """The versions that each node supports, as of its last start."""

    def started(self, node: NodeId, versions: Versions) -> None:
        """Record the versions that a newly started node supports."""
        self._versions[node] = versions

    def entry_made(self, node: NodeId, entry: Entry, image: DiskImage) -> None:
        """Check a membership entry that a leader has created. `image` is the leader's disk before the write."""
        before = max(
            (at for at in image.memberships if at.index < entry.index),
            key=lambda at: at.index,
            default=image.base.membership,
        )
        after = decode_membership(entry.payload)
        if before.index > len(self._log):
            raise violation(
                "M7" if before.membership.outgoing else "M2",
                node,
                f"makes the membership {entry.id} while that of {before.index} is uncommitted",
            )
        if not any(position.term == entry.term for position, _ in reversed(self._log.positions)):
            raise violation(
                "M1", node, f"makes the membership {entry.id} before any entry of its term is committed"
            )
        if not _quorums_intersect(before.membership, after):
            raise violation(
                "M10",
                node,
                f"follows {members_text(before.membership)} by {members_text(after)}, whose quorums may not intersect",
            )
        self._check_versions(node, entry, before.membership.versions, after)

    def _check_versions(self, node: NodeId, entry: Entry, before: Versions, after: Membership) -> None:
        """Check that a group's versions never decrease (U2), and rise only to what every member supports (U1)."""
        if not after.versions.covers(before):
            raise violation(
                "U2", node, f"makes the membership {entry.id} for {after.versions} after {before}"
            )
        if after.versions == before:
            return
        # Check only the version that rises. A member that already lacks the other version does not block the
        # upgrade.
        # The gate waits for no member, because every acceptable release supports `OLDEST_LEVEL`.
        is_gate = before.level < after.versions.level == OLDEST_LEVEL
        level = after.versions.level if after.versions.level > before.level and not is_gate else 0
        newer = after.versions.command_version > before.command_version
        risen = Versions(level, after.versions.command_version if newer else 0)
        for member in after.ids:
            known = self._versions.get(member)  # None if the member has never run
            if (level or newer) and (known is None or not known.covers(risen)):
                raise violation(
                    "U1", node, f"requires {after.versions} in {entry.id}, but n{member} supports {known}"
                )


def _quorums_intersect(before: Membership, after: Membership) -> bool:
    """Return whether `after` is a legal successor of `before` under joint consensus.

    A joint membership must be followed by its incoming voters alone. Any other membership must be followed by the
    same voters, or by a joint membership in which these voters are outgoing.
    """
    if before.outgoing:
        return not after.outgoing and after.voters == before.voters
    return after.outgoing == before.voters or (not after.outgoing and after.voters == before.voters)
