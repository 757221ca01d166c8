"""Snapshots that share files: the disk keeps one copy of a shared file as long as any snapshot lists it."""

import errno
import os
from contextlib import suppress
from random import Random
from unittest.mock import AsyncMock

import msgspec
import pytest

from raftlog import SharedFile
from raftlog.core.ids import EntryId
from raftlog.storage import DiskError, LocalDisk, LogDamaged
from raftlog.storage.snapshots import SnapshotDamaged, Snapshots
from raftlog.storage.snapshots.manifest import decode_manifest, encode_manifest
from raftlog.testing.disk import SimDisk
from tests.raftlog.storage.tracked_storage import CLUSTER, G0, PART, FixedClock, meta


@pytest.fixture(params=["linked", "copied", "simulated"])
def disk(request, tmp_path, monkeypatch):
    if request.param == "simulated":
        return SimDisk(Random(3))
    if request.param == "copied":

        def refuse(*_):
            raise OSError(errno.EXDEV, "Invalid cross-device link")

        monkeypatch.setattr(os, "link", refuse)
    return LocalDisk(tmp_path / "d")


async def open_snapshots(disk, seed=4):
    return await Snapshots.open(disk, CLUSTER, entropy=FixedClock(Random(seed)).entropy, part_size=PART)


def content(number):
    return bytes([number]) * 2000


async def write_snapshot(snapshots, index, files):
    writer = snapshots.begin(G0, meta(EntryId(2, index)))
    await writer.write(b"head" * 200)
    for file in files:
        await writer.write(file)
    return await writer.commit(index)


def files_in_memory(*numbers):
    return [SharedFile(content(number), 2000) for number in numbers]


def shared_names(names):
    return [name for name in names if "shared" in name]


async def verify_all(snapshots):
    for manifest in snapshots.all(G0):
        await snapshots.verify(manifest)


async def test_a_shared_file_is_stored_once_until_no_snapshot_lists_it(disk, tmp_path):
    snapshots = await open_snapshots(disk)
    files = []
    for number in range(3):
        path = tmp_path / f"{number}.records"
        path.write_bytes(content(number))
        files.append(SharedFile(path, 2000))
    one = await write_snapshot(snapshots, 5, [*files[:2], files[0]])
    two = await write_snapshot(snapshots, 9, files[1:])
    assert [part.length for part in one.parts] == [PART, 100, 2000, 2000]
    assert decode_manifest(encode_manifest(one), one.name) == one
    assert snapshots.size == 2 * 800 + 3 * 2000
    for found in (snapshots, await open_snapshots(disk)):
        assert found.all(G0) == (one, two)
        await verify_all(found)
        given = [piece async for piece in found.stream(two)]
        assert [b"".join(file.pieces()) for file in given[:2]] == [content(1), content(2)]
        assert b"".join(given[2:]) == b"head" * 200
    assert len(shared_names(await disk.names())) == 3
    await snapshots.keep_newest(G0, 1)
    assert shared_names(await disk.names()) == sorted(name for name in two.part_names if "shared" in name)
    await verify_all(snapshots)
    await disk.close()


async def test_a_receiver_fetches_only_missing_parts_and_checks_them():
    source, target = (
        await open_snapshots(SimDisk(Random(1))),
        await open_snapshots(SimDisk(Random(2)), seed=5),
    )
    await write_snapshot(target, 3, files_in_memory(1, 2))
    wanted = await write_snapshot(source, 9, files_in_memory(2, 3))
    receiver = target.receive(wanted)
    assert receiver.missing == [1, 2, 4]
    with pytest.raises(LogDamaged, match="do not match"):
        await receiver.store_part(4, content(9))
    await target.keep_newest(G0, 1)
    for number in receiver.missing:
        await receiver.store_part(number, await source.part(wanted, number))
    await receiver.commit()
    await target.keep_newest(G0, 1)
    assert target.all(G0) == (wanted,)
    await verify_all(target)
    assert len(shared_names(await target._disk.names())) == 2


async def test_a_snapshot_whose_removal_failed_keeps_its_files():
    """The next start finds the snapshot again."""
    for at in range(1, 30):
        disk, count = SimDisk(Random(1)), 0
        snapshots = await open_snapshots(disk)
        await write_snapshot(snapshots, 1, files_in_memory(1))
        await write_snapshot(snapshots, 2, files_in_memory(2))
        remove = disk.remove

        async def fail(name, at=at, remove=remove):
            nonlocal count
            count += 1
            if count == at:
                raise DiskError("on purpose")
            await remove(name)

        disk.remove = fail
        with suppress(DiskError):
            await snapshots.keep_newest(G0, 1)
        await write_snapshot(snapshots, 3, files_in_memory(3))
        with suppress(DiskError):
            await snapshots.keep_newest(G0, 1)
        found = await open_snapshots(disk)
        assert found.damage == ()
        await verify_all(found)
        if count < at:
            return
    raise AssertionError("never without a failure")


async def test_a_damaged_shared_file_invalidates_its_snapshots_and_is_fetched_again():
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    kept = await write_snapshot(snapshots, 1, files_in_memory(1))
    bad = await write_snapshot(snapshots, 2, files_in_memory(1, 2))
    newest = await write_snapshot(snapshots, 3, files_in_memory(1, 2, 3))
    name = bad.part_name(4)
    disk.platter.flip(name, 4000)
    with pytest.raises(SnapshotDamaged, match=name):
        await snapshots.verify(newest)
    await snapshots.quarantine(newest)
    assert snapshots.all(G0) == (kept,)
    assert f"{name}.bad" in await disk.names()
    found = await open_snapshots(SimDisk(Random(1), platter=disk.platter))
    assert found.all(G0) == (kept,)
    await verify_all(found)

    source = await open_snapshots(SimDisk(Random(2)), seed=5)
    wanted = await write_snapshot(source, 9, files_in_memory(1, 2))
    receiver = snapshots.receive(wanted)
    assert receiver.missing == [1, 2, 4]
    for number in receiver.missing:
        await receiver.store_part(number, await source.part(wanted, number))
    await receiver.commit()
    assert (snapshots.listed_damage, len(snapshots.damage)) == ((), 1)
    await snapshots.quarantine(kept)  # for another reason: what came anew is whole
    assert snapshots.all(G0) == (wanted,)
    await verify_all(snapshots)


async def test_a_second_copy_survives_a_power_failure():
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    await snapshots.add_spares(only := await write_snapshot(snapshots, 1, files_in_memory(1)))
    for seed in range(10):
        found = await open_snapshots(SimDisk(Random(1), platter=disk.platter.after_crash(Random(seed))))
        assert found.has_spare(only.part_name(3)), f"seed {seed}"


async def test_shared_files_are_kept_while_no_snapshot_is_intact():
    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    only = await write_snapshot(snapshots, 1, files_in_memory(1, 2))
    disk.platter.lose(only.part_name(3))
    for after in (disk, SimDisk(Random(1), platter=disk.platter)):
        found = await open_snapshots(after)
        assert found.all(G0) == ()
        assert len(shared_names(await after.names())) == 1


@pytest.mark.linux
async def test_a_file_whose_sync_failed_is_copied_and_compared(tmp_path, monkeypatch):
    path = tmp_path / "records"
    path.write_bytes(content(1))
    sync = os.fsync

    def fail(descriptor):
        monkeypatch.setattr(os, "fsync", sync)
        raise OSError(errno.EIO, "Input/output error")

    disk = LocalDisk(tmp_path / "d")
    snapshots = await open_snapshots(disk)
    file = SharedFile(path, 2000)
    assert len(file.checksum) == 32
    writer = snapshots.begin(G0, meta(EntryId(2, 1)))
    monkeypatch.setattr(os, "fsync", fail)
    with pytest.raises(DiskError, match="records"):
        await writer.write(file)
    await writer.abandon()
    path.write_bytes(content(7))
    with pytest.raises(DiskError, match="has changed since it was written"):
        await write_snapshot(snapshots, 1, [file])
    path.write_bytes(content(1))
    made = await write_snapshot(snapshots, 1, [file])
    assert not disk.path(made.part_name(3)).samefile(path)
    await disk.close()


async def test_a_manifest_lists_shared_parts_last_and_with_full_checksums():
    made = await write_snapshot(await open_snapshots(SimDisk(Random(1))), 1, files_in_memory(1, 2))
    one, two, three, _ = made.parts
    for parts in ((three, one, two), (one, two, msgspec.structs.replace(three, checksum=b"short"))):
        with pytest.raises(LogDamaged, match="shared parts"):
            decode_manifest(encode_manifest(msgspec.structs.replace(made, parts=parts)), made.name)


@pytest.mark.parametrize("is_received_again", [False, True])
async def test_a_failed_removal_is_retried_unless_the_snapshot_has_come_back(is_received_again, monkeypatch):
    async def fail(name):
        raise DiskError("on purpose")

    disk = SimDisk(Random(1))
    snapshots = await open_snapshots(disk)
    old = await write_snapshot(snapshots, 1, files_in_memory(1))
    parts = [await snapshots.part(old, number + 1) for number in range(len(old.parts))]
    new = await write_snapshot(snapshots, 2, files_in_memory(2))
    with monkeypatch.context() as patch:
        patch.setattr(disk, "remove", fail)
        with pytest.raises(DiskError):
            await snapshots.keep_newest(G0, 1)
    if is_received_again:
        receiver = snapshots.receive(old)
        for number in receiver.missing:
            await receiver.store_part(number, parts[number - 1])
        await receiver.commit()

    await snapshots.keep_newest(G0, 2)
    kept = (old, new) if is_received_again else (new,)
    assert set(await disk.names()) == {
        name for manifest in kept for name in (manifest.name, *manifest.part_names)
    }


async def test_a_shared_file_counts_as_damaged_only_after_a_second_failed_read():
    snapshots = await open_snapshots(disk := SimDisk(Random(3)))
    manifest = await write_snapshot(snapshots, 5, files_in_memory(1))
    failure, right = DiskError("Input/output error"), manifest.parts[-1].checksum
    disk.checksum = AsyncMock(side_effect=[failure, right, failure, failure])
    await snapshots.check(manifest, len(manifest.parts))
    with pytest.raises(SnapshotDamaged, match="cannot be read"):
        await snapshots.check(manifest, len(manifest.parts))
