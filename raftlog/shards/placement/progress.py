"""`ProgressMonitor`: finds the replicas that do not run, and the moves that make no progress.

The monitor lives in the memory of group 0's leader. A new leader counts from zero, which only delays a decision.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from raftlog.core.ids import GroupId, Index, Micros, NodeId
from raftlog.core.placement import NodeReport, Placement, ReplicaReport
from raftlog.shards.placement.planner import ClusterState, Fault, Stall

MISSING_TIMEOUTS = 3
"""Election timeouts after which a replica counts as missing if it has no fault, but is behind and does not advance."""
STALL_TIMEOUTS = 5
"""Election timeouts without progress after which a move is reported."""
MIN_GIVE_UP_TIMEOUTS = 10
MAX_GIVE_UP_TIMEOUTS = 60
"""A move is given up after the repair delay without progress, but within these numbers of election timeouts."""
RESTORE_RATE = 4 << 20
"""The bytes per second that are allowed for writing or restoring a snapshot, during which no report changes."""
MAX_DOUBLINGS = 4

_Replicas = Mapping[NodeId, ReplicaReport]
"""The reports of one group's replicas on responsive nodes."""


@dataclass(slots=True)
class _ReplicaWatch:
    reason: str
    has_fault: bool
    position: tuple[Index, int]
    """The applied index and the size."""
    duration: Micros = 0


@dataclass(slots=True)
class _MoveWatch:
    epoch: int
    goal: Index
    """The group's applied index when the move began."""
    best: tuple[float, ...] = (0, 0, -float("inf"))
    """The best value so far of each measure of progress. A transfer that starts over and over makes no progress."""
    idle: Micros = 0
    idle_with_leader: Micros = 0
    reason: str = ""
    target: NodeId | None = None
    """The node that holds up the move; None if the move only removes replicas."""


@dataclass(slots=True)
class _Setback:
    count: int = 0
    """The moves to the node that were given up in a row. Each doubles the time limit and the backoff."""
    backoff: Micros = 0


class ProgressMonitor:
    """Follows the nodes' reports over time. Time advances with the polls, so that a suspended leader blames nobody."""

    def __init__(self, election_timeout: Micros) -> None:
        self._timeout = election_timeout
        self._replicas: dict[tuple[GroupId, NodeId], _ReplicaWatch] = {}
        self._moves: dict[GroupId, _MoveWatch] = {}
        self._setbacks: dict[NodeId, _Setback] = {}

    @property
    def is_idle(self) -> bool:
        """Whether no time limit is running."""
        return not (self._replicas or self._moves or any(node.backoff for node in self._setbacks.values()))

    def advance(self, elapsed: Micros, cluster: ClusterState, reports: Mapping[NodeId, NodeReport]) -> None:
        """Compare the latest reports with those of `elapsed` ago."""
        placements = cluster.listed.placements
        by_group: dict[GroupId, dict[NodeId, ReplicaReport]] = {group: {} for group in placements}
        for node in filter(cluster.is_up, cluster.nodes):
            for replica in reports[node].replicas:
                by_group.get(replica.group, {})[node] = replica
        self._replicas = {
            (group, node): watch
            for group, placement in placements.items()
            for node in placement.nodes
            if (watch := self._watch_replica(elapsed, cluster, group, node, by_group[group].get(node)))
        }
        self._moves = {
            group: self._watch_move(elapsed, cluster, group, placement, by_group[group])
            for group, placement in placements.items()
            if placement.is_moving
        }
        self._setbacks = {
            node: _Setback(setback.count, max(setback.backoff - elapsed, 0))
            for node, setback in self._setbacks.items()
            if node in cluster.nodes
        }

    def annotate(self, cluster: ClusterState) -> ClusterState:
        """Return the cluster with the faults of its replicas, its stalled moves, and the backoff of its nodes."""
        listed, faults, stalls = cluster.listed, {}, {}
        for (group, node), replica in self._replicas.items():
            placement = listed.placement_of(group)
            is_missing = replica.has_fault or replica.duration >= MISSING_TIMEOUTS * self._timeout
            if is_missing and placement is not None and node in placement.nodes and cluster.is_up(node):
                delay = listed.policy.repair_after + (0 if replica.has_fault else _allowance(cluster, group))
                faults[group, node] = Fault(replica.reason, repair_in=max(delay - replica.duration, 0))
        nodes = {
            node: replace(state, backoff=self._setbacks[node].backoff) if node in self._setbacks else state
            for node, state in cluster.nodes.items()
        }
        cluster = replace(cluster, nodes=nodes, faults=faults)
        for group, move in self._moves.items():
            placement = listed.placement_of(group)
            is_stalled = move.idle >= STALL_TIMEOUTS * self._timeout + _allowance(cluster, group)
            if is_stalled and move.reason and placement is not None and placement.epoch == move.epoch:
                stalls[group] = Stall(
                    move.reason, move.idle, move.target, self._time_left(cluster, group, placement)
                )
        return replace(cluster, stalls=stalls)

    def gave_up(self, cluster: ClusterState, node: NodeId) -> None:
        """Record that a move to a node was given up. Other nodes are preferred for a while."""
        setback = self._setbacks.setdefault(node, _Setback())
        if not setback.backoff:  # concurrent moves fail together
            setback.backoff = self._time_limit(cluster) << setback.count
            setback.count = min(setback.count + 1, MAX_DOUBLINGS)

    def arrived(self, node: NodeId) -> None:
        """Record that a move to a node has finished."""
        self._setbacks.pop(node, None)

    def _time_limit(self, cluster: ClusterState) -> Micros:
        shortest, longest = MIN_GIVE_UP_TIMEOUTS * self._timeout, MAX_GIVE_UP_TIMEOUTS * self._timeout
        return min(max(cluster.listed.policy.repair_after, shortest), longest)

    def _time_left(self, cluster: ClusterState, group: GroupId, placement: Placement) -> Micros | None:
        """Return the time until a stalled move is given up, or None if giving up would not help."""
        move = self._moves[group]
        if move.target is None or group not in cluster.led:
            return None
        # The repair of a group must not wait for that group's stalled move.
        if any(cluster.is_lost(group, node) for node in placement.wanted):
            return 0
        doublings = self._setbacks.get(move.target, _Setback()).count
        limit = (self._time_limit(cluster) + _allowance(cluster, group)) << doublings
        return max(limit - move.idle_with_leader, 0)

    def _watch_replica(
        self,
        elapsed: Micros,
        cluster: ClusterState,
        group: GroupId,
        node: NodeId,
        report: ReplicaReport | None,
    ) -> _ReplicaWatch | None:
        earlier = self._replicas.get((group, node))
        if not cluster.is_up(node):  # a restart is no proof of recovery
            return earlier if node in cluster.nodes else None
        if report is None:
            watch = _ReplicaWatch("runs no replica", False, (0, 0))
        elif report.why_not_running:
            watch = _ReplicaWatch(report.why_not_running, True, (report.applied, report.size))
        elif report.why_not_counted and group in cluster.led:  # without a leader, no replica is to blame
            watch = _ReplicaWatch(report.why_not_counted, False, (report.applied, report.size))
        else:
            return None
        if earlier is not None and (watch.has_fault or watch.position == earlier.position):
            watch.duration = earlier.duration + elapsed
        return watch

    def _watch_move(
        self,
        elapsed: Micros,
        cluster: ClusterState,
        group: GroupId,
        placement: Placement,
        replicas: _Replicas,
    ) -> _MoveWatch:
        newest = max((replica.applied for replica in replicas.values()), default=0)
        watch = self._moves.get(group)
        if watch is None or watch.epoch != placement.epoch:
            watch, elapsed = _MoveWatch(placement.epoch, newest), 0
        # A new replica copies the state, applies the log up to the goal, and then has to reduce its lag. Under load
        # it applies entries for ever, which alone brings its promotion no closer.
        incoming = [replicas.get(node) or ReplicaReport(group, 0, False) for node in placement.incoming]
        measures = (
            sum(replica.size for replica in incoming if replica.applied < watch.goal),
            sum(min(replica.applied, watch.goal) for replica in incoming),
            sum(replica.applied - newest for replica in incoming),
        )
        best = tuple(map(max, measures, watch.best))
        if best != watch.best:
            watch.best, watch.idle, watch.idle_with_leader = best, 0, 0
        else:
            watch.idle += elapsed
            watch.idle_with_leader += elapsed if group in cluster.led else 0
        watch.target, watch.reason = _obstacle(cluster, group, placement, replicas)
        return watch


def _allowance(cluster: ClusterState, group: GroupId) -> Micros:
    return cluster.sizes.get(group, 0) * 1_000_000 // RESTORE_RATE


def _obstacle(
    cluster: ClusterState, group: GroupId, placement: Placement, replicas: _Replicas
) -> tuple[NodeId | None, str]:
    """Return the target that holds up a move, if any, and the reason. The reason is empty if the move is complete."""
    if any(replica.finished and replica.finished.epoch == placement.epoch for replica in replicas.values()):
        return None, ""  # the old replica may stay for an archive
    if group not in cluster.led:
        return None, "the group has no leader"
    for node in placement.incoming:
        name, report = cluster.name_of(node), replicas.get(node)
        if not cluster.is_up(node):
            return node, f"{name} does not respond"
        if report is None:
            return node, f"{name} has not created the replica"
        if report.why_not_running:
            return node, f"{name} {report.why_not_running}"
        if reason := cluster.why_disconnected(group, node):
            return node, reason
        if report.why_not_counted:
            return node, f"{name} {report.why_not_counted}"
    if silent := [cluster.name_of(node) for node in placement.wanted if not cluster.is_up(node)]:
        return None, f"the new voters need {', '.join(silent)}, which does not respond"
    if not placement.incoming:
        return None, "the group's leader has not completed the change of voters"
    target = placement.incoming[0]
    return target, f"the group's leader has not made {cluster.name_of(target)} a voter: see `raftlog status`"
