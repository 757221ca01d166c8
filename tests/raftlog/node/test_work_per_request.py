"""Counts the turns, messages, syncs and encodings of writes, reads and rest on a simulated cluster.

Virtual time and one seed make the counts equal on every machine, so a change that adds a message or a sync to each
write fails here, however fast the machine is. Raise a limit only with the reason in the commit.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

import raftlog.node.calls.proposals as proposals
import raftlog.storage.segments.records as batch
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import encode_call
from raftlog.node import Node
from raftlog.testing.disk import SimDisk
from raftlog.testing.transport import SimTransport
from tests.raftlog.server.failing_disks import slow_down_syncs
from tests.support.cluster import (
    SimulatedCluster,
    add,
    cluster_test,
    leader_of,
    node_of,
    read,
    run_cluster,
    wait_for_equal_states,
)
from tests.support.tally import Tally

COUNTED = {
    "turns": (Node, "_run_round"),
    "full turns": (Node, "_maintain"),
    "messages": (SimTransport, "send"),
    "syncs": (SimDisk, "_sync"),
    "entries proposed": (proposals, "encode_commands"),
    "entries written": (batch, "encode_entry"),
}
"""What is counted, over all three nodes: calls of these functions."""

Write = Callable[[int], Awaitable[None]]


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    counts: Counter[str] = Counter()

    def count(name: str, owner: object, function: str) -> None:
        original = getattr(owner, function)

        def counted(*args: object) -> object:
            counts[name] += 1
            return original(*args)

        monkeypatch.setattr(owner, function, counted)

    for name, (owner, function) in COUNTED.items():
        count(name, owner, function)
    return counts


async def one_after_the_other(write: Write) -> None:
    for _ in range(1000):
        await write(1)


async def by_fifty_callers(write: Write) -> None:
    async def caller() -> None:
        for _ in range(20):
            await write(1)

    await asyncio.gather(*(caller() for _ in range(50)))


async def in_calls_of_a_hundred(write: Write) -> None:
    for _ in range(10):
        await write(100)


def writer(world: SimulatedCluster) -> Write:
    node = leader_of(world).node
    assert node is not None

    async def write(count: int) -> None:
        answered = asyncio.get_running_loop().create_future()
        commands = [Command(0, 0, 0, 1, 1, encode_call(Tally.add, "x", 1))] * count
        node.submit(META_GROUP, commands, partial(answer, answered))
        await answered

    return write


def answer(answered: asyncio.Future, _: object) -> None:
    answered.set_result(None)


# In the order of `COUNTED`, a tenth to a quarter above what the seed gives.
@pytest.mark.medium
@pytest.mark.parametrize(
    "load, most",
    [
        (one_after_the_other, (2450, 100, 2450, 2300, 1000, 3000)),
        (by_fifty_callers, (52, 5, 50, 48, 20, 60)),
        (in_calls_of_a_hundred, (25, 5, 25, 24, 10, 30)),
    ],
)
def test_work_of_a_thousand_writes(
    load: Callable[[Write], Awaitable[None]], most: tuple[int, ...], work: Counter[str]
) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        for host in world.hosts:
            slow_down_syncs(host, 0.0003)
        await wait_for_equal_states(world)
        write = writer(world)
        await write(1)
        work.clear()
        await load(write)
        found = [work[name] for name in COUNTED]
        missing = [
            name for name, count in zip(COUNTED, found, strict=True) if not count and name != "full turns"
        ]
        assert not missing, f"not counted any more: {missing}"
        over = [
            f"{count} {name}, at most {limit}"
            for name, count, limit in zip(COUNTED, found, most, strict=True)
            if count > limit
        ]
        assert not over, over

    run_cluster(scenario)


@pytest.mark.medium
@cluster_test()
async def test_work_of_a_thousand_reads(world: SimulatedCluster, work: Counter[str]) -> None:
    await add(world, 1)
    await asyncio.sleep(1)
    work.clear()
    for _ in range(1000):
        await read(node_of(leader_of(world)))
    assert work["messages"] <= 2550
    assert work["turns"] <= 3500


@cluster_test()
async def test_work_of_an_idle_minute(world: SimulatedCluster, work: Counter[str]) -> None:
    await asyncio.sleep(1)
    work.clear()
    await asyncio.sleep(60)
    assert work["messages"] <= 1000
    assert work["full turns"] <= 100
    assert not work["syncs"]
