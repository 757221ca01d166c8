"""Archives and point-in-time recovery across splits."""

import asyncio
import shutil

import pytest

from raftlog import Archive, shard_of_key
from raftlog.admin import Forbidden
from raftlog.admin.values import ArchiveReport
from raftlog.archive import ArchiveError
from raftlog.machine.routing.naming import spec_of_class
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.archive.files.format import SPLIT_FORMAT, ForgottenRange
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.writing.retention import KeepRule, forget_in
from tests.raftlog.recovery.archive.sim_archivers import Archiver, archiving, damage_in, gaps, now, run_once
from tests.support.cluster import cluster_test, leader_of, run_cluster
from tests.support.placement import (
    add_placed,
    begin_split,
    cancel_split,
    change_placement,
    group_list,
    hosts_of,
    split_machine,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.splitting import (
    USERS,
    Visits,
    finish_split,
    restored_counts,
    seals_of,
    split_half,
    visit,
    without_builders,
)

pytestmark = pytest.mark.medium

TINY = Retention(entries=3, keep_entries=1, keep_bytes=1)
MOVED = next(user for user in USERS if shard_of_key(user, 4) == 3)


async def visited(world):
    """Count every user once, and return a moment after that."""
    await visit(world)
    await asyncio.sleep(0.1)
    moment = now(world)
    await asyncio.sleep(0.1)
    return moment


def counts_at(archive, moment):
    with archive.at(moment, Visits) as past:
        return {past.call(Visits.count, user) for user in USERS}


@pytest.fixture(scope="module")
def archived(tmp_path_factory):
    """An archive of a cancelled and a finished split, with moments before, during and after the latter."""
    place = tmp_path_factory.mktemp("archive")

    async def scenario(world):
        await add_placed(world, "visits", Visits, shards=2)
        async with archiving(world, place, check_every=3_000_000) as archiver:
            with without_builders():
                await begin_split(world, "visits", 6)
                await until(lambda: all(seals_of(world, 1)))
                await cancel_split(world, "visits")
            moments = [await visited(world)]
            await split_half(world)
            moments.append(await visited(world))
            await finish_split(world)
            moments.append(await visited(world))
            await until(lambda: group_list(world).was_removed(1), 60, interval=0.2)
        assert not [event for event in archiver.events if "cannot be restored" in event]
        assert (gaps(world), damage_in(place)) == ([], [])
        with pytest.raises(Forbidden, match="upgrade the archiver"):
            await world.operator().report_archive(
                "h1:2", ArchiveReport(cluster=world.cluster, archive=7, knows_placement=True), 1
            )
        return moments

    return place, run_cluster(scenario)


@pytest.mark.parametrize("count, shards", [(1, 2), (2, 4), (3, 4)])
def test_moments_before_during_and_after_a_split_are_read_and_restored(archived, tmp_path, count, shards):
    archive, moment = Archive(archived[0]), archived[1][count - 1]
    assert counts_at(archive, moment) == {count}
    with archive.at(moment, "visits.3") as past:
        assert past.state.counts[MOVED] == count
    archive.write_backup(tmp_path / "b", moment)
    assert restored_counts(tmp_path / "b") == (shards, {count})


def test_a_moment_at_a_seal_has_every_key(archived, tmp_path):
    archive = Archive(archived[0])
    steps = list(archive.commands(None, "latest", "visits~2.0", method="split"))
    assert [step.method for step in steps] == ["split seal", "split lift", "split seal", "split release"]
    for number, moment in enumerate((f"before {steps[2].id}", f"after {steps[2].id}", steps[2].time)):
        assert counts_at(archive, moment) == {1}
        archive.write_backup(tmp_path / str(number), moment)
        assert restored_counts(tmp_path / str(number)) == (2, {1})


def test_the_history_of_a_key_continues_in_its_parent(archived, tmp_path):
    archive = Archive(archived[0])
    assert archive.history.files.identity.format == SPLIT_FORMAT
    assert len(archive.history.machines) == 7
    adds = [
        each
        for each in archive.commands(None, "latest", "visits")
        if each.arguments == {"user": MOVED} and each.outcome == "ok"
    ]
    assert [each.id.partition(":")[0] for each in adds] == ["visits~2.1", "visits~2.1", "visits.3"]
    for count, add in enumerate(adds, 1):
        assert archive.find(Visits, lambda past, count=count: past.call(Visits.count, MOVED) >= count) == add
    replayed = archive.replay(Visits)
    assert replayed.count == 0
    assert replayed.commands >= 3 * len(USERS)

    noted_earlier = adds[0].id.replace("~2", "")
    with pytest.raises(ArchiveError, match="choose a moment before the split"):
        archive.write_backup(tmp_path / "b", without=[noted_earlier])
    with pytest.raises(ArchiveError, match="choose a moment before the split"):
        archive.replay(without=[noted_earlier])
    archive.write_backup(tmp_path / "before", archived[1][0], without=[noted_earlier])
    archive.write_backup(tmp_path / "after", without=[adds[2].id])
    assert restored_counts(tmp_path / "before") == (2, {0, 1})
    assert restored_counts(tmp_path / "after") == (4, {2, 3})


def test_forgetting_a_state_machine_covers_its_former_shards(archived, tmp_path):
    history = Archive(shutil.copytree(archived[0], tmp_path / "copy")).history
    machines = {group: (machine.name, machine.catalog.mark) for group, machine in history.machines.items()}
    removal = forget_in(history.files, machines, ForgottenRange(0, archived[1][0].time, "visits"))
    assert {lost.machine for lost in removal.lost} == {"visits~2.0", "visits~2.1"}
    assert counts_at(Archive(tmp_path / "copy"), "latest") == {3}


def test_an_absent_archiver_gets_every_moment_of_two_splits_of_the_first_state_machine(tmp_path):
    place = tmp_path / "archive"

    async def scenario(world):
        await run_once(world, place)
        moments = [await visited(world)]
        for shards in (2, 4):
            groups = await split_machine(world, "visits", shards, keep_parents=1)
            moments += [await visited(world) for _ in range(4)]
        await asyncio.sleep(5)
        assert len(hosts_of(world, groups[0])[0].node.wal.snapshots.all(groups[0])) == 3
        assert not group_list(world).was_removed(1)
        await run_once(world, place)
        await until(lambda: group_list(world).was_removed(1), 30, interval=0.2)
        for host in world.hosts:
            await host.crash()
            await host.start()
        await asyncio.sleep(5)
        await run_once(world, place)
        assert (gaps(world), damage_in(place)) == ([], [])
        archive = Archive(place)
        assert [counts_at(archive, moment) for moment in moments] == [{count} for count in range(1, 10)]
        shutil.copytree(place, tmp_path / "whole")
        await asyncio.sleep(6)
        await (
            Archiver(world, place, once=True, keep=(KeepRule(3_000_000),), snapshot_every=1_000_000)
            .start()
            .task
        )
        assert (gaps(world), damage_in(place)) == ([], [])
        archive = Archive(place)
        assert not archive.history.machines[1].catalog.snapshots
        assert counts_at(archive, Moment(archive.history.mark.thinned_until)) == {9}
        return moments

    moments = run_cluster(scenario, machine=Visits, retention=TINY)
    for count, shards in ((1, 0), (2, 2), (9, 4)):
        Archive(tmp_path / "whole").write_backup(tmp_path / str(count), moments[count - 1])
        assert restored_counts(tmp_path / str(count)) == (shards, {count})


def test_the_latest_moment_takes_the_keys_of_unarchived_children_from_their_parent(tmp_path, monkeypatch):
    async def scenario(world):
        await add_placed(world, "visits", Visits)
        async with archiving(world, tmp_path / "archive"):
            await visit(world)
            monkeypatch.setattr(
                "raftlog.recovery.archive.writing.snapshots.SnapshotArchiver.due_reason", lambda self: ""
            )
            await split_machine(world, "visits", 2)

    run_cluster(scenario)
    with pytest.warns(UserWarning, match="is built from visits~1"):
        Archive(tmp_path / "archive").write_backup(tmp_path / "b")
    assert restored_counts(tmp_path / "b") == (2, {1})


def test_a_state_machine_that_is_left_out_stays_out(tmp_path):
    async def scenario(world):
        await add_placed(world, "visits", Visits, shards=2)
        async with archiving(world, tmp_path / "archive", leave_out=frozenset({"visits"})):
            await split_half(world)
            await visit(world)

    run_cluster(scenario)
    assert [folder.name for folder in (tmp_path / "archive/groups").iterdir()] == ["0"]
    Archive(tmp_path / "archive").write_backup(tmp_path / "b")
    assert restored_counts(tmp_path / "b") == (4, {0})


@cluster_test(retention=TINY)
async def test_a_first_placement_leaves_no_gap(world, tmp_path):
    await asyncio.sleep(2)
    group = await leader_of(world).node.machines.add("visits", spec_of_class(Visits), Visits)
    async with archiving(world, tmp_path, check_every=3_000_000):
        moments = [await visited(world)]
        await change_placement(world, machine="visits", replicas=1)
        moments.append(await visited(world))
        await wait_until_balanced(world)
        moments.append(await visited(world))
    assert (len(hosts_of(world, group)), gaps(world), damage_in(tmp_path)) == (1, [], [])
    assert [counts_at(Archive(tmp_path), moment) for moment in moments] == [{1}, {2}, {3}]
