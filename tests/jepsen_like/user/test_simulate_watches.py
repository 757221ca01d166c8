"""`SimulatedClient.watch` in users' simulations."""

from random import Random

import pytest

from jepsen_like import faults, simulate
from jepsen_like.user.client import SimulatedClient
from tests.jepsen_like.user.machines import Counter


@pytest.mark.medium
@pytest.mark.simulate(machine=Counter, seeds=2)
async def test_a_watch_follows_a_counter_through_a_crash_of_the_leader(cluster) -> None:
    client = cluster.client()
    async with client.watch(Counter.read) as totals:
        assert await totals.get() == 0
        await client.call(Counter.add, 3)
        assert await totals.get() == 3
        with pytest.raises(TimeoutError):
            await totals.get(timeout="1s")
        gone = cluster.crash("leader")
        await client.call(Counter.add, 1)
        assert await totals.get() == 4
        cluster.restart(gone)
    await cluster.check()


@pytest.mark.medium
def test_a_workload_can_watch_while_it_writes() -> None:
    async def workload(client: SimulatedClient, random: Random) -> None:
        async with client.watch(Counter.read) as totals:
            before = await totals.get()
            await client.call(Counter.add, 1)
            assert await totals.get() > before

    crash = faults.Crash(at="1500ms", nodes=("leader",), down="1s")
    simulate(Counter, workload, seeds=1, span="3s", faults=[crash])
