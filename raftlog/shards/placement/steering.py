"""Checks an operator's `PlacementChange`, and turns it into a policy and placements. All functions are pure."""

from collections.abc import Collection

from msgspec.structs import replace

from raftlog.core.group_list import MAX_GROUPS, GroupList
from raftlog.core.ids import GroupId, NodeId
from raftlog.core.placement import Placement, PlacementChange, PlacementPolicy
from raftlog.core.split import running_split
from raftlog.core.topology import GroupName
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.shards.placement.planner import (
    ClusterState,
    NodeHealth,
    Reason,
    Stall,
    plan_moves,
    start_moves,
    why_no_targets,
)


class TargetBehind(Exception):
    """The target of a move has yet to store the group's placement, and may still have an old replica."""


def apply_change(
    cluster: ClusterState, change: PlacementChange
) -> tuple[PlacementPolicy, dict[GroupId, Placement]]:
    """Return the policy after a change, and the placements that differ.

    Raises:
        MachineNotChanged: the change is impossible. The message says why.
        TargetBehind: the change may succeed with newer reports.
    """
    listed, old = cluster.listed, cluster.listed.policy
    policy = PlacementPolicy(
        paused=old.paused if change.paused is None else change.paused,
        repair_after=change.repair_after or old.repair_after,
        draining=tuple(sorted({*old.draining, *change.drain} - set(change.undrain))),
        moves_per_minute=old.moves_per_minute if change.moves_per_minute is None else change.moves_per_minute,
        bytes_per_second=old.bytes_per_second if change.bytes_per_second is None else change.bytes_per_second,
    )
    current, placements = listed.placements, dict[GroupId, Placement]()
    if change.machine:
        for group in _covered_by(listed, change.machine):
            placements[group] = replace(current[group], replicas=change.replicas)
    if change.unpin:
        for group in _covered_by(listed, change.unpin):
            placements[group] = replace(placements.get(group, current[group]), pinned=False)
    cluster = replace(cluster, listed=listed.with_placements(placements, policy))
    if change.machine:
        check_capacity(cluster, change.replicas)
    if change.drain:
        _check_drain(cluster)
    if change.move:
        moved = find_group(listed, change.move)
        placements[moved] = replace(_move(cluster, moved, change.source, change.target), pinned=True)
        for child in _children_with_name_of(listed, moved):
            if change.source in current[child].wanted and change.target not in current[child].wanted:
                placements[child] = replace(_move(cluster, child, change.source, change.target), pinned=True)
    elif change.cancel:
        placements |= _cancel_all(cluster, change.cancel)
    return policy, {group: new for group, new in placements.items() if new != current[group]}


def find_group(listed: GroupList, name: str) -> GroupId:
    """Return the placed group with this name, such as `carts.3`. Raises MachineNotChanged."""
    if not (groups := [group for group in listed.topology.storing(name) if listed.placement_of(group.id)]):
        raise _not_placed(listed, name)
    for group in groups:
        if group.name == name:
            return group.id
    groups = [group for group in groups if group.serves] or groups
    names = groups[0].name if len(groups) == 1 else f"one of {groups[0].name} to {groups[-1].name}"
    raise MachineNotChanged(f"{name!r} is not the name of one replicated group: name {names}")


def check_capacity(cluster: ClusterState, replicas: int, added: int = 0) -> None:
    """Raise MachineNotChanged unless the nodes suffice for groups of `replicas`, and for `added` further replicas."""
    usable = len(cluster.nodes.keys() - cluster.listed.policy.draining)
    if not 1 <= replicas <= usable:
        raise MachineNotChanged(
            f"the cluster has {usable} nodes that can store replicas, so a state machine cannot have {replicas} "
            "replicas: choose another number, or add nodes first"
        )
    total = added + sum(min(placement.replicas, usable) for placement in cluster.listed.placements.values())
    if total > MAX_GROUPS * usable:
        raise MachineNotChanged(
            f"{total:,} replicas on {usable} nodes are over the limit of {MAX_GROUPS} per node: use fewer shards, or "
            "add nodes first"
        )


def _covered_by(listed: GroupList, name: str) -> list[GroupId]:
    """Return the placed groups of a name, with a split's parents and children. Raises MachineNotChanged.

    Future children inherit the placement of their parent.
    """
    groups = {group.id for group in listed.topology.storing(name)}
    groups.update([child for group in groups for child in _children_with_name_of(listed, group)])
    if (placed := sorted(filter(listed.placement_of, groups))) or running_split(listed.splits, name):
        return placed
    raise _not_placed(listed, name)


def _children_with_name_of(listed: GroupList, group: GroupId) -> list[GroupId]:
    """Return the started children of a parent whose name still stands for their keys, because its split runs."""
    topology = listed.topology
    return topology.heirs(group) if topology.is_parent(group) and topology[group].is_public else []


def _not_placed(listed: GroupList, machine: str) -> MachineNotChanged:
    topology = listed.topology
    if topology.why_not_whole(machine) and not topology.storing(machine):
        return MachineNotChanged(topology.why_unknown(machine))
    machine = GroupName.parse(machine).layout
    names = ", ".join(dict.fromkeys(topology[group].machine_name for group in listed.placements))
    return MachineNotChanged(
        f"the cluster has no placed state machine {machine!r}; those that were added with --replicas "
        f"or --shards are: {names or 'none'}"
    )


def _check_drain(cluster: ClusterState) -> None:
    remaining = [node for node in cluster.nodes.values() if node.id not in cluster.listed.policy.draining]
    dead = sorted(node.name for node in remaining if node.health is NodeHealth.DEAD)
    usable, note = len(remaining) - len(dead), f" (dead: {', '.join(dead)})" if dead else ""
    for group in cluster.listed.without(cluster.listed.empty_parents).groups:
        if group.placement is not None and group.placement.replicas > usable:
            raise MachineNotChanged(
                f"{group.machine_name} has {group.placement.replicas} replicas, and only {usable} nodes would remain"
                f"{note}: add a node first, or lower the number with "
                f"`raftlog placement replicas {group.machine_name} N`"
            )


def _move(cluster: ClusterState, group: GroupId, source: NodeId, target: NodeId) -> Placement:
    """Return a group's placement once its replica on `source` has begun to move to `target`."""
    listed = cluster.listed
    placement, name = listed.placements[group], listed.name_of(group)
    is_done = target in placement.wanted and source not in placement.wanted
    if is_done and (placement.pinned or placement.is_moving):
        return placement
    if placement.is_moving:
        raise MachineNotChanged(
            f"{name} is moving to {_names(cluster, placement.wanted)}: wait for that, or run "
            f"`raftlog placement cancel {name}`"
        )
    if source not in placement.wanted or target in placement.wanted:
        raise MachineNotChanged(
            f"{name} is on {_names(cluster, placement.wanted)}: move it from one of these nodes to another node"
        )
    if not cluster.is_available(group, placement):
        raise MachineNotChanged(f"{name} cannot move, because no majority of its replicas responds")
    if reason := why_no_targets(cluster, group, [target])[0] or cluster.why_disconnected(group, target):
        raise MachineNotChanged(f"{name} cannot move to {cluster.name_of(target)}: {reason}")
    if cluster.nodes[target].list_changes < placement.epoch:
        raise TargetBehind(f"{cluster.name_of(target)} has not stored the newest placement of {name} yet")
    return placement.moved_to({*placement.wanted, target} - {source}, listed.changes + 1)


def _cancel_all(cluster: ClusterState, name: str) -> dict[GroupId, Placement]:
    """Return the placements without the moves of a shard, or of all groups of a state machine."""
    planned: dict[GroupId, set[Reason]] = {}
    for move in plan_moves(cluster):
        planned.setdefault(move.group, set()).add(move.reason)
    # A pinned group counts, so that the request can be repeated.
    cancelled = {
        group: _cancel(cluster, group, old, planned.get(group, set()))
        for group in _covered_by(cluster.listed, name)
        if (old := cluster.listed.placement_of(group))
        and (old.wanted != old.nodes or old.pinned or group in planned)
    }
    if not cancelled:
        raise MachineNotChanged(f"{name} has no move that could be cancelled")
    return cancelled


def _cancel(cluster: ClusterState, group: GroupId, placement: Placement, reasons: set[Reason]) -> Placement:
    """Return a group's placement without its running or planned move. A move that is needed goes to another node."""
    listed = cluster.listed
    name = listed.name_of(group)
    if placement.wanted == placement.nodes:
        if needed := sorted(reasons - {Reason.ZONES, Reason.BALANCE}):
            raise MachineNotChanged(
                f"the move of {name} has not begun, and is needed ({needed[0]}): hold it back with "
                "`raftlog placement pause`, or choose its target with `raftlog placement move`"
            )
        return replace(placement, pinned=True)
    is_needed = len(placement.nodes) != placement.replicas or any(
        cluster.must_leave(group, node) for node in placement.nodes if node not in placement.wanted
    )
    if not is_needed or (listed.policy.paused and cluster.nodes.keys() >= set(placement.nodes)):
        undone = placement.moved_to(placement.nodes, listed.changes + 1)
        return undone if is_needed else replace(undone, pinned=True)
    for target in placement.incoming[:1]:
        given_up = replace(cluster, stalls={group: Stall("", 0, target, give_up_in=0)})
        moves = [move for move in plan_moves(given_up) if (move.group, move.reason) == (group, Reason.CANCEL)]
        if moves and (wanted := start_moves(given_up, moves).started.get(group)):
            return placement.moved_to(wanted, listed.changes + 1)
    raise MachineNotChanged(
        f"the move of {name} is needed for a repair, a drain or a new number of replicas, and no other node can take "
        "over now, so it would start again at once: run `raftlog placement pause` first"
    )


def _names(cluster: ClusterState, nodes: Collection[NodeId]) -> str:
    return ", ".join(sorted(map(cluster.name_of, nodes)))
