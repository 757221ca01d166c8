"""`Client.health` as nodes fail."""

from datetime import timedelta

import pytest

from raftlog import BlockingClient
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of, wait_for_leader
from tests.support.servers import member_of_all


@cluster_test(machine=KeyValue)
async def test_a_cluster_is_healthy_as_long_as_a_quorum_serves(world):
    async with client_of(world, "user") as user:
        assert str(await user.health()) == "healthy"
        first = leader_of(world)
        await first.crash()
        await wait_for_leader(world, among=[host for host in world.hosts if host is not first])
        health = await user.health(timedelta(seconds=10))
        assert health
        assert health.silent_nodes == (f"{first.name}:2",)
        await next(host for host in world.hosts if host not in (first, leader_of(world))).crash()
        began = world.loop.time()
        health = await user.health()
        assert not health
        assert health.problems[0] in str(health)
        assert world.loop.time() - began < 4.1


@cluster_test(machine=KeyValue)
async def test_the_check_writes_nothing(world):
    async with client_of(world, "user", [follower_of(world)]) as user:
        await user.call(KeyValue.put, "k", "v")
        await user.call(KeyValue.count)
        applied = user.applied
        assert await user.health()
        await user.call(KeyValue.count)
        assert user.applied == applied


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.asyncio
async def test_every_state_machine_is_checked(tmp_path, monkeypatch):
    async with member_of_all(tmp_path, KeyValue, {"visits": Counter}) as server, server.client() as client:
        assert await client.health(60)
        assert len(client._router._engines) == 2
        assert await client.machine("visits").health(60)
        assert "nothing" in str(await client.machine("nothing").health(60))


@pytest.mark.real
def test_a_cluster_that_is_not_there_is_reported_and_not_raised():
    with BlockingClient("127.0.0.1:1") as client:
        assert not client.health(timedelta(milliseconds=50))
