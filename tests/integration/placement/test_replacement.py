"""Placed groups follow a member that is replaced, or whose address changes."""

import asyncio

import pytest
from msgspec.structs import replace

from raftlog.core.membership_change import AddLearner, Describe
from tests.support.cluster import as_member, cluster_test, follower_of, leader_of
from tests.support.placement import add_placed, group_leader, group_list, increment, members_of
from tests.support.polling import until
from tests.support.tally import Tally


async def replace_member(world, old, new):
    await new.bootstrap(world.membership)
    await new.start()
    successor = replace(as_member(new), promote_when_ready=True, replaces=old.id)
    await members_of(world).change([AddLearner(successor)], all_groups=False)


def is_replaced(world, new):
    placements = group_list(world).placements.values()
    return all(new.id in placement.nodes and not placement.is_moving for placement in placements)


@pytest.mark.medium
@cluster_test(non_members=1)
async def test_a_wiped_node_of_three_gets_48_shards_back_within_seconds(world):
    groups = await add_placed(world, "t", Tally, shards=48)
    old, new = follower_of(world), world.hosts[3]
    await old.crash()
    await asyncio.sleep(3)
    terms = [group_leader(world, group).node.term(group) for group in groups]
    new.name = old.name
    await replace_member(world, old, new)
    await until(lambda: is_replaced(world, new), 6, interval=0.2)
    assert [group_leader(world, group).node.term(group) for group in groups] == terms


@cluster_test(non_members=1)
async def test_a_running_member_keeps_its_vote_until_its_replacement_has_the_replica(world):
    groups = await add_placed(world, "t", Tally, shards=3)
    await replace_member(world, follower_of(world), new := world.hosts[3])
    while not is_replaced(world, new):
        assert {len(placement.wanted) for placement in group_list(world).placements.values()} == {3}
        await asyncio.sleep(0.05)
    assert [await increment(world, group) for group in groups] == [1, 1, 1]


@cluster_test()
async def test_placed_groups_follow_a_new_address(world):
    groups = await add_placed(world, "t", Tally, shards=3)
    moved = follower_of(world)
    await moved.stop()
    moved.name = "elsewhere"
    await leader_of(world).node.request(
        0, lambda raft, now: raft.propose_membership([Describe(as_member(moved))], now)
    )
    await moved.start()
    await until(
        lambda: all(
            moved.node.status(group).membership.member(moved.id) == as_member(moved) for group in groups
        )
    )
