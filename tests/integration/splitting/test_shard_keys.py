"""A shard knows its numbers before its first command, so that no command stores a row of another shard."""

import asyncio

import pytest

from raftlog import MachineFault, shard_of_key
from raftlog.core.versions import CHECKS_SHARD_KEYS, LEVEL
from raftlog.machine.shard_key import ShardNumbers
from raftlog.recovery.archive.resharding import multiply_shards
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.shards.admin.splits import begin_trial, plan_split
from raftlog.testing.loop import run
from raftlog.testing.network import NetworkConditions
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    client_of,
    cluster_test,
    run_cluster,
    wait_for_leader,
)
from tests.support.placement import add_placed, group_leader, hosts_of, split_machine
from tests.support.polling import until
from tests.support.split_bank import HERE, THERE, USERS
from tests.support.split_points import Points, UnmarkedPoints
from tests.support.splitting import findings, operator_of, warnings_of

pytestmark = pytest.mark.medium

NEAR = next(user for user in USERS if shard_of_key(user, 4) == (shard_of_key(HERE, 4) + 2) % 4)
"""Shares a shard with `HERE` among two shards, but not among four."""


def numbers_of(world, group):
    return [host.node.replica(group).applier.tables.shard_identity.numbers for host in hosts_of(world, group)]


async def give(world, friend):
    async with client_of(world, "c") as client:
        await client.call(Points.give, HERE, friend)


async def assert_is_rejected(world, friend):
    async with client_of(world, "c") as client:
        before = await client.call(Points.balance, HERE)
        with pytest.raises(MachineFault):
            await client.call(Points.give, HERE, friend)
        assert await client.call(Points.balance, HERE) == before
    assert any(f"Points.balances is divided by key, and its key {friend!r}" in line for line in world.log)


@cluster_test(nodes=3)
async def test_new_shards_check_their_keys_also_after_a_restart_from_a_snapshot(world):
    groups, members = await add_placed(world, "points", Points, shards=2), await operator_of(world)
    await assert_is_rejected(world, THERE)
    for address in members.known:
        await members.operator.snapshot(address, groups[0])
    for host in world.hosts:
        await host.crash()
    for host in world.hosts:
        await host.start()
    await assert_is_rejected(world, THERE)
    await asyncio.sleep(5)
    for shard, group in enumerate(groups):
        assert numbers_of(world, group) == [ShardNumbers(shard, 2)] * 3
        assert len({host.node.replica(group).applier.digest for host in world.hosts}) == 1


@cluster_test(machine=Points, nodes=3)
async def test_children_check_commands_and_inherited_timers_against_their_own_numbers(world):
    await give(world, THERE)
    await split_machine(world, "points", 2)
    await assert_is_rejected(world, THERE)
    await give(world, NEAR)
    async with client_of(world, "c") as client:
        await client.call(Points.give_later, HERE, NEAR)
        await split_machine(world, "points", 4)
        assert await client.call(Points.balance, HERE) == 2
        await asyncio.sleep(10)
        assert await client.call(Points.balance, HERE) == 2
    await assert_is_rejected(world, NEAR)


@cluster_test(nodes=1)
async def test_a_placed_group_without_shards_has_no_numbers(world):
    [group] = await add_placed(world, "points", Points, replicas=1)
    await give(world, THERE)
    assert numbers_of(world, group) == [None]


@cluster_test(nodes=3, level=CHECKS_SHARD_KEYS - 1)
async def test_the_check_begins_when_the_level_rises_within_a_term(world):
    group, _ = await add_placed(world, "points", Points, shards=2)
    world.level, (*others, last) = LEVEL, world.hosts
    if group_leader(world, group) is last:
        last, others = others[0], [others[1], last]
    for host in others:
        await host.stop()
        await host.start()
        await asyncio.sleep(10)
    await give(world, THERE)
    assert numbers_of(world, group) == [None] * 3

    await last.stop()
    await give(world, THERE)
    leader = group_leader(world, group)
    replica, term = leader.node.replica(group), leader.node.term(group)
    await last.start()
    await until(lambda: replica.raft.state.membership.versions.level == LEVEL, 60, interval=0.001)
    await assert_is_rejected(world, THERE)
    await until(lambda: numbers_of(world, group) == [ShardNumbers(0, 2)] * 3)
    assert replica.applier.applied.term == term

    members = await operator_of(world)
    assert f"has the key {THERE!r} of shard 1" in await warnings_of(members)
    async with client_of(world, "c") as client:
        await client.call(Points.forget, HERE, THERE)
    await asyncio.sleep(5)
    assert "ByKey" not in await warnings_of(members)


@cluster_test(nodes=1)
async def test_a_class_without_marks_has_the_numbers_that_a_later_class_needs(world):
    group, _ = await add_placed(world, "points", UnmarkedPoints, shards=2, replicas=1)
    await give(world, THERE)
    assert numbers_of(world, group) == [ShardNumbers(0, 2)]


@cluster_test(machine=Points, nodes=1)
async def test_trials_and_dry_runs_of_shards_report_the_keys_that_children_would_reject(world):
    await split_machine(world, "points", 2)
    await begin_trial(members := await operator_of(world), "points", 4)
    await assert_is_rejected(world, THERE)
    async with client_of(world, "c") as client:
        assert await client.call(Points.balance, HERE) == 0
    await asyncio.sleep(1)
    assert await findings(members, "points", 4) == {("UnmarkedPoints.give", "other_shard"): 1}
    await give(world, NEAR)
    assert await findings(members, "points", 4) == {("UnmarkedPoints.give", "other_shard"): 2}
    assert "stores the key" in (await plan_split(members, "points", 4)).problem


@pytest.mark.parametrize("level", [CHECKS_SHARD_KEYS - 1, LEVEL])
@pytest.mark.parametrize("shards, friend", [(2, THERE), (4, NEAR)])
def test_restored_shards_check_against_their_present_numbers(tmp_path, level, shards, friend):
    async def back_up(world):
        await split_machine(world, "points", 2)
        await give(world, HERE)
        await back_up_to(SimNodes(world), file)

    async def restore_and_check():
        cluster = contents.header.cluster + 1
        world = SimulatedCluster(1, machine=Points, weather=NetworkConditions(), cluster=cluster)
        world.hosts = world.founders = [Host(world, 10 * cluster)]
        await restore(file, contents, [world.hosts[0].disk], clock=world.clock)
        await world.start()
        await wait_for_leader(world)
        await asyncio.sleep(5)
        await give(world, HERE)
        await assert_is_rejected(world, friend)
        await world.stop()

    file = tmp_path / "backup"
    run_cluster(back_up, machine=Points, nodes=1, level=level)
    contents = check_backup(file)
    if shards > 2:
        old, file = file, tmp_path / "multiplied"
        contents = asyncio.run(
            multiply_shards(
                old, contents, file, {"points": shards}, classes={"points": Points}, is_confirmed=True
            )
        )
    run(restore_and_check(), seed=1)
