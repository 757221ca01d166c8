"""Keeps the membership of every other group equal to that of group 0, which defines the cluster's members.

Operators change only group 0. The leader of each other group compares the two memberships and proposes the next
change, so the next leader finishes an interrupted change. `PlacementFollower` does the same for a group that is on
only some of the nodes.
"""

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from raftlog.core.ids import Micros, NodeId
from raftlog.core.membership import Member, Membership
from raftlog.core.membership_change import AddLearner, Change, Demote, Describe, Remove, leave_joint
from raftlog.core.ready import Proposed
from raftlog.machine.result import Result
from raftlog.node.replica import Replica
from raftlog.transport.client.consistency import Level

_RETRY: Micros = 250_000


def steps_towards(own: Membership, cluster: Membership) -> Iterator[list[Change]]:
    """Yield the changes that would each bring a group's membership closer to the cluster's, most urgent first.

    Nothing is yielded when the memberships match, or while new voters catch up; old voters stay until then. A
    learner that awaits promotion in the cluster is added only after the promotion, since it may replace another
    member.
    """
    # Remove the learners that have left the cluster, and update changed attributes such as addresses.
    former_members = [member for member in own.members if cluster.member(member.id) is None]
    if removals := [Remove(member.id) for member in former_members if member.id in own.learners]:
        yield [*removals]
    if updates := [
        Describe(new)
        for member in own.members
        if (new := _with_cluster_attributes(member, own, cluster)) != member
    ]:
        yield [*updates]
    # Add the missing members. A new voter replaces a leaving voter, if there is one.
    replaced = {member.replaces for member in own.members}
    leaving = [member for member in former_members if member.id in own.voters and member.id not in replaced]
    for member in cluster.members:
        if own.member(member.id) is None and not member.promote_when_ready:
            yield _addition(member, leaving, is_voter=member.id in cluster.voters)
    # Drop surplus voters only once all the cluster's voters vote in this group.
    if set(cluster.voters) <= set(own.voters):
        surplus = sorted(set(own.voters) - set(cluster.voters))
        drops: list[Change] = [
            Remove(node) if cluster.member(node) is None else Demote(node) for node in surplus
        ]
        # All at once if possible: in steps, three voters become two, and the group then depends on a surplus voter.
        if len(drops) > 1:
            yield drops
        yield from ([drop] for drop in drops)


def _with_cluster_attributes(member: Member, own: Membership, cluster: Membership) -> Member:
    """Return the group's member, updated with the attributes that it has in the cluster."""
    if (wanted := cluster.member(member.id)) is None:
        return member
    awaits_promotion = member.id in cluster.voters and member.id not in own.voters
    # After a change of plan, the voter that this learner was to replace may be wanted again.
    replaces = member.replaces if awaits_promotion and member.replaces not in cluster.voters else None
    return replace(wanted, promote_when_ready=awaits_promotion, replaces=replaces)


def _addition(member: Member, leaving: list[Member], *, is_voter: bool) -> list[Change]:
    """Return the changes that add a member, in place of a leaving voter if there is one.

    A leaving voter with the same name or address is replaced first.
    """
    conflicting = [voter for voter in leaving if _shares_name_or_address(voter, member)]
    if not is_voter:
        return [*(Remove(voter.id) for voter in conflicting), AddLearner(member)]
    old = next(iter(conflicting or leaving), None)
    new = replace(member, promote_when_ready=True, replaces=None if old is None else old.id)
    return [*(Remove(voter.id) for voter in conflicting[1:]), AddLearner(new)]


def _shares_name_or_address(first: Member, second: Member) -> bool:
    return (
        first.name == second.name
        or first.peer_address == second.peer_address
        or first.client_address == second.client_address
    )


class MembershipFollower:
    """Proposes the membership changes that make one group match group 0, while this node leads the group."""

    def __init__(self, replica: Replica, first: Replica) -> None:
        """`first` is this node's replica of group 0."""
        self._replica = replica
        self._meta_replica = first
        self._last_in_sync: tuple[Membership, Membership] | None = None
        """The memberships of the group and of the cluster when they last needed no change."""
        self._retry_at: Micros = 0
        self._reading = False
        self._tried: set[NodeId] = set()
        """The voters that were asked to take over leadership. A voter may decline because it was removed too."""

    @property
    def _wanted(self) -> Membership:
        """The committed membership of group 0, or for a removed node the latest membership that it has heard of."""
        state = self._meta_replica.raft.state
        committed = state.membership_at(state.committed)
        if state.is_member:
            return committed.membership
        # The log of a removed node ends near its removal, and the node may never learn of that commit.
        announced = state.announced or committed
        latest = announced.membership if announced.index > committed.index else state.membership
        return leave_joint(latest) if latest.joint else latest

    @property
    def _may_skip_read(self) -> bool:
        """Whether a removed node may propose changes, although it cannot check that its knowledge is current."""
        return True

    def follow(self, now: Micros) -> None:
        """Start the next membership change or leadership transfer, if one is needed."""
        raft, first = self._replica.raft, self._meta_replica.raft.state
        own, cluster = raft.state.membership, self._wanted
        is_leaving = not (first.is_member and first.node in cluster.voters)
        raft.set_leaving(is_leaving and first.node in own.voters)
        if not raft.leads or self._reading or now < self._retry_at:
            return
        if (first.is_member and (own, cluster) == self._last_in_sync) or own.joint or cluster.joint:
            return
        self._retry_at = now + _RETRY
        if is_leaving and (target := self._successor()) is not None:
            self._replica.transfer.request(target, lambda end: self._tried.add(target), now)
            self._replica.context.schedule_full_run()
        elif next(steps_towards(own, cluster), None) is None:
            self._last_in_sync = None if is_leaving else (own, cluster)
        elif first.is_member:
            # Read first: group 0 may lag here, and a step towards an old membership would undo a newer change.
            self._reading = True
            on_read = partial(self._on_read, cluster, raft.leadership)
            self._meta_replica.reads.read(Level.LINEARIZABLE, on_read)
            self._meta_replica.context.schedule_run()
        elif self._may_skip_read:  # a removed node cannot read group 0, and no other node can lead yet
            self._propose_next_change(cluster)

    def _successor(self) -> NodeId | None:
        """Return a responsive voter that remains a voter, or None. Each voter is tried once before any is retried."""
        raft = self._replica.raft
        staying = set(raft.state.membership.voters) & set(self._wanted.voters)
        responsive = [
            (peer.match, peer.id) for peer in raft.role.peers if peer.id in staying and not peer.silent
        ]
        if all(node in self._tried for _, node in responsive):
            self._tried.clear()
        return max(
            (candidate for candidate in responsive if candidate[1] not in self._tried), default=(0, None)
        )[1]

    def _on_read(self, cluster: Membership, leadership: object, refused: Result | None) -> None:
        self._reading = False
        if refused is None and cluster == self._wanted and self._replica.raft.leadership is leadership:
            self._propose_next_change(cluster)

    def _propose_next_change(self, cluster: Membership) -> None:
        raft, context = self._replica.raft, self._replica.context
        if raft.state.is_behind_gate:
            return
        for changes in steps_towards(raft.state.membership, cluster):
            # Address changes are forced, because group 0 has committed them already.
            only_updates = all(isinstance(change, Describe) for change in changes)
            if isinstance(
                raft.propose_membership(changes, context.clock.monotonic(), force=only_updates), Proposed
            ):
                context.schedule_full_run()
                return
