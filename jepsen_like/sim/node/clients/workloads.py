"""The built-in workload of a plan, which runs a separate workload and history for each group."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import cast

import msgspec

from jepsen_like.faults import AddGroup
from jepsen_like.sim.machines.registry import CLASSES
from jepsen_like.sim.node.clients.callers import Caller, GroupWorkload
from jepsen_like.sim.node.clients.producers import Producers
from jepsen_like.sim.node.clients.registers import Registers
from jepsen_like.sim.node.clients.transactions import Transactions
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import MachineName, Plan, Workload
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.state_machine import StateMachine

_WORKLOADS: Mapping[MachineName, Callable[[Workload, Random | None], GroupWorkload]] = {
    "key-value": Registers,
    "sql": Transactions,
    "topics": Producers,
}
_EXTRA_GROUP_RATE = 0.4
"""The call rate for each additional group, relative to the rate for group 0."""
_PLACED_RATE = 3.0
"""The call rate for all shards of a placed state machine together, relative to the rate for group 0."""
_GROUP_POLL_SECONDS = 0.1
"""Seconds between checks for new groups. Clients usually call a new group before all nodes have it."""


class Workloads:
    """The `ClientWorkload` in which each client calls all groups concurrently through one `Client`."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.machine: Callable[[], StateMachine] = CLASSES[plan.machine][0]
        self.later: Sequence[Callable[[], StateMachine]] = CLASSES[plan.machine][1:]
        self._levels = plan.random("node/levels") if plan.leases_hold else None
        self._groups = {META_GROUP: _WORKLOADS[plan.machine](plan.workload, self._levels)}
        self._added = Counter(fault.machine for fault in plan.faults if isinstance(fault, AddGroup))
        if "topics" in self._added:
            Producers.prepare()

    async def run_client(self, caller: Caller, until: float) -> None:
        if not self._added:
            await self._groups[META_GROUP].run_client(caller, until)
            return
        world, called = caller.world, set[GroupId]()
        async with asyncio.TaskGroup() as tasks:
            while not caller.is_over(until):
                for group in world.live_groups:
                    if group.id not in called:
                        called.add(group.id)
                        group.callers += 1
                        tasks.create_task(self._call_group(caller, group, until))
                await asyncio.sleep(_GROUP_POLL_SECONDS)

    async def _call_group(self, caller: Caller, group: SimGroup, until: float) -> None:
        with group.naming_violations():
            await self._workload(group).run_client(self._caller(caller, group), until)
        group.callers -= 1

    async def try_node(self, caller: Caller, calls: int) -> None:
        for group in self._served_groups(caller):
            with group.naming_violations():
                await self._workload(group).try_node(
                    self._caller(caller, group), calls if not group.id else 3
                )

    async def audit(self, caller: Caller) -> None:
        for group in self._served_groups(caller):
            with group.naming_violations():
                await self._workload(group).audit(self._caller(caller, group))

    def check_run(self, world: World) -> None:
        """Check the history of every group, including removed groups."""
        for id, workload in self._groups.items():
            with world.groups[id].naming_violations():
                workload.check_group(world, world.groups[id])

    def _served_groups(self, caller: Caller) -> Iterator[SimGroup]:
        """Yield the groups that the caller's node must serve. A learner awaiting promotion has only group 0."""
        host = caller.probed_host
        for group in caller.world.live_groups:
            if host is None or not group.id or host.id in group.membership.ids:
                yield group

    def _workload(self, group: SimGroup) -> GroupWorkload:
        if group.id not in self._groups:
            work = self._plan.workload
            assert group.listed is not None, "group 0 has a workload from the start"
            share = _EXTRA_GROUP_RATE if group.replicas is None else _PLACED_RATE / (group.listed.shards or 1)
            slower = msgspec.structs.replace(work, rate=work.rate * share)
            self._groups[group.id] = _WORKLOADS[_machine(group)](slower, self._levels)
        return self._groups[group.id]

    def _caller(self, caller: Caller, group: SimGroup) -> Caller:
        """Return a caller for a group, routing by class if no other group of the run has that class."""
        if group.listed is None:
            return caller
        is_alone = self._added[_machine(group)] == 1 and _machine(group) != self._plan.machine
        is_alone = is_alone and not group.listed.shards
        caller.world.trace.count(f"event/routed-by-{'class' if is_alone else 'name'}")
        return caller.for_group(group, by_name=not is_alone)


def _machine(group: SimGroup) -> MachineName:
    assert group.listed is not None, "group 0 is not listed; its state machine is in the plan"
    return cast(MachineName, group.listed.spec)
