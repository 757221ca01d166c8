"""Scripted faults that wait for steps of a move, because random faults almost never hit these moments.

A scenario needs five voters and a group with three replicas, and gives up if a step takes too long.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from jepsen_like.faults import AnyFault, DiskSlow, Drift, Kill, MoveScenario, Partition, Skipped, Stop
from jepsen_like.sim.machines.kv_v1 import Store
from jepsen_like.sim.node.clients.callers import Caller, run_client_process
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.nemesis.placement_actions import PlacementOperator
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.message import Heartbeat
from raftlog.core.placement import Placement
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.machine.call_errors import CallError
from raftlog.shards.extension import Shards


class Scenario:
    """One run of a `MoveScenario` on the first placed group."""

    def __init__(
        self,
        world: World,
        operator: PlacementOperator,
        active_faults: ActiveFaults,
        inject: Callable[[AnyFault], int],
    ) -> None:
        """Prepare a scenario. `inject` injects a fault now, and returns its serial number."""
        if not world.listed.placements or world.plan.voters != 5 or len(world.hosts) != 5:
            raise Skipped("a scenario needs a placed group and five voters")
        self._world = world
        self._operator = operator
        self._active_faults = active_faults
        self._inject = inject
        self._group = min(world.listed.placements)
        self._timeout = world.plan.settings.election_timeout
        self._faults: list[int] = []

    def start(self, fault: MoveScenario, serial: int) -> str:
        loop = self._world.loop
        self._drained = self._operator.drains[serial] = set()
        self.task = loop.create_task(self._run(fault), name="scenario", context=loop.context_of("operator"))
        self._active_faults.add(serial, fault.span, self._cancel)
        return fault.how

    def _cancel(self) -> None:
        self.task.cancel()

    async def _run(self, fault: MoveScenario) -> None:
        script = {
            "stale-peer": self._stale_peer,
            "slow-deletion": self._slow_deletion,
            "deposed-leader": self._deposed_leader,
            "rolling-restart": self._rolling_restart,
            "outage": self._outage,
            "old-directory": self._old_directory,
            "stale-list": self._stale_list,
            "no-room": self._no_room,
        }[fault.how]
        try:
            with suppress(Skipped):
                # Keep the group away from n1, the preferred leader of group 0, so that the placer is not disturbed.
                first, *others, spare = self._world.hosts
                await self._move_to(others)
                await self._until(lambda: self._world.leader() is first and self._leader in others)
                leader, follower, other = sorted(others, key=lambda host: host is not self._leader)
                await script(leader, follower, other, spare)
                self._world.effects.count(f"scenario-{fault.how}")
        except Exception as problem:  # noqa: BLE001 - no other task waits for this task
            self._world.fail_run(problem)
        finally:
            self._drained.clear()
            self._heal()

    # -- the scripts

    async def _stale_peer(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Move a replica away and back while a peer is isolated. The two nodes were a majority of the group."""
        rest = [self._world.hosts[0], other, spare]
        self._partition([leader], [follower, *rest])
        await self._move_to([leader, other, spare])
        await self._until(lambda: follower.core_of(self._group) is None)
        self._partition([follower], [other, spare])
        self._drain_all_except([leader, follower, other])
        await self._until(lambda: follower.core_of(self._group) is not None)
        if (replicas := self._world.groups[self._group].replicas) is not None:
            for old in replicas.old_frames[follower.id]:
                if old[0] == leader.id and isinstance(old[2], Heartbeat):
                    self._world.deliver(old)
        isolation = self._faults[0]
        self._partition([leader, follower], rest)
        self._active_faults.end(isolation)
        await asyncio.sleep((MAX_VOTE_SPAN + 5 * self._timeout) / 1e6)

    async def _slow_deletion(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Move a replica away and back faster than its node can delete the replica."""
        slow = DiskSlow(at=0, node=follower.name, latency=self._timeout * 2 // 3, span=self._world.plan.span)
        self._faults.append(self._inject(slow))
        await self._move_to([leader, other, spare])
        self._drain_all_except([leader, follower, other])
        await self._until(lambda: follower.id in self._placement.wanted)

    async def _deposed_leader(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Cancel a move that a deposed leader knows nothing of. A slow clock keeps that leader from stepping down."""
        world = self._world
        self._faults.append(self._inject(Drift(at=0, node=leader.name, ppm=-950_000, span=world.plan.span)))
        self._partition([leader, spare], [follower, other])
        self._partition([leader], [spare])
        await self._until(lambda: self._leader in (follower, other))
        # The deposed leader must not begin the move itself.
        self._partition([leader], world.hosts[:1])
        isolation = self._faults[-1]
        self._drain_all_except([leader, other, spare])
        await self._until(lambda: spare.id in world.groups[self._group].membership.ids)
        self._partition([follower], [other])
        self._drain_all_except([leader, follower, other])
        await self._until(lambda: spare.id not in self._placement.wanted)
        self._active_faults.end(isolation)
        await asyncio.sleep(8 * self._timeout / 1e6)

    async def _stale_list(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Give the leadership to a node whose group list has missed a whole move. That node must not undo the move."""
        self._partition([other], self._world.hosts[:1])
        await self._move_to([leader, other, spare])
        if (current := self._leader) is not None and current.node is not None:
            current.node.transfer_leadership(other.id, self._group)
        await self._until(lambda: self._leader is other)
        await asyncio.sleep(3 * self._timeout / 1e6)

    async def _no_room(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Drain a node while the only possible target is low on space."""
        self._drain_all_except([leader, other, spare])
        await asyncio.sleep(4 * self._timeout / 1e6)

    async def _rolling_restart(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Restart the group's nodes one by one, each for less than the repair delay."""
        epoch, down = await self._undrain(), self._world.listed.policy.repair_after // 3
        for host in (leader, follower, other):
            self._inject(Stop(at=0, nodes=(host.name,), down=down))
            await asyncio.sleep(down / 1e6)
            await self._until(lambda: all(peer.node and peer.node.serving for peer in self._world.hosts))
            self._check_unmoved(epoch, "a rolling restart")

    async def _outage(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Kill two nodes for longer than the repair delay. Each has a replica of a group that keeps its quorum."""
        world = self._world
        epoch, down = await self._undrain(), world.listed.policy.repair_after + 5 * self._timeout
        inside = next(host for host in world.hosts[1:] if host.id in self._placement.nodes)
        outside = next(host for host in world.hosts[1:] if host.id not in self._placement.nodes)
        self._inject(Kill(at=0, nodes=(inside.name, outside.name), down=down))
        await asyncio.sleep(down / 1e6)
        self._check_unmoved(epoch, "an outage of two of five nodes")

    async def _old_directory(self, leader: Host, follower: Host, other: Host, spare: Host) -> None:
        """Move the replica away that an idle client has last used. The client's next call must not wait."""
        world = self._world

        async def use(caller: Caller) -> None:
            caller = caller.for_group(world.groups[self._group], by_name=True)
            with suppress(CallError):
                await caller.call(Store.tell)
            await self._move_to([follower, other, spare])
            await self._until(lambda: leader.core_of(self._group) is None and self._leader is not None)
            try:
                await caller.call(Store.tell)
            except CallError as error:
                raise Violation("client", f"a client with an old directory is not served: {error}") from None

        await run_client_process(
            world, "operator", [leader.client_address], use, deadline=self._timeout / 1e6
        )

    # -- steps

    @property
    def _placement(self) -> Placement:
        if (placement := self._world.listed.placement_of(self._group)) is None:
            raise Skipped("the group was removed")
        return placement

    @property
    def _leader(self) -> Host | None:
        return self._world.leader(self._group)

    async def _until(self, holds: Callable[[], bool]) -> None:
        if not await self._world.wait_until(self._world.plan.span, holds):
            raise Skipped("a step takes too long")

    def _drain_all_except(self, hosts: Iterable[Host]) -> None:
        self._drained.clear()
        self._drained.update({host.id for host in self._world.hosts} - {host.id for host in hosts})

    async def _move_to(self, hosts: Iterable[Host]) -> None:
        self._drain_all_except(hosts)
        await self._until(
            lambda: not self._placement.is_moving and self._drained.isdisjoint(self._placement.nodes)
        )

    async def _undrain(self) -> int:
        """End all drains, wait until no move is running or planned, and return the group's epoch."""

        def is_settled() -> bool:
            listed, leader = self._world.listed, self._world.leader()
            status = leader.node.extension(Shards).placer.status if leader and leader.node else None
            if status is None or listed.policy.draining:
                return False
            return status.is_settled and status.list_changes == listed.changes

        self._drained.clear()
        await self._until(is_settled)
        return self._placement.epoch

    def _check_unmoved(self, epoch: int, cause: str) -> None:
        if self._placement.epoch != epoch:
            raise Violation("G9", f"{cause} moves group {self._group}: {self._placement}")

    def _partition(self, *sides: Iterable[Host]) -> None:
        names = tuple(tuple(host.name for host in side) for side in sides)
        self._faults.append(self._inject(Partition(at=0, sides=names, span=self._world.plan.span)))

    def _heal(self) -> None:
        for serial in self._faults:
            self._active_faults.end(serial)
