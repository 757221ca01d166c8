"""Reads of each consistency level keep their promise at nodes that lag or lose their leader."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest

from raftlog.client import Client, Level
from raftlog.machine.call_errors import CallError
from raftlog.testing.network import NetworkConditions
from statemachines.kv import KeyValue
from tests.support.cluster import SimulatedCluster, client_of, cluster_test, run_cluster
from tests.support.seeds import sampled

READS = 200
SLOW = NetworkConditions(delay=(100, 10_000))


@asynccontextmanager
async def clients_of_each_node(world: SimulatedCluster, level: Level) -> AsyncIterator[list[Client]]:
    """One client of each node, which uses no other."""
    async with AsyncExitStack() as stack:
        yield [
            await stack.enter_async_context(
                client_of(world, f"at-{host.name}", [host], follow=False, level=level)
            )
            for host in world.hosts
        ]


async def isolate_nodes(world: SimulatedCluster, random: Random, done: asyncio.Event) -> None:
    """Isolate one node after the other from the rest, so that it lags; clients still reach it."""
    while not done.is_set():
        host = random.choice(world.hosts).name
        world.network.partition([host], [other.name for other in world.hosts if other.name != host])
        await asyncio.sleep(random.uniform(0.1, 0.9))
        world.network.heal()
        await asyncio.sleep(random.uniform(0.05, 0.5))


def versions_lost(seed: int, level: Callable[[int], Level]) -> tuple[int, int]:
    """A client reads at one node after the other: by how many versions it went back at most, and the last version."""

    async def scenario(world: SimulatedCluster) -> tuple[int, int]:
        random, done = Random(seed), asyncio.Event()
        answered = newest = lost = reflected = 0
        async with clients_of_each_node(world, Level.LOCAL) as clients, asyncio.TaskGroup() as tasks:
            tasks.create_task(isolate_nodes(world, random, done))
            while answered < READS:
                client = random.choice(clients)
                try:
                    if random.random() < 0.3:
                        version = await client.call(KeyValue.put, "key", b"value")
                        assert version > newest, "a write got an earlier version"
                    else:
                        found = await client.at(level(reflected)).call(KeyValue.get, "key")
                        version = 0 if found is None else found.version
                        lost = max(lost, newest - version)
                except CallError:
                    continue
                answered += 1
                newest, reflected = max(newest, version), max(reflected, client.reflected)
            done.set()
        return lost, newest

    return run_cluster(scenario, seed=seed, machine=KeyValue, weather=SLOW)


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(4), [0, 1]))
@pytest.mark.parametrize(
    "level", [Level.at_least, lambda _: Level.LINEARIZABLE], ids=["at least", "linearizable"]
)
def test_a_later_read_through_another_node_sees_no_less(seed: int, level: Callable[[int], Level]) -> None:
    """Writes go through followers too, which answer them before they have applied them."""
    lost, newest = versions_lost(seed, level)
    assert lost == 0, f"a read saw {lost} versions less than an earlier one"
    assert newest > 20, "hardly anything was written: that shows nothing"


@pytest.mark.medium
def test_a_later_local_read_may_see_less() -> None:
    """Otherwise the test above could not fail."""
    assert versions_lost(1, lambda _: Level.LOCAL)[0] > 0


@pytest.mark.medium
@cluster_test(seed=3, machine=KeyValue)
async def test_a_client_sees_its_own_writes_through_a_lagging_node(world: SimulatedCluster) -> None:
    async with clients_of_each_node(world, Level.OWN_WRITES) as clients:
        for number in range(20):
            for client in clients:
                await client.call(KeyValue.put, "key", b"%d" % number)
                found = await client.call(KeyValue.get, "key")
                assert found.value == b"%d" % number
