"""The `cluster` fixture of tests marked `simulate`, through which a test creates clients and injects faults.

`SimulatedCluster` is the object that the test sees. For each seed, that object is attached to a new `TestRun`, a
simulation whose workload is the body of the test.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any

from jepsen_like.faults import LEADER, ApplicationFault, Crash, FixtureFault, Kill, OneWay, Partition, Pause
from jepsen_like.injection.chaos import ChaosSchedule
from jepsen_like.injection.methods import ApplicationFaults, ClusterFaults, micros
from jepsen_like.injection.targets import named_nodes, resolved
from jepsen_like.injection.timeline import Timeline
from jepsen_like.sim.node.clients.callers import Caller, addresses, run_client_process
from jepsen_like.sim.node.recovery import recover
from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from jepsen_like.sim.verdict import Violation
from jepsen_like.user.client import SimulatedClient
from jepsen_like.user.injector import Injector, SimulatedFault, TestNemesis
from jepsen_like.user.simulation import UserSimulation
from jepsen_like.user.user_code import check_split
from jepsen_like.user.user_workload import UserWorkload, machines_of
from jepsen_like.util.suggestions import did_you_mean
from raftlog.client import Client
from raftlog.core.ids import GroupId, Micros
from raftlog.core.settings import MAX_VOTE_SPAN
from raftlog.extend import Duration, to_seconds
from raftlog.machine.state_kinds import unwrapped_class


class SimulatedCluster(ClusterFaults[SimulatedFault]):
    """The simulated cluster that a test marked `simulate` receives as the fixture `cluster`.

    Nodes are named `n1`, `n2` and so on, and `leader` names the current leader. The faults are those of
    `raft_cluster`. Methods that take virtual time are coroutines. `asyncio.sleep` is virtual too.

    The mark takes these arguments of `simulate`: `machine` (or a fixture of that name), `seeds`, `nodes`, `shards`,
    `faults` (none by default), `span`, `deadline`, `model`, `check`, `record`, `invariant`, `machine_faults`, `slow`
    and `another_process`. `limit` is the virtual time after which an unfinished test fails, 10 minutes by default.
    Fixtures are created once per test, not once per seed.

    A fault of `"leader"` needs a leader at that moment, so await `leader()` first. During `rolling_upgrade`, call the
    old class, because commands of a higher `version` wait until every node has it. The new class may give other
    results, and the final replay covers only the log before the upgrade. Simulated nodes have no TLS or roles.

    Example:
        @pytest.mark.simulate(machine=Counter, seeds=10)
        async def test_failover(cluster):
            client = cluster.client()
            await client.call(Counter.add, 1)
            cluster.crash(await cluster.leader())
            await client.call(Counter.add, 1)
    """

    def __init__(self) -> None:
        self._test: TestRun | None = None

    def hand_over(self, test: TestRun | None) -> None:
        """Attach this fixture to the run of the next seed, or detach the fixture if `test` is None."""
        self._test = test

    @property
    def _run(self) -> TestRun:
        if self._test is None:
            raise RuntimeError(
                "there is no cluster outside of a simulated test: mark it @pytest.mark.simulate and make it async"
            )
        return self._test

    @property
    def _world(self) -> World:
        return self._run.world

    # -- state

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of all nodes, including nodes that are down."""
        return tuple(host.name for host in self._world.hosts)

    names = nodes

    @property
    def running(self) -> tuple[str, ...]:
        """The names of the nodes that are running."""
        return tuple(host.name for host in self._world.hosts if host.is_running)

    @property
    def machines(self) -> dict[str, Any]:
        """The state machine of each running node, by node name. The test must not modify them."""
        return machines_of(self._world, self._group(None))

    def replicas(self, shard: int) -> dict[str, Any]:
        """Return the state machines of one shard on the running nodes, like `machines`.

        With shards, use this method instead of `machines`, and `await cluster.leader(shard=0)` instead of "leader".
        """
        return machines_of(self._world, self._group(shard))

    def _group(self, shard: int | None) -> GroupId:
        workload = self._run.user_workload
        if shard is None and workload.code.shards:
            raise ValueError(
                "each shard has its own leader and state: use `await cluster.leader(shard=0)` or `cluster.replicas(0)`"
            )
        if shard is not None and not 0 <= shard < (workload.shards or 1):
            raise ValueError(f"there is no shard {shard}: the test has shards={workload.shards}")
        if splits := self._world.listed.splits:
            return splits[-1].group_of_shard((shard or 0) % splits[-1].shards)
        return workload.groups(self._world)[(shard or 0) % (workload.code.shards or 1)].id

    @property
    def time(self) -> float:
        """Virtual seconds since the run began."""
        return self._world.loop.time()

    @property
    def seed(self) -> int:
        """The seed of this run."""
        return self._world.plan.seed

    @property
    def random(self) -> Any:
        """A `random.Random` derived from the seed, for the test's own random choices."""
        return self._run.random

    async def sleep(self, seconds: Duration) -> None:
        """Sleep in virtual time, for a duration such as `"250ms"`, a `timedelta` or a number of seconds."""
        await asyncio.sleep(to_seconds(seconds))

    async def advance_time(self, by: Duration) -> None:
        """Move the cluster's time forward, and wait for the timers that become due, like `RaftCluster.advance_time`.

        Unlike `sleep`, the call skips the time in between, so that time counts toward neither `time` nor `limit`.
        """
        duration = micros(by)
        self.timeline.note(f"advance the time by {by}")
        await self._run.injector.advance_time(duration)

    async def leader(self, timeout: Duration = "60s", *, shard: int | None = None) -> str:
        """Wait for a leader, and return its name. A sharded state machine needs the number of a `shard`.

        Raises:
            TimeoutError: there was no leader within `timeout` of virtual time.
        """
        async with asyncio.timeout(to_seconds(timeout)):
            while True:
                if (host := self._world.leader(self._group(shard))) is not None:
                    return host.name
                await asyncio.sleep(0.01)

    def client(self) -> SimulatedClient:
        """Create a client on its own simulated host, named `c1`, `c2` and so on.

        The client connects on its first call.
        """
        return self._run.new_client()

    async def split(self, shards: int) -> None:
        """Split the state machine into a multiple of its shards, and wait until the split has finished.

        The mark needs `shards=1` or more. Run the split as a task to make calls and inject faults meanwhile.

        All checks continue across the split, as with `split_to` of `simulate`. The check `split` fails if the class
        rejects its state, or if the dry run finds a wrong division of a parent's last state.
        """
        run, workload = self._run, self._run.user_workload
        if workload.shards != workload.code.shards and not run.is_split_into(workload.shards):
            raise RuntimeError(f"the split into {workload.shards} shards has not finished: await it first")
        check_split(
            unwrapped_class(workload.groups(run.world)[0].machines.class_at(-1)), workload.shards, shards
        )
        self.timeline.note(f"split into {shards} shards")
        run.begin_split(shards)
        await run.world.wait_until(round(run.limit * 1e6), lambda: run.is_split_into(shards))

    # -- faults

    def application(self, name: str = "app") -> SimulatedApplication:
        """Return an application, whose faults affect only its own clients. The same name shares the same faults."""
        return SimulatedApplication(self._run.injector, name)

    @asynccontextmanager
    async def chaos(
        self, *faults: str, seed: int | None = None, interval: Duration = "2s"
    ) -> AsyncIterator[None]:
        """Inject faults in the background of an `async with` block, like `RaftCluster.chaos`, from the run's seed."""
        injector = self._run.injector
        leaders = () if self._run.user_workload.code.shards else (LEADER,)
        seed = self.random.getrandbits(32) if seed is None else seed
        schedule = ChaosSchedule(seed, faults, interval, self.nodes, list(injector.applications), leaders)
        await self.leader(shard=0)
        task = injector.start_chaos(schedule, self._inject)
        await asyncio.sleep(0)
        try:
            yield
        finally:
            task.cancel()
            await asyncio.wait([task])

    def start(self, *nodes: str) -> None:
        """Start the given nodes, by default all nodes that are down."""
        for name in self._resolve_names(nodes) if nodes else self.nodes:
            self._run.injector.start(name)

    restart = start

    def resume(self, *nodes: str) -> None:
        """Resume the given nodes, by default all."""
        for name in self._resolve_names(nodes) if nodes else self.nodes:
            self._run.test_nemesis.resume(name)
            self.timeline.note(f"resume {name}")

    def heal(self) -> SimulatedFault:
        """End all faults, except that killed, crashed and stopped nodes stay down until `start`.

        Await the result to wait for repairs and upgrades.
        """
        return self._run.injector.heal()

    @property
    def timeline(self) -> Timeline:
        """The faults of this run, and the calls of its applications."""
        return self._run.injector.timeline

    def _inject(self, *faults: FixtureFault) -> SimulatedFault:
        named = named_nodes(*faults)
        if not isinstance(faults[0], Partition | OneWay | Kill | Crash | Pause):
            for client in self._run.user_workload.clients:
                if client.name in named:
                    raise ValueError(f"{client.name} is a client: use the faults of `cluster.application()`")
        if named:
            self._resolve_names(named)
        # Without a leader, the nemesis ignores `leader` in a list of nodes, but a fault must not lose its meaning.
        sides = faults[0].sides if isinstance(faults[0], Partition) else ()
        if LEADER in named and (
            (LEADER,) in sides or not isinstance(faults[0], Partition | Kill | Crash | Pause)
        ):
            self._resolve_names((LEADER,))
        names = {name: (*self._world.resolve_names([name]), name)[0] for name in named}
        return self._run.injector.inject(*resolved(faults, names, self.nodes))

    def _members(self) -> Sequence[str]:
        return self.nodes

    def _resolve_names(self, nodes: tuple[str, ...]) -> list[str]:
        known = {*self.nodes, *(client.name for client in self._run.user_workload.clients), "leader"}
        for name in nodes:
            if name not in known:
                raise ValueError(
                    f"there is no node {name!r} here; there are {', '.join(self.nodes)} and 'leader'"
                    + did_you_mean(name, [LEADER])
                )
        if "leader" in nodes:
            self._group(None)  # rejects the name if each shard has its own leader
        names = self._world.resolve_names(nodes)
        if not names:
            raise RuntimeError("there is no leader at this moment: `await cluster.leader()` waits for one")
        return names

    # -- checks

    async def check(self) -> None:
        """End all faults, let the cluster recover, and run all checks. This also happens at the end of the test.

        A minority of nodes may stay down, because a cluster must be able to recover with only a majority.
        """
        await self._run.check()


class SimulatedApplication(ApplicationFaults[SimulatedFault]):
    """An application in a simulated cluster, with the faults of `jepsen_like.Application`.

    A simulated application has no addresses. Its client takes a few virtual seconds to reconnect after `cut_off`.

    Example:
        app = cluster.application()
        async with app.client() as client, app.lose_response():
            await pay_invoice(client)
    """

    def __init__(self, injector: Injector, name: str) -> None:
        self.name = name
        self._injector = injector
        self._links = injector.application(name)

    def client(self, **options: Any) -> Client:
        """Return a `raftlog.Client` with these options, for `async with`. No `model` or `check` sees its calls."""
        return self._links.client(**options)

    def _inject(self, *faults: FixtureFault) -> SimulatedFault:
        (fault,) = faults
        assert isinstance(fault, ApplicationFault), f"{fault} is no fault of an application"
        return self._injector.inject_watched(fault)


Body = Callable[[], Awaitable[object]]


class TestRun(UserSimulation):
    """A simulation whose workload is the body of a pytest test."""

    __test__ = False

    def __init__(self, plan: Plan, workload: UserWorkload, body: Body, limit: Micros) -> None:
        super().__init__(plan, workload)
        self.test_nemesis = TestNemesis(self.world)
        self.nemesis = self.test_nemesis
        self.injector = Injector(self.world, self.test_nemesis, workload)
        self.random = self.world.random_for("test")
        self._body = body
        self.limit = limit / 1e6
        self._clients: asyncio.TaskGroup | None = None
        self._finished = asyncio.Event()
        self._checked = False

    def new_client(self) -> SimulatedClient:
        """Create a client whose simulated process starts with the first call and lasts until the run ends."""
        name = f"c{len(self.user_workload.clients) + 1}"
        connected: asyncio.Future[Caller] | None = None

        async def stay(caller: Caller) -> None:
            assert connected is not None, "`connect` creates the future before it starts the client"
            connected.set_result(self.user_workload.routed(caller))
            await self._finished.wait()

        async def connect() -> Caller:
            nonlocal connected
            if connected is None:
                connected = self.loop.create_future()
                assert self._clients is not None, f"{name} calls before the run has begun"
                node_addresses = addresses(self.world.hosts)
                self._clients.create_task(
                    run_client_process(
                        self.world, name, node_addresses, stay, deadline=self.plan.workload.deadline / 1e6
                    ),
                    context=self.loop.context_of(name),
                )
            return await asyncio.shield(connected)

        return self.user_workload.client(name, connect)

    async def _run_phases(self) -> None:
        await self._start()
        self.user_workload.begin(self.world)
        self.nemesis.begin()
        async with asyncio.TaskGroup() as self._clients:
            try:
                await self._run_body()
                await self.check()
            finally:
                await self.injector.close()
            self._finished.set()

    async def _run_body(self) -> None:
        limit = asyncio.timeout(self.limit)
        try:
            async with limit:
                await self._body()
        except TimeoutError:
            if limit.expired():
                raise Violation(
                    "test",
                    f"the test has not ended after {self.limit:g} virtual seconds: raise the mark's option "
                    "`limit`, as in limit='1h', or skip time with `await cluster.advance_time(...)`",
                ) from None
            raise

    async def check(self) -> None:
        """Stop the faults, wait for recovery, and check the disks and the workload. Later calls do nothing."""
        if self._checked:
            return
        self._checked = True
        self.nemesis.stop()
        await self.injector.finish()
        await self.nemesis.wait()
        hosts = self.world.hosts  # a test that forgets an `await` ends before its nodes have started
        await self.world.wait_until(MAX_VOTE_SPAN, lambda: any(host.node is not None for host in hosts))
        await recover(self.world, self.user_workload)
        self._check_disks()
        self.user_workload.check_run(self.world)
