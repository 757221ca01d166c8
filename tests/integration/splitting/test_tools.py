"""Splits through the admin service, and what operators see of them."""

import asyncio
import json
import subprocess
import sys
from functools import partial
from pathlib import Path
from unittest.mock import patch

import pytest

from jepsen_like.real.system import HostFailed
from raftlog import command
from raftlog.admin.machines import add_machine, list_machines
from raftlog.admin.members import ChangeNotDone, ChangeUnknown
from raftlog.admin.members.placement import change_placement
from raftlog.admin.reports.group_view import select_groups
from raftlog.admin.reports.status import cluster_problem, cluster_statuses, cluster_warnings, settled_status
from raftlog.core.placement import PlacementChange
from raftlog.machine.routing.naming import MachineFlag, spec_of_class
from raftlog.server import BadOptions, ServeOptions
from raftlog.shards.admin.splits import cancel_split, plan_split, run_split, split_machine
from statemachines.lock import Locks
from tests.support import cluster
from tests.support.cluster import cluster_test, leader_of
from tests.support.placement import group_list, hosts_of
from tests.support.polling import until
from tests.support.splitting import Visits, operator_of, visit, wait_for_states, without_builders


@pytest.mark.medium
@cluster_test(machine=Visits, nodes=3)
async def test_a_split_survives_its_leader_and_leaves_no_warning(world):
    members = await operator_of(world)
    await visit(world)
    plan = await plan_split(members, "Visits", 2)
    assert [(each.name, each.shards, len(each.sizes)) for each in plan.parents] == [("visits", (0, 1), 2)]
    assert max(plan.parents[0].sizes) < plan.parents[0].size < sum(plan.parents[0].sizes)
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


@pytest.mark.medium
@cluster_test(machine=Visits, nodes=3)
async def test_a_failed_dry_run_changes_nothing(world):
    members = await operator_of(world)
    await visit(world, users=["{ada}/stuck"])
    with pytest.raises(ChangeNotDone, match=r"visits cannot be divided: .*this state does not divide"):
        await split_machine(members, "visits", 2)
    assert not group_list(world).changes


@pytest.mark.medium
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


@pytest.mark.medium
@cluster_test(nodes=3)
async def test_a_state_machine_on_all_nodes_is_placed(world):
    members = await operator_of(world)
    added = await add_machine(members, MachineFlag("visits", spec_of_class(Visits)), timeout=10)
    await change_placement(members, PlacementChange(machine="visits", replicas=1), timeout=10)
    await until(lambda: len(hosts_of(world, added.group)) == 1, 120, interval=0.2)


@pytest.mark.medium
@cluster_test(nodes=3)
async def test_declared_numbers_apply_only_to_a_new_state_machine(world):
    members = await operator_of(world)

    async def restart(**numbers):
        further = {"visits": Visits, "plain": Locks, "placed": Locks}
        with patch.object(
            cluster, "SimOptions", partial(cluster.SimOptions, further_machines=further, **numbers)
        ):
            await asyncio.gather(*(host.stop() for host in world.hosts))
            await asyncio.gather(*(host.start() for host in world.hosts))
        await until(lambda: all(host.node.serving for host in world.hosts), 60)
        warnings = "\n".join(cluster_warnings(await settled_status(members.operator, members.known, 2)))
        rows = [(row.name, row.shards, row.replicas) for row in await list_machines(members)]
        assert rows[1:] == [("visits", 2, 3), ("plain", 0, 0), ("placed", 0, 1)]
        return warnings

    assert not await restart(shards={"visits": 2}, replicas={"placed": 1})
    warnings = await restart(shards={"visits": 4}, replicas={"plain": 1})
    assert "`raftlog machine split visits --shards 4`" in warnings
    assert "`raftlog placement replicas plain 1`" in warnings


@pytest.mark.parametrize(
    "numbers, message",
    [
        ({"shards": {"other": 2}}, "no --machine declares"),
        ({"shards": {"visits": 0}}, "out of range"),
        ({"shards": {"locks": 2}}, "Locks"),
        ({"replicas": {"visits": 1}}, "first state machine"),
    ],
)
def test_impossible_declarations_are_rejected(numbers, message):
    with pytest.raises(BadOptions, match=message):
        ServeOptions(data_dir=Path("n1"), machine=Visits, further_machines={"locks": Locks}, **numbers)


class DoubledVisits(Visits):
    name = "Visits"

    @command(shard_by="user")
    def add(self, user: str) -> int:
        self.counts[user] = self.counts.get(user, 0) + 2
        return self.counts[user]


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(machine=Visits, nodes=1)
def test_a_real_node_is_split_and_then_rejects_a_class_that_differs(raft_cluster):
    split = [sys.executable, "-m", "raftlog", "machine", "split", "visits", "--shards=4", "--yes", "--json"]
    with raft_cluster.client(deadline=60) as client:
        raft_cluster.split(2)
        with pytest.raises(ValueError, match="a split multiplies them"):
            raft_cluster.split(3)
        result = json.loads(subprocess.check_output([*split, "--node", raft_cluster.addresses[0]]))
        assert (result["state"], [each["shards"] for each in result["dry_run"]]) == (
            "finished",
            [[0, 2], [1, 3]],
        )
        assert client.call(Visits.add, "ada") == 1
        with pytest.raises(HostFailed, match=r"the state machine visits\.0"):
            raft_cluster.rolling_upgrade(DoubledVisits)
        assert client.call(Visits.add, "ada") == 2
    assert raft_cluster.leader() == raft_cluster.leader(key="ada") == "n1"
    raft_cluster.check()
