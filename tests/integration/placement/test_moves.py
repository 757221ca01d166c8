"""Replicas follow the members: growth, repair, draining and restarts."""

import asyncio

from tests.support.cluster import SMALL, cluster_test
from tests.support.placement import (
    add_tallies,
    change_placement,
    group_leader,
    hosts_of,
    increment,
    join,
    replica_counts,
    wait_until_balanced,
)
from tests.support.polling import until


@cluster_test(non_members=3, retention=SMALL)
async def test_new_nodes_get_their_share_of_replicas_and_leaders(world):
    groups = await add_tallies(world, 6)
    for host in world.hosts[3:]:
        await join(world, host)
    await wait_until_balanced(world)
    assert replica_counts(world) == dict.fromkeys(range(1, 7), 3)
    assert sum("has moved to" in line for line in world.log) == 9
    await until(lambda: len({group_leader(world, group) for group in groups} - {None}) == 6, 60, interval=0.5)
    for group in groups:
        assert await increment(world, group) == 61
        assert sum(bool(host.node.wal.snapshots.all(group)) for host in world.hosts) == 3


@cluster_test(nodes=4, retention=SMALL)
async def test_a_dead_node_is_replaced_after_the_delay_and_gets_new_replicas_when_it_returns(world):
    groups, lost = await add_tallies(world, 4), world.hosts[3]
    await change_placement(world, repair_after=20_000_000)
    await lost.crash()
    await asyncio.sleep(18)
    assert replica_counts(world) == dict.fromkeys(range(1, 5), 3)
    await until(lambda: replica_counts(world) == dict.fromkeys(range(1, 4), 4), interval=0.2)
    await lost.start()
    await wait_until_balanced(world)
    assert replica_counts(world) == dict.fromkeys(range(1, 5), 3)
    # The log now has records of the deleted replicas, followed by records of the new replicas.
    await lost.crash()
    await lost.start()
    await until(lambda: lost.node.serving)
    assert not lost.node.impairments
    assert [await increment(world, group) for group in groups] == [61] * 4


@cluster_test(nodes=2)
async def test_a_single_replica_moves_away_and_back(world):
    [group] = await add_tallies(world, 1, replicas=1)
    [home] = hosts_of(world, group)
    [other] = set(world.hosts) - {home}
    for count, (source, target) in enumerate([(home, other), (other, home)], 61):
        await change_placement(world, drain=(source.id,), undrain=(target.id,))
        await wait_until_balanced(world)
        await until(lambda target=target: hosts_of(world, group) == [target])
        assert await increment(world, group) == count
