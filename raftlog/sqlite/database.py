"""`Database`: the object that the methods of an `SqlMachine` use as `self.db`.

This module adds the scratch file, scripts, concurrent readers and snapshots to `Transactions`.
"""

import os
import sqlite3
import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import cache
from pathlib import Path
from random import Random
from typing import Final

import msgspec

from raftlog.core.versions import PROGRAM_FUNCTIONS
from raftlog.machine.state_machine import Context
from raftlog.sqlite.authorizer import HEADER_PRAGMAS
from raftlog.sqlite.command_limits import CACHE_BYTES, MAX_FACTOR, MAX_GROWTH
from raftlog.sqlite.database_file import (
    DatabaseView,
    Descriptor,
    PinnedDatabase,
    fill_file,
    keep_temporary_files_in,
    remove_database,
    scratch_file,
)
from raftlog.sqlite.deferred_keys import DeferredKeyProbe
from raftlog.sqlite.deterministic_functions import DeterministicFunctions
from raftlog.sqlite.query_watch import MAX_TEMPORARY_BYTES
from raftlog.sqlite.recent_commits import RecentCommits
from raftlog.sqlite.scripts import ScriptStep, SqlScript
from raftlog.sqlite.sql_text import normalise
from raftlog.sqlite.statements import DEFAULT_APPLICATION_ID, TRANSACTION_PRAGMAS
from raftlog.sqlite.transactions import Transactions
from raftlog.sqlite.user_functions import SqlFunction, UserFunctions
from raftlog.util.process_limits import memory_limit

_PAGE_BYTES = 4096
_WAL_CHECKPOINT_PAGES = 1000
_MAX_IDLE_READERS = 64
"""The callers of a whole entry start reading together, and a new connection costs a millisecond."""
_MAX_SHOWN_CHARACTERS = 200
"""Max characters of a statement in a log message."""

_SETTINGS = (
    f"page_size = {_PAGE_BYTES}",
    "application_id = {application_id}",
    "auto_vacuum = none",
    "journal_mode = wal",
    "synchronous = off",
    "secure_delete = on",  # otherwise deleted data lingers, and the files of replicas differ
    f"cache_size = -{CACHE_BYTES >> 10}",
    f"journal_size_limit = {CACHE_BYTES}",
    "foreign_keys = on",
    "recursive_triggers = off",
    "trusted_schema = on",
    "legacy_alter_table = off",
    "automatic_index = on",
    "reverse_unordered_selects = off",
)
"""Pragmas set on every connection, since defaults vary by SQLite build. Nothing is synced: the Raft log is durable."""


class _SnapshotPrefix(msgspec.Struct, array_like=True):
    format: int
    time: int
    recent_commits: bytes = b""


class Database(Transactions):
    """The SQLite database of one `SqlMachine` instance, in a scratch file or, without a folder, in memory.

    Example:
        @query
        def count(self, item: str) -> int:
            row = self.db.execute("select count from stock where item = ?", (item,)).fetchone()
            return row[0] if row else 0
    """

    DEFAULT_APPLICATION_ID: Final = DEFAULT_APPLICATION_ID
    """The `application_id` in the file of a database that has not set its own."""
    HEADER_PRAGMAS: Final = HEADER_PRAGMAS
    """The pragmas whose values are replicated, from feature level 7 on."""
    TRANSACTION_PRAGMAS: Final = TRANSACTION_PRAGMAS
    """The pragmas that a transaction can turn on for its own statements, from feature level 7 on."""
    MAX_LIMIT_FACTOR: Final = MAX_FACTOR

    def __init__(
        self,
        folder: Path | None,
        max_steps: int,
        *,
        pinned: PinnedDatabase | None = None,
        max_growth: int = MAX_GROWTH,
        max_query_temp_bytes: int = MAX_TEMPORARY_BYTES,
    ) -> None:
        """Create an empty database in `folder`, or wrap the read view `pinned`."""
        # Seed the random numbers of queries. An in-memory database uses a fixed seed, so that simulations repeat.
        super().__init__(max_steps, Random(os.urandom(16) if folder or pinned else 0))
        self.max_growth = max_growth
        self.max_query_temp_bytes = max_query_temp_bytes
        self._class_functions: Sequence[SqlFunction] = ()
        self._schema_cookie = 0
        """SQLite's counter of schema changes, as a pooled reader last saw it."""
        self._schema_loads = 0
        """How often the main connection has reloaded its schema. A pooled reader has the count that it last saw."""
        self._folder: Final = folder
        self._pins: list[weakref.ref[PinnedDatabase]] = []
        self._idle_readers: list[Database] = []
        self.recent_commits = RecentCommits()
        self.kept: object = None
        """A slot for a state machine's unreplicated, per-connection data, which may be lost at any time."""
        self._descriptor: Descriptor | None
        self._finalizer: Callable[[], object]
        if pinned is not None:
            self._file, self._descriptor = pinned.file, pinned.descriptor
            self._connection = pinned.connection
            self._finalizer = weakref.finalize(self, _release, pinned, self._install_rules())
        elif folder is None:
            self._open(None)
        else:
            with scratch_file(folder) as file:
                self._open(file)

    @staticmethod
    def why_truncated(header: bytes, size: int) -> str | None:
        """Return a message if an SQLite file of `size` bytes ends within a page, or None. `header` is its start.

        SQLite notices missing pages, but fills a partial page with zeros, which silently changes rows.
        """
        page_bytes, pages = int.from_bytes(header[16:18]), int.from_bytes(header[28:32])
        page_bytes = page_bytes if page_bytes > 1 else 1 << 16
        if size % page_bytes and size < pages * page_bytes:
            return f"the file has only {size:,} of its {pages * page_bytes:,} bytes: copy it again"
        return None

    def _open(self, file: Path | None, *, restored: bool = False) -> None:
        """Connect to `file` (None: memory), apply the settings and rules, and load the schema information."""
        self._file = file
        self._key_probe, self._active_pragmas = DeferredKeyProbe(), ()
        self._descriptor = Descriptor(file) if file is not None else None
        self._connection = sqlite3.connect(
            ":memory:" if file is None else file,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=256,
        )
        try:
            if file is not None:
                keep_temporary_files_in(file.parent, self._connection)
            self._connection.execute(f"pragma hard_heap_limit = {_heap_limit()}")
            # Page caches stop growing at the soft limit, which leaves the rest to statements.
            self._connection.execute(f"pragma soft_heap_limit = {_heap_limit() // 2}")
            self._apply_settings(restored=restored)
            self._connection.execute("create temp table raftlog_zero (id integer primary key)")
        except sqlite3.Error:  # such as a full disk
            self._connection.close()
            raise
        self._finalizer = weakref.finalize(
            self, _remove, self._connection, self._install_rules(), self._descriptor, file
        )
        self._refresh_schema_info()
        self._record_rowid_columns(self._table_names())
        self._prepare_for_commands()

    def _apply_settings(self, *, restored: bool) -> None:
        application_id = DEFAULT_APPLICATION_ID
        if restored:
            (application_id,) = self._connection.execute("pragma application_id").fetchone()
        for setting in _SETTINGS:
            self._connection.execute(f"pragma {setting.format(application_id=application_id)}")

    def _install_rules(self) -> DeterministicFunctions:
        self._user_functions = UserFunctions(self._connection)
        return super()._install_rules()

    def _set_level(self, level: int) -> None:
        super()._set_level(level)
        self._use_functions(self._class_functions)

    def _reload_schema(self) -> None:
        super()._reload_schema()
        self._schema_loads += self._rules.changes_schema

    def _use_functions(self, functions: Sequence[SqlFunction]) -> None:
        self._class_functions = functions
        if self._user_functions.install(functions if self._level >= PROGRAM_FUNCTIONS else ()):
            # SQLite resolves the functions of indexes and generated columns while it loads the schema.
            self._execute_anew("pragma writable_schema = reset")
            self._types.clear()

    @property
    def functions(self) -> Sequence[SqlFunction]:
        """The class's SQL functions that are enabled."""
        return self._class_functions

    def set_functions(self, functions: Sequence[SqlFunction]) -> None:
        """Replace the class's SQL functions, for later statements and later readers. `SqlMachine` calls this."""
        if functions == self._class_functions:
            return
        if not self._in_command:
            self.finish_commands()
        self._close_cursors()
        self._use_functions(functions)

    def finish_commands(self) -> None:
        """Commit all commands so far, so that none is ever redone with other SQL functions."""
        self.end_trial()
        self._publish()

    @classmethod
    def builtin_functions(cls) -> set[str]:
        """Return the names of the SQL functions that SQLite and raftlog provide."""
        with closing(cls(None, 0)) as database:
            return {name for name, *_ in database._execute_own("pragma function_list").fetchall()}

    def explained(self, error: sqlite3.Error) -> BaseException:
        failure, self._user_functions.node_failure = self._user_functions.node_failure, None
        return failure or super().explained(error)

    def script(self, script: str, *, sets_header: bool = False) -> list[ScriptStep]:
        """Return the statements of a script to run, in order, within the current command.

        Transaction statements are resolved as in `SqlScript`, and foreign key pragmas take effect now.
        `sets_header` keeps the statements that set `user_version` or `application_id`, if this command may set
        them.

        Raises:
            sqlite3.OperationalError: the script leaves a transaction open, or rolls back all of its statements.
        """
        parsed = SqlScript(whole=True, pragmas=self._rules.settable_pragmas if sets_header else ())
        for statement in self.statements(script):
            parsed.add(statement)
        if parsed.waiting:
            raise sqlite3.OperationalError("no commit follows the last begin")
        steps = parsed.rest()
        if parsed.undone and not steps:
            raise sqlite3.OperationalError("the script ends with a rollback of all that it does")
        self.follow_foreign_key_pragmas(statement for _, statement in steps)
        return steps

    def run_script(self, script: str) -> None:
        """Run a script, such as a migration, honoring its transactions and `pragma foreign_keys = off`."""
        for _, statement in self.script(script):
            self.execute(statement).fetchall()

    def set_limits(self, max_steps: int, max_growth: int) -> None:
        """Change the limits of later commands."""
        self.end_trial()
        self.max_steps, self.max_growth = max_steps, max_growth
        self._reset_limits()

    def reset_header(self) -> None:
        """Set `user_version` and `application_id` to 0, if this command may set them."""
        for name in self._rules.settable_pragmas:
            self._execute_anew(f"pragma {name} = 0")

    def reserve_user_version(self, reserved: bool) -> None:
        """Set whether `user_version` counts migrations, in which case statements may not set it."""
        self._rules.has_migrations = reserved

    def explain(self, statement: str) -> str:
        """Return one line with a statement, without its values, and its query plan; "" if there is no plan."""
        text = " ".join(normalise(statement).split())
        try:
            steps = self._execute_own(f"explain query plan {text}").fetchall()
        except (sqlite3.Error, sqlite3.Warning):
            return ""
        return f"{text[:_MAX_SHOWN_CHARACTERS]}: {', '.join(detail for *_, detail in steps)}" if steps else ""

    @property
    def context(self) -> Context:
        """A context for work between two commands, such as a migration."""
        return Context(log_time=self.time, level=self._level)

    @property
    def schema_version(self) -> int:
        """The number of migrations that have run."""
        (version,) = self._execute_own("pragma user_version").fetchone()
        return int(version)

    @schema_version.setter
    def schema_version(self, version: int) -> None:
        self._execute_own(f"pragma user_version = {version}")

    def commit(self) -> None:
        """Commit the pending commands, and resume automatic WAL checkpoints once no view is pinned."""
        super().commit()
        if self._pins and all((pinned := pin()) is None or pinned.done for pin in self._pins):
            self._pins.clear()
            self._set_autocheckpoint(_WAL_CHECKPOINT_PAGES)

    def _publish(self) -> None:
        """Make all commands visible to other connections. An open dry run began with that, and stays open."""
        if self._trial is None:
            self._redo_after_disk_error()
            self.commit()

    def _set_autocheckpoint(self, pages: int) -> None:
        """Checkpoint automatically when the WAL reaches `pages` pages; 0 disables automatic checkpoints."""
        self._execute_anew(f"pragma wal_autocheckpoint = {pages}")

    def _pin(self, file: Path, *, whole: bool = False) -> PinnedDatabase:
        """Return a read view of the current state, and suspend automatic checkpoints while the view is open.

        With `whole`, try a checkpoint first, so that a snapshot can read the database file directly.
        """
        if whole:
            self.end_trial()
        self._publish()
        if whole:  # the other kinds of checkpoint would wait for a long query, and hold up the node
            busy, logged, copied = self._execute_own("pragma wal_checkpoint(passive)").fetchone()
            whole = not busy and copied == logged
        assert self._descriptor is not None, f"{file} is already closed"
        pinned = PinnedDatabase(file, self._descriptor, whole=whole)
        self._pins.append(weakref.ref(pinned))
        self._set_autocheckpoint(0)
        return pinned

    def reader_for_thread(self, max_steps: int) -> "Database":
        """Return a read-only view of the current state for one slow query in another thread. Needs a scratch file."""
        assert self._file is not None, "an in-memory database cannot have a second connection"
        reader = Database(None, max_steps, pinned=self._pin(self._file))
        reader._use_functions(self._class_functions)
        reader.time, reader.slow = self.time, self.slow
        reader.max_query_temp_bytes = self.max_query_temp_bytes
        return reader

    def reader(self) -> "Database | None":
        """Return a pooled read-only view of the current state, or None for an in-memory database.

        The view does not see later commands. The WAL grows until you pass the view to `return_reader`.
        """
        if self._file is None:
            return None
        self._publish()
        if self._idle_readers:
            reader = self._idle_readers.pop()
        else:
            assert self._descriptor is not None, f"{self._file} is already closed"
            reader = Database(
                None, self.max_steps, pinned=PinnedDatabase(self._file, self._descriptor, pooled=True)
            )
            reader._execute_own("commit")
        reader._use_functions(self._class_functions)
        if reader._schema_loads != self._schema_loads:
            # SQLite misses another connection's `analyze`. With other statistics, the reader could return rows in
            # another order than the commit does.
            reader._schema_loads = self._schema_loads
            reader._execute_anew("pragma writable_schema = reset")
        reader._execute_own("begin")
        reader._execute_own("select 1 from sqlite_schema").fetchone()
        if (cookie := reader._execute_own("pragma schema_version").fetchone()[0]) != reader._schema_cookie:
            reader._schema_cookie = cookie
            reader._types.clear()
        reader.time, reader.slow, reader.recorder = self.time, self.slow, self.recorder
        reader.max_query_temp_bytes = self.max_query_temp_bytes
        return reader

    def return_reader(self, reader: "Database") -> None:
        """End the read transaction of a view from `reader`, and put the view back into the pool."""
        reader._execute_own("commit")
        if reader._file == self._file and len(self._idle_readers) < _MAX_IDLE_READERS:
            self._idle_readers.append(reader)

    @property
    def log_bytes(self) -> int:
        """The size of the WAL in bytes, after an attempted checkpoint. It grows while readers hold older states."""
        self.commit()
        _, logged, _ = self._execute_own("pragma wal_checkpoint(passive)").fetchone()
        return max(0, int(logged)) * _PAGE_BYTES

    def view(self) -> DatabaseView:
        """Capture the current state for a snapshot, which another thread may then read."""
        commits = self.recent_commits  # empty below feature level 9, whose releases read only format 1
        prefix = msgspec.msgpack.encode([2, self.time, commits.encode()] if commits else [1, self.time])
        if self._file is not None:
            return DatabaseView(prefix, self._pin(self._file, whole=True))
        self.commit()
        self._connection.set_authorizer(None)  # it would deny SQLite's internal statements
        content = self._connection.serialize()
        self._connection.set_authorizer(self._rules.authorize)
        return DatabaseView(prefix, content)

    def replace(self, chunks: Iterable[bytes]) -> None:
        """Replace the database with a snapshot from `DatabaseView.chunks`.

        Raises:
            ValueError: the chunks are not a database snapshot, or have a newer format.
        """
        pieces = iter(chunks)
        prefix = msgspec.msgpack.decode(next(pieces), type=_SnapshotPrefix)
        if prefix.format not in (1, 2):
            raise ValueError(f"the database has format {prefix.format}, and this release reads 1 and 2")
        commits = RecentCommits(prefix.recent_commits)
        self.close()
        if self._folder is None:
            self._open(None)
            self._connection.set_authorizer(None)
            self._connection.deserialize(b"".join(pieces))
            self._apply_settings(restored=True)  # deserializing replaced some settings
            self._connection.set_authorizer(self._rules.authorize)
            self._refresh_schema_info()
            self._record_rowid_columns(self._table_names())
            self._prepare_for_commands()
        else:
            with scratch_file(self._folder) as file:
                fill_file(file, pieces)
                self._open(file, restored=True)
        self.time, self.recent_commits = prefix.time, commits

    def close(self) -> None:
        """Close the connection and remove the scratch file."""
        self._idle_readers.clear()
        self._trial, self._is_light_trial = None, False
        self.revision += 1
        self._uncommitted.clear()
        self._finalizer()
        self._descriptor = None  # an open descriptor would keep the disk space in use


def _release(pinned: PinnedDatabase, functions: DeterministicFunctions) -> None:
    pinned.close()
    functions.close()


def _remove(
    connection: sqlite3.Connection, functions: DeterministicFunctions, _: Descriptor | None, file: Path | None
) -> None:
    connection.close()
    functions.close()
    if file is not None:
        remove_database(file)


@cache
def _heap_limit() -> int:
    """Return the max bytes that SQLite may allocate in this process. Python needs as much again to copy a row.

    Beyond the limit a statement raises MemoryError. Otherwise the kernel would kill the node.
    """
    return max(memory_limit() // 3, 8 * CACHE_BYTES)
