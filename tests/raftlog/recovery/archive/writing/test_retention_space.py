"""What the retention rules exclude is really freed: by single runs too, and when the store is full."""

import asyncio

import pytest

from raftlog import Archive
from raftlog.archive import StoreFailed
from raftlog.recovery.archive.writing.retention import KeepRule
from tests.raftlog.recovery.archive.sim_archivers import (
    SECOND,
    Archiver,
    archiving,
    count,
    counted,
    damage_in,
)
from tests.support.cluster import SimulatedCluster, add, cluster_test

KEEP = (KeepRule.parse("1min"),)


@pytest.mark.medium
@cluster_test()
async def test_a_full_store_is_pruned(world: SimulatedCluster, tmp_path, monkeypatch) -> None:
    async with archiving(world, tmp_path, keep=KEEP, snapshot_every=2 * SECOND) as archiver:
        await count(world, 10)
        store, create = archiver.store, archiver.store.create
        capacity = len(store.names(""))

        def create_unless_full(name: str, content: bytes) -> bool:
            if len(store.names("")) >= capacity:
                raise StoreFailed("no space left")
            return create(name, content)

        monkeypatch.setattr(store, "create", create_unless_full)
        await add(world, 1)
        await asyncio.sleep(80)
    assert (counted(Archive(tmp_path), "latest"), damage_in(tmp_path)) == (11, [])


@pytest.mark.medium
@cluster_test()
async def test_single_runs_free_the_parts_of_old_snapshots(world: SimulatedCluster, tmp_path) -> None:
    for pause in (5, 5, 5, 65):
        await add(world, 1)
        await asyncio.sleep(pause)
        await Archiver(world, tmp_path, once=True, keep=KEEP, snapshot_every=SECOND).start().task
    assert (
        len(list(tmp_path.glob("groups/0/parts/*.snap.zst")))
        == len(list(tmp_path.glob("groups/0/snapshots/*")))
        <= 2
    )
    assert (counted(Archive(tmp_path), "latest"), damage_in(tmp_path)) == (4, [])
