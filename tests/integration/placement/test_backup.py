"""Online backups of placed state machines, and the ways out that a running cluster has when a group is lost."""

import asyncio

import pytest

from raftlog.admin import Unreachable
from raftlog.admin.members import commands
from raftlog.past.levels import RELEASE_0_3
from raftlog.recovery.backup.format import BackupRefused
from raftlog.recovery.backup.online import BackupOptions, CannotBackUp
from raftlog.recovery.backup.reader import check_backup
from statemachines.kv import KeyValue
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import cluster_test
from tests.support.placement import (
    add_placed,
    change_placement,
    group_leader,
    hosts_of,
    increment,
    members_of,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.tally import Tally

LATEST = BackupOptions(latest=True, stall_timeout=2)


@pytest.mark.parametrize("latest", [False, True])
@cluster_test()
async def test_backup_follows_a_replica_that_moves_during_the_download(world, tmp_path, monkeypatch, latest):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    await increment(world, group)
    [source], nodes = hosts_of(world, group), SimNodes(world)
    acknowledged = source.node.applied(group)

    async def on_piece(host, wanted):
        if host is source and source.node.wal.snapshots.all(group):
            await change_placement(world, drain=(source.id,))
            await until(lambda: not source.node.serves(group))

    nodes.on_piece = on_piece
    backup = await back_up_to(nodes, tmp_path / "b", BackupOptions(latest=latest))
    assert backup.groups[1].node != source.name
    assert check_backup(tmp_path / "b").groups[1].last.index >= acknowledged

    monkeypatch.setattr("raftlog.recovery.backup.reader.LEVEL", RELEASE_0_3 - 1)
    with pytest.raises(BackupRefused, match="is of a later release"):
        check_backup(tmp_path / "b")


@cluster_test(nodes=5)
async def test_latest_rejects_a_replica_that_was_left_behind(world, tmp_path):
    [group] = await add_placed(world, "t", Tally, replicas=1)
    [stale] = hosts_of(world, group)
    await back_up_to(SimNodes(world), tmp_path / "first")
    stale.node.machines._close = lambda group: asyncio.Event().wait()
    await change_placement(world, drain=(stale.id,))
    await wait_until_balanced(world)
    await increment(world, group)
    await group_leader(world, group).crash()
    assert stale.node.newest_snapshot(group)
    with pytest.raises(
        CannotBackUp, match=r"the state machine t \(group 1\) could not .* sharding#a-lost-shard"
    ):
        await back_up_to(SimNodes(world), tmp_path / "b", LATEST, asked=stale.id - 1)
    assert not (tmp_path / "b").exists()


@cluster_test(nodes=5)
async def test_only_latest_copies_a_group_without_a_majority(world, tmp_path):
    [group] = await add_placed(world, "t", Tally)
    await increment(world, group)
    await asyncio.sleep(1)
    survivor, *lost = hosts_of(world, group)
    for host in lost:
        await host.crash()
    await asyncio.sleep(5)
    nodes, asked = SimNodes(world), survivor.id - 1
    with pytest.raises(CannotBackUp, match="the state machine t "):
        await back_up_to(nodes, tmp_path / "b", BackupOptions(stall_timeout=2), asked=asked)
    [note] = nodes.notes
    assert note.startswith(f"waiting for t: no response from {lost[0].name}, {lost[1].name}; ")
    backup = await back_up_to(nodes, tmp_path / "b", LATEST, asked=asked)
    assert backup.groups[1].last.index == survivor.node.applied(group)


@cluster_test(nodes=5)
async def test_a_state_machine_without_a_majority_can_be_replaced(world):
    [group] = await add_placed(world, "t", Tally)
    survivor, *lost = hosts_of(world, group)
    for host in lost:
        await host.crash()
    await asyncio.sleep(5)
    await survivor.node.machines.remove("t")
    await commands.remove(members_of(world), [host.name for host in lost], force=False, timeout=20)
    [group] = await add_placed(world, "t", Tally)
    assert await increment(world, group) == 1


@cluster_test()
async def test_a_failing_node_is_not_asked_for_every_shard(world, tmp_path):
    await add_placed(world, "kv", KeyValue, shards=6)
    await wait_until_balanced(world)
    failures = []

    class Nodes(SimNodes):
        async def snapshot(self, address, group, **options):
            if address == "h1:2":
                failures.append(group)
                raise Unreachable(address, "no response in time")
            return await super().snapshot(address, group, **options)

    await back_up_to(Nodes(world), tmp_path / "b")
    assert len(failures) == 1
