"""A simulated operator who drains nodes, pauses and steers moves, and changes the number of replicas."""

from contextlib import suppress
from functools import partial
from random import Random

from jepsen_like.faults import Drain, PauseMoves, SetReplicas, Skipped, SteerMoves
from jepsen_like.sim.node.hosts.observed_node import ObservedNode
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.placement.decisions import wanted_layout
from jepsen_like.sim.node.world import World
from raftlog.core.ids import Micros, NodeId
from raftlog.core.placement import PlacementChange
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.machine.call_errors import CallError
from raftlog.shards.extension import Shards

_POLL: Micros = 100_000


class PlacementOperator:
    """Sends requests to the leader of group 0 until the cluster has the policy that the active faults ask for."""

    def __init__(self, world: World, active_faults: ActiveFaults) -> None:
        self._world = world
        self._active_faults = active_faults
        self.drains: dict[int, set[NodeId]] = {}
        """The nodes that each active fault drains, by serial number."""
        self._pauses: set[int] = set()
        self._steering: dict[int, int] = {}
        """The limit of moves per minute of each active `SteerMoves`, by serial number."""
        self._random = Random(f"{world.plan.seed}/steering")
        self._replicas: dict[str, int] = {}
        """The numbers of replicas that are yet to be set, by state machine."""
        self._busy: ObservedNode | None = None
        """The node that has yet to answer the last request."""

    def inject(self, fault: Drain | PauseMoves | SteerMoves | SetReplicas, serial: int) -> str:
        if self._world.plan.placement is None:
            raise Skipped("the run has no placement")
        match fault:
            case Drain():
                host = self._world.target(fault.node)
                # An empty node has nothing to move, so drain the next node that has a replica.
                hosts, layout = self._world.hosts, wanted_layout(self._world.listed).values()
                rotated = (*hosts[host.number - 1 :], *hosts)
                host = next((other for other in rotated if any(other.id in nodes for nodes in layout)), host)
                self.drains[serial] = {host.id}
                self._active_faults.add(serial, fault.span, self.drains[serial].clear)
                return host.name
            case PauseMoves():
                self._pauses.add(serial)
                self._active_faults.add(serial, fault.span, partial(self._pauses.remove, serial))
                return "of all groups"
            case SteerMoves():
                self._steering[serial] = fault.moves_per_minute
                self._active_faults.add(serial, fault.span, partial(self._steering.__delitem__, serial))
                return "of all groups"
            case SetReplicas():
                if not self._world.listed.groups_of(fault.name):
                    raise Skipped(f"there is no state machine {fault.name}")
                self._replicas[fault.name] = fault.replicas
                return f"of {fault.name} to {fault.replicas}"

    def cancel(self) -> None:
        """Stop changing the number of replicas. Drains and pauses end with their faults."""
        self._replicas.clear()

    def poll(self) -> None:
        """Send the next request if one is needed, and schedule the next poll."""
        world = self._world
        world.call_later(_POLL, self.poll)
        host = world.leader()
        if (
            host is None
            or (node := host.node) is None
            or node is self._busy
            or world.loop.is_paused(host.name)
        ):
            return
        if (change := self._next_change()) is not None:
            self._busy = node
            host.run_in_background(partial(self._request, node, change))

    def _next_change(self) -> PlacementChange | None:
        world, listed = self._world, self._world.listed
        if world.plan.placement is None or (listed.cluster is None and not self._replicas):
            return None
        policy, members = listed.policy, world.first.membership.ids
        spare = len(members) - max((placed.replicas for placed in listed.placements.values()), default=1)
        asked = dict.fromkeys(
            node for nodes in self.drains.values() for node in sorted(nodes) if node in members
        )
        draining = set(list(asked)[: max(spare, 0)])
        paused, repair_after = bool(self._pauses), world.plan.placement.repair_after
        if (policy.paused, policy.repair_after, {*policy.draining}) != (paused, repair_after, draining):
            return PlacementChange(
                paused=paused,
                repair_after=repair_after,
                drain=tuple(sorted(draining)),
                undrain=tuple(node for node in policy.draining if node not in draining),
            )
        for group in listed.groups:
            replicas = self._replicas.get(group.machine_name, 0)
            differs = replicas not in (0, group.placement and group.placement.replicas)
            if differs and world.claim_replicas(group.machine_name, replicas):
                return PlacementChange(machine=group.machine_name, replicas=replicas)
        return self._next_steering()

    def _next_steering(self) -> PlacementChange | None:
        """Return the next manual change. Only unpinned groups are steered, so that a new pin marks such a change."""
        listed, random = self._world.listed, self._random
        if (limit := max(self._steering.values(), default=0)) != listed.policy.moves_per_minute:
            return PlacementChange(moves_per_minute=limit)
        for group, placement in listed.placements.items():
            name = listed.name_of(group)
            if placement.pinned:
                if not self._steering or random.random() < 0.03:
                    return PlacementChange(unpin=name)
            elif self._steering and random.random() < 0.2:
                if placement.is_moving:
                    return PlacementChange(cancel=name)
                source, target = (
                    random.choice(placement.wanted),
                    random.choice(self._world.first.membership.ids),
                )
                return PlacementChange(move=name, source=source, target=target)
        return None

    async def _request(self, node: ObservedNode, change: PlacementChange) -> None:
        node.group_requests += 1
        with suppress(CallError, MachineNotChanged):
            await node.extension(Shards).placer.change(change)
        node.group_requests -= 1
        if self._busy is node:
            self._busy = None
