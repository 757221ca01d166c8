"""The `Disk` port: one directory of preallocated files, with explicit syncs.

A node accesses all its files through this port. `LocalDisk` is the real implementation, and
`raftlog.testing.disk.SimDisk` is the simulated one.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Protocol

SECTOR = 512
"""The number of bytes that a crash keeps or loses atomically. Batches start on sector boundaries."""


class DiskError(Exception):
    """A file could not be read, written or synced. After a failed sync, the file's content cannot be trusted."""


class DiskFull(DiskError):
    """There is no space for a new file. The error is not fatal: files allocated earlier can still be written."""


class NoMoreFiles(DiskFull):
    """The process or the system has run out of file descriptors. The condition is temporary, like a full disk."""


class Disk(Protocol):
    """The files of one directory, addressed by plain names without separators.

    Nothing is durable until a sync that covers it returns: `sync(name)` covers a file's content, and `sync_names()`
    covers creations, renames and removals. Calls run off the event loop in the order of submission, except that
    reads may overtake writes to *other* ranges. A cancelled call may or may not have taken effect.

    A disk may also have an attribute `journal` (`raftlog.storage.journal.Journal`). Without it, replay is not checked.
    """

    async def names(self) -> list[str]:
        """Return the names of all files, sorted."""
        ...

    async def size(self, name: str) -> int:
        """Return a file's length in bytes."""
        ...

    async def read(self, name: str, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`. The result is shorter only at the end of the file.

        Raises:
            DiskError: the device failed (EIO), or the file does not exist.
        """
        ...

    async def allocate(self, name: str, size: int, *, rarely_synced: bool = False) -> None:
        """Create a new file of `size` zero bytes, with its blocks reserved and synced.

        The name is not durable until `sync_names`. With `rarely_synced`, the zeros are not physically written. That
        halves the I/O, but makes each later sync of new data slower.

        Raises:
            DiskFull: there is no space or no free file descriptor. Nothing remains of the file.
        """
        ...

    async def add(self, name: str, content: bytes | Path) -> bool:
        """Create a new file from bytes, or as a hard link to a finished file elsewhere.

        The content is durable on return, but the name is not until `sync_names`. A later write to a linked source
        changes this file too. If linking is impossible, the source is copied and False is returned: the caller
        should then verify the copy.

        Raises:
            DiskFull: there is no space. Nothing remains of the file.
            DiskError: the device failed. If syncing the source failed, the next attempt copies the source, because
                the kernel may have dropped the pages that it could not write.
        """
        ...

    def path(self, name: str) -> Path | None:
        """Return a path at which other code can read or link the file, or None if only `read` can access it."""
        ...

    async def checksum(self, name: str) -> bytes:
        """Return the SHA-256 of a file's content.

        Raises:
            DiskError: the device failed, or the file does not exist.
        """
        ...

    async def write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        """Write all pieces consecutively at `offset`, within the file's length, without syncing.

        Raises:
            DiskError: the device failed (EIO, or ENOSPC on a file system that allocates on each write).
        """
        ...

    async def sync(self, name: str) -> None:
        """Make all earlier writes to a file durable (fdatasync).

        Raises:
            DiskError: the sync failed. A sync is never retried, because the kernel may have dropped the pages and
                marked them clean. All later writes and syncs of this file fail.
        """
        ...

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        """Write and then sync, in one hand-off to the worker thread. Appending to the log needs only this call."""
        ...

    async def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing `new` if it exists. The rename is not durable until `sync_names`."""
        ...

    async def remove(self, name: str) -> None:
        """Remove a file. The removal is not durable until `sync_names`."""
        ...

    async def sync_names(self) -> None:
        """Make all earlier creations, renames and removals durable (fsync of the directory)."""
        ...

    async def close(self) -> None:
        """Finish the submitted calls and release files and threads, without any further write or sync."""
        ...
