"""The log's digests stop a replay in other surroundings, also on a node that has no records of its own."""

import asyncio

import pytest

from raftlog.core.ids import META_GROUP
from raftlog.core.membership_change import AddLearner
from raftlog.node.state.marks import MARK_INTERVAL
from tests.raftlog.node.deploying.support import ENVIRONMENT, own_fees, pay, till_test, wait_until_ready
from tests.support.cluster import as_member, follower_of, leader_of, node_of, wait_for_equal_states
from tests.support.polling import until


def last_index(world) -> int:
    return node_of(leader_of(world)).status().last


@till_test()
async def test_commands_are_followed_by_one_mark_and_one_record(world):
    await pay(world, 3)
    before = last_index(world)
    await asyncio.sleep(MARK_INTERVAL / 1e6 - 5)
    assert last_index(world) == before
    await asyncio.sleep(3 * MARK_INTERVAL / 1e6)
    assert last_index(world) == before + 2


@pytest.mark.parametrize("tax", [0, 7])
def test_a_new_node_serves_only_after_it_has_reproduced_the_state(tax):
    @till_test(non_members=1)
    async def scenario(world):
        await pay(world, 2)
        await until(lambda: all(own_fees(host) == [1, 1] for host in world.founders), 30)
        new, leader = world.hosts[-1], node_of(leader_of(world))
        ENVIRONMENT["tax"] = tax  # shows in no result
        try:
            await new.bootstrap(world.membership)
            await new.start()
            leader.replica(META_GROUP).raft.propose_membership(
                [AddLearner(as_member(new))], world.clock.monotonic()
            )
            leader.scheduler.schedule_full(META_GROUP)
            replica = node_of(new).replica(META_GROUP)
            if tax:
                await until(lambda: replica.state.replay.mismatch, 30)
                assert not replica.state.may.query
                assert node_of(new).why_not_ready()
            else:
                await wait_until_ready(new)
                assert own_fees(new) == [1, 1]
        finally:
            ENVIRONMENT["tax"] = 0

    scenario()


@till_test()
async def test_a_replica_that_diverges_while_it_serves_is_repaired_whatever_its_surroundings(world):
    await pay(world)
    await wait_for_equal_states(world)
    replica = node_of(follower := follower_of(world)).replica(META_GROUP)
    replica.state.replay._surroundings = {"the file of this host": "1"}
    replica.applier.machine.taxes = 7
    await pay(world)
    await asyncio.sleep(MARK_INTERVAL / 1e6 + 10)
    await wait_until_ready(follower)
    assert (replica.applier.machine.taxes, own_fees(follower)) == (0, [1, 1])
