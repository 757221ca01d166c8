"""`BackupFolder`: how many backups it keeps, and which ones it never removes."""

import asyncio
from pathlib import Path

import pytest

from raftlog.recovery.backup.format import BackupDamaged
from raftlog.recovery.backup.online import BackupOptions
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.rotation import BackupFolder
from tests.raftlog.recovery.backup.samples import write
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, backup_test, names_in
from tests.support.cluster import SimulatedCluster, add


@pytest.mark.medium
@backup_test(1)
async def test_only_older_backups_of_the_same_cluster_are_removed(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    write(tmp_path / "2020-01-01T00-00-00Z.backup")  # another cluster's
    (tmp_path / "2020-01-02T00-00-00Z.backup").write_text("not a backup")
    (tmp_path / "before the upgrade.backup").write_text("a copy")
    foreign = set(names_in(tmp_path))
    folder = BackupFolder(tmp_path, keep=2)
    made = []
    for _ in range(4):
        await add(world, 3)
        made.append(await folder.add(nodes, ["h1:2"], clock=world.clock, options=BackupOptions()))
        await asyncio.sleep(1)
    assert [len(each.removed) for each in made] == [0, 0, 1, 1]
    assert set(names_in(tmp_path)) - foreign == {each.file.name for each in made[2:]}
    assert foreign <= set(names_in(tmp_path))
    assert check_backup(made[3].file).groups[0].last == made[3].backup.groups[0].last
    newest = folder.newest()
    assert newest.timestamp() == made[3].backup.header.taken_at // 1_000_000
    assert folder.members() == tuple(f"{host.name}:2" for host in world.hosts), "to find the cluster again"


@pytest.mark.medium
@backup_test(2)
async def test_a_backup_that_cannot_be_read_back_replaces_nothing(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = BackupFolder(tmp_path, keep=1)
    good = await folder.add(nodes, ["h1:2"], clock=world.clock, options=BackupOptions())
    await asyncio.sleep(1)

    def spoilt(file: Path) -> object:
        file.write_bytes(file.read_bytes()[:-9])  # the disk lost the end
        return check_backup(file)

    monkeypatch.setattr("raftlog.recovery.backup.rotation.check_backup", spoilt)
    with pytest.raises(BackupDamaged):
        await folder.add(nodes, ["h1:2"], clock=world.clock, options=BackupOptions())
    monkeypatch.undo()
    assert names_in(tmp_path) == [good.file.name, "unchecked"]
    again = await folder.add(nodes, ["h1:2"], clock=world.clock, options=BackupOptions())
    assert names_in(tmp_path) == [again.file.name]


@pytest.mark.medium
@backup_test(3)
async def test_backups_with_future_times_are_not_the_newest_and_are_removed(
    world: SimulatedCluster, nodes: SimNodes, tmp_path: Path
) -> None:
    folder = BackupFolder(tmp_path, keep=2)
    made = []
    for _ in range(3):
        await add(world, 3)
        made.append((await folder.add(nodes, ["h1:2"], clock=world.clock, options=BackupOptions())).file)
        if len(made) == 1:
            made[0] = made[0].rename(tmp_path / "2999-01-01T00-00-00Z.backup")
            assert folder.newest(world.clock.wall()) is None, "the next one is due"
        await asyncio.sleep(1)
    assert names_in(tmp_path) == [each.name for each in made[1:]]
