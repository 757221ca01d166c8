"""`DropLosses`: counts the rows and references that the foreign key actions of a `drop table` remove."""

from typing import Final

from raftlog.sqlite.connection import RuledConnection
from raftlog.sqlite.sql_text import quoted

_ACTIONS = """
    select k."table", t.name, k."from", k.on_delete from sqlite_schema t, pragma_foreign_key_list(t.name) k
    where t.type = 'table' and k.seq = 0 and k.on_delete not in ('NO ACTION', 'RESTRICT') order by 1, 2, 3
"""


class DropLosses:
    """The sizes, before a drop, of the tables that its foreign key actions can reach."""

    def __init__(self, connection: RuledConnection, table: str) -> None:
        self._connection: Final = connection
        self.table: Final = table
        self._before: Final = dict[tuple[str, str | None], int]()
        """The number of rows of a table, or with a column, the number of references in that column."""
        actions = connection.execute_anew(_ACTIONS).fetchall()
        pending = [table]
        while pending:
            shrinking = pending.pop()
            for parent, child, column, action in actions:
                place = child, None if action == "CASCADE" else column
                if parent.lower() == shrinking and child.lower() != table and place not in self._before:
                    self._before[place] = self._count(*place)
                    if action == "CASCADE":
                        pending.append(child.lower())

    def warning(self) -> str:
        """Return the warning after the drop, or "" if no other table has lost anything."""
        losses = [
            f"{table} lost {lost:,} {'row' if column is None else 'reference'}{'s' * (lost > 1)}"
            + ("" if column is None else f" in {column}")
            for (table, column), before in self._before.items()
            if (lost := before - self._count(table, column)) > 0
        ]
        if not losses:
            return ""
        return (
            f"drop table {self.table} ran foreign key actions: {', '.join(losses)}. Before a drop, send `pragma "
            "foreign_keys = off` to keep such rows, or `pragma foreign_keys = on` to run the actions without a warning"
        )

    def _count(self, table: str, column: str | None) -> int:
        select = f"select count({'*' if column is None else quoted(column)}) from {quoted(table)}"
        [(count,)] = self._connection.execute_own(self._connection.uncached(select)).fetchall()
        return int(count)
