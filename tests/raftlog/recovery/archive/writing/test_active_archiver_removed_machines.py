"""State machines that are added and removed while an archive is written."""

import asyncio

import pytest

from raftlog import Archive
from raftlog.admin.machines import wait_for_archives
from raftlog.admin.members import Members
from raftlog.archive import ArchiveError
from raftlog.recovery.archive.writing.snapshots import SnapshotArchiver
from raftlog.recovery.backup.reader import check_backup
from tests.integration.groups.machines import Notes, Purse, add_machine, remove_machine
from tests.raftlog.recovery.archive.sim_archivers import SECOND, Archiver, archiving, counted, now
from tests.support.cluster import SimulatedCluster, add, client_of, cluster_test
from tests.support.placement import add_placed, hosts_of


@pytest.mark.medium
@cluster_test()
async def test_a_backup_without_an_add_or_a_remove_is_restorable(world: SimulatedCluster, tmp_path) -> None:
    place, file = tmp_path / "archive", tmp_path / "backup"
    await add_machine(world, "notes", Notes)
    await add_machine(world, "purse", Purse)
    async with archiving(world, place), client_of(world, "c") as client:
        await client.call(Notes.note, "kept")
        await asyncio.sleep(2)
        await remove_machine(world, "notes")
    notes: list[str] = []
    archive = Archive(place, on_note=notes.append)
    listed = archive.commands(machine="tally", answers=False, internal=True)
    first, second, removal = (each.id for each in listed if each.method.endswith(("add", "remove")))
    for without, groups in (([removal], (0, 1, 2)), ([second], (0,)), ([second, removal], (0, 1))):
        machines = archive.write_backup(file, without=without, replace=True)
        assert (check_backup(file).header.groups, len(machines)) == (groups, len(groups))
    assert machines[1].before.startswith("notes:")
    assert any("purse (group 2) is never added" in each for each in notes)
    with pytest.raises(ArchiveError, match="purse would get the log of notes"):
        archive.write_backup(file, without=[first, removal], replace=True)


@pytest.mark.medium
@cluster_test()
async def test_a_machine_that_no_archiver_saw_blocks_no_restore(world: SimulatedCluster, tmp_path) -> None:
    place = tmp_path / "archive"
    await Archiver(world, place, once=True).start().task
    await add_machine(world, "notes", Notes)
    await asyncio.sleep(1)
    moment = now(world)
    await asyncio.sleep(1)
    await remove_machine(world, "notes")
    await Archiver(world, place, once=True).start().task
    ((gap,),) = (each.gaps for each in world.hosts[0].archives.statuses())
    assert (gap.machine, gap.start < moment.time < gap.end) == ("notes", True)
    with pytest.warns(UserWarning, match="notes was added and removed before an archiver copied it"):
        machines = Archive(place).write_backup(tmp_path / "backup", moment)
    assert [each.before == "" for each in machines] == [False, True]
    assert check_backup(tmp_path / "backup").header.groups == (0, 1)


@pytest.mark.medium
@pytest.mark.parametrize("once", [False, True])
@cluster_test()
async def test_the_last_writes_before_a_removal_are_archived(world: SimulatedCluster, tmp_path, once) -> None:
    await add_machine(world, "notes", Notes)
    archiver = Archiver(world, tmp_path, once=once).start()
    await asyncio.sleep(3)
    async with client_of(world, "c") as client:
        for line in "abc":
            await client.call(Notes.note, line)
        await remove_machine(world, "notes")
    await asyncio.sleep(8)
    await (archiver.start().task if once else archiver.kill())
    archive = Archive(tmp_path)
    with archive.at("latest", "notes") as past:
        assert past.state.lines == list("abc")
    assert archive.history.mark.groups[1].ended_at == archive.history.mark.groups[1].complete_until


@pytest.mark.medium
@cluster_test()
async def test_a_snapshot_that_fails_after_the_removal_leaves_no_trouble(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    copy = SnapshotArchiver.copy

    async def copy_too_late(self, why):
        if self._group:
            await remove_machine(world, "notes")
            await asyncio.sleep(3)
        await copy(self, why)

    monkeypatch.setattr(SnapshotArchiver, "copy", copy_too_late)
    await add_machine(world, "notes", Notes)
    async with archiving(world, tmp_path):
        await asyncio.sleep(5)
        assert [each.trouble for each in world.hosts[0].archives.statuses()] == [""]


@cluster_test()
async def test_a_single_run_ends_although_snapshots_keep_coming_due(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    copy = SnapshotArchiver.copy

    async def copy_while_clients_write(self, why):
        await copy(self, why)
        await add(world, 1)
        await asyncio.sleep(2)

    monkeypatch.setattr(SnapshotArchiver, "copy", copy_while_clients_write)
    async with asyncio.timeout(20):
        mark = await Archiver(world, tmp_path, once=True, snapshot_every=SECOND).start().task
    assert mark.groups[0].snapshot


@pytest.mark.medium
@cluster_test()
async def test_a_removal_waits_for_running_archivers_and_warns_of_others(
    world: SimulatedCluster, tmp_path
) -> None:
    members = Members(world.operator(), [f"{host.name}:2" for host in world.hosts])
    async with archiving(world, tmp_path):
        await add(world, 1)
        assert await wait_for_archives(members, "tally", timeout=10) == []
        assert counted(Archive(tmp_path), "latest") == 1
    await asyncio.sleep(20)
    (warning,) = await wait_for_archives(members, "tally", timeout=10)
    assert "no archiver runs. It will lack the writes to tally of the last 2" in warning


@pytest.mark.medium
@cluster_test()
async def test_a_removal_warns_of_a_gap_if_a_replica_is_down(world: SimulatedCluster, tmp_path) -> None:
    members = Members(world.operator(), [f"{host.name}:2" for host in world.hosts])
    await add_machine(world, "everywhere", Notes)
    await add_placed(world, "placed", Notes)
    [group] = await add_placed(world, "elsewhere", Notes, replicas=1)
    down = next(host for host in world.hosts if host not in hosts_of(world, group))
    async with archiving(world, tmp_path):
        await down.crash()
        await asyncio.sleep(8)
        for name in ("everywhere", "placed"):
            (warning,) = await wait_for_archives(members, name, timeout=10)
            assert f"do not respond ({down.name}), so archives will report a gap" in warning
        assert await wait_for_archives(members, "elsewhere", timeout=10) == []


@pytest.mark.medium
@cluster_test()
async def test_the_commands_of_an_earlier_machine_of_the_same_name_are_listed(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path):
        start = now(world)
        for line in ("old", "new"):
            await add_machine(world, "notes", Notes)
            await asyncio.sleep(3)
            async with client_of(world, line) as client:
                await client.call(Notes.note, line)
            if line == "old":
                await remove_machine(world, "notes")
    notes: list[str] = []
    archive = Archive(tmp_path, on_note=notes.append)
    for options in ({}, {"machine": "notes"}, {"machine": Notes, "start": start}):
        listed = archive.commands(method="note", **options)
        assert [list(each.arguments.values()) for each in listed] == [["old"], ["new"]]
    assert ["an earlier state machine named notes" in each for each in notes] == [True]


@pytest.mark.medium
@cluster_test()
async def test_the_latest_moment_of_a_machine_that_is_left_out_has_a_warning(
    world: SimulatedCluster, tmp_path
) -> None:
    await add_machine(world, "notes", Notes)
    await Archiver(world, tmp_path, once=True).start().task
    await Archiver(world, tmp_path, once=True, leave_out=frozenset({"notes"})).start().task
    with pytest.warns(UserWarning, match="notes is left out of the archive: its latest moment is"):
        Archive(tmp_path).at("latest", Notes)
