"""`AppendBuffer`, the append-only byte storage of a segment, in fixed-size files or in memory.

A file that will not change again is shared with snapshots instead of being copied. A file is deleted when neither
its buffer nor a snapshot in progress refers to it.
"""

import itertools
import os
import threading
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from pathlib import Path
from queue import SimpleQueue

from raftlog import SharedFile
from raftlog.extend import LocalFailure

FILE_BYTES = 8 << 20
"""The size of a full file. Files are split by position alone, so they are identical on all nodes."""
_CHUNK_BYTES = 1 << 20
_numbers = itertools.count()


class RecordFolder:
    """The directory for a state machine's record files. Several state machines may share the directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._removals = _removal_queue()
        self.removed_bytes = 0
        """The total size in bytes of the files deleted so far."""
        self.removal_error = ""
        """Why the last leftover file could not be deleted, or an empty string."""

    def new_path(self) -> Path:
        """Return an unused file path in the directory."""
        return self._path / f"{next(_numbers)}.records"

    def remove(self, file: Path) -> None:
        """Delete a file in the background, because deleting can take a second on a busy disk.

        An error sets `removal_error`. The leftover file is deleted later together with the directory.
        """
        self._removals.put(partial(self._remove, file))

    def _remove(self, file: Path) -> None:
        try:
            self.removed_bytes += file.stat().st_size
            file.unlink()
        except FileNotFoundError:
            pass
        except OSError as error:
            self.removal_error = str(error)


class AppendBuffer:
    """An append-only sequence of bytes. Other threads can read up to a `size` noted earlier while appends continue.

    Invariant: every file except the last has `FILE_BYTES` bytes, and only the last file is written.
    """

    def __init__(self, folder: RecordFolder | None) -> None:
        """Create an empty buffer, which lives in memory if `folder` is None."""
        self.size = 0
        self._folder = folder
        self._memory = bytearray()
        self._files: list[_File] = []

    def append(self, parts: Sequence[bytes | memoryview]) -> None:
        """Append the concatenation of `parts`. Passing separate parts saves a copy.

        Raises:
            LocalFailure: a file could not be created or written.
        """
        size, room = sum(map(len, parts)), -self.size % FILE_BYTES
        if room and self._files and self._files[-1].shared is not None:
            self._replace_shared_file()
        if self._folder is None:
            self._memory += b"".join(parts)
        elif size <= room:
            self._files[-1].write(parts, self.size % FILE_BYTES)
        else:
            # Fill up the last file, then spread the rest over new files.
            data = b"".join(parts)
            if room:
                self._files[-1].write([data[:room]], self.size % FILE_BYTES)
            for at in range(room, size, FILE_BYTES):
                self._files.append(_File(self._folder))
                self._files[-1].write([data[at : at + FILE_BYTES]], 0)
        self.size += size

    def _replace_shared_file(self) -> None:
        """Replace the last file with a private copy, because a snapshot shares the file and it must not change."""
        assert self._folder is not None, "an in-memory buffer has no files to share"
        last, copy = self._files[-1], _File(self._folder)
        copy.write([last.read(0, self.size % FILE_BYTES, nonblocking=False)], 0)
        self._files[-1] = copy

    def with_head(self, head: bytes, end: int) -> AppendBuffer:
        """Return a buffer that has `head` in place of the bytes before `end`. Do not append to this buffer afterwards.

        `end - len(head)` must be the start of a file, so that the later files can be reused without a copy.

        Raises:
            LocalFailure: a file could not be created or written.
        """
        assert file_start(end - len(head)) == end - len(head), "the head must begin where a file begins"
        copied = self.size if self._folder is None else end + -end % FILE_BYTES
        buffer = AppendBuffer(self._folder)
        buffer.append([head, self.read(end, copied - end)])
        buffer._files += self._files[copied // FILE_BYTES :]
        buffer.size = len(head) + self.size - end
        return buffer

    def read(self, at: int, max_bytes: int, *, nonblocking: bool = False) -> bytes:
        """Return up to `max_bytes` bytes from position `at`.

        Raises:
            BlockingIOError: `nonblocking` is set, and the data is not in the page cache.
        """
        max_bytes = min(max_bytes, self.size - at)
        if self._folder is None:
            return bytes(self._memory[at : at + max_bytes])
        pieces = []
        while max_bytes > 0:
            number, start = divmod(at, FILE_BYTES)
            piece = self._files[number].read(
                start, min(max_bytes, FILE_BYTES - start), nonblocking=nonblocking
            )
            pieces.append(piece)
            at += len(piece)
            max_bytes -= len(piece)
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def pieces(self, start: int, end: int) -> Iterator[bytes]:
        """Yield the bytes from `start` to `end` in chunks. Safe to call from another thread."""
        for at in range(start, end, _CHUNK_BYTES):
            yield self.read(at, min(_CHUNK_BYTES, end - at))

    def shared(self, size: int, *, complete: bool) -> Iterator[bytes | SharedFile]:
        """Yield the first `size` bytes for a snapshot: full files as `SharedFile`, and the rest in chunks.

        `complete` promises that nothing more will be appended, so the last file is shared too. Safe to call from
        another thread.
        """
        end = size if complete else size - size % FILE_BYTES
        for at in range(0, end, FILE_BYTES):
            length = min(FILE_BYTES, end - at)
            if self._folder is None:
                yield SharedFile(self.read(at, length), length)
            else:
                yield self._files[at // FILE_BYTES].share(length)
        yield from self.pieces(end, size)

    def restore(self, pieces: Iterable[bytes | SharedFile]) -> None:
        """Fill an empty buffer with the output of `shared`.

        Raises:
            LocalFailure: a file could not be created or written.
        """
        for piece in pieces:
            if isinstance(piece, bytes):
                self.append([piece])
            elif self._folder is None:
                self.append(list(piece.pieces()))
            else:
                self._files.append(_File(self._folder, piece))
                self.size += len(piece)


def file_start(position: int) -> int:
    """Return the position in a buffer at which the file that contains `position` begins."""
    return position - position % FILE_BYTES


@cache
def _removal_queue() -> SimpleQueue[Callable[[], None]]:
    """Return the queue of the thread that deletes files. The first call starts the thread."""
    waiting: SimpleQueue[Callable[[], None]] = SimpleQueue()

    def work() -> None:
        while True:
            waiting.get()()

    threading.Thread(target=work, name="removing records", daemon=True).start()
    return waiting


class _FileName:
    """A file path whose file is deleted when this object is garbage collected."""

    def __init__(self, folder: RecordFolder) -> None:
        self.path = folder.new_path()
        weakref.finalize(self, folder.remove, self.path)


class _File:
    """One file of a buffer. The file exists as long as the buffer or a snapshot in progress refers to it."""

    def __init__(self, folder: RecordFolder, content: SharedFile | None = None) -> None:
        """Create an empty file in `folder`, or place a snapshot's file `content` there.

        Raises:
            LocalFailure: the file could not be created.
        """
        self._name = _FileName(folder)
        self._path = self._name.path
        self.shared: SharedFile | None = None
        """The handle that snapshots hold, or None. A shared file is never written again."""
        try:
            if content is None:
                os.close(os.open(self._path, os.O_CREAT | os.O_EXCL, 0o600))
            else:
                content.place(self._path)
                self.share(len(content), content.checksum)
        except OSError as error:
            raise LocalFailure(f"{self._path} cannot be created: {error}") from error

    def share(self, length: int, checksum: bytes | None = None) -> SharedFile:
        """Freeze the file and return a handle for snapshots."""
        if self.shared is None:
            self.shared = SharedFile(self._path, length, checksum, owner=self._name)
        return self.shared

    def write(self, parts: Sequence[bytes | memoryview], at: int) -> None:
        assert self.shared is None, f"{self._path} is shared with snapshots and must not change"
        try:
            file = os.open(self._path, os.O_WRONLY)
            try:
                size = sum(map(len, parts))
                written = os.pwritev(file, parts, at)
                while written < size:  # a short write: write the rest, which may then raise the real error
                    written += os.pwrite(file, b"".join(parts)[written:], at + written)
            finally:
                os.close(file)
        except OSError as error:
            raise LocalFailure(f"{self._path} cannot be written: {error}") from error

    def read(self, at: int, size: int, *, nonblocking: bool) -> bytes:
        file = os.open(self._path, os.O_RDONLY)
        try:
            data = _read_cached(file, at, size) if nonblocking else b""
            while len(data) < size:
                more = os.pread(file, size - len(data), at + len(data))
                if not more:
                    raise OSError(f"{self._path} is shorter than it was written")
                data += more
            return data
        finally:
            os.close(file)


def _read_cached(file: int, at: int, size: int) -> bytes:
    """Read from the page cache without blocking. Return b"" if the platform or file system does not support that.

    Raises:
        BlockingIOError: part of the range is not cached.
    """
    buffer = bytearray(size)
    try:
        bytes_read = os.preadv(file, [buffer], at, os.RWF_NOWAIT)
    except BlockingIOError:
        raise
    except OSError, AttributeError:
        return b""
    if bytes_read < size:
        raise BlockingIOError(f"only {bytes_read} of {size} bytes are in memory")
    return bytes(buffer)
