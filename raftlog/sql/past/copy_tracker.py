"""`CopyTracker`: at feature levels 9 to 11, a `drop table` without a mode first looks for a copy of its table."""

from collections.abc import Mapping
from typing import Final

from raftlog.core.versions import GUARDS_SQL_ROWS
from raftlog.past.levels import RELEASE_0_4, RELEASE_0_5
from raftlog.sql.connection import RuledConnection
from raftlog.sql.past import legacy_table_copies
from raftlog.sql.past.table_copies import TableCopy, advice_for, find_copy
from raftlog.sql.schema import Schema


class CopyTracker:
    """Which tables were filled from which, and the copies of the tables that the current command has dropped."""

    def __init__(self, connection: RuledConnection, schema: Schema) -> None:
        self._connection: Final = connection
        self._rules: Final = connection.rules
        self._schema: Final = schema
        self._copies: dict[str, TableCopy] | None = None
        """The copies of the tables that the current command has dropped; None without `watch`."""
        self.fills = set[tuple[str, str]]()
        """Replicated state: each table or view that has rows from another, perhaps indirectly, with that source."""
        self._new_fills = set[tuple[str, str]]()
        self.rebuild_advice = ""
        """The error message for the current command, should it fail after `undo_cascades` has restarted it."""

    @property
    def is_active(self) -> bool:
        """Whether the feature level of the current command looks for copies."""
        return RELEASE_0_4 <= self._rules.context.level < GUARDS_SQL_ROWS

    def begin_attempt(self) -> None:
        self._copies = None
        self._new_fills.clear()

    def end_command(self) -> None:
        self._copies, self.rebuild_advice = None, ""

    def keep_changes(self) -> None:
        """Remember the fills of a successful command, and forget the fills of dropped tables."""
        if self._new_fills or (self.fills and self._rules.changes_schema):
            names = self._schema.table_and_view_names()
            self.fills = {fill for fill in self.fills | self._new_fills if names.issuperset(fill)}

    def watch(self) -> None:
        """Treat this command's drop of a table that has a copy as one step of a rebuild."""
        if self.is_active:
            self._copies = {}

    def record_fill(self, target: str, sources: frozenset[str]) -> None:
        if not target.startswith("raftlog_"):
            indirect = {source for name, source in self.fills | self._new_fills if name in sources}
            self._new_fills.update((target, source) for source in sources | indirect)

    def record_rename(self, old: str, new: str) -> None:
        self._new_fills |= {
            (new if name == old else name, new if source == old else source)
            for name, source in self.fills | self._new_fills
            if old in (name, source)
        }

    def before_drop(self, table: str, sql: str) -> None:
        """Look for a copy of the table that the statement `sql` is about to drop."""
        if self._copies is None:
            return
        self._connection.activity.require_own_transaction()
        self._connection.raise_limits(migration=True)
        self._rules.begin_statement(sql)
        filled = {name for name, source in self.fills | self._new_fills if source == table}
        find = find_copy if self._has_modes else legacy_table_copies.find_copy
        if copy := find(self._connection.execute_anew, table, filled, self._rules.shadow_tables):
            self._copies[table] = copy

    def remaining(self) -> dict[str, TableCopy]:
        """Return the copies that still exist, of the dropped tables that were not created again."""
        if not self._copies:
            return {}
        tables = self._schema.table_names()
        return {
            table: copy
            for table, copy in self._copies.items()
            if table not in tables and copy.name.lower() in tables
        }

    def advice(self, copies: Mapping[str, TableCopy]) -> str:
        """Return what the caller should do about drops that have these copies."""
        return advice_for(copies) if self._has_modes else legacy_table_copies.advice_for(copies)

    @property
    def _has_modes(self) -> bool:
        return self._connection.activity.in_command and self._connection.agreed_level >= RELEASE_0_5
