"""Under load one follower is spared and the other applies in batches: neither loses or hides a write."""

import asyncio
from datetime import timedelta

import pytest

from raftlog.core.ids import META_GROUP
from raftlog.core.settings import Settings
from raftlog.transport.client.consistency import Level
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    add,
    cluster_test,
    leader_of,
    node_of,
    read,
    run_cluster,
    value,
    wait_for_equal_counters,
    wait_for_leader,
)


async def write_into_a_pause(world: SimulatedCluster) -> tuple[int, Host, Host]:
    """Write until one follower lacks three acknowledged writes; returns their number, the other follower, and it."""
    leader = leader_of(world)
    for count in range(1, 100):
        await add(world, 1)
        ends = {
            node_of(host).replica(META_GROUP).raft.state.log.last.index: host
            for host in world.hosts
            if host is not leader
        }
        if max(ends) - min(ends) >= 3:
            return count, ends[max(ends)], ends[min(ends)]
    pytest.fail("no follower was spared")


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(8))
def test_writes_outlive_a_power_failure_of_the_two_nodes_that_have_them(seed: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        count, needed, spared = await write_into_a_pause(world)
        leader = leader_of(world)
        await asyncio.gather(leader.crash(), needed.crash())
        await asyncio.sleep(3)  # the spared one campaigns alone
        await needed.start()
        assert await wait_for_leader(world, among=[needed, spared]) is needed
        await wait_for_equal_counters(world, count)

    run_cluster(scenario, seed=seed)


@cluster_test()
async def test_followers_have_applied_all_a_heartbeat_after_the_last_write(world: SimulatedCluster) -> None:
    count, *followers = await write_into_a_pause(world)
    await asyncio.sleep(0.13)
    assert [value(await read(node_of(host), level=Level.LOCAL)) for host in followers] == [count, count]


@cluster_test(settings=Settings(election_timeout=timedelta(seconds=3), heartbeat=timedelta(seconds=1)))
async def test_a_read_at_a_follower_waits_for_no_pause(world: SimulatedCluster) -> None:
    time, written = asyncio.get_running_loop().time, 0
    for which in (0, 1, 1, 1):
        count, *followers = await write_into_a_pause(world)
        written += count
        began = time()
        assert value(await read(node_of(followers[which]))) == written
        assert time() - began < 0.05
