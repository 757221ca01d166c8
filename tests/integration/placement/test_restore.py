"""Restores of placed state machines onto other nodes, whole and in shares."""

import asyncio

import pytest
from msgspec.structs import replace

from raftlog.admin import StatusReply
from raftlog.admin.bootstrap import CannotInitialise, plan_bootstrap, plan_initial_cluster
from raftlog.core.membership_change import AddLearner
from raftlog.shards.extension import Shards
from raftlog.storage import StorageRefused
from raftlog.storage.directory.restored import Share
from raftlog.util.failpoints import FailpointCrash
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, restored
from tests.support.cluster import as_member, run_cluster, wait_for_leader
from tests.support.placement import (
    add_placed,
    change_placement,
    group_list,
    hosts_of,
    increment,
    join,
    members_of,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally

pytestmark = pytest.mark.virtual_time

REPLICAS = {1: 3, 2: 3, 3: 1}


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    """A backup of four nodes after a move, in which each group has counted up to its id."""
    file = tmp_path_factory.mktemp("placed") / "backup"

    async def scenario(world):
        for group, replicas in REPLICAS.items():
            await add_placed(world, f"t{group}", Tally, replicas=replicas)
            for _ in range(group):
                await increment(world, group)
        await change_placement(world, drain=(1,))
        await wait_until_balanced(world)
        await change_placement(world, paused=True)
        await back_up_to(SimNodes(world), file)

    run_cluster(scenario, nodes=4)
    return file


@pytest.mark.medium
@pytest.mark.parametrize("nodes, in_shares, seed", [(1, False, 1), (2, True, 2), (4, False, 3), (5, True, 4)])
async def test_restored_cluster_survives_crashes_and_gives_replicas_to_a_new_node(
    backup, nodes, in_shares, seed
):
    world = await restored(backup, nodes, in_shares=in_shares, seed=seed)
    first = world.founders[0]
    first.rules = "bootstrap.before_rename=crash"
    with pytest.raises(FailpointCrash):
        await first.bootstrap(world.membership)
    first.disk, first.rules = first.disk.after_crash(), ""
    await world.start()
    for _ in range(3):
        await asyncio.sleep(world.random.uniform(0, 2))
        for host in world.random.sample(world.founders, nodes // 2 + 1):
            await host.crash()
            await host.start()
    await wait_for_leader(world, among=world.founders)
    await join(world, world.hosts[-1])
    await wait_until_balanced(world)
    assert len(world.hosts[-1].node.groups()) > 1
    for group, replicas in REPLICAS.items():
        assert await increment(world, group) == group + 1
        assert len(group_list(world).placement_of(group).holders) == min(replicas, nodes + 1)
    await world.stop()


async def test_shares_store_each_replica_once_and_move_nothing(backup):
    world = await restored(backup, 4, in_shares=True)
    parts = [sum(name.endswith(".part") for name in await host.disk.names()) for host in world.founders]
    assert sorted(parts) == [2, 3, 3, 3]
    await world.start()
    await wait_until_balanced(world)
    assert {group: len(hosts_of(world, group)) for group in REPLICAS} == REPLICAS
    assert not any("is moving" in line for line in world.log)
    await world.stop()


async def test_interrupted_init_resumes_after_placed_groups_have_begun(backup):
    world = await restored(backup, 4, in_shares=True)
    *early, late = world.founders
    for host in early:
        await host.bootstrap(world.membership)
        await host.start()
    await asyncio.sleep(4)
    statuses = dict(await world.operator().statuses([f"{host.name}:2" for host in early]))
    assert any(group.membership_index for status in statuses.values() for group in status.groups)
    statuses["late"] = StatusReply(node_id=late.id, name=late.name)
    assert plan_bootstrap(statuses, 5).waiting == ("late",)
    await world.stop()


async def test_a_new_node_can_lead_right_after_the_restore(backup):
    world = await restored(backup, 3)
    for host in world.founders[:2]:  # the placer waits a few seconds for the third founder
        await host.bootstrap(world.membership)
        await host.start()
    leader, new = await wait_for_leader(world, among=world.founders[:2]), world.hosts[-1]
    await new.bootstrap(world.membership)
    await new.start()
    member = replace(as_member(new), promote_when_ready=True, priority=1)
    await members_of(world).change([AddLearner(member)], all_groups=False)
    await until(
        lambda: new.id in leader.node.status().membership.voters and not leader.node.status().membership.joint
    )
    await leader.node.transfer(0, new.id)
    await until(lambda: new.node.extension(Shards).placer.status, 20, interval=0.1)
    await world.stop()


async def test_a_node_rejects_voters_without_all_shares(backup):
    world = await restored(backup, 4, in_shares=True)
    lacking = Share.of(world.founders.pop().id, 4)
    with pytest.raises(StorageRefused, match=f"no node was restored with --share {lacking}"):
        await world.start()


@pytest.mark.parametrize(
    "shares_by_node, problem",
    [
        ({3: 3, 4: 3}, "no node was restored with --share 3/3"),
        ({3: 3, 6: 3, 5: 3}, "no node was restored with --share 2/3"),
        ({2: 2, 3: 2, 4: 2}, "3 nodes have 2 shares"),
        ({2: 2, 3: 0}, "n2 has share 1/2, and n3 has no share"),
        ({2: 2, 4: 3}, "n2 has share 1/2, and n4 has share 2/3"),
    ],
)
def test_init_needs_each_share_once(shares_by_node, problem):
    nodes = {
        f"n{node}": StatusReply(node_id=node, name=f"n{node}", restored={"cluster_id": 7, "shares": shares})
        for node, shares in shares_by_node.items()
    }
    with pytest.raises(CannotInitialise, match=problem):
        plan_bootstrap(nodes, 5)
    with pytest.raises(CannotInitialise, match=problem):
        plan_initial_cluster(nodes, len(nodes))
