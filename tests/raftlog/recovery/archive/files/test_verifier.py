"""Without the key, damaged and unverifiable files are neither called intact nor relied on."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from raftlog import Archive
from raftlog.recovery.archive.files.archive_files import ArchiveFiles, compress
from raftlog.recovery.archive.files.encryption import Keys, new_key
from raftlog.recovery.archive.files.format import FOREVER
from raftlog.recovery.archive.files.store import open_store
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.reading.inspection import find_problems
from raftlog.recovery.archive.writing import integrity
from raftlog.recovery.archive.writing.retention import RetentionPlan, apply_retention
from tests.raftlog.node.snapshots.support import Journal
from tests.raftlog.recovery.archive.sim_archivers import SECOND, Archiver, archiving, counted, damage_in
from tests.support.cluster import SimulatedCluster, add, cluster_test, run_cluster
from tests.support.processes import raftlog
from tests.support.stray_files import leave_system_files, litter

SECRET, PUBLIC = new_key()
PART = "groups/0/parts/a.zst.age"


@pytest.fixture
def key(tmp_path: Path) -> Path:
    (tmp_path / "key").write_text(SECRET)
    return tmp_path / "key"


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("archive")
    leave_system_files(place)
    run_cluster(lambda world: archive_snapshots(world, place, 4))
    return place


@pytest.fixture
def place(original: Path, tmp_path: Path) -> Path:
    """An encrypted archive with the initial state and three later snapshots."""
    return shutil.copytree(original, tmp_path / "archive")


async def archive_snapshots(world: SimulatedCluster, place: Path, count: int) -> None:
    for _ in range(count):
        await add(world, 1)
        await asyncio.sleep(2)
        await Archiver(world, place, Keys([PUBLIC]), once=True, snapshot_every=SECOND).start().task


def flipped(content: bytes) -> bytes:
    return content[:-1] + bytes([content[-1] ^ 1])


def newest_parts(place: Path) -> list[Path]:
    machine = Archive(place).history.machines[0]
    return [
        place / machine.files.part_name(0, part) for part in machine.info(machine.catalog.snapshots[-1]).parts
    ]


def test_damage_in_any_file_is_found_without_the_key(place: Path) -> None:
    files = list(place.rglob("*.age"))
    assert {file.parent.name for file in files} >= {"entries", "parts"}
    for file in files:
        content = file.read_bytes()
        for damaged in (flipped(content), content[:-1], content + b"x", b""):
            file.write_bytes(damaged)
            (problem,) = find_problems(Archive(place).history, contents=False)
            assert f"{file.name} is damaged" in problem
        file.write_bytes(content)


@pytest.mark.parametrize("condition, left", [("intact", 1), ("damaged", 2), ("unverifiable", 4)])
def test_only_a_verified_snapshot_displaces_older_ones(
    place: Path, key: Path, condition: str, left: int
) -> None:
    if condition == "damaged":
        part = newest_parts(place)[-1]
        part.write_bytes(flipped(part.read_bytes()))
    elif condition == "unverifiable":
        shutil.rmtree(place / "checksums")
    history = Archive(place).history
    apply_retention(history.files, history.machines[0].catalog, RetentionPlan(FOREVER, ()))
    assert len(list(place.glob("groups/0/snapshots/*"))) == left
    assert counted(Archive(place, key=key, on_note=lambda text: None), "latest") == 4


def test_only_intact_files_get_their_missing_checksums(place: Path, key: Path) -> None:
    shutil.rmtree(place / "checksums")
    part = newest_parts(place)[-1]
    part.write_bytes(flipped(part.read_bytes()))
    files = Archive(place, key=key).history.files
    files.add_checksums()
    assert [place / name for name in files.unverifiable()] == [part]


def test_stray_files_are_not_part_of_an_archive(place: Path, key: Path) -> None:
    names = Archive(place).history.files.names("")
    litter(place)
    assert Archive(place).history.files.names("") == names
    assert damage_in(place, key=key) == []


@pytest.mark.parametrize("is_bucket", [False, True])
def test_a_second_write_keeps_an_intact_file_and_replaces_a_damaged_one(
    tmp_path: Path, is_bucket: bool
) -> None:
    store = open_store("memory:///archive" if is_bucket else tmp_path)
    files = ArchiveFiles.open_to_write(store, Keys([PUBLIC]), 1, 1)
    assert [files.write(PART, compress(b"x")) for _ in range(2)] == [True, False]
    content = store.read(PART)
    store.remove([PART])
    store.create(PART, flipped(content))
    assert files.write(PART, compress(b"x"))
    files.remove_orphaned_checksums()
    assert Verifier(files).verify(PART)
    store.remove([PART])
    files.remove_orphaned_checksums()
    assert store.names("") == ["archive.json"]


@pytest.mark.medium
@cluster_test()
async def test_the_latest_moment_does_not_depend_on_unverifiable_files(
    world: SimulatedCluster, tmp_path: Path, key: Path
) -> None:
    place = tmp_path / "archive"
    await archive_snapshots(world, place, 2)
    shutil.rmtree(place / "checksums")
    for file in place.rglob("*.age"):
        file.write_bytes(flipped(file.read_bytes()))
    async with archiving(world, place, Keys([PUBLIC])):
        await asyncio.sleep(10)
        (status,) = world.hosts[0].archives.statuses()
        assert "have no checksum" in status.trouble
    assert counted(Archive(place, key=key), "latest") == 2


@pytest.mark.medium
@cluster_test(machine=Journal)
async def test_a_snapshot_does_not_build_on_a_damaged_part(
    world: SimulatedCluster, tmp_path: Path, key: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(integrity, "SCRUB_FILES", 0)
    place = tmp_path / "archive"
    async with archiving(world, place, Keys([PUBLIC]), snapshot_every=SECOND):
        await add(world, 30)
        await asyncio.sleep(5)
        (part,) = place.glob("groups/0/parts/*.shared.*")
        part.write_bytes(flipped(part.read_bytes()))
        await add(world, 1)
    assert part in newest_parts(place)
    assert damage_in(place, key=key) == []


def test_verify_warns_while_files_have_no_checksum(place: Path, key: Path) -> None:
    shutil.rmtree(place / "checksums")
    result = raftlog("archive", "verify", place, "--json")
    assert (result.code, json.loads(result.out)["sound"]) == (0, False)
    assert "--add-checksums" in result.err
    assert raftlog("archive", "verify", place, "--key", key, "--add-checksums").code == 0
    assert raftlog("archive", "verify", place).code == 0
