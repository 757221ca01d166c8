"""Old history is thinned out by rules, and what is forgotten stays forgotten."""

import asyncio
import shutil
from pathlib import Path

import pytest
import zstandard

from raftlog import Archive, BadCommand
from raftlog.archive import NotArchived
from raftlog.machine.calls import encode_call
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import FOREVER, ForgottenRange, GroupMark, Mark, numbered
from raftlog.recovery.archive.files.store import DirectoryStore
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.writing import active_archiver, entries
from raftlog.recovery.archive.writing.retention import (
    KeepRule,
    RetentionPlan,
    apply_retention,
    forget_in,
    plan_retention,
)
from tests.integration.groups.machines import Notes, add_machine
from tests.raftlog.recovery.archive.samples import SAMPLE_ARCHIVE
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving, count, counted, damage_in, now
from tests.support.cluster import SimulatedCluster, add, client_of, cluster_test
from tests.support.tally import Tally

MINUTE = 60 * SECOND


def forget(place, start: int, end: int, machine: str = "") -> None:
    history = Archive(place).history
    machines = {each.group: (each.name, each.catalog.mark) for each in history.machines.values()}
    forget_in(history.files, machines, ForgottenRange(start, end, machine))


def everything_in(place) -> bytes:
    reader = zstandard.ZstdDecompressor().stream_reader
    return b"".join(
        reader(file.read_bytes(), read_across_frames=True).read() for file in place.rglob("*.zst")
    )


@pytest.mark.slow
@cluster_test(nodes=1)  # followers would only add eight minutes of heartbeats
async def test_rules_keep_recent_moments_and_one_of_each_step(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    monkeypatch.setattr(active_archiver, "REVIEW_SECONDS", 45.0)
    monkeypatch.setattr(entries, "MERGED_FILES", 3)
    await add_machine(world, "notes", Notes)
    rules = KeepRule.parse("1min"), KeepRule.parse("5min/2min")
    async with archiving(world, tmp_path, keep=rules, snapshot_every=20 * SECOND):
        async with client_of(world, "c") as client:
            await client.call(Notes.note, "long ago")
        moments = await count(world, 240, every=2.0)
    archive = Archive(tmp_path)
    kept = archive.history.mark.kept
    assert len(kept) in (2, 3)
    for time in (*kept, *(each.time for each, _ in moments[-20:])):
        assert abs(counted(archive, Moment(time)) - sum(each.time <= time for each, _ in moments)) <= (
            time in kept
        )
        with archive.at(Moment(time), Notes) as past:
            assert past.state.lines == ["long ago"]
    for time in (moments[0][0].time, kept[0] + MINUTE):
        with pytest.raises(NotArchived):
            counted(archive, Moment(time))
    assert (
        len(list(tmp_path.glob("groups/0/parts/*.part.zst")))
        == len(list(tmp_path.glob("groups/0/snapshots/*")))
        <= 10
    )
    assert damage_in(tmp_path) == []


@pytest.mark.medium
@cluster_test()
async def test_a_clock_that_is_ahead_removes_nothing(world: SimulatedCluster, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(active_archiver, "REVIEW_SECONDS", 5.0)
    made = active_archiver.ActiveArchiver.__init__
    monkeypatch.setattr(
        active_archiver.ActiveArchiver,
        "__init__",
        lambda self, *rest: made(self, *rest[:-1], lambda: FOREVER - 1),
    )
    async with archiving(world, tmp_path, keep=(KeepRule.parse("1min"),), snapshot_every=5 * SECOND):
        moments = await count(world, 20)
    assert counted(Archive(tmp_path), moments[0][0]) == 1


@pytest.mark.medium
@pytest.mark.parametrize("ahead", [False, True])
@cluster_test()
async def test_a_time_that_is_forgotten_does_not_come_back(
    world: SimulatedCluster, tmp_path, monkeypatch, ahead
) -> None:
    """Neither from the archiver's memory, when it merges files, nor from the nodes' logs, when it starts again."""
    monkeypatch.setattr(entries, "MERGED_FILES", 6)
    async with archiving(world, tmp_path), client_of(world, "c") as client:
        before = await count(world, 7)
        start = world.clock.wall() + 6 * SECOND
        if ahead:
            forget(tmp_path, start, start + 3 * SECOND)
        await asyncio.sleep(6.1)
        with pytest.raises(BadCommand):  # and in the log all the same
            await client.execute(encode_call(Tally.read, "hunter2"))
        await asyncio.sleep(2)
        during = now(world)
        await add(world, 1)
        assert (b"hunter2" in everything_in(tmp_path)) != ahead
        forget(tmp_path, start, start + 3 * SECOND)
        after = await count(world, 20)
    for mark in tmp_path.glob("marks/*"):
        mark.unlink()
    async with archiving(world, tmp_path):
        pass
    archive = Archive(tmp_path)
    assert b"hunter2" not in everything_in(tmp_path)
    assert [counted(archive, each[0]) for each in (before[1], after[-1])] == [2, 28]
    with pytest.raises(NotArchived, match="were forgotten"):
        counted(archive, during)
    assert damage_in(tmp_path) == []


@pytest.mark.medium
@cluster_test()
async def test_a_machine_that_is_forgotten_is_archived_no_more(world: SimulatedCluster, tmp_path) -> None:
    await add_machine(world, "notes", Notes)
    async with archiving(world, tmp_path, snapshot_every=2 * SECOND), client_of(world, "c") as client:
        await client.call(Notes.note, "hunter2")
        await asyncio.sleep(5)
        forget(tmp_path, 0, FOREVER, "notes")
        await client.call(Notes.note, "hunter2")
        await add(world, 1)
    assert b"hunter2" not in everything_in(tmp_path)
    assert max(each.lag_seconds for each in world.hosts[0].archives.statuses()) < 3
    assert [each.before == "" for each in Archive(tmp_path).write_backup(tmp_path / "b")] == [False, True]


@pytest.mark.parametrize(
    "text",
    [
        "",
        "7",
        "7d/",
        "1d/7d",
        "30s",
        "7d/0s",
        "999d/1s",
        "7d/1d/1h",
        "0d",
        "-7d",
        "7d/-1d",
        "inf",
        "6M",
        "6m",
        "6m/1min",
    ],
)
def test_what_is_no_rule_is_refused(text) -> None:
    with pytest.raises(ValueError, match="is not a retention rule"):
        KeepRule.parse(text)


def test_a_gap_at_the_start_of_a_step_does_not_cost_the_whole_step() -> None:
    def run(first: int, start: int, end: int) -> list[str]:
        return [
            f"groups/0/snapshots/{numbered(first, start * MINUTE, start * MINUTE)}.json.zst",
            f"groups/0/entries/{numbered(first + 1, first + 5, start * MINUTE + 1, end * MINUTE)}.zst",
        ]

    names = [*run(10, 55, 110), *run(20, 130, 170), *run(30, 175, 200)]  # nothing at 2:00
    groups = [GroupCatalog(0, GroupMark(index=35, complete_until=200 * MINUTE), names)]
    rules = [KeepRule.parse("150min/1h")]
    thinning = plan_retention(rules, 200 * MINUTE, Mark(), groups)
    assert thinning.kept == (60 * MINUTE, 130 * MINUTE, 180 * MINUTE)
    mark = Mark(thinned_until=thinning.until, kept=thinning.kept)
    assert plan_retention(rules, 201 * MINUTE, mark, groups).kept == thinning.kept


@pytest.mark.parametrize("was_kept", [False, True])
def test_a_step_that_group_0_has_lost_stays_in_the_other_groups(sample, was_kept) -> None:
    history = Archive(sample).history
    intact = history.machines[0].catalog
    moment = intact.spans()[0].start
    now = intact.spans()[-1].end + MINUTE
    mark = Mark(since=moment, thinned_until=now, kept=(moment,)) if was_kept else Mark(since=moment)
    groups = [GroupCatalog(0, intact.mark, []), intact]
    plan = plan_retention([KeepRule(span=now, step=moment)], now, mark, groups)
    apply_retention(history.files, intact, plan)
    assert GroupCatalog.load(history.files, 0, intact.mark).chain(moment) is not None


@pytest.fixture
def sample(tmp_path) -> Path:
    """An archive with five entries, and snapshots at entries 0, 4 and 5."""
    return shutil.copytree(SAMPLE_ARCHIVE, tmp_path / "sample")


@pytest.mark.parametrize("broken, left", [("", [5]), ("parts/3f*", [4, 5]), ("snapshots/*5-*", [4, 5])])
def test_a_broken_snapshot_does_not_displace_the_last_whole_one(sample, broken, left) -> None:
    if broken.startswith("parts"):
        next(sample.glob(f"groups/0/{broken}")).unlink()
    elif broken:
        next(sample.glob(f"groups/0/{broken}")).write_bytes(b"damaged")
    history = Archive(sample).history
    apply_retention(history.files, history.machines[0].catalog, RetentionPlan(FOREVER, ()))
    found = GroupCatalog.load(history.files, 0, GroupMark())
    assert [each.last for each in found.snapshots] == left
    assert found.last_contiguous(left[0]) == 5


def test_forget_leaves_no_snapshot_whose_parts_it_took_from_an_archiver(sample, monkeypatch) -> None:
    newest, remove = max(sample.glob("groups/0/snapshots/*")), DirectoryStore.remove
    unwritten = newest.rename(sample.with_name("unwritten"))

    def remove_after_the_archiver_finished(store: DirectoryStore, names: list[str]) -> None:
        if unwritten.exists():
            unwritten.rename(newest)
        remove(store, names)

    monkeypatch.setattr(DirectoryStore, "remove", remove_after_the_archiver_finished)
    forget(sample, FOREVER - 1, FOREVER)
    assert not unwritten.exists()
    assert [each.last for each in Archive(sample).history.machines[0].catalog.snapshots] == [0, 4]


def test_forgetting_a_time_before_the_first_entry_costs_no_moment(sample) -> None:
    spans = Archive(sample).history.machines[0].catalog.spans()
    forget(sample, 0, spans[0].start - 1)
    assert Archive(sample).history.machines[0].catalog.spans() == spans
