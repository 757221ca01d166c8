"""A helper in another environment needs more than equal results before its state may cross."""

from tests.raftlog.node.deploying.support import wait_until_in_force
from tests.raftlog.node.deploying.test_releases import (
    SelfSaving,
    Shop,
    deploy,
    leader_last,
    place,
    shop_test,
    totals,
)


@shop_test(machine=SelfSaving)
async def test_equal_results_do_not_prove_the_state_of_a_helper(world):
    first, second, _ = leader_last(world)
    await deploy(first, 2)
    await second.stop()
    await place(world, 1, Shop.place_quietly)
    await deploy(second, 2)
    await wait_until_in_force(first, second)
    assert await totals(world) == {1: 1}
