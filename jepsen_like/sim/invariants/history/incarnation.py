"""Incremental checks of one node's process from start to crash: after each input, only what changed is checked."""

from dataclasses import dataclass, field

import msgspec

from jepsen_like.sim.invariants import safety
from jepsen_like.sim.invariants.core_view import CoreView
from jepsen_like.sim.invariants.history.committed_log import CommittedLog
from jepsen_like.sim.invariants.history.durability import Disk, Durability
from jepsen_like.sim.invariants.history.leaders import Leaders, Votes
from jepsen_like.sim.invariants.quorum import members_text
from jepsen_like.sim.verdict import violation
from raftlog.core.ids import EntryId, Index, Micros, NodeId, Term
from raftlog.core.leadership.progress import Progress
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.roles.role import Role
from raftlog.core.state import State


@dataclass(slots=True, kw_only=True)
class Incarnation:
    """The last observed values of one running core, against which the next observation is checked.

    The checks do not trust the core: they read from the disk what was written and what is durable.
    """

    node: NodeId
    view: CoreView
    disk: Disk
    log: CommittedLog
    leaders: Leaders
    replicas: Durability
    votes: Votes
    state: State = field(init=False)
    term: Term = 0
    vote: NodeId | None = None
    committed: Index = 0
    applied: Index = 0
    progress: dict[NodeId, Progress] | None = None
    """The progress of each follower while the node is the leader, otherwise None."""
    _durable: Index = 0
    _last: EntryId | None = None
    _base: SnapshotMeta | None = None
    _snapshot: EntryId | None = None
    _role: Role | None = None
    _match: dict[NodeId, Index] = field(default_factory=dict)
    _membership: MembershipAt = field(init=False)
    _now: Micros = 0
    """The core's time at the last observation."""

    def __post_init__(self) -> None:
        self.state, self._membership = self.view.state, self.view.membership

    def observe(self) -> None:
        """Check whatever has changed in the core since the last observation."""
        state = self.state
        if state.term != self.term or state.vote != self.vote:
            self._term_changed()
        log = state.log
        if (
            log.last is not self._last
            or log.durable != self._durable
            or state.committed != self.committed
            or state.applied != self.applied
            or log.base is not self._base
            or state.snapshot is not self._snapshot
        ):
            self._log_changed()
        role = self.view.role
        if role is not self._role:
            self._role_changed(role)
        if self.progress is not None:
            self._check_progress(self.progress)
            # Without a new input, the core still judges its lease by an earlier time, at which the lease was valid.
            if state.now > self._now:
                self.leaders.check_lease(self.node, self.term, self.view)
        self._now = state.now

    def check_log(self) -> None:
        """Check that the core's log (I3) and membership (I12) match the disk, once all writes are queued."""
        last, written = self.state.log.last, self.disk.written
        safety.log_is_as_written(self.node, last, written.last)
        used, newest = self.state.memberships[-1], written.membership
        safety.membership_in_force_is_newest(self.node, used.index, newest.index)
        if used is not self._membership:
            if used.membership != newest.membership:
                raise violation(
                    "I12",
                    self.node,
                    f"uses at {used.index} {members_text(used.membership)}, "
                    f"its log has {members_text(newest.membership)}",
                )
            self._membership = used

    # -- term and role

    def _term_changed(self) -> None:
        state = self.state
        safety.term_and_vote_are_kept(self.node, self, state)
        if state.vote is not None:
            self.votes.check_vote(self.node, state.term, state.vote, self.disk.durable.hard_state)
        if state.term != self.term:
            self._role = None  # a node that leads on in another term is a new leader
        self.term, self.vote = state.term, state.vote

    def _role_changed(self, role: Role) -> None:
        self._role, self.progress = role, self.view.progress
        if self.progress is None:
            return
        self.leaders.elected(self.node, self.term)
        self._match = {peer: progress.match_index for peer, progress in self.progress.items()}
        if any(self._match.values()):
            raise violation(
                "I9", self.node, f"begins to lead term {self.term} with {self._match} counted already"
            )
        safety.leader_has_committed_entries(self.node, self.term, self.state.log, self.log.positions)

    # -- the log

    def _log_changed(self) -> None:
        node, state, disk = self.node, self.state, self.disk
        log = state.log
        committed, applied, durable = state.committed, state.applied, log.durable
        base, snapshot = log.base.last.index, state.snapshot.index
        # The log positions must only grow, and must stay in order.
        safety.commit_index_only_grows(node, self.committed, committed)
        safety.applied_index_only_grows(node, self.applied, applied, state.fence.restored_at)
        if log.base is not self._base:
            self.log.check_snapshot_meta(node, log.base)
        on_disk = disk.durable.snapshot_index
        if snapshot > max(on_disk, base):
            raise violation(
                "I8", node, f"counts on a snapshot at {state.snapshot}, durable is one at {on_disk}"
            )
        safety.positions_are_ordered(node, base, snapshot, applied, committed, durable, log.last.index)
        if log.last.term > state.term:
            raise violation("I2", node, f"is in term {state.term}, and its log ends with {log.last}")
        # What the core believes to be durable must really be on the disk.
        if durable > base:
            safety.durable_entry_is_on_disk(
                node, durable, log.term_at(durable), disk.durable.entry_at(durable)
            )
            self._check_pending_writes(durable)
        # Newly committed entries must agree with what other nodes have committed.
        if committed > self.committed:
            self._check_committed_term(committed)
            self._commit(max(self.committed, base), committed)
        self.committed, self.applied, self._durable, self._last = committed, applied, durable, log.last
        self._base, self._snapshot = log.base, state.snapshot

    def _check_pending_writes(self, durable: Index) -> None:
        """Check that the core does not count an entry as durable that a pending write will overwrite (I8)."""
        for write in self.disk.pending:
            if write.entries and write.entries[0].index <= durable:
                raise violation(
                    "I8",
                    self.node,
                    f"believes {durable} durable, a write under way puts {write.entries[0].id} there",
                )

    def _check_committed_term(self, committed: Index) -> None:
        """Check that a leader commits by counting replicas only for entries of its own term (R1).

        Figure 8 of the Raft paper shows the counterexample.
        """
        term = self.state.log.term_at(committed)
        if self.progress is not None and self.view.role is self._role and term != self.term:
            raise violation(
                "R1", self.node, f"leads term {self.term} and commits {committed}@{term} by counting"
            )

    def _commit(self, start: Index, end: Index) -> None:
        """Check the entries after `start` up to `end` against the committed log, and append the new ones to it."""
        log, positions = self.state.log, self.log.positions
        known = len(positions)
        for index in range(start + 1, end + 1):
            term = log.term_at(index)
            if index <= len(positions):
                safety.commits_agree(self.node, index, term, positions[index - 1][0])
                continue
            assert term is not None, f"n{self.node} commits {index}, beyond {log.last}"
            assert index == len(positions) + 1, f"n{self.node} commits {index} after {len(positions)}"
            positions.append((EntryId(term, index), self.term))
        if len(positions) > known:
            self.replicas.committed(self.node, self._committed_by(known))

    def _committed_by(self, known: Index) -> Membership:
        """Return the membership whose quorum committed the newest entry.

        `known` is the previous end of the committed log.

        The result is the newest membership on disk, since the core may have created the next one after committing.
        There is one exception: if that next membership leaves joint consensus, the new voters alone may have
        committed further entries within the same input. The entries up to the joint membership and up to the first
        entry of the term still needed the joint quorum.
        """
        written, positions = self.disk.written, self.log.positions
        newest, membership = written.membership, written.membership.membership
        if not membership.outgoing or self.state.memberships[-1].index == newest.index:
            return membership
        opening = next((entry.index for entry in written.entries if entry.term == self.term), 0)
        before = max(newest.index, opening)
        if len(positions) <= before:
            return membership
        if before > known:
            self.replicas.check(self.node, positions[before - 1][0], membership)
        return msgspec.structs.replace(membership, outgoing=(), demoted=())

    # -- the progress of its followers

    def _check_progress(self, progress: dict[NodeId, Progress]) -> None:
        match = self._match
        for removed in match.keys() - progress.keys():
            del match[removed]
        for peer, account in progress.items():
            before = match.get(peer, 0)
            safety.progress_is_sound(self.node, peer, account, before)
            if account.match_index != before:
                match[peer] = account.match_index
                if peer in self.replicas.disks:
                    self._check_match(peer, account.match_index)

    def _check_match(self, peer: NodeId, match: Index) -> None:
        """Check that a follower has the entry at its match index on disk (I9).

        A follower in a later term is exempt, since a newer leader may have replaced the entry.
        """
        log = self.state.log
        if self.replicas.disks[peer].durable.hard_state.term <= self.term and match > log.base.last.index:
            entry = EntryId(log.term_at(match) or 0, match)
            safety.match_is_durable(self.node, peer, entry, held=self.replicas.has_acknowledged(peer, entry))
