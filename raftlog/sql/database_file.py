"""The scratch file of an `SqlMachine` or of tables, and the snapshot stream of an `SqlMachine`.

`PinnedDatabase` holds a read transaction while commands go on. `DatabaseView` streams the pinned pages, with free
pages and process-specific header fields cleared, so that all replicas produce identical bytes.
"""

import contextlib
import os
import sqlite3
import struct
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import quote

from raftlog.machine.local_failure import LocalFailure
from raftlog.util.files.fsync import write_in_steps
from raftlog.util.files.private_files import FOLDER_MODE

CHUNK_BYTES = 1 << 20
"""The size of a snapshot chunk in bytes; a multiple of every page size."""

_COPIED_PAGES = 2048
"""Pages copied in one backup step: 8 MiB."""
_STEP_PAUSE = 0.02
_UNSYNCED_BYTES = 1 << 20
"""Bytes that are written to a file before they are synced."""
_CHECKPOINT_TRIES = 10
_PAGES_LEFT = 256
"""The number of WAL pages that may be left for the next command to checkpoint."""

DISK_FAILURES = frozenset(
    (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_BUSY, sqlite3.SQLITE_READONLY,
     sqlite3.SQLITE_PROTOCOL)
)  # fmt: skip
"""SQLite result codes that indicate a disk problem rather than bad data."""
FILE_FAILURES = DISK_FAILURES | {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
"""Result codes for a failed or damaged file. SQLITE_LOCKED is not one: it is a conflict within one command."""

_PROCESS_FIELDS = ((18, b"\x01\x01"), (24, bytes(4)), (40, b"\0\0\0\1"), (92, bytes(8)))
"""(Offset, replacement) for header fields that vary by process: journal mode, counters and SQLite version."""
_FREE_PAGE, _FREELIST_PAGE = 1, 2


@contextlib.contextmanager
def scratch_file(folder: Path) -> Iterator[Path]:
    """Create an empty database file, and remove it if the block raises.

    Raises:
        LocalFailure: a disk operation failed, through no fault of the state machine.
    """
    try:
        file = new_file(folder)
        try:
            yield file
        except BaseException:
            remove_database(file)
            raise
    except (OSError, sqlite3.OperationalError) as error:
        if isinstance(error, OSError) or getattr(error, "sqlite_errorcode", 0) & 0xFF in DISK_FAILURES:
            raise LocalFailure(f"the scratch file of the database failed: {error}") from error
        raise


def is_disk_full(failure: LocalFailure) -> bool:
    """Return whether SQLite has failed for lack of disk space."""
    return getattr(failure.__cause__, "sqlite_errorcode", 0) == sqlite3.SQLITE_FULL


def keep_temporary_files_in(folder: Path, connection: sqlite3.Connection) -> None:
    """Make SQLite put this process's temporary files into `folder`, because `/tmp` may be small or full.

    SQLite falls back to `/tmp` if the folder disappears.
    """
    [current] = connection.execute("pragma temp_store_directory").fetchall() or [("",)]
    if current != (str(folder),):
        quoted = str(folder).replace("'", "''")
        connection.execute(f"pragma temp_store_directory = '{quoted}'")


def new_file(folder: Path) -> Path:
    """Create an empty file with a unique name in `folder`."""
    folder.mkdir(mode=FOLDER_MODE, exist_ok=True)  # its name invites cleanup jobs
    descriptor, name = tempfile.mkstemp(suffix=".db", dir=folder)
    os.close(descriptor)
    return Path(name)


def fill_file(file: Path, pieces: Iterable[bytes]) -> None:
    """Write chunks to a file, syncing regularly so that dirty pages do not delay later syncs of the Raft log."""
    with file.open("wb") as target:
        for piece in pieces:
            write_in_steps(target, piece, _UNSYNCED_BYTES)


def remove_database(file: Path) -> None:
    """Remove a database file with its WAL, shared memory and journal files."""
    for suffix in ("", "-wal", "-shm", "-journal"):
        with contextlib.suppress(OSError):
            Path(f"{file}{suffix}").unlink()


class Descriptor:
    """A read-only file descriptor of a scratch file, closed on garbage collection.

    Closing any descriptor of a file drops all of the process's POSIX locks on that file, including SQLite's.
    Another program that opened and closed the database would then delete the WAL. So all readers share one
    descriptor, which outlives their connections.
    """

    def __init__(self, file: Path) -> None:
        self.number: Final = os.open(file, os.O_RDONLY)

    def __del__(self) -> None:
        if hasattr(self, "number"):
            os.close(self.number)


class PinnedDatabase:
    """A connection whose read transaction holds the database at one state while writes go on.

    The WAL only grows in the meantime. `close` checkpoints the WAL in the calling thread, so that the next command
    does not have to.
    """

    def __init__(
        self, file: Path, descriptor: Descriptor | None = None, *, whole: bool = False, pooled: bool = False
    ) -> None:
        """Connect and start the read transaction.

        Args:
            whole: the WAL is fully checkpointed. The file alone then holds the state until `close`, because SQLite
                does not write to a file that is being read without its WAL.
            pooled: the connection is pooled and reused for later states, and leaves checkpoints to the commands.
        """
        self.file = file
        self.descriptor = descriptor
        """The open file, which may be unlinked before it is read."""
        self.whole = whole
        self.done = pooled
        """Whether this view no longer needs automatic checkpoints to be suspended."""
        self.connection = sqlite3.Connection(file, isolation_level=None, check_same_thread=False)
        self.connection.execute("begin")
        self.connection.execute("select count(*) from sqlite_master").fetchone()

    def close(self) -> None:
        """Close the connection and checkpoint the WAL. Idempotent."""
        self.connection.close()
        if not self.done:
            with contextlib.suppress(sqlite3.Error):  # the file may be gone
                _checkpoint_wal(self.file)
        self.done = True

    def __del__(self) -> None:
        if hasattr(self, "connection"):
            self.close()


def read_pinned(pinned: PinnedDatabase) -> Iterator[bytes]:
    """Yield a pinned database in chunks: directly from its file if fully checkpointed, otherwise from a copy."""
    if pinned.whole and pinned.descriptor is not None:
        try:
            yield from _read_file(pinned.descriptor.number)
        finally:
            pinned.close()
    else:
        yield from _read_through_copy(pinned)


def _read_file(file: int) -> Iterator[bytes]:
    """Yield the normalized chunks of the database with this file descriptor."""
    length = os.fstat(file).st_size
    free = _free_pages(lambda at, size: os.pread(file, size, at), length)
    yield from _normalize_pages(
        (os.pread(file, CHUNK_BYTES, at) for at in range(0, length, CHUNK_BYTES)), free
    )


def _read_through_copy(pinned: PinnedDatabase) -> Iterator[bytes]:
    """Back up a pinned database to a temporary file, and yield the normalized chunks of that file."""
    copy = new_file(pinned.file.parent)
    try:
        with contextlib.closing(sqlite3.Connection(copy, isolation_level=None)) as target:
            target.execute("pragma synchronous = off")
            target.execute("pragma journal_mode = off")
            pinned.connection.backup(target, pages=_COPIED_PAGES, progress=_pause_backup)
        pinned.close()
        with copy.open("rb") as source:
            yield from _read_file(source.fileno())
    finally:
        remove_database(copy)


def read_serialized(content: bytes) -> Iterator[bytes]:
    """Return the normalized chunks of a serialized in-memory database."""
    free = _free_pages(lambda at, size: content[at : at + size], len(content))
    return _normalize_pages(
        (content[at : at + CHUNK_BYTES] for at in range(0, len(content), CHUNK_BYTES)), free
    )


class DatabaseView(NamedTuple):
    """The captured state of a database: a prefix with the format and log time, and the pages."""

    prefix: bytes
    content: bytes | PinnedDatabase

    def roots(self) -> dict[str, int]:
        """Return the root page of each table and index, by name. Call this before `chunks`."""
        with contextlib.ExitStack() as stack:
            if isinstance(self.content, PinnedDatabase):
                connection = self.content.connection
            else:
                connection = stack.enter_context(contextlib.closing(sqlite3.Connection(":memory:")))
                connection.deserialize(self.content)
            rows = connection.execute("select name, rootpage from sqlite_master where rootpage > 0")
            return {"schema": 1, **dict(rows)}

    def chunks(self) -> Iterator[bytes]:
        """Yield the snapshot: the prefix, then the pages."""
        yield self.prefix
        yield from (
            read_serialized(self.content) if isinstance(self.content, bytes) else read_pinned(self.content)
        )


def _pause_backup(status: int, remaining: int, total: int) -> None:
    """Sleep between two backup steps, to leave disk bandwidth for other work."""
    time.sleep(_STEP_PAUSE)


def _checkpoint_wal(file: Path) -> None:
    """Checkpoint the WAL of a database, retrying until only a few pages remain."""
    with contextlib.closing(sqlite3.Connection(f"file:{quote(str(file))}?mode=rw", uri=True)) as connection:
        for _ in range(_CHECKPOINT_TRIES):
            _, logged, copied = connection.execute("pragma wal_checkpoint(passive)").fetchone()
            if logged - copied < _PAGES_LEFT:
                return


class FreePages(NamedTuple):
    """The free pages of a database. https://www.sqlite.org/fileformat2.html#the_freelist"""

    size: int
    """The page size in bytes."""
    kinds: bytearray
    """One byte per page, since most may be free: `_FREE_PAGE`, `_FREELIST_PAGE` (a trunk page), or 0 if in use."""


def _free_pages(read: Callable[[int, int], bytes], length: int) -> FreePages:
    """Walk the freelist of a database of `length` bytes, which `read(offset, size)` reads."""
    header = read(0, 100)
    size = 1 << 16 if header[16:18] == b"\0\1" else int.from_bytes(header[16:18])
    kinds, trunk_page = bytearray(length // size), int.from_bytes(header[32:36])
    while trunk_page:
        kinds[trunk_page - 1], start = _FREELIST_PAGE, (trunk_page - 1) * size
        trunk_page, count = struct.unpack(">II", read(start, 8))
        for (page,) in struct.iter_unpack(">I", read(start + 8, 4 * count)):
            kinds[page - 1] = _FREE_PAGE
    return FreePages(size, kinds)


def _normalize_pages(chunks: Iterable[bytes], free: FreePages) -> Iterator[bytes]:
    """Yield the chunks with free pages zeroed and process-specific header fields reset.

    A rolled-back command leaves its data in free pages, so those pages differ between replicas.
    """
    first = 0
    for chunk in chunks:
        kinds = free.kinds[first : first + len(chunk) // free.size]
        if first and not any(kinds):
            yield chunk
        else:
            changed = bytearray(chunk)
            for start, kind in zip(range(0, len(chunk), free.size), kinds, strict=True):
                if kind:
                    _clear_free_page(changed, start, start + free.size, kind)
            if first == 0:
                for at, value in _PROCESS_FIELDS:
                    changed[at : at + len(value)] = value
            yield bytes(changed)
        first += len(kinds)


def _clear_free_page(chunk: bytearray, start: int, end: int, kind: int) -> None:
    """Zero a free page, except for the page list of a freelist trunk page."""
    if kind == _FREELIST_PAGE:
        start += 8 + 4 * int.from_bytes(chunk[start + 4 : start + 8])
    chunk[start:end] = bytes(end - start)
