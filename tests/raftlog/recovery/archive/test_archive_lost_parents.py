"""Archives, backups, drains and changes of members after the loss of a split's empty parent."""

import asyncio
from contextlib import nullcontext
from unittest.mock import patch

import pytest

from raftlog import Archive
from raftlog.admin.members.commands import remove
from raftlog.admin.members.placement import drain, wait_for_placement
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import cluster_problem, cluster_statuses
from raftlog.recovery.backup import online
from tests.raftlog.recovery.archive.sim_archivers import archiving, gaps, run_once
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import run_cluster
from tests.support.placement import (
    add_placed,
    change_placement,
    group_list,
    hosts_of,
    join,
    members_of,
    split_machine,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.splitting import Visits, restored_counts, visit

pytestmark = pytest.mark.medium


@pytest.mark.parametrize(
    "replicas, is_archived, is_removed",
    [
        pytest.param(1, True, True, marks=pytest.mark.accept),
        (1, False, False),
        (2, False, True),
        pytest.param(2, True, False, marks=pytest.mark.accept),
    ],
)
def test_a_lost_parent_blocks_nothing(tmp_path, replicas, is_archived, is_removed):
    async def scenario(world):
        members, archive = members_of(world), tmp_path / "archive"
        (parent,) = await add_placed(world, "visits", Visits, replicas=replicas)
        await visit(world)
        await split_machine(world, "visits", 2)
        await change_placement(world, machine="visits", replicas=3, paused=True)
        await change_placement(
            world, machine="visits~1", replicas=replicas, paused=False, repair_after=5_000_000
        )
        await wait_until_balanced(world)
        if is_archived:
            await run_once(world, archive)
        lost, *survivors = hosts_of(world, parent)
        assert (
            Redundancy(await cluster_statuses(members.operator, members.known)).may_stop(lost.name).may_stop
        )
        await lost.crash()
        await asyncio.sleep(5)
        await visit(world)
        if is_removed:
            await remove(members, [lost.name], force=False, timeout=20, patience=20)
        await join(world, new := world.hosts[-1])
        await until(lambda: not new.node.why_not_ready(), 10, interval=0.2)

        # In one variant, the backup learns of the loss only when it fails to copy the parent.
        with (
            patch.object(online._Cluster, "has_leaderless_parent", lambda cluster: False)
            if not survivors
            else nullcontext()
        ):
            await back_up_to(SimNodes(world), tmp_path / "online", asked=len(world.hosts) - 1)
        await run_once(world, archive)
        assert group_list(world).find(parent)
        assert gaps(world) == []
        async with archiving(world, archive):  # moves wait for the archive
            for host in survivors:
                await drain(members, [host.id], timeout=10, patience=20)
            await wait_for_placement(members, patience=20)
            assert cluster_problem(await cluster_statuses(members.operator, members.known)) is None
            if is_removed:
                await until(lambda: group_list(world).was_removed(parent), 90, interval=1)
            else:
                assert "visits~1" in (await members.view()).placement.warnings[0]

    run_cluster(scenario, nodes=4, non_members=1)
    Archive(tmp_path / "archive", on_note=pytest.fail).write_backup(tmp_path / "archived")
    assert restored_counts(tmp_path / "online") == restored_counts(tmp_path / "archived") == (2, {2})
