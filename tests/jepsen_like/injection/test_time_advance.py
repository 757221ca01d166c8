"""`advance_time` fires timers and ends TTLs. The same scenario runs in a simulation and on real nodes."""

import pytest

from jepsen_like.sim.verdict import Violation
from statemachines.kv import KeyValue
from tests.jepsen_like.injection.machines import Alarms

WEEK = 7 * 24 * 60


async def timers_fire_at_their_times(cluster):
    async with cluster.application().client(deadline=60, session_ttl=600) as client:
        session, first_day = await client.call(Alarms.session_and_day, "seat")
        for alarm in ("seat", 15), ("daily", 24 * 60, 9), ("week", WEEK):
            await client.call(Alarms.set, *alarm)
        await cluster.advance_time("10min")
        assert await client.call(Alarms.delays, "seat") == []
        await cluster.advance_time("5min")
        assert await client.call(Alarms.delays, "seat") == [15]

        async with cluster.kill("n1"):
            await cluster.advance_time("3d")
        await (await cluster.kill()).end()
        async with cluster.pause("n2"):
            await cluster.advance_time("4d")
        assert await client.call(Alarms.delays, "week") == [WEEK]
        assert await client.call(Alarms.delays, "daily") == [24 * 60] * 7
        await client.call(Alarms.set, "often", 1, 100)
        await cluster.advance_time("20min")
        assert await client.call(Alarms.delays, "often") == [1] * 20
        later_session, day = await client.call(Alarms.session_and_day, "seat")
        assert later_session == session
        assert 7 < day - first_day < 7.1
    await cluster.check()


@pytest.mark.medium
@pytest.mark.simulate(machine=Alarms, seeds=2, another_process=False, slow=None)
async def test_in_a_simulation(cluster):
    await timers_fire_at_their_times(cluster)


@pytest.mark.medium
@pytest.mark.simulate(machine=Alarms, seeds=1, shards=2, nodes=4, another_process=False, slow=None)
async def test_in_simulated_shards(cluster):
    await timers_fire_at_their_times(cluster)


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.raft_cluster(machine=Alarms)
async def test_on_real_nodes(async_raft_cluster):
    await timers_fire_at_their_times(async_raft_cluster)


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(nodes=1)
def test_a_ttl_ends_also_after_a_split(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        client.call(KeyValue.put_with_ttl, "k", b"v", "1h")
        raft_cluster.advance_time("30min")
        raft_cluster.split(2)
        assert client.call(KeyValue.get, "k") is not None
        raft_cluster.advance_time("30min")
        assert client.call(KeyValue.get, "k") is None


@pytest.mark.medium
@pytest.mark.simulate(machine=Alarms, seeds=1, another_process=False, slow=None)
async def test_time_needs_a_majority(cluster):
    await cluster.client().call(Alarms.set, "seat", 15)
    async with cluster.kill("n1", "n2"):
        with pytest.raises(Violation, match="End the faults"):
            await cluster.advance_time("1h")
