"""The leader's side of membership changes (thesis chapter 4).

`Reconfiguration` validates requested changes, and proposes the steps that follow automatically: leaving joint
consensus, promoting learners and raising versions. It keeps one `CatchUp` per learner to decide when that learner
may become a voter.

- A new leader first commits an entry of its own term, because until then it cannot know which membership is committed.
- Each request names the membership that it was made for, so two operators cannot silently undo each other's changes.
- A change that could not commit is rejected, unless it is forced. A learner must catch up before its promotion, and the
  reachable members must form a quorum of the new membership.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from raftlog.core.digests import STANDBY_CODE
from raftlog.core.ids import Index, Micros, NodeId
from raftlog.core.leadership.progress import Mode, Progress
from raftlog.core.membership import Member, Membership
from raftlog.core.membership_change import (
    Change,
    ImpossibleChange,
    Promote,
    Remove,
    leave_joint,
    next_membership,
    raise_versions,
)
from raftlog.core.ready import ChangeRefusal, ChangeRefused
from raftlog.core.state import State
from raftlog.core.status import PeerStatus
from raftlog.core.versions import LOGS_SECRETS, OLDEST_LEVEL, Versions, common_versions


class Reconfiguration:
    """Carries out one leader's membership changes, one at a time, each starting from a committed membership.

    Invariants: `_progress` has every other member, and each removed member until it knows of its removal; a member
    keeps its progress when promoted or demoted; `_learning` has every learner except the leader.
    """

    def __init__(
        self, state: State, progress: dict[NodeId, Progress], in_contact: Callable[[NodeId], bool]
    ) -> None:
        self._state = state
        self._progress = progress
        self._in_contact = in_contact
        self._learning: dict[NodeId, CatchUp] = {}
        self._departing: dict[NodeId, tuple[Member, Index]] = {}
        """Removed members, each with the index of the entry that removed it."""
        self._waiting: tuple[NodeId, ...] = ()
        """Learners that are to be promoted once they have caught up."""
        self._members: dict[NodeId, Member] = {}
        self.adopt_membership(state.log.last.index + 1)

    # -- the membership in force

    def adopt_membership(self, next_index: Index) -> None:
        """Update the tracked followers to the newest membership, which is in force before it commits (thesis 4.1).

        Replication to new members starts at `next_index`. That entry exists or is about to, so that a learner
        receives something even if no client ever writes.
        """
        state = self._state
        newest = state.memberships[-1]
        members = {member.id: member for member in newest.membership.members if member.id != state.node}
        for node in members:
            self._departing.pop(node, None)
            if node not in self._progress:
                self._progress[node] = Progress(next_index, state.now)
        # Keep replicating to removed members, so that they receive the entry that removes them.
        for node, member in self._members.items():
            if node not in members:
                self._departing.setdefault(node, (member, newest.index))
        self._members = members
        learners = [node for node in newest.membership.learners if node != state.node]
        self._learning = {
            node: self._learning.get(node) or CatchUp(state.log.last.index, state.now) for node in learners
        }
        self._waiting = tuple(node for node in learners if members[node].promote_when_ready)

    @property
    def departing_members(self) -> tuple[Member, ...]:
        """Removed members that have yet to learn of their removal."""
        return tuple(member for member, _ in self._departing.values())

    @property
    def peers(self) -> tuple[PeerStatus, ...]:
        """The status of every follower, including removed members that are still being notified."""
        return tuple(
            PeerStatus(
                peer,
                progress.mode.value,
                progress.match_index,
                progress.next_index,
                progress.applied,
                progress.digest,
                progress.full,
                self.caught_up(peer),
                progress.versions,
                not self._in_contact(peer),
                progress.level,
                progress.holds_gate,
            )
            for peer, progress in self._progress.items()
        )

    def forget_removed(self) -> None:
        """Stop tracking removed members that have applied their removal, are unreachable, or would need a snapshot.

        Members that miss their removal learn of it from `NotAMember` when they ask for pre-votes.
        """
        for node, (_, index) in tuple(self._departing.items()):
            progress = self._progress[node]
            seen = progress.match_index if progress.origin.code == STANDBY_CODE else progress.applied
            knows_of_removal = seen >= index and self._state.committed >= index
            # A move waits for this step, and a node with a full disk may respond forever without applying anything.
            # The group list tells the nodes of a placed group of their removal too.
            if self._state.chosen_leader is not None and self._state.committed >= index:
                knows_of_removal |= progress.unfit or progress.match_index < index
            if knows_of_removal or progress.mode is Mode.SNAPSHOT or not self._in_contact(node):
                del self._departing[node], self._progress[node]

    # -- operator requests

    def begin(
        self, changes: Sequence[Change], expected: Index | None, *, force: bool
    ) -> Membership | ChangeRefused:
        """Validate a membership change, and return its first membership or the reason why it is rejected."""
        state = self._state
        newest = state.memberships[-1]
        # Only one change at a time: the previous change must be committed, and have left joint consensus.
        if newest.index > state.committed:
            return ChangeRefused(
                ChangeRefusal.UNDER_WAY,
                f"the membership of entry {newest.index} is not committed yet: try again",
            )
        if newest.membership.joint:
            return ChangeRefused(
                ChangeRefusal.UNDER_WAY,
                f"the joint membership of entry {newest.index} is not left yet: try again",
            )
        if expected not in (None, newest.index):
            return ChangeRefused(
                ChangeRefusal.OVERTAKEN,
                f"the membership is that of entry {newest.index}, not of {expected}: look at it again",
            )
        try:
            wanted = next_membership(newest.membership, changes)
        except ImpossibleChange as problem:
            return ChangeRefused(ChangeRefusal.IMPOSSIBLE, str(problem))
        # A new voter must support the versions that the group uses.
        for node in wanted.voters:
            if node not in newest.membership.voters and (lacks := self._why_unsupported(node, wanted)):
                return ChangeRefused(
                    ChangeRefusal.IMPOSSIBLE, f"{_format_names(wanted, [node])} cannot vote: {lacks}"
                )
        return wanted if force else self._reject_if_unsafe(newest.membership, wanted)

    def _reject_if_unsafe(self, current: Membership, wanted: Membership) -> Membership | ChangeRefused:
        """Return `wanted`, or a rejection if a new voter lags or no quorum of `wanted` is reachable."""
        # A new node that directly replaces a voter counts as lagging. It may wait for this change to commit before
        # it starts, while the commit needs its vote if another voter is down.
        lagging = [node for node in wanted.voters if node not in current.voters and not self.caught_up(node)]
        if lagging:
            return ChangeRefused(
                ChangeRefusal.LAGGING,
                f"{_format_names(wanted, lagging)} has not caught up: wait, ask for its promotion when it is ready, or "
                "force it",
            )
        moved = _readdressed_voters(current, wanted)
        if not wanted.quorum.agrees(lambda node: node not in moved and self._alive(node)):
            silent = [node for node in wanted.quorum.voters if not self._alive(node)]
            reasons = []
            if silent:
                reasons.append(f"{_format_names(wanted, silent)} did not respond within an election timeout")
            if moved:
                reasons.append(f"{_format_names(wanted, moved)} would only be found at another address")
            return ChangeRefused(
                ChangeRefusal.UNSAFE,
                f"nothing could be committed: {', and '.join(reasons)}; fix that first, or force it",
            )
        return wanted

    def _why_unsupported(self, node: NodeId, wanted: Membership) -> str:
        """Return why a node's reported versions are too low for `wanted`; empty if they suffice or are unknown."""
        progress = self._progress.get(node)
        known = None if progress is None else progress.versions
        return "" if known is None else known.why_unsupported(wanted.versions)

    def _alive(self, node: NodeId) -> bool:
        """Return whether the node has responded to this leader, and was heard within an election timeout."""
        if node == self._state.node:
            return True
        progress = self._progress.get(node)
        return progress is not None and progress.has_answered and self._in_contact(node)

    # -- automatic steps

    def next_change(self) -> Membership | None:
        """Return the next membership that the leader should propose by itself, or None.

        In order of precedence: leave joint consensus, promote a learner that has caught up, raise the versions. A
        new leader thereby completes a change that its predecessor began.
        """
        newest = self._state.memberships[-1]
        if newest.index > self._state.committed:
            return None
        if newest.membership.joint:
            heirs, voters = self._state.constraints.heirs, newest.membership.voters
            can_serve = heirs is None or self._state.node in voters or not heirs.isdisjoint(voters)
            return leave_joint(newest.membership) if can_serve else None
        for node in self._waiting:
            if self.caught_up(node) and self._alive(node) and self._can_take_over(node):
                wanted = self.begin(_promotion(self._members[node]), None, force=False)
                if isinstance(wanted, Membership):
                    return wanted
        if self._state.is_behind_gate:
            return self._leave_old_level(newest.membership)
        return self._raise_versions(newest.membership)

    def _can_take_over(self, node: NodeId) -> bool:
        """Return whether a placed group's new replica has a working state, and not just the log. True in other groups.

        The promotion leads to the deletion of another replica, which may be the only replica that could lead.
        """
        state, progress = self._state, self._progress[node]
        if state.chosen_leader is None or node in state.constraints.promotable_standbys:
            return True
        return progress.applied >= state.memberships[-1].index and not progress.unfit

    def _leave_old_level(self, membership: Membership) -> Membership | None:
        """Return the membership at `OLDEST_LEVEL` if a quorum offers that level and no member objects, otherwise None.

        The group serves nothing until then, so it waits neither for silent members nor for older releases, which
        then report that they are outdated.
        """
        state = self._state
        peers = {node: self._progress[node] for node in state.peers if self._alive(node)}
        offers = {node: peer.versions.level for node, peer in peers.items() if peer.versions is not None}
        offers[state.node] = state.offered_versions.level
        if offers[state.node] < OLDEST_LEVEL or any(peer.holds_gate for peer in peers.values()):
            return None
        if not membership.quorum.agrees(lambda node: offers.get(node, 0) >= OLDEST_LEVEL):
            return None
        return raise_versions(membership, [Versions(OLDEST_LEVEL)], membership.calls)

    def _raise_versions(self, membership: Membership) -> Membership | None:
        """Return a membership with higher versions if all members have recently reported support, otherwise None.

        A silent member may be down for a rollback to the previous release, which must stay possible until that member
        responds.
        """
        supported_versions, calls = [self._state.offered_versions], self._state.calls
        if (supported_versions[0], calls) == (membership.versions, membership.calls):
            return None
        for node in membership.ids:
            if node != self._state.node:
                progress = self._progress[node]
                if progress.versions is None or not self._alive(node):
                    return None
                supported_versions.append(progress.versions)
                if progress.origin.code != self._state.origin.code:
                    calls = membership.calls
        # Raise the level before the command version, so that the first secret precedes a migration's random values.
        if membership.versions.level < LOGS_SECRETS <= (level := common_versions(supported_versions).level):
            supported_versions.append(Versions(level, membership.versions.command_version))
        # A class's new commands must not be admitted while a member holds back the version that has them.
        if any(offer.command_version < self._state.versions.command_version for offer in supported_versions):
            calls = membership.calls
        return raise_versions(membership, supported_versions, calls)

    def record_match(self, node: NodeId, match: Index) -> bool:
        """Record a member's match index for catch-up tracking, and return whether the member is a learner."""
        catch_up = self._learning.get(node)
        if catch_up is None:
            return False
        state = self._state
        catch_up.record_match(match, state.log.last.index, state.now, state.settings.election_timeout)
        return True

    def caught_up(self, node: NodeId) -> bool:
        """Return whether `node` is a learner that has caught up."""
        catch_up = self._learning.get(node)
        if catch_up is None or node not in self._progress:
            return False
        state = self._state
        return catch_up.caught_up(
            self._progress[node].match_index, state.now, state.settings.election_timeout
        )


@dataclass(slots=True)
class CatchUp:
    """Measures, in rounds of replication, whether a learner has caught up enough to become a voter (thesis 4.2.1).

    A round ends when the learner has all entries that the leader had at the start of the round. If the last round
    took less than an election timeout, the learner would delay commits by no more than that. Each round covers the
    entries written during the previous one, so rounds get shorter only for a learner that is fast enough. A learner
    with the whole log counts as caught up at once, because no further entry may ever come.

    Invariants: `target` never decreases.
    """

    target: Index
    """The index that ends the current round."""
    began: Micros
    was_fast_enough: bool = False
    """Whether the last round was short enough."""

    def record_match(self, match: Index, last: Index, now: Micros, timeout: Micros) -> None:
        """Start the next round if the learner's `match` completes the current round. `last` ends the leader's log."""
        if match >= self.target:
            self.was_fast_enough = now - self.began < timeout or match >= last
            self.target, self.began = max(last, self.target), now

    def caught_up(self, match: Index, now: Micros, timeout: Micros) -> bool:
        """Return whether the last round was short enough, and the current round is not overdue."""
        return self.was_fast_enough and (match >= self.target or now - self.began < timeout)


def _promotion(member: Member) -> list[Change]:
    """Return the changes that promote a learner and remove the member that it replaces, if any."""
    promotion: list[Change] = [Promote(member.id)]
    return promotion if member.replaces is None else [*promotion, Remove(member.replaces)]


def _readdressed_voters(current: Membership, wanted: Membership) -> list[NodeId]:
    """Return the voters whose peer address changes, and that may become unreachable. A sole voter is exempt."""
    voters = wanted.quorum.voters
    old_addresses = {member.id: member.peer_address for member in current.members if len(voters) > 1}
    return [
        member.id
        for member in wanted.members
        if member.id in voters and old_addresses.get(member.id, member.peer_address) != member.peer_address
    ]


def _format_names(membership: Membership, nodes: Sequence[NodeId]) -> str:
    members = (membership.member(node) for node in nodes)
    names = (f"{member.name} ({member.id:016x})" for member in members if member is not None)
    return ", ".join(names)
