"""A test that waits for ever on a simulated cluster fails, and says where it waits."""

import asyncio

import pytest

from raftlog.testing.loop import SimTimeLimit, run
from tests.conftest import VIRTUAL_TIME_LIMIT
from tests.support.cluster import run_cluster


@pytest.mark.virtual_time_limit(5)
def test_a_stuck_scenario_fails_with_its_awaits_and_the_cluster_log():
    async def wait_for_nothing():
        await asyncio.Event().wait()

    async def scenario(world):
        await wait_for_nothing()

    with pytest.raises(SimTimeLimit, match=r"limit of 5 s.*\n.*scenario .* > .*wait_for_nothing") as caught:
        run_cluster(scenario, seed=3)
    seed, log = caught.value.__notes__
    assert "under seed 3" in seed
    assert " h1 " in log


def test_a_test_without_the_mark_has_the_default_limit():
    run(asyncio.sleep(VIRTUAL_TIME_LIMIT))
    with pytest.raises(SimTimeLimit):
        run(asyncio.sleep(VIRTUAL_TIME_LIMIT + 1))
