"""Which snapshot an archive begins with, and what happens if two archivers publish one under the same name."""

from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from raftlog import Archive
from raftlog.admin.snapshots import take_snapshot
from raftlog.core.deployment import Code
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.code.sources import sources_of
from raftlog.past.levels import RELEASE_0_5
from raftlog.recovery.archive.errors import NotArchived
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.format import SnapshotInfo
from raftlog.testing.codes import SimCodes
from tests.raftlog.recovery.archive.sim_archivers import SECOND, archiving, count, counted, damage_in
from tests.support.cluster import SimulatedCluster, cluster_test
from tests.support.tally import Tally


@pytest.mark.medium
@cluster_test()
async def test_an_archiver_keeps_the_parts_of_a_snapshot_that_was_published_first(
    world, tmp_path, monkeypatch
):
    write_json = ArchiveFiles.write_json

    def write_after_another_archiver(files, name, value):
        if isinstance(value, SnapshotInfo) and value.parts:
            manifest, *parts = value.parts
            for part in parts:
                files.store.create(
                    files.part_name(0, f"other-{part}"), files.store.read(files.part_name(0, part))
                )
            write_json(files, name, replace(value, parts=(manifest, *(f"other-{part}" for part in parts))))
        return write_json(files, name, value)

    monkeypatch.setattr(ArchiveFiles, "write_json", write_after_another_archiver)
    async with archiving(world, tmp_path, snapshot_every=2 * SECOND, check_every=SECOND):
        await count(world, 5)
    assert damage_in(tmp_path) == []
    assert list(tmp_path.glob("groups/0/parts/other-*"))


class NextTally(Tally):
    name = "Tally"


@pytest.mark.medium
@pytest.mark.parametrize("level", [LEVEL, RELEASE_0_5 - 1])
def test_the_first_moments_are_archived_after_an_upgrade_if_the_log_names_their_code(
    level, tmp_path, monkeypatch
):
    ready_made = Code("statemachines.tally:Tally")
    monkeypatch.setattr(SimCodes, "code_of", lambda self, make: ready_made)
    monkeypatch.setattr(sources_of(Tally), "code", ready_made)
    moments, founding = [], SimulatedCluster.membership.fget
    at_this_level = property(lambda world: replace(founding(world), versions=Versions(level, 1)))
    monkeypatch.setattr(SimulatedCluster, "membership", at_this_level)

    @cluster_test(level=level)
    async def archive_after_an_upgrade(world):
        moments.extend(await count(world, 2))
        world.machine = NextTally
        for host in world.hosts:
            await take_snapshot(world.operator(), f"{host.name}:2", META_GROUP, stall_timeout=10)
            await host.stop()
            await host.start()
        async with archiving(world, tmp_path):
            pass

    archive_after_an_upgrade()
    with nullcontext() if level >= RELEASE_0_5 else pytest.raises(NotArchived):
        assert [counted(Archive(tmp_path), moment) for moment, _ in moments] == [1, 2]
