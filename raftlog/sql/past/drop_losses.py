"""`DropLosses`: counts the rows and references that the actions of a `drop table` remove, at levels 10 and 11."""

from collections import Counter
from typing import Final

from raftlog.sql.connection import RuledConnection
from raftlog.sql.text.sql_text import quoted

_ACTIONS = """
    select k."table", t.name, k."from", k.on_delete, k.id from sqlite_schema t, pragma_foreign_key_list(t.name) k
    where t.type = 'table' and k.seq = 0 and k.on_delete not in ('NO ACTION', 'RESTRICT') order by 1, 2, 3
"""


class DropLosses:
    """The sizes, before a drop, of the tables that its foreign key actions can reach."""

    def __init__(self, connection: RuledConnection, table: str, *, counts_defaults: bool = False) -> None:
        """Count the rows. Without `counts_defaults`, `set default` is noticed only if the default is null."""
        self._connection: Final = connection
        self.table: Final = table
        self._before: Final = dict[tuple[str, str | None], int]()
        """The number of rows of a table, or with a column, the number of references in that column."""
        self._keys_before: Final = dict[tuple[str, str | None], tuple[int, Counter[bytes]]]()
        """For a column with `set default`, the id of its foreign key, and the number of rows with each key."""
        actions = connection.execute_anew(_ACTIONS).fetchall()
        pending = [table]
        while pending:
            shrinking = pending.pop()
            for parent, child, column, action, id in actions:
                place = child, None if action == "CASCADE" else column
                if parent.lower() == shrinking and child.lower() != table and place not in self._before:
                    self._before[place] = self._count(*place)
                    if action == "CASCADE":
                        pending.append(child.lower())
                    elif action == "SET DEFAULT" and counts_defaults:
                        self._keys_before[place] = id, self._keys(child, id)

    def warning(self, alternative: str) -> str:
        """Return the warning after the drop, or "" if no other table has lost anything."""
        losses = [
            f"{table} lost {lost:,} {'row' if column is None else 'reference'}{'s' * (lost > 1)}"
            + ("" if column is None else f" in {column}")
            for table, column in self._before
            if (lost := self._lost(table, column)) > 0
        ]
        if not losses:
            return ""
        return (
            f"drop table {self.table} ran foreign key actions: {', '.join(losses)}. Before a drop, send `pragma "
            f"foreign_keys = off` to keep such rows, {alternative}"
        )

    def _lost(self, table: str, column: str | None) -> int:
        if (table, column) in self._keys_before:
            id, keys = self._keys_before[table, column]
            return (keys - self._keys(table, id)).total()
        return self._before[table, column] - self._count(table, column)

    def _keys(self, table: str, id: int) -> Counter[bytes]:
        run = self._connection.execute_anew
        parts = run(f"pragma foreign_key_list({quoted(table)})").fetchall()
        key = " || ',' || ".join(f"quote({quoted(part[3])})" for part in parts if part[0] == id)
        return Counter(value for (value,) in run(f"select cast({key} as blob) from {quoted(table)}"))

    def _count(self, table: str, column: str | None) -> int:
        select = f"select count({'*' if column is None else quoted(column)}) from {quoted(table)}"
        [(count,)] = self._connection.execute_own(self._connection.uncached(select)).fetchall()
        return int(count)
