"""Backups of spread topics while transactions run, in virtual time."""

import asyncio

import pytest

from raftlog.admin.snapshots import take_snapshot
from raftlog.node.snapshots.compaction import KEPT_SNAPSHOTS
from raftlog.recovery.backup.online import BackupOptions, CannotBackUp
from raftlog.recovery.backup.salvage import CannotSalvage, salvage
from raftlog.testing.loop import run
from raftlog.util.clock import SystemClock
from statemachines.topics import Topics
from statemachines.topics.record_group import RecordGroup
from tests.integration.spreading.copier import copied_in, running, spread_topics
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, offline_node_of
from tests.support.cluster import cluster_test, run_cluster
from tests.support.placement import hosts_of
from tests.support.splitting import copy_directory
from tests.support.tally import Tally

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("first", [Topics, Tally])
def test_concurrent_backups_tear_no_transaction_and_pause_none(first, tmp_path):
    async def scenario(world):
        nodes, progress = SimNodes(world), []

        async def slowly(host, wanted):
            before = copier.copied
            await asyncio.sleep(0.4)
            progress.append(copier.copied - before)

        nodes.on_piece = slowly
        async with spread_topics(world) as copier, running(copier.run()):
            await asyncio.sleep(0.5)
            acknowledged = copier.copied
            await asyncio.gather(*(back_up_to(nodes, tmp_path / name) for name in "ab"))
        assert all(progress)
        assert not nodes.notes
        for name in "ab":
            assert acknowledged <= await copied_in(tmp_path / name, first) < copier.copied

    run_cluster(scenario, machine=first)


async def replace_snapshots(world, copier, group):
    for _ in range(KEPT_SNAPSHOTS):
        await copier.run(1)
        for host in hosts_of(world, group):
            await take_snapshot(world.operator(), f"{host.name}:2", group, linearizable=True, stall_timeout=5)


@pytest.mark.parametrize("is_renewed", [True, False])
def test_snapshots_stay_only_while_the_backup_asks_and_it_starts_over_without_them(
    is_renewed, tmp_path, monkeypatch
):
    monkeypatch.setattr("raftlog.storage.snapshots.store.HOLD_TIME", 2_000_000)
    monkeypatch.setattr("raftlog.recovery.backup.checkpoints._RENEW_SECONDS", 0.5 if is_renewed else 100)

    async def scenario(world):
        async def stall(host, wanted):
            nodes.on_piece = None
            await asyncio.sleep(4)
            await replace_snapshots(world, copier, 2)

        nodes = SimNodes(world)
        nodes.on_piece = stall
        async with spread_topics(world) as copier:
            await copier.run(1)
            await back_up_to(nodes, tmp_path / "backup")
        assert await copied_in(tmp_path / "backup", Topics) == (1 if is_renewed else 3)

    run_cluster(scenario, machine=Topics)


@cluster_test(machine=Topics)
async def test_a_backup_of_the_latest_snapshots_needs_consent_and_its_topics_serve(world, tmp_path):
    nodes = SimNodes(world)
    async with spread_topics(world) as copier:
        for group in (3, 1, 0, 2):
            await replace_snapshots(world, copier, group)
        with pytest.raises(CannotBackUp, match=r"no consistent cut.*--accept-torn"):
            await back_up_to(nodes, tmp_path / "backup", BackupOptions(latest=True))
        assert not list(tmp_path.glob("backup*"))
        await back_up_to(nodes, tmp_path / "backup", BackupOptions(latest=True, accept_torn=True))
    assert ["no consistent cut" in note for note in nodes.notes] == [True]
    assert await copied_in(tmp_path / "backup", Topics, is_cut=False) == 6


def test_a_salvage_that_loses_a_record_group_needs_consent_and_its_topics_serve(tmp_path):
    folder, file, warnings = tmp_path / "node", tmp_path / "backup", []

    async def scenario(world):
        async with spread_topics(world) as copier:
            await copier.run(2)
        await copy_directory(next(host for host in world.hosts if host not in hosts_of(world, 3)), folder)

    async def write(**options):
        await salvage(
            folder,
            await offline_node_of(folder),
            file,
            machine=Topics,
            load_machine=lambda group: RecordGroup,
            accept_loss=["topics"],
            clock=SystemClock(),
            on_warning=warnings.append,
            **options,
        )

    run_cluster(scenario, machine=Topics)
    with pytest.raises(CannotSalvage, match=r"no consistent cut.*--accept-torn"):
        asyncio.run(write())
    assert not list(tmp_path.glob("backup*"))
    warnings.clear()
    asyncio.run(write(accept_torn=True))
    assert ["is not checked" in warning for warning in warnings[:-1]] == [True] * 3
    assert "no consistent cut" in warnings[-1]
    assert run(copied_in(file, Topics, is_cut=False), seed=1) == 2
