"""After a change of keys, the latest moment needs only the new key."""

import asyncio

import pytest

from raftlog import Archive
from raftlog.recovery.archive.files.encryption import Keys, new_key
from tests.raftlog.recovery.archive.sim_archivers import SECOND, Archiver, counted, damage_in
from tests.support.cluster import SimulatedCluster, add, cluster_test


@pytest.mark.medium
@cluster_test()
async def test_an_idle_state_machine_is_copied_for_the_new_key(world: SimulatedCluster, tmp_path) -> None:
    place, (old, new) = tmp_path / "archive", (new_key(), new_key())
    (tmp_path / "new").write_text(new[0])
    (tmp_path / "both").write_text(f"{old[0]}\n{new[0]}")
    for _ in range(2):
        await add(world, 1)
        await asyncio.sleep(2)
        await Archiver(world, place, Keys([old[1]]), once=True, snapshot_every=SECOND).start().task
    for _ in range(2):
        await Archiver(world, place, Keys([new[1]]), once=True).start().task
    assert counted(Archive(place, key=tmp_path / "new"), "latest") == 2
    assert len(list(place.glob("groups/0/parts/*.snap.*.zst.age"))) == 1
    assert damage_in(place, key=tmp_path / "both") == []


@cluster_test()
async def test_entries_of_an_archiver_that_died_before_its_first_snapshot_stay_usable(
    world: SimulatedCluster, tmp_path
) -> None:
    place, (old, new) = tmp_path / "archive", (new_key(), new_key())
    (tmp_path / "new").write_text(new[0])
    (tmp_path / "both").write_text(f"{old[0]}\n{new[0]}")
    await add(world, 1)
    await Archiver(world, place, Keys([old[1]]), once=True).start().task
    for file in list(place.glob("groups/0/snapshots/*")):
        file.unlink()
    await add(world, 1)
    await Archiver(world, place, Keys([new[1]]), once=True).start().task
    assert counted(Archive(place, key=tmp_path / "new"), "latest") == 2
    (span,) = Archive(place, key=tmp_path / "both").history.machines[0].catalog.spans()
    assert span.first == 0
