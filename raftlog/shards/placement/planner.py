"""Plans where replicas and leaders should be. All functions are pure.

Replicas are balanced by count, first within each state machine and then in total. Every optional move strictly
improves the spread over zones, or else the balance, and moves in progress count as done. So planning cannot loop.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import StrEnum
from itertools import permutations
from typing import NamedTuple

import msgspec

from raftlog.core.group_list import GroupList
from raftlog.core.ids import GroupId, Micros, NodeId
from raftlog.core.placement import Placement

MIN_FREE_BYTES = 256 << 20
"""The disk space that must remain on a node after it has received a replica and taken a snapshot of it."""
MAX_REPAIRS = 16
MAX_REPAIR_BYTES = 64 << 20
"""The max number and size of the repairs that a node receives at once. A single repair may have any size."""


class NodeHealth(StrEnum):
    UP = "up"
    SILENT = "silent"
    """The node does not respond, and may be restarting."""
    DEAD = "dead"
    """The node has been silent for `PlacementPolicy.repair_after`."""


class Reason(StrEnum):
    """Why a replica moves, from the most urgent reason to the least."""

    CANCEL = "cancel"
    REPAIR = "repair"
    DRAIN = "drain"
    SURPLUS = "surplus"
    ZONES = "zones"
    BALANCE = "balance"


_URGENT = Reason.CANCEL, Reason.REPAIR
_AFTER_OWN_MOVE = "the group has an earlier move"


class NodeState(msgspec.Struct, frozen=True, kw_only=True):
    """A member of the cluster. `NodeReport` explains the reported fields."""

    id: NodeId
    name: str
    zone: str
    health: NodeHealth = NodeHealth.UP
    can_receive: bool = True
    free_bytes: int | None = None
    sizes: Mapping[GroupId, int] = {}
    """The bytes of each replica on this node."""
    list_changes: int = 0
    priority: int = 0
    unreachable: Collection[NodeId] = ()
    backoff: Micros = 0
    """How long other nodes are still preferred, because a move to this node was given up."""


class Fault(msgspec.Struct, frozen=True):
    """Why a replica on a responsive node counts as missing, and the time until it is rebuilt elsewhere."""

    reason: str
    repair_in: Micros


class Stall(msgspec.Struct, frozen=True):
    """Why a move makes no progress, and for how long."""

    reason: str
    duration: Micros
    target: NodeId | None
    give_up_in: Micros | None
    """The time until the move to `target` is given up; None if giving up would not help."""


class ClusterState(msgspec.Struct, frozen=True):
    """The planner's input."""

    listed: GroupList
    nodes: Mapping[NodeId, NodeState]
    sizes: Mapping[GroupId, int] = {}
    """The bytes of each group's largest replica."""
    led: frozenset[GroupId] = frozenset()
    """The groups that are known to have a leader."""
    leaders: Mapping[GroupId, NodeId] = {}
    faults: Mapping[tuple[GroupId, NodeId], Fault] = {}
    stalls: Mapping[GroupId, Stall] = {}

    def name_of(self, node: NodeId) -> str:
        return self.nodes[node].name if node in self.nodes else f"{node:016x}"

    def is_up(self, node: NodeId) -> bool:
        return node in self.nodes and self.nodes[node].health is NodeHealth.UP

    def is_available(self, group: GroupId, placement: Placement) -> bool:
        """Return whether a group has a leader, or a majority of its nodes responds."""
        return group in self.led or 2 * sum(map(self.is_up, placement.nodes)) > len(placement.nodes)

    def runs(self, group: GroupId, node: NodeId) -> bool:
        return self.is_up(node) and (group, node) not in self.faults

    def available(self, group: GroupId, placement: Placement) -> int:
        """Return how many of a group's replicas run."""
        return sum(self.runs(group, node) for node in placement.nodes)

    def is_lost(self, group: GroupId, node: NodeId) -> bool:
        """Return whether a replica is due for repair: its node has left or is dead, or it has not run for as long."""
        if node not in self.nodes or self.nodes[node].health is NodeHealth.DEAD:
            return True
        return (fault := self.faults.get((group, node))) is not None and not fault.repair_in

    def must_leave(self, group: GroupId, node: NodeId) -> bool:
        return self.is_lost(group, node) or node in self.listed.policy.draining

    def why_disconnected(self, group: GroupId, node: NodeId) -> str:
        """Return a sentence if a node and some responsive node of a group have no connection, or else ""."""
        placement = self.listed.placement_of(group)
        for other in () if placement is None else filter(self.is_up, (*placement.nodes, *placement.wanted)):
            if other in self.nodes[node].unreachable or node in self.nodes[other].unreachable:
                return f"{self.name_of(node)} and {self.name_of(other)} have no connection"
        return ""

    def why_avoided(self, group: GroupId, node: NodeId) -> str:
        """Return why a move to a member would probably stall, or "". Only a repair with no other target goes there."""
        if backoff := self.nodes[node].backoff:
            return (
                f"a move to {self.name_of(node)} was given up; the next may start in {backoff / 1e6:,.0f} s"
            )
        return self.why_disconnected(group, node)

    def holders_with(self, *healths: NodeHealth) -> list[NodeState]:
        """Return the members with such a health that should store a replica, other than of an empty parent."""
        empty, placements = self.listed.empty_parents, self.listed.placements
        wanted = {node for group in placements.keys() - empty for node in placements[group].wanted}
        return [node for node in self.nodes.values() if node.health in healths and node.id in wanted]

    @property
    def stuck_parents(self) -> list[GroupId]:
        """The placed empty parents that cannot move, because they lack a majority."""
        return [
            group
            for group in sorted(self.listed.empty_parents - self.led)
            if (placement := self.listed.placement_of(group))
            and 2 * self.available(group, placement) <= len(placement.nodes)
        ]

    @property
    def has_mass_outage(self) -> bool:
        """Whether a third of the nodes, and at least two, are down. Repairs could then overload the other nodes."""
        down = len(self.holders_with(NodeHealth.SILENT, NodeHealth.DEAD))
        return down >= 2 and 2 * down >= sum(map(self.is_up, self.nodes))


class Move(msgspec.Struct, frozen=True):
    """A replica that moves. Without a source a replica is added, and without a target a replica is removed."""

    group: GroupId
    source: NodeId | None
    target: NodeId | None
    reason: Reason


class Schedule(NamedTuple):
    """The planned moves that start now, and those that wait."""

    started: dict[GroupId, set[NodeId]]
    """The new wanted nodes of the groups whose moves start."""
    waits: dict[Move, str]
    """Why each other move does not start."""
    paced: list[Move]
    """The started moves that count against the policy's limits."""


def plan_moves(cluster: ClusterState) -> list[Move]:
    """Return all moves that should follow the moves in progress, the most urgent first."""
    layout = _Layout(cluster)
    phases = [layout.cancellations(), layout.repairs(), layout.drains()]
    # A silent node may be restarting, and an optional move might have to be undone when the node returns.
    if not (cluster.holders_with(NodeHealth.SILENT) or cluster.has_mass_outage):
        phases += [layout.surplus(), layout.zone_moves(), layout.balancing_moves()]
    moves = []
    for phase in phases:
        for move in phase:  # the generator sees the effect of each move before it chooses the next
            layout.apply(move)
            moves.append(move)
    return moves


def start_moves(
    cluster: ClusterState, plan: Sequence[Move], *, is_settled: bool = True, limit_wait: Micros = 0
) -> Schedule:
    """Choose the planned moves that can start now.

    A node receives one replica at a time, except for repairs. Small repairs run concurrently, because their time goes
    into round trips rather than into copying. No repair waits for a limit, for a stalled move, or for a move that is
    not a repair.

    Args:
        is_settled: whether the responsive members have been the same for long enough to balance replicas.
        limit_wait: the time until the policy's limits allow the next move.
    """
    layout, policy = _Layout(cluster), cluster.listed.policy
    schedule = Schedule({}, {}, [])
    receiving: set[NodeId] = set()
    repairs: defaultdict[NodeId, list[int]] = defaultdict(list)
    for group, placement in layout.placements.items():
        # A move without a quorum copies nothing, and must not block its target forever.
        if cluster.is_available(group, placement):
            for node in placement.incoming:
                receiving.add(node)
                if cluster.available(group, placement) < placement.replicas and group not in cluster.stalls:
                    repairs[node].append(cluster.sizes.get(group, 0))

    def why_waiting(move: Move, placement: Placement) -> str:
        if placement.is_moving and move.reason not in _URGENT:
            return _AFTER_OWN_MOVE
        if move.reason in (Reason.ZONES, Reason.BALANCE) and not is_settled:
            return "a node has just joined, returned or missed a poll"
        if move.reason in (Reason.ZONES, Reason.BALANCE) and cluster.listed.is_splitting:
            return "a split is running"
        if move.target is not None and move.target not in placement.nodes:
            if reason := why_not_copied(move, move.target, placement):
                return reason
        if move.reason is Reason.BALANCE and not layout.improves_balance(move):
            return "it depends on an earlier move"
        return ""

    def why_not_copied(move: Move, target: NodeId, placement: Placement) -> str:
        name = cluster.name_of(target)
        # With an older list, the target may still run a replica that it is about to delete.
        if cluster.nodes[target].list_changes < placement.epoch:
            return f"{name} has not stored the newest placement yet"
        if move.reason in _URGENT:
            sizes = [*repairs[target], cluster.sizes.get(move.group, 0)]
            is_busy = len(sizes) > MAX_REPAIRS or (len(sizes) > 1 and sum(sizes) > MAX_REPAIR_BYTES)
            return f"{name} is receiving other repairs" if is_busy else ""
        if reason := cluster.why_avoided(move.group, target):
            return reason
        if limit_wait or (schedule.paced and (policy.moves_per_minute or policy.bytes_per_second)):
            return "`raftlog placement limit` allows no further move yet"
        return f"{name} is receiving another replica" if target in receiving else ""

    seen: set[GroupId] = set()
    for move in plan:
        placement, is_first = layout.placements[move.group], move.group not in seen
        seen.add(move.group)
        if reason := why_waiting(move, placement) if is_first else _AFTER_OWN_MOVE:
            schedule.waits[move] = reason
            continue
        if move.target is not None and move.target not in placement.nodes:
            receiving.add(move.target)
            if move.reason in _URGENT:
                repairs[move.target].append(cluster.sizes.get(move.group, 0))
            else:
                schedule.paced.append(move)
        layout.apply(move)
        wanted = layout.wanted[move.group]
        # Former members all leave at once: a successor cannot join beside a node with the same address.
        schedule.started[move.group] = (
            wanted & cluster.nodes.keys() if move.reason is Reason.REPAIR else wanted
        )
    return schedule


def why_no_targets(cluster: ClusterState, group: GroupId, nodes: Sequence[NodeId]) -> list[str]:
    """Return why each node cannot receive a replica of a group, or "" for a node that can."""
    layout = _Layout(cluster)
    return [layout.why_no_target(group, node) for node in nodes]


def place_new_groups(
    cluster: ClusterState, machine: str, groups: int, replicas: int
) -> list[tuple[set[NodeId], NodeId]]:
    """Return the nodes and the preferred leader for each group of a new state machine.

    Silent nodes are used only if there are too few others. At least `replicas` members must not be draining.
    """
    layout = _Layout(cluster)
    new = [GroupId(cluster.listed.next_id + number) for number in range(groups)]
    members = [node for node in cluster.nodes if node not in cluster.listed.policy.draining]
    for group in new:
        layout.machines[group], layout.wanted[group] = machine, set()
        for _ in range(replicas):
            target = layout.best_target(group, None) or layout.best_of(members, group, None)
            layout.apply(Move(group, None, target, Reason.REPAIR))
    while (move := layout.best_balancing_move(machine)) is not None:
        layout.apply(move)
    leaders = _choose_leaders(layout, [machine])
    return [(layout.wanted[group], leaders[group]) for group in new]


def choose_leaders(cluster: ClusterState, *, balance: bool) -> dict[GroupId, NodeId]:
    """Return each placed group's preferred leader. Without `balance`, only dead and leaving leaders are replaced."""
    layout = _Layout(cluster)
    return _choose_leaders(layout, sorted(set(layout.machines.values())) if balance else [])


class _Load:
    """The groups that each node stores, or leads."""

    def __init__(self) -> None:
        self.groups: defaultdict[tuple[str, NodeId], set[GroupId]] = defaultdict(set)
        self._totals: Counter[NodeId] = Counter()

    def move(self, machine: str, group: GroupId, source: NodeId | None, target: NodeId | None) -> None:
        if source is not None:
            self.groups[machine, source].remove(group)
            self._totals[source] -= 1
        if target is not None:
            self.groups[machine, target].add(group)
            self._totals[target] += 1

    def of(self, machine: str, node: NodeId) -> tuple[int, int]:
        """Return how many groups a node has of one state machine, and in total."""
        return len(self.groups[machine, node]), self._totals[node]

    def gap(self, machine: str, source: NodeId, target: NodeId) -> tuple[int, int]:
        high, low = self.of(machine, source), self.of(machine, target)
        return high[0] - low[0], high[1] - low[1]

    def improves(self, machine: str, source: NodeId, target: NodeId) -> bool:
        """Return whether moving a group strictly improves the balance. With a gap of 1, the nodes only swap counts."""
        return self.gap(machine, source, target) > (1, 1)


class _Layout:
    """The wanted nodes of all groups, as planned so far. Each generator expects its moves to be applied at once."""

    def __init__(self, cluster: ClusterState) -> None:
        self.cluster = cluster
        self.placements = cluster.listed.placements
        self.machines = {group.id: group.machine_name for group in cluster.listed.groups if group.placement}
        self.wanted: dict[GroupId, set[NodeId]] = {}
        self._nodes = cluster.nodes
        self._draining = cluster.listed.policy.draining
        self._load = _Load()
        self._shared: Counter[tuple[NodeId, ...]] = Counter()
        """For each pair of nodes, the number of groups that both store."""
        self._incoming_bytes: Counter[NodeId] = Counter()
        self._moved = {group for group, placement in self.placements.items() if placement.is_moving}
        for group, placement in self.placements.items():
            self.wanted[group] = set(placement.wanted)
            self._shared.update(permutations(placement.wanted, 2))
            for node in placement.wanted:
                self._load.move(self.machines[group], group, None, node)
            for node in placement.incoming:
                self._incoming_bytes[node] += cluster.sizes.get(group, 0)
        self._up = sorted(filter(cluster.is_up, self._nodes), key=lambda node: self._nodes[node].name)
        self._targets = [node for node in self._up if self._can_keep(node)]
        # During a move, the voters may already be other nodes than `Placement.nodes`.
        self._without_quorum = {
            group
            for group, placement in self.placements.items()
            if self._lacks_quorum(group, placement) and not (placement.is_moving and group in cluster.led)
        }
        self._movable = [group for group in self.placements if group not in self._without_quorum]
        # Moving a working replica of a group that has a faulty replica would risk the majority.
        self._unbalanced = self._without_quorum.union(
            (group for group, _ in cluster.faults),
            (group for group, placement in self.placements.items() if placement.pinned),
        )
        self._stalled_targets = {stall.target for stall in cluster.stalls.values()}

    def apply(self, move: Move) -> None:
        wanted = self.wanted[move.group]
        self._shared.subtract(permutations(wanted, 2))
        if move.source is not None:
            wanted.remove(move.source)
        if move.target is not None:
            wanted.add(move.target)
            self._incoming_bytes[move.target] += self.cluster.sizes.get(move.group, 0)
        self._shared.update(permutations(wanted, 2))
        self._load.move(self.machines[move.group], move.group, move.source, move.target)
        self._moved.add(move.group)

    # -- the phases of a plan

    def cancellations(self) -> Iterator[Move]:
        """Undo each move whose target cannot keep its replica, or that is given up. A needed move goes elsewhere."""
        for group, placement in self.placements.items():
            stall = self.cluster.stalls.get(group)
            for node in placement.incoming:
                is_possible = self._can_keep(node) and self._can_complete(node, group)
                if is_possible and not (stall and (stall.target, stall.give_up_in) == (node, 0)):
                    continue
                origins = sorted(set(placement.nodes) - self.wanted[group])
                usable = [origin for origin in origins if not self.cluster.must_leave(group, origin)]
                if usable or (not origins and len(self.wanted[group]) > placement.replicas):
                    yield Move(group, node, min(usable, default=None), Reason.CANCEL)
                    continue
                other = self.best_target(group, node)
                if not is_possible:
                    # An added replica may be a voter already, so replace it if possible.
                    yield Move(group, node, min(origins, default=other), Reason.CANCEL)
                elif other is not None and not self.cluster.why_avoided(group, other):
                    yield Move(group, node, other, Reason.CANCEL)

    def repairs(self) -> Iterator[Move]:
        """Replace the replicas of former members and dead nodes and those that do not run, and add missing replicas."""
        is_suspended = self.cluster.has_mass_outage
        for group in self._movable:
            wanted, replicas = self.wanted[group], self.placements[group].replicas
            for node in sorted(node for node in wanted if self.cluster.is_lost(group, node)):
                if (is_member := node in self._nodes) and is_suspended:
                    continue
                target = None if len(wanted) > replicas else self.best_target(group, node)
                # A member's replica may return, so it stays until it is replaced.
                may_drop = (not is_member or len(wanted) > replicas) and any(
                    self.cluster.runs(group, other) for other in wanted
                )
                if target is not None or may_drop:
                    yield Move(group, node, target, Reason.REPAIR)
            while len(wanted) < replicas and (target := self.best_target(group, None)) is not None:
                yield Move(group, None, target, Reason.REPAIR)

    def drains(self) -> Iterator[Move]:
        empty = self.cluster.listed.empty_parents
        for group in self._movable:
            for node in sorted(self.wanted[group].intersection(self._draining)):
                if len(self.wanted[group]) > self.placements[group].replicas:
                    yield Move(group, node, None, Reason.DRAIN)
                elif (target := self.best_target(group, node)) is not None:
                    yield Move(group, node, target, Reason.DRAIN)
                elif group in empty and any(
                    self.cluster.runs(group, other) for other in self.wanted[group] - {node}
                ):
                    yield Move(group, node, None, Reason.DRAIN)

    def surplus(self) -> Iterator[Move]:
        for group in self._movable:
            while len(self.wanted[group]) > self.placements[group].replicas:
                yield Move(group, self._worst_node(group), None, Reason.SURPLUS)

    def zone_moves(self) -> Iterator[Move]:
        zones = {self._nodes[node].zone for node in self._targets}
        for group in sorted(self.placements.keys() - self._unbalanced) if len(zones) > 1 else ():
            while crowding := self._crowding(group, source := self._worst_node(group), source):
                target = self.best_target(group, source)
                if target is None or self._crowding(group, source, target) >= crowding:
                    break
                yield Move(group, source, target, Reason.ZONES)

    def balancing_moves(self) -> Iterator[Move]:
        machines = sorted(set(self.machines.values()))
        while moves := [move for move in map(self.best_balancing_move, machines) if move is not None]:
            yield max(moves, key=lambda move: self._load.gap(*self._ends(move)))

    # -- choosing nodes

    def best_balancing_move(self, machine: str) -> Move | None:
        """Return a move from the most loaded node to the least loaded node that zones and disk space allow."""
        load = self._load
        sources = [node for node in self._up if load.groups[machine, node]]
        sources.sort(key=lambda node: load.of(machine, node), reverse=True)
        allowed: dict[tuple[NodeId, str], list[GroupId]] = {}
        for target in sorted(self._targets, key=lambda node: load.of(machine, node)):
            for source in sources:
                if not load.improves(machine, source, target):
                    break
                if (route := (source, self._nodes[target].zone)) not in allowed:
                    allowed[route] = [
                        group
                        for group in load.groups[machine, source] - self._unbalanced
                        if self._crowding(group, source, target) <= self._crowding(group, source, source)
                    ]
                # Prefer a group that does not move otherwise, so that moves can run concurrently.
                ranked = [
                    (
                        source not in self._settled(group),
                        group in self._moved,
                        self._overlap(group, source, target),
                        group,
                    )
                    for group in allowed[route]
                    if target not in self.wanted[group] and self._has_room(target, group)
                ]
                if ranked:
                    return Move(min(ranked)[-1], source, target, Reason.BALANCE)
        return None

    def improves_balance(self, move: Move) -> bool:
        return self._load.improves(*self._ends(move))

    def best_target(self, group: GroupId, source: NodeId | None) -> NodeId | None:
        """Return the best responsive node with room for a replica that replaces the replica on `source`."""
        return self.best_of([node for node in self._targets if self._has_room(node, group)], group, source)

    def best_of(self, nodes: Collection[NodeId], group: GroupId, source: NodeId | None) -> NodeId | None:
        def rank(node: NodeId) -> tuple[int, ...]:
            is_avoided = bool(self.cluster.why_avoided(group, node))
            return is_avoided, node in self._stalled_targets, *self._cost(group, source, node)

        faults = self.cluster.faults
        candidates = (
            node for node in nodes if node not in self.wanted[group] and (group, node) not in faults
        )
        return min(candidates, key=rank, default=None)

    def why_no_target(self, group: GroupId, node: NodeId) -> str:
        name = self.cluster.name_of(node)
        if not self.cluster.is_up(node):
            return f"{name} does not respond"
        if node in self._draining:
            return f"{name} is drained"
        if not self._can_keep(node):
            return f"{name} is still joining, has a full disk, or cannot run a state machine"
        return "" if self._has_room(node, group) else f"{name} has too little free disk space"

    def _worst_node(self, group: GroupId) -> NodeId:
        faults = self.cluster.faults
        return max(
            sorted(self.wanted[group]),
            key=lambda node: ((group, node) in faults, self._cost(group, node, node)),
        )

    def _cost(self, group: GroupId, source: NodeId | None, node: NodeId) -> tuple[int, ...]:
        load = self._load.of(self.machines[group], node)
        return self._crowding(group, source, node), *load, self._overlap(group, source, node)

    def _crowding(self, group: GroupId, source: NodeId | None, node: NodeId) -> int:
        """Return how many of a group's replicas, except the replica on `source`, are in the zone of `node`."""
        zone = self._zone(node)
        return sum(other != source and self._zone(other) == zone for other in self.wanted[group])

    def _overlap(self, group: GroupId, source: NodeId | None, node: NodeId) -> int:
        """Return how many groups `node` shares with a group's other nodes.

        Two nodes with the same groups cannot take over each other's replicas, which costs additional moves.
        """
        return sum(self._shared[node, other] for other in self.wanted[group] if other != source)

    def _zone(self, node: NodeId) -> str | None:
        return self._nodes[node].zone if node in self._nodes else None

    def _settled(self, group: GroupId) -> Collection[NodeId]:
        return self.placements[group].nodes if group in self.placements else ()

    def _ends(self, move: Move) -> tuple[str, NodeId, NodeId]:
        assert move.source is not None, f"{move} has no source"
        assert move.target is not None, f"{move} has no target"
        return self.machines[move.group], move.source, move.target

    def _can_keep(self, node: NodeId) -> bool:
        state = self._nodes.get(node)
        return (
            state is not None
            and state.health is not NodeHealth.DEAD
            and state.can_receive
            and node not in self._draining
        )

    def _can_complete(self, node: NodeId, group: GroupId) -> bool:
        """Return whether the rest of an incoming replica still fits on a node, whose disk may have filled up."""
        state = self._nodes[node]
        missing = self.cluster.sizes.get(group, 0) - state.sizes.get(group, 0)
        return state.free_bytes is None or state.free_bytes >= missing + MIN_FREE_BYTES // 4

    def _has_room(self, node: NodeId, group: GroupId) -> bool:
        """Return whether a node can store two snapshots of a group, besides the replicas that it is yet to receive."""
        needed = 2 * (self._incoming_bytes[node] + self.cluster.sizes.get(group, 0)) + MIN_FREE_BYTES
        free = self._nodes[node].free_bytes
        return free is None or free >= needed

    def _lacks_quorum(self, group: GroupId, placement: Placement) -> bool:
        """Return whether half of a group's nodes are down, or no replica is left to lead and to be copied.

        A former member does not report, and may be running. A faulty replica may still vote, as a leader proves.
        """
        down = sum(node in self._nodes and not self.cluster.is_up(node) for node in placement.nodes)
        missing = down + sum((group, node) in self.cluster.faults for node in placement.nodes)
        without_vote = down if group in self.cluster.led else missing
        return 2 * without_vote >= len(placement.nodes) or missing == len(placement.nodes)


def _choose_leaders(layout: _Layout, balanced: Sequence[str]) -> dict[GroupId, NodeId]:
    """Return every group's preferred leader, evenly spread for the state machines in `balanced`."""
    cluster = layout.cluster
    alive = {node.id for node in cluster.nodes.values() if node.health is not NodeHealth.DEAD}
    candidates = {}
    for group, wanted in layout.wanted.items():
        # Raft moves leadership to a voter with the highest priority, whichever node the placer prefers.
        priorities = {
            node: cluster.nodes[node].priority for node in wanted if not cluster.is_lost(group, node)
        }
        highest = max(priorities.values(), default=0)
        candidates[group] = sorted([node for node in priorities if priorities[node] == highest] or wanted)
    leaders = {
        group: placement.leader
        for group, placement in layout.placements.items()
        if placement.leader in candidates[group]
    }
    load = _Load()
    for group, leader in leaders.items():
        load.move(layout.machines[group], group, None, leader)
    for group, machine in layout.machines.items():
        if group not in leaders:
            _, leaders[group] = min((load.of(machine, node), node) for node in candidates[group])
            load.move(machine, group, None, leaders[group])
    for machine in balanced:
        while path := _augmenting_path(load, machine, sorted(alive), candidates):
            for group, leader in path:
                load.move(machine, group, leaders[group], leader)
                leaders[group] = leader
    return leaders


def _augmenting_path(
    load: _Load, machine: str, nodes: Sequence[NodeId], candidates: Mapping[GroupId, Sequence[NodeId]]
) -> list[tuple[GroupId, NodeId]]:
    """Return a chain of leader changes from a busy node to an idle node, which need not share a group."""
    visited: set[NodeId] = set()
    for source in sorted(nodes, key=lambda node: load.of(machine, node), reverse=True):
        queue: deque[tuple[NodeId, list[tuple[GroupId, NodeId]]]] = deque([(source, [])])
        while queue:
            node, path = queue.popleft()
            if node in visited:
                continue
            visited.add(node)
            if load.improves(machine, source, node):
                return path
            for group in sorted(load.groups[machine, node]):
                queue += (
                    (other, [*path, (group, other)]) for other in candidates[group] if other not in visited
                )
    return []
