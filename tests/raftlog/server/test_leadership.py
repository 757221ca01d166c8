"""`Server.leading` on simulated clusters."""

import asyncio
from contextlib import suppress

import pytest

from raftlog import LeadershipLost
from tests.support.cluster import cluster_test, leader_of


@cluster_test()
async def test_the_block_follows_the_leadership_with_rising_terms(world):
    running, terms = set(), []

    async def work(host):
        while True:
            with suppress(LeadershipLost):
                async with host.server.leading() as term:
                    terms.append(term)
                    running.add(host)
                    try:
                        await asyncio.Event().wait()
                    finally:
                        running.remove(host)

    tasks = [asyncio.create_task(work(host)) for host in world.hosts]
    await asyncio.sleep(1)
    first = leader_of(world)
    assert running == {first}
    world.network.isolate(first.name, [host.name for host in world.hosts if host is not first])
    await asyncio.sleep(6)
    assert running == {leader_of(world)} != {first}
    assert terms == sorted(set(terms))
    await world.stop()
    assert not running
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)
    assert all(task.cancelled() for task in tasks)


@cluster_test(nodes=1)
async def test_the_blocks_own_timeout_and_a_wrong_name_are_not_a_lost_leadership(world):
    server = leader_of(world).server
    with pytest.raises(TimeoutError):
        async with server.leading(), asyncio.timeout(1):
            await asyncio.Event().wait()
    with pytest.raises(ValueError, match="carts"):
        async with server.leading("carts"):
            pass
