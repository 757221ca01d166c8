"""`RowFile`: the scratch database with the records of one instance's tables. Only this module knows of SQLite.

The file is opened when the first record is written, so small tables need no descriptor. It has a WAL only while a
snapshot reads an earlier state: a start never trusts the file, and a WAL would triple the writes.

The checksums stay in memory, 8 bytes for each record. One in the file could not reveal a write that the disk has lost.
"""

import sqlite3
import threading
import weakref
from array import array
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from xxhash import xxh3_64_intdigest

from raftlog.machine.local_failure import LIBRARY_REMEDY, LocalFailure
from raftlog.machine.saving.database_file import FILE_FAILURES, PinnedDatabase, remove_database, scratch_file

_CACHE_BYTES: Final = 16 << 20
"""The page caches of all files of a process together."""
_MIN_CACHE_BYTES: Final = 64 << 10
_READ_RECORDS: Final = 64
_WRITTEN_RECORDS: Final = 16
_READ_BYTES: Final = 1 << 20
_SETTINGS: Final = (
    "page_size = 4096", "journal_mode = off", "synchronous = off", "wal_autocheckpoint = 0", "secure_delete = on",
    "mmap_size = 0",
)  # fmt: skip
_SCHEMA: Final = "create table records (id integer primary key, owner, start, body, unique (owner, start))"
_FIND: Final = "select id, body from records where owner = ? and start {} ? order by start desc limit 1"
_FIND_AT, _FIND_BEFORE = _FIND.format("<="), _FIND.format("<")
_UPSERT: Final = "insert into records values {} on conflict (id) do update set body = excluded.body"
_REPLACE: Final = "insert or replace into records values {}"
_UPSERT_RELEASE: Final = (3, 26)
"""Earlier releases of SQLite lack the upsert, which spares the index, or check the unique key first."""
_LIST: Final = (
    "select group_concat(id || ' ' || size) from (select id, length(body) as size from records "
    f"where owner = ? and start >= ? order by start limit {_READ_RECORDS})"
)
_FAILURES: Final = (sqlite3.Error, OSError, UnicodeDecodeError)

_open_files: "weakref.WeakSet[RowFile]" = weakref.WeakSet()


class RowFile:
    """Records by the number of their table and their start key. The methods are thread-safe, and raise LocalFailure.

    Invariant: after a failure, nothing more is read or written.
    """

    def __init__(self) -> None:
        self.failure: str = ""
        """Why the file can no longer be trusted, so that the state must be rebuilt; empty if it is sound."""
        self.lock = threading.RLock()
        self.path: Path | None = None
        self.cache_bytes = _CACHE_BYTES
        """This file's share of the process's cache."""
        self._folder: Path | None = None
        self._connection: sqlite3.Connection | None = None
        self._unpinned = weakref.WeakSet[FileView]()
        """The views of the current content, which must be pinned before the next write."""
        self._pins = weakref.WeakSet[PinnedDatabase]()
        self._has_wal = False
        self._checksums = array("Q", [0])
        """The checksum of each record, by its id."""
        self._free_ids = array("Q")

    def use_folder(self, folder: Path) -> None:
        """Keep the records in `folder` instead of in memory, also those that `__init__` has written."""
        self._folder = folder
        if (in_memory := self._connection) is not None:
            with self._between_transactions():
                in_memory.backup(self._open())
                in_memory.close()

    def close(self) -> None:
        """Remove the file. Earlier views remain readable."""
        with self.lock:
            with suppress(LocalFailure):
                self.pin_views()
            self.failure = self.failure or "the tables have been replaced"
            if self._connection is not None:
                with suppress(sqlite3.ProgrammingError):  # closed before
                    self._cursor.close()  # a failed statement would keep the deleted file open, and its space used
                self._finalizer()
            _open_files.discard(self)

    def fail(self, problem: object) -> LocalFailure:
        """Mark the file as unusable, and return the exception to raise."""
        if (code := getattr(problem, "sqlite_errorcode", 0)) and code & 0xFF not in FILE_FAILURES:
            reason = f"SQLite {sqlite3.sqlite_version} rejected a statement on the tables ({problem}): {LIBRARY_REMEDY}"
        else:
            reason = f"the scratch file of the tables failed: {problem}"
        self.failure = self.failure or reason
        return LocalFailure(self.failure)

    def find(self, owner: int, key: bytes, *, before: bool) -> tuple[int, bytes]:
        """Return the id and body of the last record that starts at or `before` a key. Hold `lock`.

        A damaged index may lead to another current record of the table.
        """
        if self.failure or self._connection is None:
            raise self.fail("it was never written")
        try:  # a `bytearray` is bound without a search for adapters
            found = self._cursor.execute(
                _FIND_BEFORE if before else _FIND_AT, (owner, bytearray(key))
            ).fetchone()
        except _FAILURES as error:
            raise self.fail(error) from error
        id, body = found or (0, None)
        return id, self.verified(self._checksums, owner, id, body)

    def verified(self, checksums: Sequence[int], owner: int, id: int, body: object) -> bytes:
        """Return a body that was read, provided that it is what was last written."""
        if (
            type(body) is not bytes
            or not 0 < id < len(checksums)
            or xxh3_64_intdigest(body, owner) != checksums[id]
        ):
            raise self.fail("a record is missing or damaged")
        return body

    def write(
        self,
        owner: int,
        records: Iterable[tuple[int, bytes, Any]],
        removed: Iterable[int],
        *,
        syncs: bool = False,
    ) -> None:
        """Remove records, then store others as id, start key and body. A new record has the id 0.

        A bulk load `syncs`, or its dirty pages would delay the Raft log.
        """
        with self.lock:
            self.pin_views()
            with self._between_transactions() as connection:
                self._adjust(connection, syncs=syncs)
                connection.execute("begin")
                self._remove(connection, removed)
                values = list[object]()
                for known_id, start, body in records:
                    id = known_id or self._new_id()
                    self._checksums[id] = xxh3_64_intdigest(body, owner)
                    values += id, owner, start, body
                store = _UPSERT if sqlite3.sqlite_version_info >= _UPSERT_RELEASE else _REPLACE
                for first in range(0, len(values), 4 * _WRITTEN_RECORDS):
                    part = values[first : first + 4 * _WRITTEN_RECORDS]
                    connection.execute(store.format(", ".join(["(?, ?, ?, ?)"] * (len(part) // 4))), part)
                connection.commit()

    def clear(self, owner: int) -> None:
        """Remove all records of a table."""
        with self.lock:
            if self._connection is not None:
                self.pin_views()
                with self._between_transactions() as connection:
                    connection.execute("begin")
                    found = connection.execute("select id from records where owner = ?", (owner,))
                    self._remove(connection, array("q", (id for (id,) in found)))
                    connection.commit()

    def _new_id(self) -> int:
        if self._free_ids:
            return self._free_ids.pop()
        self._checksums.append(0)
        return len(self._checksums) - 1

    def _remove(self, connection: sqlite3.Connection, ids: Iterable[int]) -> None:
        for id in filter(None, ids):
            if not 0 < id < len(self._checksums):
                raise self.fail("its index is damaged")
            connection.execute("delete from records where id = ?", (id,))
            self._checksums[id] = 0
            self._free_ids.append(id)

    def view(self) -> "FileView":
        """Return a view of the current records. This costs nothing until the view is read or the file changes."""
        view = FileView(self)
        if self._connection is not None:
            self._unpinned.add(view)
        return view

    def pin_views(self) -> None:
        """Give each view of the current content a connection of its own."""
        with self.lock:
            while self._unpinned:
                with (
                    suppress(KeyError),
                    self._between_transactions() as connection,
                ):  # the view may just have died
                    view = self._unpinned.pop()
                    view.checksums = self._checksums[:]
                    if self.path is None:
                        view.connection = _connect(":memory:")
                        weakref.finalize(view, view.connection.close)
                        connection.backup(view.connection)
                        continue
                    self._has_wal = connection.execute("pragma journal_mode = wal").fetchone() == ("wal",)
                    view.pinned = PinnedDatabase(self.path)
                    view.connection = view.pinned.connection
                    self._pins.add(view.pinned)

    @contextmanager
    def _between_transactions(self) -> Iterator[sqlite3.Connection]:
        """Suspend the standing transaction, which saves each read its locks, and keeps other programs from blocking."""
        if self.failure:
            raise LocalFailure(self.failure)
        try:
            (connection := self._connection or self._open()).commit()
            yield connection
            (self._connection or connection).execute("begin exclusive")
        except (*_FAILURES, LocalFailure) as error:
            raise self.fail(error.__cause__ or error) from error

    def _open(self) -> sqlite3.Connection:
        if self._folder is None:
            connection = _connect(":memory:")
        else:
            with scratch_file(self._folder) as self.path:
                connection = _connect(self.path)
            _open_files.add(self)
        self._finalizer = weakref.finalize(self, _remove, connection, self.path)
        self._connection, self._cursor, self._settings = connection, connection.cursor(), (0, False)
        for setting in _SETTINGS:
            connection.execute(f"pragma {setting}").fetchall()
        connection.execute(_SCHEMA)
        return connection

    def _adjust(self, connection: sqlite3.Connection, *, syncs: bool) -> None:
        """Remove a WAL that no view needs, and take this file's present share of the cache."""
        if self._has_wal and all(pinned.done for pinned in self._pins):
            connection.execute("pragma wal_checkpoint(passive)").fetchall()
            try:
                self._has_wal = connection.execute("pragma journal_mode = memory").fetchone() == ("wal",)
                connection.execute("pragma journal_mode = off").fetchall()  # some builds ignore this mode
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:  # another connection is still open
                    raise
        if self.path is not None:
            self.cache_bytes = max(_MIN_CACHE_BYTES, _CACHE_BYTES // (len(_open_files) + 1))
        if self._settings != (self.cache_bytes, syncs):
            self._settings = self.cache_bytes, syncs
            connection.execute(f"pragma cache_size = -{self.cache_bytes >> 10}")
            connection.execute(f"pragma synchronous = {'normal' if syncs else 'off'}")


class FileView:
    """The records at one moment, which another thread may read while the file changes."""

    def __init__(self, file: RowFile) -> None:
        self.file = file
        self.checksums: Sequence[int] = ()
        self.connection: sqlite3.Connection | None = None
        self.pinned: PinnedDatabase | None = None

    def read(self, owner: int, start: bytes) -> list[bytes]:
        """Return the next few records from a start key on. Raises LocalFailure."""
        if self.connection is None:
            self.file.pin_views()
        if self.connection is None:
            raise self.file.fail("it could not be pinned")
        assert self.pinned is None or not self.pinned.done, "a view of a file is written only once"
        # Each row of a result releases the GIL, which a busy node returns only after milliseconds. So fetch one row.
        try:
            (listed,) = self.connection.execute(_LIST, (owner, start)).fetchone()
            ids, total = list[int](), 0
            for id, size in map(str.split, listed.split(",") if listed else ()):
                ids.append(int(id))
                if (total := total + int(size)) > _READ_BYTES:
                    break
            columns = ", ".join(["(select body from records where id = ?)"] * len(ids)) or "null"
            with closing(self.connection.execute(f"select {columns}", ids)) as cursor:
                return [
                    self.file.verified(self.checksums, owner, *each)
                    for each in zip(ids, cursor.fetchone(), strict=False)
                ]
        except (*_FAILURES, ValueError) as error:
            raise self.file.fail(error) from error

    def close(self) -> None:
        """Let the file drop its WAL. The checkpoint runs in the calling thread."""
        with self.file.lock:
            if self.file.path is not None:
                self.file._unpinned.discard(self)
        if self.pinned is not None:
            self.pinned.close()


def _connect(path: Path | str) -> sqlite3.Connection:
    return sqlite3.connect(path, isolation_level=None, check_same_thread=False)


def _remove(connection: sqlite3.Connection, path: Path | None) -> None:
    connection.close()
    if path is not None:
        remove_database(path)
