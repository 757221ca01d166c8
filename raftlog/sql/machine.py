"""`SqlMachine`: a state machine whose state is an SQLite database.

`digests_by_name` hashes the database's pages per table and index, so that replicas that diverge can report where.
It reads each page once, in file order, which takes a tenth of the time of reading all rows. The file format is at
https://www.sqlite.org/fileformat2.html.
"""

import contextlib
import functools
import sqlite3
import struct
import sys
import weakref
from array import array
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import xxhash

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, GUARDS_SQL_ROWS, LEVEL
from raftlog.machine.errors import MachineError
from raftlog.machine.event import Event
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.method import CommandMethod
from raftlog.machine.optional.leader_view import PATIENT_CALLER, LeaderView
from raftlog.machine.optional.protocols import Detail, DiskUsage
from raftlog.machine.result import Kind, Result, refusal
from raftlog.machine.state_machine import AnswerBeside, Context, StateMachine
from raftlog.machine.tracking.rollback import mark_rolled_back
from raftlog.machine.typed_machine import Machine, _declared_error, _state_hints, machine_methods
from raftlog.machine.values.serialization import MachineRefused
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3, RELEASE_0_5, RELEASE_0_6
from raftlog.sql.command_limits import MAX_GROWTH
from raftlog.sql.database import Database
from raftlog.sql.database_file import DatabaseView, is_disk_full
from raftlog.sql.errors import NeedsThread, TooMuchTemporaryData
from raftlog.sql.functions.user_functions import SqlFunction
from raftlog.sql.query_watch import MAX_TEMPORARY_BYTES, NO_SPACE_FOR_WRITE
from raftlog.sql.slow_statements import SlowStatement

_INNER_INDEX, _INNER_TABLE, _INDEX, _TABLE = 2, 5, 10, 13
"""The type bytes of b-tree pages."""
_TREE = (_INNER_INDEX, _INNER_TABLE, _INDEX, _TABLE)
_COUNT = struct.Struct(">H")
_PAGE = struct.Struct(">I")

_NO_SPACE_RETRY = 1_000_000
"""Microseconds after which a client may repeat a request for which the disk had no space."""
_DRY_RUN_INDEX = 1 << 46
"""A log index that no command has, so that the ids of a dry run collide with no stored id."""

_OWN_ATTRIBUTES = frozenset(("_folder", "_database", "_leader_view", "_feature_level"))


class SqlMachine(Machine):
    """A state machine whose state is an SQLite database, which may be larger than memory.

    Methods use `self.db`. Each command is one transaction, which any exception rolls back. Time and randomness in
    SQL come from the log, and statements that could differ between replicas are rejected.

    `migrations` has one script per version of the class. New scripts run at the same log position on all nodes,
    once every member has the new class. A deployment that changes only methods needs no script.
    A migration is one transaction, even if it contains `begin` and `commit`. It can rebuild a table without
    `pragma foreign_keys = off`: the rows that reference the table are kept, and checked at the end. A node runs
    migrations in a background thread, and stays in the cluster meanwhile. In a migration, put no comment between the
    words `create` and `trigger`.

    All state must be in tables: a class with an annotated attribute is rejected. The database is a scratch file
    under `DIR/scratch`, with a page cache of 64 MiB, which a starting node rebuilds from its snapshot and log.
    SQLite's WAL keeps growing during a snapshot or a long query.

    A node rejects the class if its SQLite lacks a feature, such as the JSON functions. With SQLite 3.36, the node
    starts but warns that replicas can diverge.

    The database stops growing at about a quarter of the disk, so that deletions and snapshots still fit.
    A command beyond that, or too large for the leader's disk, is retried until the client's deadline, and then raises
    `CallFailed`. A write needs space for the pages that it changes or deletes, and twice for the pages that it adds.
    With over 256 MiB free, it must leave up to 64 MiB spare. Concurrent writes can still make a committed command too
    large. If the command then stops all nodes, linearizable reads fail until space returns. A node that has rolled
    the command back still answers local reads, unless earlier commands of the same log entry have run.

    The leader runs each command twice while it has less free space than 2 GiB plus twice the database. It cannot
    foresee a follower's smaller disk or a migration. A timer whose command does not fit waits for space.

    SQLite may use a third of the memory of the host or container, and at least 512 MiB. A query that needs more fails.
    A command that needs more stops its database from applying, until you add memory or run `raftlog skip`.

    Slow queries outside a write transaction run in the background, and stop when their client has gone. Besides
    `max_query_temp_bytes`, a query stops when its temporary files exceed 4 MiB and the disk is down to a sixteenth of
    the space that was free at its start. Outside Linux, all disk space that disappears during the query counts.
    The temporary files of your commands and migrations are not limited. A command that changes the schema or turns
    foreign keys off gets 50 times `max_steps`, and may add twice the database's size on top of `max_growth`.

    These statements raise `sqlite3.OperationalError`, in addition to those that `raftlog docs sql` lists:

    - `explain` in a command, because it shows addresses of one process. `explain query plan` works.
    - `last_insert_rowid()` and `changes()` in a query. In a command, they report on that command.
    - Using the rowid 9223372036854775807, because SQLite would choose later rowids at random.
    - Writing to the shadow tables of a virtual table.
    - Setting `pragma user_version` in a class with migrations, which counts them there. Otherwise `user_version`
      and `application_id` are replicated from feature level 7 on. Migration scripts skip both pragmas.
    - `regexp` with lookaround or backreferences.
    - Django's date functions with the name of a time zone, because the nodes' tz databases may differ. They accept
      `UTC`, an offset such as `UTC+02:00`, or a zone with its rules, as the Django backend sends it.

    In a query, `'now'` is the present time, and a cursor's `lastrowid` is 0. Indexes and
    generated columns may use date functions, but a write is rejected if its row would make them read the current time.
    SQLite's default limits apply even if a distribution raises them: 32,766 parameters, 2,000 columns and an
    expression depth of 1,000.

    `self.db.defer_foreign_keys()` postpones foreign key checks to the end of the command.
    `self.db.suspend_foreign_keys()` also disables actions such as `on delete cascade`. So does the statement
    `pragma foreign_keys = off`, for the whole command or migration, which may then drop a referenced table for good.
    After `pragma foreign_keys = on`, a drop and `or replace` run the actions. Without a pragma, the referring rows
    stay, and the command fails if they lack their parent.

    Example:
        class Shop(SqlMachine):
            migrations = ["create table stock (item text primary key, count integer not null check (count >= 0))"]

            @command
            def add(self, item: str, count: int) -> None:
                self.db.execute("insert into stock values (?, ?)", (item, count))
    """

    migrations: ClassVar[Sequence[str]] = ()
    sql_functions: ClassVar[Sequence[SqlFunction]] = ()
    """Python functions and aggregates that this class's SQL can call."""
    max_steps: ClassVar[int] = 20_000_000
    """Max SQLite VM steps per command. The default takes a few tenths of a second.

    A command that changes the schema or turns foreign keys off may run 50 times as many steps.
    """
    max_growth: ClassVar[int] = MAX_GROWTH
    """Max bytes by which one command may grow the database. A schema change may add twice the database's size more."""
    max_query_steps: ClassVar[int] = 1_000_000_000
    """Max SQLite VM steps per query. The default takes about ten seconds; slow queries run in the background."""
    max_query_temp_bytes: ClassVar[int] = MAX_TEMPORARY_BYTES
    """Max size of a query's temporary files, in which SQLite sorts rows and stores subqueries."""

    same_releases: ClassVar[Sequence[str]] = ("SQLite",)
    """Libraries whose version must match on all nodes: row order and error messages vary between SQLite versions."""

    _DRY_RUN_PREFIX: ClassVar[bytes] = b"\xc1"
    """Turns a command into the query for its dry run. No MessagePack value begins with this byte."""

    _raftlog_rolls_back: ClassVar[bool] = True

    _folder: Path | None = None
    _database: Database | None = None
    _leader_view: LeaderView | None = None
    _feature_level: int = LEVEL

    def __init_subclass__(
        cls,
        *,
        emits: Sequence[type[Event]] | None = None,
        predecessor: type[StateMachine] | None = None,
        drops: Sequence[str] = (),
    ) -> None:
        _check_functions(cls)
        version = len(cls.migrations) or max((entry.since for entry in cls.sql_functions), default=1)
        if cls.__dict__.get("version", version) != version:
            raise MachineRefused(
                f"the version of {cls.__name__} is the number of its migrations: instead of setting it, add one, which "
                "may be empty"
            )
        cls.version = version
        super().__init_subclass__(emits=emits, predecessor=predecessor, drops=drops)
        if outside := set(_state_hints(cls)) - _OWN_ATTRIBUTES:
            raise MachineRefused(
                f"{cls.__name__} has the attribute '{min(outside)}' beside its database, which no snapshot would "
                "keep: put it into a table, or annotate a constant as ClassVar"
            )
        # Wrap methods and hooks so that they run in a transaction even when a unit test calls them directly.
        for method in machine_methods(cls).values():
            if not hasattr(method.function, "_raw"):
                wrap = _as_command if isinstance(method, CommandMethod) else _as_query
                method.function = wrap(method.function)
        for hook in ("session_ended", "begin_history"):
            if hook in cls.__dict__:
                setattr(cls, hook, _as_command(cls.__dict__[hook], is_hook=True))

    @property
    def db(self) -> Database:
        """The database, which is created and migrated on first use."""
        if self._database is None:
            self.reach_version(self.version)
            assert self._database is not None, "reaching a version opens the database"
        return self._database

    def slowest_statements(self) -> list[SlowStatement]:
        """Return the statements that took at least a millisecond on this node since it started. Thread-safe."""
        return [] if self._database is None else self._database.slow.slowest()

    def _open_database(self) -> Database:
        database = Database(
            self._folder,
            self.max_steps,
            max_growth=self.max_growth,
            max_query_temp_bytes=self.max_query_temp_bytes,
        )
        database.reserve_user_version(bool(self.migrations))
        if self._leader_view is not None:
            database._space.view = self._leader_view
        return database

    def apply(self, command: bytes, context: Context) -> Result:
        """Apply a command atomically, rolling it back if it raises or returns an error."""
        outer = context._atomic_machine
        if context.level >= COMMANDS_ARE_ATOMIC:
            context._atomic_machine = self
        try:
            return self._apply_in_transaction(command, context)
        except BaseException as error:
            mark_rolled_back(error)
            raise
        finally:
            context._atomic_machine = outer

    def _apply_in_transaction(self, command: bytes, context: Context) -> Result:
        self.db._space.release(command)
        try:
            run = functools.partial(super().apply, command)
            return self.db.command(run, context, _should_roll_back, size=len(command))
        except LocalFailure as failure:
            # The database's time advances with the command's changes, and an open transaction may hold some of them.
            db = self.db
            failure.is_rolled_back = (
                is_disk_full(failure) and db.time < context.log_time and not db._connection.raw.in_transaction
            )
            raise
        except sqlite3.IntegrityError as error:  # at the end of the transaction
            declared = self.constraint_failed(error)
            if not isinstance(declared, MachineError):
                raise
            call = self._commands.decode(command)
            return _declared_error(
                self._commands.rows[type(call)], declared, context.level, self._commands.max_level
            )

    @contextlib.contextmanager
    def _raftlog_savepoint(self, context: Context) -> Iterator[None]:
        discard_effects = context._savepoint()
        try:
            with self.db.part():
                yield
        except BaseException:
            discard_effects()
            raise

    def constraint_failed(self, error: sqlite3.IntegrityError) -> Exception:
        """Return the exception to raise when a command violates a constraint and does not catch the error.

        Override this to map `error` to a declared error. Deferred constraints are checked after the method has
        returned, so the method itself cannot catch their errors.
        """
        return error

    def query(self, query: bytes) -> Result:
        """Run a read-only query.

        Raises:
            AnswerBeside: the query took more than about ten milliseconds, and must restart in a background thread.
        """
        if query.startswith(self._DRY_RUN_PREFIX):
            command = query.removeprefix(self._DRY_RUN_PREFIX)
            reason = self._why_too_large(command)
            return self._rejection_of(command, reason) if reason else Result(Kind.OK)
        try:
            return self._run_read_only(query)
        except LocalFailure as failure:
            if not is_disk_full(failure):
                raise
            reason = "this node's disk is full: free some space, or ask another node"
            return refusal(Kind.FAILED, reason, retry_after=_NO_SPACE_RETRY)

    def _run_read_only(self, query: bytes) -> Result:
        db = self.db
        try:
            # A query on the main connection would roll back the writers' dry run.
            if db.has_trial and (reader := db.reader()) is not None:
                try:
                    return self._query_on(reader, query, may_continue_in_thread=True)
                finally:
                    db.return_reader(reader)
            return db.query(functools.partial(super().query, query), may_continue_in_thread=True)
        except NeedsThread:
            reader = self.db.reader_for_thread(self.max_query_steps)
            caller = self._leader_view.caller if self._leader_view else PATIENT_CALLER
            raise AnswerBeside(
                functools.partial(self._query_on_reader, reader, query, caller.is_waiting)
            ) from None

    @classmethod
    def _query_on_reader(cls, database: Database, query: bytes, is_wanted: Callable[[], bool]) -> Result:
        """Run a query on a read view of the database, and then close the view."""
        try:
            return cls._query_on(database, query, is_wanted=is_wanted)
        finally:
            database.close()

    @classmethod
    def _query_on(
        cls,
        database: Database,
        query: bytes,
        *,
        may_continue_in_thread: bool = False,
        is_wanted: Callable[[], bool] | None = None,
    ) -> Result:
        machine = cls()
        machine._database = database
        work = functools.partial(Machine.query, machine, query)
        return database.query(work, may_continue_in_thread=may_continue_in_thread, is_wanted=is_wanted)

    def attach_leader_view(self, view: LeaderView) -> None:
        self._leader_view = view
        if self._database is not None:
            self._database._space.view = view
        reference = weakref.ref(self)  # a cycle would keep the file of a replaced state

        def dry_run_of(command: bytes) -> bytes | None:
            machine = reference()
            if machine is None or not machine._needs_dry_run(command):
                return None
            return machine._DRY_RUN_PREFIX + command

        view.dry_run_of = dry_run_of

    def _report_disk_usage(self) -> DiskUsage | None:
        return None if self._database is None else self._database._space.usage()

    def _needs_dry_run(self, command: bytes) -> bool:
        """Return whether the leader tries a command before it enters the log. May run while a command runs."""
        return self._database is not None and self._database._space.is_scarce

    def _why_too_large(self, command: bytes, *, limits_files: bool = False) -> str:
        """Try a command and roll it back. Return the reason to reject the command, or ""."""

        def succeeds(context: Context) -> bool:
            return not _should_roll_back(Machine.apply(self, command, context))

        context = self.db.context
        context.index, context.version = _DRY_RUN_INDEX, self.version
        try:
            self.db._try_command(command, succeeds, context, limits_files=limits_files)
        except TooMuchTemporaryData as error:
            return str(error)
        except LocalFailure as failure:
            if not is_disk_full(failure):
                raise
            return NO_SPACE_FOR_WRITE
        except Exception:  # noqa: BLE001 - the command itself reports any other error
            return ""
        return ""

    def _rejection_of(self, command: bytes, reason: str) -> Result:
        """Return the result of a dry run that has failed, as `LeaderView.dry_run_of` describes it."""
        return refusal(Kind.FAILED, reason, retry_after=_NO_SPACE_RETRY)

    def is_long_query_running(self) -> bool:
        return self._database is not None and self._database.is_running_long_trial

    def capture(self) -> DatabaseView:
        """Capture the state by opening a read transaction, without copying the database file."""
        return self.db.view()

    def write(self, view: DatabaseView) -> Iterator[bytes]:
        return view.chunks()

    def state_parts(self, view: DatabaseView, detail: Detail) -> Iterator[tuple[str, Iterable[bytes]]]:
        """Yield the state for comparison between replicas: the whole file, or page digests per table and index."""
        if detail != "named":
            yield "database", view.chunks()
            return
        roots, chunks = view.roots(), view.chunks()
        yield "time", [next(chunks)]
        for name, digests in digests_by_name(chunks, roots):
            yield name, [digests]

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        self.db.replace(chunks)
        self._enable_functions(version)

    def use_scratch_folder(self, folder: Path) -> None:
        self._folder = folder

    def remove_scratch_files(self) -> None:
        if self._database is not None:
            self._database.close()

    def reach_feature_level(self, level: int) -> None:
        self._feature_level = level

    def reach_version(self, version: int) -> None:
        """Run the pending migrations up to `version` in one transaction without limits, and enable its functions."""
        if self._database is not None:
            self._run_migrations(version, self._feature_level)
            return
        # Logs that began below level 12 all start from the state of the earliest rules that succeed. A class that
        # needs those rules must load at any level, because restoring its snapshot begins with this state too.
        self._database = self._open_database()
        levels = [0, RELEASE_0_5, RELEASE_0_6]
        if self._feature_level >= GUARDS_SQL_ROWS:
            levels.insert(0, GUARDS_SQL_ROWS)
        for level in levels:
            with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
                self._run_migrations(version, level)
                return
        self._run_migrations(version, GUARDS_SQL_ROWS)

    def _run_migrations(self, version: int, level: int) -> None:
        database = self.db
        due = range(max(database.schema_version, 0), min(version, len(self.migrations)))

        def migrate(_: Context) -> None:
            for at in due:
                database.set_functions(self._functions_at(at + 1))
                database.run_script(self.migrations[at])
                database.schema_version = at + 1

        if not due:
            self._enable_functions(version)
            return
        context, previous_functions = database.context, database.functions
        if self._functions_at(version):
            # The level of the last command may lag on some replicas, but every node that loads this class has it.
            context.level = max(context.level, RELEASE_0_3)
        if database.is_migrating:  # `migrate_in_transaction` has lifted the limits, and undoes a failure
            database.migrate(migrate, context, level=level)
            return
        if self.sql_functions or previous_functions:
            database.finish_commands()
        database.set_limits(sys.maxsize, sys.maxsize)
        try:
            database.migrate(migrate, context, level=level)
        except BaseException:
            database.set_functions(previous_functions)
            raise
        finally:
            database.set_limits(self.max_steps, self.max_growth)

    def migrate_in_transaction(self, migrate: Callable[[], None]) -> None:
        """Run the `migrate` methods and the scripts of all later classes in one transaction without limits."""
        database = self.db
        functions, limits = database.functions, (database.max_steps, database.max_growth)

        def restore_settings() -> None:
            database.set_functions(functions)
            database.max_query_temp_bytes = self.max_query_temp_bytes
            database.reserve_user_version(bool(self.migrations))

        def run(_: Context) -> None:
            restore_settings()  # an earlier attempt may have got further
            migrate()

        database.finish_commands()
        database.set_limits(sys.maxsize, sys.maxsize)
        try:
            database.migrate(run, database.context)
        except BaseException:
            restore_settings()
            raise
        finally:
            database.set_limits(*limits)

    def _enable_functions(self, version: int) -> None:
        """Enable the SQL functions of `version`, except those whose migration has failed."""
        if self.sql_functions and self.migrations:
            version = min(version, self.db.schema_version)
        self.db.set_functions(self._functions_at(version))

    @classmethod
    def _functions_at(cls, version: int) -> Sequence[SqlFunction]:
        entries = (entry for entry in cls.sql_functions if entry.since <= max(version, 1))
        return tuple(sorted(entries, key=lambda entry: entry.since))

    def _succeed(self, old: StateMachine) -> None:
        """Take over the predecessor's database without copying it, and call `migrate` if the class defines it.

        `migrate` still has the predecessor's SQL functions. `reach_version` follows, and enables those of this class.
        """
        if not isinstance(old, SqlMachine):
            super()._succeed(old)
            return
        self._database = old.db
        self._database.max_query_temp_bytes = self.max_query_temp_bytes
        self._database.reserve_user_version(bool(self.migrations))
        if (migrate := getattr(self, "migrate", None)) is not None:
            self._database.migrate(lambda _: migrate(old), old.db.context, level=self._feature_level)

    def snapshot_version(self, version: int) -> int:
        return min(self.version, version)


def _check_functions(machine: type[SqlMachine]) -> None:
    """Raise `MachineRefused` if the class's `sql_functions` are invalid."""
    builtins = Database.builtin_functions() if machine.sql_functions else ()
    entries: Iterable[object] = machine.sql_functions
    for entry in entries:
        if not isinstance(entry, SqlFunction) or entry.since < 1:
            problem = f'{entry!r}: write a list of SqlFunction("name", function, since=1)'
        elif entry.name.lower() in builtins:
            problem = f"{entry.name}, which is a built-in function: choose another name"
        elif 0 < len(machine.migrations) < entry.since:
            problem = f"{entry.name} since version {entry.since}: add a migration for it, which may be empty"
        else:
            continue
        raise MachineRefused(f"{machine.__name__}.sql_functions has {problem}")


def _should_roll_back(result: Result) -> bool:
    return result.kind is not Kind.OK


def _as_command(function: Callable[..., Any], *, is_hook: bool = False) -> Callable[..., Any]:
    """Wrap a method so that it runs as a transaction even when it is called directly, as in a unit test."""

    @functools.wraps(function)
    def run(self: SqlMachine, /, *args: Any, **kwargs: Any) -> Any:
        # `session_ended` gets its context as the second argument.
        passed_context = (
            next((argument for argument in args if isinstance(argument, Context)), None) or Context()
        )
        outer = passed_context._atomic_machine
        if passed_context.level >= COMMANDS_ARE_ATOMIC:
            passed_context._atomic_machine = self
        try:
            method = function if is_hook else self.db._at_real_time(function)  # a node calls hooks directly
            if args and args[0] is passed_context:
                return self.db.command(
                    lambda context: method(self, context, *args[1:], **kwargs), passed_context
                )
            context = (
                passed_context if passed_context.level >= RELEASE_0_2 else Context(level=passed_context.level)
            )
            return self.db.command(lambda _: method(self, *args, **kwargs), context)
        except sqlite3.IntegrityError as error:
            raise self.constraint_failed(error) from error.__cause__
        finally:
            passed_context._atomic_machine = outer

    run._raw = function  # type: ignore[attr-defined]
    return run


def _as_query(function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a method so that it runs read-only even when it is called directly."""

    @functools.wraps(function)
    def run(self: SqlMachine, /, *args: Any, **kwargs: Any) -> Any:
        return self.db.query(lambda: function(self, *args, **kwargs))

    run._raw = function  # type: ignore[attr-defined]
    return run


def digests_by_name(chunks: Iterable[bytes], roots: Mapping[str, int]) -> Iterator[tuple[str, bytes]]:
    """Yield the name of each table and index with the digests of its pages, in b-tree order.

    Args:
        chunks: the database, in whole pages.
        roots: the root page of each table and index, by name.
    """
    pages = _Pages()
    for chunk in chunks:
        pages.add(chunk)
    for name, root in sorted(roots.items()):
        yield name, pages.digests_from(root)


class _Pages:
    """The digest of each page of a database, and the links between the pages."""

    def __init__(self) -> None:
        self._size = self._used = 0
        self._digests = array("Q", [0])  # pages count from 1
        self._next = array("I", [0])
        """For each page, the next page of its overflow chain. Meaningless for other kinds of pages."""
        self._links: dict[int, Sequence[int]] = {}
        """For each b-tree page, the pages that it refers to."""

    def add(self, chunk: bytes) -> None:
        """Hash and parse the next chunk of pages."""
        if not self._size:
            (size,) = _COUNT.unpack_from(chunk, 16)
            self._size = 1 << 16 if size == 1 else size
            self._used = self._size - chunk[20]
        for start in range(0, len(chunk), self._size):
            page, number = chunk[start : start + self._size], len(self._digests)
            self._digests.append(xxhash.xxh3_64_intdigest(page))
            self._next.append(_PAGE.unpack_from(page)[0])
            if links := self._links_of(page, 100 if number == 1 else 0):
                self._links[number] = links

    def _links_of(self, page: bytes, at: int) -> Sequence[int]:
        """Return the children of a b-tree page, and its cells' first overflow pages as negative numbers."""
        kind = page[at]
        if kind not in _TREE:
            return ()
        inner = kind in (_INNER_INDEX, _INNER_TABLE)
        (count,) = _COUNT.unpack_from(page, at + 3)
        cells = struct.unpack_from(f">{count}H", page, at + (12 if inner else 8))
        links = [_PAGE.unpack_from(page, place)[0] for place in (*cells, at + 8)] if inner else []
        if kind != _INNER_TABLE:
            ahead = 4 if inner else 0
            long = [cell + ahead for cell in cells if page[cell + ahead] >= 0x80]  # over 127 bytes
            links += [-rest for cell in long if (rest := self._first_overflow_page(page, cell, kind))]
        return links

    def _first_overflow_page(self, page: bytes, cell: int, kind: int) -> int:
        """Return the first overflow page of a cell, or 0 if the payload fits into the b-tree page."""
        length, start = _varint(page, cell)
        if kind == _TABLE:
            _, start = _varint(page, start)  # the row's id
        # How much of a payload stays on the b-tree page: section 1.6 of SQLite's file format.
        min_local = (self._used - 12) * 32 // 255 - 23
        max_local = self._used - 35 if kind == _TABLE else (self._used - 12) * 64 // 255 - 23
        if length <= max_local:
            return 0
        local_bytes = min_local + (length - min_local) % (self._used - 4)
        (overflow_page,) = _PAGE.unpack_from(
            page, start + (local_bytes if local_bytes <= max_local else min_local)
        )
        return int(overflow_page)

    def digests_from(self, root: int) -> bytes:
        """Return the concatenated digests of all pages of the b-tree at `root`."""
        digests, waiting, count = array("Q"), [root], len(self._digests)
        while waiting and len(digests) < count:  # a damaged file may lead in a circle
            number = waiting.pop()
            if not 0 < abs(number) < count:
                continue
            digests.append(self._digests[abs(number)])
            waiting += [-self._next[-number]] if number < 0 else self._links.get(number, ())
        return digests.tobytes()


def _varint(page: bytes, at: int) -> tuple[int, int]:
    """Decode the SQLite varint at offset `at`. Return its value and the offset after it."""
    value = 0
    for place in range(at, at + 8):
        value = value << 7 | page[place] & 0x7F
        if page[place] < 0x80:
            return value, place + 1
    return value << 8 | page[at + 8], at + 9
