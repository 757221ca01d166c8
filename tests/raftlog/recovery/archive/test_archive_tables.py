"""Archives, backups and salvage of atomic classes, with and without tables."""

import asyncio

import pytest

from raftlog import Archive, encode_call
from raftlog.archive import ReplayFailed
from raftlog.client import Client
from raftlog.core.entry import Command
from raftlog.machine.atomic.records.record_file import RecordFile
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.salvage import salvage
from raftlog.testing.loop import run
from raftlog.testing.network import NetworkConditions
from raftlog.util.clock import SystemClock
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving
from tests.raftlog.recovery.archive.tickets import AtomicTickets, NoName, TabledTickets
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to, names_in, offline_node_of
from tests.support.cluster import SimulatedCluster, leader_of, node_of, submit, wait_for_leader
from tests.support.servers import member, restored_member

pytestmark = pytest.mark.medium

OWNERS = {number: f"guest {number}" for number in range(1, 61)}


@pytest.fixture(scope="module", params=[AtomicTickets, TabledTickets])
def tickets(request):
    return request.param


@pytest.fixture(scope="module")
def saved(tickets, tmp_path_factory):
    """A folder with an archive and a backup. Each entry has six sales, and then a sale that rolls back."""
    folder = tmp_path_factory.mktemp("tickets")

    async def fill():
        world = SimulatedCluster(1, machine=tickets, weather=NetworkConditions())
        await world.start()
        await wait_for_leader(world)
        async with archiving(world, folder / "archive", snapshot_every=2 * SECOND):
            for first in range(0, len(OWNERS), 6):
                names = [*list(OWNERS.values())[first : first + 6], ""]
                commands = [Command(0, 0, 0, 1, 1, encode_call(tickets.sell, name)) for name in names]
                await submit(node_of(leader_of(world)), commands).wait()
                await asyncio.sleep(0.6)
        await back_up_to(SimNodes(world), folder / "backup")
        await world.stop()

    run(fill())
    return folder


@pytest.fixture
def files(monkeypatch):
    """The paths of the files that tables read. None of the files may be in memory."""
    paths, read = [], RecordFile.read
    monkeypatch.setattr(RecordFile, "read", lambda file, *span: paths.append(file.path) or read(file, *span))
    yield paths
    assert "" not in paths


def sale_of(archive, number):
    return next(archive.commands(text=OWNERS[number])).id


async def owners_in(backup, directory, tickets):
    async with restored_member(backup, directory, tickets) as server, Client([server.advertised]) as client:
        return await client.call(tickets.read)


def test_the_past_is_read_from_scratch_files_that_are_removed(tickets, saved, tmp_path, files):
    archive = Archive(saved / "archive", scratch=tmp_path)
    sale = sale_of(archive, 57)
    with archive.at(f"after {sale}", tickets) as past:
        assert past.info.birth is None, "no snapshot was restored"
        assert past.state.owners == past.call(tickets.read) == dict(list(OWNERS.items())[:57])
        assert past.state.last == 57
    assert archive.find(tickets, lambda past: 57 in past.state.owners).id == sale
    assert bool(files) == (tickets is TabledTickets)
    assert names_in(tmp_path) == []


@pytest.mark.parametrize("tickets", [TabledTickets], indirect=True)
@pytest.mark.parametrize("step", ["append", "share"])
def test_a_failed_scratch_file_is_an_error_and_leaves_nothing(saved, tmp_path, monkeypatch, step):
    def fail(*arguments):
        raise OSError("the disk is full")

    monkeypatch.setattr(RecordFile, step, fail)
    with pytest.raises(ReplayFailed, match="the disk is full"):
        Archive(saved / "archive", scratch=tmp_path).write_backup(tmp_path / "backup")
    assert names_in(tmp_path) == []


@pytest.mark.real
def test_an_undo_keeps_later_ids_and_runs_the_hook(tickets, saved, tmp_path, files):
    archive = Archive(saved / "archive", scratch=tmp_path)
    sale = sale_of(archive, 45)
    assert not archive.replay(tickets, without=[sale]).changed
    archive.write_backup(tmp_path / "undone", without=[sale])
    assert names_in(tmp_path) == ["undone"]
    expected = {number: name for number, name in OWNERS.items() if number != 45} | {0: "undone"}
    assert asyncio.run(owners_in(tmp_path / "undone", tmp_path / "node", tickets)) == expected


@pytest.mark.real
async def test_a_backup_is_verified_and_restored(tickets, saved, tmp_path, files):
    check_backup(saved / "backup")
    assert await owners_in(saved / "backup", tmp_path / "node", tickets) == OWNERS


@pytest.mark.real
async def test_a_node_is_salvaged(tickets, tmp_path, files):
    node, file = tmp_path / "node", tmp_path / "salvaged"
    retention = Retention(entries=20, keep_entries=1, keep_bytes=1)
    async with member(node, tickets, retention=retention) as server, Client([server.advertised]) as client:
        for name in OWNERS.values():
            await client.call(tickets.sell, name)
        while server.node.status().first == 1:  # until the salvage needs a snapshot
            with pytest.raises(NoName):
                await client.call(tickets.sell, "")
        await client.call(tickets.sell, "late")
    warnings = []
    await salvage(
        node,
        await offline_node_of(node),
        file,
        machine=tickets,
        clock=SystemClock(),
        on_warning=warnings.append,
    )
    assert (warnings, names_in(tmp_path)) == ([], ["node", "salvaged"])
    assert await owners_in(file, tmp_path / "new", tickets) == OWNERS | {61: "late"}
