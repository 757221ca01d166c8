"""An operator who restarts and wipes the nodes of a `--cluster`, and trusts only the signals that the nodes give.

The operator never changes the members: a wiped node starts with its unchanged options. The operator's decisions use
only admin requests, and `jepsen_like.sim.node.nemesis.maintenance_checks` judges them with full knowledge.

`Maintenance.how` selects the script:

- `may-stop` stops the next node as soon as `may-stop` says yes, without waiting for the node before it.
- `readiness` stops the next node as soon as the node before it is ready, as Kubernetes does.
- `two-wiped` wipes two of five nodes at once, or empties a majority and returns its disks later.
- `duplicate-name` starts a further node with a member's name, and restarts that member.
"""

import asyncio
from collections.abc import Iterator
from contextlib import suppress

from jepsen_like.faults import Maintenance, Skipped
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.nemesis.active_faults import ActiveFaults
from jepsen_like.sim.node.nemesis.hosts import STOP_TIMEOUT
from jepsen_like.sim.node.nemesis.maintenance_checks import MaintenanceChecks
from jepsen_like.sim.node.world import World
from jepsen_like.sim.verdict import Violation
from raftlog.admin import StatusReply
from raftlog.admin.members.discovery import LINGER_SECONDS
from raftlog.admin.members.succession import ALIVE_TIMEOUTS, GONE_TIMEOUTS
from raftlog.admin.reports.redundancy import NoSuchNode, Redundancy, wait_for_verdict
from raftlog.testing.network import NetworkConditions

_POLL_SECONDS = 0.1
_WIPES = 0.6
"""The share of the stops that also wipe the node."""
_WIPED_SECONDS = LINGER_SECONDS + 3.0
"""How long a majority runs with empty directories. That is long enough for the nodes to give up."""
_HEAL_SECONDS = 90.0
"""The time after the faults within which every node must be ready."""


class TrustingOperator:
    """Runs the `Maintenance` of a plan."""

    def __init__(self, world: World, active_faults: ActiveFaults) -> None:
        self._world = world
        self._active_faults = active_faults
        self._checks = MaintenanceChecks(world)
        self._operator = world.admin_client()
        self._random = world.random_for("maintenance")
        self._hosts = world.hosts[: world.founders]
        """The hosts that are meant to be members."""
        self._task: asyncio.Task[None] | None = None

    def start(self, fault: Maintenance, serial: int) -> str:
        if not self._world.plan.cluster or self._task is not None:
            raise Skipped("the nodes have no --cluster, or another operator is at work")
        loop = self._world.loop
        task = self._task = loop.create_task(
            self._run(fault), name="maintenance", context=loop.context_of("operator")
        )

        def cancel() -> None:
            task.cancel()

        self._active_faults.add(serial, fault.span, cancel)
        self._checks.watch()
        return fault.how

    async def finish(self) -> None:
        """Once the faults have ended, check that the cluster regains all its nodes and replicas without a command.

        Raises:
            Violation: a node does not become ready.
        """
        if self._task is None:
            return
        await asyncio.wait((self._task,))
        world = self._world
        world.network.conditions = NetworkConditions(delay=world.plan.weather.delay)
        for host in self._hosts:
            if host.node is not None and any(
                not host.node.replica(group).state.may.apply for group in host.node.groups()
            ):
                host.kill()  # after a failed read, a node applies nothing until it is restarted
            host.start()
        deadline = world.loop.time() + _HEAL_SECONDS
        while problem := await self._why_not_healed():
            if world.loop.time() >= deadline:
                raise Violation("O4", f"{_HEAL_SECONDS:g} s after the faults: {problem}")
            await asyncio.sleep(5 * _POLL_SECONDS)

    async def _run(self, fault: Maintenance) -> None:
        script = {
            "may-stop": self._roll_by_may_stop,
            "readiness": self._roll_by_readiness,
            "two-wiped": self._wipe_together,
            "duplicate-name": self._start_duplicate,
        }[fault.how]
        try:
            while await self._why_not_healed():  # noqa: ASYNC110 - an operator polls
                await asyncio.sleep(_POLL_SECONDS)
            await script()
        except Exception as problem:  # noqa: BLE001 - no other task waits for this task
            self._world.fail_run(problem)

    # -- the signals

    async def _why_not_healed(self) -> str:
        answers = await self._operator.statuses(host.client_address for host in self._hosts)
        for host, answer in zip(self._hosts, answers.values(), strict=True):
            if reason := answer.why_not_ready if isinstance(answer, StatusReply) else str(answer):
                impairments = list(answer.impairments) if isinstance(answer, StatusReply) else []
                return f"{host.name} is not ready: {reason} {impairments}"
        return Redundancy(answers).why_incomplete()

    async def _is_ready(self, host: Host) -> bool:
        (answer,) = (await self._operator.statuses([host.client_address])).values()
        return isinstance(answer, StatusReply) and not answer.why_not_ready

    async def _may_stop(self, host: Host) -> bool:
        with suppress(NoSuchNode):
            addresses = [other.client_address for other in self._hosts]
            verdict, _ = await wait_for_verdict(self._operator, addresses, [host.name])
            return verdict.may_stop
        return False

    # -- the scripts

    async def _roll_by_may_stop(self) -> None:
        """Stop each node as soon as `raftlog may-stop` allows, without waiting for the node before it."""
        for host in self._rounds():
            while True:
                asked_at = self._world.loop.micros
                if await self._may_stop(host):
                    break
                self._world.trace.count("event/stop-refused")
                await asyncio.sleep(_POLL_SECONDS)
            self._checks.check_stop(host, "may-stop says yes", since=asked_at)
            await self._restart(host, "may-stop")

    async def _roll_by_readiness(self) -> None:
        """Stop each node as soon as the node before it is ready, as a rolling update of Kubernetes does."""
        for host in self._rounds():
            now = self._world.loop.micros
            self._checks.check_stop(host, "the node before it is ready", since=now, sees_other_faults=False)
            await self._restart(host, "readiness")
            while not await self._is_ready(host):  # noqa: ASYNC110 - an operator polls
                await asyncio.sleep(_POLL_SECONDS)

    async def _wipe_together(self) -> None:
        """Wipe two nodes at once. If the cluster cannot survive that, empty a majority, and return its disks later."""
        world, count = self._world, len(self._hosts)
        if count >= 5 and world.plan.placement is None:
            for host in self._random.sample(self._hosts, 2):
                host.replace_disk()
                self._start_soon(host)
            world.effects.count("minority-wiped")
            return
        hosts = self._random.sample(self._hosts, (count + 1) // 2)
        originals = [host.replace_disk() for host in hosts]
        self._checks.absent.update(original.id for original in originals)
        try:
            for host in hosts:
                host.may_find_majority_wiped = True
                self._start_soon(host)
            await asyncio.sleep(_WIPED_SECONDS)
        finally:
            for host, original in zip(hosts, originals, strict=True):
                host.restore_disk(original)
                host.start()

    async def _start_duplicate(self) -> None:
        """Start a further node with the name of a member, and restart that member twice."""
        world, member = self._world, self._random.choice(self._hosts)
        timeout = world.plan.settings.election_timeout / 1e6
        duplicate = world.hosts[-1]
        duplicate.node_name = member.name
        try:
            # The first outage is too short to count as a loss. Before the second, the duplicate has seen the member.
            for outage in (GONE_TIMEOUTS / 4, GONE_TIMEOUTS + 5):
                if self._random.random() < 0.5:
                    world.set_up(duplicate)
                    await asyncio.sleep(self._random.random() * timeout)
                member.kill()
                world.set_up(duplicate)
                await asyncio.sleep(outage * timeout)
                member.start()
                world.effects.count("duplicate-name")
                await asyncio.sleep(ALIVE_TIMEOUTS * timeout + 2)
        finally:
            duplicate.kill()
            duplicate.lost_reason = "it has the name of a member"

    # -- the steps

    def _rounds(self) -> Iterator[Host]:
        """Yield the hosts in random rounds without end. A further host, if there is one, joins along the way."""
        while True:
            for host in self._random.sample(self._hosts, len(self._hosts)):
                if len(self._hosts) < len(self._world.hosts) and self._random.random() < 0.3:
                    self._hosts.append(self._world.hosts[-1])
                    self._world.set_up(self._hosts[-1])
                    self._world.effects.count("node-added-itself")
                yield host

    async def _restart(self, host: Host, signal: str) -> None:
        world, is_wiped = self._world, self._random.random() < _WIPES
        world.trace.note(host.name, "note", f"the operator {'wipes' if is_wiped else 'restarts'} it")
        try:
            if self._random.random() < 0.5:
                host.stop()
                with suppress(TimeoutError):
                    async with asyncio.timeout(STOP_TIMEOUT / 1e6):
                        await host.wait_stopped()
        finally:
            host.kill()
        if is_wiped:
            host.replace_disk()
        world.effects.count(f"{'wiped' if is_wiped else 'restarted'}-after-{signal}")
        self._start_soon(host)

    def _start_soon(self, host: Host) -> None:
        self._world.call_later(self._random.choice((1_000, 100_000, 500_000, 2_000_000)), host.start)
