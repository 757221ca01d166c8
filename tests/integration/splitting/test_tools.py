"""Splits through the admin service, and what operators see of them."""

import asyncio

import pytest

from raftlog.admin.group_view import select_groups
from raftlog.admin.machines import add_machine, list_machines
from raftlog.admin.members import ChangeNotDone, ChangeUnknown
from raftlog.admin.members.placement import change_placement
from raftlog.admin.splits import cancel_split, plan_split, run_split, split_machine
from raftlog.admin.status import cluster_problem, cluster_statuses, cluster_warnings, settled_status
from raftlog.core.placement import PlacementChange
from raftlog.machine.naming import MachineFlag, spec_of_class
from tests.integration.splitting.test_groups import Visits, visit, wait_for_states, without_builders
from tests.support.cluster import cluster_test, leader_of
from tests.support.placement import group_list, hosts_of, members_of
from tests.support.polling import until

pytestmark = pytest.mark.medium


async def operator_of(world):
    await until(lambda: not leader_of(world).node.status().membership.versions.why_no_splits())
    return members_of(world)


@cluster_test(machine=Visits, nodes=3)
async def test_a_split_survives_its_leader_and_leaves_no_warning(world):
    members = await operator_of(world)
    await visit(world)
    plan = await plan_split(members, "Visits", 2)
    assert [(each.name, each.shards, len(each.sizes)) for each in plan.parents] == [("visits", (0, 1), 2)]
    assert not group_list(world).splits
    await run_split(members, plan)

    splitting = asyncio.create_task(split_machine(members, "visits", 4))
    await until(lambda: len(splits := group_list(world).splits) == 2 and splits[1].seals)
    await asyncio.sleep(0.2)
    serving = select_groups(await members.groups(), "visits")
    assert [view.name for view in serving] == ["visits.1", "visits~4.0", "visits~4.2"]
    await (leader := leader_of(world)).crash()
    finished = await splitting
    assert (await split_machine(members, "visits", 4)).first_child == finished.first_child
    await leader.start()
    await wait_for_states(world, range(finished.first_child, finished.first_child + 4), 1)

    answers = await settled_status(members.operator, members.known, 30)
    assert (cluster_problem(answers), list(cluster_warnings(answers))) == (None, [])
    assert [(row.name, row.shards) for row in await list_machines(members)] == [("visits", 4)]
    view = await members.view()
    assert (view.machine, {each.is_first for each in view.further}) == ("Visits", {True})


@cluster_test(machine=Visits, nodes=3)
async def test_a_failed_dry_run_changes_nothing(world):
    members = await operator_of(world)
    await visit(world, users=["{ada}/stuck"])
    with pytest.raises(ChangeNotDone, match=r"visits cannot be divided: .*this state does not divide"):
        await split_machine(members, "visits", 2)
    assert not group_list(world).changes


@cluster_test(machine=Visits, nodes=3)
async def test_a_stuck_split_is_a_warning_and_can_be_cancelled(world):
    members = await operator_of(world)
    with without_builders():
        with pytest.raises(ChangeUnknown, match=r"not divided in time.*--cancel"):
            await split_machine(members, "visits", 2, patience=1)
        warnings = cluster_warnings(await cluster_statuses(members.operator, members.known))
        assert any("the split of visits waits" in warning for warning in warnings)
        plan = await plan_split(members, "visits", 2)
        await cancel_split(members, "visits")
        with pytest.raises(ChangeNotDone, match="an operator has cancelled it"):
            await run_split(members, plan)


@cluster_test(nodes=3)
async def test_a_state_machine_on_all_nodes_is_placed(world):
    members = await operator_of(world)
    added = await add_machine(members, MachineFlag("visits", spec_of_class(Visits)), timeout=10)
    await change_placement(members, PlacementChange(machine="visits", replicas=1), timeout=10)
    await until(lambda: len(hosts_of(world, added.group)) == 1, 120, interval=0.2)
