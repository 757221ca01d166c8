"""`PlacementStatus`: the nodes and moves as the placer sees them, for `raftlog placement`, metrics and the console."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

import msgspec

from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.node.placement.planner import ClusterState, Move, NodeHealth
from raftlog.util.text import natural_key
from raftlog.util.units import format_size

_MAX_LISTED = 5

HELD = "waits for an archive"
"""The `MoveStatus.reason` of a move whose old replica stays until an archive has its log."""


class PlacedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A member, and its share of the placed groups."""

    id: NodeId
    name: str
    zone: str
    health: str
    """A `NodeHealth` value."""
    silent_seconds: float
    draining: bool
    replicas: int
    leaders: int
    """The number of groups that prefer this node as their leader; 0 while the node does not respond."""
    size: int
    """The sum of `ReplicaReport.size`."""
    free_bytes: int | None = None


class MoveStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A running or planned move. `source` and `target` are node names, and may be empty."""

    name: str
    """The name of the state machine or shard."""
    source: str
    target: str
    size: int
    """The approximate number of bytes to copy."""
    copied: int = 0
    reason: str = ""
    """The `Reason` of a planned move, or `HELD`."""

    @property
    def percent(self) -> int:
        """The estimated progress. A move is never complete while it is listed."""
        return min(100 * self.copied // self.size, 99) if self.size else 0

    def __str__(self) -> str:
        if not (self.source or self.target):
            return f"{self.name} is undoing a cancelled move"
        if not self.target:
            return f"{self.name} is leaving {self.source}"
        verb = f"moving from {self.source}" if self.source else "being copied"
        return f"{self.name} is {verb} to {self.target}: {self.percent} % of {format_size(self.size)}"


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
    """Obstacles to moves, and risks to availability, one sentence each."""
    outdated: bool = False
    """Whether the groups or members have changed since the plan was made."""

    @property
    def is_settled(self) -> bool:
        """Whether no replica is missing, moving, planned to move or left on a draining node."""
        return not (
            self.outdated
            or self.moving
            or self.planned
            or self.short
            or any(node.draining and node.replicas for node in self.nodes)
        )

    def problems(self) -> Iterator[str]:
        """Yield the warnings, after a sentence about the groups that are short of replicas."""
        if short := sorted(self.short, key=lambda group: group.available):
            counts = [f"{group.name} ({group.available} of {group.replicas})" for group in short]
            yield f"short of replicas: {_abbreviated(counts)}"
        yield from self.warnings

    def progress(self) -> Iterator[str]:
        """Yield a sentence for each of the first running moves, and count the other moves."""
        yield from map(str, self.moving[:_MAX_LISTED])
        if others := len(self.moving[_MAX_LISTED:]) + len(self.planned):
            yield f"further moves: {others:,}; `raftlog placement` lists them"

    def summary(self) -> str:
        """Return the problems and the running moves in one line, which explains a wait."""
        return "; ".join([*self.problems(), *self.progress()])

    def as_json(self) -> dict[str, object]:
        nodes = [{**msgspec.structs.asdict(node), "id": f"{node.id:016x}"} for node in self.nodes]
        return {"settled": self.is_settled, **msgspec.to_builtins(self), "nodes": nodes}


def placement_status(
    cluster: ClusterState,
    plan: Sequence[Move],
    silence: Mapping[NodeId, Micros],
    held: Mapping[GroupId, Sequence[NodeId]] = {},
) -> PlacementStatus:
    """Summarize the planner's input and its plan. `held` has the old replicas that stay for an archive."""
    listed, placements = cluster.listed, cluster.listed.placements
    sizes: dict[NodeId | None, Mapping[GroupId, int]] = {
        node.id: node.sizes for node in cluster.nodes.values()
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
            copied=min(sizes.get(target, {}).get(group, 0), cluster.sizes.get(group, 0)),
            reason=reason,
        )

    warnings = list(_warnings(cluster, plan, silence))
    if waiting := sorted({name_of(node) for nodes in held.values() for node in nodes}):
        warnings.append(
            f"old replicas stay on {', '.join(waiting)} until every archive has their logs: if no archiver runs, "
            "start `raftlog archive`, or retire the archive with `raftlog archive end`"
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
                silent_seconds=0.0 if node.health is NodeHealth.UP else silence.get(node.id, 0) / 1e6,
                draining=node.id in listed.policy.draining,
                replicas=replicas[node.id],
                leaders=leaders[node.id] if node.health is NodeHealth.UP else 0,
                size=sum(node.sizes.values()),
                free_bytes=node.free_bytes,
            )
            for node in sorted(cluster.nodes.values(), key=lambda node: natural_key(node.name))
        ),
        moving=tuple(
            describe(group, source, target, HELD if group in held else "")
            for group, placement in placements.items()
            if placement.is_moving
            for source, target in [*zip_longest(placement.outgoing, placement.incoming)] or [(None, None)]
        ),
        planned=tuple(describe(move.group, move.source, move.target, move.reason.value) for move in plan),
        short=tuple(
            ShortGroup(listed.name_of(group), available, placement.replicas)
            for group, placement in placements.items()
            if (available := cluster.available(placement)) < placement.replicas
        ),
        warnings=tuple(warnings),
    )


def _warnings(cluster: ClusterState, plan: Sequence[Move], silence: Mapping[NodeId, Micros]) -> Iterator[str]:
    policy = cluster.listed.policy
    if policy.paused:
        yield "placement is paused, so no move or repair starts: continue with `raftlog placement resume`"
    if mass_outage := cluster.has_mass_outage:
        names = ", ".join(
            sorted(node.name for node in cluster.holders_with(NodeHealth.SILENT, NodeHealth.DEAD))
        )
        yield (
            f"repairs are suspended, because a third of the nodes or more do not respond ({names}): bring them back, "
            "or remove the lost nodes with `raftlog member remove`"
        )
    placements, name_of = cluster.listed.placements, cluster.listed.name_of
    lost = {group for group, placement in placements.items() if not cluster.is_available(group, placement)}
    if lost:
        yield (
            f"no majority of the replicas of {_abbreviated([name_of(group) for group in sorted(lost)])} responds, so "
            "they can neither serve nor move: start their nodes, or see `raftlog docs lost-quorum`"
        )
    if exposed := [name_of(group) for group in _in_one_zone(cluster, plan)]:
        yield f"the loss of one zone would stop {_abbreviated(exposed)}: spread the nodes over three zones or more"
    awaited = {node for placement in placements.values() if placement.is_moving for node in placement.wanted}
    if silent := [node.name for node in cluster.holders_with(NodeHealth.SILENT) if node.id in awaited]:
        yield f"moves may have to wait until these nodes return or count as dead: {_abbreviated(sorted(silent))}"
    planned = {(move.group, move.source) for move in plan}
    remaining = Counter(
        node
        for group, placement in placements.items()
        for node in placement.wanted
        if (group, node) not in planned and group not in lost
    )
    for node in cluster.nodes.values():
        if not remaining[node.id]:
            continue
        if node.id in policy.draining or (node.health is NodeHealth.DEAD and not mass_outage):
            yield (
                f"{remaining[node.id]} of the replicas on {node.name} cannot move: each needs a majority of its "
                "group, and another responsive node with free disk space"
            )
        elif node.health is NodeHealth.SILENT and not (mass_outage or policy.paused):
            seconds = max(policy.repair_after - silence.get(node.id, 0), 0) / 1e6
            yield f"unless {node.name} returns, the repair of its replicas begins in {seconds:,.0f} s"


def _in_one_zone(cluster: ClusterState, plan: Sequence[Move]) -> Iterator[GroupId]:
    """Yield the groups of three or more replicas that depend on one of several zones, once the plan has run."""
    zones: dict[NodeId | None, str] = {
        node.id: node.zone for node in cluster.nodes.values() if node.health is NodeHealth.UP
    }
    if len(set(zones.values())) < 2:
        return
    counts = {
        group: Counter(map(zones.get, placement.wanted))
        for group, placement in cluster.listed.placements.items()
    }
    for move in plan:
        counts[move.group][zones.get(move.source)] -= move.source is not None
        counts[move.group][zones.get(move.target)] += move.target is not None
    for group, by_zone in counts.items():
        if any(zone and 2 * count >= by_zone.total() >= 3 for zone, count in by_zone.items()):
            yield group


def _abbreviated(names: Sequence[str]) -> str:
    more = f" and {len(names) - _MAX_LISTED:,} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(names[:_MAX_LISTED]) + more
