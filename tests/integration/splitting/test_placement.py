"""A split keeps pins and tolerated failures, and changes of placement cover all its groups."""

import asyncio
from copy import copy
from dataclasses import replace
from unittest.mock import patch

import pytest

from raftlog.admin.members.placement import drain
from raftlog.admin.values import DividedParent
from raftlog.machine.routing.naming import spec_of_class
from raftlog.shards.admin.splits import plan_split
from raftlog.shards.splitting.builder import ChildBuilder
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import cluster_test, leader_of, run_cluster
from tests.support.placement import (
    add_placed,
    begin_split,
    change_placement,
    group_list,
    hosts_of,
    members_of,
    split_machine,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.processes import raftlog
from tests.support.splitting import USERS, Visits, finish_split, seals_of, split_half, visit

pytestmark = pytest.mark.medium


def placements(world):
    return {group.name: group.placement for group in group_list(world).groups}


async def move(world, name):
    """Pin a shard to other nodes, and return them."""
    nodes = placements(world)[name].wanted
    target = next(host.id for host in world.hosts if host.id not in nodes)
    await change_placement(world, move=name, source=nodes[0], target=target)
    return tuple(sorted((*nodes[1:], target)))


@cluster_test(nodes=4)
async def test_changes_of_placement_cover_parents_and_present_and_future_children(world):
    def pins():
        return {name: each.wanted for name, each in placements(world).items() if each.pinned}

    await add_placed(world, "visits", Visits, shards=2)
    second = await move(world, "visits.1")
    await wait_until_balanced(world)
    plan = await plan_split(members_of(world), "visits", 4)
    assert (plan.pinned, plan.tolerance) == (("visits.1",), (1, 1))
    await split_half(world)
    first = await move(world, "visits.0")
    assert pins() == {"visits.1": second} | dict.fromkeys(["visits.0", "visits~4.0", "visits~4.2"], first)
    await change_placement(world, unpin="visits.0")
    await finish_split(world)
    assert pins() == dict.fromkeys(["visits~2.1", "visits.1", "visits.3"], second)
    await change_placement(world, unpin="visits", machine="visits", replicas=4)
    assert [(each.pinned, each.replicas) for each in placements(world).values()] == [(False, 4)] * 6


@cluster_test(nodes=4)
async def test_children_follow_a_pin_that_is_set_during_the_division(world):
    async def run_late(builder, run=ChildBuilder.run):
        await asyncio.sleep(1)
        await run(builder)

    await add_placed(world, "visits", Visits)
    with patch.object(ChildBuilder, "run", run_late):
        await begin_split(world, "visits", 2)
        await until(lambda: all(seals_of(world, 1)))
        nodes = await move(world, "visits")
        await split_machine(world, "visits", 2)
    assert {(each.pinned, each.wanted) for each in placements(world).values()} == {(True, nodes)}


@pytest.mark.parametrize("name", ["visits", "placed"])
@cluster_test(machine=Visits)
async def test_future_children_get_a_new_number_of_replicas(world, name):
    await add_placed(world, "placed", Visits)
    await begin_split(world, name, 2)
    await change_placement(world, machine=name, replicas=1)
    children = await split_machine(world, name, 2)
    listed = group_list(world)
    assert {listed.splits[0].replicas, *(listed.placements[child].replicas for child in children)} == {1}


@cluster_test()
async def test_a_parent_with_more_replicas_than_remaining_nodes_is_drained(world):
    await add_placed(world, "visits", Visits, replicas=1)
    await split_machine(world, "visits", 2)
    await change_placement(world, machine="visits~1", replicas=3)
    await wait_until_balanced(world)
    await drain(members_of(world), [world.hosts[0].id], timeout=10, patience=30)
    assert len(placements(world)["visits~1"].nodes) == 2


@cluster_test(machine=Visits, nodes=5)
async def test_five_nodes_tolerate_two_failures_after_a_split(world):
    await visit(world)
    await asyncio.sleep(2)
    plan, weaker = [await plan_split(members_of(world), "visits", 2, replicas=count) for count in (0, 3)]
    assert (plan.tolerance, plan.warnings, weaker.tolerance) == ((2, 2), [], (2, 1))
    assert "from 2 to 1: --replicas 5" in weaker.warnings[0]
    large = DividedParent(name="visits", size=50 << 20, sizes=(40 << 20,) * 4)
    assert "idempotency keys" in replace(plan, parents=(large,)).warnings[0]
    assert (await begin_split(world, "visits", 300, dry_run=True)).replicas == 3, (
        "five replicas would not fit"
    )
    children = await split_machine(world, "visits", 2)
    await wait_until_balanced(world)
    for host in hosts_of(world, children[0])[:2]:
        await host.crash()
    await asyncio.sleep(5)
    assert await visit(world) == [2] * len(USERS)


def test_a_restore_with_shards_keeps_the_tolerated_failures(tmp_path, monkeypatch):
    async def scenario(world):
        await asyncio.sleep(2)
        await back_up_to(SimNodes(world), tmp_path / "b")

    run_cluster(scenario, machine=Visits, nodes=5)
    monkeypatch.syspath_prepend(tmp_path)  # commands change the path, and this restores it
    words = "restore", tmp_path / "b", "--shards", "visits=2", "--machine", spec_of_class(Visits), "--dry-run"
    for flags, replicas in [("--data-dir", 5), ("--share 1/3 --data-dir", 3), ("--nodes 9 --dir", 7)]:
        result = raftlog(*words, *flags.split(), tmp_path / "new")
        assert f"visits: {replicas}; tolerated node failures: {replicas // 2}" in result.out
        assert ("from 4 to 3" in result.err) == (replicas == 7)


@pytest.mark.parametrize("hours", [-1, 1])
@cluster_test(nodes=3)
async def test_one_wrong_clock_removes_parents_neither_early_nor_late(world, hours):
    await add_placed(world, "visits", Visits, shards=1, replicas=3)
    await split_machine(world, "visits", 2, keep_parents=20_000_000)
    node = leader_of(world).node
    node.clock = copy(node.clock)  # the hosts share a clock
    node.clock.skew_wall(hours * 3_600_000_000)
    for groups in 3, 2:
        await asyncio.sleep(15)
        assert len(group_list(world).groups) == groups
