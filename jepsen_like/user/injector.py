"""`Injector`: begins and ends faults in a simulation when the body of a test asks for them."""

import asyncio
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Self, TypeAlias

from jepsen_like import faults
from jepsen_like.faults import LEADER, AnyFault, ApplicationFault, FixtureFault
from jepsen_like.faults.text import short_fault_text
from jepsen_like.injection.call_names import CallNames
from jepsen_like.injection.chaos import ChaosSchedule
from jepsen_like.injection.inside_node import POLL_SECONDS, apply_limits, compact_events
from jepsen_like.injection.missed_faults import FaultWatch
from jepsen_like.injection.targets import may_cut_off, named_nodes
from jepsen_like.injection.time_advance import NodeTimes, Targets, TimeStandsStill, advance_time, reach_times
from jepsen_like.injection.timeline import Timeline
from jepsen_like.injection.traffic import ApplicationTraffic, Loss
from jepsen_like.sim.node.clients.callers import addresses
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.hosts import STOP_TIMEOUT
from jepsen_like.sim.node.nemesis.nemesis import Nemesis
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from jepsen_like.user.application_links import ApplicationLinks
from jepsen_like.user.user_workload import UserWorkload
from raftlog.admin.reports.redundancy import NoSuchNode, wait_for_verdict
from raftlog.core.deployment import Stage
from raftlog.core.ids import Micros
from raftlog.deploy.deployer import deployer_of
from raftlog.extend import Duration, to_seconds
from raftlog.machine.routing.naming import MachineFlag
from raftlog.server import load_machine

Work: TypeAlias = Callable[[], Coroutine[object, object, object]]

_TIMEOUT: Micros = 120_000_000
_RESPONSE_TIMEOUT: Micros = 10_000_000
_OUTAGES = faults.Kill | faults.Crash | faults.Stop


class SimulatedFault(str):
    """A fault of a simulated cluster. As a string, it has the names of its nodes.

    Most faults are in effect at once. Await the fault, or use `async with`, to wait for those that take virtual time:
    `stop`, `disk_full`, `wipe`, `damage`, `rolling_upgrade`, and the faults of sessions and subscribers.
    """

    _injector: Injector
    _faults: Sequence[FixtureFault]
    _undo: list[Callable[[], object]]
    _work: asyncio.Task[None] | None = None
    _loss: Loss | None = None
    _down: tuple[str, ...] = ()
    """The nodes that this fault keeps down."""

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the fault's nodes."""
        return tuple(self.split())

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        return str, (str(self),)  # a copy has only the names

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    def __enter__(self) -> Self:
        if self._work is not None and not self._work.done():
            raise TypeError("this fault takes virtual time to begin: use `async with`")
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._injector.end(self)
        if kind is None and self._loss is not None:
            self._loss.raise_if_missed()

    async def __aenter__(self) -> Self:
        try:
            await self._wait_for_steps()
        except asyncio.CancelledError:  # no `__aexit__` follows
            self._injector.end(self)
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self.__exit__(kind)
        if kind is None:
            await self._wait_for_steps()

    def end(self) -> Self:
        """End the fault, unless it has ended. Await the result to wait for a repair or an upgrade."""
        self._injector.end(self)
        return self

    async def wait(self, timeout: Duration = "30s") -> None:
        """Wait until a call is lost, if the fault is to lose one. Raises `FaultMissed` after `timeout`."""
        if self._loss is not None:
            await self._loss.wait(to_seconds(timeout))

    async def _wait_for_steps(self) -> None:
        if self._work is not None:
            await asyncio.wait([self._work])


class TestNemesis(Nemesis):
    """A nemesis that also injects faults when the test asks for them."""

    __test__ = False

    def begin_fault(self, fault: AnyFault) -> Callable[[], None]:
        """Inject a fault, and return the function that ends it, if it has a span."""
        return partial(self.active_faults.end, self._inject_step(fault))

    def resume(self, name: str) -> None:
        self._hosts.resume(self.world.host(name))

    async def wait_for_stops(self) -> None:
        await self._hosts.wait_for_stops()


class Injector:
    """The faults and the applications of one simulated test. A step that fails in the background fails the run."""

    def __init__(self, world: World, nemesis: TestNemesis, workload: UserWorkload) -> None:
        self._world = world
        self._nemesis = nemesis
        self._workload = workload
        self.timeline = Timeline(world.loop.time)
        self.applications: dict[str, ApplicationLinks] = {}
        self.watch = FaultWatch(lambda: CallNames([type(workload.code.machine())]))
        self._active: dict[int, SimulatedFault] = {}
        self._steps: list[asyncio.Task[None]] = []
        """The tasks that begin or end a fault."""
        self._watchers: list[asyncio.Task[None]] = []
        """The tasks that last as long as their fault."""
        self._destroying = asyncio.Lock()
        self._class_index = 0
        self._random = world.random_for("lost calls")

    def application(self, name: str) -> ApplicationLinks:
        if name not in self.applications:
            self._workload.applications.append(traffic := ApplicationTraffic(name, self.timeline))
            self.applications[name] = ApplicationLinks(self._world, traffic, self._workload.code.sharded_name)
        return self.applications[name]

    def inject(self, *given: FixtureFault) -> SimulatedFault:
        """Begin faults in which the leader is already named."""
        handle = SimulatedFault(" ".join(name for name in named_nodes(*given) if name != LEADER))
        handle._injector, handle._faults, handle._undo = self, given, []
        if given:
            self.timeline.note("; ".join(map(short_fault_text, given)))
        for fault in given:
            if (undo := self._begin(fault, handle)) is not None:
                handle._undo.append(undo)
                self._active[id(handle)] = handle
        return handle

    def inject_watched(self, fault: ApplicationFault) -> SimulatedFault:
        """Begin a test's own fault of an application, and watch whether it fires."""
        self.watch.check_possible(fault)
        handle, links = self.inject(fault), self.applications[fault.application]
        if handle._loss is not None:
            self.watch.add(fault, handle._loss.why_missed)
        else:
            self.watch.add(fault, lambda: "" if links.was_used else "the application has no client")
        return handle

    async def advance_time(self, by: Micros) -> None:
        """Advance log time and the wall clocks, and wait for the timers that become due."""
        world = self._world

        async def ask_nodes(targets: Targets) -> list[NodeTimes]:
            # Each request runs on its host, where it waits while the host is paused, and ends with the process.
            results: dict[str, NodeTimes] = {}

            async def ask(host: Host) -> None:
                results[host.name] = await reach_times(host.node, targets)

            nodes = {host: host.node for host in world.hosts if host.node is not None and host.is_running}
            for host in nodes:
                host.run_in_background(partial(ask, host))
            await world.wait_until(
                _RESPONSE_TIMEOUT,
                lambda: all(
                    host.name in results or host.node is not node or host.pause_faults
                    for host, node in nodes.items()
                ),
                1_000,
            )
            return list(results.values())

        async def move_wall_clocks(offset: Micros) -> None:
            world.advanced += offset
            for host in world.hosts:
                host.clock.skew_wall(offset)

        try:
            await advance_time(by, ask_nodes, move_wall_clocks)
        except TimeStandsStill as problem:
            raise Violation("test", str(problem)) from None

    def end(self, handle: SimulatedFault) -> None:
        if self._active.pop(id(handle), None) is not None:
            self.timeline.note(f"end of: {'; '.join(map(short_fault_text, handle._faults))}")
            for undo in handle._undo:
                undo()

    def heal(self) -> SimulatedFault:
        """End all faults except outages, including those of the plan. The result waits for all steps."""
        for handle in list(self._active.values()):
            if not isinstance(handle._faults[0], _OUTAGES):
                self.end(handle)
        for task in self._watchers:
            task.cancel()
        self._nemesis.active_faults.end_all()
        healed = self.inject()
        if steps := [task for task in self._steps if not task.done()]:
            self._then(healed, partial(asyncio.wait, steps))
        return healed

    async def finish(self) -> None:
        """End all faults before the recovery phase. Repairs and upgrades need the nodes that are down."""
        if (healed := self.heal())._work is not None:
            for host in self._world.hosts:
                host.start()
            await healed._wait_for_steps()

    async def close(self) -> None:
        while tasks := [task for task in (*self._watchers, *self._steps) if task.cancel()]:
            await asyncio.wait(tasks)

    def start_chaos(
        self, schedule: ChaosSchedule, inject: Callable[..., SimulatedFault]
    ) -> asyncio.Task[None]:
        """Return a task that injects the faults of a schedule until it is cancelled."""

        async def run() -> None:
            for step in schedule:
                if LEADER in named_nodes(*step.faults):
                    await self._until("a node leads", lambda: self._world.leader() is not None)
                fault = inject(*step.faults)
                try:
                    await fault._wait_for_steps()
                    await asyncio.sleep(step.seconds)
                finally:
                    self.end(fault)
                await fault._wait_for_steps()
                await asyncio.sleep(step.calm_seconds)

        return self._start_task(run, self._watchers)

    # -- single faults

    def _begin(self, fault: FixtureFault, handle: SimulatedFault) -> Callable[[], object] | None:
        """Inject one fault. Return the function that ends it, or None if the fault ends by itself."""
        if isinstance(fault, ApplicationFault):
            return self._begin_for_application(fault, handle)
        if isinstance(fault, _OUTAGES | faults.Wipe | faults.Damage):
            handle._down = handle.nodes
        hosts, then = self._world.targets(named_nodes(fault)), partial(self._then, handle)
        match fault:
            case faults.Kill() | faults.Crash():
                self._nemesis.inject(fault)
                return partial(self._start, hosts)
            case faults.Stop():
                self._nemesis.inject(fault)
                then(self._nemesis.wait_for_stops)
                return partial(then, partial(self._start_later, hosts))
            case faults.WallJump():
                self._nemesis.inject(fault)
                return partial(hosts[0].clock.skew_wall, -fault.by)
            case faults.Wipe() | faults.Damage():
                then(partial(self._destroy, hosts[0], fault))
                return partial(self._begin_repair, hosts[0], handle)
            case faults.RollingUpgrade():
                self._add_class(fault)
                then(partial(self._upgrade, hosts))
                return partial(then, partial(self._upgrade, self._world.hosts))
            case faults.CompactEvents():
                then(self._compact_events)
                return None
            case faults.DiskFull() | faults.RejectSubscribers():
                if isinstance(fault, faults.DiskFull):
                    handle._undo.append(self._nemesis.begin_fault(fault))
                then(partial(self._reach_limits, hosts[0]))
                handle._undo.append(
                    self._start_task(partial(self._keep_limits, hosts[0]), self._watchers).cancel
                )
                return partial(self._apply_limits, hosts[0])
            case _:
                return self._nemesis.begin_fault(fault)

    def _begin_for_application(
        self, fault: ApplicationFault, handle: SimulatedFault
    ) -> Callable[[], object] | None:
        links = self.applications[fault.application]
        match fault:
            case faults.CutOff():
                return links.cut_off()
            case faults.Delay():
                return links.delay(fault)
            case faults.ResetConnections():
                links.reset()
                return None
            case faults.ExpireSessions(during=""):
                links.traffic.sessions_to_expire()
                self._then(handle, partial(links.traffic.expire_sessions, links.unaffected_client))
                return None
            case _:
                loss = handle._loss = links.traffic.arm(fault, self._random)
                if isinstance(fault, faults.ExpireSessions):
                    _ = self._start_task(partial(_expire_after, loss, links), self._watchers)
                return partial(links.traffic.disarm, loss)

    def start(self, name: str) -> None:
        """Start a node, whatever outages it has."""
        for handle in self._active.values():
            handle._down = tuple(node for node in handle._down if node != name)
        self._world.host(name).start()
        self.timeline.note(f"start {name}")

    def _start(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            if not any(host.name in handle._down for handle in self._active.values()):
                host.start()

    async def _start_later(self, hosts: Sequence[Host]) -> None:
        self._start(hosts)

    def _is_cut_off(self, host: Host) -> bool:
        return any(may_cut_off(handle._faults, host.name) for handle in self._active.values())

    def _apply_limits(self, host: Host) -> bool:
        rejecting = faults.RejectSubscribers(at=0, node=host.name)
        rejects = any(rejecting in handle._faults for handle in self._active.values())
        return host.server is None or apply_limits(
            host.server, is_disk_full=bool(host.drive.full), rejects_subscribers=rejects
        )

    async def _reach_limits(self, host: Host) -> None:
        await self._world.wait_until(
            _TIMEOUT, lambda: self._apply_limits(host) or bool(host.drive.stalls), 1_000
        )

    async def _keep_limits(self, host: Host) -> None:
        """Bring each later process of a host to its limits too."""
        while True:
            await asyncio.sleep(POLL_SECONDS)
            self._apply_limits(host)

    async def _compact_events(self) -> None:
        committed = {group.id: len(group.checker.log) for group in self._world.live_groups}

        def has_applied(host: Host) -> bool:
            node = host.node
            return node is not None and all(
                node.applied(group) >= committed[group] for group in node.groups()
            )

        for host in self._world.hosts:
            await self._until(f"{host.name} runs and has caught up", partial(has_applied, host))
            assert host.server is not None, f"{host.name} has just been seen running"
            if problem := await compact_events(host.server):
                raise Violation("test", f"{host.name} keeps its events: {problem}")

    # -- repairs and upgrades

    async def _destroy(self, host: Host, fault: faults.Wipe | faults.Damage) -> None:
        async with self._destroying:
            if reason := await self._why_needed(host):
                raise Violation(
                    "test", f"the cluster could not recover without the disk of {host.name}: {reason}"
                )
            if isinstance(fault, faults.Wipe):
                self._wipe(host)
            else:
                self._nemesis.inject(fault)
                host.kill()

    def _wipe(self, host: Host) -> None:
        host.replace_disk()
        host.non_member = host.finds_cluster = True
        host.lost_reason = ""
        self._world.disk_budget.mark_repaired(host.name)
        self._world.disk_budget.claim(host.name)  # so that the plan's faults destroy no further disk

    def _begin_repair(self, host: Host, handle: SimulatedFault) -> None:
        earlier = handle._work
        self._then(handle, partial(self._repair, host))
        if self._is_cut_off(host):  # only `heal` waits for this repair
            handle._work = earlier

    async def _repair(self, host: Host) -> None:
        await self._start_until_ready(host)
        if host.lost_reason:
            self.timeline.note(f"{host.name} cannot repair its log, and is replaced")
            self._wipe(host)
            await self._start_until_ready(host)
        self._world.disk_budget.mark_repaired(host.name)

    def _add_class(self, fault: faults.RollingUpgrade) -> None:
        new = load_machine(MachineFlag.parse(fault.to).spec) if isinstance(fault.to, str) else fault.to
        if new.name != (name := self._workload.code.machine().name):
            raise ValueError(
                f"{new.__name__} replaces no state machine: its attribute `name` must be {name!r}"
            )
        if any(new.version < group.machines.active_version for group in self._workload.groups(self._world)):
            raise ValueError(
                f"the cluster cannot return to version {new.version} once all nodes had a later one"
            )
        self._class_index = self._workload.add_class(self._world, new)

    async def _upgrade(self, hosts: Sequence[Host]) -> None:
        for host in hosts:
            is_behind, host.class_index = host.class_index != self._class_index, self._class_index
            if is_behind and host.is_running:
                await self._why_needed(host)
                host.stop()
                with suppress(TimeoutError):
                    async with asyncio.timeout(STOP_TIMEOUT / 1e6):
                        await host.wait_stopped()
                host.kill()
                await self._start_until_ready(host)

    async def _why_needed(self, host: Host) -> str:
        """Wait for a while until a node may stop, and return why it may not, or ""."""
        world = self._world
        await self._until("a node leads", lambda: world.leader() is not None)
        try:
            verdict, _ = await wait_for_verdict(
                world.admin_client(), addresses(world.hosts), [host.name], wait=30
            )
        except NoSuchNode as error:
            return str(error)
        return "" if verdict.may_stop else str(verdict)

    async def _start_until_ready(self, host: Host) -> None:
        host.start()
        await self._until(
            f"{host.name} is ready",
            lambda: bool(
                host.lost_reason or _why_rejected(host) or (host.node and not host.node.why_not_ready())
            ),
        )
        if reason := _why_rejected(host):
            raise Violation("test", f"{host.name} rejects the class: {reason}")

    # -- tasks

    def _then(self, handle: SimulatedFault, work: Work) -> None:
        """Run `work` after the earlier steps of a fault."""
        earlier = handle._work

        async def run() -> None:
            if earlier is not None:
                await asyncio.wait([earlier])
            await work()

        handle._work = self._start_task(run, self._steps)

    def _start_task(self, work: Work, among: list[asyncio.Task[None]]) -> asyncio.Task[None]:
        async def run() -> None:
            try:
                await work()
            except Exception as problem:  # noqa: BLE001 - the test may never wait for this task
                self._world.fail_run(problem)

        among.append(task := self._world.loop.create_task(run(), name="fault"))
        return task

    async def _until(self, description: str, holds: Callable[[], bool]) -> None:
        if not await self._world.wait_until(_TIMEOUT, holds):
            raise Violation("test", f"timed out waiting until {description}: another fault may prevent that")


def _why_rejected(host: Host) -> str:
    """Return why the class of a host cannot take over one of its states, or ""."""
    deployers = (
        [] if (node := host.node) is None else [deployer_of(node.replica(group)) for group in node.groups()]
    )
    return next((deployer.problem for deployer in deployers if deployer.stage is Stage.FAILED), "")


async def _expire_after(loss: Loss, links: ApplicationLinks) -> None:
    await loss.struck.wait()
    await links.traffic.expire_sessions(links.unaffected_client)
    links.reset()  # the client repeats its command on a new connection
