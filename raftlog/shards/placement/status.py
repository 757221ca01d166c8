"""Describes the placer's view of the nodes and the moves as a `PlacementStatus`."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest

import msgspec

from raftlog.admin.placement_status import (
    HELD,
    MoveStatus,
    PlacedNode,
    PlacementStatus,
    ShortGroup,
    abbreviated,
)
from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.placement import Placement
from raftlog.shards.placement.planner import ClusterState, Move, NodeHealth, Reason, why_no_targets
from raftlog.util.text import natural_key


def placement_status(
    cluster: ClusterState,
    plan: Sequence[Move],
    silence: Mapping[NodeId, Micros],
    held: Mapping[GroupId, Sequence[NodeId]] = {},
    waits: Mapping[Move, str] = {},
) -> PlacementStatus:
    """Summarize the planner's input and its plan.

    `held` has the old replicas that stay for an archive, and `waits` says why planned moves do not start.
    """
    empty, stuck = cluster.listed.empty_parents, cluster.stuck_parents
    stuck_names = [cluster.listed.name_of(group) for group in stuck]
    if (
        stuck
    ):  # these get only a warning, so that no drain and no wait for a settled placement depends on them
        cluster = _without(cluster, set(stuck))
        plan = [move for move in plan if cluster.listed.find(move.group)]
    listed, placements = cluster.listed, cluster.listed.placements
    sizes: dict[NodeId | None, Mapping[GroupId, int]] = {
        node.id: node.sizes for node in cluster.nodes.values()
    }
    replicas = Counter(holder.node for placement in placements.values() for holder in placement.holders)
    leaders = Counter(cluster.leaders.values())

    def name_of(node: NodeId | None) -> str:
        return "" if node is None else cluster.name_of(node)

    def describe(
        group: GroupId, source: NodeId | None, target: NodeId | None, reason: str, waits: str
    ) -> MoveStatus:
        return MoveStatus(
            name=listed.name_of(group),
            source=name_of(source),
            target=name_of(target),
            size=0 if target is None else cluster.sizes.get(group, 0),
            copied=min(sizes.get(target, {}).get(group, 0), cluster.sizes.get(group, 0)),
            reason=reason,
            waits=waits,
        )

    def describe_running(group: GroupId, source: NodeId | None, target: NodeId | None) -> MoveStatus:
        stall = cluster.stalls.get(group)
        move = describe(group, source, target, HELD if group in held else "", stall.reason if stall else "")
        return msgspec.structs.replace(move, stalled_seconds=stall.duration / 1e6) if stall else move

    warnings = [
        *_warnings(cluster, plan, silence),
        *_fault_warnings(cluster, plan),
        *_stall_warnings(cluster, plan),
    ]
    if stuck:
        warnings.append(
            f"events from before a split may be unreadable, because no majority of the replicas of "
            f"{abbreviated(stuck_names)} runs: no key is affected, and the cluster removes former shards by itself"
        )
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
            describe_running(group, source, target)
            for group, placement in placements.items()
            if placement.is_moving
            for source, target in [*zip_longest(placement.outgoing, placement.incoming)] or [(None, None)]
        ),
        planned=tuple(
            describe(move.group, move.source, move.target, move.reason.value, waits.get(move, ""))
            for move in plan
        ),
        short=tuple(
            ShortGroup(
                listed.name_of(group), available, placement.replicas, _why_missing(cluster, group, placement)
            )
            for group, placement in placements.items()
            if (available := cluster.available(group, placement)) < placement.replicas and group not in empty
        ),
        warnings=tuple(warnings),
        moves_per_minute=listed.policy.moves_per_minute,
        bytes_per_second=listed.policy.bytes_per_second,
        pinned=tuple(listed.name_of(group) for group, placement in placements.items() if placement.pinned),
    )


def _without(cluster: ClusterState, groups: set[GroupId]) -> ClusterState:
    return msgspec.structs.replace(
        cluster,
        listed=cluster.listed.without(groups),
        faults={key: fault for key, fault in cluster.faults.items() if key[0] not in groups},
        stalls={group: stall for group, stall in cluster.stalls.items() if group not in groups},
    )


def _why_missing(cluster: ClusterState, group: GroupId, placement: Placement) -> tuple[str, ...]:
    def reason(node: NodeId) -> str:
        if (fault := cluster.faults.get((group, node))) is not None:
            return fault.reason
        return "does not respond" if node in cluster.nodes else "is no longer a member"

    return tuple(
        f"{cluster.name_of(node)} {reason(node)}" for node in placement.nodes if not cluster.runs(group, node)
    )


def _fault_warnings(cluster: ClusterState, plan: Sequence[Move]) -> Iterator[str]:
    """Yield a sentence about the replicas that do not run, for each node and reason."""
    planned, placements = {(move.group, move.source) for move in plan}, cluster.listed.placements
    alike: defaultdict[tuple[NodeId, str], list[GroupId]] = defaultdict(list)
    for (group, node), fault in cluster.faults.items():
        alike[node, fault.reason].append(group)
    for (node, reason), groups in alike.items():
        staying = [
            group for group in groups if node in placements[group].wanted and (group, node) not in planned
        ]
        if not staying:
            outlook = "the repair is under way"
        elif not any(cluster.available(group, placements[group]) for group in staying):
            outlook = "no replica runs that could be copied; see `raftlog status`"
        elif delay := min(cluster.faults[group, node].repair_in for group in staying):
            outlook = f"unless that ends, the repair begins in {delay / 1e6:,.0f} s"
        else:
            outlook = f"the repair is not possible, because {_why_stuck(cluster, staying[0])}"
        names = abbreviated([cluster.listed.name_of(group) for group in groups])
        yield f"{cluster.name_of(node)} {reason} ({names}): {outlook}"


def _stall_warnings(cluster: ClusterState, plan: Sequence[Move]) -> Iterator[str]:
    """Yield a sentence about the moves that make no progress or cannot start, for each reason."""
    name_of, cancelled = cluster.listed.name_of, {move.group for move in plan if move.reason is Reason.CANCEL}
    stalled: defaultdict[str, list[GroupId]] = defaultdict(list)
    for group, stall in cluster.stalls.items():
        stalled[stall.reason].append(group)
    for reason, groups in stalled.items():
        stall, outlook = cluster.stalls[groups[0]], ""
        if stall.give_up_in:
            outlook = f"; it is given up in {stall.give_up_in / 1e6:,.0f} s"
        elif stall.give_up_in == 0 and groups[0] not in cancelled:
            outlook = "; it goes on, because no other node can take the replica"
        names = abbreviated([name_of(group) for group in groups])
        yield f"the move of {names} has made no progress for {stall.duration / 1e6:,.0f} s: {reason}{outlook}"
    avoided = {
        move.target: reason
        for move in plan
        if move.target is not None and move.reason not in (Reason.CANCEL, Reason.REPAIR)
        if (reason := cluster.why_avoided(move.group, move.target))
    }
    for node, reason in avoided.items():
        yield f"moves to {cluster.name_of(node)} wait: {reason}"


def _why_stuck(cluster: ClusterState, group: GroupId) -> str:
    """Return why the plan has no move for a replica that should leave its node."""
    others = sorted(cluster.nodes.keys() - set(cluster.listed.placements[group].wanted))
    reasons = why_no_targets(cluster, group, others)
    if not others:
        return "every node has a replica already: add a node"
    return abbreviated(reasons) if all(reasons) else "too few replicas or nodes are running"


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
            f"no majority of the replicas of {abbreviated([name_of(group) for group in sorted(lost)])} responds, so "
            "they can neither serve nor move: start their nodes, or see `raftlog docs sharding#a-lost-shard`"
        )
    if exposed := [name_of(group) for group in _in_one_zone(cluster, plan)]:
        yield f"the loss of one zone would stop {abbreviated(exposed)}: spread the nodes over three zones or more"
    awaited = {node for placement in placements.values() if placement.is_moving for node in placement.wanted}
    if silent := [node.name for node in cluster.holders_with(NodeHealth.SILENT) if node.id in awaited]:
        yield f"moves may have to wait until these nodes return or count as dead: {abbreviated(sorted(silent))}"
    planned = {(move.group, move.source) for move in plan}
    remaining: defaultdict[NodeId, list[GroupId]] = defaultdict(list)
    for group, placement in placements.items():
        for holder in placement.wanted:
            if (group, holder) not in planned and group not in lost:
                remaining[holder].append(group)
    for node in cluster.nodes.values():
        if not remaining[node.id]:
            continue
        if node.id in policy.draining or (node.health is NodeHealth.DEAD and not mass_outage):
            yield (
                f"{len(remaining[node.id])} of the replicas on {node.name} cannot move: "
                f"{_why_stuck(cluster, remaining[node.id][0])}"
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
