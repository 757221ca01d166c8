"""`Statements`: executes single SQL statements under the rules that keep replicas identical.

Its `Cursor` translates SQLite's errors and times each statement.
"""

import sqlite3
import sys
import time
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, Protocol, Self, TypeVar

from raftlog.core.ids import Micros
from raftlog.machine.state_machine import Context
from raftlog.past.levels import RELEASE_0_3, RELEASE_0_5
from raftlog.sql.authorizer import STEPS_PER_CHECK
from raftlog.sql.connection import RuledConnection
from raftlog.sql.errors import NotReplicable, TooManySteps
from raftlog.sql.functions.user_functions import SqlFunction
from raftlog.sql.past.drop_losses import DropLosses
from raftlog.sql.references.foreign_keys import ForeignKeys
from raftlog.sql.references.replacing_writes import ReplacePlan, ReplacingWrites
from raftlog.sql.row_ids import RowIds
from raftlog.sql.schema import Schema
from raftlog.sql.slow_statements import SLOW_SECONDS
from raftlog.sql.text import sql_text
from raftlog.sql.text.classifier import SqlStatement

T = TypeVar("T")


class Adaptable(Protocol):
    """A value that tells `sqlite3` what to bind in its place."""

    def __conform__(self, protocol: object, /) -> bytes: ...


Value = None | int | float | str | bytes
Parameters = Sequence[Value | Adaptable] | dict[str, Any]

DEFAULT_APPLICATION_ID = 1918987894
"""The `application_id` in the file of a new database. It means "not set", so the pragma returns 0 for it."""
_READS_APPLICATION_ID = ("pragma", "application_id"), ("pragma", "main", ".", "application_id")
_SELECT_APPLICATION_ID = (
    f"select iif(application_id = {DEFAULT_APPLICATION_ID}, 0, application_id) as application_id "
    "from pragma_application_id"
)
_QUERY_MARK = "-- query\n"
"""The prefix of a query's statements. It keeps them from reusing prepared statements that were authorized to write."""
_EXPLAIN_COLUMNS = ["addr", "opcode"]
"""The first columns of the output of EXPLAIN."""
TRANSACTION_PRAGMAS: Final = ("legacy_alter_table", "recursive_triggers")
"""The pragmas that a transaction can turn on for its own statements."""
UNCOUNTED_STEPS: Final = 10 * STEPS_PER_CHECK
"""Steps up to which prepared statements are reused. Their step counters carry over, so the count is inexact."""
_ROW_VERBS = frozenset(("select", "values", "with", "insert", "update", "delete", "replace"))
_MIGRATION_VERBS = frozenset(("create", "alter", "drop", "reindex"))
_SCHEMA_VERBS = _MIGRATION_VERBS | {"analyze"}
_BINDING_ERRORS = (
    sqlite3.ProgrammingError, sqlite3.InterfaceError, sqlite3.DataError, ValueError, OverflowError, BufferError
)  # fmt: skip
"""The errors of parameters, which end a statement before it runs."""


class Recorder(Protocol):
    """A hook around each statement of a command, for change data capture."""

    table: str
    """The table whose existence activates the hook."""
    costly_table: str
    """The table whose existence shows that some changes take several times as many steps to record."""

    def run(self, db: Any, sql: str, work: Callable[[], Any]) -> Any:
        """Call `work`, which executes `sql`, and return its result."""


class Cursor(sqlite3.Cursor):
    """A cursor that records slow statements, and distinguishes errors of a statement from failures of this node."""

    def __init__(self, connection: RuledConnection) -> None:
        super().__init__(connection.raw)
        self._ruled_connection = connection
        # `check_machine` runs commands under a profiler or tracer, and would report a clock read as a side effect.
        self._clock: Callable[[], float] = float if sys.getprofile() or sys.gettrace() else time.perf_counter
        self._sql = ""
        self._seconds = self._counted = 0.0
        """The time that the statement has taken, and how much of that time `SlowStatements` has recorded."""
        self._rows: Iterator[Any] | None = None
        """The remaining rows, once `read_ahead` has finished the statement."""

    def execute(self, sql: str, parameters: Any = (), /) -> Self:
        self._sql, self._seconds, self._counted, self._rows = sql, 0.0, 0.0, None
        return self._guarded(super().execute, sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Self:
        self._sql, self._seconds, self._counted, self._rows = sql, 0.0, 0.0, None
        return self._guarded(super().executemany, sql, parameters)

    def fetchone(self) -> Any:
        return self._guarded(super().fetchone) if self._rows is None else next(self._rows, None)

    def fetchmany(self, size: int | None = 1) -> list[Any]:
        return (
            self._guarded(super().fetchmany, size) if self._rows is None else list(islice(self._rows, size))
        )

    def fetchall(self) -> list[Any]:
        return self._guarded(super().fetchall) if self._rows is None else list(self._rows)

    def __next__(self) -> Any:
        return self._guarded(super().__next__) if self._rows is None else next(self._rows)

    def read_ahead(self) -> None:
        """Finish the statement and keep its remaining rows, because reloading the schema would abort it."""
        if self._rows is None:
            with suppress(sqlite3.ProgrammingError):  # the cursor is closed
                self._rows = iter(self.fetchall())

    def _guarded(self, call: Callable[..., T], *arguments: Any) -> T:
        """Call an `sqlite3.Cursor` method, time it, and translate its errors."""
        began = self._clock()
        try:
            result = call(*arguments)
        except sqlite3.Error as error:
            # If sqlite3 cannot bind a value to a cached statement, it raises the connection's previous error, and the
            # true error is only the context. Unlike an error that the caller is handling, that one has no traceback.
            hidden = error.__context__
            if (
                isinstance(hidden, _BINDING_ERRORS)
                and hidden.__traceback__ is None
                and self._ruled_connection.agreed_level >= RELEASE_0_5
            ):
                raise hidden from None
            explained = self._ruled_connection.explained(error)
            if isinstance(explained, TooManySteps):
                self._ruled_connection.slow.add(
                    self._sql, self._seconds + self._clock() - began, self._counted
                )
            raise explained from error
        self._seconds += self._clock() - began
        if self._seconds >= 1.1 * self._counted + SLOW_SECONDS:
            self._ruled_connection.slow.add(self._sql, self._seconds, self._counted)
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


class _QueryCursor(Cursor):
    """The cursor of a query. It hides the connection's last insert, which a restored replica would not know."""

    lastrowid = 0


class Statements:
    """Executes a user's statement identically on all replicas, or rejects it."""

    def __init__(self, connection: RuledConnection, schema: Schema, foreign_keys: ForeignKeys) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self._schema: Final = schema
        self._foreign_keys: Final = foreign_keys
        self.functions: Sequence[SqlFunction] = ()
        self._pragmas: Sequence[str] = ()
        """The `TRANSACTION_PRAGMAS` that the next statement needs."""
        self._active_pragmas: Sequence[str] = ()
        """The `TRANSACTION_PRAGMAS` that are on. They are switched lazily, because that expires prepared statements."""
        self._cursors: list[weakref.ref[Cursor]] = []
        """The cursors of the running command or query. An open cursor would block the end of the transaction."""
        self._row_ids = RowIds(self._rules)
        self._replacing: Final = ReplacingWrites(connection, schema, foreign_keys)

    def on_connect(self) -> None:
        """Set up a new SQLite connection, which has neither pragmas nor the class's functions."""
        self._active_pragmas = ()
        self._replacing.on_connect()
        self.use_functions(self.functions)

    def set_level(self, level: int) -> None:
        """Run later statements under the rules of a feature level."""
        self._connection.set_level(level)
        self.use_functions(self.functions)

    def use_functions(self, functions: Sequence[SqlFunction]) -> None:
        self.functions = functions
        if self._connection.install_functions(functions):
            # SQLite resolves the functions of indexes and generated columns while it loads the schema.
            self._connection.execute_anew("pragma writable_schema = reset")
            self._schema.forget_types()

    def execute(self, sql: str, parameters: Parameters) -> Cursor:
        losses = self._foreign_keys.before_statement(sql)
        if self._rules.is_query or not _may_change_schema(sql):
            return self._run_planned(sql, partial(self._execute, sql, parameters, losses))
        self._schema.note_definition(sql)
        with self._foreign_keys.changing_schema(sql):
            try:
                return self._execute(sql, parameters, losses)
            except sqlite3.OperationalError as error:
                return self._foreign_keys.retry(sql, error, partial(self._execute, sql, parameters, losses))

    def execute_many(self, sql: str, parameters: Iterable[Parameters]) -> Cursor:
        if self._rules.is_query or not _may_change_schema(sql):
            return self._run_planned(sql, partial(self._execute_many, sql, parameters))
        self._schema.note_definition(sql)
        with self._foreign_keys.changing_schema(sql):
            return self._execute_many(sql, parameters)

    def _run_planned(self, sql: str, run: Callable[[], Cursor]) -> Cursor:
        """Run a statement that leaves the schema alone, with the plan that it needs if it may replace rows."""
        plan = self._replacing.plan(sql, has_recursive_triggers="recursive_triggers" in self._pragmas)
        if plan is not None:
            run = partial(self._run_replacing, plan, run)
        try:
            return run()
        except sqlite3.OperationalError as error:
            return self._foreign_keys.retry(sql, error, run)

    def _run_replacing(self, plan: ReplacePlan, run: Callable[[], Cursor]) -> Cursor:
        with self.recursive_triggers() if plan.needs_recursive_triggers else nullcontext():
            if not plan.redefines:
                return run()
            self._activity.require_own_transaction()
            self._connection.stay_in_transaction()
            self._finish_cursors()
            with self._replacing.following(plan):
                cursor = run()
                self._finish_cursors()
            return cursor

    def _finish_cursors(self) -> None:
        self._cursors[:] = (reference for reference in self._cursors if reference() is not None)
        for reference in self._cursors:
            if (cursor := reference()) is not None:
                cursor.read_ahead()

    def _execute(self, sql: str, parameters: Parameters, losses: DropLosses | None) -> Cursor:
        if "default_foreign_keys" in (lower := str.lower(sql)):
            sql = self._foreign_keys.run_default_pragma(sql)
        elif "application_id" in lower and self._reads_application_id(sql):
            sql = _SELECT_APPLICATION_ID
        cursor = self._cursor(_QueryCursor if self._rules.is_query else Cursor)
        try:
            if self._connection.same_on_all_builds:
                cursor.execute(*_bind_by_name(self._mark_statement(sql), parameters))
            else:
                cursor.execute(self._mark_statement(sql), parameters)
        except _BINDING_ERRORS:
            self._check_anew(sql)
            raise
        finally:
            self._rules.computes_index = False
        if self._rules.is_query:
            return cursor
        if losses is not None:
            self._foreign_keys.after_drop(losses)
        # Some nondeterminism shows only after a statement has run: dates in new indexes, the largest rowid, and
        # EXPLAIN.
        if self._rules.changed_definitions:
            self._schema.after_change(sql)
        self._reject_max_rowid(sql, cursor.lastrowid or 0, cursor.rowcount)
        columns = cursor.description
        if columns is not None and [name for name, *_ in columns[:2]] == _EXPLAIN_COLUMNS:
            raise NotReplicable(
                "EXPLAIN tells addresses in one process: ask in a query, or EXPLAIN QUERY PLAN"
            )
        return cursor

    def _execute_many(self, sql: str, parameters: Iterable[Parameters]) -> Cursor:
        cursor = self._cursor(
            RowByRowCursor
            if self._connection.same_on_all_builds and self._connection.classifier().of(sql).needs_single_rows
            else Cursor
        )
        marked = self._mark_statement(sql)
        if self._connection.agreed_level < RELEASE_0_5:
            cursor.executemany(marked, parameters)
        else:
            if self._connection.classifier().of(sql).verb in _MIGRATION_VERBS:
                parameters = self._rows_of_definition(sql, parameters)
            try:  # uncached, because there may be no row to run: see `_check_anew`
                cursor.executemany(self._connection.uncached(marked), parameters)
            finally:
                self._rules.computes_index = False
        self._reject_max_rowid(
            sql, self._connection.execute_own("select last_insert_rowid()").fetchone()[0], cursor.rowcount
        )
        return cursor

    def savepoint(self, statement: str) -> None:
        """Execute a `savepoint`, `release` or `rollback to` statement that a client sent within a command."""
        self._connection.stay_in_transaction()
        self.close_cursors()
        self._connection.execute_own(statement)
        self._schema.reload()

    @contextmanager
    def recursive_triggers(self) -> Iterator[None]:
        """Enable recursive triggers in the block, so that triggers also fire for rows that `or replace` deletes."""
        pragmas, self._pragmas = self._pragmas, (*self._pragmas, "recursive_triggers")
        try:
            yield
        finally:
            self._pragmas = pragmas

    @contextmanager
    def drawing(
        self, time: Micros, seed: int, number: int, pragmas: Sequence[str] = (), key_mode: str = ""
    ) -> Iterator[None]:
        """Run the block's statements at log time `time`, with random numbers seeded by `seed` and `number`."""
        context = self._rules.context
        self._foreign_keys.statement_mode = key_mode
        try:
            self._rules.context = Context(log_time=time, index=seed, ordinal=number, level=context.level)
            self._pragmas = pragmas if context.level >= RELEASE_0_3 else ()
            yield
        finally:
            self._rules.context, self._pragmas = context, ()

    def close_cursors(self) -> None:
        for reference in self._cursors:
            if (cursor := reference()) is not None:
                cursor.close()
        self._cursors.clear()

    def _reads_application_id(self, sql: str) -> bool:
        statement = self._connection.classifier().of(sql)
        return (
            statement.verb == "pragma"
            and statement.words in _READS_APPLICATION_ID
            and self._rules.context.level >= RELEASE_0_3
        )

    def _cursor(self, kind: type[Cursor] = Cursor) -> Cursor:
        self._connection.stay_in_transaction()
        if self._pragmas != self._active_pragmas and not self._rules.is_query:
            self._switch_pragmas()
        cursor = kind(self._connection)
        self._cursors.append(weakref.ref(cursor))
        return cursor

    def _switch_pragmas(self) -> None:
        self._active_pragmas = ("",)  # unknown, in case an interrupt ends this method halfway
        for name in TRANSACTION_PRAGMAS:
            self._connection.execute_anew(f"pragma {name} = {name in self._pragmas:d}")
        self._active_pragmas = self._pragmas

    def _mark_statement(self, sql: str) -> str:
        """Begin a user's statement, and return its text with a comment in front.

        The comment keeps the text from matching one of raftlog's cached statements, which skipped authorization. A
        trailing comment could end up in the schema.
        """
        self._rules.begin_statement(sql)
        if _may_be_empty(sql):
            # A cached empty statement raises the connection's previous error again.
            sql = self._connection.uncached(sql)
        if self._rules.is_query:
            if self._activity.watch and (stop := self._activity.watch.error()):
                raise stop
            return _QUERY_MARK + sql
        if self._activity.in_own_transaction:
            verb = self._connection.classifier().of(sql).verb
            if verb in _MIGRATION_VERBS and not self._connection.limits.is_migration:
                self._connection.raise_limits(migration=True)
            self._activity.is_light_trial &= verb in _ROW_VERBS and self._rules.steps < UNCOUNTED_STEPS
            if not self._activity.is_light_trial:
                return self._connection.uncached(sql)
        return "-- command\n" + sql

    def _rows_of_definition(self, sql: str, rows: Iterable[T]) -> Iterator[T]:
        """Yield the rows of an `executemany` that changes the schema, and follow each change as `execute` does."""
        for row in rows:
            yield row
            self._schema.after_change(sql)

    def _check_anew(self, sql: str) -> None:
        """Prepare a statement that has not run, and raise the error that a replica without it in its cache would get.

        SQLite notices only while it runs a cached statement that the schema no longer fits the statement.
        """
        if self._connection.agreed_level >= RELEASE_0_5:
            with suppress(sqlite3.ProgrammingError):  # `executemany` prepares a SELECT, and then rejects it
                self._cursor().executemany(self._connection.uncached(sql), ())

    def _reject_max_rowid(self, sql: str, last: int, rows: int) -> None:
        if reason := self._row_ids.rejection(
            self._connection.execute_own, self._connection.execute_anew, sql, last, rows
        ):
            self._rules.fatal_error = reason
            raise NotReplicable(reason)


def _may_change_schema(sql: object) -> bool:
    # A value that is no text must fail with the same message at every feature level.
    return isinstance(sql, str) and SqlStatement.of(sql).verb in _SCHEMA_VERBS


def _may_be_empty(sql: object) -> bool:
    return isinstance(sql, str) and not SqlStatement.of(sql).verb


def _bind_by_name(sql: str, parameters: Any) -> tuple[str, Any]:
    """Return a statement and its parameters in a form that every Python version accepts."""
    if isinstance(parameters, dict) or not parameters or not (":" in sql or "@" in sql or "$" in sql):
        return sql, parameters
    return sql_text.by_name(sql, parameters)
