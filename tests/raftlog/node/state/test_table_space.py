"""A node with tables on a full disk: it replays its log, serves reads, and gets its space back."""

import asyncio
import gc
import weakref
from itertools import count
from unittest.mock import patch

import pytest

from raftlog import CallFailed, Machine, Table, command, query
from raftlog.core.versions import LEVEL
from raftlog.machine.atomic.records.rows import Rows
from raftlog.machine.saving import scratch_space
from raftlog.node import disk_health
from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.node.snapshots import disk_pressure
from raftlog.past.levels import RELEASE_0_6
from raftlog.storage import DiskFull
from raftlog.storage.snapshots.writer import SnapshotWriter
from raftlog.testing.server import SimPorts
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.support.cluster import client_of, cluster_test, node_of, run_cluster
from tests.support.polling import until
from tests.support.small_disk import SmallDisk

ROWS = 200


class Pages(Machine):
    pages: Table[int, bytes]

    @command
    def edit(self, step: int, edition: int) -> None:
        self.pages.update(dict.fromkeys(range(edition % step, ROWS, step), bytes([edition]) * 150))

    @command
    def remove(self, count: int) -> None:
        for id in range(count):
            del self.pages[id]

    @query
    def editions(self) -> list[int]:
        return [page[0] for page in self.pages.values()]


@pytest.fixture(autouse=True)
def disk(tmp_path, monkeypatch):
    """One disk for all nodes, with a folder for each start."""
    numbers = count()

    def scratch(ports, folder):
        (path := tmp_path / str(next(numbers))).mkdir()
        return path

    monkeypatch.setattr(SimPorts, "scratch", scratch)
    return SmallDisk(tmp_path, monkeypatch)


async def call(world, *arguments, deadline=60):
    async with client_of(world, "writer", deadline=deadline) as client:
        return await client.call(*arguments)


async def fill(world):
    await asyncio.sleep(2)
    await call(world, Pages.edit, 1, 0)
    return world.hosts[0]


async def snapshot(host):
    node_of(host).replica(0).snapshot_schedule.request()
    await asyncio.sleep(2)


def conditions(host):
    return {each.name for each in node_of(host).report.conditions()}


@pytest.mark.parametrize("level", [RELEASE_0_6 - 1, LEVEL])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_a_replay_needs_no_more_space_than_the_rows(level, has_snapshot, disk, monkeypatch):
    monkeypatch.setattr(scratch_space, "MAX_OVERFLOW_BYTES", 12_000)

    async def scenario(world):
        host = await fill(world)
        needed = disk.used
        if has_snapshot:
            await snapshot(host)
        for edition in range(1, 15):
            await call(world, Pages.edit, 7, edition)
        expected = await call(world, Pages.editions)
        await host.crash()
        for path in disk.folder.glob("*/*"):
            path.unlink()
        disk.capacity = needed
        await host.start()
        assert await call(world, Pages.editions) == expected
        assert Notice.TABLES_REBUILT not in conditions(host)

    run_cluster(scenario, machine=Pages, nodes=1, level=level)


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.medium)])
def test_a_full_disk_serves_reads_and_removals_and_rejects_writes_before_the_memory_fills(
    nodes, disk, monkeypatch
):
    monkeypatch.setattr(disk_health, "FULL_OVERFLOW_BYTES", 30_000)

    async def scenario(world):
        await fill(world)
        disk.capacity = 0
        await call(world, Pages.remove, 10)
        assert len(await call(world, Pages.editions)) == ROWS - 10
        await call(world, Pages.edit, 1, 1)
        await asyncio.sleep(2)
        with pytest.raises(CallFailed, match="full: free some space"):
            await call(world, Pages.edit, 1, 2, deadline=3)
        assert await call(world, Pages.editions) == [1] * ROWS
        assert all(Problem.DISK_FULL in conditions(host) for host in world.hosts)
        disk.capacity = 1 << 30
        await call(world, Pages.edit, 1, 3)
        assert not [name for host in world.hosts for name in conditions(host)]

    run_cluster(scenario, machine=Pages, nodes=nodes)


@cluster_test(machine=Pages, nodes=1)
async def test_applying_waits_for_the_snapshot_that_frees_space_unless_that_fails(world):
    host, allowed = await fill(world), asyncio.Event()

    async def commit(writer, digest):
        await allowed.wait()
        raise DiskFull("full")

    await snapshot(host)
    host.free_bytes = 60_000
    await asyncio.sleep(2)
    with (
        patch.object(disk_pressure, "_MIN_INTERVAL_BYTES", 1),
        patch.object(SnapshotWriter, "commit", commit),
    ):
        await call(world, Pages.edit, 1, 1)
        editing = world.loop.create_task(call(world, Pages.edit, 1, 2))
        await asyncio.sleep(1)
        assert node_of(host).replica(0).applier.machine.pages[0][0] == 1
        allowed.set()
        await until(editing.done, 5)
        editing.result()


@pytest.mark.parametrize("level", [RELEASE_0_6 - 1, LEVEL])
def test_a_failed_first_snapshot_keeps_no_file_on_a_disk_that_is_short_of_space(level):
    views, sizes, view, write = weakref.WeakSet(), [], Rows.view, SnapshotWriter.write

    def remembered(rows):
        views.add(captured := view(rows))
        return captured

    async def fail_midway(writer, piece):
        sizes.append(len(piece))
        if sum(sizes) > 15_000:
            error = DiskFull("full")
            raise error  # the name makes a reference cycle, as the future of a real disk does
        await write(writer, piece)

    async def scenario(world):
        host = await fill(world)
        host.free_bytes = 1000
        with patch.object(SnapshotWriter, "write", fail_midway), patch.object(Rows, "view", remembered):
            await snapshot(host)
        assert node_of(host).replica(0).snapshot_schedule.progress.failures
        assert not [name for name in host.disk.platter.names if name.endswith(".shared")]
        assert not views

    gc.disable()
    try:
        run_cluster(scenario, machine=Pages, nodes=1, level=level)
    finally:
        gc.enable()


def test_the_reserve_goes_only_for_a_snapshot_that_would_not_fit_and_returns(disk, monkeypatch):
    monkeypatch.setattr(scratch_space, "MIN_RESERVE_BYTES", 1000)

    async def scenario(world):
        host = await fill(world)
        reserve, host.free_bytes = node_of(host).scratch / "reserve", 1 << 40
        await until(reserve.exists)
        await snapshot(host)
        disk.capacity, host.free_bytes = disk.used, 0
        await call(world, Pages.remove, ROWS)
        await call(world, Pages.edit, 1, 1)
        await asyncio.sleep(2)
        assert reserve.exists()
        await snapshot(host)
        assert not reserve.exists()
        disk.capacity = host.free_bytes = 1 << 40
        await until(reserve.exists)

    run_cluster(scenario, machine=Pages, nodes=1)
