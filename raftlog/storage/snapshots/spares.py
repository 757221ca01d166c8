"""`Spares`: second copies of the state machine's files in snapshots, for a group that has no other node.

All snapshots of a table list the same files, so an older snapshot is no remedy for a damaged file.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable

from raftlog.storage.atomic_write import TEMPORARY, remove_files
from raftlog.storage.disk import Disk, DiskError, DiskFull
from raftlog.storage.snapshots.manifest import SHARED_SUFFIX, SPARE_SUFFIX, is_spare


class Spares:
    """Makes and removes the copies, and restores parts from them. The methods take the names of shared parts.

    They raise DiskError. Invariant: only content that matches the checksum in its name is ever copied.
    """

    def __init__(self, disk: Disk, names: Iterable[str]) -> None:
        """`names` are the files in the directory."""
        self._disk = disk
        self._parts = {name.removesuffix(SPARE_SUFFIX) + SHARED_SUFFIX for name in names if is_spare(name)}
        self._lock = asyncio.Lock()

    def __contains__(self, part: str) -> bool:
        return part in self._parts

    async def add(self, part: str) -> bool:
        """Copy a part, unless it has a copy. Return False if the part is damaged."""
        async with self._lock:
            if part not in self._parts and await self._copy(part, spare_of(part)):
                self._parts.add(part)
            return part in self._parts

    async def restore(self, part: str) -> bool:
        """Replace a damaged or missing part with its copy. Return False if there is no intact copy."""
        async with self._lock:
            try:
                return part in self._parts and await self._copy(spare_of(part), part)
            except DiskFull:  # the copy is intact, and becomes the part
                await self._disk.rename(spare_of(part), part)
                self._parts.remove(part)
                await self._disk.sync_names()
                return True

    async def is_damaged(self, part: str) -> bool:
        """Return whether a part has a copy that is damaged or missing."""
        async with self._lock:
            return part in self._parts and await self._read(spare_of(part)) is None

    async def is_intact(self, part: str) -> bool:
        """Return whether a part has a copy that could replace it."""
        return part in self._parts and not await self.is_damaged(part)

    async def remove(self, is_unneeded: Callable[[str], bool]) -> None:
        """Remove the copies of some parts."""
        if not any(map(is_unneeded, self._parts)):
            return
        async with self._lock:
            unneeded = set(filter(is_unneeded, self._parts))
            self._parts -= unneeded
            await remove_files(
                self._disk, sorted({*map(spare_of, unneeded)}.intersection(await self._disk.names()))
            )

    async def _read(self, name: str) -> bytes | None:
        try:
            content = await self._disk.read(name, 0, await self._disk.size(name))
        except DiskError:
            return None
        return content if name.startswith(hashlib.sha256(content).hexdigest()) else None

    async def _copy(self, source: str, target: str) -> bool:
        if (content := await self._read(source)) is None:
            return False
        if (temporary := target + TEMPORARY) in await self._disk.names():
            await self._disk.remove(temporary)  # left by a failed attempt
        await self._disk.add(temporary, content)
        await self._disk.rename(temporary, target)
        await self._disk.sync_names()
        return True


def spare_of(part: str) -> str:
    """Return the file name of a shared part's second copy."""
    return part.removesuffix(SHARED_SUFFIX) + SPARE_SUFFIX
