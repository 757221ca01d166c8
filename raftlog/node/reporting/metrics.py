"""A node's counters, histograms and measurements as plain values, which the server turns into metrics and status."""

from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence

import msgspec

from raftlog.core.ids import Index, Micros, Term
from raftlog.core.ready import RoleChanged
from raftlog.core.status import Status
from raftlog.machine.builtin.outbox import HandlerStatus
from raftlog.machine.result import Kind, Result
from raftlog.machine.routing.directory import ServedMachine
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.reporting.histogram import Histogram
from raftlog.node.reporting.method_counts import MethodCounts
from raftlog.node.reporting.rejection_types import BY_LEADER, REASONS, ErrorReply
from raftlog.node.reporting.skipped_checks import SkippedCheck

_MAX_UNAPPLIED = 4_096
"""The max number of commit times kept for unapplied entries. Beyond this, the oldest are dropped."""


class GroupCounts:
    """One replica's counters: leader changes, commit and apply latency, and state differences."""

    def __init__(self) -> None:
        self.leader_changes = 0
        """The number of terms in which this node has seen a leader."""
        self.witnessed_reads = 0
        """The number of batches of linearizable queries for which a client's witnesses replaced a heartbeat round."""
        self.watches = 0
        """The number of polls of watched queries that wait now."""
        self.watch_runs = 0
        self.commit = Histogram()
        """The time from a command's proposal to its commit. Only the leader measures this."""
        self.apply = Histogram()
        """The time from when this node may apply a command until the command is applied."""
        self.differences = Counter(answers=0)
        """The number of differences found between this replica's state and another's, by differing part."""
        self._last_leader_term: Term = 0
        self._proposed: deque[tuple[Index, Micros, int]] = deque()
        self._committed: deque[tuple[Index, Micros]] = deque(maxlen=_MAX_UNAPPLIED)

    def count_role_change(self, event: RoleChanged) -> None:
        """Count a new leader, and forget pending proposals, which the new leader may overwrite."""
        self._proposed.clear()
        if event.leader is not None and event.term > self._last_leader_term:
            self._last_leader_term = event.term
            self.leader_changes += 1

    def count_proposed(self, index: Index, commands: int, now: Micros) -> None:
        """Record when this node proposed the entry at `index`, and the entry's number of commands."""
        self._proposed.append((index, now, commands))

    def count_committed(self, last: Index, now: Micros) -> None:
        """Record the commit latency of this node's proposals up to the index `last`."""
        proposed = self._proposed
        while proposed and proposed[0][0] <= last:
            _, since, commands = proposed.popleft()
            self.commit.observe((now - since) / 1e6, commands)
        self._committed.append((last, now))

    def count_applied(self, index: Index, commands: int, now: Micros) -> None:
        """Record the apply latency of the commands in the entry at `index`."""
        committed = self._committed
        while committed and committed[0][0] < index:
            committed.popleft()
        if committed and commands:
            self.apply.observe((now - committed[0][1]) / 1e6, commands)


class ResultCounts:
    """Counts results by kind, and rejections by reason."""

    def __init__(self) -> None:
        self.kinds = [0] * (max(Kind) + 1)
        """The number of results, indexed by `Kind`."""
        self.refused = dict.fromkeys(REASONS, 0)

    def with_counting_refusals(
        self, done: Callable[[Result | None], None]
    ) -> Callable[[Result | None], None]:
        """Wrap a read's callback so that a rejection passed to it is counted."""

        def answered(refused: Result | None) -> None:
            if refused is not None:
                self.add_one(refused)
            done(refused)

        return answered

    def add(self, results: Sequence[Result]) -> bool:
        """Count the results of a batch, and return whether all are OK."""
        ok = [result.kind for result in results].count(Kind.OK)
        self.kinds[Kind.OK] += ok
        if ok < len(results):
            for result in results:
                if result.kind is not Kind.OK:
                    self._add_other(result)
        return ok == len(results)

    def add_one(self, result: Result) -> None:
        """Count one result."""
        if result.kind is Kind.OK:
            self.kinds[Kind.OK] += 1
        else:
            self._add_other(result)

    def _add_other(self, result: Result) -> None:
        self.kinds[result.kind] += 1
        if result.kind is Kind.FAILED:
            self.refused[result.reason if isinstance(result, ErrorReply) else BY_LEADER] += 1


class NodeCounts:
    """The node-wide counters, which belong to no group."""

    def __init__(self) -> None:
        self.commands = ResultCounts()
        """The results of commands from this node's clients."""
        self.queries = ResultCounts()
        """The results of queries from this node's clients. A batch that is rejected as a whole counts once."""
        self.methods: dict[str, dict[str, MethodCounts]] = {}
        """The calls of this node's clients, by the names of the state machine and the method."""


class SnapshotMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one group's snapshots."""

    taken: int
    """The number of snapshots taken since the node started."""
    failures: int
    """The number of failed attempts since the node started."""
    bytes: int
    """The total size of the retained snapshots."""


class GroupMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of one group at one node."""

    status: Status
    counts: GroupCounts
    longest: Mapping[str, Micros]
    """The longest recent duration of each command, by command name."""
    sessions: int
    """The number of open client sessions."""
    timers: int
    """The number of pending timers of the state machine."""
    timers_overdue: Micros
    """How long the earliest timer has been due; 0 unless this node leads."""
    handlers: Sequence[HandlerStatus] = ()
    tables: Mapping[str, tuple[int, int]] = {}
    """The rows and bytes of each table; empty while the state is unusable, and for the parent of a split."""
    indexes: frozenset[str] = frozenset()
    """The names in `tables` that belong to indexes."""
    proposed: int
    """The number of commands that this node has proposed as leader and not applied yet."""
    reads: int
    """The number of reads that wait for an index."""
    queues: Mapping[str, int]
    """The bytes of pending commands, by queue name."""
    snapshots: SnapshotMeasures


class NodeMeasures(msgspec.Struct, frozen=True, kw_only=True):
    """The measurements of a node and its groups."""

    counts: NodeCounts
    groups: Sequence[GroupMeasures]
    machines: Sequence[ServedMachine]
    """All the cluster's state machines, including those that do not run on this node."""
    syncs: Histogram
    """The durations of log writes, including their syncs."""
    unwritten: int
    """The bytes of queued and in-flight log writes."""
    log_bytes: int
    conditions: Sequence[Condition]
    skipped_checks: Sequence[SkippedCheck] = ()

    @property
    def problems(self) -> Mapping[str, bool]:
        """Whether the node has each problem, by name."""
        raised = {condition.name for condition in self.conditions}
        return {problem.value: problem in raised for problem in Problem}
