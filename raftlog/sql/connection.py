"""`RuledConnection`: an SQLite connection with raftlog's authorizer, SQL functions and limits."""

import sqlite3
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from raftlog.core.versions import LEVEL
from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.local_failure import LocalFailure
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3, RELEASE_0_4
from raftlog.sql.activity import Activity
from raftlog.sql.authorizer import STEPS_PER_CHECK, StatementRules
from raftlog.sql.command_limits import CommandLimits
from raftlog.sql.database_file import FILE_FAILURES
from raftlog.sql.errors import NeedsOwnTransaction, NeedsThread, NotReplicable, TooManySteps, TooMuchGrowth
from raftlog.sql.functions.deterministic_functions import DeterministicFunctions
from raftlog.sql.functions.orm_functions import OrmFunctions
from raftlog.sql.functions.user_functions import SqlFunction, UserFunctions
from raftlog.sql.past.legacy_classifier import LegacyStatement
from raftlog.sql.row_ids import MAX_ROWID
from raftlog.sql.slow_statements import SlowStatements
from raftlog.sql.text.classifier import SqlStatement

_MAX_VALUE_BYTES = 16 << 20
"""Max size of a string, blob or row, in bytes."""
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


class RuledConnection:
    """Runs raftlog's internal statements, enforces the limits, and translates SQLite's errors.

    The object outlives its `sqlite3.Connection`, which is replaced when a snapshot is restored.
    """

    raw: sqlite3.Connection
    file: Path | None
    """The scratch file; None: the database is in memory."""

    def __init__(self, max_steps: int, max_growth: int) -> None:
        self.max_steps = max_steps
        self.max_growth = max_growth
        self.rules: Final = StatementRules()
        self.activity: Final = Activity()
        self.limits = CommandLimits()
        self.slow = SlowStatements()
        self.level = LEVEL
        """The feature level whose functions and limits are installed."""
        self._last_statement_number = 0

    def attach(self, raw: sqlite3.Connection, file: Path | None, release: Callable[[], object]) -> None:
        """Install the rules on `raw`. `close`, or else garbage collection, calls `release`, which must close `raw`."""
        self.raw, self.file = raw, file
        self._user_functions = UserFunctions(raw)
        self._functions = DeterministicFunctions(raw, self.rules)
        self._library_functions = OrmFunctions(raw, self.rules)
        self._finalizer = weakref.finalize(self, _close, release, self._functions)
        self.set_level(LEVEL)
        raw.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, _MAX_VALUE_BYTES)
        raw.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        raw.set_authorizer(self.rules.authorize)
        raw.set_progress_handler(self.rules.count_steps, STEPS_PER_CHECK)

    def close(self) -> None:
        self._finalizer()

    def classifier(self, level: int | None = None) -> type[SqlStatement]:
        """Return the classifier for a feature level, by default for the level of the running command or query."""
        if level is None:
            level = 0 if self.activity.is_migrating else self.rules.context.level
        return SqlStatement if level >= RELEASE_0_4 else LegacyStatement

    def split(self, script: str) -> Iterator[str]:
        """Split a script into statements by the rules of the running work."""
        return self.classifier().split(script)

    def install_functions(self, functions: Sequence[SqlFunction]) -> bool:
        """Register a class's SQL functions if the feature level has them. Return whether that changed anything."""
        return self._user_functions.install(functions if self.level >= RELEASE_0_3 else ())

    def set_level(self, level: int) -> None:
        """Install the SQL functions and limits of a feature level."""
        self.level, uniform = level, level >= RELEASE_0_2
        self._library_functions.set_level(level)
        self._functions.add_dates(self.raw, indexed=uniform)
        for limit, default in _LIMITS.items():
            self.raw.setlimit(limit, default if uniform else _NO_LIMIT)

    @property
    def same_on_all_builds(self) -> bool:
        """Whether the feature level makes statements behave identically under every SQLite build and Python version."""
        return self.level >= RELEASE_0_2

    @property
    def agreed_level(self) -> int:
        """The level of the running command, or the level at a migration's log position, on which all replicas agree."""
        return self.activity.migration_level if self.activity.is_migrating else self.rules.context.level

    def execute_own(self, sql: str, *, counted: bool = False) -> sqlite3.Cursor:
        """Execute an internal statement, which bypasses the authorizer and by default the step limit."""
        self.rules.privileged, self.rules.counts_steps = True, counted
        try:
            return self.raw.execute(sql)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF in FILE_FAILURES:
                raise self.explained(error) from error
            raise
        finally:
            self.rules.privileged, self.rules.counts_steps = False, True

    def execute_anew(self, sql: str) -> sqlite3.Cursor:
        """Execute an internal statement without the statement cache, as pragmas require. Its steps count from zero."""
        return self.execute_own(self.uncached(sql), counted=True)

    def uncached(self, sql: str) -> str:
        """Return a unique text for a statement, so that SQLite prepares it afresh with a step count of zero."""
        self._last_statement_number += 1
        return f"-- {self._last_statement_number}\n" + sql

    def stay_in_transaction(self) -> None:
        """Handle a transaction that `or rollback` has ended: restart the command alone, or begin a new transaction."""
        if self.activity.in_command and not self.raw.in_transaction:  # undone by `or rollback`
            if not self.activity.in_own_transaction:
                raise NeedsOwnTransaction
            self.execute_own("begin")

    def reset_last_rowid(self) -> None:
        """Reset `last_insert_rowid()` and `changes()`, whose earlier values a restored replica would not know."""
        self.execute_own("insert or replace into temp.raftlog_zero values (0)")

    @contextmanager
    def kept_counters(self) -> Iterator[None]:
        """Restore `changes()` and `last_insert_rowid()` after the block, unless the block raises."""
        [(changes, last_rowid)] = self.execute_own(self.uncached("select changes(), last_insert_rowid()"))
        yield
        self.execute_own("delete from temp.raftlog_zero")
        if not changes:  # the statement below then inserts no row
            self.execute_own(f"insert into temp.raftlog_zero values ({last_rowid})")
        self.execute_own(
            f"with recursive counter(n) as (select 1 union all select n + 1 from counter limit {changes}) "
            f"insert or replace into temp.raftlog_zero select {last_rowid} from counter"
        )

    def reset_limits(self) -> None:
        """Return to the ordinary limits, and count growth from the present size of the database."""
        limits = CommandLimits()
        if self.level >= RELEASE_0_3:
            pages, page_bytes = (
                self.execute_anew(f"pragma page_{name}").fetchone()[0] for name in ("count", "size")
            )
            limits = CommandLimits(self.max_growth, pages, page_bytes)
        self.set_max_pages(limits.max_pages)
        self.limits = limits

    def raise_limits(self, *, factor: int = 1, migration: bool = False) -> None:
        """Raise the limits of the running command or dry run, which must have its own transaction."""
        if self.level >= RELEASE_0_3:
            limits = self.limits
            limits.factor, limits.is_migration = max(limits.factor, factor), limits.is_migration or migration
            self.rules.max_steps = max(self.rules.max_steps, limits.step_factor * self.max_steps)
            self.set_max_pages(limits.max_pages)

    def set_max_pages(self, pages: int) -> None:
        self.execute_anew(f"pragma max_page_count = {pages}").fetchall()

    def explained(self, error: sqlite3.Error) -> BaseException:
        """Translate an SQLite error into the exception to raise."""
        failure, self._user_functions.node_failure = self._user_functions.node_failure, None
        if failure is not None:
            return failure
        if self.activity.watch and (stop := self.activity.watch.error()):
            return stop
        code = getattr(error, "sqlite_errorcode", 0)
        if code == sqlite3.SQLITE_FULL and self._is_out_of_rowids():
            return sqlite3.OperationalError(f"a table has no more ids: its last one was {MAX_ROWID}")
        if (
            code == sqlite3.SQLITE_FULL
            and self.activity.is_growth_limited
            and self.limits.explain_full(self.file)
        ):
            if not self.activity.in_own_transaction:
                return NeedsOwnTransaction()
            return TooMuchGrowth(
                f"stopped after adding {self.limits.max_bytes:,} bytes to the database: do less at once"
                + self._limit_advice("max_growth")
            )
        if code == sqlite3.SQLITE_FULL and self.activity.watch:  # never a command that is being applied
            return self.activity.watch.on_disk_full()
        # A corrupt virtual table is no fault of the node's: someone wrote to the tables behind it.
        if code & 0xFF in FILE_FAILURES and code != sqlite3.SQLITE_CORRUPT_VTAB:
            return LocalFailure(f"the scratch file of the database failed: {error}")
        # Only exactly counted steps may fail a command. At a provisional limit, restart it alone; restart a slow
        # query in a thread.
        if code == sqlite3.SQLITE_INTERRUPT or self.rules.function_exceeded_limit:
            if not self.rules.exceeded_limit:
                return CallInterrupted()
            if self.activity.in_own_transaction or (
                self.rules.is_query and not self.activity.may_continue_in_thread
            ):
                return TooManySteps(
                    f"stopped after {self.rules.max_steps:,} steps: use an index, or do less at once"
                    + self._limit_advice("max_steps")
                )
            return NeedsThread() if self.rules.is_query else NeedsOwnTransaction()
        if self.rules.rejection:
            return NotReplicable(self.rules.rejection)
        return error

    def _limit_advice(self, attribute: str) -> str:
        if self.rules.is_query or self.level < RELEASE_0_3:
            return ""
        return f"; to raise the limit, set the driver's option limit_factor, or {attribute} in your class"

    def _is_out_of_rowids(self) -> bool:
        """Return whether a table with AUTOINCREMENT has run out of rowids."""
        tables = self.execute_own(
            "select printf('\"%w\"', name) from sqlite_schema where sql like '%autoincrement%'"
        )
        return any(
            self.execute_own(
                f"select exists (select 1 from sqlite_sequence where cast(seq as integer) = {MAX_ROWID}) "
                f"or exists (select 1 from {table} where _rowid_ = {MAX_ROWID})"
            ).fetchone()[0]
            for (table,) in tables.fetchall()
        )


def _close(release: Callable[[], object], functions: DeterministicFunctions) -> None:
    release()
    functions.close()
