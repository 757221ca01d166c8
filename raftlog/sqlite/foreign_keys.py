"""`ForeignKeys`: decides whether a command runs with foreign keys on, deferred or suspended.

A command that runs with foreign keys off must not add broken references; `broken_references` finds them.
"""

import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from raftlog.core.versions import FINDS_TABLE_COPIES
from raftlog.sqlite.connection import RuledConnection
from raftlog.sqlite.errors import NeedsOwnTransaction, NotReplicable
from raftlog.sqlite.schema import Schema
from raftlog.sqlite.scripts import ForeignKeyPragmas, foreign_key_pragmas
from raftlog.sqlite.sql_text import quoted
from raftlog.sqlite.table_copies import TableCopy, advice_for, find_copy

Run = Callable[[str], sqlite3.Cursor]

_SHOWN_CHARACTERS = 100


class ForeignKeys:
    """The handling of foreign keys in the current command. `Database` documents the methods that it exposes."""

    def __init__(self, connection: RuledConnection, schema: Schema) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._activity: Final = connection.activity
        self._schema: Final = schema
        self.are_suspended = False
        """Whether the current command runs with foreign keys off."""
        self._may_cascade = self._cascades = False
        """Whether the present command may fall back to foreign key actions, and whether it has (`allow_cascade`)."""
        self._copies: dict[str, TableCopy] | None = None
        """The copies of the tables that the current command has dropped; None without `watch_for_copies`."""
        self.fills = set[tuple[str, str]]()
        """Replicated state: each table or view that has rows from another, perhaps indirectly, with that source."""
        self._new_fills = set[tuple[str, str]]()
        self.rebuild_advice = ""
        """The error message for the current command, should it fail after `undo_cascades` has restarted it."""
        self._broken_before: BrokenReferences | None = None
        """The references that were broken before the current command; None until they are needed."""

    def begin_command(self) -> None:
        self.are_suspended = self._may_cascade = False
        self._broken_before = None

    def end_command(self) -> None:
        self._cascades, self._copies, self.rebuild_advice = False, None, ""

    def forget_copies(self) -> None:
        self._copies = None
        self._new_fills.clear()

    def keep_fills(self) -> None:
        """Remember the fills of a successful command, and forget those of tables that no longer exist."""
        if self._new_fills or (self.fills and self._rules.changes_schema):
            names = self._schema.table_and_view_names()
            self.fills = {fill for fill in self.fills | self._new_fills if names.issuperset(fill)}

    def resume(self) -> None:
        """Turn suspended foreign keys on after a transaction. They stay on if the command restarts to cascade."""
        if self.are_suspended:
            self._connection.execute_anew("pragma foreign_keys = on")
            self.are_suspended = not self._cascades

    def before_statement(self, sql: str) -> None:
        """Record from where a statement fills a table, or look for a copy of the table that it is about to drop."""
        if (
            self._rules.is_query
            or self._activity.trial is not None
            or self._activity.is_migrating
            or self._rules.context.level < FINDS_TABLE_COPIES
        ):
            return
        statement = self._connection.classifier().of(sql)
        if statement.fill is not None:
            self._record_fill(*statement.fill)
        elif statement.new_table_name:
            self._record_rename(statement.table, statement.new_table_name)
        elif self._copies is not None and statement.verb == "drop":
            for table in self._scan([sql]).dropped:
                self._activity.require_own_transaction()
                self._connection.raise_limits(migration=True)
                self._rules.begin_statement(sql)
                filled = {name for name, source in self.fills | self._new_fills if source == table}
                try:
                    if copy := find_copy(
                        self._connection.execute_anew, table, filled, self._rules.shadow_tables
                    ):
                        self._copies[table] = copy
                except sqlite3.Error as error:
                    raise self._connection.explained(error) from error

    def defer(self) -> None:
        """Check the foreign keys of this command at its end only."""
        self._activity.require_own_transaction()
        self._activity.is_light_trial = False
        self._connection.execute_own("pragma defer_foreign_keys = on")

    def suspend(self) -> None:
        """Turn off foreign key checks and cascades for this command, as rebuilding a table requires."""
        if self._cascades:
            return
        self._activity.require_command()
        if not self.are_suspended:
            self.are_suspended = True
            raise NeedsOwnTransaction

    def follow_pragmas(self, statements: Iterable[str], *, keep_rows: bool = False) -> None:
        """Suspend or defer foreign keys for this command if the statements that it is about to run require that."""
        all_statements = list(statements)
        pragmas = self._scan(all_statements)
        if pragmas.off and len(all_statements) == 1:
            raise NotReplicable(
                "foreign_keys = off holds for one command: send it with the statements that need it"
            )
        suspends = pragmas.off or (
            keep_rows and pragmas.dropped and pragmas.dropped & self._schema.referenced_tables()
        )
        if suspends and not self._cascades:
            self.suspend()
        elif pragmas.deferred:
            self.defer()
        self._rules.allows_foreign_key_pragmas = True

    def drops_parent(self, statement: str) -> bool:
        """Return whether a statement drops a table that other tables reference by foreign key."""
        dropped = self._scan([statement]).dropped
        return bool(dropped) and not dropped.isdisjoint(self._schema.referenced_tables())

    def rebuilds_parent(self, before: Sequence[str], statement: str) -> bool:
        """Return whether `statement` completes a referenced table's rebuild that the statements `before` it began."""
        pragmas = self._scan([*before, statement])
        return pragmas.off and (
            not pragmas.dropped.isdisjoint(self._schema.referenced_tables()) or self.drops_parent(statement)
        )

    def allow_cascade(self, statements: Iterable[str]) -> bool:
        """Let this command fall back to foreign key actions if its statements drop a referenced table."""
        pragmas = self._scan(
            statement
            for statement in statements
            if self._connection.classifier().of(statement).words[:2] != ("create", "table")
        )
        self._may_cascade = (
            bool(pragmas.dropped)
            and not pragmas.off
            and bool(pragmas.dropped & self._schema.referenced_tables())
        )
        self.watch_for_copies()
        return self._cascades

    def watch_for_copies(self) -> None:
        """Treat this command's drop of a table that has a copy as one step of a rebuild, from feature level 9 on."""
        if self._rules.context.level >= FINDS_TABLE_COPIES:
            self._copies = {}

    def undo_cascades(self) -> None:
        """Restart this command with foreign keys suspended if it has dropped a table whose copy remains."""
        if self._copies and (copies := self._remaining_copies()):
            self.rebuild_advice = advice_for(copies)
            self.suspend()

    def check_references(self, unchanged: set[str]) -> None:
        """Check that the command broke no reference, ignoring references between `unchanged` tables.

        Raises:
            sqlite3.IntegrityError: the command broke a reference.
            NeedsOwnTransaction: the command must run again, because it was rolled back to find the references that
                were already broken, or to retry with foreign keys on (`allow_cascade`).
        """
        copies = self._remaining_copies()
        succeeded = {table for table, copy in copies.items() if copy.is_successor}
        try:
            after = {
                reference: rows
                for reference, rows in broken_references(self._connection.execute_anew, unchanged).items()
                if reference.parent.lower() not in succeeded
            }
            if self._broken_before is None and after:
                self._connection.execute_own("rollback")
                self._broken_before = broken_references(self._connection.execute_anew, unchanged)
                if not newly_broken(self._broken_before, after):
                    raise NeedsOwnTransaction
        except sqlite3.Error as error:
            raise self._connection.explained(error) from error
        if reason := newly_broken(self._broken_before or {}, after):
            if copies:
                reason += f"; {advice_for(copies)}"
            elif self._may_cascade:
                self._cascades = True
                raise NeedsOwnTransaction
            raise sqlite3.IntegrityError(f"FOREIGN KEY constraint failed: {reason}")

    def _record_fill(self, target: str, sources: frozenset[str]) -> None:
        if not target.startswith("raftlog_"):
            indirect = {source for name, source in self.fills | self._new_fills if name in sources}
            self._new_fills.update((target, source) for source in sources | indirect)

    def _record_rename(self, old: str, new: str) -> None:
        self._new_fills |= {
            (new if name == old else name, new if source == old else source)
            for name, source in self.fills | self._new_fills
            if old in (name, source)
        }

    def _scan(self, statements: Iterable[str]) -> ForeignKeyPragmas:
        return foreign_key_pragmas(statements, self._connection.classifier())

    def _remaining_copies(self) -> dict[str, TableCopy]:
        """Return the copies that still exist, of the dropped tables that were not created again."""
        if not self._copies:
            return {}
        tables = self._schema.table_names()
        return {
            table: copy
            for table, copy in self._copies.items()
            if table not in tables and copy.name.lower() in tables
        }


class Reference(NamedTuple):
    """A foreign key value whose parent row does not exist."""

    table: str
    parent: str = ""
    key: tuple[str | None, ...] = ()
    """The key's values as text, since a rebuild may change column types. Empty for a table WITHOUT ROWID."""
    error: str = ""
    """SQLite's error message if the parent table has no matching unique columns."""


BrokenReferences = Mapping[Reference, list[int | None]]
"""The rowids of the rows with each broken reference. Rowids may change when a table is rebuilt."""


def broken_references(run: Run, unchanged: Collection[str] = ()) -> BrokenReferences:
    """Return all broken references, except those between two `unchanged` tables (named in lower case)."""
    broken = dict[Reference, list[int | None]]()
    pairs = run(
        """select distinct t.name, k."table" from sqlite_schema t, pragma_foreign_key_list(t.name) k
        where t.type = 'table' order by 1"""
    ).fetchall()
    for table in dict.fromkeys(
        table for table, parent in pairs if not {table.lower(), parent.lower()} <= set(unchanged)
    ):
        for reference, row in _broken_in_table(run, table):
            broken.setdefault(reference, []).append(row)
    return broken


def newly_broken(before: BrokenReferences, after: BrokenReferences) -> str:
    """Describe a reference that is broken in `after` but was not in `before`. Return "" if there is none."""
    for reference, rows in after.items():
        already_broken = before.get(reference, [])
        if len(rows) > len(already_broken):
            row = next((row for row in rows if row not in already_broken), None)
            row_text = "a row" if row is None else f"row {row}"
            key = (
                f"({', '.join(map(str, reference.key))[:_SHOWN_CHARACTERS]}) of "
                if reference.key
                else "a row of "
            )
            return (
                reference.error
                or f"{row_text} of {reference.table} refers to {key}{reference.parent}, which is missing"
            )
    return ""


def _broken_in_table(run: Run, table: str) -> Iterator[tuple[Reference, int | None]]:
    """Yield each broken reference of a table with the rowid of its row."""
    try:
        violations = run(f"pragma foreign_key_check({quoted(table)})").fetchall()
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode != sqlite3.SQLITE_ERROR:
            raise
        yield Reference(table, error=str(error)), None
        return
    yield from ((Reference(table, parent), None) for _, row, parent, _ in violations if row is None)
    name = quoted(table, "'")
    for number, parent in sorted(
        {(number, parent) for _, row, parent, number in violations if row is not None}
    ):
        columns = run(f'select "from" from pragma_foreign_key_list({name}) where id = {number} order by seq')
        key = ", ".join(f"cast(r.{quoted(column)} as text)" for (column,) in columns)
        for row, *values in run(
            f"select c.rowid, {key} from pragma_foreign_key_check({name}) c"
            f" join {quoted(table)} r on r._rowid_ = c.rowid where c.fkid = {number}"
        ):
            yield Reference(table, parent, tuple(values)), row
