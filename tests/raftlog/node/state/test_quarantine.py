"""A command failed with an error of the operating system, which other replicas may not have met. Until a quorum has the
same state, the node shows nothing of it."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog import Context, Event, Machine, command, query
from raftlog.core.digests import Origin
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.core.state.fence import Fence
from raftlog.machine.calls import encode_call
from raftlog.machine.event import Position
from raftlog.machine.result import Kind, Result
from raftlog.node import Node
from raftlog.node.state.quarantine import Quarantine
from raftlog.storage.events import EventPortion
from raftlog.transport.client.consistency import Level
from tests.raftlog.node.state.support import FailingOnce
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    current_leader,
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

    @query
    def read(self, name: str) -> int:
        return self.counts[name]


def make_counters_fail(host: Host) -> None:
    machine = machine_of(host)
    machine.counts = FailingOnce(machine.counts)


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
    while node.replica(META_GROUP).deployer.deployment is None:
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
    other.node._replicas[META_GROUP].applier.gate.origin = Origin(7, 7)
    await asyncio.sleep(2)
    async with asyncio.timeout(1):
        [failed] = await submit(leader.node, [Command(0, 0, 0, 1, 1, encode_call(Counters.stumble))]).wait()
        assert failed.kind is Kind.FAULT
        assert value(await read_counter(leader, Level.LINEARIZABLE, "x")) == 1


class DoubtsDependencies:
    """The dependencies of `Quarantine`: up to entry 10 a quorum has agreed on the state before this one."""

    applied, awaits_state, differs, rebuilt, events = 10, False, (), 0, None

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
