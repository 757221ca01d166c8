"""`StatementRules`: the authorizer and progress handler of an `SqlMachine`'s SQLite connection.

The authorizer rejects statements that could differ between replicas, and records which tables a statement touches.
The progress handler interrupts statements that exceed a step or time limit. Rejection messages become command
results, which replicas compare, so their wording must not change.
"""

import sqlite3
import time

from raftlog.core.ids import Micros
from raftlog.machine.sandbox.queries import query_time
from raftlog.machine.state_machine import Context
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_3, RELEASE_0_4
from raftlog.sql.deferred_keys import PROBE
from raftlog.sql.errors import NoValue
from raftlog.sql.text.sql_text import normalise

HEADER_PRAGMAS = ("application_id", "user_version")
"""Pragmas whose values are in the header of the database file, and so are part of the replicated state."""
_READ_PRAGMAS = frozenset(
    ("foreign_key_check", "foreign_key_list", "index_info", "index_list", "index_xinfo", "integrity_check",
     "quick_check", "table_info", "table_list", "table_xinfo")
)  # fmt: skip
_HARMLESS_PRAGMAS = frozenset(
    (("read_uncommitted", ""), *(("foreign_keys", value) for value in ("", "on", "1", "true", "yes")))
)
"""(Pragma, value) pairs that only read or confirm a setting that all nodes share. SQLAlchemy sends them on connect."""
_FOREIGN_KEY_PRAGMAS = ("foreign_keys", "defer_foreign_keys")
_PROCESS_FUNCTIONS = frozenset(
    ("fts3_tokenizer", "load_extension", "sqlite_compileoption_get", "sqlite_compileoption_used", "sqlite_offset",
     "sqlite_source_id", "sqlite_version", "total_changes")
)  # fmt: skip
"""Functions whose value depends on the process or its libraries."""
_COMMAND_FUNCTIONS = frozenset(("changes", "last_insert_rowid"))
"""Functions that report on earlier statements of the same command. In a query they would leak other clients' writes."""
_PROCESS_TABLES = ("sqlite_stmt", "sqlite_dbpage", "dbstat", "bytecode", "tables_used", "pragma_data_version")
"""Virtual tables that expose the internals of one process."""

QUERY_WRITES = "a query must not change anything"
_TEMPORARY_SCHEMA = ("sqlite_temp_master", "sqlite_temp_schema")

_REJECTED_ACTIONS = {
    sqlite3.SQLITE_ATTACH: "ATTACH reaches files beside the database",
    sqlite3.SQLITE_DETACH: "DETACH reaches files beside the database",
    sqlite3.SQLITE_TRANSACTION: "each command is a transaction already: it is undone by raising an error",
    sqlite3.SQLITE_SAVEPOINT: "each command is a transaction already: it is undone by raising an error",
    sqlite3.SQLITE_CREATE_TEMP_TABLE: "temporary tables are not part of the replicated state",
    sqlite3.SQLITE_CREATE_TEMP_INDEX: "temporary indexes are not part of the replicated state",
    sqlite3.SQLITE_CREATE_TEMP_VIEW: "temporary views are not part of the replicated state",
    sqlite3.SQLITE_CREATE_TEMP_TRIGGER: "temporary triggers are not part of the replicated state",
}
_SCHEMA_ACTIONS = frozenset(
    (sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_DROP_TABLE, sqlite3.SQLITE_CREATE_VTABLE,
     sqlite3.SQLITE_DROP_VTABLE, sqlite3.SQLITE_ANALYZE,
     # Even a failed CREATE INDEX raises SQLite's size estimate of a small table until statistics are reloaded.
     sqlite3.SQLITE_CREATE_INDEX)
)  # fmt: skip
_VIEW_ACTIONS = (sqlite3.SQLITE_CREATE_VIEW, sqlite3.SQLITE_DROP_VIEW)
_WRITE_ACTIONS = frozenset((sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE))


_ID_ACTIONS = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE)
_READ_ACTIONS = frozenset(
    (sqlite3.SQLITE_SELECT, sqlite3.SQLITE_READ, sqlite3.SQLITE_FUNCTION, sqlite3.SQLITE_RECURSIVE,
     sqlite3.SQLITE_PRAGMA)
)  # fmt: skip

_DEFINITION_ACTIONS = frozenset(
    (sqlite3.SQLITE_CREATE_TABLE, sqlite3.SQLITE_DROP_TABLE, sqlite3.SQLITE_ALTER_TABLE, sqlite3.SQLITE_CREATE_INDEX,
     sqlite3.SQLITE_DROP_INDEX)
)  # fmt: skip
_INDEX_ACTIONS = frozenset((sqlite3.SQLITE_CREATE_INDEX, sqlite3.SQLITE_REINDEX))


UNREAD_TIME = -1
"""The log time in the context of a query that has not read the clock."""

STEPS_PER_CHECK = 100_000
"""SQLite VM steps between two calls of the progress handler: about a millisecond."""


class StatementRules:
    """The permissions, limits and observed effects of the running command or query.

    SQLite reports only that a statement was denied; `rejection` holds the reason. This object must not refer to the
    `Database`, because the connection keeps this object alive.
    """

    def __init__(self) -> None:
        self.context = Context()
        """The context of the command. A query's context has no log time until the query asks for `now`."""
        self.direct_call_time: Micros = 0
        """The time of a command that a program calls directly, as in a unit test, if its context has no time."""
        self.privileged = False
        """Whether raftlog's own statement is running, which bypasses all rules."""
        self.is_query = False
        self.statement = ""
        """The text of the current statement."""
        self.was_authorized = False
        """Whether SQLite called the authorizer for the current statement, which it skips for a cached statement."""
        self.changed_definitions = set[str]()
        """The tables and indexes that the current statement may create, alter or drop."""
        self.computes_index = False
        """Whether the current statement is computing index entries, which must not depend on the current time."""
        self.rejection = ""
        """The reason why the last statement was rejected, or ""."""
        self.fatal_error = ""
        """The reason why the command must roll back even if it caught the error, or ""."""
        self.changes_schema = False
        """Whether the command prepared a statement that may change the schema or the planner's statistics."""
        self.allows_foreign_key_pragmas = False
        """Whether the command's foreign key pragmas are allowed, because they have already been put into effect."""
        self.has_migrations = False
        """The state machine counts its migrations in `user_version`, so statements may not set that pragma."""
        self.inserted_tables = set[str]()
        """Tables into which the current statement inserts rows directly."""
        self.other_id_tables = set[str]()
        """Tables in which the current statement assigns rowids that `last_insert_rowid()` does not report."""
        self.id_columns = {"rowid", "_rowid_", "oid"}
        """The lower-case names of all columns that are the rowid of some table."""
        self.touched_names = set[str]()
        """The lower-case names of all objects that the command's statements may change."""
        self.shadow_tables = set[str]()
        """Tables in which virtual tables keep their content."""
        self.steps = 0
        """VM steps used by the command or query so far, accurate to `STEPS_PER_CHECK`."""
        self.max_steps = 0
        self.counts_steps = True
        """Whether the current statement counts toward the limit."""
        self.deadline = 0.0
        """The monotonic time at which a query has blocked its node for too long."""
        self._ran_too_long = False
        self.function_exceeded_limit = False
        """Whether one of raftlog's SQL functions aborted the current statement at the step limit."""

    def begin(self, context: Context, max_steps: int) -> None:
        """Reset the state for a new command or query."""
        self.context, self.steps, self.max_steps = context, 0, max_steps
        self.fatal_error = ""
        self.changes_schema = self._ran_too_long = self.allows_foreign_key_pragmas = False
        self.touched_names.clear()

    def begin_statement(self, sql: str) -> None:
        """Reset the state for a new statement."""
        self.statement, self.rejection, self.was_authorized = sql, "", False
        self.function_exceeded_limit = False
        self.changed_definitions.clear()
        self.inserted_tables.clear()
        self.other_id_tables.clear()

    def now(self) -> Micros:
        """Return the time that SQL sees. A query reads the clock only once, and only if it needs the time."""
        if self.is_query and self.context.log_time == UNREAD_TIME:
            present = query_time()  # which tells a watch that the result depends on the time
            self.context.log_time = time.time_ns() // 1000 if present is None else present.log_time
        return self.context.log_time or self.direct_call_time

    @property
    def exceeded_limit(self) -> bool:
        """Whether the command or query has exceeded its step or time limit."""
        return self._ran_too_long or self.steps > self.max_steps

    @property
    def settable_pragmas(self) -> tuple[str, ...]:
        """The `HEADER_PRAGMAS` that the current command may set."""
        if self.context.level < RELEASE_0_3:
            return ()
        return ("application_id",) if self.has_migrations else HEADER_PRAGMAS

    def count_steps(self) -> int:
        """Count steps as SQLite's progress handler. Return 1 to interrupt the statement at the limit."""
        if not self.counts_steps:
            return 0  # never interrupt raftlog's own statements, such as the rollback after a limit
        self.steps += STEPS_PER_CHECK
        return int(self.exceeded_limit)

    def charge_steps(self, steps: int) -> None:
        """Count the work of a Python SQL function, in advance, as this many VM steps.

        Raises:
            NoValue: the steps exceed the limit.
        """
        self.steps += steps
        if self.exceeded_limit:
            self.function_exceeded_limit = True
            raise NoValue("too many steps")

    def check_time(self) -> int:
        """Act as the progress handler of a query that blocks the node. Return 1 to interrupt it at the deadline.

        Counting steps is not enough here, because a few steps can take long when they read from disk.
        """
        if not self.counts_steps:
            return 0  # never interrupt raftlog's own statements
        self._ran_too_long = time.monotonic() >= self.deadline
        return int(self._ran_too_long)

    def authorize(
        self, action: int, first: str | None, second: str | None, database: str | None, trigger: str | None
    ) -> int:
        """Allow or deny one action of a statement that SQLite is preparing, and record what the action touches.

        The arguments are those of a `sqlite3.Connection.set_authorizer` callback.
        """
        # Record rowid assignments first: `RowIds` also learns them from a privileged EXPLAIN.
        if action in _ID_ACTIONS:
            self._record_rowid_tables(action, first or "", second or "", unreported=trigger is not None)
        if self.privileged:
            return sqlite3.SQLITE_OK
        self.was_authorized = True
        if action == sqlite3.SQLITE_READ and first in _TEMPORARY_SCHEMA and self.context.level >= RELEASE_0_2:
            return sqlite3.SQLITE_IGNORE  # ORMs list temporary tables: hide raftlog's own
        reads_data_version = (action, first) == (sqlite3.SQLITE_PRAGMA, "data_version")
        if reads_data_version and "data_version" not in self.statement.lower():
            return sqlite3.SQLITE_OK  # FTS5 asks by itself whether another connection has written
        if (
            self.allows_foreign_key_pragmas
            and action == sqlite3.SQLITE_PRAGMA
            and (first or "").lower() in _FOREIGN_KEY_PRAGMAS
        ):
            return sqlite3.SQLITE_OK
        if (
            action == sqlite3.SQLITE_PRAGMA
            and (pragma := (first or "").lower()) in HEADER_PRAGMAS
            and database in (None, "main")
            and self.context.level >= RELEASE_0_3
        ):
            return self._authorize_header_pragma(pragma, sets=second is not None)
        # Past the special cases, apply the general rules, and then the stricter ones for queries.
        reason = _rejection_reason(action, first or "", second or "") or self._shadow_table_rejection(
            action, first, second
        )
        connects_virtual_table = (action, first) == (
            sqlite3.SQLITE_UPDATE,
            "sqlite_master",
        )  # SQLite reports this update when it connects to a virtual table
        if reason is None and self.is_query and action not in _READ_ACTIONS and not connects_virtual_table:
            reason = QUERY_WRITES
        if (
            self.is_query
            and action == sqlite3.SQLITE_FUNCTION
            and (second or "").lower() in _COMMAND_FUNCTIONS
        ):
            reason = f"{second}() tells of the command that asks: ask in the one that writes, or let it return the id"
        if reason is not None:
            self.rejection = reason
            return sqlite3.SQLITE_DENY
        # The action is allowed. Record its effects for the checks after the statement and at commit.
        if action not in _READ_ACTIONS:
            self.touched_names.update(name.lower() for name in (first, second) if name)
            if action in _DEFINITION_ACTIONS:
                self.changed_definitions.update(name for name in (first, second) if name)
            self.changes_schema |= action in _VIEW_ACTIONS and self.context.level >= RELEASE_0_4
            self.computes_index |= action in _INDEX_ACTIONS
        self.changes_schema |= action in _SCHEMA_ACTIONS or (
            action in _WRITE_ACTIONS and (first or "").startswith("sqlite_stat")
        )
        return sqlite3.SQLITE_OK

    def _authorize_header_pragma(self, name: str, *, sets: bool) -> int:
        if sets and self.is_query:
            self.rejection = QUERY_WRITES
        elif sets and name not in self.settable_pragmas:
            self.rejection = (
                f"PRAGMA {name} counts the migrations of this state machine: add a migration instead"
            )
        else:
            return sqlite3.SQLITE_OK
        return sqlite3.SQLITE_DENY

    def _record_rowid_tables(self, action: int, table: str, column: str, *, unreported: bool) -> None:
        if action == sqlite3.SQLITE_INSERT:
            (self.other_id_tables if unreported else self.inserted_tables).add(table)
        elif column.lower() in self.id_columns:
            self.other_id_tables.add(table)

    def _shadow_table_rejection(self, action: int, *names: str | None) -> str | None:
        """Return why a statement must not write to a shadow table, or None. Only its virtual table may write there."""
        if action == sqlite3.SQLITE_READ:
            return None
        if action == sqlite3.SQLITE_PRAGMA and self.context.level >= RELEASE_0_3:
            return None  # such as `table_info`, which programs run on every table
        for name in self.shadow_tables.intersection(names):
            if name.lower() in normalise(self.statement).lower():
                return f"{name} belongs to a virtual table"
        return None


def _rejection_reason(action: int, first: str, second: str) -> str | None:
    """Return why an authorizer action is forbidden in both commands and queries, or None."""
    if action in _REJECTED_ACTIONS:
        return _REJECTED_ACTIONS[action]
    if "raftlog_zero" in (first, second):
        return "raftlog_zero is not part of the replicated state"
    if PROBE in (first, second):
        return f"{PROBE} is not part of the replicated state"
    match action:
        case sqlite3.SQLITE_PRAGMA if first.lower() in ("page_size", "page_count") and not second:
            return None  # R-trees read page_size
        case sqlite3.SQLITE_PRAGMA if (first.lower(), second.lower()) in _HARMLESS_PRAGMAS:
            return None
        case sqlite3.SQLITE_PRAGMA if first.lower() not in _READ_PRAGMAS:
            return f"PRAGMA {first} sets or tells something of one process"
        case sqlite3.SQLITE_FUNCTION if second.lower() in _PROCESS_FUNCTIONS:
            return f"{second}() differs between processes"
        case sqlite3.SQLITE_READ if first.lower() in _PROCESS_TABLES:
            return f"{first} shows something of one process"
        case _:
            return None
