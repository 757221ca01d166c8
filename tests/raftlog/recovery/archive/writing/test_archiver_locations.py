"""Archives that are copied, moved, shared between paths, or gone."""

import asyncio
import shutil

import pytest

from raftlog import Archive
from raftlog.archive import ArchiveError
from tests.raftlog.recovery.archive.sim_archivers import Archiver, archiving, counted, damage_in
from tests.support.cluster import SimulatedCluster, add, cluster_test


def places(world: SimulatedCluster) -> list[str]:
    return sorted(each.place.rpartition("/")[2] for each in world.hosts[0].archives.statuses())


@pytest.mark.medium
@cluster_test()
async def test_a_copy_is_written_beside_its_original(world: SimulatedCluster, tmp_path) -> None:
    a, b = tmp_path / "a", tmp_path / "b"
    async with archiving(world, a):
        shutil.copytree(a, b)
        async with archiving(world, b):
            await add(world, 1)
            await asyncio.sleep(10)
    assert places(world) == ["a", "b"]
    assert [(counted(Archive(each), "latest"), damage_in(each)) for each in (a, b)] == [(1, [])] * 2


@pytest.mark.medium
@pytest.mark.parametrize("order", ["abab", "baba"])
@cluster_test()
async def test_single_runs_track_a_copy_and_its_original(world: SimulatedCluster, tmp_path, order) -> None:
    await Archiver(world, tmp_path / "a", once=True).start().task
    shutil.copytree(tmp_path / "a", tmp_path / "b")
    for total, name in enumerate(order, 1):
        await add(world, 1)
        await Archiver(world, tmp_path / name, once=True).start().task
        assert counted(Archive(tmp_path / name), "latest") == total
    assert places(world) == ["a", "b"]


@pytest.mark.medium
@cluster_test()
async def test_a_moved_or_shared_archive_stays_one_archive(world: SimulatedCluster, tmp_path) -> None:
    a, b, link = tmp_path / "a", tmp_path / "b", tmp_path / "link"
    await Archiver(world, a, once=True).start().task
    a.rename(b)
    link.symlink_to(b)
    async with archiving(world, b), archiving(world, link):
        await asyncio.sleep(6)
        assert places(world) == ["b"]
    await Archiver(world, link, once=True).start().task
    assert places(world) == ["link"]


@pytest.mark.medium
@cluster_test()
async def test_a_single_run_does_not_create_a_lost_directory(world: SimulatedCluster, tmp_path) -> None:
    archiver = Archiver(world, tmp_path / "volume" / "a", once=True)
    await archiver.start().task
    shutil.rmtree(tmp_path / "volume")
    with pytest.raises(ArchiveError, match="is gone: mount its volume"):
        await archiver.start().task
    assert not (tmp_path / "volume").exists()
    archiver.place.mkdir(parents=True)
    for _ in range(2):
        await archiver.start().task
    assert [each.standing_by for each in world.hosts[0].archives.statuses()] == [0]
