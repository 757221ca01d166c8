"""`RecordFile`: a file to which a table appends records, and which snapshots share once it is sealed.

A start trusts only snapshots and the log, so a file needs no recovery. Only the files that were read last stay open.
A file that does not fit on the disk, or cannot be opened now, waits in memory (`raftlog.machine.saving.scratch_space`).
"""

import errno
import hashlib
import os
import threading
import weakref
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from io import FileIO
from itertools import count
from pathlib import Path
from typing import Final

from xxhash import xxh3_64, xxh3_64_intdigest

from raftlog.machine.local_failure import LocalFailure, Shortage
from raftlog.machine.saving import scratch_space
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.util.files import free_space
from raftlog.util.files.fsync import sync_path
from raftlog.util.files.private_files import FOLDER_MODE
from raftlog.util.process.resource_errors import is_passing_shortage

SUFFIX: Final = ".rows"
_MIN_SYNCED_BYTES: Final = 64 << 10
"""A smaller file is left for its snapshot to sync."""
_NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT)
MAX_READERS = 32
"""The number of files that a process keeps open for reading. Opening a file costs several times as much as a read."""
_numbers = count()
_with_readers: Final = deque[weakref.ref["RecordFile"]]()


class TableFiles:
    """What the tables of one instance have in common. Invariant: after a failure, nothing more is read or written."""

    def __init__(self, folder: Path | None = None) -> None:
        self.folder = folder
        """Where new files are created; None to keep them in memory."""
        self.failure = ""
        """Why the files can no longer be trusted, so that the state must be rebuilt; empty if they are sound."""
        self.written = 0
        """The bytes of all records that were written so far."""
        self.in_query = False
        """Whether the running call is a query, which may fail alone."""
        self.shortage = ""
        """Why the running query could not read a file that is sound."""

    def fail(self, problem: object) -> LocalFailure:
        """Mark the files as unusable, and return the exception to raise."""
        self.failure = self.failure or f"a file of the tables failed: {problem}"
        return LocalFailure(self.failure)

    def fail_read(self, error: Exception) -> LocalFailure:
        """Return the exception for a failed read, and mark the files as unusable unless the cause is a shortage."""
        if isinstance(error, OSError) and is_passing_shortage(error):
            return Shortage.of(error)
        return self.fail(error)


class _Reader(FileIO):
    """A file that is closed with its last reference, so that no thread can close it during the read of another."""

    def __del__(self) -> None:
        self.close()


_readers: Final = weakref.WeakSet[_Reader]()


def _close_readers() -> None:
    """Let a forked child open its own files, because it may replace the descriptors that it has inherited."""
    for reader in list(_readers):
        reader.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_readers)


class RecordFile:
    """Bytes that grow until they are sealed. Any thread may use the methods, which raise OSError.

    The file is removed with the last reference to this object.
    """

    def __init__(self, folder: Path | None) -> None:
        self.size = 0
        self.path = ""
        """Empty while the content is in memory."""
        self._folder = folder
        self._memory: bytes | bytearray = bytearray()
        self._reader: _Reader | None = None
        self._source: SharedFile | None = None
        """The file of a snapshot, if this object only reads that in place."""
        self._written = xxh3_64()
        self._checksum: bytes | None = None
        self._is_sealed = self._has_overflowed = False
        self._lock = threading.Lock()

    @classmethod
    def begin(cls, folder: Path | None, data: bytes) -> RecordFile:
        """Return a new file that starts with `data`, and that overflows if it cannot be written now."""
        try:
            (file := cls(folder)).append(data)
        except OSError as error:
            if (
                folder is None
                or not _may_succeed_later(error)
                or not scratch_space.may_overflow(folder, len(data))
            ):
                raise
            file = cls(folder)
            file._has_overflowed = True
            file.append(data)
            scratch_space.begin_overflow(file, folder)
        return file

    @classmethod
    def of(cls, shared: SharedFile) -> RecordFile:
        """Return a sealed file that reads a snapshot's file in place."""
        file = cls(None)
        file.size, file._checksum, file._source, file._is_sealed = len(shared), shared.checksum, shared, True
        if shared.path is None:
            file._memory = b"".join(shared.pieces())
        else:
            file.path = str(shared.path)
        return file

    @property
    def is_linked(self) -> bool:
        """Whether a snapshot has a hard link to the file, so that removing the file frees no space."""
        return self._checksum is not None and bool(self.path) and os.stat(self.path).st_nlink > 1

    def read(self, offset: int, length: int) -> bytes:
        memory = self._memory  # first, because another thread may store the file meanwhile
        if not self.path:
            return bytes(memory[offset : offset + length])
        if (reader := self._reader) is None or reader.closed:
            reader = self._open_reader()
        return os.pread(reader.fileno(), length, offset)

    def _open_reader(self) -> _Reader:
        """Open the file, and keep it open until `MAX_READERS` others have been opened."""
        with suppress(IndexError):  # another thread may be faster
            while len(_with_readers) >= MAX_READERS:
                if (oldest := _with_readers.popleft()()) is not None:
                    oldest._reader = None
        _readers.add(reader := _Reader(self.path))
        _with_readers.append(weakref.ref(self))
        self._reader = reader
        return reader

    def append(self, data: bytes) -> int | None:
        """Add data and return its offset, or return None if the file is sealed. A failure leaves the file unchanged."""
        with self._lock:
            if self._is_sealed:
                return None
            if self._folder is None or self._has_overflowed:
                self._memory += data
            else:
                self._write(data)
            self._written.update(data)
            self.size += len(data)
            return self.size - len(data)

    def append_if_possible(self, data: bytes) -> int | None:
        """Add data like `append`, but also return None if the data cannot be written now."""
        if self._has_overflowed and not scratch_space.may_overflow(self._folder, len(data)):
            return None
        try:
            return self.append(data)
        except OSError as error:
            if not _may_succeed_later(error):
                raise
            return None

    def _write(self, data: bytes) -> None:
        if not self.path:
            self._create(lambda path: path.touch(mode=0o600, exist_ok=False))
        try:
            with open(self.path, "r+b") as file:
                file.seek(self.size)
                file.write(data)
        except OSError:
            # A snapshot may yet link the file, and would be damaged by the part that was written.
            with suppress(OSError):  # `share` then rejects the file
                os.truncate(self.path, self.size)
            raise

    def store(self) -> None:
        """Write a file that has overflowed, if the disk has space by now. Raises nothing."""
        with self._lock, suppress(OSError):
            if self._has_overflowed and self._folder and free_space.free_bytes(self._folder) >= self.size:
                self._create(SharedFile(bytes(self._memory), self.size, self._checksum).place)
                self._memory, self._has_overflowed = b"", False
                scratch_space.end_overflow(self)

    def sync(self) -> None:
        """Write the file's dirty pages now, which would otherwise delay the log or a snapshot."""
        if self.path and self.size >= _MIN_SYNCED_BYTES:
            sync_path(Path(self.path))

    def in_folder(self, folder: Path | None) -> RecordFile:
        """Seal the file, and return one with its content that lasts as long as `folder`: itself, a link or a copy."""
        content = self.seal()
        if self._source is None and self._folder == folder:
            return self
        file = RecordFile(folder)
        file.size, file._written, file._checksum, file._is_sealed = (
            self.size,
            self._written,
            self._checksum,
            True,
        )
        if folder is None:
            file._memory = b"".join(content.pieces())
        else:
            file._create(content.place)
        return file

    def share(self) -> SharedFile:
        """Seal the file, and return it for a snapshot. The first call reads, verifies and syncs the whole file."""
        self.seal()
        self.store()
        if self._checksum is None:
            # At once, since a busy node returns the GIL only after milliseconds. One more byte reveals a longer file.
            self._reader = None  # a snapshot links whatever has the path by now
            content = self.read(0, self.size + 1)
            if xxh3_64_intdigest(content) != self._written.intdigest():
                raise OSError("it is damaged")
            self.sync()
            self._checksum = hashlib.sha256(content).digest()
        return self.seal()

    def seal(self) -> SharedFile:
        """Let the file grow no more, and return its content without verifying it."""
        with self._lock:
            self._is_sealed, self._memory = True, bytes(self._memory)
            return SharedFile(
                Path(self.path) if self.path else self._memory, self.size, self._checksum, owner=self
            )

    def _create(self, make: Callable[[Path], None]) -> None:
        """Let `make` create the file under an unused name."""
        assert self._folder is not None, "a file in memory has no name"
        self._folder.mkdir(mode=FOLDER_MODE, exist_ok=True)  # its name invites cleanup jobs
        while not self.path:
            path = self._folder / f"{next(_numbers)}{SUFFIX}"
            with suppress(FileExistsError):
                make(path)
                self.path = os.path.abspath(path)
        weakref.finalize(self, _remove, self.path, os.getpid())


def _may_succeed_later(error: OSError) -> bool:
    return error.errno in _NO_SPACE or is_passing_shortage(error)


def _remove(path: str, creator: int) -> None:
    if os.getpid() == creator:  # and not a fork
        with suppress(OSError):
            os.unlink(path)
