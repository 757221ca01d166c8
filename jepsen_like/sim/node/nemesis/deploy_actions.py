"""An operator who deploys an edit until it is in force, and the power failure that waits for a step of the switch."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from jepsen_like.faults import ChangeClass, Crash, Deploy, Skipped
from jepsen_like.sim.node.clients.journal_history import serving_groups
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.hosts import HostFaults
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.deployment import Stage
from raftlog.core.ids import Micros
from raftlog.node.deploying.deployer import Deployer

_EDIT, _NEXT_VERSION = 1, 2
"""The bits of a class's index in a combined plan."""
_POLL: Micros = 50_000
_STEP_POLL: Micros = 1_000
_EDIT_SECONDS = 0.5
"""How long an edit runs commands before the operator goes back."""
_PATIENCE: Micros = 30_000_000
"""How long a switch may take after the faults. That includes a crossing that times out, and its repetition."""


class DeployOperator:
    """Runs the `Deploy` of a combined plan."""

    def __init__(self, world: World, hosts: HostFaults) -> None:
        self._world = world
        self._hosts = hosts
        self._task: asyncio.Task[None] | None = None

    def start(self, fault: Deploy) -> str:
        if self._task is not None or not self._world.plan.is_combined:
            raise Skipped("only a combined plan can have a deployment, and only one")
        self._task = self._world.loop.create_task(self._deploy(fault))
        return "of an edit"

    async def finish(self) -> None:
        """Wait until the deployment has ended (U4)."""
        if self._task is None:
            return
        try:
            async with asyncio.timeout(_PATIENCE / 1e6):
                await self._task
        except TimeoutError:
            waiting = [f"{host.name}: {each.status}" for host, each in self._deployers() if each.standby]
            raise Violation("U4", f"the deployment does not end: {'; '.join(waiting)}") from None

    async def _deploy(self, fault: Deploy) -> None:
        world = self._world
        for host in world.hosts:
            host.helper_latency = fault.helper_latency
        for host in world.targets(fault.nodes):
            host.has_old_code = False
        if fault.power_fails:
            self._watch_steps(fault)
        if fault.accepts:
            await self._roll_out(fault, _NEXT_VERSION)
        await self._roll_out(fault, _EDIT)
        world.trace.count("event/code-switched")
        if fault.goes_back:
            await asyncio.sleep(_EDIT_SECONDS)
            await self._roll_out(fault, _EDIT, is_set=False)
            world.trace.count("event/code-rolled-back")

    async def _roll_out(self, fault: Deploy, bit: int, *, is_set: bool = True) -> None:
        """Restart the nodes until all groups have switched. An upgrade of the classes may undo some restarts."""
        world = self._world
        order = world.random_for(f"deployment {is_set}").sample(world.hosts, len(world.hosts))
        while not self._is_in_force(bit, is_set=is_set):
            for host in order:
                if bool(host.class_index & bit) != is_set:
                    self._restart(host, host.class_index ^ bit, fault.down)
                    await asyncio.sleep(fault.gap / 1e6)
            # A node rejects a replay with the new code that it cannot verify, and asks for the old code.
            for host, deployer in list(self._deployers()):
                if deployer.stage is not Stage.FAILED or host.has_old_code:
                    continue
                if fault.accepts:
                    world.trace.count("event/replay-accepted")
                    host.new_context().run(deployer.accept)
                else:
                    world.trace.count("event/old-code-returned")
                    host.has_old_code = True
                    host.kill()
                    host.start()
            await asyncio.sleep(_POLL / 1e6)
        for host in world.hosts:
            host.has_old_code = True

    def _restart(self, host: Host, class_index: int, down: Micros) -> None:
        with suppress(Skipped):
            text = self._hosts.change_class(ChangeClass(at=0, node=host.name, down=down, to=class_index))
            self._world.trace.note("net", "note", f"deploys: {text}")

    def _is_in_force(self, bit: int, *, is_set: bool) -> bool:
        def has_switched(group: SimGroup) -> bool:
            classes = group.machines.classes
            wanted = [make for index, make in enumerate(classes) if bool(index & bit) == is_set] or classes
            in_force = group.named_codes()[-1:]
            return any(group.machines.code_of(make).may_run(code) for code in in_force for make in wanted)

        return any(serving_groups(self._world)) and all(map(has_switched, self._world.live_groups))

    def _deployers(self) -> Iterator[tuple[Host, Deployer]]:
        for host in self._world.hosts:
            if (node := host.node) is not None:
                yield from ((host, node.replica(group).deployer) for group in node.groups())

    def _watch_steps(self, fault: Deploy) -> None:
        world = self._world
        host = next((host for host, each in self._deployers() if _has_reached(each, fault)), None)
        if host is not None:
            others = tuple(name for name in world.plan.names if name != host.name)
            victims = {"node": (host.name,), "others": others, "all": world.plan.names}[fault.victims]
            with suppress(Skipped):
                text = self._hosts.end_processes(Crash(at=0, nodes=victims, down=fault.down))
                world.trace.note(
                    "net", "note", f"the power fails at {text}, when {host.name} has {fault.power_fails}"
                )
                world.effects.count(f"power-fails-when-{fault.power_fails}")
        elif self._task is not None and not self._task.done():
            world.call_later(_STEP_POLL, lambda: self._watch_steps(fault))


def _has_reached(deployer: Deployer, fault: Deploy) -> bool:
    standby = deployer.standby
    match fault.power_fails:
        case "marked":
            return standby is not None and standby.crossing is not None
        case "crossed":
            return standby is not None and standby.crossed is not None
        case _:
            return deployer.deployment is not None and deployer.deployment.number > 1
