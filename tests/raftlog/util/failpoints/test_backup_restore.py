"""Backups and restores that crash or fail at each failpoint: no partial file or directory passes as complete."""

import asyncio
import shutil
from pathlib import Path
from random import Random

import pytest

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.recovery.backup.writer import PROVISIONAL_SUFFIX, CannotWrite
from raftlog.storage import DirectoryIdentity, DiskError, StorageRefused, load_or_create
from raftlog.storage.directory.identity import INTERRUPTED_RESTORE
from raftlog.storage.directory.restored import load_restored
from raftlog.testing.disk import SimDisk
from raftlog.util.failpoints import ALL, Crash, Fail, FailpointCrash, Failpoints, Rule
from tests.raftlog.recovery.backup.samples import write
from tests.raftlog.storage.tracked_storage import FixedClock

BACKUP = [name for name in ALL if name.startswith("backup.")]
RESTORE = [name for name in ALL if name.startswith("restore.")]
SHARED_WITH_NODES = [name for name in ALL if name.startswith(("snapshot.part.", "identity."))]
"""What restores come by as nodes do."""
GROUPS = (META_GROUP, GroupId(7))


def test_every_failpoint_of_a_command_is_tried_here() -> None:
    assert {*BACKUP, *RESTORE} == {name for name, point in ALL.items() if point.command}


# -- backups


@pytest.mark.parametrize("point", BACKUP)
def test_a_backup_that_crashes_leaves_the_old_file_or_the_new_one(point: str, tmp_path: Path) -> None:
    """As a process that was killed leaves it; for the power, see tests/raftlog/recovery/backup/test_writer.py."""
    here, left = tmp_path / "here", tmp_path / "left"
    here.mkdir()
    write(here / "b", GROUPS[:1])
    points = Failpoints((Rule(point, Crash()),), crash=lambda name: _copy(here, left))
    with pytest.raises(FailpointCrash):
        write(here / "b", GROUPS, replace=True, failpoints=points)
    named = point in ("backup.before_names_sync", "backup.after_names_sync")
    assert len(check_backup(left / "b").groups) == (2 if named else 1)
    assert sorted(file.name for file in left.iterdir()) == ["b"] + ["b" + PROVISIONAL_SUFFIX] * (not named)
    write(left / "b", GROUPS, replace=True)
    assert len(check_backup(left / "b").groups) == 2
    assert [file.name for file in left.iterdir()] == ["b"]


def _copy(here: Path, left: Path) -> None:
    shutil.copytree(here, left)


@pytest.mark.parametrize("point", BACKUP)
def test_a_backup_that_fails_says_whether_the_file_is_there(point: str, tmp_path: Path) -> None:
    write(tmp_path / "b", GROUPS[:1])
    with pytest.raises(CannotWrite) as refused:
        write(tmp_path / "b", GROUPS, replace=True, failpoints=Failpoints((Rule(point, Fail()),)))
    there = "is complete, but may not survive a power failure" in str(refused.value)
    assert there == (point in ("backup.before_names_sync", "backup.after_names_sync"))
    assert len(check_backup(tmp_path / "b").groups) == (2 if there else 1)
    assert [file.name for file in tmp_path.iterdir()] == ["b"]


# -- restores


async def restore_backup(file: Path, disks: list[SimDisk], points: Failpoints) -> list[DirectoryIdentity]:
    return await restore(file, check_backup(file), disks, clock=FixedClock(Random(2)), failpoints=points)


def cut_power(disks: list[SimDisk]) -> None:
    """The power fails."""
    for disk in disks:
        disk.power_off()


async def describe_directory(disk: SimDisk) -> str:
    """What the next start makes of a directory."""
    if not await disk.names():
        return "empty"
    try:
        identity = await load_or_create(disk, FixedClock(Random(3)))
    except StorageRefused as refusal:
        return "cut short" if INTERRUPTED_RESTORE in str(refusal) else str(refusal)
    assert identity.machine == "Counter", "it passes for a directory that was empty"
    assert await load_restored(disk) is not None
    return "whole"


@pytest.mark.medium
@pytest.mark.parametrize("hit", [1, 2])
@pytest.mark.parametrize("point", [name for name in RESTORE + SHARED_WITH_NODES if "give_up" not in name])
async def test_a_restore_that_fails_leaves_the_directories_empty(
    point: str, hit: int, tmp_path: Path
) -> None:
    write(tmp_path / "b", GROUPS)

    disks = [SimDisk(Random(n)) for n in range(2)]
    with pytest.raises(DiskError, match=point):
        await restore_backup(tmp_path / "b", disks, Failpoints((Rule(point, Fail(), first=hit, times=1),)))
    assert [await disk.names() for disk in disks] == [[], []]


@pytest.mark.parametrize("action", [Crash(), Fail()], ids=str)
def test_a_directory_that_a_failed_restore_cannot_empty_is_refused(
    action: Crash | Fail, tmp_path: Path
) -> None:
    async def tale(seed: int) -> list[str]:
        disks = [SimDisk(Random(seed + n)) for n in range(2)]
        rules = (
            Rule("restore.finish.before_ready", Fail(), first=2),
            Rule("restore.give_up.before_remove", action),
        )
        points = Failpoints(rules, crash=lambda name: cut_power(disks))
        with pytest.raises((DiskError, FailpointCrash)):
            await restore_backup(tmp_path / "b", disks, points)
        return [await describe_directory(disk.after_crash()) for disk in disks]

    write(tmp_path / "b", GROUPS)
    for seed in range(10):
        assert asyncio.run(tale(seed)) == ["cut short", "cut short"]
