"""Snapshots share the files of tables: what that costs, what copies hold, and what happens to damaged files."""

import asyncio
import errno
from datetime import timedelta
from functools import partialmethod
from hashlib import shake_128
from itertools import count
from typing import Annotated
from unittest.mock import Mock, patch

import pytest

from jepsen_like.sim.node.disks.table_files import damage_records
from raftlog import ByKey, Context, Machine, Table, TableLimitExceeded, command, query
from raftlog.admin.snapshots import take_snapshot
from raftlog.archive import Archive
from raftlog.cli.commands.serve import _exit_error
from raftlog.cli.exit_codes import Exit
from raftlog.core.membership_change import AddLearner
from raftlog.deploy.takeover_check import TakeoverCheck
from raftlog.machine.applying.applier import Applier
from raftlog.machine.atomic.records import derived_rows
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.machine.atomic.store import store_of
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.node.applying import table_watch
from raftlog.node.replay.file_readers import read_snapshot
from raftlog.node.reporting.conditions import Notice
from raftlog.node.snapshots import disk_pressure, row_exports
from raftlog.node.snapshots.builders import ExportFailed
from raftlog.node.snapshots.retention import Retention
from raftlog.node.state import table_space
from raftlog.node.state.replay_check import ReplayCheck
from raftlog.past.levels import RELEASE_0_6
from raftlog.recovery.backup.offline_node import read_offline_node
from raftlog.recovery.backup.online import BackupOptions
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.server.process import ServerFailed
from raftlog.shards.dividing.children import Division
from raftlog.shards.splitting import preparer
from raftlog.shards.splitting.follower import SplitFollower
from raftlog.storage import DiskError, DiskFull, StorageRefused
from raftlog.storage.snapshots.spares import Spares, spare_of
from raftlog.storage.wal.inspection import verify
from raftlog.testing import determinism_guard
from raftlog.testing.network import NetworkConditions
from raftlog.testing.server import SimPorts
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force, wait_until_ready
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.raftlog.recovery.archive.sim_archivers import archiving, now
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SimulatedCluster,
    as_member,
    client_of,
    follower_of,
    leader_of,
    machine_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
)
from tests.support.placement import begin_split, group_list
from tests.support.polling import until
from tests.support.scenarios import simulated

ROWS = 300
CHECK_SECONDS = 40
SHORT_LOG = Retention(keep_entries=1)


def text(id: int, edition: int) -> str:
    return shake_128(b"%d %d" % (id, edition)).hexdigest(10)


class Notes(Machine):
    notes: Annotated[Table[int, str], ByKey]

    @command(shard_by="first")
    def edit(self, first: int, count: int, edition: int) -> None:
        self.notes.update({id: text(id, edition) for id in range(first, first + count)})

    @command(shard_by="first")
    def remove(self, first: int, count: int) -> None:
        for id in range(first, first + count):
            del self.notes[id]

    @command(shard_by="id")
    def edit_later(self, context: Context, id: int) -> None:
        context.call_after(timedelta(seconds=1), Notes.edit, id, 1, 1)

    @query(shard_by="id")
    def read(self, id: int) -> str | None:
        return self.notes.get(id)


class Wider(Notes):
    name = "Notes"
    notes: Annotated[Table[int, str | None], ByKey]


@pytest.fixture(autouse=True)
def _scratch(monkeypatch, tmp_path):
    monkeypatch.setattr(table_watch, "MIN_CHECK_PAUSE", 1.0)
    monkeypatch.setattr(table_watch, "CHECK_SECONDS", CHECK_SECONDS)
    numbers = count()

    def scratch(ports, folder):
        (path := tmp_path / f"scratch-{next(numbers)}").mkdir()
        return path

    monkeypatch.setattr(SimPorts, "scratch", scratch)


def _run_notes(scenario, retention=SHORT_LOG, **options):
    async def begin(world):
        await asyncio.sleep(2)
        await call(world, Notes.edit, 0, ROWS, 1)
        await snapshot(world)
        await call(world, Notes.edit, 7, 1, 1)
        await snapshot(world)
        return await scenario(world)

    return run_cluster(begin, machine=Notes, retention=retention, **options)


notes_test = simulated(_run_notes, provided=1)


async def call(world, *arguments):
    async with client_of(world, "writer", deadline=60) as client:
        return await client.call(*arguments)


async def snapshot(world):
    await asyncio.sleep(1)
    for host in filter(lambda host: host.node, world.hosts):
        await take_snapshot(SimNodes(world), f"{host.name}:2", 0, stall_timeout=30)
    await asyncio.sleep(1)


def files(host, suffix):
    return {name: content for name, content in host.disk.platter.contents().items() if name.endswith(suffix)}


async def assert_is_whole(world):
    assert await call(world, Notes.read, 5) == text(5, 1)
    await wait_for_equal_states(world)
    for host in world.hosts:
        assert machine_of(host).notes == {id: text(id, 1) for id in range(ROWS)}


# -- costs


@notes_test()
async def test_a_snapshot_after_a_few_changes_keeps_nearly_all_files(world):
    before = files(host := leader_of(world), ".shared")
    for id in range(0, ROWS, 60):
        await call(world, Notes.edit, id, 1, 2)
    await snapshot(world)
    added = sum(len(content) for name, content in files(host, ".shared").items() if name not in before)
    assert 0 < added < sum(map(len, before.values())) / 5
    assert not files(host, ".spare")
    assert not node_of(host).wal.snapshots.exports(0), "nobody has asked for a copy"


@notes_test(level=RELEASE_0_6 - 1)
async def test_snapshots_hold_the_rows_while_a_member_could_not_read_files(world):
    assert not [name for host in world.hosts for name in files(host, ".shared")]


@notes_test(retention=Retention(bytes=200_000, keep_entries=1))
async def test_costly_entries_make_a_snapshot_due_and_do_not_shorten_the_log(world):
    state = node_of(leader_of(world)).replica(0).raft.state
    start = state.applied
    for edition in range(12):
        await call(world, Notes.edit, 0, ROWS, edition)
        await asyncio.sleep(1)
        assert state.snapshot.index >= state.applied - 4, (
            "the previous edit, between the entries of its session"
        )
    assert state.log.first <= start + 1
    for _ in range(2):
        await call(world, Notes.edit, 0, 1, 1)
        await snapshot(world)
    assert state.log.first > start + 10


@notes_test()
async def test_a_crossing_converts_only_the_rows_that_have_changed_since_the_last_round(world):
    await restart(world, Wider, canary := follower_of(world))
    await call(world, Notes.edit, 0, 100, 2)
    await asyncio.sleep(3)
    with patch("raftlog.deploy.taking_over.table_takeover.convert_row", side_effect=AssertionError):
        standby = deployer_of(canary).standby
        await standby._rehearse(standby._replay.helper.write(), standby._replay.index)
    await restart(world, Wider, *(host for host in world.hosts if host is not canary))
    await wait_until_in_force(*world.hosts)
    assert [await call(world, Notes.read, id) for id in (99, 100)] == [text(99, 2), text(100, 1)]


class InMemory(Notes):
    name = "Notes"
    notes: Annotated[dict[int, str], ByKey]

    def __init__(self) -> None:
        self.notes = {}


@pytest.mark.parametrize("new", [Wider, InMemory])
@notes_test()
async def test_a_node_is_ready_only_after_a_round_with_the_writes_during_its_conversion(world, new):
    take_over, rounds = TakeoverCheck.restore, []

    async def slowly(check, pieces, *, is_rehearsal):
        taken = await take_over(check, pieces, is_rehearsal=is_rehearsal)
        rounds.append(taken.state.at.index)
        if len(rounds) == 1:
            check.converted = "notes", 0.3
            await asyncio.sleep(1)
            assert deployer_of(canary).status.progress == "30% of the table notes"
            for id in range(30):
                await call(world, Notes.edit, id, 1, 2)
            rounds.append(node_of(leader_of(world)).applied(0))
            await asyncio.sleep(1)
        return taken

    with patch.object(TakeoverCheck, "restore", slowly):
        await restart(world, new, canary := follower_of(world))
    first, written, second, *_ = rounds
    assert first < written <= second


@notes_test()
async def test_a_split_divides_all_rows_before_its_pause_and_then_only_the_changes(world):
    convert_all, while_sealed = derived_rows._convert_all, []

    def observed(*arguments):
        while_sealed.append(any(node_of(host).replica(0).applier.seal for host in world.hosts))
        convert_all(*arguments)

    with (
        patch.object(preparer, "MIN_PREPARED_BYTES", 1),
        patch.object(derived_rows, "_convert_all", observed),
    ):
        await begin_split(world, "notes", 2)
        edits = 0
        while not any(split.finished_at for split in group_list(world).splits):
            await call(world, Notes.edit, edits, 1, 2)
            edits += 1
            assert edits < ROWS, group_list(world).cancelled_splits
    assert while_sealed == [False] * 6
    async with client_of(world, "reader") as client:
        found = await client.call_many(Notes.read, [(id,) for id in range(ROWS)])
    assert [each.value for each in found] == [text(id, 1 + (id < edits)) for id in range(ROWS)]


@notes_test(nodes=1)
async def test_a_split_that_is_no_longer_wanted_ends_its_running_division(world):
    split = Mock(shards=2, children_of=lambda parent: {0: 1, 1: 2})
    dividing = preparer.SplitPreparer(node_of(world.hosts[0]).replica(0), split)
    convert_all, steps = derived_rows._convert_all, []

    def stopped_midway(*arguments):
        steps.append("stopped")
        dividing.stop()
        convert_all(*arguments)
        steps.append("finished")

    with patch.object(derived_rows, "_convert_all", stopped_midway):
        await dividing.run(announce=Mock())
    assert steps == ["stopped"]


# -- copies


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_backup_has_only_the_live_rows_and_its_export_is_removed(nodes, tmp_path):
    async def scenario(world):
        await call(world, Notes.remove, 10, 1)
        await call(world, Notes.edit, 20, 1, 2)
        await back_up_to(SimNodes(world), file := tmp_path / "backup")
        check_backup(file)
        assert any(text(10, 1).encode() in each for each in files(world.hosts[0], ".shared").values())
        found = [text(*row).encode() in file.read_bytes() for row in ((10, 1), (20, 1), (20, 2), (30, 1))]
        assert found == [False, False, True, True]
        assert any(node_of(host).wal.snapshots.exports(0) for host in world.hosts)
        await asyncio.sleep(100)
        assert not any(node_of(host).wal.snapshots.exports(0) for host in world.hosts)

    _run_notes(scenario, nodes=nodes)


def test_a_backup_has_only_the_live_rows_while_an_old_fault_forbids_snapshots(tmp_path):
    async def scenario(world):
        newest = node_of(host := world.hosts[0]).newest_snapshot(0)
        await call(world, Notes.remove, 10, 1)
        with patch.object(ReplayCheck, "has_fault", True):
            await back_up_to(SimNodes(world), tmp_path / "backup")
        assert node_of(host).newest_snapshot(0) == newest, "the state was exported directly"

    _run_notes(scenario, nodes=1)
    assert [text(id, 1).encode() in (tmp_path / "backup").read_bytes() for id in (10, 11)] == [False, True]


def slow_exports(seconds):
    export = row_exports.export_live_rows

    async def delayed(*arguments):
        await asyncio.sleep(seconds)
        return await export(*arguments)

    return patch.object(row_exports, "export_live_rows", delayed)


@pytest.mark.parametrize("seconds", [0, 100])
def test_a_backup_of_the_latest_snapshot_waits_for_its_export(seconds, tmp_path):
    async def scenario(world):
        await back_up_to(SimNodes(world), tmp_path / "earlier")
        await call(world, Notes.edit, 20, 1, 2)
        await snapshot(world)
        with slow_exports(seconds):
            await back_up_to(SimNodes(world), tmp_path / "latest", BackupOptions(latest=True))
        assert text(20, 2).encode() in (tmp_path / "latest").read_bytes()

    _run_notes(scenario, nodes=1)


@pytest.mark.medium
def test_an_archive_waits_for_the_exports_of_new_shards_and_keeps_no_dead_row(tmp_path, monkeypatch):
    monkeypatch.setattr(determinism_guard, "_reject_call", lambda what, instead: False)  # the archive is real
    moments = []

    async def scenario(world):
        with patch.object(preparer, "MIN_PREPARED_BYTES", 1), slow_exports(25):
            async with archiving(world, tmp_path / "archive"):
                await asyncio.sleep(30)
                await begin_split(world, "notes", 2)
                await until(
                    lambda: any(each.finished_at for each in group_list(world).splits), 30, interval=0.2
                )
                await call(world, Notes.edit, 20, 1, 2)
                await asyncio.sleep(1)
                moments.append(now(world))
                await asyncio.sleep(90)

    _run_notes(scenario, retention=Retention())
    Archive(tmp_path / "archive").write_backup(file := tmp_path / "backup", moments[0])
    assert [text(20, edition).encode() in file.read_bytes() for edition in (1, 2)] == [False, True]


@notes_test(nodes=1, retention=Retention(entries=10, keep_entries=1))
async def test_failing_exports_do_not_delay_snapshots(world):
    state = node_of(world.hosts[0]).replica(0).raft.state
    with patch.object(row_exports, "export_live_rows", side_effect=ExportFailed("no space")) as export:
        for id in range(30):
            with pytest.raises(Exception, match="no space"):
                await SimNodes(world).manifest("h1:2", 0)
            await call(world, Notes.edit, id, 1, 2)
            await asyncio.sleep(1)
    assert state.applied - state.snapshot.index <= 12
    assert export.call_count <= 4


@notes_test(nodes=1)
async def test_the_steps_for_erasure_leave_no_removed_row_in_any_file(world):
    (host,), secret = world.hosts, text(10, 1).encode()
    await call(world, Notes.remove, 10, 1)
    await snapshot(world)
    world.retention = Retention(keep_entries=0)
    await restart(world, Notes, host)
    for _ in range(2):
        await call(world, Notes.edit, 200, 1, 2)
        await snapshot(world)
    contents = [
        *host.disk.platter.contents().values(),
        *(each.read_bytes() for each in host.node.scratch.iterdir()),
    ]
    assert not [each for each in contents if secret in each]
    assert await call(world, Notes.read, 11) == text(11, 1)


# -- damage


def damage(host, name, how):
    if how == "lose":
        host.disk.platter.lose(name)
    else:
        host.disk.platter.flip(name, 500)


@pytest.mark.parametrize("how", ["flip", "lose"])
@pytest.mark.parametrize("finder", ["start", "new code", "read", "backup", "background"])
@pytest.mark.parametrize("nodes", [1, 3])
def test_a_file_that_the_state_and_all_snapshots_share_is_replaced(nodes, finder, how, tmp_path, monkeypatch):
    monkeypatch.setattr(table_watch, "MIN_CHECK_PAUSE", 1 if finder == "background" else 3000)

    async def scenario(world):
        host = world.hosts[0]
        assert node_of(host).replica(0).raft.state.log.first > 1, "the log would be another copy"
        name, content = min(files(host, ".shared").items())
        if finder in ("start", "new code"):
            await host.stop()
            damage(host, name, how)
            world.machine = Wider if finder == "new code" else Notes
            await host.start()
            await wait_until_ready(host)
            await restart(world, world.machine, *world.hosts[1:])
        else:
            damage(host, name, how)
        if finder == "read":
            damage_records(store_of(machine_of(host)), "flip")  # on a real disk, that is the same file
            await call(world, Notes.edit, 0, ROWS, 1)
        elif finder == "backup":
            with pytest.raises(Exception, match="could not be exported"):
                await take_snapshot(SimNodes(world), "h1:2", 0, linearizable=True, stall_timeout=30)
        await asyncio.sleep(CHECK_SECONDS + 20 if finder == "background" else 30)
        assert files(host, ".shared").get(name, content) == content
        await assert_is_whole(world)
        await back_up_to(SimNodes(world), tmp_path / "backup")
        await host.crash()
        await host.start()
        await assert_is_whole(world)

    _run_notes(scenario, nodes=nodes)


@notes_test(nodes=1)
async def test_a_single_node_keeps_its_state_if_only_a_snapshot_before_its_log_is_undamaged(world):
    (host,) = world.hosts
    snapshots, state = node_of(host).wal.snapshots, node_of(host).replica(0).raft.state
    snapshots.record_sent(old := snapshots.newest(0), world.clock.monotonic())  # a reader holds the snapshot
    with patch.object(Spares, "add", side_effect=DiskError("no space")):
        for rows in (ROWS, 1):
            await call(world, Notes.edit, 0, rows, 2)
            await snapshot(world)
        kept = _, previous, newest = snapshots.all(0)
        assert old.meta.last.index < state.log.first - 1
        name = min(set(previous.part_names) & set(newest.part_names) - set(old.part_names))
        damage(host, name, "flip")
        await asyncio.sleep(CHECK_SECONDS + 20)
    assert snapshots.all(0) == kept
    assert any("no other node has a copy" in line for line in world.log)
    assert await call(world, Notes.read, 5) == text(5, 2)


@pytest.mark.parametrize("how", ["flip", "lose"])
def test_tools_read_a_stopped_nodes_second_copy(how, tmp_path):
    async def scenario(world):
        await (host := world.hosts[0]).stop()
        damage(host, min(files(host, ".shared")), how)
        for name, content in files(host, "").items():
            (tmp_path / name).write_bytes(content)
        return (await read_offline_node(host.disk)).groups[0].snapshot

    (applier := Applier(Notes)).restore(read_snapshot(tmp_path, _run_notes(scenario, nodes=1)))
    assert applier.machine.notes == {id: text(id, 1) for id in range(ROWS)}


@pytest.mark.parametrize("how", ["flip", "lose"])
@pytest.mark.parametrize("what", ["file", "both copies", "index"])
def test_verify_says_whether_a_single_node_will_start(what, how):
    async def scenario(world):
        (host,) = world.hosts
        older, newest = node_of(host).wal.snapshots.all(0)
        own, shared = newest.part_names[0], min({*older.part_names} & {*newest.part_names})
        await host.crash()
        for name in {"file": [shared], "both copies": [shared, spare_of(shared)], "index": [own]}[what]:
            damage(host, name, how)
        report = await verify(host.disk)
        assert not report.sound
        assert report.way_to_start.split()[2:3] == {"file": ["restores"], "index": ["sets"]}.get(what, [])
        assert any("no such snapshot" in each for each in report.problems) == (what == "both copies")
        if report.way_to_start:
            await host.start()
            await assert_is_whole(world)

    _run_notes(scenario, nodes=1)


@notes_test(nodes=1)
async def test_verify_reports_a_damaged_second_copy(world):
    await (host := world.hosts[0]).crash()
    damage(host, spare := min(files(host, ".spare")), "flip")
    report = await verify(host.disk)
    assert report.problems == (f"{spare}: the second copy does not match its checksum",)
    assert "does not need" in report.way_to_start


@notes_test(nodes=1)
async def test_a_single_node_without_a_usable_snapshot_exits_as_damaged(world):
    await (host := world.hosts[0]).crash()
    for name in files(host, ".part"):
        damage(host, name, "lose")
    with pytest.raises(StorageRefused, match="no such snapshot") as failure:
        await host.start()
    host.forget()
    assert _exit_error(ServerFailed(failure.value)).code == Exit.DAMAGED


@notes_test(nodes=1, non_members=1)
async def test_a_node_notices_a_damaged_file_that_a_peer_fetches(world):
    host, other = world.hosts
    with patch.object(table_watch, "MIN_CHECK_PAUSE", 3000):
        await restart(world, Notes, host)
        damage(host, min(files(host, ".shared")), "flip")
        await add_learner(world, host, other)
        await asyncio.sleep(20)
        await assert_is_whole(world)


async def add_learner(world, host, other):
    await node_of(host).request(
        0, lambda raft, now: raft.propose_membership([AddLearner(as_member(other))], now)
    )
    await other.bootstrap(world.membership)
    await other.start()


@notes_test(nodes=1)
async def test_a_requested_snapshot_is_done_only_with_its_second_copies(world):
    (host,), add = world.hosts, Spares.add

    async def slowly(spares, part):
        await asyncio.sleep(0.2)
        return await add(spares, part)

    await call(world, Notes.edit, 0, ROWS, 2)
    with patch.object(Spares, "add", slowly):
        await take_snapshot(SimNodes(world), "h1:2", 0, stall_timeout=30)
    newest = files(host, ".shared").keys() & set(node_of(host).wal.snapshots.newest(0).part_names)
    assert files(host, ".spare") == {spare_of(name): files(host, ".shared")[name] for name in newest}


@notes_test(nodes=1, non_members=1)
async def test_second_copies_are_renewed_and_last_while_the_node_is_alone(world):
    host, other = world.hosts
    spares = files(host, ".spare")
    assert sorted(spares.values()) == sorted(files(host, ".shared").values())
    damage(host, min(spares), "flip")
    await asyncio.sleep(CHECK_SECONDS + 20)
    assert files(host, ".spare") == spares
    await call(world, Notes.remove, 0, ROWS)
    for _ in range(2):
        await call(world, Notes.edit, 0, ROWS, 2)
        await snapshot(world)
    assert not spares.keys() & files(host, ".spare").keys()
    await add_learner(world, host, other)
    for edition in (3, 4):
        await call(world, Notes.edit, 0, 1, edition)
        await snapshot(world)
    assert not files(host, ".spare")


# -- a disk that fills


def warnings(host):
    return [
        each.sentence for each in node_of(host).report.conditions() if each.name is Notice.TABLES_NEED_SPACE
    ]


@pytest.mark.parametrize("short", ["leader", "followers", "one follower"])
def test_growth_is_rejected_before_the_leaders_or_a_quorums_disk_fills(short, monkeypatch, tmp_path):
    monkeypatch.setattr(table_space, "MIN_LIMIT", 1)

    async def scenario(world):
        leader, size = leader_of(world), node_of(leader_of(world)).replica(0).table_space.size
        followers = [host for host in world.hosts if host is not leader]
        hosts = {"leader": [leader], "followers": followers, "one follower": followers[:1]}[short]
        for host in hosts:
            host.free_bytes = size * 3
        await asyncio.sleep(3)
        assert "free some space" in warnings(hosts[0])[0]
        if short == "one follower":
            await call(world, Notes.edit, ROWS, 1, 1)
            assert not warnings(leader)
            return
        await snapshot(world)
        await followers[0].crash()
        await followers[0].start()
        await asyncio.sleep(3)
        with pytest.raises(TableLimitExceeded, match=r"disks are nearly full.*Notes.notes") as rejected:
            await call(world, Notes.edit, ROWS - 1, 2, 2)
        assert rejected.value.part == "disk"
        await assert_is_whole(world)
        await call(world, Notes.edit_later, ROWS + 5)
        await asyncio.sleep(2)
        assert "timers that wait for space: 1" in warnings(leader)[0]
        await call(world, Notes.edit, 0, ROWS, 2)
        await call(world, Notes.remove, 0, 10)
        await back_up_to(SimNodes(world), tmp_path / "backup")
        for host in hosts:
            host.free_bytes = 100 << 30
        await asyncio.sleep(3)
        assert await call(world, Notes.read, ROWS + 5), "a timer is never lost"
        await call(world, Notes.edit, ROWS, ROWS, 1)
        await wait_for_equal_states(world)
        assert not [text for host in world.hosts for text in warnings(host)]
        applied = node_of(leader).applied(0)
        await asyncio.sleep(20)
        assert node_of(leader).applied(0) == applied

    _run_notes(scenario)


@notes_test(nodes=1)
async def test_tables_may_grow_until_their_limit_which_rarely_changes(world):
    (host,) = world.hosts
    space, start, added = node_of(host).replica(0).table_space, node_of(host).applied(0), 0
    with patch.multiple(table_space, MIN_LIMIT=1, RESERVED_BYTES=0), pytest.raises(TableLimitExceeded):  # noqa: PT012
        for added in range(1, 100):
            host.free_bytes = 100_000 - max(space.size, node_of(host).wal.snapshots.size_of(0))
            await asyncio.sleep(2)
            await call(world, Notes.edit, added * ROWS, 20, 1)
    assert 23_000 < space.size <= 25_300
    assert node_of(host).applied(0) - start < 3 * added + 10


@notes_test(nodes=1)
async def test_a_node_gives_up_its_older_snapshot_and_then_its_second_copies_as_the_disk_fills(world):
    (host,) = world.hosts
    await call(world, Notes.edit, 0, ROWS, 2)
    await snapshot(world)
    snapshots = node_of(host).wal.snapshots
    size, shared = snapshots.newest(0).size, len(snapshots.newest(0).shared)
    for free, kept, copies in (100, 2, shared), (5, 1, shared), (1, 1, 0), (4.5, 1, 0), (6, 1, shared):
        host.free_bytes = int(free * size)
        await asyncio.sleep(3)
        assert (len(snapshots.all(0)), len(files(host, ".spare"))) == (kept, copies)
        assert any("no space for a second copy" in each for each in warnings(host)) == (not copies)
    await host.crash()
    await host.start()
    assert await call(world, Notes.read, 11) == text(11, 2)


@notes_test(nodes=1)
async def test_a_full_disk_does_not_cost_a_damaged_file_its_second_copy(world):
    (host,) = world.hosts
    name, content = min(files(host, ".shared").items())
    with patch.object(table_watch, "MIN_CHECK_PAUSE", 3000):
        await restart(world, Notes, host)
        damage(host, name, "flip")
        host.free_bytes = host.disk.capacity = 0
        await asyncio.sleep(20)
    assert files(host, ".shared")[name] == content
    assert not files(host, ".spare")
    host.disk.capacity = None
    await host.crash()
    await host.start()
    await assert_is_whole(world)


@notes_test(nodes=1, retention=Retention())
async def test_a_nearly_full_node_keeps_no_entries_for_others_and_takes_snapshots_sooner(world):
    (host,) = world.hosts
    state = node_of(host).replica(0).raft.state
    host.free_bytes = 3 * node_of(host).wal.snapshots.newest(0).size
    await asyncio.sleep(3)
    assert state.log.first == 1
    host.free_bytes //= 2
    await asyncio.sleep(3)
    assert state.log.first == (before := state.snapshot.index) + 1
    with patch.object(disk_pressure, "_MIN_INTERVAL_BYTES", 1):
        await call(world, Notes.edit, 0, ROWS, 2)
        await asyncio.sleep(1)
    assert state.snapshot.index > before


@notes_test()
async def test_the_log_leaves_the_last_space_to_tables_that_have_to_catch_up(world):
    host = follower_of(world)
    host.free_bytes, queue = 1000, node_of(host).replica(0).apply_queue
    with patch.object(RecordFile, "append", partialmethod(fail_in, RecordFile.append, node_of(host).scratch)):
        await call(world, Notes.edit, 0, ROWS, 2)
        for id in range(500):
            await call(world, Notes.edit, id % ROWS, 1, 2)
            if node_of(host).wal.full:
                break
        assert "needed to apply the log" in str(node_of(host).wal.allocation_error)
    await until(lambda: not node_of(host).wal.full and queue.applied == node_of(leader_of(world)).applied(0))
    await wait_for_equal_states(world)


def fail_in(file, append, folder, data):
    if file._folder == folder:
        raise OSError(errno.ENOSPC, "No space left on device")
    return append(file, data)


@notes_test(nodes=1)
async def test_a_restored_single_node_soon_survives_a_damaged_file(old, tmp_path):
    await back_up_to(SimNodes(old), file := tmp_path / "backup")
    await old.stop()
    new = SimulatedCluster(2, nodes=1, machine=Notes, weather=NetworkConditions(), cluster=old.cluster + 1)
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    (host,) = new.hosts
    restored = min(files(host, ".part"))
    await new.start()
    await asyncio.sleep(5)
    await host.crash()
    damage(host, restored, "flip")
    await host.start()
    await assert_is_whole(new)
    await new.stop()


@notes_test(nodes=1)
async def test_a_snapshot_that_fails_keeps_no_file(world):
    (host,) = world.hosts
    before = files(host, ".shared").keys()
    await call(world, Notes.edit, 0, ROWS, 2)
    with patch("raftlog.storage.snapshots.writer.commit_snapshot", side_effect=DiskFull("full")) as commit:
        node_of(host).replica(0).snapshot_schedule.request()
        await asyncio.sleep(2)
    assert commit.called
    assert files(host, ".shared").keys() == before


def test_a_backup_does_not_lower_the_limit(tmp_path):
    async def scenario(world):
        (host,), limits = world.hosts, []
        space = node_of(host).replica(0).table_space

        async def measure():
            used = sum(map(len, files(host, (".shared", ".spare", ".part")).values()))
            host.free_bytes = 100_000 - used
            await asyncio.sleep(2)
            limits.append(space.own_limit)

        await measure()  # the node drops its older snapshot
        await measure()
        await back_up_to(SimNodes(world), tmp_path / "backup")
        await measure()
        assert space.size < limits[1] == limits[2]

    with patch.multiple(table_space, MIN_LIMIT=1, RESERVED_BYTES=0):
        _run_notes(scenario, nodes=1)


@notes_test(nodes=1)
async def test_a_new_shard_inherits_no_limit_because_that_may_change_under_the_seal(world):
    (host,) = world.hosts
    parent = node_of(host).replica(0).applier
    with patch.object(SplitFollower, "_start_builder"):
        await begin_split(world, "notes", 2)
        await until(lambda: parent.seal, 30)
        host.free_bytes = 1 << 30
        await until(lambda: parent.gate.table_limit, 30)
    children = Division({0: 1, 1: 2}, 2).of_snapshot(parent, list(parent.write(parent.capture())))
    assert [StreamReader(child.pieces).head().deployment.table_limit for child in children] == [0, 0]
