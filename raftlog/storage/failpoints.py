"""Storage failpoints: a wrapper around the disk that triggers a failpoint before and after each operation.

A function that writes files only names its step:

    disk = at_step(disk, "bootstrap")
    await disk.allocate(...)  # triggers `bootstrap.before_allocate`, if that failpoint exists

`reach` triggers a failpoint between two operations by name. Tests also build faulty disks on `InterceptedDisk`.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Literal, TypeAlias

from raftlog.storage.disk import Disk, DiskError, DiskFull
from raftlog.util.failpoints import ALL, FULL, INERT, Failpoints

DiskOperation: TypeAlias = Literal["read", "allocate", "write", "sync", "rename", "remove", "names_sync"]


class InterceptedDisk:
    """A `Disk` wrapper that calls the hooks `before` and `after` around operations. Subclasses define the hooks."""

    def __init__(self, disk: Disk) -> None:
        self.disk = disk
        self.journal = getattr(disk, "journal", None)

    async def before(self, operation: DiskOperation, name: str) -> None:
        """Run before an operation on a file. An exception raised here prevents the operation."""

    async def after(self, operation: DiskOperation, name: str) -> None:
        """Run after a write or sync has succeeded."""

    @property
    def short_of_files(self) -> bool:
        return bool(getattr(self.disk, "short_of_files", False))

    async def names(self) -> list[str]:
        return await self.disk.names()

    async def size(self, name: str) -> int:
        return await self.disk.size(name)

    def path(self, name: str) -> Path | None:
        return self.disk.path(name)

    async def read(self, name: str, offset: int, length: int) -> bytes:
        await self.before("read", name)
        return await self.disk.read(name, offset, length)

    async def checksum(self, name: str) -> bytes:
        await self.before("read", name)
        return await self.disk.checksum(name)

    async def allocate(self, name: str, size: int, *, rarely_synced: bool = False) -> None:
        await self.before("allocate", name)
        await self.disk.allocate(name, size, rarely_synced=rarely_synced)

    async def add(self, name: str, content: bytes | Path) -> bool:
        await self.before("allocate", name)
        await self.before("write", name)
        await self.before("sync", name)
        linked = await self.disk.add(name, content)
        await self.after("sync", name)
        return linked

    async def write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        await self.before("write", name)
        await self.disk.write(name, offset, pieces)
        await self.after("write", name)

    async def sync(self, name: str) -> None:
        await self.before("sync", name)
        await self.disk.sync(name)
        await self.after("sync", name)

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        """Run the `before` hooks of the write and the sync first, so that a hook prevents both or neither."""
        await self.before("write", name)
        await self.before("sync", name)
        await self.disk.write_and_sync(name, offset, pieces)
        await self.after("sync", name)

    async def rename(self, old: str, new: str) -> None:
        await self.before("rename", old)
        await self.disk.rename(old, new)

    async def remove(self, name: str) -> None:
        await self.before("remove", name)
        await self.disk.remove(name)

    async def sync_names(self) -> None:
        await self.before("names_sync", "the directory")
        await self.disk.sync_names()
        await self.after("names_sync", "the directory")

    async def close(self) -> None:
        await self.disk.close()


class FailpointDisk(InterceptedDisk):
    """A disk that triggers the failpoints `<step>.before_<operation>` and `<step>.after_<operation>`."""

    def __init__(self, disk: Disk, failpoints: Failpoints, step: str = "") -> None:
        super().__init__(disk)
        self.failpoints = failpoints
        self._step = step

    async def before(self, operation: DiskOperation, name: str) -> None:
        await self.reach(f"{self._step}.before_{operation}")

    async def after(self, operation: DiskOperation, name: str) -> None:
        await self.reach(f"{self._step}.after_{operation}")

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        """Write and sync, in two separate calls only if a rule targets the failpoint between them."""
        if self.failpoints.has_rule(f"{self._step}.before_sync"):
            await self.write(name, offset, pieces)
            await self.sync(name)
        else:
            await self.before("write", name)
            await self.disk.write_and_sync(name, offset, pieces)
            await self.after("sync", name)

    async def reach(self, failpoint: str) -> None:
        """Trigger the named failpoint, if it exists. Raises DiskFull or DiskError if a rule says so."""
        if self.failpoints.armed and (point := ALL.get(failpoint)) is not None:
            await self.failpoints.hit(failpoint, DiskFull if point.error == FULL else DiskError)


def with_failpoints(disk: Disk, failpoints: Failpoints) -> Disk:
    """Wrap a disk so that its operations trigger `failpoints`. With `INERT`, return the disk itself."""
    return disk if failpoints is INERT else FailpointDisk(disk, failpoints)


def at_step(disk: Disk, step: str) -> Disk:
    """Return a view of the disk whose operations trigger the failpoints with the name prefix `step`."""
    return FailpointDisk(disk.disk, disk.failpoints, step) if isinstance(disk, FailpointDisk) else disk


async def reach(disk: Disk, failpoint: str) -> None:
    """Trigger a named failpoint between two disk operations."""
    if isinstance(disk, FailpointDisk):
        assert failpoint in ALL, f"there is no failpoint {failpoint}"
        await disk.reach(failpoint)
