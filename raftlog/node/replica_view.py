"""`ReplicaView`: the part of `Replica` that only reads, for status, metrics and warnings about one group."""

from collections.abc import Iterator, Mapping

from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.core.membership import Membership
from raftlog.core.raft import Raft
from raftlog.core.status import Status
from raftlog.machine.applying.applier import Applier
from raftlog.machine.event import Position
from raftlog.machine.result import Result
from raftlog.node.applying.apply_queue import ApplyQueue
from raftlog.node.applying.doubts import Doubts
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.node.calls.proposals import ProposalQueue
from raftlog.node.calls.read_queue import ReadQueue
from raftlog.node.calls.timer_schedule import TimerSchedule
from raftlog.node.context import GroupContext
from raftlog.node.counts import GroupCounts
from raftlog.node.event_log import difference_text
from raftlog.node.measures import GroupMeasures, SnapshotMeasures
from raftlog.node.snapshots.schedule import SnapshotSchedule


class ReplicaView:
    """The part of `Replica` that only reads. `Replica` sets the fields."""

    group: GroupId
    raft: Raft
    apply_queue: ApplyQueue
    applier: Applier
    in_doubt: Doubts
    snapshot_schedule: SnapshotSchedule
    proposals: ProposalQueue
    context: GroupContext
    _counts: GroupCounts
    _reads: ReadQueue
    _timers: TimerSchedule
    _replay_to: Index
    """What was committed when it started."""
    _errors: ErrorReplies

    @property
    def serving(self) -> bool:
        """Whether it has applied everything that was committed when it started, and knows a leader."""
        return not self.raft.state.fence.reason and self._caught_up and self.raft.leader is not None

    @property
    def _caught_up(self) -> bool:
        """Whether its state has everything that it knew to be committed when it started."""
        return self.apply_queue.presentable and self.applied >= self._replay_to

    @property
    def replays_to(self) -> Index | None:
        """Up to where it applies its log before it serves; None once it has."""
        return None if self.applied >= self._replay_to else self._replay_to

    @property
    def idle(self) -> bool:
        """Whether no caller waits for anything."""
        held = self.in_doubt.deadline is not None or self.apply_queue.queries.waiting
        return not (self.proposals or self._reads or held)

    @property
    def membership(self) -> Membership:
        """The membership in force."""
        return self.raft.state.membership

    @property
    def applied(self) -> Index:
        """The index up to which its state reflects the log."""
        return self.apply_queue.applied

    def reflected_at(self, position: Position) -> Index:
        """The index that no answer given so far goes beyond, neither one of its own nor one passed on from a leader.

        `position` is the state's: a large entry is applied in slices, and its first commands are visible early.
        """
        shows = position.index if position.ordinal else 0
        return max(self.apply_queue.furthest, shows, self.proposals.reflected)

    def status(self) -> Status:
        """The core's status."""
        return self.raft.status()

    def measures(self) -> GroupMeasures:
        """See `GroupMeasures`."""
        applier, making = self.applier, self.snapshot_schedule.progress
        kept = self.context.wal.snapshots.all(self.group)
        return GroupMeasures(
            status=self.status(),
            counts=self._counts,
            longest=applier.longest.values(self.context.clock.monotonic()),
            sessions=applier.sessions.count(),
            timers=len(applier.timers),
            timers_overdue=self._timers.overdue,
            proposed=self.proposals.unapplied_commands,
            reads=len(self._reads),
            queues=self.proposals.queues,
            snapshots=SnapshotMeasures(
                taken=making.taken, failures=making.failures, bytes=sum(each.size for each in kept)
            ),
        )

    def newest_entries(self, most: int) -> list[Entry]:
        """The last applied entries, newest first, as far as they are in memory."""
        found: list[Entry] = []
        for index in range(self.applied, max(self.applied - most, 0), -1):
            if (entries := self.raft.state.log.recent(index, index, 0)) is None:
                break
            found += entries
        return found

    @property
    def problems(self) -> Mapping[str, bool]:
        """Whether each of the conditions that impair a replica holds, by name."""
        raft = self.raft
        return {
            "not_applying": self.apply_queue.trouble is not None,
            "snapshots_fail": self.snapshot_schedule.trouble is not None,
            "fenced": bool(raft.state.fence.reason),
            "states_differ": bool(raft.role.differs),
            "log_incomplete": bool(self.context.wal.impairment(self.group)),
            "outdated": bool(raft.state.lacks),
            "migration_failed": self.applier.failed_migration is not None,
            "sessions_unreleased": bool(self.apply_queue.reports.unreleased),
            "timers_held": self._timers.are_held,
        }

    @property
    def doubts(self) -> tuple[str, ...]:
        """The problems of its state, one sentence each."""
        reason = self.raft.state.fence.reason
        found = []
        if reason:
            way_out = "where no peer is healthy any more, see `raftlog docs lost-quorum`"
            found.append(f"fenced, it answers no queries until it has a peer's state ({way_out}): {reason}")
        found += [f"it takes no further entries: {lacks}"] if (lacks := self.raft.state.lacks) else []
        differs = (
            f"{difference_text(each)}; a quorum has yet to say which is right"
            for each in self.raft.role.differs
        )
        return (*found, *differs, *self._of_the_machine)

    @property
    def _of_the_machine(self) -> Iterator[str]:
        """What has failed in the machine's code while nobody waited for an answer."""
        if (failed := self.applier.failed_migration) is not None:
            serves = (
                f"version {type(self.applier.machine).version} of the class serves on the state of before"
            )
            remedy = f"correct it, and start all nodes with version {failed.version + 1}"
            yield f"{failed}; {serves}: {remedy} (`raftlog docs changing#a-migration-that-fails`)"
        if self.apply_queue.reports.unreleased:
            yield self.apply_queue.reports.unreleased
        if (stuck := self.apply_queue.queries.trouble) is not None:
            yield stuck
        if self._timers.are_held:
            yield (
                "no timer runs, since those in the backup may have run in the old cluster: list them with `raftlog "
                "timers list`, and let them run with `raftlog timers resume`"
            )

    def closing(self) -> Result:
        """The error reply while this node shuts down; it names the leader."""
        return self._errors.closing()

    @property
    def leader_address(self) -> str | None:
        """Client address of the leader when that is another node and known."""
        return self._errors.leader_address
