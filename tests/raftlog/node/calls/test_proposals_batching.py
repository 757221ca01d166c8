"""How commands share log entries: many under load, none delayed for long, a single one at once."""

import asyncio

from raftlog.node.calls.proposals import BATCHING_THRESHOLD, MAX_BATCHING_DELAY
from raftlog.testing.network import NetworkConditions
from tests.support.cluster import SimulatedCluster, additions, cluster_test, node_of, submit, wait_for_leader

SLOW_NETWORK = NetworkConditions(delay=(100_000, 100_000))
"""A tenth of a second each way: much longer than commands may gather."""


@cluster_test()
async def test_commands_share_entries_under_load(world: SimulatedCluster) -> None:
    node = node_of(await wait_for_leader(world))
    before = node.status().last
    answers = []
    for _ in range(50):
        answers.append(submit(node, additions(BATCHING_THRESHOLD)))
        await asyncio.sleep(0.000_1)
    for answer in answers:
        await answer.wait()
    entries = node.status().last - before
    assert entries <= 15, f"fifty batches that came close together took {entries} entries"


@cluster_test()
async def test_entries_are_pipelined_on_a_slow_network(world: SimulatedCluster) -> None:
    node = node_of(await wait_for_leader(world))
    world.network.conditions = SLOW_NETWORK
    before, began = node.status().last, world.loop.time()
    while world.loop.time() < began + 0.15:  # before any answer can be back
        submit(node, additions(BATCHING_THRESHOLD))
        await asyncio.sleep(0.001)
    entries = node.status().last - before
    assert entries >= 0.15 * 1_000_000 / MAX_BATCHING_DELAY - 2, f"only {entries} entries in 0.15 s"
    await asyncio.sleep(2)


@cluster_test()
async def test_few_commands_are_proposed_at_once(world: SimulatedCluster) -> None:
    node = node_of(await wait_for_leader(world))
    world.network.conditions = SLOW_NETWORK
    before = node.status().last
    for n in range(1, 6):
        submit(node, additions(1))
        await asyncio.sleep(0.03)  # longer than a write takes
        assert node.status().last == before + n
    await asyncio.sleep(2)


@cluster_test()
async def test_commands_wait_only_a_heartbeat_for_a_hanging_write(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    node = node_of(leader)
    before = node.status().last
    leader.disk.hold("sync")
    for _ in range(2):
        submit(node, additions())
        await asyncio.sleep(1.5 * world.settings.heartbeat / 1e6)
    assert leader.disk.hanging_operations("sync")
    leader.disk.release("sync")
    assert node.status().last == before + 2
