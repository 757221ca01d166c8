"""Two archivers may publish different copies of a snapshot under one name."""

import pytest
from msgspec.structs import replace

from raftlog.archive.files.archive_files import ArchiveFiles
from raftlog.archive.files.format import SnapshotInfo
from tests.raftlog.archive.sim_archivers import SECOND, archiving, count, damage_in
from tests.support.cluster import cluster_test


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
