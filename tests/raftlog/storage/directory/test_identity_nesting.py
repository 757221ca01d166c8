"""Data directories inside each other get a warning, and still work."""

import asyncio
import os
from pathlib import Path

import pytest

from raftlog.admin.local_cluster import LocalCluster
from raftlog.server import Server
from raftlog.storage import DirectoryIdentity, StorageRefused
from raftlog.storage.directory.identity import nested_nodes_warning, nesting_warning, reject_foreign_files
from tests.support.processes import raftlog
from tests.support.servers import options


def make_node(directory: Path) -> Path:
    directory.mkdir(parents=True)
    (directory / "identity").write_bytes(DirectoryIdentity(1, None).encode())
    return directory


def test_a_path_counts_by_where_it_leads(tmp_path: Path, monkeypatch) -> None:
    outer = make_node(tmp_path / "outer")
    (tmp_path / "in").symlink_to(outer)
    (outer / "out").symlink_to(make_node(tmp_path / "sibling"))
    monkeypatch.chdir(outer)
    for inside in ("data", "a/b/c", "../in/data", tmp_path / "in/scratch/data"):
        assert f"is inside {outer.resolve()}," in nesting_warning(Path(inside))
    for outside in (".", "../outer2", "../in", "out", "a/../../other"):
        assert nesting_warning(Path(outside)) is None
    assert nested_nodes_warning(outer) is None


@pytest.mark.parametrize("make", [Path.mkdir, os.mkfifo, lambda path: path.write_text("an SSH key")])
def test_another_programs_identity_is_no_node(tmp_path: Path, make) -> None:
    make(tmp_path / "identity")
    assert nesting_warning(tmp_path / "data") is None


def test_the_parent_of_nodes_is_rejected_with_the_name_of_a_node(tmp_path: Path) -> None:
    inner = make_node(tmp_path / "cluster/n1")
    with pytest.raises(StorageRefused, match=f"such as {inner}"):
        reject_foreign_files(tmp_path)


@pytest.mark.real
async def test_both_nodes_start_and_warn(tmp_path: Path) -> None:
    async def warnings(directory: Path) -> list[str]:
        logged = []
        async with Server(options(directory), on_event=lambda text, fields: logged.append((text, fields))):
            return [text for text, fields in logged if fields.get("level") == "warning"]

    assert await warnings(tmp_path / "data") == []
    for _ in range(2):
        assert "is inside" in (await warnings(tmp_path / "data/data"))[0]
    assert "contains the data directories" in (await warnings(tmp_path / "data"))[0]


@pytest.mark.real
@pytest.mark.slow
async def test_a_local_cluster_and_a_restore_warn(tmp_path: Path) -> None:
    outer, notes, backup = make_node(tmp_path / "outer"), [], tmp_path / "backup"
    async with LocalCluster(outer / "cluster", nodes=1, on_event=notes.append) as cluster:
        await cluster.until_serving()
        taken = await asyncio.to_thread(raftlog, "backup", "take", "--to", backup, "--dir", cluster.directory)
        assert taken.code == 0, taken.err
    assert "is inside" in notes[0]
    for flag in ("--data-dir", "--dir"):
        restored = await asyncio.to_thread(raftlog, "restore", backup, flag, outer / flag.strip("-"))
        assert (restored.code, "is inside" in restored.err) == (0, True), restored.err
