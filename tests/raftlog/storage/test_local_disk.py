"""`LocalDisk` on the real file system: partial system calls, errors, and the lock on the directory."""

import asyncio
import errno
import os
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from raftlog.storage import DiskError, DiskFull, LocalDisk, StorageRefused
from tests.support.processes import run_program


async def test_w14_syscalls_that_move_one_byte_are_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pwritev, pread = os.pwritev, os.pread
    calls: list[str] = []

    def write_one(descriptor: int, pieces: Sequence[memoryview], offset: int) -> int:
        calls.append("write")
        return pwritev(descriptor, [pieces[0][:1]], offset)

    def read_one(descriptor: int, length: int, offset: int) -> bytes:
        calls.append("read")
        return pread(descriptor, min(length, 1), offset)

    disk = LocalDisk(tmp_path)
    await disk.allocate("f", 512)
    monkeypatch.setattr(os, "pwritev", write_one)
    monkeypatch.setattr(os, "pread", read_one)
    await disk.write_and_sync("f", 3, [b"abc", b"", b"defgh"])
    assert await disk.read("f", 0, 12) == b"\0\0\0abcdefgh\0"
    monkeypatch.undo()
    await disk.close()
    assert (calls.count("write"), calls.count("read")) == (8, 12)


async def test_w6_a_write_call_that_writes_nothing_is_an_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk = LocalDisk(tmp_path)
    await disk.allocate("f", 512)
    monkeypatch.setattr(os, "pwritev", lambda descriptor, pieces, offset: 0)
    with pytest.raises(DiskError, match="f: the device took no more"):
        await disk.write("f", 0, [b"x"])
    monkeypatch.undo()
    await disk.close()


async def test_w7_a_failed_sync_ends_the_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import raftlog.storage.local_disk as module

    synced: list[int] = []

    def fail(descriptor: int) -> None:
        synced.append(descriptor)
        raise OSError(errno.EIO, "Input/output error")

    disk = LocalDisk(tmp_path)
    await disk.allocate("f", 512)
    await disk.allocate("g", 512)
    monkeypatch.setattr(module, "sync_contents", fail)
    with pytest.raises(DiskError, match="f: the sync failed"):
        await disk.write_and_sync("f", 0, [b"x"])
    monkeypatch.undo()
    for again in (disk.sync("f"), disk.write("f", 0, [b"x"]), disk.write_and_sync("f", 0, [b"x"])):
        with pytest.raises(DiskError, match="f: rejected, because an earlier sync failed"):
            await again
    await disk.write_and_sync("g", 0, [b"x"])
    await disk.rename("f", "h")
    with pytest.raises(DiskError, match="h: rejected"):
        await disk.sync("h")
    await disk.close()
    assert len(synced) == 1, "the sync was tried again"


@pytest.mark.parametrize("code", [errno.ENOSPC, errno.EDQUOT])
@pytest.mark.linux
async def test_no_space_to_allocate_leaves_no_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def refuse(descriptor: int, offset: int, size: int) -> None:
        raise OSError(code, os.strerror(code))

    disk = LocalDisk(tmp_path)
    monkeypatch.setattr(os, "posix_fallocate", refuse)
    with pytest.raises(DiskFull, match="no space to allocate f"):
        await disk.allocate("f", 512)
    monkeypatch.undo()
    assert await disk.names() == []
    await disk.allocate("f", 512)
    await disk.close()


@pytest.mark.medium
def test_a_directory_belongs_to_one_process(tmp_path: Path) -> None:
    directory = tmp_path / "made" / "here"
    disk = LocalDisk(directory)
    with pytest.raises(StorageRefused, match=rf"{directory} is in use by process {os.getpid()}: stop it"):
        LocalDisk(directory)
    with pytest.raises(StorageRefused, match="in use"):
        LocalDisk(directory, read_only=True)
    lines = (
        "from pathlib import Path",
        "from raftlog.storage import LocalDisk",
        f"LocalDisk(Path({str(directory)!r}))",
    )
    other = run_program([sys.executable, "-c", "; ".join(lines)])
    assert f"in use by process {os.getpid()}" in other.stderr
    asyncio.run(disk.close())
    again = LocalDisk(directory)
    asyncio.run(again.close())
    asyncio.run(again.close())


@pytest.mark.linux
def test_the_name_of_a_new_directory_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Else a power failure may take it away with everything in it that was synced."""
    synced: list[Path] = []

    def sync(descriptor: int) -> None:
        synced.extend(place for place in (tmp_path, made, made / "here") if _is_same_file(descriptor, place))

    made = tmp_path / "made"
    monkeypatch.setattr(os, "fsync", sync)
    asyncio.run(LocalDisk(made / "here").close())
    assert sorted(synced) == [tmp_path, made]
    asyncio.run(LocalDisk(made / "here").close())
    assert len(synced) == 2


def _is_same_file(descriptor: int, place: Path) -> bool:
    return os.path.samestat(os.fstat(descriptor), place.stat())


async def test_a_read_only_disk_changes_nothing(tmp_path: Path) -> None:
    with pytest.raises(StorageRefused, match="no directory"):
        LocalDisk(tmp_path / "nowhere", read_only=True)
    disk = LocalDisk(tmp_path, read_only=True)
    assert await disk.names() == []
    with pytest.raises(AssertionError, match="reading only"):
        await disk.allocate("f", 512)
    await disk.close()
    assert list(tmp_path.iterdir()) == []


def test_a_path_that_is_not_a_directory_is_refused(tmp_path: Path) -> None:
    (tmp_path / "f").write_bytes(b"")
    with pytest.raises(StorageRefused, match="cannot be used"):
        LocalDisk(tmp_path / "f")


@pytest.mark.linux
async def test_more_files_than_are_kept_open(tmp_path: Path) -> None:
    open_before = len(os.listdir("/proc/self/fd"))
    disk = LocalDisk(tmp_path)
    names = [f"f{n:03}" for n in range(80)]
    for name in names:
        await disk.allocate(name, 512)
        await disk.write_and_sync(name, 0, [name.encode()])
    for name in names + names[::-1]:
        assert await disk.read(name, 0, 4) == name.encode()
    assert len(os.listdir("/proc/self/fd")) - open_before < 20
    await disk.close()


async def test_a_closed_disk_refuses_instead_of_leaving_callers_waiting(tmp_path: Path) -> None:
    disk = LocalDisk(tmp_path / "node")
    await disk.close()
    with pytest.raises(RuntimeError, match="closed"):
        async with asyncio.timeout(120):
            await disk.names()
