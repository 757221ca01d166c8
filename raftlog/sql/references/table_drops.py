"""`TableDrops`: keeps the rows that refer to a dropped table, unless the program has asked for their actions.

A table counts as *replaced* if a rename gives its name to another table, or if the program has not turned foreign keys
on itself. The keys to a replaced table are hidden from its drop, and from the writes and drops while the table is
missing. The commit checks those keys. All other keys keep their actions and checks.

At feature level 11, only a rename makes a table replaced, and the actions of all other drops cause a warning.

A script announces its replacements. Otherwise only the rename reveals one, and the transaction runs again.
"""

import sqlite3
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, TypeVar

from raftlog.core.versions import GUARDS_SQL_ROWS
from raftlog.sql.connection import RuledConnection
from raftlog.sql.past.drop_losses import DropLosses
from raftlog.sql.references.broken_references import broken_references, newly_broken
from raftlog.sql.references.hidden_keys import hidden_keys
from raftlog.sql.schema import Schema
from raftlog.sql.text.classifier import SqlStatement
from raftlog.sql.text.replacements import REPLACED_LATER, mark_of, replacements
from raftlog.sql.text.sql_text import quoted
from raftlog.sql.text.tokenizer import folded

T = TypeVar("T")

DropId = tuple[str, int]
"""A table's name, and how many statements of the transaction have tried to drop a table of that name before."""

_REMEDY = "; to rebuild {}, send `pragma foreign_keys = off` before the transaction"
_REFERRING_COLUMNS = """
    select t.name, k."from" from sqlite_schema t, pragma_foreign_key_list(t.name) k
    where t.type = 'table' and k."table" = {} collate nocase order by 1, 2
"""


@dataclass(slots=True)
class _Change:
    """A statement that has created, altered or dropped a table."""

    statement: SqlStatement
    schema_version: int
    """SQLite's counter of schema changes before the statement. A rollback takes the counter back."""
    drop: DropId | None = None
    """Set for the drop of a table to which rows of other tables referred."""
    is_replaced: bool = False
    keeps_rows: bool = False
    warning: str = ""


class TableDrops:
    """The drops in one run of a command, or in one dry run, from feature level 11 on."""

    def __init__(
        self,
        connection: RuledConnection,
        schema: Schema,
        replaced: set[DropId],
        *,
        level: int,
        keeps_keys_on: bool,
    ) -> None:
        """`replaced` outlives this run. If this run adds a drop to that set, the caller must repeat the run.

        Without `keeps_keys_on`, the caller may answer a failed drop by turning foreign keys off.
        """
        self.guards_rows: Final = level >= GUARDS_SQL_ROWS
        self._keeps_keys_on: Final = keeps_keys_on or self.guards_rows
        self._is_initial: Final = connection.activity.is_migrating and not connection.rules.context.log_time
        """Whether a migration runs before any command."""
        self._connection: Final = connection
        self._schema: Final = schema
        self._replaced: Final = replaced
        self._announced: Final = dict[DropId, bool]()
        """Each drop of a script, and whether the script replaces the table."""
        self._counts: Final = Counter[str]()
        self._changes: Final = list[_Change]()

    def announce(self, statements: Sequence[SqlStatement]) -> None:
        """Find the replacements among the statements that will run next."""
        positions = {replacement.drop for replacement in replacements(enumerate(statements))}
        counts = self._counts.copy()
        for at, statement in enumerate(statements):
            if statement.verb == "drop":
                self._announced[statement.table, counts[statement.table]] = at in positions
                counts[statement.table] += 1

    def is_replaced(self, drop: SqlStatement) -> bool:
        """Return whether the table that the next statement drops is known to be replaced."""
        id = drop.table, self._counts[drop.table]
        return id in self._replaced or self._announced.get(id) or bool(mark_of(drop))

    @contextmanager
    def watch(self, statement: SqlStatement, *, has_keys: bool, is_requested: bool) -> Iterator[None]:
        """Surround a statement that may change the schema.

        `has_keys` is whether foreign keys are on, and `is_requested` whether the program has turned them on.
        """
        change = _Change(statement, self._forget_undone())
        if statement.verb == "drop" and statement.table:
            change.is_replaced = self.guards_rows and has_keys and not is_requested
            with self._dropping(change, has_keys=has_keys):
                yield
        elif statement.new_table_name and has_keys:
            with self._renaming(change):
                yield
        else:
            yield
        if statement.table:
            self._changes.append(change)
        if change.drop or statement.new_table_name:
            self._find_replacements()

    def retry(self, statement: SqlStatement, error: sqlite3.Error, run: Callable[[], T]) -> T:
        """Repeat a write or a drop that SQLite could not prepare because a parent is missing, or raise `error`."""
        table = folded(str(error)).removeprefix("no such table: main.")
        is_changed = any(change.statement.table == table for change in self._changes)
        if not is_changed or table not in (missing := self._missing_tables()):
            raise error
        if statement.verb == "drop" and self._keeps_keys_on:
            parents = set(missing)  # their renames may yet follow
        elif not statement.changes_rows:
            raise error
        elif (
            missing[table].is_replaced and not statement.has_returning
        ):  # a cursor would outlast the hidden keys
            parents = {name for name, drop in missing.items() if drop.is_replaced}
            for name in parents:
                missing[name].keeps_rows = True
        else:
            error.args = (f"{error}{_REMEDY.format(table)}",)
            raise error
        try:
            with hidden_keys(self._connection, parents):
                return run()
        except sqlite3.Error as failure:
            raise self._connection.explained(failure) from failure

    def kept_tables(self) -> list[str]:
        """Return the dropped tables whose referring rows were kept. SQLite does not check those references."""
        self._forget_undone()
        return [change.statement.table for change in self._changes if change.keeps_rows]

    def dropped_tables(self) -> set[str]:
        """Return the lower-case names of all tables that this run has dropped."""
        return {change.statement.table.lower() for change in self._changes if change.statement.verb == "drop"}

    def awaited_tables(self) -> set[str]:
        """Return the lower-case names of the `kept_tables` that a later command may replace."""
        if self.guards_rows and self._is_initial:  # after a failure, `SqlMachine.reach_version` would cascade
            return self.dropped_tables()
        return {
            change.statement.table.lower()
            for change in self._changes
            if change.keeps_rows and mark_of(change.statement) == REPLACED_LATER
        }

    def pop_warnings(self) -> list[str]:
        """Return the new warnings, except those of statements that were rolled back."""
        if not any(change.warning for change in self._changes):
            return []
        self._forget_undone()
        warnings = [change.warning for change in self._changes if change.warning]
        for change in self._changes:
            change.warning = ""
        return warnings

    @contextmanager
    def _dropping(self, change: _Change, *, has_keys: bool) -> Iterator[None]:
        connection, table = self._connection, change.statement.table
        id, is_replaced = (
            (table, self._counts[table]),
            change.is_replaced or self.is_replaced(change.statement),
        )
        self._counts[table] += 1
        change.is_replaced, losses = is_replaced, None
        if not (has_keys or is_replaced) or table.lower() not in self._schema.table_names():
            yield
            return
        if self._has_referring_rows(table):
            connection.activity.require_own_transaction()
            connection.raise_limits(migration=True)
            change.drop, change.keeps_rows = id, is_replaced
            if not (is_replaced or self.guards_rows):
                losses = DropLosses(connection, table.lower(), counts_defaults=True)
        drops = {**self._missing_tables(), table: change} if has_keys else {}
        try:
            with hidden_keys(connection, {name for name, drop in drops.items() if drop.is_replaced}):
                yield
        except sqlite3.IntegrityError as error:
            if id not in self._announced:
                error.args = (f"{error}{_REMEDY.format(table)}",)
            raise
        if losses is not None:
            change.warning = losses.warning("or delete the table's rows first to avoid this warning")

    def _missing_tables(self) -> dict[str, _Change]:
        """Return the last drop of each name that no table has now."""
        self._forget_undone()
        names = self._schema.table_names()
        return {
            change.statement.table: change
            for change in self._changes
            if change.statement.verb == "drop" and change.statement.table.lower() not in names
        }

    def _find_replacements(self) -> None:
        for replacement in replacements(enumerate(change.statement for change in self._changes)):
            change = self._changes[replacement.drop]
            if change.drop and not change.keeps_rows:
                self._replaced.add(change.drop)

    @contextmanager
    def _renaming(self, change: _Change) -> Iterator[None]:
        """Warn if a rename fails to repair the references that the drop of an earlier command has left."""
        table = change.statement.new_table_name
        is_own = any(
            (earlier.drop or earlier.keeps_rows) and earlier.statement.table == table
            for earlier in self._changes
        )
        is_awaited = not is_own and self._has_referring_rows(table)
        if is_awaited:
            self._connection.activity.require_own_transaction()
        yield
        if is_awaited:
            others = self._schema.table_names() - {table.lower()}
            broken = broken_references(self._connection.execute_anew, others)
            own = {key: rows for key, rows in broken.items() if key.error or folded(key.parent) == table}
            if reason := newly_broken({}, own):
                change.warning = (
                    f"after the rename to {table}, {reason}. `pragma foreign_key_check` lists such rows"
                )

    def _has_referring_rows(self, table: str) -> bool:
        """Return whether another table has a value in a column that refers to `table`."""
        columns = self._select(_REFERRING_COLUMNS.format(quoted(table, "'")))
        return any(
            self._select(f"select 1 from {quoted(child)} where {quoted(column)} is not null limit 1")
            for child, column in columns
            if folded(child) != table
        )

    def _forget_undone(self) -> int:
        """Forget the statements that were rolled back or had no effect, and return the schema's version."""
        [(version,)] = self._select("pragma schema_version")
        while self._changes and self._changes[-1].schema_version >= version:
            self._changes.pop()
        return int(version)

    def _select(self, sql: str) -> list[Any]:
        return self._connection.execute_own(self._connection.uncached(sql)).fetchall()
