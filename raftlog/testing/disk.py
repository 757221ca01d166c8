"""`SimDisk`, the in-memory `Disk` of a simulated node, which can be slow, full or faulty, or lose power.

Its base class `OperationFaults` makes operations fail once or hang, and is also used with real disks.
"""

import asyncio
import hashlib
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Literal, TypeAlias, get_args

from raftlog.storage.disk import DiskError, DiskFull
from raftlog.testing.disk_contents import (
    Allocated,
    DiskContents,
    DiskEvent,
    Linked,
    NameRemoved,
    NamesSynced,
    Renamed,
    Synced,
    SyncFailed,
    Wrote,
)
from raftlog.testing.journal import MemoryJournal

FaultyOperation: TypeAlias = Literal["allocate", "write", "sync", "read", "names"]
"""The disk operations that can be made to fail. `names` covers renames, removals and directory syncs."""


class OperationFaults:
    """The faults injected into a disk's operations. The disk awaits `apply_faults` before each operation."""

    def __init__(self) -> None:
        self.failures = 0
        """The number of injected failures that have occurred."""
        self._failing: dict[str, list[str]] = {}
        self._held: dict[FaultyOperation, asyncio.Event] = {}
        self._waiting: dict[FaultyOperation, int] = {}

    def fail_once(self, operation: str, reason: str = "Input/output error") -> None:
        """Make the next operation of this kind fail. Later operations succeed again."""
        if operation not in get_args(FaultyOperation):
            raise ValueError(f"a disk has no operation {operation!r}")
        self._failing.setdefault(operation, []).append(reason)

    def clear_failures(self) -> None:
        """Cancel the injected failures that have not occurred yet."""
        self._failing.clear()

    def hold(self, operation: FaultyOperation) -> None:
        """Make operations of this kind hang until `release`."""
        self._held.setdefault(operation, asyncio.Event())

    def hanging_operations(self, operation: FaultyOperation) -> int:
        """Return the number of operations of this kind that are hanging."""
        return self._waiting.get(operation, 0)

    def release(self, *operations: FaultyOperation) -> None:
        """Let held operations of the given kinds continue, or of all kinds if none is given."""
        for operation in operations or sorted(self._held):
            if (held := self._held.pop(operation, None)) is not None:
                held.set()

    async def apply_faults(self, operation: FaultyOperation) -> None:
        """Wait while the operation is held, then raise DiskError if a failure was injected."""
        if (held := self._held.get(operation)) is not None:
            self._waiting[operation] = self._waiting.get(operation, 0) + 1
            try:
                await held.wait()
            finally:
                self._waiting[operation] -= 1
        self.check_power()
        if reasons := self._failing.get(operation):
            self.failures += 1
            raise DiskError(reasons.pop(0))

    def check_power(self) -> None:
        """Raise DiskError if the disk has lost power. Only simulated disks override this method."""


Latency: TypeAlias = Callable[[FaultyOperation, int], float]
"""A function from a disk operation and its size in bytes to its duration in seconds of loop time."""


class SimDisk(OperationFaults):
    """An in-memory directory that implements `Disk`. It needs only the running loop, so it works in virtual time.

    `trace` lists every change to the disk in order, and replaying it on a fresh `DiskContents` reproduces the disk. A
    write reaches the page cache first and waits out its latency afterwards, so a crash in between can tear it.

    Example:
        disk = SimDisk(Random(1))
        await disk.allocate("file", 512)
        await disk.sync_names()
        await disk.write("file", 0, [b"unsynced"])
        disk = disk.after_crash()  # the write may or may not have survived
    """

    def __init__(
        self,
        random: Random,
        *,
        platter: DiskContents | None = None,
        latency: Latency = lambda operation, size: 0.0,
        capacity: int | None = None,
        observer: Callable[[DiskEvent], None] | None = None,
    ) -> None:
        """Create an empty disk, or a disk with existing contents.

        Args:
            random: decides which unsynced changes survive a crash.
            platter: the initial contents.
            latency: the duration of each operation.
            capacity: the max total size of all files in bytes, beyond which `allocate` raises DiskFull.
            observer: receives every change to the disk. If given, `trace` stays empty.
        """
        super().__init__()
        self.platter = platter or DiskContents()
        self.journal = MemoryJournal()
        self.trace: list[DiskEvent] = []
        self.capacity = capacity
        self.write_chunk_size: int | None = None
        """If set, each write is split into pieces of this many bytes."""
        self.ignores_sync: Callable[[str], bool] = lambda name: False
        """Selects the files whose syncs succeed without any effect. For tests that are expected to fail."""
        self._random = random
        self._latency = latency
        self._observer = observer
        self._lock = asyncio.Lock()
        self._write_limit: int | None = None
        self._poisoned: set[str] = set()
        self._powered_off = False

    # ------------------------------------------------------------------------------------------- faults

    def fail_write_after(self, size: int) -> None:
        """Accept `size` more bytes of writes, then cut the current write short with "no space left"."""
        self._write_limit = size

    def power_off(self) -> None:
        """Make all calls fail from now on, including those in progress. The contents are kept."""
        self._powered_off = True
        self.journal.error = "the disk has no power"
        self.release()

    def after_crash(self) -> SimDisk:
        """Cut the power and return the disk as the next start finds it, with unsynced changes randomly kept or lost."""
        self.power_off()
        return self._reopen(self.platter.after_crash(self._random), self.journal.after_crash())

    def after_kill(self) -> SimDisk:
        """Return the disk as found after killing only the process: the page cache survives, even after failed syncs."""
        self.power_off()
        return self._reopen(self.platter, self.journal.after_kill())

    def _reopen(self, platter: DiskContents, journal: MemoryJournal) -> SimDisk:
        disk = SimDisk(
            self._random,
            platter=platter,
            latency=self._latency,
            capacity=self.capacity,
            observer=self._observer,
        )
        disk.journal = journal
        return disk

    # --------------------------------------------------------------------------------------------- port

    async def names(self) -> list[str]:
        await self._simulate("read", 0)
        return sorted(self.platter.names)

    async def size(self, name: str) -> int:
        await self._simulate("read", 0)
        self._check_exists(name)
        return len(self.platter.names[name].cache)

    async def read(self, name: str, offset: int, length: int) -> bytes:
        await self._simulate("read", length)
        self._check_exists(name)
        return self.platter.names[name].read(offset, length)

    async def allocate(self, name: str, size: int, *, rarely_synced: bool = False) -> None:
        await self._simulate("allocate", size)
        if name in self.platter.names:
            raise DiskError(f"{name}: File exists")
        used = sum(len(inode.cache) for inode in self.platter.names.values())
        if self.capacity is not None and used + size > self.capacity:
            raise DiskFull(f"there is no space to allocate {name}: free some; nothing is lost")
        self._apply_event(Allocated(name, size))

    async def add(self, name: str, content: bytes | Path) -> bool:
        """Create a file from bytes, or from a real file on the computer that runs the test."""
        if isinstance(content, bytes):
            await self.allocate(name, len(content))
            await self.write_and_sync(name, 0, [content])
            return True
        await self._simulate("sync", 0)
        if name in self.platter.names:
            raise DiskError(f"{name}: File exists")
        try:
            self._apply_event(Linked(name, content.read_bytes()))  # noqa: ASYNC240 - a test's own small file
        except OSError as error:
            raise DiskError(f"{content}: {error.strerror}") from error
        return True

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
            await self._simulate("names", 0)
            self._check_exists(old)
            self._apply_event(Renamed(old, new))
            self._poisoned.discard(new)
            if old in self._poisoned:
                self._poisoned.remove(old)
                self._poisoned.add(new)

    async def remove(self, name: str) -> None:
        async with self._lock:
            await self._simulate("names", 0)
            self._check_exists(name)
            self._apply_event(NameRemoved(name))
            self._poisoned.discard(name)

    async def sync_names(self) -> None:
        async with self._lock:
            await self._simulate("names", 0)
            self._apply_event(NamesSynced())

    async def close(self) -> None:
        async with self._lock:
            self._powered_off = True

    # -------------------------------------------------------------------------------------------- inside

    async def _write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        self._check_not_poisoned(name)
        content = b"".join(pieces)
        allowed = self._allowed(len(content))
        for start, end in _chunks(min(allowed, len(content)), self.write_chunk_size):
            self._apply_event(Wrote(name, offset + start, content[start:end]))
        await self._simulate("write", len(content))
        if allowed < len(content):
            raise DiskError(f"{name}: No space left on device")

    async def _sync(self, name: str) -> None:
        self._check_not_poisoned(name)
        try:
            await self._simulate("sync", 0)
        except DiskError as error:
            self._poisoned.add(name)
            if not self._powered_off:
                self._apply_event(SyncFailed(name))
            raise DiskError(
                f"{name}: the sync failed ({error}); nothing written to it counts any more"
            ) from error
        if not self.ignores_sync(name):
            self._apply_event(Synced(name))

    async def _simulate(self, operation: FaultyOperation, size: int) -> None:
        """Wait out an operation's latency, then apply the injected faults."""
        self.check_power()
        await asyncio.sleep(self._latency(operation, size))
        await self.apply_faults(operation)

    def _allowed(self, size: int) -> int:
        if self._write_limit is None:
            return size
        if self._write_limit >= size:
            self._write_limit -= size
            return size
        allowed, self._write_limit = self._write_limit, None
        return allowed

    def _apply_event(self, event: DiskEvent) -> None:
        self.platter.perform(event)
        if self._observer is None:
            self.trace.append(event)
        else:
            self._observer(event)

    def check_power(self) -> None:
        if self._powered_off:
            raise DiskError("the disk has no power")

    def _check_exists(self, name: str) -> None:
        if name not in self.platter.names:
            raise DiskError(f"{name}: No such file or directory")

    def _check_not_poisoned(self, name: str) -> None:
        self.check_power()
        self._check_exists(name)
        if name in self._poisoned:
            raise DiskError(f"{name}: rejected, because an earlier sync failed")


def _chunks(size: int, piece: int | None) -> list[tuple[int, int]]:
    step = piece or max(size, 1)
    return [(start, min(start + step, size)) for start in range(0, size, step)]
