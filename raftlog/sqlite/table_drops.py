"""`TableDrops`: keeps the rows that refer to a replaced table, and warns of the rows that other drops remove.

SQLite cannot turn foreign keys off within a transaction. So for the one `drop table`, the authorizer makes the
referring columns read as null, and the actions find no rows. All other statements keep their actions and checks.

A script announces its replacements. Otherwise only the rename reveals one, and the transaction runs again.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final

from raftlog.sqlite.broken_references import broken_references, newly_broken
from raftlog.sqlite.classifier import SqlStatement
from raftlog.sqlite.connection import RuledConnection
from raftlog.sqlite.drop_losses import DropLosses
from raftlog.sqlite.replacements import REPLACED_LATER, mark_of, replacements
from raftlog.sqlite.schema import Schema
from raftlog.sqlite.sql_text import quoted
from raftlog.sqlite.tokenizer import folded

DropId = tuple[str, int]
"""A table's name, and how many statements of the transaction have tried to drop a table of that name before."""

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
    keeps_rows: bool = False
    warning: str = ""


class TableDrops:
    """The drops in one run of a command, or in one dry run, from feature level 11 on."""

    def __init__(self, connection: RuledConnection, schema: Schema, replaced: set[DropId]) -> None:
        """`replaced` outlives this run. If this run adds a drop to that set, the caller must repeat the run."""
        self._connection: Final = connection
        self._schema: Final = schema
        self._replaced: Final = replaced
        self._announced: Final = set[DropId]()
        self._counts: Final = Counter[str]()
        self._changes: Final = list[_Change]()

    def announce(self, statements: Sequence[SqlStatement]) -> None:
        """Find the replacements among the statements that will run next."""
        positions = {replacement.drop for replacement in replacements(enumerate(statements))}
        counts = self._counts.copy()
        for at, statement in enumerate(statements):
            if statement.verb == "drop":
                if at in positions:
                    self._announced.add((statement.table, counts[statement.table]))
                counts[statement.table] += 1

    def is_replaced(self, drop: SqlStatement) -> bool:
        """Return whether the table that the next statement drops is known to be replaced."""
        id = drop.table, self._counts[drop.table]
        return id in self._replaced or id in self._announced or bool(mark_of(drop))

    @contextmanager
    def watch(self, statement: SqlStatement, *, has_keys: bool) -> Iterator[None]:
        """Surround a statement that may change the schema. `has_keys` is whether foreign keys are on."""
        change = _Change(statement, self._forget_undone())
        if statement.verb == "drop" and statement.table:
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

    def kept_tables(self) -> list[str]:
        """Return the dropped tables whose referring rows were kept. SQLite does not check those references."""
        self._forget_undone()
        return [change.statement.table for change in self._changes if change.keeps_rows]

    def awaited_tables(self) -> set[str]:
        """Return the lower-case names of the `kept_tables` that a later command may replace."""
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
        id, is_replaced = (table, self._counts[table]), self.is_replaced(change.statement)
        self._counts[table] += 1
        columns = self._referring_columns(table) if has_keys or is_replaced else []
        if not columns or table.lower() not in self._schema.table_names():
            yield
            return
        connection.activity.require_own_transaction()  # where no prepared statement skips the authorizer
        connection.raise_limits(migration=True)
        change.drop, change.keeps_rows = id, is_replaced
        losses = None if is_replaced else DropLosses(connection, table.lower(), counts_defaults=True)
        try:
            connection.rules.null_columns = columns if is_replaced else ()
            yield
        finally:
            connection.rules.null_columns = ()
        if losses is not None:
            change.warning = losses.warning("or delete the table's rows first to avoid this warning")

    def _find_replacements(self) -> None:
        for replacement in replacements(enumerate(change.statement for change in self._changes)):
            change = self._changes[replacement.drop]
            if change.drop and not change.keeps_rows:
                self._replaced.add(change.drop)

    @contextmanager
    def _renaming(self, change: _Change) -> Iterator[None]:
        """Warn if a rename fails to repair the references that the drop of an earlier command has left."""
        table = change.statement.new_table_name
        is_own = any(earlier.drop and earlier.drop[0] == table for earlier in self._changes)
        is_awaited = not is_own and self._referring_columns(table)
        if is_awaited:
            self._connection.activity.require_own_transaction()
        yield
        if is_awaited:
            others = self._schema.table_names() - {table.lower()}
            if reason := newly_broken({}, broken_references(self._connection.execute_anew, others)):
                change.warning = (
                    f"after the rename to {table}, {reason}. `pragma foreign_key_check` lists such rows"
                )

    def _referring_columns(self, table: str) -> list[tuple[str, str]]:
        """Return each table and column that refers to `table`, or nothing if no other table has a value in one."""
        columns = self._select(_REFERRING_COLUMNS.format(quoted(table, "'")))
        has_values = any(
            self._select(f"select 1 from {quoted(child)} where {quoted(column)} is not null limit 1")
            for child, column in columns
            if folded(child) != table
        )
        return columns if has_values else []

    def _forget_undone(self) -> int:
        """Forget the statements that were rolled back or had no effect, and return the schema's version."""
        [(version,)] = self._select("pragma schema_version")
        while self._changes and self._changes[-1].schema_version >= version:
            self._changes.pop()
        return int(version)

    def _select(self, sql: str) -> list[Any]:
        return self._connection.execute_own(self._connection.uncached(sql)).fetchall()
