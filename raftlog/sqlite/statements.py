"""`Statements`: executes single SQL statements under the rules that keep replicas identical.

`Transactions` and `Database` extend it. Its helpers are:

- `Cursor`, which translates SQLite's errors and times each statement;
- `RowIds`, which rejects the largest rowid, because SQLite picks later rowids at random;
- `SlowStatements`, this node's in-memory, unreplicated statistics of slow statements.
"""

import re
import sqlite3
import sys
import threading
import time
import weakref
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, Self, TypeVar

from raftlog.core.versions import LEVEL, SETS_SQL_HEADER, SQL_TRANSACTION_OPTIONS, TYPES_OF_RETURNING
from raftlog.machine.applying.faults import CallInterrupted, LocalFailure
from raftlog.sqlite import sql_text
from raftlog.sqlite.authorizer import SAME_ON_ALL_BUILDS_LEVEL, STEPS_PER_CHECK, StatementRules
from raftlog.sqlite.command_limits import MAX_GROWTH, CommandLimits
from raftlog.sqlite.database_file import DISK_FAILURES
from raftlog.sqlite.deterministic_functions import DATE_FUNCTIONS, DeterministicFunctions
from raftlog.sqlite.errors import NeedsOwnTransaction, NeedsThread, NotReplicable, TooManySteps, TooMuchGrowth
from raftlog.sqlite.orm_functions import OrmFunctions
from raftlog.sqlite.query_watch import QueryWatch
from raftlog.sqlite.scripts import words
from raftlog.sqlite.sql_text import qualify_columns, quoted, without_values

MAX_ROWID = (1 << 63) - 1
_MAYBE_RANDOM_ROWID = 1 << 40
"""A rowid above this may be random. Only one in four million random rowids is smaller."""
_MAX_CACHED_STATEMENTS = 1000
"""Max number of statements in the cache of `RowIds`."""

Run = Callable[[str], sqlite3.Cursor]

SLOW_SECONDS: Final = 0.001
"""The duration in seconds from which an execution counts as slow."""
_MAX_SLOW_STATEMENTS = 100
_MAX_TEXT_LENGTH = 1_000

T = TypeVar("T")

Value = None | int | float | str | bytes

DEFAULT_APPLICATION_ID = 1918987894
"""The `application_id` in the file of a new database. It means "not set", so the pragma returns 0 for it."""
_PRAGMA = re.compile(r"(?:[\s;]|--[^\n]*|/\*.*?\*/)*+pragma\b", re.IGNORECASE | re.DOTALL)
_READS_APPLICATION_ID = ["pragma", "application_id"], ["pragma", "main", ".", "application_id"]
_SELECT_APPLICATION_ID = (
    f"select iif(application_id = {DEFAULT_APPLICATION_ID}, 0, application_id) as application_id "
    "from pragma_application_id"
)
_MAX_VALUE_BYTES = 16 << 20
"""Max size of a string, blob or row, in bytes."""
_QUERY_MARK = "-- query\n"
"""The prefix of a query's statements. It keeps them from reusing prepared statements that were authorized to write."""
_EXPLAIN_COLUMNS = ["addr", "opcode"]
"""The first columns of the output of EXPLAIN."""
_NODE_FAILURES = DISK_FAILURES | {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}
"""Result codes for a failure of this node. SQLITE_LOCKED is not one: it is a conflict within one command."""
_LIMITS = {
    sqlite3.SQLITE_LIMIT_COLUMN: 2000,
    sqlite3.SQLITE_LIMIT_COMPOUND_SELECT: 500,
    sqlite3.SQLITE_LIMIT_EXPR_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_FUNCTION_ARG: 127,
    sqlite3.SQLITE_LIMIT_LIKE_PATTERN_LENGTH: 50_000,
    sqlite3.SQLITE_LIMIT_SQL_LENGTH: 1_000_000_000,
    sqlite3.SQLITE_LIMIT_TRIGGER_DEPTH: 1000,
    sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER: 32_766,
    sqlite3.SQLITE_LIMIT_VDBE_OP: 250_000_000,
}
"""SQLite's default limits, set explicitly because distributions raise them."""
_NO_LIMIT = (1 << 31) - 1
_NEEDS_SINGLE_ROWS = re.compile(
    r"\s*(?:insert|update|delete|replace)\b.*(?:\breturning\b|[:@$])", re.IGNORECASE | re.DOTALL
)
_RETURNING = re.compile(r"\breturning\b", re.IGNORECASE)
_DATE_CALL = re.compile(rf"\b(?:{'|'.join(DATE_FUNCTIONS)})\W*\(", re.IGNORECASE)
_DEFINITIONS = (
    "select type, tbl_name, sql from sqlite_schema where type in ('table', 'index') and sql is not null"
)
_HIDDEN_COLUMN = 1
"""Marks the columns of a virtual table that `*` omits, in `pragma table_xinfo`."""
_MAX_CACHED_TYPES = 1000
"""Max number of SELECT statements whose column types are cached."""

TRANSACTION_PRAGMAS: Final = ("legacy_alter_table", "recursive_triggers")
"""The pragmas that a transaction can turn on for its own statements."""
UNCOUNTED_STEPS: Final = 10 * STEPS_PER_CHECK
"""Steps up to which prepared statements are reused. Their step counters carry over, so the count is inexact."""
_FIRST_WORD = re.compile(r"(?:[\s;]|--[^\n]*|/\*.*?\*/)*+(\w*)", re.DOTALL)
_ROW_VERBS = frozenset(("select", "values", "with", "insert", "update", "delete", "replace"))
_MIGRATION_VERBS = frozenset(("create", "alter", "drop", "reindex"))

_RECORDING_STEP_FACTOR = 5
"""The factor by which a command's step limit grows while its changes are recorded."""


class Recorder(Protocol):
    """A hook around each statement of a command, for change data capture."""

    table: str
    """The table whose existence activates the hook."""

    def run(self, db: Any, sql: str, work: Callable[[], Any]) -> Any:
        """Call `work`, which executes `sql`, and return its result."""


class Cursor(sqlite3.Cursor):
    """A cursor that records slow statements, and distinguishes errors of a statement from failures of this node."""

    def __init__(self, connection: sqlite3.Connection, statements: "Statements") -> None:
        super().__init__(connection)
        self._statements = statements
        # `check_machine` runs commands under a profiler or tracer, and would report a clock read as a side effect.
        self._clock: Callable[[], float] = float if sys.getprofile() or sys.gettrace() else time.perf_counter
        self._sql = ""
        self._seconds = self._counted = 0.0
        """The time that the statement has taken, and how much of that time `SlowStatements` has recorded."""

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._sql, self._seconds, self._counted = sql, 0.0, 0.0
        return self._guarded(super().execute, sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._sql, self._seconds, self._counted = sql, 0.0, 0.0
        return self._guarded(super().executemany, sql, parameters)

    def fetchone(self) -> Any:
        return self._guarded(super().fetchone)

    def fetchmany(self, size: int | None = 1) -> list[Any]:
        return self._guarded(super().fetchmany, size)

    def fetchall(self) -> list[Any]:
        return self._guarded(super().fetchall)

    def __next__(self) -> Any:
        return self._guarded(super().__next__)

    def _guarded(self, call: Callable[..., T], *arguments: Any) -> T:
        """Call an `sqlite3.Cursor` method, time it, and translate its errors."""
        began = self._clock()
        try:
            result = call(*arguments)
        except sqlite3.Error as error:
            explained = self._statements.explained(error)
            if isinstance(explained, TooManySteps):
                self._statements.slow.add(self._sql, self._seconds + self._clock() - began, self._counted)
            raise explained from error
        self._seconds += self._clock() - began
        if self._seconds >= 1.1 * self._counted + SLOW_SECONDS:
            self._statements.slow.add(self._sql, self._seconds, self._counted)
            self._counted = self._seconds
        return result


class RowByRowCursor(Cursor):
    """A cursor whose `executemany` runs row by row, for statements that Python versions treat differently."""

    rowcount = 0

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        for row in parameters:
            self.execute(*_bind_by_name(sql, row)).fetchall()
            self.rowcount += super().rowcount
        return self


class Statements:
    """An SQLite connection that executes a statement identically on all replicas, or rejects it.

    The subclass `Transactions` sets the fields that say which kind of transaction is running.
    """

    _connection: sqlite3.Connection
    _functions: DeterministicFunctions
    _file: Path | None
    """The scratch file; None: the database is in memory."""

    def __init__(self, max_steps: int) -> None:
        self.max_steps = max_steps
        """Max SQLite VM steps per command or query."""
        self.max_growth = MAX_GROWTH
        """Max bytes by which one command may grow the database."""
        self._limits = CommandLimits()
        self._is_growth_limited = False
        """Whether the running work may be stopped by the growth limit, which a commit or a redo never is."""
        self._is_light_trial = False
        """Whether a dry run is open that has only read and changed rows, with few steps."""
        self._pragmas: Sequence[str] = ()
        """The `TRANSACTION_PRAGMAS` that the next statement needs."""
        self._active_pragmas: Sequence[str] = ()
        """The `TRANSACTION_PRAGMAS` that are on. They are switched lazily, because that expires prepared statements."""
        self.slow = SlowStatements()
        self._rules = StatementRules()
        self._in_command = False
        self._in_own_transaction = False
        """Whether the running command has an SQLite transaction to itself."""
        self._may_continue_in_thread = False
        """Whether the running query may restart in a background thread."""
        self._watch: QueryWatch | None = None
        self._cursors: list[weakref.ref[Cursor]] = []
        """The cursors of the running command or query. An open cursor would block the end of the transaction."""
        self._row_ids = RowIds(self._rules)
        self._types: dict[str, list[str]] = {}
        self._level = LEVEL
        """The feature level whose functions and limits are installed on the connection."""
        self._has_date_index = False
        """Whether any table has, or once had, an index or generated column with a date function."""
        self.recorder: Recorder | None = None
        self._has_recorder_table: bool | None = None
        """Whether the recorder's table exists; None until that is looked up."""
        self._last_statement_number = 0
        """A counter that makes statement texts unique, so that each is prepared afresh with a step count of zero."""

    def execute(self, sql: str, parameters: Sequence[Value] | dict[str, Value] = (), /) -> Cursor:
        """Execute one statement, as `sqlite3.Connection.execute` does.

        Example:
            self.db.execute("update stock set count = count - ? where item = ?", (count, item))

        Raises:
            NotReplicable: the statement could behave differently on another node.
            TooManySteps: the command or query exceeded its step limit.
            sqlite3.Error: the statement failed, as it does on every node.
        """
        if self.is_recorded:
            return self._record(sql, lambda: self._execute(sql, parameters))
        return self._execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Sequence[Value]], /) -> Cursor:
        """Execute one statement for each row of parameters. Raises the same errors as `execute`."""
        if self.is_recorded:
            return self._record(sql, lambda: self._execute_many(sql, parameters))
        return self._execute_many(sql, parameters)

    @property
    def is_recorded(self) -> bool:
        """Whether statements currently pass through the `recorder`."""
        if self.recorder is None or self._rules.is_query:
            return False
        if self._has_recorder_table is None:
            find = f"select exists (select 1 from sqlite_schema where name = '{self.recorder.table}')"
            self._has_recorder_table = bool(self._execute_own(find).fetchone()[0])
        return self._has_recorder_table

    @contextmanager
    def recursive_triggers(self) -> Iterator[None]:
        """Enable recursive triggers in the block, so that triggers also fire for rows that `or replace` deletes."""
        pragmas, self._pragmas = self._pragmas, (*self._pragmas, "recursive_triggers")
        try:
            yield
        finally:
            self._pragmas = pragmas

    def _record(self, sql: str, work: Callable[[], Cursor]) -> Cursor:
        assert self.recorder is not None, "only called while a recorder is set"
        if self._in_own_transaction:
            self._rules.max_steps = _RECORDING_STEP_FACTOR * self._limits.step_factor * self.max_steps
        cursor: Cursor = self.recorder.run(self, sql, work)
        return cursor

    def _execute(self, sql: str, parameters: Sequence[Value] | dict[str, Value]) -> Cursor:
        if (
            _PRAGMA.match(sql)
            and words(sql) in _READS_APPLICATION_ID
            and self._rules.context.level >= SETS_SQL_HEADER
        ):
            sql = _SELECT_APPLICATION_ID
        cursor = self._cursor()
        try:
            if self._same_on_all_builds:
                cursor.execute(*_bind_by_name(self._mark_statement(sql), parameters))
            else:
                cursor.execute(self._mark_statement(sql), parameters)
        finally:
            self._rules.computes_index = False
        if self._rules.is_query:
            return cursor
        # Some nondeterminism shows only after a statement has run: dates in new indexes, the largest rowid, and
        # EXPLAIN.
        if self._rules.changed_definitions:
            self._after_schema_change(sql)
        self._reject_max_rowid(sql, cursor.lastrowid or 0, cursor.rowcount)
        columns = cursor.description
        if columns is not None and [name for name, *_ in columns[:2]] == _EXPLAIN_COLUMNS:
            raise NotReplicable(
                "EXPLAIN tells addresses in one process: ask in a query, or EXPLAIN QUERY PLAN"
            )
        return cursor

    def _execute_many(self, sql: str, parameters: Iterable[Sequence[Value]]) -> Cursor:
        cursor = self._cursor(
            RowByRowCursor if self._same_on_all_builds and _NEEDS_SINGLE_ROWS.match(sql) else Cursor
        )
        cursor.executemany(self._mark_statement(sql), parameters)
        self._reject_max_rowid(
            sql, self._execute_own("select last_insert_rowid()").fetchone()[0], cursor.rowcount
        )
        return cursor

    def savepoint(self, statement: str) -> None:
        """Execute a `savepoint`, `release` or `rollback to` statement that a client sent within a command.

        State machine methods use `part` instead.
        """
        self._stay_in_transaction()
        self._close_cursors()
        self._execute_own(statement)
        self._reload_schema()

    @staticmethod
    def statements(script: str) -> Iterator[str]:
        """Split a script into its statements."""
        return sql_text.statements(script)

    @staticmethod
    def verb(statement: str) -> str:
        """Return the first word of a statement in lower case, or "" if there is none."""
        match = _FIRST_WORD.match(statement)
        return match[1].lower() if match else ""

    @classmethod
    def main_verb(cls, statement: str) -> str:
        """Return the `verb` of a statement, skipping its `with` clause."""
        verb = cls.verb(statement)
        return sql_text.verb_after_with(statement) if verb == "with" else verb

    def column_types(self, select: str) -> list[str]:
        """Return the declared types of the columns of a SELECT or of a RETURNING clause.

        The type of an expression is "". Any other statement has no types.
        """
        if (
            self._rules.context.level >= TYPES_OF_RETURNING
            and _RETURNING.search(select)
            and (returned := sql_text.returned_columns(select))
        ):
            return self._returned_types(*returned)
        normalised = sql_text.normalise(select)
        if normalised not in self._types:
            if len(self._types) >= _MAX_CACHED_TYPES:
                self._types.clear()
            with self._watch.paused() if self._watch else nullcontext():
                self._types[normalised] = self._view_types(sql_text.without_parameters(select))
        return self._types[normalised]

    def _cursor(self, kind: type[Cursor] = Cursor) -> Cursor:
        self._stay_in_transaction()
        if self._pragmas != self._active_pragmas and not self._rules.is_query:
            self._switch_pragmas()
        cursor = kind(self._connection, self)
        self._cursors.append(weakref.ref(cursor))
        return cursor

    def _switch_pragmas(self) -> None:
        self._active_pragmas = ("",)  # unknown, in case an interrupt ends this method halfway
        for name in TRANSACTION_PRAGMAS:
            self._execute_anew(f"pragma {name} = {name in self._pragmas:d}")
        self._active_pragmas = self._pragmas

    def _reset_limits(self) -> None:
        """Return to the ordinary limits, and count growth from the present size of the database."""
        limits = CommandLimits()
        if self._level >= SQL_TRANSACTION_OPTIONS:
            pages, page_bytes = (
                self._execute_anew(f"pragma page_{name}").fetchone()[0] for name in ("count", "size")
            )
            limits = CommandLimits(self.max_growth, pages, page_bytes)
        self._set_max_pages(limits.max_pages)
        self._limits = limits

    def _raise_limits(self, *, factor: int = 1, migration: bool = False) -> None:
        """Raise the limits of the running command or dry run, which must have its own transaction."""
        if self._level >= SQL_TRANSACTION_OPTIONS:
            limits = self._limits
            limits.factor, limits.is_migration = max(limits.factor, factor), limits.is_migration or migration
            self._rules.max_steps = max(self._rules.max_steps, limits.step_factor * self.max_steps)
            self._set_max_pages(limits.max_pages)

    def _set_max_pages(self, pages: int) -> None:
        self._execute_anew(f"pragma max_page_count = {pages}").fetchall()

    def _stay_in_transaction(self) -> None:
        """Handle a transaction that `or rollback` has ended: restart the command alone, or begin a new transaction."""
        if self._in_command and not self._connection.in_transaction:  # undone by `or rollback`
            if not self._in_own_transaction:
                raise NeedsOwnTransaction
            self._execute_own("begin")

    def _mark_statement(self, sql: str) -> str:
        """Begin a user's statement, and return its text with a comment in front.

        The comment keeps the text from matching one of raftlog's cached statements, which skipped authorization. A
        trailing comment could end up in the schema.
        """
        self._rules.begin_statement(sql)
        if self._rules.is_query:
            if self._watch and (stop := self._watch.error()):
                raise stop
            return _QUERY_MARK + sql
        if self._in_own_transaction:
            verb = self.verb(sql)
            if verb in _MIGRATION_VERBS and not self._limits.is_migration:
                self._raise_limits(migration=True)
            self._is_light_trial &= verb in _ROW_VERBS and self._rules.steps < UNCOUNTED_STEPS
            if not self._is_light_trial:
                self._last_statement_number += 1
                return f"-- {self._last_statement_number}\n" + sql
        return "-- command\n" + sql

    def explained(self, error: sqlite3.Error) -> BaseException:
        """Translate an SQLite error into the exception to raise."""
        if self._watch and (stop := self._watch.error()):
            return stop
        code = getattr(error, "sqlite_errorcode", 0)
        if code == sqlite3.SQLITE_FULL and self._is_out_of_rowids():
            return sqlite3.OperationalError(f"a table has no more ids: its last one was {MAX_ROWID}")
        if code == sqlite3.SQLITE_FULL and self._is_growth_limited and self._limits.explain_full(self._file):
            if not self._in_own_transaction:
                return NeedsOwnTransaction()
            return TooMuchGrowth(
                f"stopped after adding {self._limits.max_bytes:,} bytes to the database: do less at once"
                + self._limit_advice("max_growth")
            )
        # A corrupt virtual table is no fault of the node's: someone wrote to the tables behind it.
        if code & 0xFF in _NODE_FAILURES and code != sqlite3.SQLITE_CORRUPT_VTAB:
            return LocalFailure(f"the scratch file of the database failed: {error}")
        # Only exactly counted steps may fail a command. At a provisional limit, restart it alone; restart a slow
        # query in a thread.
        if code == sqlite3.SQLITE_INTERRUPT or self._rules.function_exceeded_limit:
            if not self._rules.exceeded_limit:
                return CallInterrupted()
            if self._in_own_transaction or (self._rules.is_query and not self._may_continue_in_thread):
                return TooManySteps(
                    f"stopped after {self._rules.max_steps:,} steps: use an index, or do less at once"
                    + self._limit_advice("max_steps")
                )
            return NeedsThread() if self._rules.is_query else NeedsOwnTransaction()
        if self._rules.rejection:
            return NotReplicable(self._rules.rejection)
        return error

    def _limit_advice(self, attribute: str) -> str:
        if self._rules.is_query or self._level < SQL_TRANSACTION_OPTIONS:
            return ""
        return f"; to raise the limit, set the driver's option limit_factor, or {attribute} in your class"

    def _close_cursors(self) -> None:
        for reference in self._cursors:
            if (cursor := reference()) is not None:
                cursor.close()
        self._cursors.clear()

    def _install_rules(self) -> DeterministicFunctions:
        """Install the authorizer, progress handler, limits and SQL functions on the connection."""
        connection, functions = self._connection, DeterministicFunctions(self._connection, self._rules)
        self._functions = functions
        self._library_functions = OrmFunctions(connection, self._rules)
        self._set_level(LEVEL)
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _MAX_VALUE_BYTES)
        connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        connection.set_authorizer(self._rules.authorize)
        connection.set_progress_handler(self._rules.count_steps, STEPS_PER_CHECK)
        return functions

    @property
    def _same_on_all_builds(self) -> bool:
        """Whether the feature level makes statements behave identically under every SQLite build and Python version."""
        return self._level >= SAME_ON_ALL_BUILDS_LEVEL

    def _set_level(self, level: int) -> None:
        """Install the SQL functions and limits of a feature level."""
        self._level, uniform = level, level >= SAME_ON_ALL_BUILDS_LEVEL
        self._library_functions.set_level(level)
        self._functions.add_dates(self._connection, indexed=uniform)
        for limit, default in _LIMITS.items():
            self._connection.setlimit(limit, default if uniform else _NO_LIMIT)

    def _reject_max_rowid(self, sql: str, last: int, rows: int) -> None:
        if reason := self._row_ids.rejection(self._execute_own, self._execute_anew, sql, last, rows):
            self._rules.fatal_error = reason
            raise NotReplicable(reason)

    def _after_schema_change(self, sql: str) -> None:
        """Update the rowid columns and the date triggers after a statement changed tables or indexes."""
        self._record_rowid_columns(self._rules.changed_definitions)
        if self._has_date_index or _DATE_CALL.search(sql):
            self._create_date_triggers()

    def _record_rowid_columns(self, tables: Iterable[str]) -> None:
        """Add the integer primary keys of these tables to the known rowid columns."""
        for table in tables:
            for _, name, kind, _, _, key in self._execute_own(
                f"pragma table_info({sql_text.quoted(table)})"
            ).fetchall():
                if key and kind.lower() == "integer":
                    self._rules.id_columns.add(name.lower())

    def _create_date_triggers(self) -> None:
        """Create temporary triggers that reject rows whose index entries or generated columns use the current time.

        SQLite does this for its built-in date functions, but cannot for raftlog's replacements.
        """
        for (name,) in self._execute_own(
            "select name from sqlite_temp_schema where type = 'trigger'"
        ).fetchall():
            self._execute_own(f"drop trigger temp.{sql_text.quoted(name)}")
        # Collect the date function calls in each table's indexes and generated columns.
        checks = defaultdict[str, list[tuple[str, str]]](list)
        if self._same_on_all_builds:
            for kind, table, sql in self._execute_own(_DEFINITIONS).fetchall():
                code = sql_text.generated_expressions(sql) if kind == "table" else "(" + sql.partition("(")[2]
                for call in sql_text.calls(code, DATE_FUNCTIONS):
                    checks[table].append(call)
        # Repeat each call on the new row through `raftlog_index`, which rejects "now".
        for table, calls in checks.items():
            self._has_date_index = True
            columns = {
                name.lower()
                for _, name, *_ in self._execute_own(f"pragma table_xinfo({sql_text.quoted(table)})")
            }
            body = " ".join(
                "select "
                f"raftlog_index({', '.join(filter(None, (repr(name), qualify_columns(arguments, columns, 'new'))))});"
                for name, arguments in calls
            )
            for event in ("insert", "update"):
                name = sql_text.quoted(f"{event} {table}")
                self._execute_own(
                    f"create temp trigger {name} before {event} on main.{sql_text.quoted(table)} begin {body} end"
                )

    def _execute_own(self, sql: str, *, counted: bool = False) -> sqlite3.Cursor:
        """Execute an internal statement, which bypasses the authorizer and by default the step limit."""
        self._rules.privileged, self._rules.counts_steps = True, counted
        try:
            return self._connection.execute(sql)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF in _NODE_FAILURES:
                raise self.explained(error) from error
            raise
        finally:
            self._rules.privileged, self._rules.counts_steps = False, True

    def _execute_anew(self, sql: str) -> sqlite3.Cursor:
        """Execute an internal statement without the statement cache, as pragmas require. Its steps count from zero."""
        self._last_statement_number += 1
        return self._execute_own(f"-- {self._last_statement_number}\n{sql}", counted=True)

    def _reset_last_rowid(self) -> None:
        """Reset `last_insert_rowid()` and `changes()`, whose earlier values a restored replica would not know."""
        self._execute_own("insert or replace into temp.raftlog_zero values (0)")

    def _is_out_of_rowids(self) -> bool:
        """Return whether a table with AUTOINCREMENT has run out of rowids."""
        tables = self._execute_own(
            "select printf('\"%w\"', name) from sqlite_schema where sql like '%autoincrement%'"
        )
        return any(
            self._execute_own(
                f"select exists (select 1 from sqlite_sequence where cast(seq as integer) = {MAX_ROWID}) "
                f"or exists (select 1 from {table} where _rowid_ = {MAX_ROWID})"
            ).fetchone()[0]
            for (table,) in tables.fetchall()
        )

    def _returned_types(self, table: str, items: list[str]) -> list[str]:
        """Return the declared types of a RETURNING clause's items. Uncached, so all replicas count the same steps."""
        columns = self._execute_anew(f"pragma table_xinfo({sql_text.quoted(table)})").fetchall()
        declared = {name.lower(): kind for _, name, kind, *_, hidden in columns if hidden != _HIDDEN_COLUMN}
        types = list[str]()
        for item in items:
            types += declared.values() if item == "*" else [declared.get(item, "")]
        return types

    def _view_types(self, select: str) -> list[str]:
        """Return the declared column types of a SELECT through a temporary view, as `sqlite3` hides them."""
        try:
            self._execute_own(f"create temp view raftlog_view as {select}")
        except (sqlite3.Error, sqlite3.Warning):
            return []
        try:
            cursor = self._execute_own("select type from pragma_table_info('raftlog_view', 'temp')")
            self._rules.counts_steps = False  # to the last row
            return [kind for (kind,) in cursor]
        finally:
            self._execute_own("drop view temp.raftlog_view")  # after which steps count again

    def _reload_schema(self) -> None:
        """Reload the schema if it may have changed, so that planner statistics match a restored replica's."""
        if self._rules.changes_schema:
            self._has_recorder_table = None
            self._execute_anew("pragma writable_schema = reset")

    def _table_names(self) -> set[str]:
        names = self._execute_own("select name from sqlite_schema where type = 'table'")
        return {name.lower() for (name,) in names}

    def _referenced_tables(self) -> set[str]:
        """Return the lower-case names of the tables that other tables reference by foreign key."""
        references = self._execute_own(
            'select keys."table", child.name from sqlite_schema child, pragma_foreign_key_list(child.name) keys '
            "where child.type = 'table' order by 1"  # sorted, all is read before the rules apply again
        )
        return {parent.lower() for parent, child in references if parent.lower() != child.lower()}

    def _refresh_schema_info(self) -> None:
        """Refresh what is cached about the schema: column types, shadow tables, and deferred foreign keys.

        Deferred keys are checked at commit, so if there are any, each command is committed at once.
        """
        self._types.clear()
        self._has_recorder_table = None
        (self._has_deferred_keys,) = self._execute_own(
            "select exists (select 1 from sqlite_schema where sql like '%deferred%')"
        ).fetchone()
        tables = self._execute_own("pragma table_list").fetchall()  # nothing before SQLite 3.37
        self._rules.shadow_tables = {name for _, name, kind, *_ in tables if kind == "shadow"}


def _bind_by_name(sql: str, parameters: Any) -> tuple[str, Any]:
    """Return a statement and its parameters in a form that every Python version accepts."""
    if isinstance(parameters, dict) or not parameters or not (":" in sql or "@" in sql or "$" in sql):
        return sql, parameters
    return sql_text.by_name(sql, parameters)


class _RowidTables(NamedTuple):
    """The tables in which a statement assigns rowids."""

    reported: list[str]
    """Tables with direct inserts, for which SQLite reports the last rowid."""
    unreported: list[str]
    """Tables in which a trigger inserts rows, or an UPDATE changes the rowid."""


class RowIds:
    """Checks after each statement that no table holds the largest rowid, after which SQLite picks random ones."""

    def __init__(self, rules: StatementRules) -> None:
        """Use `rules` to learn which tables a statement writes. SQLite reports that only while preparing it."""
        self._rules = rules
        self._known: dict[str, _RowidTables] = {}

    def rejection(self, run: Run, run_anew: Run, sql: str, last: int, rows: int) -> str | None:
        """Return why the statement that just ran must be rolled back, or None.

        Args:
            run: executes an internal statement.
            run_anew: executes an internal statement, bypassing the cache of prepared statements.
            sql: the statement that ran.
            last: the last rowid that SQLite reports.
            rows: the number of rows that the statement changed.
        """
        if last <= _MAYBE_RANDOM_ROWID and self._rules.context.level < SAME_ON_ALL_BUILDS_LEVEL:
            return None
        if self._rules.was_authorized or sql not in self._known:
            self._remember_tables(run_anew, sql)
        reported, unreported = self._known[sql]
        if last > _MAYBE_RANDOM_ROWID or (rows != 1 and reported):
            return _max_rowid_rejection(run, [*reported, *unreported])
        return _max_rowid_rejection(run, unreported) if unreported else None

    def _remember_tables(self, run_anew: Run, sql: str) -> None:
        if not self._rules.was_authorized:  # still in SQLite's cache, but evicted from ours
            self._rules.begin_statement(sql)
            with suppress(sqlite3.Error):  # it lacks its parameters
                run_anew(f"explain {sql}")
        if len(self._known) > _MAX_CACHED_STATEMENTS:
            self._known.clear()
        self._known[sql] = _RowidTables(
            sorted(self._rules.inserted_tables), sorted(self._rules.other_id_tables)
        )


def _max_rowid_rejection(run: Run, tables: list[str]) -> str | None:
    full = next((table for table in tables if has_max_rowid(run, table)), None)
    return full and f"{full} has a row with the id {MAX_ROWID}, after which SQLite picks ids by chance"


def has_max_rowid(run: Run, table: str) -> bool:
    """Return whether the table has a row with the largest rowid."""
    try:
        return run(f"select 1 from {quoted(table)} where _rowid_ = {MAX_ROWID}").fetchone() is not None
    except sqlite3.OperationalError:  # the table is WITHOUT ROWID, or was dropped
        return False


class SlowStatement(NamedTuple):
    """Statistics of the slow executions of one statement."""

    text: str
    """The statement, with `?` in place of its values."""
    runs: int
    seconds: float
    """The total time of the slow executions."""
    longest: float


class SlowStatements:
    """The 100 statements with the most total time in slow executions. Thread-safe."""

    def __init__(self) -> None:
        self._by_text: dict[str, SlowStatement] = {}
        self._lock = threading.Lock()

    def add(self, sql: str, seconds: float, already_recorded: float) -> None:
        """Record that an execution has taken `seconds` so far, of which `already_recorded` were recorded earlier."""
        text = " ".join(without_values(sql[:_MAX_TEXT_LENGTH]).split())
        if not self._lock.acquire(blocking=False):  # never delay a statement for statistics
            return
        try:
            previous = self._by_text.pop(text, SlowStatement(text, 0, 0.0, 0.0))
            if len(self._by_text) >= _MAX_SLOW_STATEMENTS:
                del self._by_text[min(self._by_text.values(), key=lambda statement: statement.seconds).text]
            self._by_text[text] = SlowStatement(
                text,
                previous.runs + (not already_recorded),
                previous.seconds + seconds - already_recorded,
                max(previous.longest, seconds),
            )
        finally:
            self._lock.release()

    def slowest(self) -> list[SlowStatement]:
        """Return the statements by total time, the slowest first."""
        with self._lock:
            return sorted(self._by_text.values(), key=lambda statement: -statement.seconds)
