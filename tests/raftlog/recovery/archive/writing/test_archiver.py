"""The archiver beside a simulated cluster: what it has after faults, which one runs, and what it says."""

import asyncio
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from raftlog import Archive
from raftlog.admin import Operator
from raftlog.admin.values import ArchivedGroup, ArchiveReport, LogRequest
from raftlog.archive import ArchiveError, NotArchived
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.archive.writing import entries
from raftlog.recovery.archive.writing.context import HistoryRewritten
from raftlog.recovery.archive_registry import ArchiveRegistry
from raftlog.recovery.archive_service import ArchiveService
from raftlog.recovery.backup.reader import check_backup
from raftlog.testing.disk import SimDisk
from raftlog.testing.network import NetworkConditions
from tests.integration.groups.machines import Notes, Purse, add_machine, remove_machine
from tests.raftlog.recovery.archive.sim_archivers import (
    SECOND,
    Archiver,
    archiving,
    count,
    counted,
    damage_in,
    now,
)
from tests.raftlog.storage.tracked_storage import FixedClock
from tests.support.cluster import (
    SMALL,
    SimulatedCluster,
    add,
    client_of,
    cluster_test,
    current_leader,
    wait_for_leader,
)
from tests.support.polling import until
from tests.support.seeds import few
from tests.support.tally import Tally


def lags(world: SimulatedCluster) -> list[float]:
    return [each.lag_seconds for host in world.hosts for each in host.archives.statuses()]


@pytest.mark.slow
@pytest.mark.parametrize("seed", few(range(3), quick=0, sample=1))
@cluster_test(retention=SMALL)
async def test_every_moment_is_there_after_faults(
    world: SimulatedCluster, tmp_path, seed, monkeypatch
) -> None:
    monkeypatch.setattr(entries, "MERGED_FILES", 5)
    random, moments = world.random, []
    random.seed(seed)
    await add_machine(world, "notes", Notes)
    archivers = [Archiver(world, tmp_path, snapshot_every=20 * SECOND).start() for _ in range(2)]
    await asyncio.sleep(2)

    async def fault() -> None:
        host, archiver = current_leader(world) or world.hosts[0], random.choice(archivers)
        match random.randrange(5):
            case 0:
                await host.crash()
                await asyncio.sleep(3 * random.random())
                await host.start()
            case 1:
                alone = random.choice(world.hosts)
                world.network.partition(
                    [alone.name], [each.name for each in world.hosts if each is not alone]
                )
                await asyncio.sleep(6 * random.random())
                world.network.heal()
            case 2:
                await archiver.kill()
                archiver.start()
            case kind:
                setattr(archiver.store, "broken" if kind == 3 else "lies", True)
                await asyncio.sleep(6 * random.random())
                archiver.store.broken = archiver.store.lies = False

    async with client_of(world, "c") as client:
        for _ in range(25):
            faulty = asyncio.create_task(fault())
            while not faulty.done() or random.random() < 0.9:
                number, lines = await client.call(Tally.add, "x", 1), await client.call(Notes.note, "a")
                await asyncio.sleep(0.05)
                moments.append((now(world), number, lines))
                await asyncio.sleep(0.05)
            faulty.result()
    await asyncio.sleep(12)
    assert max(lags(world)) < 3
    for each in archivers:
        await each.kill()
    archive = Archive(tmp_path)
    for moment, number, lines in random.sample(moments, 20):
        with archive.at(moment, Notes) as notes:
            assert (counted(archive, moment), len(notes.state.lines)) == (number, lines)
    assert damage_in(tmp_path) == []
    assert len(list(tmp_path.glob("groups/0/entries/*"))) < world.loop.time() / 2, "small files are merged"


@pytest.mark.medium
@cluster_test()
async def test_a_follower_that_is_cut_off_is_not_taken_for_up_to_date(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path):
        for alone in world.hosts:
            world.network.partition([alone.name], [each.name for each in world.hosts if each is not alone])
            await asyncio.sleep(3)
            async with client_of(world, f"c{alone.id}") as client:
                number = await client.call(Tally.add, "x", 1)
            await asyncio.sleep(4)
            assert counted(Archive(tmp_path), "latest") == number
            world.network.heal()
            await asyncio.sleep(3)


@cluster_test()
async def test_the_last_node_gives_what_it_has_applied(world: SimulatedCluster, tmp_path) -> None:
    async with archiving(world, tmp_path):
        await add(world, 3)
        for host in world.hosts:
            if host.node.status().role != "leader":
                await host.crash()
    assert counted(Archive(tmp_path), "latest") == 3
    assert max(lags(world)) > 6


@pytest.mark.medium
@cluster_test()
async def test_one_archiver_runs_and_another_takes_over(world: SimulatedCluster, tmp_path) -> None:
    async with archiving(world, tmp_path) as first:
        second = Archiver(world, tmp_path).start()
        await count(world, 8)
        assert (second.store.created, second.events[0][:9]) == (0, "stands by")
        assert {each.standing_by for each in world.hosts[0].archives.statuses()} == {1}
        first.store.broken = True
        await count(world, 8)
        assert counted(Archive(tmp_path), "latest") >= 15
        first.store.broken = False
        await second.kill()
        await add(world, 1)
        await asyncio.sleep(4.5)
        assert counted(Archive(tmp_path), "latest") == 17


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_nodes_keep_their_logs_for_an_archive_and_say_that_it_lags(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path):
        await add(world, 1)
    moments = await count(world, 300, every=0.2)
    assert min(lags(world)) > 60
    async with archiving(world, tmp_path) as archiver:
        pass
    assert counted(Archive(tmp_path), moments[30][0]) == 32
    assert not any("lost" in each for each in archiver.events)
    await add(world, 100)
    assert world.hosts[0].node.status().first > 250


@pytest.mark.medium
@cluster_test(retention=Retention(entries=50, keep_entries=20, most_bytes=1))
async def test_what_no_node_has_any_more_is_named_and_never_guessed(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path):
        before = await count(world, 3)
    lost = await count(world, 300, every=0.1)
    async with archiving(world, tmp_path) as archiver:
        after = await count(world, 3)
    assert any("no node has the entries" in each for each in archiver.events)
    archive = Archive(tmp_path)
    assert [counted(archive, each[0]) for each in (before[1], after[1])] == [2, 305]
    with pytest.raises(NotArchived, match=r"no archiver got the entries .* It has .* to .*; .* to "):
        counted(archive, lost[50][0])
    assert damage_in(tmp_path) == []


@pytest.mark.medium
@cluster_test()
async def test_a_moment_after_the_archivers_end_is_not_taken_for_an_idle_one(
    world: SimulatedCluster, tmp_path
) -> None:
    async with archiving(world, tmp_path):
        await add(world, 2)
        await asyncio.sleep(30)
        idle = now(world)
    await add(world, 1)
    assert counted(Archive(tmp_path), idle) == 2
    with pytest.raises(NotArchived, match="It has"):
        counted(Archive(tmp_path), now(world))


@pytest.mark.medium
@pytest.mark.parametrize("further", [0, 40])
@cluster_test()
async def test_a_cluster_that_was_put_back_from_copies_is_not_spliced_on(
    world: SimulatedCluster, tmp_path, further
) -> None:
    async with archiving(world, tmp_path):
        await add(world, 20)
    await world.stop()
    again = SimulatedCluster(2, machine=Tally, weather=NetworkConditions())
    await again.start()
    await until(lambda: current_leader(again) is not None)
    await add(again, further)
    with pytest.raises(HistoryRewritten, match="gone back"):
        await Archiver(again, tmp_path).start().task
    await again.stop()
    assert counted(Archive(tmp_path), "latest") == 20


@pytest.mark.medium
@cluster_test()
async def test_machines_come_and_go_and_one_is_left_out(world: SimulatedCluster, tmp_path) -> None:
    place = tmp_path / "archive"
    await add_machine(world, "purse", Purse)
    async with archiving(world, place, leave_out=frozenset({"purse"})), client_of(world, "c") as client:
        await client.call(Purse.add, "a secret", 1)
        before, moments = now(world), []
        for line in ("first", "second"):
            await asyncio.sleep(1)
            await add_machine(world, "notes", Notes)
            await client.call(Notes.note, line)
            await asyncio.sleep(0.1)
            moments.append(now(world))
            await asyncio.sleep(3)
            await remove_machine(world, "notes")
    archive = Archive(place)
    for moment, line in zip([*moments, "latest"], ("first", "second", "second"), strict=True):
        with archive.at(moment, "notes") as past:
            assert past.state.lines == [line]
    with pytest.raises(NotArchived, match="notes had no entry yet"):
        archive.at(before, "notes")
    with pytest.raises(NotArchived, match="left out"):
        archive.at("latest", "purse")
    for moment, groups in ((before, (0, 1)), (moments[1], (0, 1, 3)), ("latest", (0, 1))):
        machines = archive.write_backup(tmp_path / "b", moment, replace=True)
        assert (check_backup(tmp_path / "b").header.groups, machines[1].before) == (groups, "")
    assert not (place / "groups" / "1").exists()


@cluster_test()
async def test_a_place_is_for_one_cluster(world: SimulatedCluster, tmp_path) -> None:
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "notes.txt").write_text("mine")
    with pytest.raises(ArchiveError, match=r"has other files \(notes.txt\)"):
        await Archiver(world, tmp_path / "other").start().task
    with pytest.raises(ArchiveError, match="cannot be left out"):
        await Archiver(world, tmp_path / "a", leave_out=frozenset({"tally"})).start().task
    await Archiver(world, tmp_path / "a", once=True).start().task
    identity = tmp_path / "a" / "archive.json"
    identity.write_text(identity.read_text().replace("4d", "4e"))
    with pytest.raises(ArchiveError, match="each cluster needs a place of its own"):
        await Archiver(world, tmp_path / "a").start().task


@cluster_test()
async def test_a_file_that_does_not_read_back_is_written_again(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    async with archiving(world, tmp_path) as archiver:
        create = archiver.store.create
        with monkeypatch.context() as patch:
            patch.setattr(archiver.store, "create", lambda name, content: create(name, content[:-1]))
            await count(world, 3)
    assert any("did not read back" in each for each in archiver.events)
    assert (counted(Archive(tmp_path), "latest"), damage_in(tmp_path)) == (3, [])


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_logs_are_kept_for_a_single_run_after_restarts_and_for_new_machines(
    world: SimulatedCluster, tmp_path
) -> None:
    await Archiver(world, tmp_path, once=True).start().task
    await asyncio.sleep(1)
    for host in world.hosts:
        await host.crash()
        await host.start()
    await wait_for_leader(world)
    await add_machine(world, "notes", Notes)
    moments = await count(world, 120, every=0.02)
    async with client_of(world, "c") as client:
        for _ in range(120):
            await client.call(Notes.note, "a")
    await Archiver(world, tmp_path, once=True).start().task
    assert counted(Archive(tmp_path), moments[3][0]) == 4
    assert len(list(Archive(tmp_path).commands(machine="notes", answers=False))) == 120


@pytest.mark.medium
@cluster_test()
async def test_a_copy_that_has_dropped_its_log_does_not_take_over(world: SimulatedCluster, tmp_path) -> None:
    await add(world, 20)
    await Archiver(world, tmp_path, once=True).start().task
    await world.stop()
    copy = SimulatedCluster(2, machine=Tally, weather=NetworkConditions(), retention=SMALL)
    await copy.start()
    await until(lambda: current_leader(copy) is not None)
    await add(copy, 200)
    files = sorted(tmp_path.rglob("*"))
    for _ in range(2):
        with pytest.raises(HistoryRewritten, match="do not remember"):
            await Archiver(copy, tmp_path, once=True).start().task
    await copy.stop()
    assert sorted(tmp_path.rglob("*")) == files


def test_an_unfinished_single_run_counts_as_another_writer() -> None:
    archives = ArchiveRegistry(SimDisk(Random(1)), FixedClock(Random(1)))
    first, second = (ArchiveReport(cluster=1, archive=7, archiver=id, single_run=True) for id in (1, 2))
    archives.record_report(first)
    assert not archives.has_other_writer(first)
    archives.record_report(second)
    assert archives.has_other_writer(first)
    archives.record_report(ArchiveReport(cluster=1, archive=7, archiver=2))
    assert not archives.has_other_writer(first)


def test_nodes_keep_the_log_for_an_archiver_that_has_not_reported_progress_yet() -> None:
    archives = ArchiveRegistry(SimDisk(Random(1)), FixedClock(Random(1)))
    for runs, groups, needed in ((False, (), None), (True, (), 0), (True, (ArchivedGroup(0, 9),), 8)):
        archives.record_report(ArchiveReport(cluster=1, archive=7, archiver=1, runs=runs, groups=groups))
        assert archives.needed_after(0) == needed


@cluster_test()
async def test_a_restarted_node_keeps_the_log_for_a_starting_archiver(world: SimulatedCluster) -> None:
    disk = SimDisk(Random(1))
    before, after = ArchiveRegistry(disk, world.clock), ArchiveRegistry(disk, world.clock)
    for runs in (False, True):
        before.record_report(ArchiveReport(cluster=1, archive=7, archiver=1, runs=runs))
        await before.save_when_due()
    await after.load()
    assert (after.needed_after(0), after.needed_after(3)) == (0, 0)


@cluster_test()
async def test_a_read_that_a_standby_ends_does_not_prove_the_log_current(world: SimulatedCluster) -> None:
    host = await wait_for_leader(world)
    node, state = host.node, host.node.replica(0).state
    service = ArchiveService(lambda group: node, host.archives, None)
    request = LogRequest(node.cluster_id, 0, first=0, linearizable=True)
    assert (await service.read_log(request)).current_at
    with pytest.MonkeyPatch.context() as patch:

        def read_as_standby(group, level, done) -> None:
            patch.setattr(type(state), "may", SimpleNamespace(end_reads=False))
            done(None)

        patch.setattr(node, "read", read_as_standby)
        assert not (await service.read_log(request)).current_at


@cluster_test()
async def test_an_archiver_whose_members_have_moved_asks_at_its_given_addresses(
    world: SimulatedCluster, tmp_path, monkeypatch
) -> None:
    report_archive, loop = Operator.report_archive, world.loop
    moved_at = loop.time() + 0.5

    async def report_outdated_members(operator, address, report, timeout):
        response = await report_archive(operator, address, report, timeout)
        if loop.time() < moved_at:
            return msgspec.structs.replace(response, members=("h1:9", "h2:9", "h3:9"), membership_index=1)
        return msgspec.structs.replace(response, membership_index=2)

    monkeypatch.setattr(Operator, "report_archive", report_outdated_members)
    async with archiving(world, tmp_path):
        await count(world, 3)
    assert counted(Archive(tmp_path), "latest") == 3
