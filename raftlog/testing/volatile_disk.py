"""Disks for real processes that lose unsynced data when the process is killed, as in a power failure.

The fault-injection tests (`jepsen_like`) use them for the nodes that it kills.
"""

import asyncio
import hashlib
from collections.abc import Sequence
from pathlib import Path

from raftlog.storage.disk import DiskError
from raftlog.storage.local_disk import LocalDisk

_UNFINISHED = ".volatile.new"


class _File:
    """A file of a `VolatileDisk`, including its unsynced changes."""

    def __init__(self, real: str | None, cache: bytearray | None) -> None:
        self.real = real
        """The file's name in the real directory, or None while the file exists only in memory."""
        self.cache = cache
        """The file's whole content, or None if it equals the content on disk."""
        self.synced = bytes(cache) if cache is not None else b""
        """For a file that exists only in memory, the synced content that `sync_names` will write to disk."""
        self.unsynced: list[tuple[int, bytes]] = []


async def _content_of(file: Path) -> bytes:
    try:
        return file.read_bytes()  # noqa: ASYNC240 - a test's own small file
    except OSError as error:
        raise DiskError(f"{file}: {error.strerror}") from error


class VolatileDisk:
    """A `LocalDisk` wrapper that keeps unsynced writes, creations, renames and removals only in memory.

    Meant for tests: it caches whole files and runs one operation at a time.
    """

    def __init__(self, directory: Path) -> None:
        """Lock the directory. Raises StorageRefused like `LocalDisk`."""
        self._local = LocalDisk(directory)
        self.journal = self._local.journal
        self._lock = asyncio.Lock()
        self._files: dict[str, _File] = {}
        self._durable: dict[str, _File] = {}
        self._listed = False

    async def names(self) -> list[str]:
        async with self._lock:
            await self._list()
            return sorted(self._files)

    async def size(self, name: str) -> int:
        async with self._lock:
            file = await self._file(name)
            return (
                len(file.cache) if file.cache is not None else await self._local.size(self._disk_name(file))
            )

    async def read(self, name: str, offset: int, length: int) -> bytes:
        async with self._lock:
            file = await self._file(name)
            if file.cache is not None:
                return bytes(file.cache[offset : offset + length])
            return await self._local.read(self._disk_name(file), offset, length)

    async def allocate(self, name: str, size: int, *, rarely_synced: bool = False) -> None:
        async with self._lock:
            await self._list()
            if name in self._files:
                raise DiskError(f"{name}: File exists")
            self._files[name] = _File(None, bytearray(size))

    async def add(self, name: str, content: bytes | Path) -> bool:
        """Create a file from bytes or from another file, which is always copied and never linked."""
        async with self._lock:
            await self._list()
            if name in self._files:
                raise DiskError(f"{name}: File exists")
            whole = content if isinstance(content, bytes) else await _content_of(content)
            self._files[name] = _File(None, bytearray(whole))
        return isinstance(content, bytes)

    def path(self, name: str) -> Path | None:
        return None

    async def checksum(self, name: str) -> bytes:
        return hashlib.sha256(await self.read(name, 0, await self.size(name))).digest()

    async def write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        async with self._lock:
            await self._write(name, offset, pieces)

    async def sync(self, name: str) -> None:
        async with self._lock:
            await self._sync(name)

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        async with self._lock:
            await self._write(name, offset, pieces)
            await self._sync(name)

    async def rename(self, old: str, new: str) -> None:
        async with self._lock:
            await self._file(old)
            self._files[new] = self._files.pop(old)

    async def remove(self, name: str) -> None:
        async with self._lock:
            await self._file(name)
            del self._files[name]

    async def sync_names(self) -> None:
        async with self._lock:
            await self._list()
            # Apply the pending creations and renames to the real directory.
            for name, file in sorted(self._files.items()):
                if file.real is None:
                    await self._write_to_disk(name, file)
                elif file.real != name:
                    await self._local.rename(file.real, name)
                    file.real = name
            # Then apply the pending removals.
            names_in_use = {file.real for file in self._files.values()}
            for name in sorted(set(self._durable) - names_in_use):
                if self._durable[name].real == name:
                    await self._local.remove(name)
            await self._local.sync_names()
            self._durable = dict(self._files)

    async def close(self) -> None:
        """Close the disk, discarding everything that was not synced."""
        async with self._lock:
            await self._local.close()

    async def _list(self) -> None:
        if not self._listed:
            self._files = {name: _File(name, None) for name in await self._local.names()}
            self._durable = dict(self._files)
            self._listed = True

    async def _file(self, name: str) -> _File:
        await self._list()
        if name not in self._files:
            raise DiskError(f"{name}: No such file or directory")
        return self._files[name]

    def _disk_name(self, file: _File) -> str:
        assert file.real is not None, "a file in memory has its content in memory"
        return file.real

    async def _write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        file = await self._file(name)
        if file.cache is None:
            self._drop_clean_caches()
            file.cache = bytearray(
                await self._local.read(
                    self._disk_name(file), 0, await self._local.size(self._disk_name(file))
                )
            )
        content = b"".join(pieces)
        file.cache[offset : offset + len(content)] = content
        file.unsynced.append((offset, content))

    async def _sync(self, name: str) -> None:
        file = await self._file(name)
        if file.real is None:
            assert file.cache is not None, "a file in memory has its content in memory"
            file.synced = bytes(file.cache)
        else:
            for offset, content in file.unsynced:
                await self._local.write(file.real, offset, [content])
            await self._local.sync(file.real)
        file.unsynced.clear()

    async def _write_to_disk(self, name: str, file: _File) -> None:
        temporary = name + _UNFINISHED
        if temporary in await self._local.names():
            await self._local.remove(temporary)
        await self._local.allocate(temporary, len(file.synced))
        await self._local.write_and_sync(temporary, 0, [file.synced])
        await self._local.rename(temporary, name)
        file.real, file.synced = name, b""

    def _drop_clean_caches(self) -> None:
        for file in self._files.values():
            if file.real is not None and not file.unsynced:
                file.cache = None


class UnsyncedDisk(VolatileDisk):
    """A `VolatileDisk` that skips the syncs of log segments, so that a kill loses acknowledged entries.

    Used by tests that are expected to fail.
    """

    async def sync(self, name: str) -> None:
        """Sync a file, unless it is a log segment."""
        if not name.endswith(".seg"):
            await super().sync(name)

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        """Write to a file, and sync it unless it is a log segment."""
        await self.write(name, offset, pieces)
        await self.sync(name)
