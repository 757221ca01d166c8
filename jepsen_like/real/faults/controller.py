"""`FaultController`: begins and ends faults on real processes when a test or `raftlog fault` asks for them."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from random import Random
from types import UnionType
from typing import TYPE_CHECKING

from msgspec.structs import replace

from jepsen_like import faults
from jepsen_like.faults import ApplicationFault, FixtureFault
from jepsen_like.faults.fixtures import is_random
from jepsen_like.faults.text import short_fault_text
from jepsen_like.injection.chaos import ChaosSchedule, ChaosStep
from jepsen_like.injection.targets import may_cut_off, named_nodes, resolved
from jepsen_like.injection.timeline import Timeline
from jepsen_like.injection.traffic import ApplicationTraffic, Loss
from jepsen_like.real.control import Begin
from jepsen_like.real.faults.nemesis import Undo, as_undo, begin_fault
from jepsen_like.real.faults.node_names import NodeNames
from jepsen_like.real.nodes.cluster import ProcessCluster
from jepsen_like.real.nodes.cluster_base import TIMEOUT
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.system import HostFailed
from raftlog import Client
from raftlog.admin.json_calls import list_methods
from raftlog.admin.reports.deployments import is_migration_due, why_not_in_force, why_rejected
from raftlog.admin.reports.group_view import group_views
from raftlog.admin.reports.redundancy import wait_for_verdict
from raftlog.core.ids import GroupId
from raftlog.extend import Duration
from raftlog.machine.routing.naming import MachineFlag, spec_of_class, why_not_importable
from raftlog.server import BadMachine, load_machine
from raftlog.util.clock import monotonic_seconds

if TYPE_CHECKING:
    from jepsen_like.real.application.proxies import ApplicationProxies

HEAL_SECONDS = 120.0
"""The timeout of `heal`. Restarted nodes must replay their logs first, possibly on a busy host."""
_ELECTION_SECONDS = 5.0
_OUTAGES = faults.Kill | faults.Crash | faults.Stop
_REPAIRS = faults.Wipe | faults.Damage


@dataclass(eq=False)
class Injection:
    """Faults that began together, and end together."""

    faults: Sequence[FixtureFault]
    seed: int = 0
    """The seed of the faults' random choices."""
    undo: list[Undo] = field(default_factory=list)
    loss: Loss | None = None
    has_raised: bool = False
    """Whether the end of a `with` block has raised `FaultMissed`."""
    met_traffic: bool = False
    """Whether the faults have affected an application's traffic. Known only for chaos, once the faults have ended."""
    ending: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __str__(self) -> str:
        text = "; ".join(map(short_fault_text, self.faults))
        return f"{text} (seed {self.seed})" if any(map(is_random, self.faults)) else text


@dataclass(eq=False)
class ChaosRun:
    """A schedule of faults that runs in the background."""

    seed: int
    injections: list[Injection] = field(default_factory=list)
    """The faults that have begun so far."""
    stop: asyncio.Event = field(default_factory=asyncio.Event)


class FaultController:
    """The active faults and the applications of one cluster. All methods run on the cluster's event loop.

    Invariants: faults may overlap, and each is undone once; no disk is destroyed while a group needs its node.
    """

    def __init__(self, cluster: ProcessCluster, names: NodeNames) -> None:
        self.cluster = cluster
        self._names = names
        self.timeline = Timeline(monotonic_seconds)
        self.active: list[Injection] = []
        self.applications: dict[str, ApplicationProxies] = {}
        self.is_upgraded = False
        self._chaos: dict[ChaosRun, asyncio.Task[None]] = {}
        self._opening, self._destroying = asyncio.Lock(), asyncio.Lock()
        self._background = set[asyncio.Task[None]]()
        self._stack = AsyncExitStack()

    async def close(self) -> None:
        """Stop all work in the background, and close the applications' ports. Faults are not undone."""
        tasks = [*self._chaos.values(), *self._background]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._stack.aclose()

    async def application(self, name: str, ports: Mapping[str, int] | None = None) -> "ApplicationProxies":
        """Return the proxies of an application, and open them on first use."""
        from jepsen_like.real.application.proxies import ApplicationProxies  # most tests need none

        async with self._opening:
            if name not in self.applications:
                proxies = ApplicationProxies(
                    self.cluster, ApplicationTraffic(name, self.timeline), ports or {}
                )
                self.applications[name] = await self._stack.enter_async_context(proxies)
        return self.applications[name]

    def activity(self) -> dict[str, int]:
        """Return `ApplicationProxies.activity` by application. Any thread may call this method."""
        return {name: proxies.activity for name, proxies in list(self.applications.items())}

    async def begin(self, given: Sequence[FixtureFault], seed: int = 0) -> Injection:
        """Inject faults, and wait until they are in effect. `seed` determines their random choices.

        Raises:
            ValueError: a fault is impossible in this cluster.
            HostFailed: a fault is impossible now.
        """
        names = {name: (await self._names.resolve([name]))[0] for name in named_nodes(*given)}
        injection = Injection(resolved(given, names, self.cluster.names), seed)
        self.timeline.note(str(injection))
        for fault in injection.faults:
            try:
                if (undo := await self._begin(fault, injection)) is not None:
                    injection.undo.append(undo)
            except Exception:
                self.timeline.note(f"failed: {short_fault_text(fault)}")
                raise
        if injection.undo:
            self.active.append(injection)
        await self._follow_nodes()
        return injection

    async def end(self, injection: Injection) -> None:
        """End faults, unless they have ended, and wait until their nodes respond again."""
        async with injection.ending:
            if self._forget(injection):
                for undo in injection.undo:
                    await undo()
                await self._follow_nodes()

    async def revive(self, nodes: Sequence[str], how: Callable[[Host], Awaitable[None]]) -> tuple[str, ...]:
        """Start or resume nodes whatever faults they have, and return their names."""
        names = await self._names.resolve(nodes)
        await asyncio.gather(*(how(self.cluster.hosts[name]) for name in names))
        for injection in list(self.active):
            if isinstance(fault := injection.faults[0], _OUTAGES | faults.Pause):
                left = tuple(
                    host.name for host in self._hosts(fault) if host.paused or not (host.runs or host.wiped)
                )
                if not left:
                    self._forget(injection)
                elif left != fault.nodes:
                    ended = replace(fault, nodes=tuple(node for node in fault.nodes if node not in left))
                    self.timeline.note(f"end of: {short_fault_text(ended)}")
                    injection.faults = [replace(fault, nodes=left)]
        return names

    async def heal(self) -> None:
        """End all faults, start all members, and wait until each group has a leader. Raises HostFailed."""
        for run in list(self._chaos):
            await self.stop_chaos(run)
        members = [host.name for host in self.cluster.members]
        await self.revive(members, Host.resume)
        for injection in list(self.active):
            if not isinstance(injection.faults[0], _OUTAGES | _REPAIRS | faults.RollingUpgrade):
                await self.end(injection)
        await self.revive(members, Host.start)
        # Repairs need the other nodes, and an upgrade needs the repaired nodes.
        for injection in sorted(
            self.active, key=lambda each: isinstance(each.faults[0], faults.RollingUpgrade)
        ):
            await self.end(injection)
        agree_on_leaders = partial(self.cluster.replicas_agree, lambda status: status.leader)
        await self.cluster.until("all nodes know one leader", agree_on_leaders, HEAL_SECONDS)
        await self._follow_nodes()

    def is_kept_down(self, host: Host) -> bool:
        return self._is_affected(host, _OUTAGES | _REPAIRS)

    # -- faults in the background

    async def start_chaos(self, kinds: Sequence[str], seed: int, interval: Duration) -> ChaosRun:
        """Inject the first fault of a schedule, and the others in the background until `stop_chaos`."""
        nodes, leaders = [host.name for host in self.cluster.members], await self._names.all_leaders()
        steps = iter(ChaosSchedule(seed, kinds, interval, nodes, list(self.applications), leaders))
        self.timeline.note(f"chaos with seed {seed}")
        run, first, activity = ChaosRun(seed), next(steps), self.activity()
        run.injections.append(await self.begin(first.faults, seed))
        self._chaos[run] = asyncio.create_task(self._run_chaos(run, first, activity, steps), name="chaos")
        return run

    async def stop_chaos(self, run: ChaosRun) -> None:
        """End a schedule and its current fault, and raise the error that has ended it early, if any."""
        if (task := self._chaos.pop(run, None)) is not None:
            run.stop.set()
            await task

    async def _run_chaos(
        self, run: ChaosRun, step: ChaosStep, activity: Mapping[str, int], steps: Iterator[ChaosStep]
    ) -> None:
        """Continue a schedule whose `step` has begun. `activity` is from before that step."""
        while True:
            injection = run.injections[-1]
            await _wait_for(run.stop, step.seconds)
            active = {name for name, count in self.activity().items() if count > activity.get(name, 0)}
            await self.end(injection)
            if injection.loss is not None:
                injection.met_traffic = injection.loss.struck.is_set()
            elif isinstance(fault := injection.faults[0], ApplicationFault):
                injection.met_traffic = fault.application in active
            else:
                injection.met_traffic = bool(active)
            await _wait_for(run.stop, step.calm_seconds)
            if run.stop.is_set():
                return
            step, activity = next(steps), self.activity()
            run.injections.append(await self.begin(step.faults, run.seed + len(run.injections)))

    # -- single faults

    async def _begin(self, fault: FixtureFault, injection: Injection) -> Undo | None:
        """Inject one fault. Return the function that ends it, or None if the fault is already over."""
        if isinstance(fault, ApplicationFault):
            return await self._begin_for_application(fault, injection)
        hosts = self._hosts(fault)
        match fault:
            case faults.Kill() | faults.Crash() | faults.Stop():
                if isinstance(fault, faults.Crash) and hosts[0].disk == "local":
                    raise ValueError('a loss of power needs the option disk="volatile": otherwise use kill')
                await begin_fault(self.cluster, fault)
                return partial(self._restart, hosts)
            case faults.Pause():
                await begin_fault(self.cluster, fault)
                return partial(self._resume, hosts)
            case faults.Partition() if not all(fault.sides) or sum(map(len, fault.sides)) > len(hosts):
                raise ValueError(
                    f"each of the sides {list(fault.sides)} needs a node, and no node may be on two of them"
                )
            case faults.Partition() | faults.OneWay() | faults.SlowLink():
                return await begin_fault(self.cluster, fault)
            case faults.Squall():
                if len(self.cluster.hosts) < 2:
                    raise ValueError(
                        "a squall affects the links between nodes, and one node has none: use the `delay` and "
                        "`lose_request` of an application"
                    )
                self.cluster.network.random.seed(injection.seed)
                return await begin_fault(self.cluster, fault)
            case faults.Wipe() | faults.Damage():
                async with self._destroying:
                    await self._require_dispensable(hosts[0])
                    await (
                        self._wipe(hosts[0])
                        if isinstance(fault, faults.Wipe)
                        else begin_fault(self.cluster, fault)
                    )
                return partial(self._repair, hosts[0])
            case faults.RollingUpgrade():
                name, spec = self._machine_for(fault.to)
                await self._upgrade(hosts, name, spec)
                return (
                    None if len(hosts) == len(self.cluster.members) else partial(self._finish_upgrade, name)
                )
            case faults.CompactEvents():
                await self._wait_until_applied()
                await asyncio.gather(*(host.tell(Begin(fault=fault)) for host in self.cluster.members))
                return None
            case _:
                await hosts[0].add_fault(fault)
                return partial(hosts[0].remove_fault, fault)

    async def _begin_for_application(self, fault: ApplicationFault, injection: Injection) -> Undo | None:
        if (proxies := self.applications.get(fault.application)) is None:
            raise ValueError(
                f"there is no application {fault.application!r}, only {', '.join(self.applications)}"
            )
        traffic = proxies.traffic
        match fault:
            case faults.CutOff():
                return as_undo(proxies.cut_off())
            case faults.Delay():
                return as_undo(proxies.delay(fault, injection.seed))
            case faults.ResetConnections():
                await proxies.reset()
                return None
            case faults.ExpireSessions(during=""):
                await traffic.expire_sessions(self._client_of)
                return None
            case faults.ExpireSessions():
                loss = injection.loss = traffic.arm(fault, Random(injection.seed))
                task = asyncio.create_task(self._expire_after(loss, proxies), name="expiry of sessions")
                self._background.add(task)
                return partial(_end_expiry, traffic, loss, task)
            case _:
                if not (fault.call or traffic.queries):
                    traffic.queries = await self._query_names()
                injection.loss = traffic.arm(fault, Random(injection.seed))
                return as_undo(partial(traffic.disarm, injection.loss))

    async def _expire_after(self, loss: Loss, proxies: "ApplicationProxies") -> None:
        await loss.struck.wait()
        await proxies.traffic.expire_sessions(self._client_of)
        await proxies.reset()  # the client repeats its command on a new connection

    def _client_of(self, group: GroupId) -> Client:
        return Client(self.cluster.addresses, group=group, tls=self.cluster.tls or False)

    async def _query_names(self) -> set[str]:
        addresses = [host.address for host in self.cluster.members if host.runs and not host.paused]
        methods = (
            await list_methods(addresses, tls=self.cluster.tls, machine="", timeout=TIMEOUT)
        ).value or ()
        commands = {method["name"] for method in methods if method["kind"] == "command"}
        return {method["name"] for method in methods} - commands

    async def _wait_until_applied(self) -> None:
        """Wait until every replica has applied what is committed now. Other clients may go on writing."""
        if absent := [host.name for host in self.cluster.members if host.paused or not host.runs]:
            raise HostFailed(f"{absent[0]} does not run, and would keep its events: end its fault first")
        wanted: dict[int, int] = {}

        async def has_applied() -> bool:
            statuses = await self.cluster.statuses()
            return len(statuses) == len(self.cluster.members) and all(
                replica.status.applied >= wanted.setdefault(view.group, view.newest.committed)
                for view in group_views(statuses.values())
                for replica in view.replicas
            )

        await self.cluster.until("all nodes have caught up", has_applied)

    # -- outages and repairs

    async def _restart(self, hosts: Sequence[Host]) -> None:
        hosts = [host for host in hosts if not (host.wiped or self.is_kept_down(host))]
        await asyncio.gather(*(host.start() for host in hosts))

        async def respond() -> bool:
            statuses = await self.cluster.statuses()
            return all(host.name in statuses or host.paused or self.is_kept_down(host) for host in hosts)

        await self.cluster.until("the restarted nodes respond", respond, HEAL_SECONDS)

    async def _resume(self, hosts: Sequence[Host]) -> None:
        await asyncio.gather(*(host.resume() for host in hosts if not self._is_affected(host, faults.Pause)))

    async def _require_dispensable(self, host: Host) -> None:
        is_short = any(map(self.is_kept_down, self.cluster.members))
        verdict, _ = await wait_for_verdict(
            self.cluster.operator,
            self.cluster.addresses,
            [host.name],
            wait=_ELECTION_SECONDS if is_short else TIMEOUT,
        )
        if not verdict.may_stop:
            raise HostFailed(
                f"the disk of {host.name} was left alone, because the cluster could not recover: {verdict}"
            )

    async def _wipe(self, host: Host) -> None:
        await host.kill()
        shutil.rmtree(host.directory, ignore_errors=True)
        host.setting = replace(
            host.setting, join=(), cluster=tuple(each.address for each in self.cluster.members)
        )

    async def _repair(self, host: Host) -> None:
        """Start a node that has lost data, and replace the node if it rejects its files."""
        if host.wiped or await self._start_until_ready(host):
            return
        self.timeline.note(f"{host.name} cannot repair its log, and is replaced")
        await self._wipe(host)
        if not await self._start_until_ready(host):
            raise HostFailed(f"{host.name} has not rejoined:\n{host.last_words()}")

    async def _start_until_ready(self, host: Host) -> bool:
        """Start a node, and wait until it is ready or has another fault. Return False if the node exits by itself."""
        await host.start()

        async def has_settled() -> bool:
            status = (await self.cluster.statuses()).get(host.name)
            if status is not None and any(may_cut_off(each.faults, host.name) for each in self.active):
                return True
            if status is not None and why_rejected(status):
                return True
            return not host.runs or (status is not None and status.serving and not status.why_not_ready)

        await self.cluster.until(f"{host.name} is ready", has_settled, HEAL_SECONDS)
        return (host.exit_code or 0) <= 0

    # -- upgrades

    async def deploy(self, to: type | str | None, accept_code: str) -> None:
        """Restart the members one at a time, with a new class or else the present files, and wait for the switch."""
        members, self.is_upgraded = self.cluster.members, True
        for host in members:
            host.setting = replace(host.setting, accept_code=accept_code)
        try:
            if to is not None:
                await self._upgrade(members, *self._machine_for(to))
                return
            for host in members:
                if reason := await self._restart_with_code(host):
                    raise HostFailed(f"{host.name} has rejected the new code:\n{reason}")
            await self._wait_until_in_force()
        finally:
            for host in members:
                host.setting = replace(host.setting, accept_code="")

    def _machine_for(self, new: type | str) -> tuple[str, str]:
        """Return the name of the state machine that a new class is for, and the class as `module:Class`."""
        name, spec = MachineFlag.parse(new if isinstance(new, str) else spec_of_class(new))
        if reason := why_not_importable(spec):
            raise BadMachine(reason)
        wanted = load_machine(spec).name
        running = {each: load_machine(old).name for each, old in self.cluster.machines.items()}
        match [each for each, stored in running.items() if stored == wanted and name in ("", each)]:
            case [only]:
                return only, spec
            case []:
                known = " or ".join(map(repr, dict.fromkeys(running.values())))
                raise ValueError(f"{spec} replaces no state machine: its attribute `name` must be {known}")
            case several:
                raise ValueError(
                    f"{spec} fits {' and '.join(several)}: name one, as in '{several[0]}={spec}'"
                )

    async def _upgrade(self, hosts: Sequence[Host], name: str, spec: str) -> None:
        for host in hosts:
            old = host.setting
            if name == old.machine_name:
                host.setting = replace(old, machine=spec)
            else:
                host.setting = replace(old, further_machines=old.further_machines | {name: spec})
            if reason := await self._restart_with_code(host):
                host.setting = old
                await host.stop()
                await self._start_until_ready(host)
                raise HostFailed(
                    f"{host.name} has rejected {spec}, and runs its former class again:\n{reason}"
                )
            self.cluster.machines[name], self.is_upgraded = spec, True
        if not self._hosts_without(name, spec):
            await self._wait_until_in_force()
        for proxies in self.applications.values():
            proxies.traffic.queries = set()

    async def _restart_with_code(self, host: Host) -> str:
        """Restart a node once it may stop, unless a fault keeps it down. Return why it rejects its code, or ""."""
        if self.is_kept_down(host):
            return ""
        operator, addresses = self.cluster.operator, self.cluster.addresses
        await wait_for_verdict(operator, addresses, [host.name], wait=_ELECTION_SECONDS)
        await host.stop()
        if not await self._start_until_ready(host):
            return host.last_words()
        status = (await self.cluster.statuses()).get(host.name)
        return "" if status is None else why_rejected(status)

    async def _wait_until_in_force(self) -> None:
        """Wait until all nodes serve with their own code, unless a fault may prevent that."""
        members = self.cluster.members
        faulty = [each for each in self.active if not isinstance(each.faults[0], faults.RollingUpgrade)]
        if faulty or not all(host.runs and not host.paused for host in members):
            return

        async def is_in_force() -> bool:
            statuses = (await self.cluster.statuses()).values()
            if sum(status.serving for status in statuses) < len(members) or why_not_in_force(statuses):
                return False
            return not any(map(is_migration_due, group_views(statuses)))

        await self.cluster.until("the new code is in force", is_in_force, HEAL_SECONDS)

    async def _finish_upgrade(self, name: str) -> None:
        """Give all nodes the class of the latest upgrade, which may have been a rollback."""
        spec = self.cluster.machines[name]
        await self._upgrade(self._hosts_without(name, spec), name, spec)

    def _hosts_without(self, name: str, spec: str) -> list[Host]:
        """Return the members that start the state machine `name` with another class than `spec`."""
        return [
            host
            for host in self.cluster.members
            if (host.setting.further_machines | {host.setting.machine_name: host.setting.machine}).get(name)
            != spec
        ]

    # -- helpers

    def _hosts(self, fault: FixtureFault) -> list[Host]:
        return [self.cluster.hosts[name] for name in named_nodes(fault)]

    def _is_affected(self, host: Host, kinds: type | UnionType) -> bool:
        return any(
            isinstance(each.faults[0], kinds) and host.name in named_nodes(*each.faults)
            for each in self.active
        )

    def _forget(self, injection: Injection) -> bool:
        """Record the end of faults, and return whether they were active."""
        if was_active := injection in self.active:
            self.active.remove(injection)
            self.timeline.note(f"end of: {injection}")
        return was_active

    async def _follow_nodes(self) -> None:
        for proxies in list(self.applications.values()):
            await proxies.follow_nodes()


async def _end_expiry(traffic: ApplicationTraffic, loss: Loss, expiry: asyncio.Task[None]) -> None:
    traffic.disarm(loss)
    if loss.struck.is_set():
        await expiry
    expiry.cancel()


async def _wait_for(event: asyncio.Event, seconds: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await event.wait()
