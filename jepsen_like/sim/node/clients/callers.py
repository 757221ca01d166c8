"""Simulated client processes, which trace and count each call of the real client, and the workload protocols.

A `ClientWorkload` decides which calls to make. It is either the built-in `Workloads` or comes from a user's test.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextvars import copy_context
from copy import copy
from functools import partial
from random import Random
from typing import ParamSpec, Protocol, TypeVar

from jepsen_like.sim.node.blocking import run_blocking, wait_for
from jepsen_like.sim.node.clients.blocking_links import SimBlockingDialer
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from jepsen_like.sim.swarm.features import idle_features
from jepsen_like.sim.trace import Kind
from jepsen_like.sim.verdict import Violation
from raftlog.client import Client
from raftlog.client.blocking import BlockingCalls
from raftlog.core.ids import Micros
from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown
from raftlog.machine.errors import MachineError
from raftlog.machine.method import Method
from raftlog.machine.state_machine import StateMachine
from raftlog.testing.client_link import SimDialer
from raftlog.testing.network import SimNetwork
from raftlog.transport.client.consistency import Level

P = ParamSpec("P")
R = TypeVar("R")

OUTCOME_GRACE = 3.0
"""Seconds past its deadline within which a call must return or raise."""
OVERTIME = 5.0
"""Seconds after the fault phase for which a client goes on while its feature has had no effect."""
CALLS_AFTER_END: Micros = 1_500_000
"""How long clients keep calling a group after its removal."""


class Caller:
    """A simulated client, through which a workload calls the state machine.

    Invariant: each call is counted as acknowledged, failed or unknown.

    Example:
        async def run_client(self, caller: Caller, until: float) -> None:
            while not caller.is_over(until):
                with suppress(CallFailed, CallUnknown):
                    await caller.call(KeyValue.put, "k", b"v")
                await asyncio.sleep(0.1)
    """

    def __init__(
        self,
        world: World,
        name: str,
        client: Client,
        random: Random,
        deadline: float,
        level: Level = Level.LINEARIZABLE,
        group: SimGroup | None = None,
        by_key: Client | None = None,
    ) -> None:
        """Wrap a real client. `group` is the group that `client` calls, by default group 0.

        If the group is a shard, calls with a key go through `by_key`, which must find the shard by itself.
        """
        self.group = group or world.first
        self.world = world
        self.deadline = deadline
        self.name = name
        self.client = client
        self.level = level
        self.random = random
        self._by_key = by_key
        self._idempotency_key: str | None = None
        self._features: Sequence[str] = ()

    def with_overtime(self, *features: str) -> Caller:
        """Return a caller that shares this client, and gets `OVERTIME` to make these features take effect."""
        caller = copy(self)
        caller._features = features
        return caller

    def with_idempotency_key(self, key: str) -> Caller:
        """Return a caller that shares this client and sends its commands with an idempotency key."""
        caller = copy(self)
        caller._idempotency_key = key
        return caller

    def at(self, level: Level) -> Caller:
        """Return a caller that shares this client and runs queries at the given consistency level."""
        return Caller(
            self.world, self.name, self.client, self.random, self.deadline, level, self.group, self._by_key
        )

    def for_group(self, group: SimGroup, *, by_name: bool) -> Caller:
        """Return a caller for a group other than group 0, routing by the group's name or by each method's class."""
        assert group.listed is not None, "group 0 needs no routing; use the original caller"
        client = self.client.machine(group.listed.name) if by_name else self.client
        random = self.world.random_for(f"caller {self.name} of {group.id}")
        by_key = self.client.machine(group.listed.machine_name) if group.listed.shards else None
        return Caller(self.world, self.name, client, random, self.deadline, self.level, group, by_key)

    def is_over(self, until: float) -> bool:
        """Return whether to stop calling: the loop time has reached `until`, or the group was removed a while ago."""
        ended, loop = self.group.ended_at, self.world.loop
        if loop.time() >= until and {*self._features} & {
            *idle_features(self.world.plan, self.world.trace.counts)
        }:
            until += OVERTIME
        return loop.time() >= until or (ended is not None and loop.micros >= ended + CALLS_AFTER_END)

    @property
    def probed_host(self) -> Host | None:
        """The only host that this caller uses, if the caller is a probe of the recovery phase."""
        return next((host for host in self.world.hosts if self.name == f"probe-{host.name}"), None)

    @property
    def nanos(self) -> int:
        """Virtual nanoseconds since the start of the run, for timestamps in histories."""
        return self.world.loop.micros * 1_000

    async def call(self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call a state machine method, record the outcome in the trace, and return the result.

        Raises:
            MachineError: the method ran and raised this error.
            CallFailed: the call certainly had no effect.
            CallUnknown: the call may or may not have taken effect.
            Violation: the client library did not return within `OUTCOME_GRACE` of its deadline.
        """
        client = self.client
        if self._by_key is not None and isinstance(method.shard_by, str):
            client = self._by_key
            self.world.trace.count("event/routed-by-key")
        calls = client.options(level=self.level, idempotency_key=self._idempotency_key)
        if _is_blocking(self.world, self.name):
            call = partial(BlockingCalls(wait_for, lambda: calls).call, method, *args, **kwargs)
            return await self._record(
                method.name, args, lambda: run_blocking(partial(copy_context().run, call))
            )
        return await self._record(method.name, args, lambda: calls.call(method, *args, **kwargs))

    async def call_all_shards(
        self, method: Method[..., P, R], /, *args: P.args, **kwargs: P.kwargs
    ) -> list[R]:
        """Call a method in every shard, and return the results. Records and raises like `call`."""
        calls = self.client.options(idempotency_key=self._idempotency_key)
        return await self._record(method.name, args, lambda: calls.call_all_shards(method, *args, **kwargs))

    async def _record(self, method: str, args: tuple[object, ...], call: Callable[[], Awaitable[R]]) -> R:
        world, flight = self.world, self.world.trace.serial()
        name = method if self.group.listed is None else f"{self.group.listed.name}.{method}"
        self._trace("invoke", f"{name}{_arguments(args)}", flight)
        try:
            async with asyncio.timeout(self.deadline + OUTCOME_GRACE):
                value = await call()
        except TimeoutError:
            waited = self.deadline + OUTCOME_GRACE
            raise Violation("client", f"{self.name}: {name} has no outcome after {waited} s") from None
        except CallFailed as failed:
            world.outcomes["failed"] += 1
            self._trace("fail", f"{name}: {failed.refusal.reason}", flight)
            raise
        except CallUnknown as unknown:
            world.outcomes["unknown"] += 1
            self._trace("unknown", f"{name}: {unknown.refusal.reason}", flight)
            raise
        except (MachineError, CallError) as answer:
            world.outcomes["acknowledged"] += 1
            self._trace("ok", f"{name}: {type(answer).__name__}", flight)
            raise
        world.outcomes["acknowledged"] += 1
        self._trace("ok", f"{name}: {_short(value)}", flight)
        return value

    def _trace(self, kind: Kind, text: str, flight: int) -> None:
        self.world.trace.note(self.name, kind, text, flight=flight)


class ClientWorkload(Protocol):
    """A state machine to simulate, the calls that clients make to it, and the checks of their results.

    Example:
        class Puts:
            machine = KeyValue
            later = ()

            async def run_client(self, caller, until):
                while not caller.is_over(until):
                    with suppress(CallFailed, CallUnknown):
                        await caller.call(KeyValue.put, "k", b"v")
                    await asyncio.sleep(0.1)

            async def try_node(self, caller, calls):
                for _ in range(calls):
                    await caller.call(KeyValue.put, "k", b"v")

            async def audit(self, caller):
                assert await caller.call(KeyValue.get, "k") is not None

            def check_run(self, world):
                pass
    """

    machine: Callable[[], StateMachine]
    later: Sequence[Callable[[], StateMachine]]
    """The state machine classes that nodes may be upgraded to during the run."""

    async def run_client(self, caller: Caller, until: float) -> None:
        """Run one client during the fault phase, until the loop time passes `until` and the last call ends."""
        ...

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Make `calls` calls to one node in the recovery phase. All calls must succeed."""
        ...

    async def audit(self, caller: Caller) -> None:
        """Read back every acknowledged write through `caller`.

        Raises:
            Violation: an acknowledged write is missing.
        """
        ...

    def check_run(self, world: World) -> None:
        """Check the history of the whole run.

        Raises:
            Violation: a client received a result that the state machine's guarantees forbid.
        """
        ...


class GroupWorkload(Protocol):
    """The part of a `ClientWorkload` that calls one group and checks the results."""

    async def run_client(self, caller: Caller, until: float) -> None:
        """Run one client until the loop time passes `until`, or until shortly after the group's removal."""
        ...

    async def try_node(self, caller: Caller, calls: int) -> None:
        """Make `calls` calls to one node in the recovery phase. All calls must succeed."""
        ...

    async def audit(self, caller: Caller) -> None:
        """Read back every acknowledged write, and raise `Violation` if any is missing."""
        ...

    def check_group(self, world: World, group: SimGroup) -> None:
        """Check the group's history after the run, and raise `Violation` on an anomaly."""
        ...


async def run_client_process(
    world: World,
    name: str,
    addresses: list[str],
    use: Callable[[Caller], Coroutine[object, object, None]],
    *,
    deadline: float,
    follow: bool = True,
    network: SimNetwork | None = None,
) -> None:
    """Connect a real client from the simulated host `name`, and run `use` with it.

    The calling task must run in that host's context. `network` defaults to the run's network.
    """
    random = world.random_for(f"caller {name}")
    network = network or world.network
    is_blocking = _is_blocking(world, name)
    dialer = SimBlockingDialer(network, name, world.trace.count) if is_blocking else SimDialer(network, name)
    async with Client(
        addresses,
        dialer=dialer,
        random=Random(random.getrandbits(64)),
        deadline=deadline,
        session_ttl=world.plan.workload.session / 1_000,
        follow=follow,
    ) as client:
        await use(Caller(world, name, client, random, deadline))
    await dialer.close()


async def run_on_hosts(world: World, works: dict[str, Coroutine[object, object, None]]) -> None:
    """Run coroutines concurrently, each on the host that its key names. The first failure cancels the rest."""
    async with asyncio.TaskGroup() as group:
        for name, work in works.items():
            group.create_task(work, name=name, context=world.loop.context_of(name))


async def call_repeatedly(
    caller: Caller, rate: float, until: float, call: Callable[[Caller], Coroutine[object, object, None]]
) -> None:
    """Make sequential calls at an average of `rate` per second, until the loop time passes `until`."""
    loop, random = caller.world.loop, caller.random
    due = loop.time()
    while True:
        due = max(due, loop.time() - 1.0) + random.expovariate(rate)
        # A rare long pause must not outlast the time that the run allows its clients.
        await asyncio.sleep(min(due, until + 2 * OUTCOME_GRACE) - loop.time())
        if caller.is_over(until):
            return
        await call(caller)


def _is_blocking(world: World, name: str) -> bool:
    """With the feature `blocking`, the first subscriber calls as a `BlockingClient` does."""
    return world.plan.has_feature("blocking") and name == f"c{world.plan.workload.clients + 1}"


def _arguments(args: tuple[object, ...]) -> str:
    return f"({', '.join(map(_short, args))})"


def _short(value: object) -> str:
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}..."


def addresses(hosts: Sequence[Host]) -> list[str]:
    """Return the client addresses of the hosts."""
    return [host.client_address for host in hosts]
