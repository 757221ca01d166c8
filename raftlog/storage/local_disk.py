"""`LocalDisk`: the `Disk` port on the local file system, with a lock file for exclusive access.

Nodes and the commands for stopped nodes open their data directories with it.
"""

import asyncio
import errno
import fcntl
import hashlib
import io
import os
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from threading import Event, Thread
from typing import Any, BinaryIO, Final, TypeVar

from raftlog.storage.disk import DiskError, DiskFull, NoMoreFiles
from raftlog.storage.errors import StorageRefused
from raftlog.storage.journal import LocalJournal
from raftlog.util.files.fsync import sync_contents, sync_file, sync_path
from raftlog.util.files.private_files import FILE_MODE, FOLDER_MODE, make_private, private_opener
from raftlog.util.files.stray_files import is_stray

IDENTITY: Final = "identity"
LOCK: Final = "lock"
RESULTS: Final = "results"

_MAX_OPEN_FILES = 8
_MAX_PIECES = 512
_ZEROS = bytes(1 << 20)
_NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
_NO_FILES = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
_RETRY_SECONDS = 0.05
_SHORTAGE_SECONDS = 5.0

T = TypeVar("T")


class LocalDisk:
    """A `Disk` backed by a directory of the local file system.

    Three threads do the work. One writes, syncs, renames and removes, in order. One reads. One allocates, so that
    zeroing the next segment never delays a write. Each thread keeps its 8 most recently used files open.

    When file descriptors run out, creating a file fails as on a full disk. Operations on existing files wait
    instead, because an error there would stop the node.
    """

    def __init__(self, directory: Path, *, read_only: bool = False, without_lock: bool = False) -> None:
        """Lock the directory, creating it if it is missing.

        Args:
            directory: the data directory.
            read_only: create and change nothing, not even the directory. For inspecting a stopped node.
            without_lock: do not lock. For a child process to which the lock's owner has assigned files to write.

        Raises:
            StorageRefused: another process has locked the directory, or the directory is inaccessible.
        """
        self.directory = directory
        self._read_only = read_only
        self._lock = None if without_lock else _lock(directory, read_only=read_only)
        self._opener = _FileOpener()
        self._writer = _DiskThread("disk-write", directory, self._opener)
        self._reader = _DiskThread("disk-read", directory, self._opener)
        self._allocator = _DiskThread("disk-allocate", directory, self._opener)
        self.journal = LocalJournal(directory / RESULTS, self._allocator.run)
        self._poisoned: dict[str, str] = {}
        self._failed_syncs: set[Path] = set()
        """Files outside the directory whose sync failed. `add` copies them instead of linking them."""
        self._closed = False

    @property
    def short_of_files(self) -> bool:
        """Whether an operation has had to wait for a free file descriptor in the last few seconds."""
        waited_at = self._opener.waited_at
        return waited_at is not None and time.monotonic() - waited_at < _SHORTAGE_SECONDS

    async def names(self) -> list[str]:
        return await self._reader.run(self._names)

    async def size(self, name: str) -> int:
        return await self._reader.run(
            lambda: _with_disk_errors(name, lambda: os.stat(self.directory / name).st_size)
        )

    async def read(self, name: str, offset: int, length: int) -> bytes:
        return await self._reader.run(
            lambda: _with_disk_errors(name, lambda: self._read(name, offset, length))
        )

    async def allocate(self, name: str, size: int, *, rarely_synced: bool = False) -> None:
        self._check_writable()
        await self._allocator.run(lambda: self._allocate(name, size, fill=not rarely_synced))

    async def add(self, name: str, content: bytes | Path) -> bool:
        self._check_writable()
        return await self._allocator.run(lambda: self._add(name, content))

    def path(self, name: str) -> Path | None:
        return self.directory / name

    async def checksum(self, name: str) -> bytes:
        return await self._reader.run(lambda: _with_disk_errors(name, lambda: self._checksum(name)))

    async def write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        self._check_writable()
        await self._writer.run(lambda: _with_disk_errors(name, lambda: self._write(name, offset, pieces)))

    async def sync(self, name: str) -> None:
        self._check_writable()
        await self._writer.run(lambda: self._sync(name))

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        self._check_writable()
        await self._writer.run(partial(self._write_and_sync, name, offset, pieces))

    async def rename(self, old: str, new: str) -> None:
        self._check_writable()
        await self._writer.run(lambda: self._rename(old, new))
        await self._reader.run(lambda: self._reader.close_files(old, new))

    async def remove(self, name: str) -> None:
        self._check_writable()
        await self._writer.run(lambda: self._remove(name))
        await self._reader.run(lambda: self._reader.close_files(name))

    async def sync_names(self) -> None:
        self._check_writable()
        await self._writer.run(lambda: _with_disk_errors(str(self.directory), self._sync_names))

    async def close(self) -> None:
        """Finish the submitted calls, stop the threads and unlock the directory."""
        if self._closed:
            return
        self._closed = True
        self._opener.closing.set()
        for thread in (self._allocator, self._writer, self._reader):
            await thread.close()
        self.journal.close()
        if self._lock is not None:
            os.close(self._lock)

    # ------------------------------------------------------------------------------- on the threads

    def _names(self) -> list[str]:
        with self._opener.wait_for(lambda: os.scandir(self.directory)) as entries:
            return sorted(
                file.name
                for file in entries
                if file.name != LOCK and not is_stray(file.name) and file.is_file()
            )

    def _sync_names(self) -> None:
        descriptor = self._opener.wait_for(lambda: os.open(self.directory, os.O_RDONLY | os.O_CLOEXEC))
        try:
            sync_file(descriptor)
        finally:
            os.close(descriptor)

    def _read(self, name: str, offset: int, length: int) -> bytes:
        descriptor = self._reader.descriptor(name, os.O_RDONLY)
        parts = []
        while length > 0 and (part := os.pread(descriptor, length, offset)):
            parts.append(part)
            offset += len(part)
            length -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)

    def _allocate(self, name: str, size: int, *, fill: bool) -> None:
        path = self.directory / name
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE)
        except OSError as error:
            raise _disk_error(error, "create", name) from error
        try:
            _reserve(descriptor, size, fill=fill)
        except OSError as error:
            os.unlink(path)
            raise _disk_error(error, "allocate", name) from error
        finally:
            os.close(descriptor)

    def _add(self, name: str, content: bytes | Path) -> bool:
        if isinstance(content, bytes):
            self._create(name, io.BytesIO(content))
            return True
        if self._link(content, name):
            return True
        with _with_disk_errors(name, lambda: content.open("rb")) as source:
            self._create(name, source)
        return False

    def _link(self, file: Path, name: str) -> bool:
        if file in self._failed_syncs:
            return False
        try:
            _with_disk_errors(str(file), lambda: sync_path(file))
        except DiskError:
            self._failed_syncs.add(file)
            raise
        try:
            os.link(file, self.directory / name)
        except FileExistsError as error:
            raise _disk_error(error, "link", name) from error
        except OSError:  # a different file system, no support for hard links, or too many links
            return False
        make_private(self.directory / name)
        return True

    def _create(self, name: str, source: BinaryIO) -> None:
        path = self.directory / name
        try:
            with open(path, "xb", buffering=0, opener=private_opener) as file:
                offset = 0
                while piece := source.read(len(_ZEROS)):
                    offset = _write_all(file.fileno(), [piece], offset)
                    sync_contents(file.fileno())  # in small steps, as in `_reserve`
                sync_file(file.fileno())
        except OSError as error:
            if not isinstance(error, FileExistsError):
                path.unlink(missing_ok=True)
            raise _disk_error(error, "create", name) from error

    def _checksum(self, name: str) -> bytes:
        with self._opener.wait_for(lambda: (self.directory / name).open("rb")) as file:
            return hashlib.file_digest(file, "sha256").digest()

    def _write(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        self._check_not_poisoned(name)
        descriptor = self._writer.descriptor(name, os.O_RDWR)
        for start in range(0, len(pieces), _MAX_PIECES):
            offset = _write_all(descriptor, pieces[start : start + _MAX_PIECES], offset)

    def _write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        _with_disk_errors(name, partial(self._write, name, offset, pieces))
        self._sync(name)

    def _sync(self, name: str) -> None:
        self._check_not_poisoned(name)
        try:
            sync_contents(self._writer.descriptor(name, os.O_RDWR))
        except OSError as error:
            self._poisoned[name] = str(error)
            raise DiskError(
                f"{name}: the sync failed ({error}); nothing written to it counts any more"
            ) from error

    def _rename(self, old: str, new: str) -> None:
        _with_disk_errors(old, lambda: os.rename(self.directory / old, self.directory / new))
        self._writer.close_files(old, new)
        self._poisoned.pop(new, None)
        if (reason := self._poisoned.pop(old, None)) is not None:
            self._poisoned[new] = reason

    def _remove(self, name: str) -> None:
        _with_disk_errors(name, lambda: os.unlink(self.directory / name))
        self._writer.close_files(name)
        self._poisoned.pop(name, None)

    def _check_not_poisoned(self, name: str) -> None:
        if (reason := self._poisoned.get(name)) is not None:
            raise DiskError(f"{name}: rejected, because an earlier sync failed ({reason})")

    def _check_writable(self) -> None:
        assert not self._read_only, f"{self.directory} was opened for reading only"


class _FileOpener:
    """Opens existing files, retrying while file descriptors are exhausted, until the disk is closed."""

    def __init__(self) -> None:
        self.closing = Event()
        self.waited_at: float | None = None
        """The monotonic time of the last wait for a file descriptor."""

    def wait_for(self, call: Callable[[], T]) -> T:
        """Run a call that opens a file, and retry it for as long as no file descriptor is free."""
        while True:
            try:
                return call()
            except OSError as error:
                if error.errno not in _NO_FILES:
                    raise
                self.waited_at = time.monotonic()
                if self.closing.wait(_RETRY_SECONDS):
                    raise


class _DiskThread:
    """A worker thread with its cache of open files. Only `run` and `close` may be called from the event loop.

    An executor is not used because its futures and callbacks cost twice as much on every write to the log.
    """

    def __init__(self, name: str, directory: Path, opener: _FileOpener) -> None:
        self._directory = str(directory)
        self._opener = opener
        self._calls: SimpleQueue[tuple[Callable[[], Any], asyncio.Future[Any]] | None] = SimpleQueue()
        self._is_started = False
        self._thread = Thread(target=self._work, name=name, daemon=True)
        self._open: OrderedDict[str, int] = OrderedDict()
        self._closed = False

    async def run(self, call: Callable[[], T]) -> T:
        """Run a call on the thread, after all calls submitted earlier, and return its result."""
        if self._closed:
            raise RuntimeError("the disk is closed")
        while not self._is_started:
            try:
                self._thread.start()
                self._is_started = True
            except RuntimeError:  # the process is temporarily out of threads
                await asyncio.sleep(_RETRY_SECONDS)
        answer: asyncio.Future[T] = asyncio.get_running_loop().create_future()
        self._calls.put((call, answer))
        return await answer

    def _work(self) -> None:
        for call, answer in iter(self._calls.get, None):
            try:
                outcome = answer.set_result, call()
            except BaseException as error:  # noqa: BLE001 - it belongs to the caller
                outcome = answer.set_exception, error
            try:
                answer.get_loop().call_soon_threadsafe(_complete, answer, *outcome)
            except RuntimeError:  # the loop was closed
                continue

    def descriptor(self, name: str, flags: int) -> int:
        """Return a cached file descriptor, opening the file and evicting the least recently used one if needed."""
        if (descriptor := self._open.get(name)) is not None:
            self._open.move_to_end(name)
            return descriptor
        if len(self._open) >= _MAX_OPEN_FILES:
            os.close(self._open.popitem(last=False)[1])
        path = os.path.join(self._directory, name)

        def open_it() -> int:
            try:
                return os.open(path, flags | os.O_CLOEXEC)
            except OSError as error:
                if error.errno in _NO_FILES:
                    self.close_files(*self._open)
                raise

        descriptor = self._open[name] = self._opener.wait_for(open_it)
        return descriptor

    def close_files(self, *names: str) -> None:
        """Close the cached descriptors of the named files, for example after a rename or removal."""
        for name in names:
            if (descriptor := self._open.pop(name, None)) is not None:
                os.close(descriptor)

    async def close(self) -> None:
        """Finish the submitted calls, close the files and stop the thread."""
        await self.run(lambda: self.close_files(*self._open))
        self._closed = True
        self._calls.put(None)


def _complete(answer: asyncio.Future[Any], set_outcome: Callable[[Any], None], outcome: object) -> None:
    if not answer.cancelled():
        set_outcome(outcome)


def _lock(directory: Path, *, read_only: bool) -> int | None:
    """Lock the directory and return the lock file's descriptor. The kernel releases the lock when the process exits.

    Returns None for a read-only directory without a lock file.
    """
    path = directory / LOCK
    try:
        if not read_only:
            make_directory(directory)
        elif not directory.is_dir():
            raise StorageRefused(f"there is no directory {directory}")
        elif not path.exists():
            return None
        descriptor = os.open(
            path, (os.O_RDONLY if read_only else os.O_RDWR | os.O_CREAT) | os.O_CLOEXEC, FILE_MODE
        )
    except OSError as error:
        raise StorageRefused(f"the directory {directory} cannot be used: {error.strerror}") from error
    try:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if read_only else fcntl.LOCK_EX) | fcntl.LOCK_NB)
    except OSError as error:
        owner = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip() or "unknown"
        os.close(descriptor)
        message = (
            f"the directory {directory} is in use by process {owner}: stop it, or name another directory"
        )
        raise StorageRefused(message) from error
    if not read_only:
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
        # Stored or copied files may be readable by all. A directory that was named by mistake must not change.
        if (directory / IDENTITY).exists():
            make_private(directory)
    return descriptor


def is_locked(directory: Path) -> bool:
    """Return whether a node runs in the directory."""
    try:
        descriptor = _lock(directory, read_only=True)
    except StorageRefused as refusal:
        return isinstance(refusal.__cause__, BlockingIOError)
    if descriptor is not None:
        os.close(descriptor)
    return False


def locking_process(directory: Path) -> int | None:
    """Return the id of the process that last locked the directory, or None if it is unknown."""
    try:
        return int((directory / LOCK).read_bytes())
    except OSError, ValueError:
        return None


def make_directory(directory: Path) -> None:
    """Create a private directory and its parents durably, so that a crash cannot lose the files synced in it."""
    missing = [path for path in (directory, *directory.parents) if not path.exists()]
    directory.mkdir(FOLDER_MODE, parents=True, exist_ok=True)
    for created in missing:
        sync_directory(created.parent)


def _reserve(descriptor: int, size: int, *, fill: bool) -> None:
    """Reserve a file's blocks and, with `fill`, write zeros to them.

    Blocks that were written once are the cheapest to sync later, because there are no extents to convert.
    """
    if size and hasattr(os, "posix_fallocate"):  # macOS has none: the zeros reserve the blocks there
        os.posix_fallocate(descriptor, 0, size)
    else:
        fill = True
    offset = 0
    while fill and offset < size:
        offset += os.pwrite(descriptor, memoryview(_ZEROS)[: size - offset], offset)
        sync_contents(descriptor)  # in small steps: one large flush would hold up the syncs of the log
    sync_file(descriptor)


def _write_all(descriptor: int, pieces: Sequence[bytes], offset: int) -> int:
    """Write all pieces at `offset`, looping over short writes, and return the offset after them."""
    end = offset + sum(map(len, pieces))
    while offset < end:
        written = os.pwritev(descriptor, pieces, offset)
        if written == 0:
            raise OSError(errno.ENOSPC, "the device took no more bytes")
        offset += written
        if offset < end:
            pieces = [b"".join(pieces)[written:]]
    return end


sync_directory = sync_path


def _with_disk_errors[T](name: str, call: Callable[[], T]) -> T:
    """Run a call, and convert an OSError into a DiskError that names the file."""
    try:
        return call()
    except OSError as error:
        raise DiskError(f"{name}: {error.strerror or error}") from error


def _disk_error(error: OSError, action: str, name: str) -> DiskError:
    if error.errno in _NO_SPACE:
        return DiskFull(f"there is no space to {action} {name}: free some; nothing is lost")
    if error.errno in _NO_FILES:
        return NoMoreFiles(f"{error.strerror} to {action} {name} (`ulimit -n`); nothing is lost")
    return DiskError(f"{name}: {error.strerror or error}")
