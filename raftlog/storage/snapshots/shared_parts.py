"""`SharedParts`: the files in a data directory that several snapshots may list.

Shared parts are immutable files of state machines, such as the full segments of a topic.
"""

import asyncio
from collections.abc import Collection, Iterable

from raftlog.machine.saving.shared_file import SharedFile
from raftlog.storage.atomic_write import TEMPORARY, remove_files
from raftlog.storage.disk import Disk, DiskError
from raftlog.storage.errors import Damage, LogDamaged
from raftlog.storage.failpoints import at_step
from raftlog.storage.snapshots.manifest import SnapshotId, SnapshotPart, is_shared, shared_name


class SharedParts:
    """Stores each shared part once, and removes the parts that no snapshot lists any more.

    Invariants:
    - a file with the name of a shared part is complete and synced;
    - no part is removed while a snapshot lists it, or while an unfinished snapshot might come to list it.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._present: set[str] = set()
        self._lock = asyncio.Lock()
        self.unfinished: set[SnapshotId] = set()
        """Snapshots that are being written or received."""

    def add_existing(self, names: Iterable[str]) -> None:
        """Initialise the set of shared parts from the directory's file names."""
        self._present = {name for name in names if is_shared(name)}

    def __contains__(self, name: str) -> bool:
        return name in self._present

    async def add(self, file: SharedFile) -> SnapshotPart:
        """Link or copy a state machine's file into the directory, unless the directory already has it.

        Raises:
            DiskFull, DiskError: the file was not added. The next start removes any leftovers.
        """
        part = SnapshotPart(len(file), file.checksum)
        async with self._lock:
            if shared_name(file.checksum) not in self._present:
                temporary = await self._temporary_name(part)
                linked = await self._disk.add(temporary, file.path or b"".join(file.pieces()))
                if not linked and not await self._matches(temporary, part):
                    raise DiskError(f"{file.path} has changed since it was written")
                await self._publish(temporary)
        return part

    async def store(self, part: SnapshotPart, content: bytes) -> None:
        """Verify and store a shared part received from another node.

        Raises:
            LogDamaged: the content does not match the part's length or checksum. Nothing was changed.
            DiskFull, DiskError: the part was not stored. The next start removes any leftovers.
        """
        async with self._lock:
            temporary = await self._temporary_name(part)
            await self._disk.add(temporary, content)
            if not await self._matches(temporary, part):
                await self._disk.remove(temporary)
                reason = f"the {len(content)} bytes received do not match the manifest"
                raise LogDamaged(Damage(temporary.removesuffix(TEMPORARY), 0, reason))
            await self._publish(temporary)

    async def _temporary_name(self, part: SnapshotPart) -> str:
        """Return a part's temporary file name, after removing any file of that name."""
        assert isinstance(part.checksum, bytes), "a shared part must have a SHA-256 checksum"
        temporary = shared_name(part.checksum) + TEMPORARY
        if temporary in await self._disk.names():
            await self._disk.remove(temporary)  # left by a failed attempt
        return temporary

    async def _matches(self, name: str, part: SnapshotPart) -> bool:
        return (await self._disk.size(name), await self._disk.checksum(name)) == (part.length, part.checksum)

    async def _publish(self, temporary: str) -> None:
        name = temporary.removesuffix(TEMPORARY)
        await at_step(self._disk, "snapshot.shared").rename(temporary, name)
        self._present.add(name)

    def remember(self, names: Iterable[str]) -> None:
        """Note shared parts that were restored from their second copies."""
        self._present.update(names)

    def forget(self, name: str) -> None:
        """Forget a shared part that was quarantined."""
        self._present.discard(name)

    async def remove_all_except(self, listed: Collection[str]) -> None:
        """Remove the shared parts that are not in `listed`. Do nothing while any snapshot is unfinished.

        Raises:
            DiskError: a removal failed. The next start removes the rest.
        """
        async with self._lock:
            if self.unfinished:
                return
            unlisted = sorted(self._present.difference(listed))
            self._present.difference_update(unlisted)
            await remove_files(at_step(self._disk, "snapshot.shared"), unlisted)
