"""The archiver notices lost and damaged files, repairs the latest moment, and reports the gaps."""

import asyncio
import shutil
from pathlib import Path

import pytest

from raftlog import Archive
from raftlog.admin.values import ArchiveStatus
from raftlog.archive import ArchiveError
from raftlog.core.versions import LEVEL
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.format import ForgottenRange
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.writing import integrity
from raftlog.recovery.archive.writing.retention import KeepRule
from raftlog.testing.memory_store import MemoryStore
from tests.raftlog.recovery.archive.sim_archivers import (
    SECOND,
    Archiver,
    archiving,
    count,
    counted,
    damage_in,
)
from tests.support.cluster import SimulatedCluster, add, cluster_test


def status(world: SimulatedCluster) -> ArchiveStatus:
    (found,) = world.hosts[0].archives.statuses()
    return found


def lose(place: Path, what: str) -> None:
    match what:
        case "everything":
            shutil.rmtree(place)
            place.mkdir()
        case "damaged entries":
            for file in sorted(place.glob("groups/0/entries/*"))[1:]:
                file.write_bytes(file.read_bytes()[:-1])
        case pattern:
            for file in list(place.glob(pattern)):
                file.unlink()


def is_restorable(place: Path, moment, expected: int) -> bool:
    try:
        return counted(Archive(place, on_note=lambda text: None), moment) == expected
    except ArchiveError:
        return False


@pytest.mark.medium
@pytest.mark.parametrize(
    "what, once",
    [
        ("everything", False),
        ("everything", True),
        ("archive.json", False),
        ("archive.json", True),
        ("groups/0/entries/*", False),
        ("groups/0/snapshots/*", True),
        ("groups/0/parts/*.part.zst", True),
        ("marks/*", True),
        ("damaged entries", False),
    ],
)
@cluster_test()
async def test_every_moment_is_restorable_or_in_a_reported_gap(
    world: SimulatedCluster, tmp_path, what, once
) -> None:
    archiver = Archiver(world, tmp_path, check_every=SECOND, snapshot_every=2 * SECOND, once=once).start()
    await asyncio.sleep(2)
    moments = await count(world, 3)
    if once:
        await archiver.start().task
    assert status(world).gaps == ()
    lose(tmp_path, what)
    await (archiver.start().task if once else asyncio.sleep(6))
    found = status(world)
    assert (found.confirmed_seconds < 2, found.trouble) == (True, "")
    assert is_restorable(tmp_path, "latest", 3)
    for moment, expected in moments:
        in_gap = any(gap.start <= moment.time <= gap.end for gap in found.gaps)
        is_there = is_restorable(tmp_path, moment, expected)
        # The name of a damaged file still shows that nothing happened just before the file's first entry.
        assert in_gap != is_there or (in_gap and what == "damaged entries")
    if not once:
        await archiver.kill()


@pytest.mark.medium
@cluster_test()
async def test_an_archive_that_cannot_be_repaired_is_not_confirmed(world: SimulatedCluster, tmp_path) -> None:
    async with archiving(world, tmp_path, check_every=SECOND) as archiver:
        await asyncio.sleep(1)
        archiver.store.broken = True
        lose(tmp_path, "groups/0/snapshots/*")
        await asyncio.sleep(8)
        assert status(world).confirmed_seconds > 7
        assert [gap.machine for gap in status(world).gaps] == ["tally"]
        archiver.store.broken = False
    assert status(world).confirmed_seconds < 3


@pytest.mark.medium
@cluster_test()
async def test_a_gap_is_reported_until_the_rules_exclude_it(world: SimulatedCluster, tmp_path) -> None:
    archiver = Archiver(world, tmp_path, once=True, keep=(KeepRule(20 * SECOND),), snapshot_every=SECOND)
    await archiver.start().task
    await add(world, 1)
    await archiver.start().task
    lose(tmp_path, "groups/0/*/*")
    for pause, count_of_gaps in ((1, 1), (1, 1), (21, 0)):
        await asyncio.sleep(pause)
        await archiver.start().task
        assert len(status(world).gaps) == count_of_gaps


@pytest.mark.medium
@pytest.mark.parametrize("was_kept", [False, True])
@pytest.mark.parametrize("remedy", ["wait", "put back", "forget"])
@cluster_test()
async def test_a_lost_step_of_a_rule_is_a_gap(world: SimulatedCluster, tmp_path, was_kept, remedy) -> None:
    """The files are lost before or after retention has reduced their time to one moment per step."""
    place, copy = tmp_path / "archive", tmp_path / "copy"
    rules = KeepRule(SECOND if was_kept else 15 * SECOND), KeepRule(40 * SECOND, 2 * SECOND)
    archiver = Archiver(world, place, once=True, keep=rules, snapshot_every=SECOND)

    async def run_after(seconds: float) -> None:
        await asyncio.sleep(seconds)
        await add(world, 1)
        await archiver.start().task

    for _ in range(4):
        await run_after(2)
    mark = Archive(place).history.mark
    assert (max(mark.kept) >= mark.since, status(world).gaps) == (was_kept, ())
    shutil.copytree(place, copy)
    lose(place, "groups/0/*/*")
    for pause in (0, 16, 1):
        await run_after(pause)
        assert status(world).gaps
    assert any("kept moment" in problem for problem in damage_in(place)) == was_kept

    gaps = status(world).gaps
    if remedy == "put back":
        shutil.copytree(copy / "groups", place / "groups", dirs_exist_ok=True)
    elif remedy == "forget":
        archiver.store.create(ForgottenRange(gaps[0].start, gaps[-1].end, "").file, b"")
    await run_after(30 if remedy == "wait" else 0)
    assert status(world).gaps == ()
    if remedy == "put back":
        for moment in (Moment(gap.start) for gap in gaps):
            assert counted(Archive(place), moment) == counted(Archive(copy), moment)


@pytest.mark.medium
@cluster_test()
async def test_a_new_rule_has_no_gaps_in_expired_history(world: SimulatedCluster, tmp_path) -> None:
    rules = KeepRule(SECOND), KeepRule(40 * SECOND, SECOND)
    for keep in [rules[:1]] * 4 + [rules] * 2:
        await count(world, 2)
        await Archiver(world, tmp_path, once=True, keep=keep, snapshot_every=SECOND).start().task
        assert status(world).gaps == ()


@pytest.mark.medium
@cluster_test()
async def test_an_emptied_archive_still_forgets(world: SimulatedCluster, tmp_path) -> None:
    async with archiving(world, tmp_path) as archiver:
        archiver.store.create(ForgottenRange(1, 2, "").file, b"")
        await asyncio.sleep(6)
        lose(tmp_path, "everything")
    assert Archive(tmp_path).history.forgotten == (ForgottenRange(1, 2, ""),)


@cluster_test()
async def test_an_archiver_ends_when_its_place_has_another_archive(world: SimulatedCluster, tmp_path) -> None:
    archiver = Archiver(world, tmp_path).start()
    await asyncio.sleep(2)
    (tmp_path / "archive.json").write_text('{"format": 1, "id": "1", "cluster": "2", "encrypted": false}')
    with pytest.raises(ArchiveError, match="now has another archive"):
        await archiver.task


def test_large_files_are_scrubbed_less_often() -> None:
    files = ArchiveFiles.open_to_write(MemoryStore(), Keys(), 1, 1)
    names = ["a", "b", "c"]
    for name in names:
        files.store.create(name, bytes(2 * integrity.SCRUB_BYTES))
    scrubber = integrity.Scrubber(Verifier(files))
    assert [list(scrubber.scrub(names)) for _ in range(7)] == [["a"], [], ["b"], [], ["c"], [], ["a"]]


@cluster_test()
async def test_a_time_before_the_first_entry_is_not_restored(world: SimulatedCluster, tmp_path) -> None:
    await Archiver(world, tmp_path / "a", once=True).start().task
    with pytest.raises(ArchiveError, match=r"no entry yet at .* the archive begins at"):
        Archive(tmp_path / "a").write_backup(tmp_path / "backup", Moment(SECOND))
    assert not (tmp_path / "backup").exists()


@pytest.mark.medium
@cluster_test()
async def test_status_says_that_a_forgotten_range_suspends_the_archive(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path, check_every=SECOND) as archiver:
        archiver.store.create(
            ForgottenRange(world.clock.wall(), world.clock.wall() + 15 * SECOND, "").file, b""
        )
        await add(world, 1)
        await asyncio.sleep(13)
        assert "writes to tally are not archived until" in status(world).trouble
        assert status(world).confirmed_seconds > 7
    assert (status(world).trouble, status(world).confirmed_seconds < 3) == ("", True)


@cluster_test()
async def test_a_copy_without_marks_is_not_sound(world: SimulatedCluster, tmp_path) -> None:
    await add(world, 1)
    await Archiver(world, tmp_path, once=True).start().task
    shutil.rmtree(tmp_path / "marks")
    (problem,) = damage_in(tmp_path)
    assert "marks/ is missing" in problem
    with pytest.warns(UserWarning, match="the newest entries may be missing"):
        assert counted(Archive(tmp_path), "latest") == 1


@pytest.mark.medium
@cluster_test(first_level=LEVEL)
async def test_the_first_state_is_as_old_as_the_first_entry(world: SimulatedCluster, tmp_path) -> None:
    archiver = Archiver(world, tmp_path, once=True, snapshot_every=60 * SECOND)
    for pause, snapshots in ((0, 1), (1, 1), (60, 2)):
        await asyncio.sleep(pause)
        await add(world, 1)
        await archiver.start().task
        assert len(list(tmp_path.glob("groups/0/snapshots/*"))) == snapshots
