"""The columns and keys of a table, as links need to know them."""

from typing import Self

import msgspec

from raftlog import Database
from statemachines.sql.subscribers import INTERNAL_TABLES
from statemachines.sql.values import quoted

ROW_IDS = ("rowid", "_rowid_", "oid")
"""SQLite's aliases for the rowid. A column of the same name hides an alias."""
_FIND_TABLE = """
    select sql from sqlite_schema where name = ? collate nocase and type = 'table'
    and sql not like 'create virtual%' and name not like 'sqlite~_%' escape '~'
"""


class Column(msgspec.Struct, frozen=True, array_like=True):
    """One column of a linked table."""

    name: str
    type: str
    """The declared type."""
    is_key: bool
    is_generated: bool


class TableColumns(msgspec.Struct, frozen=True, array_like=True):
    """The definition and the columns of a table."""

    definition: str
    """The table's `create table` statement."""
    columns: list[Column]

    @classmethod
    def of(cls, db: Database, table: str) -> Self | None:
        """Describe a table. Return None if the table is missing, virtual or internal."""
        definition_row = db.execute(_FIND_TABLE, (table,)).fetchone()
        if definition_row is None or table.lower() in INTERNAL_TABLES:
            return None
        rows = db.execute(f"select name, type, pk, hidden from pragma_table_xinfo({quoted(table, chr(39))})")
        return cls(
            definition_row[0], [Column(name, kind, key > 0, hidden > 1) for name, kind, key, hidden in rows]
        )

    @property
    def keys(self) -> list[str]:
        """The columns of the primary key."""
        return [column.name for column in self.columns if column.is_key]

    @property
    def row_id(self) -> str | None:
        """An alias for the rowid that no column hides, or None if all are hidden."""
        taken = {column.name.lower() for column in self.columns}
        return next((name for name in ROW_IDS if name not in taken), None)


def storage_key(db: Database, table: str) -> list[tuple[str, str]]:
    """Return the columns and collations of the primary key of a `without rowid` table, or [] for any other table."""
    select = f"""
        select part.name, part.coll from pragma_index_list({quoted(table, chr(39))}) list,
        pragma_index_xinfo(list.name) part where list.origin = 'pk' and part.key
        and not exists (select 1 from pragma_index_xinfo(list.name) where cid = -1) order by part.seqno
    """  # in other tables, each index ends with the rowid
    return db.execute(select).fetchall()
