"""A command raised an undeclared exception, which other replicas may not have raised. Until a quorum has the
same state, the node shows nothing of it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog import Context, Event, Machine, command, query
from raftlog.admin.values import LogRequest
from raftlog.core.digests import Origin
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.core.roles.follower import Follower
from raftlog.core.state.fence import Fence
from raftlog.deploy.deployer import deployer_of
from raftlog.machine.calls import encode_call
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Result
from raftlog.node import Node
from raftlog.node.state.quarantine import Quarantine
from raftlog.recovery.archive_service import ArchiveService
from raftlog.shards.splitting.state_copier import StateCopier
from raftlog.storage.events import EventPortion
from raftlog.testing.network import NetworkConditions
from raftlog.transport.client.consistency import Level
from tests.raftlog.node.state.support import FailingOnce, stop
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    client_of,
    current_leader,
    follower_of,
    leader_of,
    machine_of,
    node_of,
    run_cluster,
    submit,
    value,
    wait_for_leader,
)
from tests.support.polling import until
from tests.support.scenarios import simulated


class Counted(Event):
    count: int


class Counters(Machine, emits=[Counted]):
    counts: dict[str, int]

    def __init__(self) -> None:
        self.counts = {}

    @command
    def add(self, context: Context, name: str) -> int:
        self.counts[name] = self.counts.get(name, 0) + 1
        context.emit(Counted(self.counts[name]))
        return self.counts[name]

    @command
    def stumble(self) -> None:
        raise FileNotFoundError(2, "no node has it")

    @command
    def fail(self) -> None:
        raise ZeroDivisionError

    @query
    def read(self, name: str) -> int:
        return self.counts[name]


def make_counters_fail(host: Host) -> None:
    machine = machine_of(host)
    machine.counts = FailingOnce(machine.counts)


class Mistyped(dict[str, int]):
    """Counters of a node on which a library's patch breaks one name."""

    def __setitem__(self, name: str, count: int) -> None:
        if name == "unlucky":
            raise TypeError("this node alone")
        super().__setitem__(name, count)


FAIL = Command(0, 0, 0, 1, 1, encode_call(Counters.fail))


def add(name: str = "unlucky", sequence: int = 0) -> list[Command]:
    return [Command(0, sequence, 0, 1, 1, encode_call(Counters.add, name))]


async def read_counter(host: Host, level: Level, name: str = "unlucky") -> Result:
    node = host.node
    released: asyncio.Future[Result | None] = asyncio.get_running_loop().create_future()
    node.read(META_GROUP, level, released.set_result)
    if (refused := await released) is not None:
        return refused
    answer = node.query(META_GROUP, 1, encode_call(Counters.read, name))
    return answer if isinstance(answer, Result) else await answer


async def wait_until_applied_beyond(index: int, node: Node) -> None:
    for _ in range(1000):
        if node.applied(META_GROUP) > index:
            return
        await asyncio.sleep(0.001)
    raise AssertionError("nothing is applied")


async def add_until_done(world: SimulatedCluster, name: str) -> int:
    """As a client that goes on until it has an answer."""
    while True:
        if leader := current_leader(world):
            [answer] = await submit(node_of(leader), add(name)).wait()
            if answer.kind in (Kind.OK, Kind.FAULT):
                return value(answer)
        await asyncio.sleep(0.1)


def run_scenario(scenario: Callable[[SimulatedCluster], Awaitable[None]], **options: Any) -> None:
    """Run a scenario on a cluster that has counted "x" to 1."""

    async def with_a_counter(world: SimulatedCluster) -> None:
        await add_until_done(world, "x")
        await scenario(world)

    run_cluster(with_a_counter, machine=Counters, **options)


doubt_test = simulated(run_scenario, provided=1)


LEVELS = [Level.LOCAL, Level.LEASE, Level.LINEARIZABLE, Level.at_least(1), Level.bounded(60)]


@doubt_test()
async def test_answers_in_doubt_are_withheld(world: SimulatedCluster) -> None:
    wrong = leader_of(world)
    node = wrong.node
    make_counters_fail(wrong)
    # Right after the first switch, the followers still seem to run other code.
    while deployer_of(node.replica(META_GROUP)).deployment is None:
        await wait_until_applied_beyond(node.applied(META_GROUP), node)
    before = node.applied(META_GROUP)
    commands = [submit(node, add()) for _ in range(3)]
    await wait_until_applied_beyond(before, node)
    events = node.events(META_GROUP)
    seen = await events.read(Position(1))
    answers = await asyncio.gather(*(read_counter(wrong, level) for level in LEVELS))
    results = [result for each in commands for result in await each.wait()]
    assert isinstance(seen, EventPortion)
    assert len(seen.rows) == 1, "only the event before the failure is right"
    assert {answer.kind for answer in answers} <= {Kind.FAILED}, f"queries are told {answers}"
    assert {result.kind for result in results} == {Kind.UNKNOWN}, f"commands are told {results}"


@doubt_test()
async def test_no_snapshot_of_a_state_in_doubt(world: SimulatedCluster) -> None:
    wrong = leader_of(world)
    node = wrong.node
    make_counters_fail(wrong)
    before, answer = node.applied(META_GROUP), submit(node, add())
    await wait_until_applied_beyond(before, node)
    node.snapshot_soon(META_GROUP, node.applied(META_GROUP))
    await asyncio.sleep(0.05)
    assert answer.results is None, "states were compared before: no test"
    await wrong.crash()
    await wrong.start()
    await wait_for_leader(world)
    assert [value(await read_counter(host, Level.LINEARIZABLE)) for host in world.hosts] == [1, 1, 1]


@doubt_test()
async def test_doubt_ends_when_a_quorum_agrees(world: SimulatedCluster) -> None:
    """Also while it happens all the time: an answer waits for the doubts before it alone."""

    node = leader_of(world).node
    assert node is not None

    async def fail_again_and_again() -> None:
        while True:
            submit(node, [Command(0, 0, 0, 1, 1, encode_call(Counters.stumble))])
            await asyncio.sleep(0.01)

    failing = asyncio.create_task(fail_again_and_again())
    await asyncio.sleep(0.5)
    async with asyncio.timeout(0.5):
        assert value(await read_counter(leader_of(world), Level.LINEARIZABLE, "x")) == 1
    async with asyncio.timeout(0.5):
        [result] = await submit(node, add("x")).wait()
        assert value(result) == 2
    failing.cancel()


@pytest.mark.parametrize("seed", [1, 2])
@doubt_test()
async def test_state_in_doubt_is_rebuilt_without_a_quorum(world: SimulatedCluster, seed: int) -> None:
    wrong = leader_of(world)
    others = [host for host in world.hosts if host is not wrong]
    await others[0].crash()
    make_counters_fail(wrong)
    async with asyncio.timeout(30):
        assert await add_until_done(world, "unlucky") == 2, "the first attempt counted, too"
    await until(lambda: others[1].node is not None and others[1].node.serving)
    for host in (wrong, others[1]):
        assert value(await read_counter(host, Level.LINEARIZABLE)) == 2


@doubt_test()
async def test_no_doubt_where_states_are_not_compared(world: SimulatedCluster) -> None:
    """One of two followers is away, and other code has made the state of the other."""

    leader = leader_of(world)
    away, other = (host for host in world.hosts if host is not leader)
    await away.crash()
    assert leader.node is not None
    other.node.replicas[META_GROUP].applier.gate.origin = Origin(7, 7)
    await asyncio.sleep(2)
    async with asyncio.timeout(1):
        [failed] = await submit(leader.node, [Command(0, 0, 0, 1, 1, encode_call(Counters.stumble))]).wait()
        assert failed.kind is Kind.FAULT
        assert value(await read_counter(leader, Level.LINEARIZABLE, "x")) == 1


ROUND_TRIP = 0.004
STEADY = NetworkConditions(delay=(2_000, 2_000))


async def apply_and_time(node: Node, commands: list[Command]) -> tuple[Kind, float]:
    """Return the kind of a command's result, and the virtual time from the leader's applying to that result."""
    loop, before, answer = asyncio.get_running_loop(), node.applied(META_GROUP), submit(node, commands)
    await wait_until_applied_beyond(before, node)
    applied_at = loop.time()
    [result] = answer.results or await answer.wait()
    return result.kind, loop.time() - applied_at


@doubt_test()
async def test_a_fault_of_the_leader_alone_is_not_definite(world: SimulatedCluster) -> None:
    await asyncio.sleep(3)
    wrong = leader_of(world)
    machine_of(wrong).counts = Mistyped(machine_of(wrong).counts)
    [result] = await submit(node_of(wrong), add()).wait()
    assert result.kind is Kind.UNKNOWN
    await until(lambda: all(node_of(host).serving for host in world.hosts))
    assert [value(await read_counter(host, Level.LINEARIZABLE)) for host in world.hosts] == [1, 1, 1]


@pytest.mark.parametrize("breaks", [leader_of, follower_of])
@doubt_test()
async def test_a_client_gets_the_result_of_the_majority(
    world: SimulatedCluster, breaks: Callable[[SimulatedCluster], Host]
) -> None:
    await asyncio.sleep(3)
    machine = machine_of(breaks(world))
    machine.counts = Mistyped(machine.counts)
    async with client_of(world, "c", world.hosts) as client:
        assert await client.call(Counters.add, "unlucky") == 1


@pytest.mark.parametrize("nodes, round_trips", [(1, 0), (3, 1), (5, 1)])
def test_a_fault_takes_one_more_round_trip(nodes: int, round_trips: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(3)
        node = node_of(leader_of(world))
        for _ in range(20):
            assert await apply_and_time(node, add("x")) == (Kind.OK, 0)
            kind, waited = await apply_and_time(node, [FAIL])
            assert kind is Kind.FAULT
            assert waited < (round_trips + 0.25) * ROUND_TRIP

    run_scenario(scenario, nodes=nodes, weather=STEADY)


def test_a_fault_is_confirmed_by_followers_that_respond_only_to_heartbeats(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Followers of release 0.6.0 behave like this."""
    monkeypatch.setattr(Follower, "confirm_applied", lambda self: None)

    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(3)
        async with asyncio.timeout(0.15):
            [result] = await submit(node_of(leader_of(world)), [FAIL]).wait()
        assert result.kind is Kind.FAULT

    run_scenario(scenario)


def test_constant_faults_leave_commands_queries_and_watches_working() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(3)
        leader, faults = leader_of(world), []

        async def fail_for_ever() -> None:
            while True:
                faults.append(submit(node_of(leader), [FAIL]))
                await asyncio.sleep(0.001)

        async with client_of(world, "c", [leader]) as client:
            watch = client.watch(Counters.read, "x")
            assert await watch.get() == 1
            watches = node_of(leader).replica(META_GROUP).watches
            failing = asyncio.create_task(fail_for_ever())
            for count in range(2, 12):
                async with asyncio.timeout(0.09):  # less than a heartbeat interval
                    assert await client.call(Counters.add, "x") == count
                    assert await watch.get() == count
                for host in world.hosts:
                    async with asyncio.timeout(0.09):
                        assert value(await read_counter(host, Level.LINEARIZABLE, "x")) == count
            failing.cancel()
            assert watches is not None
            assert node_of(leader).replica(META_GROUP).watches is watches, "a fault has ended the watches"
        async with asyncio.timeout(0.09):
            assert {result.kind for fault in faults for result in await fault.wait()} == {Kind.FAULT}

    run_scenario(scenario, weather=STEADY)


@asynccontextmanager
async def constant_faults(host: Host) -> AsyncIterator[None]:
    """Keep a leader's state in quarantine, with several faults in each round trip."""

    async def fail_for_ever() -> None:
        while True:
            submit(node_of(host), [FAIL])
            await asyncio.sleep(0.005)
            had_gap.append(node_of(host).replica(META_GROUP).state.may.vouch)

    had_gap: list[bool] = []
    failing = asyncio.create_task(fail_for_ever())
    try:
        await asyncio.sleep(0.3)
        had_gap.clear()
        yield
        assert not any(had_gap)
    finally:
        failing.cancel()


async def digest_for_archive(host: Host) -> bool:
    node = node_of(host)
    request = LogRequest(node.cluster_id, META_GROUP, node.applied(META_GROUP), linearizable=False)
    return bool((await ArchiveService(lambda group: node, host.archives, None).read_log(request)).digest)


async def copy_for_split(host: Host) -> bool:
    copier = StateCopier(node_of(host).replica(META_GROUP), lambda: True)
    workspace = copier.open_workspace()
    try:
        return await copier.serialize(workspace) is not None
    finally:
        copier.close_workspace(workspace)


async def recorded_state(host: Host) -> bool:
    state = node_of(host).replica(META_GROUP).state
    applied = state.applied
    await asyncio.sleep(0.3)
    return state.replay.last_state is not None and state.replay.last_state[0] >= applied


@pytest.mark.parametrize("gets", [digest_for_archive, copy_for_split, recorded_state])
def test_constant_faults_do_not_keep_a_state_from_being_passed_on(gets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(3)
        async with constant_faults(leader := leader_of(world)):
            assert await gets(leader)

    run_scenario(scenario, weather=NetworkConditions(delay=(15_000, 20_000)))


@pytest.mark.parametrize("gets", [digest_for_archive, copy_for_split, recorded_state])
def test_a_state_with_a_local_fault_is_not_passed_on(gets) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await asyncio.sleep(3)
        wrong = leader_of(world)
        make_counters_fail(wrong)
        submit(node_of(wrong), add())
        await wait_until_applied_beyond(node_of(wrong).applied(META_GROUP), node_of(wrong))
        assert not await gets(wrong)

    run_scenario(scenario, weather=STEADY)


@doubt_test()
async def test_a_watch_shows_no_unconfirmed_state(world: SimulatedCluster) -> None:
    await asyncio.sleep(3)
    wrong = leader_of(world)
    async with client_of(world, "c", world.hosts) as client:
        watch = client.watch(Counters.read, "x")
        assert await watch.get() == 1
        machine_of(wrong).counts = Mistyped(x=100)
        submit(node_of(wrong), [*add(), *add("x")])
        assert await watch.get() == 2


@pytest.mark.parametrize("faults", [1, 500])
@doubt_test()
async def test_the_leaders_state_wins_despite_faults_if_all_differ(
    world: SimulatedCluster, faults: int
) -> None:
    await asyncio.sleep(3)
    leader = leader_of(world)
    for count, host in enumerate(world.hosts):
        machine_of(host).counts = {"x": 100 if host is leader else count}
    first = submit(node_of(leader), [*add("x"), FAIL])
    for _ in range(faults - 1):
        await asyncio.sleep(0.02)
        submit(node_of(leader), [FAIL])
    assert [result.kind for result in await first.wait()] == [Kind.OK, Kind.FAULT]
    await until(lambda: all(node_of(host).serving for host in world.hosts))
    assert [value(await read_counter(host, Level.LINEARIZABLE, "x")) for host in world.hosts] == [101] * 3


@doubt_test()
async def test_a_replayed_fault_needs_no_second_confirmation(world: SimulatedCluster) -> None:
    await asyncio.sleep(3)
    host = leader_of(world)
    await submit(node_of(host), [FAIL]).wait()
    await add_until_done(world, "x")
    await asyncio.gather(*(stop(each, "kill") for each in world.hosts))
    await host.start()
    await asyncio.sleep(1)
    assert value(await read_counter(host, Level.LOCAL, "x")) == 2


class DoubtsDependencies:
    """The dependencies of `Quarantine`: up to entry 10 a quorum has agreed on the state before this one."""

    applied, awaits_state, differs, rebuilt, events = 10, False, (), 0, None
    imposes_state = False

    def __init__(self) -> None:
        self.applier = SimpleNamespace(sessions=object())
        self.fence = Fence(agreed=10)
        self.state = self.role = self

    def monotonic(self) -> int:
        return 0

    def request_rebuild(self, reason: str) -> None:
        self.rebuilt += 1


@pytest.mark.parametrize(
    "change, now, told, lasts, rebuilt",
    [
        ({}, 999, [], True, 0),
        ({}, 1_000, ["refused"], True, 0),
        ({"agreed": 11}, 1, ["given"], False, 0),
        ({"foreign": True}, 250, [], True, 0),
        ({"foreign": True, "applied": 11}, 249, [], True, 0),
        ({"foreign": True, "applied": 11}, 250, ["given"], False, 0),
        ({"awaits_state": True}, 1, ["refused"], False, 0),
        ({"reason": "it differs"}, 1, ["refused"], False, 0),
        ({"sessions": "of another state"}, 1, ["refused"], False, 0),
        ({"differs": ("n2", "n3"), "imposes_state": True}, 1_000, ["refused"], True, 0),
        ({"differs": ("n2",)}, 999, [], True, 0),
        ({"differs": ("n2",)}, 1_000, ["refused"], False, 1),
    ],
)
def test_doubt_ends(change: dict[str, object], now: int, told: list[str], lasts: bool, rebuilt: int) -> None:
    around: Any = DoubtsDependencies()
    doubts, answers = Quarantine(around, around, around, 1_000), list[str]()
    doubts.add_unconfirmed(5, 0)
    doubts.hold(lambda: answers.append("given"), lambda: answers.append("refused"))
    for name, new in change.items():
        owner = next(each for each in (around.applier, around, around.fence) if hasattr(each, name))
        setattr(owner, name, new)
    doubts.release_confirmed(now)
    assert (answers, bool(doubts), around.rebuilt) == (told, lasts, rebuilt)
