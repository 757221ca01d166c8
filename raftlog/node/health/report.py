"""`NodeReport`: collects the conditions and figures of a node's components, for status, metrics and console."""

from collections.abc import Callable, Iterator, Sequence

from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId
from raftlog.node.context import NodeContext
from raftlog.node.group_manager import GroupManager
from raftlog.node.replica import Replica, Replicas
from raftlog.node.reporting.conditions import Condition, Notice, Problem, Reporter
from raftlog.node.reporting.core_logging import difference_text
from raftlog.node.reporting.metrics import GroupMeasures, NodeCounts, NodeMeasures, SnapshotMeasures


class NodeReport:
    """Reads a node's components on request, and keeps no state.

    The Raft core and the log are in lower layers, so this module words their conditions.
    """

    def __init__(
        self,
        context: NodeContext,
        replicas: Replicas,
        machines: GroupManager,
        counts: NodeCounts,
        *,
        reporters: Sequence[Reporter],
        check_needs_leader: Callable[[Replica], bool],
    ) -> None:
        """`reporters` are the node-wide components. Each replica lists its own in `Replica.reporters`."""
        self._context = context
        self._replicas = replicas
        self._machines = machines
        self._counts = counts
        self._reporters = reporters
        self._check_needs_leader = check_needs_leader

    def conditions(self) -> Iterator[Condition]:
        """Yield the conditions of the node and of its replicas."""
        for reporter in self._reporters:
            yield from reporter.conditions()
        yield from self._log_conditions()
        for group in sorted(self._replicas):
            for condition in self._replica_conditions(self._replicas[group]):
                yield self._in_group(condition, group)
        # Last, because a replica's reporters may skip or clear a check.
        for check in self._context.skipped_checks.current(self._context.wal.listed):
            condition = Condition(Problem.CHECK_SKIPPED, check.warning)
            yield condition if check.group is None else self._in_group(condition, check.group)

    def measures(self) -> NodeMeasures:
        """Collect the conditions and the figures of the node and of its replicas."""
        context = self._context
        return NodeMeasures(
            counts=self._counts,
            groups=[self._group_measures(self._replicas[group]) for group in sorted(self._replicas)],
            machines=self._machines.all_groups,
            syncs=context.writer.syncs,
            unwritten=context.writer.unwritten_bytes,
            log_bytes=context.wal.size,
            conditions=tuple(self.conditions()),
            skipped_checks=context.skipped_checks.current(context.wal.listed),
        )

    def newest_entries(self, group: GroupId, max_count: int) -> list[Entry]:
        """Return the group's last applied entries that are still in memory, newest first."""
        replica = self._replicas[group]
        newest: list[Entry] = []
        for index in range(replica.applied, max(replica.applied - max_count, 0), -1):
            if (entries := replica.raft.state.log.recent(index, index, 0)) is None:
                break
            newest += entries
        return newest

    def _replica_conditions(self, replica: Replica) -> Iterator[Condition]:
        if self._check_needs_leader(replica):
            yield Condition(
                Notice.CLASS_UNCHECKED,
                "its changed class cannot be compared on the entries that it missed until there is a leader",
            )
        yield from _core_conditions(replica)
        for reporter in replica.reporters:
            yield from reporter.conditions()

    def _in_group(self, condition: Condition, group: GroupId) -> Condition:
        """Set a condition's group. If the node runs several groups, the sentence also names the state machine."""
        machine = self._machines.directory.of_group(group) if len(self._replicas) > 1 else None
        suffix = "" if machine is None else f" (state machine {machine.name})"
        return Condition(condition.name, condition.sentence + suffix, group)

    def _log_conditions(self) -> Iterator[Condition]:
        wal = self._context.wal
        for hole in wal.live_damage:
            yield Condition(Problem.LOG_DAMAGED, f"the log has a hole: {hole}")
        for warning in wal.results.warnings:
            yield Condition(Problem.RESULTS_UNRECORDED, warning)
        for group in sorted(self._replicas):
            if reason := wal.impairment(group):
                yield Condition(
                    Problem.LOG_INCOMPLETE,
                    f"group {group} neither votes nor leads until other nodes have restored what it lost: {reason}",
                    group,
                )

    def _table_sizes(self, replica: Replica) -> dict[str, tuple[int, int]]:
        queue = replica.apply_queue
        sizes = queue.table_watch.state.table_sizes() if replica.state.may.query else {}
        return {} if sizes and self._machines.listed.topology.is_parent(replica.group) else sizes

    def _group_measures(self, replica: Replica) -> GroupMeasures:
        applier, progress = replica.applier, replica.snapshot_schedule.progress
        snapshots = self._context.wal.snapshots.all(replica.group)
        return GroupMeasures(
            status=replica.status(),
            counts=replica.counts,
            longest=applier.max_durations.values(self._context.clock.monotonic()),
            sessions=applier.sessions.count(),
            timers=len(applier.timers),
            timers_overdue=replica.timer_schedule.overdue,
            handlers=replica.handler_statuses(),
            tables=self._table_sizes(replica),
            indexes=replica.apply_queue.table_watch.state.index_names()
            if replica.state.may.query
            else frozenset(),
            proposed=replica.proposals.unapplied_commands,
            reads=len(replica.reads.queue),
            queues=replica.proposals.queues,
            snapshots=SnapshotMeasures(
                taken=progress.taken,
                failures=progress.failures,
                bytes=sum(snapshot.size for snapshot in snapshots),
            ),
        )


def _core_conditions(replica: Replica) -> Iterator[Condition]:
    raft = replica.raft
    if reason := replica.state.why_fenced:
        advice = "where no peer is healthy any more, see `raftlog docs lost-quorum`"
        yield Condition(
            Problem.FENCED, f"fenced, it serves no queries until it has a peer's state ({advice}): {reason}"
        )
    if reason := raft.state.unsupported_reason:
        yield Condition(Problem.OUTDATED, f"it takes no further entries: {reason}")
    for difference in raft.role.differs:
        effect = ", and this node serves no queries" if raft.state.is_disputed else ""
        yield Condition(
            Problem.STATES_DIFFER,
            f"{difference_text(difference)}; a quorum has yet to say which is right{effect}. A command may depend "
            "on id(), a native library or an environment variable (`raftlog docs troubleshooting#divergence`)",
        )
