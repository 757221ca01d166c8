"""An operator who deploys a release until it is in force, and the power failure that waits for a step of the switch.

The operator never accepts a changed result. If a message says to start a node with the previous release, the operator
does that, and deploys again once the node is ready.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import NamedTuple

from jepsen_like.faults import Crash, Deploy, Skipped
from jepsen_like.sim.machines.library import FIRST_VERSION, with_library
from jepsen_like.sim.node.clients.journals.journal_history import serving_groups
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.hosts import HostFaults, stop_gracefully
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.core.deployment import Stage
from raftlog.core.ids import Micros
from raftlog.deploy.deployer import Deployer, deployer_of

_EDIT, _NEXT_VERSION = 1, 2
"""The bits of a class's index in a combined plan."""
_POLL: Micros = 50_000
_STEP_POLL: Micros = 1_000
_READING_TIME: Micros = 500_000
"""How long a message stands before the operator follows it. Another node's crossing may end it."""
_RETURN_TIME: Micros = 4_000_000
"""How long the operator waits before following a message again. A restarted node may not lead at once."""
_EDIT_SECONDS = 0.5
"""How long a release runs commands before the operator goes back."""
_SYNC_SECONDS = 0.6
"""The time within which a node syncs its own records."""
_PATIENCE: Micros = 30_000_000
"""How long a switch may take after the faults. That includes a crossing that times out, and its repetition."""
_REMEDY = re.compile(r"(bring [^.]* back, or )?start (\S+) with the previous release")


class _Release(NamedTuple):
    """What the operator installs: the library, and the bits `mask` of the class's index."""

    mask: int
    bits: int
    library: str

    def class_index_on(self, host: Host) -> int:
        return host.class_index & ~self.mask | self.bits

    def with_version_of(self, class_index: int) -> _Release:
        return self._replace(mask=self.mask | _NEXT_VERSION, bits=self.bits | class_index & _NEXT_VERSION)

    def is_on(self, host: Host) -> bool:
        return (host.class_index, host.library) == (self.class_index_on(host), self.library)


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
        return "of a release"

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
        library = "" if fault.accepts else await self._wait_until_protected(fault)
        for host in world.targets(fault.nodes):
            host.has_old_code = False
        if fault.power_fails:
            self._watch_steps(fault)
        if fault.accepts:
            version = _Release(_NEXT_VERSION, _NEXT_VERSION, FIRST_VERSION)
            await self._roll_out(fault, version, version._replace(bits=0), accepts=True)
            library = await self._wait_until_protected(fault)
        edit = _EDIT if fault.edits else 0
        old, new = _Release(edit, 0, FIRST_VERSION), _Release(edit, edit, library or FIRST_VERSION)
        await self._roll_out(fault, new, old)
        world.trace.count("event/code-switched")
        if library:
            world.trace.count("event/environment-switched")
        if fault.goes_back:
            await asyncio.sleep(_EDIT_SECONDS)
            await self._roll_out(fault, old, new)
            world.trace.count("event/code-rolled-back")

    async def _roll_out(
        self, fault: Deploy, release: _Release, previous: _Release, *, accepts: bool = False
    ) -> None:
        """Restart the nodes until all groups have switched. An upgrade of the classes may undo some restarts."""
        world = self._world
        order = world.random_for(f"deployment {release}").sample(world.hosts, len(world.hosts))
        # The hosts that have gone back, each with what it runs meanwhile and afterwards.
        returned: dict[Host, tuple[_Release, _Release]] = {}
        shown, read_at = self._request(), world.loop.micros + _READING_TIME
        while returned or not (
            all(map(release.is_on, order)) and self._is_in_force(release) and self._all_have_state()
        ):
            async with asyncio.TaskGroup() as restarts:
                for host in order:
                    if host in returned:
                        if self._has_done_its_part(host):
                            wanted, read_at = returned.pop(host)[1], world.loop.micros + _RETURN_TIME
                        elif (wanted := returned[host][0]).is_on(host):
                            continue
                        restarts.create_task(self._install(host, wanted, fault.down, is_clean=True))
                    elif not release.is_on(host):
                        restarts.create_task(
                            self._install(host, release, fault.down, is_clean=fault.stops_cleanly)
                        )
                    else:
                        continue
                    await asyncio.sleep(fault.gap / 1e6)
            for host, deployer in list(self._deployers()):
                if deployer.standby is not None and deployer.standby.has_differed:
                    world.trace.count("event/inexact-helper-differs")
                if accepts and deployer.stage is Stage.FAILED:
                    world.trace.count("event/replay-accepted")
                    host.new_context().run(deployer.accept)
            if (request := self._request()) != shown:
                shown, read_at = request, max(read_at, world.loop.micros + _READING_TIME)
            is_read = world.loop.micros >= read_at
            if request is not None and is_read and request[0] not in returned and not accepts:
                world.trace.count("event/previous-release-returned")
                named, group = request
                # The previous release also lacks a concurrent upgrade of the classes, and may lack nothing else.
                in_force = group.machines.classes.index(group.class_in_force)
                returned[named] = (
                    (release if _has_switched(group, release) else previous).with_version_of(in_force),
                    release.with_version_of(named.class_index),
                )
                await self._install(named, returned[named][0], fault.down, is_clean=True)
            await asyncio.sleep(_POLL / 1e6)
        for host in world.hosts:
            host.has_old_code = True

    async def _wait_until_protected(self, fault: Deploy) -> str:
        """Wait until all logs name what the release changes. Until then, the release would change the past.

        Return the library to install, or "". A member that cannot start keeps the logs from naming any library.
        """
        world = self._world
        while not all(group.named_codes() for group in world.live_groups):  # noqa: ASYNC110 - no event
            await asyncio.sleep(_POLL / 1e6)
        if fault.library and world.plan.last_release:
            while not self._is_environment_known():
                if any(host.lost_reason and host.context.is_member(host.id) for host in world.hosts):
                    return ""
                await asyncio.sleep(_POLL / 1e6)
            await asyncio.sleep(_SYNC_SECONDS)
        return fault.library

    def _is_environment_known(self) -> bool:
        """Return whether the status of every member names the environment, after an upgrade of raftlog."""
        members = [host for host in self._world.hosts if host.context.is_member(host.id)]
        known = [each.deployment for host, each in self._deployers() if host in members]
        return all(host.node for host in members) and all(
            each is not None and (each.code.environment is not None or not each.code.id) for each in known
        )

    def _has_done_its_part(self, host: Host) -> bool:
        """Return whether a host that went back is ready. A removed host never is, but a placed group may need it."""
        if host.context.is_member(host.id):
            return host.node is not None and not host.node.why_not_ready()
        return (request := self._request()) is None or request[0] is not host

    def _request(self) -> tuple[Host, SimGroup] | None:
        """Return the host that a group's message asks to start with the previous release, unless waiting helps too."""
        hosts = {host.node_name: host for host in self._world.hosts}
        for node in filter(None, (host.node for host in self._world.hosts)):
            for group in node.groups():
                remedy = _REMEDY.search(deployer_of(node.replica(group)).problem)
                if remedy and not remedy[1] and remedy[2] in hosts:
                    return hosts[remedy[2]], self._world.groups[group]
        return None

    async def _install(self, host: Host, release: _Release, down: Micros, *, is_clean: bool) -> None:
        world, was_running = self._world, host.is_running
        if is_clean:
            states = (
                [] if (node := host.node) is None else [node.replica(group).state for group in node.groups()]
            )
            await stop_gracefully(host)
            if any(state.evidence(0).is_complete for state in states):
                world.trace.count("event/last-snapshot")
        if host.is_running:
            host.kill()
        host.class_index, host.library = release.class_index_on(host), release.library
        world.trace.note(
            "net", "note", f"deploys: {host.name} to class {host.class_index}, library {host.library}"
        )
        if was_running:
            world.call_later(down, host.start)

    def _is_in_force(self, release: _Release) -> bool:
        world = self._world
        return any(serving_groups(world)) and all(
            _has_switched(group, release) for group in world.live_groups
        )

    def _all_have_state(self) -> bool:
        """Return whether some member runs the code in force, and all that have it. Only one may have the state."""
        return not any(
            deployer.standby is not None
            and (deployer.is_in_force or deployer.is_unserved)
            and host.context.is_member(host.id)
            for host, deployer in self._deployers()
        )

    def _deployers(self) -> Iterator[tuple[Host, Deployer]]:
        for host in self._world.hosts:
            if (node := host.node) is not None:
                yield from ((host, deployer_of(node.replica(group))) for group in node.groups())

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


def _has_switched(group: SimGroup, release: _Release) -> bool:
    classes = group.machines.classes
    wanted = [make for index, make in enumerate(classes) if index & release.mask == release.bits] or classes
    codes = [with_library(group.machines.code_of(make), release.library) for make in wanted]
    return any(code.may_run(in_force) for in_force in group.named_codes()[-1:] for code in codes)


def _has_reached(deployer: Deployer, fault: Deploy) -> bool:
    standby = deployer.standby
    match fault.power_fails:
        case "marked":
            return standby is not None and standby.crossing is not None
        case "crossed":
            return standby is not None and standby.crossed is not None
        case _:
            return deployer.deployment is not None and deployer.deployment.number > 1
