"""`PlacementStatus`: the nodes and moves as the placer sees them, for `raftlog placement`, metrics and the console."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

import msgspec

from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.placement import NodeReport
from raftlog.node.placement.planner import ClusterState, Health, Move


class PlacedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A member, and its share of the placed groups."""

    id: NodeId
    name: str
    zone: str
    health: str
    """A `Health` value."""
    silent_seconds: float
    draining: bool
    replicas: int
    leaders: int
    """The number of groups that prefer this node as their leader."""
    size: int
    """The sum of `ReplicaReport.size`."""
    free_bytes: int | None = None


class MoveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A running or planned move. `source` and `target` are node names, and either may be empty."""

    name: str
    """The name of the state machine or shard."""
    source: str
    target: str
    size: int
    """The approximate number of bytes to copy."""
    copied: int = 0
    reason: str = ""
    """The `Reason` of a planned move."""


class ShortGroup(msgspec.Struct, frozen=True):
    """A group with fewer replicas on responsive nodes than it should have."""

    name: str
    available: int
    replicas: int


class PlacementStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of placement in a cluster."""

    list_changes: int
    """The `GroupList.changes` that this status reflects."""
    paused: bool
    repair_after_seconds: float
    nodes: tuple[PlacedNode, ...]
    moving: tuple[MoveStatus, ...]
    planned: tuple[MoveStatus, ...]
    short: tuple[ShortGroup, ...]
    warnings: tuple[str, ...]
    """What keeps replicas from moving, one sentence each."""


def placement_status(
    cluster: ClusterState,
    plan: Sequence[Move],
    reports: Mapping[NodeId, NodeReport],
    silence: Mapping[NodeId, Micros],
) -> PlacementStatus:
    """Summarize the planner's input and its plan."""
    listed, placements = cluster.listed, cluster.listed.placements
    sizes: dict[NodeId | None, dict[GroupId, int]] = {
        node: {replica.group: replica.size for replica in report.replicas} for node, report in reports.items()
    }
    replicas = Counter(holder.node for placement in placements.values() for holder in placement.holders)
    leaders = Counter(placement.leader for placement in placements.values())

    def name_of(node: NodeId | None) -> str:
        return "" if node is None else cluster.nodes[node].name if node in cluster.nodes else f"{node:016x}"

    def describe(
        group: GroupId, source: NodeId | None, target: NodeId | None, reason: str = ""
    ) -> MoveStatus:
        return MoveStatus(
            name=listed.name_of(group),
            source=name_of(source),
            target=name_of(target),
            size=0 if target is None else cluster.sizes.get(group, 0),
            copied=sizes.get(target, {}).get(group, 0),
            reason=reason,
        )

    return PlacementStatus(
        list_changes=listed.changes,
        paused=listed.policy.paused,
        repair_after_seconds=listed.policy.repair_after / 1e6,
        nodes=tuple(
            PlacedNode(
                id=node.id,
                name=node.name,
                zone=node.zone,
                health=node.health.value,
                silent_seconds=0.0 if node.health is Health.UP else silence.get(node.id, 0) / 1e6,
                draining=node.id in listed.policy.draining,
                replicas=replicas[node.id],
                leaders=leaders[node.id],
                size=sum(sizes.get(node.id, {}).values()),
                free_bytes=node.free_bytes,
            )
            for node in sorted(cluster.nodes.values(), key=lambda node: (len(node.name), node.name))
        ),
        moving=tuple(
            describe(group, source, target)
            for group, placement in placements.items()
            for source, target in zip_longest(placement.outgoing, placement.incoming)
        ),
        planned=tuple(describe(move.group, move.source, move.target, move.reason.value) for move in plan),
        short=tuple(
            ShortGroup(listed.name_of(group), available, placement.replicas)
            for group, placement in placements.items()
            if (available := sum(map(cluster.is_up, placement.nodes))) < placement.replicas
        ),
        warnings=tuple(_warnings(cluster, plan, silence)),
    )


def _warnings(cluster: ClusterState, plan: Sequence[Move], silence: Mapping[NodeId, Micros]) -> Iterator[str]:
    policy = cluster.listed.policy
    if policy.paused:
        yield "placement is paused, so no move or repair starts: continue with `raftlog placement resume`"
    if mass_outage := cluster.has_mass_outage:
        names = ", ".join(sorted(node.name for node in cluster.holders_with(Health.SILENT, Health.DEAD)))
        yield (
            f"repairs are suspended, because a third of the nodes or more do not respond ({names}): bring them back, "
            "or remove the lost nodes with `raftlog member remove`"
        )
    planned = {(move.group, move.source) for move in plan}
    remaining = Counter(
        node
        for group, placement in cluster.listed.placements.items()
        for node in placement.wanted
        if (group, node) not in planned
    )
    for node in cluster.nodes.values():
        if not remaining[node.id]:
            continue
        if node.id in policy.draining or (node.health is Health.DEAD and not mass_outage):
            yield (
                f"{remaining[node.id]} of the replicas on {node.name} cannot move: each needs a majority of its "
                "group, and another responsive node with free disk space"
            )
        elif node.health is Health.SILENT and not (mass_outage or policy.paused):
            seconds = max(policy.repair_after - silence.get(node.id, 0), 0) / 1e6
            yield f"unless {node.name} returns, the repair of its replicas begins in {seconds:,.0f} s"
