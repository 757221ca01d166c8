"""What operators see of placement, and how they steer it."""

import asyncio

import pytest

from raftlog.admin.machines import list_machines
from raftlog.admin.members import ChangeNotDone, commands
from raftlog.admin.members.placement import wait_for_placement
from raftlog.admin.reports.status import cluster_problem, cluster_warnings, machine_values
from raftlog.core.membership import Member
from raftlog.core.membership_change import AddLearner
from raftlog.machine.builtin.groups import MachineNotChanged
from raftlog.shards.extension import Shards
from tests.support.cluster import cluster_test, follower_of, leader_of, wait_for_leader
from tests.support.placement import (
    add_placed,
    change_placement,
    group_list,
    hosts_of,
    members_of,
    replica_counts,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally


async def statuses(world):
    members = members_of(world)
    return await members.operator.statuses(members.known)


async def remove(world, host):
    await commands.remove(members_of(world), [host.name], force=False, timeout=10, patience=30)


async def crash(world, host):
    await host.crash()
    await asyncio.sleep(8)
    await wait_for_leader(world, among=[other for other in world.hosts if other.node])


@cluster_test(nodes=4)
async def test_status_names_the_nodes_and_what_is_short(world):
    [group] = await add_placed(world, "t", Tally)
    await wait_until_balanced(world)
    answers, hosts = await statuses(world), hosts_of(world, group)
    assert (cluster_problem(answers), list(cluster_warnings(answers))) == (None, [])
    assert machine_values(answers)[1]["nodes"] == [host.name for host in hosts]
    assert (await list_machines(members_of(world)))[1].replicas == 3
    await crash(world, hosts[-1])
    warnings = "\n".join(cluster_warnings(await statuses(world)))
    assert "short of replicas: t (2 of 3)" in warnings
    assert f"unless {hosts[-1].name} returns, the repair of its replicas begins in 29" in warnings


@cluster_test(nodes=4)
async def test_a_dry_run_and_a_pause_show_the_plan_and_move_nothing(world):
    [group] = await add_placed(world, "t", Tally)
    before, host = group_list(world), hosts_of(world, group)[0]
    [move] = (await change_placement(world, drain=(host.id,), dry_run=True)).planned
    assert (move.source, move.reason, group_list(world)) == (host.name, "drain", before)
    await change_placement(world, paused=True)
    with pytest.raises(ChangeNotDone, match="placement is paused"):
        await remove(world, host)
    assert not group_list(world).policy.draining
    await change_placement(world, drain=(host.id,))
    await asyncio.sleep(10)
    assert group_list(world).placements == before.placements
    await change_placement(world, paused=False)
    await wait_for_placement(members_of(world), patience=30)
    assert host.id not in replica_counts(world)


@cluster_test(nodes=4)
async def test_remove_drains_a_member_unless_too_few_would_remain(world):
    [group] = await add_placed(world, "t", Tally)
    first, second, _ = hosts_of(world, group)
    await remove(world, first)
    await first.stop()
    assert len(hosts_of(world, group)) == 3
    await wait_until_balanced(world)
    with pytest.raises(ChangeNotDone, match="t has 3 replicas, and only 2 nodes would remain"):
        await remove(world, second)
    assert group_list(world).policy.draining == ()


@cluster_test(nodes=4)
async def test_undrain_cancels_a_removal(world):
    await add_placed(world, "t", Tally, shards=8)
    host = follower_of(world)
    removal = asyncio.gather(remove(world, host), return_exceptions=True)
    await until(lambda: group_list(world).policy.draining)
    await change_placement(world, undrain=(host.id,))
    async with asyncio.timeout(5):
        [error] = await removal
    assert isinstance(error, ChangeNotDone)
    assert f"cancelled the drain of {host.name}" in str(error)
    assert host.id in leader_of(world).node.member_ids(0)


@cluster_test(nodes=4)
async def test_removing_a_dead_member_repairs_at_once(world):
    [group] = await add_placed(world, "t", Tally)
    await crash(world, dead := hosts_of(world, group)[0])
    await remove(world, dead)
    assert [len(host.node.status(group).membership.voters) for host in hosts_of(world, group)] == [3] * 3


@cluster_test()
async def test_a_dead_member_with_the_only_replica_is_not_removed(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    await crash(world, dead := hosts_of(world, group)[0])
    with pytest.raises(ChangeNotDone, match="t would lose the majority"):
        await remove(world, dead)
    successor = Member(9, "h9", "h9:1", "h9:2", promote_when_ready=True, replaces=dead.id)
    with pytest.raises(ChangeNotDone, match="t would lose the majority"):
        await members_of(world).change([AddLearner(successor)])
    [warning] = (await change_placement(world)).warnings
    assert warning.startswith("no majority of the replicas of t responds")


@cluster_test()
async def test_shards_get_three_replicas_as_soon_as_there_are_three_nodes(world):
    await add_placed(world, "first", Tally, replicas=1)
    await change_placement(world, drain=(1,))
    [group] = await add_placed(world, "t", Tally, shards=1, replicas=0)
    assert list((await wait_until_balanced(world)).problems()) == ["short of replicas: t.0 (2 of 3)"]
    await change_placement(world, undrain=(1,))
    await wait_until_balanced(world)
    assert len(hosts_of(world, group)) == 3


@cluster_test(nodes=4)
async def test_a_plan_that_depends_on_one_zone_has_a_warning(world):
    twin = world.hosts[3]
    await twin.stop()
    twin.zone = "h1"
    await twin.start()
    await wait_for_leader(world)
    await add_placed(world, "t", Tally)
    assert not (await wait_until_balanced(world)).warnings
    [warning] = (await change_placement(world, drain=(2,), dry_run=True)).warnings
    assert warning.startswith("the loss of one zone would stop t:")


@cluster_test()
async def test_the_number_of_replicas_changes_only_on_request(world):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    assert await add_placed(world, "t", Tally, replicas=1) == [group]
    with pytest.raises(MachineNotChanged, match="raftlog placement replicas t 3"):
        await add_placed(world, "t", Tally, replicas=3)
    with pytest.raises(MachineNotChanged, match="cannot have 4 replicas"):
        await change_placement(world, machine="t", replicas=4)
    for count in 3, 1:
        await change_placement(world, machine="t", replicas=count)
        await wait_for_placement(members_of(world), patience=30)
        assert len(replica_counts(world)) == count


@cluster_test(nodes=4)
async def test_a_rolling_restart_moves_nothing(world):
    await add_placed(world, "t", Tally)
    await wait_until_balanced(world)
    before = group_list(world)
    for host in world.hosts:
        await host.stop()
        await asyncio.sleep(10)
        await host.start()
        await until(lambda host=host: host.node.serving)
    await wait_until_balanced(world)
    assert group_list(world) == before


@cluster_test(nodes=4)
async def test_a_member_can_be_removed_during_an_election(world):
    await add_placed(world, "t", Tally, shards=2)
    lost = leader_of(world)
    await lost.crash()
    await remove(world, lost)
    assert lost.id not in leader_of(world).node.member_ids(0)


@cluster_test(nodes=4)
async def test_an_idle_cluster_is_polled_rarely_and_a_failure_still_shows_soon(world):
    await add_placed(world, "t", Tally, shards=4)
    await wait_until_balanced(world)
    placer, rounds = leader_of(world).node.extension(Shards).placer, {}
    for _ in range(100):
        rounds[id(placer.status)] = placer.status
        await asyncio.sleep(0.2)
    assert 3 <= len(rounds) <= 6
    await wait_until_balanced(world)
    await follower_of(world).crash()
    await until(lambda: placer.status.short, 5)


@cluster_test(nodes=4)
async def test_a_drain_does_not_count_on_a_dead_node(world):
    await add_placed(world, "t", Tally)
    await change_placement(world, repair_after=4_000_000)
    dead = follower_of(world)
    await crash(world, dead)
    with pytest.raises(MachineNotChanged, match=rf"only 2 nodes would remain \(dead: {dead.name}\)"):
        await change_placement(world, drain=(leader_of(world).id,))
