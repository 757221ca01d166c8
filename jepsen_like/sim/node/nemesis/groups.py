"""An operator who adds and removes groups while faults are under way; `Nemesis` hands it such entries of a plan."""

from collections import deque
from contextlib import suppress
from functools import partial

from jepsen_like.sim.faults import AddGroup, RemoveGroup, Skipped
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.hosts.observed import ObservedNode
from jepsen_like.sim.node.world import World
from jepsen_like.sim.stores.classes import CLASSES
from jepsen_like.sim.verdict import Violation
from raftlog.core.ids import Micros
from raftlog.machine.calls import CallFailed, CallUnknown
from raftlog.machine.groups import MachineNotChanged

_RETRY: Micros = 300_000


class GroupChanges:
    """Asks the leader of group 0 again and again, without waiting for its answers: requests come twice, and late.

    Invariant: requests for one name are made in their order, each once the one before has had its effect.
    """

    def __init__(self, world: World) -> None:
        self._world = world
        self._waiting: dict[str, deque[AddGroup | RemoveGroup]] = {}

    def request(self, fault: AddGroup | RemoveGroup) -> str:
        """Begin to ask for it."""
        if self._world.files is None:
            raise Skipped("a user's run has one machine")
        waiting = self._waiting.setdefault(fault.name, deque())
        waiting.append(fault)
        if len(waiting) == 1:
            self._go_on(waiting)
        return fault.name

    def give_up(self) -> None:
        """Ask no more. What was asked for may still be committed."""
        for waiting in self._waiting.values():
            waiting.clear()

    def _go_on(self, waiting: deque[AddGroup | RemoveGroup]) -> None:
        world = self._world
        while waiting and self._is_listed(waiting[0].name) == isinstance(waiting[0], AddGroup):
            waiting.popleft()
        if not waiting:
            return
        world.later(_RETRY, partial(self._go_on, waiting))
        host, fault = world.leader(), waiting[0]
        if host is None or host.node is None or world.loop.is_paused(host.name):
            return
        if isinstance(fault, RemoveGroup) or not any(map(self._may_answer, self._named(fault.name))):
            host.run_aside(partial(self._ask, host, host.node, fault))

    def _is_listed(self, name: str) -> bool:
        return any(each.name == name for each in self._world.listed.groups)

    def _named(self, name: str) -> list[SimGroup]:
        return [each for each in self._world.groups.values() if each.listed and each.listed.name == name]

    def _may_answer(self, ended: SimGroup) -> bool:
        """Whether a call for its name could still reach it, or is meant for it: two histories would be mixed."""
        hosts = (host for host in self._world.hosts if not host.lost_reason)
        return ended.callers > 0 or any(ended.id in host.integrity.groups for host in hosts)

    async def _ask(self, host: Host, node: ObservedNode, fault: AddGroup | RemoveGroup) -> None:
        world = self._world
        node.group_requests += 1
        with suppress(CallFailed, CallUnknown, MachineNotChanged):
            if isinstance(fault, AddGroup):
                classes = CLASSES[fault.machine]
                is_reused = bool(self._named(fault.name))
                group = await node.machines.add(
                    fault.name, fault.machine, classes[min(host.code, len(classes) - 1)]
                )
                if is_reused:
                    world.trace.count("event/group-name-reused")
                holds = group in [each.id for each in self._named(fault.name)]
            else:
                group = await node.machines.remove(fault.name)
                world.list_applied(host.name, node.machines.listed)  # it may be killed before its turn ends
                holds = world.listed.has_ended(group)
            if not holds:
                world.fail_run(
                    Violation("G1", f"{host.name} has done {fault}, and the list is {world.listed}")
                )
        node.group_requests -= 1
