"""Checks that each move has a reason (G9), and that its target can receive the replica (G10, G11).

The rules are stated independently of the planner, so that they do not share its bugs. The codes name invariants in
`jepsen_like.sim.invariants.catalog`.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping

from jepsen_like.faults import SteerMoves
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.placement import NodeReport, Placement

Layout = Mapping[GroupId, Collection[NodeId]]
"""The nodes of each placed group."""


class PlacerDecisions:
    """A record of the placers' polls, and the checks of their decisions.

    A decision is a compare-and-swap on the group list. So the decision was made after the previous change of the
    list, and is correct if the reports justified it at any time since then.
    """

    def __init__(self, plan: Plan, count: Callable[[str], None]) -> None:
        self._plan = plan
        self._count = count
        self._timeout = plan.settings.election_timeout
        self._unanswered: dict[tuple[NodeId, NodeId], tuple[Micros, Micros]] = {}
        """The times of the first and the last unanswered poll, by placer and polled node."""
        self._reports: dict[tuple[NodeId, NodeId], NodeReport] = {}
        self._silence: Counter[NodeId] = Counter()
        """Each node's longest silence since the list has changed."""
        self._uncounted_since: dict[tuple[NodeId, GroupId, NodeId], Micros] = {}
        """Since when a replica was reported only as absent or not counting, by placer, group and node."""
        self._uncounted: Counter[tuple[GroupId, NodeId]] = Counter()
        """Each replica's longest such time since the list has changed."""
        self._listed = NO_GROUPS
        self._now: Micros = 0
        self._polled_at: dict[NodeId, Micros] = {}
        self._steers = any(isinstance(fault, SteerMoves) for fault in plan.faults)
        self._had_room: set[NodeId] = set()
        """The nodes that were known to have free space since the list has changed."""

    def polled(self, placer: NodeId, node: NodeId, now: Micros) -> None:
        self._now = self._polled_at[placer] = now
        first, _ = self._unanswered.get((placer, node), (now, now))
        self._unanswered[placer, node] = first, now
        self._silence[node] = max(self._silence[node], now - first)

    def reported(self, placer: NodeId, node: NodeId, report: NodeReport) -> None:
        self._unanswered.pop((placer, node), None)
        self._reports[placer, node] = report
        if report.free_bytes:
            self._had_room.add(node)
        counted = {row.group for row in report.replicas if not (row.why_not_running or row.why_not_counted)}
        for group in self._listed.placements:
            if group in counted or not self._listed.is_on(group, node):
                self._uncounted_since.pop((placer, group, node), None)
            else:
                since = self._uncounted_since.setdefault((placer, group, node), self._now)
                self._uncounted[group, node] = max(self._uncounted[group, node], self._now - since)

    def process_started(self, placer: NodeId) -> None:
        self._unanswered = {pair: times for pair, times in self._unanswered.items() if pair[0] != placer}
        self._reports = {pair: report for pair, report in self._reports.items() if pair[0] != placer}

    def list_changed(self, before: GroupList, after: GroupList, removed: Collection[NodeId]) -> None:
        """Check the moves that a change of the list starts. `removed` has the nodes that have ever left the cluster."""
        started = {
            group: (old, new)
            for group, new in after.placements.items()
            if (old := before.placement_of(group)) is not None and old.wanted != new.wanted
        }
        self._listed = after
        for group in [group for group, (old, new) in started.items() if self._is_manual(before, old, new)]:
            del started[group]
            self._count("event/move-for-operator")
        # A node may apply several changes at once, and the lists between them are unknown.
        if started and after.changes == before.changes + 1:
            if before.policy.paused:
                raise Violation("G9", f"the groups {sorted(started)} begin to move while placement is paused")
            reasons = [
                self._reason(before, group, old, new, removed) for group, (old, new) in started.items()
            ]
            for reason, (group, (old, _)) in zip(reasons, started.items(), strict=True):
                if reason == "balance" and old.pinned:
                    raise Violation("G9", f"group {group} is pinned, and moves for balance")
                self._count(f"event/move-for-{reason}")
            if set(reasons) == {"balance"}:
                self._check_improvement(before, after)
            for reason, (group, (old, new)) in zip(reasons, started.items(), strict=True):
                is_repair = reason not in ("balance", "drain") or any(
                    self._may_be_lost(before, group, node) for node in old.wanted
                )
                for target in sorted({*new.incoming} - {*old.incoming}):
                    self._check_target(after, group, target, removed, is_repair=is_repair)
        self._had_room = {node for (_, node), report in self._reports.items() if report.free_bytes}
        self._silence.clear()
        self._uncounted.clear()
        # A node that has stopped polling decides nothing, so its last reports justify no move.
        for (placer, group, node), since in self._uncounted_since.items():
            if self._now - self._polled_at.get(placer, 0) <= 2 * self._timeout:
                self._uncounted[group, node] = max(self._uncounted[group, node], self._now - since)
        for (_, node), (first, last) in self._unanswered.items():
            self._silence[node] = max(self._silence[node], last - first)

    def _is_manual(self, listed: GroupList, old: Placement, new: Placement) -> bool:
        """Return whether the operator has moved a group, which pins it, or has cancelled a move during a pause."""
        is_withdrawn = listed.policy.paused and not set(old.incoming) <= set(new.wanted)
        is_undone = listed.policy.paused and new.wanted == old.nodes
        return self._steers and (new.pinned > old.pinned or is_withdrawn or is_undone)

    def _reason(
        self, listed: GroupList, group: GroupId, old: Placement, new: Placement, removed: Collection[NodeId]
    ) -> str:
        sources = {*old.wanted} - {*new.wanted}
        if sources.intersection(old.incoming):
            return "cancellation"
        if sources.intersection(removed):
            return "removal"
        if sources.intersection(listed.policy.draining):
            return "drain"
        if abs(len(new.wanted) - new.replicas) < abs(len(old.wanted) - old.replicas):
            return "replicas"
        return "repair" if any(self._may_be_lost(listed, group, node) for node in sources) else "balance"

    def _may_be_lost(self, listed: GroupList, group: GroupId, node: NodeId) -> bool:
        """Return whether a node was silent, or its replica did not run, for the repair delay."""
        uncounted = self._uncounted[group, node] * 1.25 + 2 * self._timeout
        return self._may_be_dead(listed, node) or uncounted >= listed.policy.repair_after

    def _may_be_dead(self, listed: GroupList, node: NodeId) -> bool:
        """Return whether a node was silent for the repair delay, allowing for fast clocks and the polling interval."""
        return self._silence[node] * 1.25 + 2 * self._timeout >= listed.policy.repair_after

    def _check_improvement(self, before: GroupList, after: GroupList) -> None:
        old, new = wanted_layout(before), wanted_layout(after)
        # A new leader does not know the zone of a dead node.
        if any(self._may_be_dead(before, node) for nodes in old.values() for node in nodes):
            return
        if imbalance(self._plan, after, new) >= imbalance(self._plan, before, old):
            raise Violation(
                "G9",
                f"replicas move from {old} to {new}, which is no better, and no node was silent for the repair delay",
            )

    def _check_target(
        self,
        listed: GroupList,
        group: GroupId,
        target: NodeId,
        removed: Collection[NodeId],
        *,
        is_repair: bool,
    ) -> None:
        if target not in self._had_room:
            raise Violation("G11", f"group {group} moves to n{target}, which has reported no free space")
        for other, placement in () if is_repair else listed.placements.items():
            down = sum(node in removed or self._silence[node] >= self._timeout for node in placement.nodes)
            # A move without a quorum copies nothing.
            if other != group and target in placement.incoming and 2 * down < len(placement.nodes):
                raise Violation("G10", f"n{target} receives the groups {other} and {group} at once")


def wanted_layout(listed: GroupList) -> dict[GroupId, Collection[NodeId]]:
    return {group: placement.wanted for group, placement in listed.placements.items()}


def imbalance(plan: Plan, listed: GroupList, layout: Layout) -> tuple[int, ...]:
    """Return how unevenly the replicas are spread: over zones, within each state machine, and in total."""
    replicas = [(group, node) for group in listed.groups for node in layout.get(group.id, ())]
    counters = (
        Counter((group.id, plan.zone_of(node) or node) for group, node in replicas).values(),
        Counter((group.machine_name, node) for group, node in replicas).values(),
        Counter(node for _, node in replicas).values(),
    )
    return tuple(sum(count**2 for count in counts) for counts in counters)
