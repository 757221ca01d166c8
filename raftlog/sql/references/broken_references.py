"""`broken_references`: finds the rows whose parent row is missing, where SQLite has not enforced foreign keys."""

import sqlite3
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from raftlog.sql.text.sql_text import quoted

Run = Callable[[str], sqlite3.Cursor]

_SHOWN_CHARACTERS = 100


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


def broken_references(
    run: Run, unchanged: Collection[str] = (), *, binary_keys: bool = True
) -> BrokenReferences:
    """Return all broken references, except those between two `unchanged` tables (named in lower case).

    Without `binary_keys`, a key that is not UTF-8 raises `sqlite3.OperationalError`.
    """
    broken = dict[Reference, list[int | None]]()
    pairs = run(
        """select distinct t.name, k."table" from sqlite_schema t, pragma_foreign_key_list(t.name) k
        where t.type = 'table' order by 1"""
    ).fetchall()
    for table in dict.fromkeys(
        table for table, parent in pairs if not {table.lower(), parent.lower()} <= set(unchanged)
    ):
        for reference, row in _broken_in_table(run, table, binary_keys=binary_keys):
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


def _broken_in_table(run: Run, table: str, *, binary_keys: bool) -> Iterator[tuple[Reference, int | None]]:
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
        key = ", ".join(
            f"cast(r.{quoted(column)} as {'blob' if binary_keys else 'text'})" for (column,) in columns
        )
        for row, *values in run(
            f"select c.rowid, {key} from pragma_foreign_key_check({name}) c"
            f" join {quoted(table)} r on r._rowid_ = c.rowid where c.fkid = {number}"
        ):
            yield Reference(table, parent, tuple(map(_key_text, values))), row


def _key_text(value: bytes | str | None) -> str | None:
    """Return a key's value as text, or as an SQL literal if it is not UTF-8."""
    if not isinstance(value, bytes):
        return value
    try:
        return value.decode()
    except UnicodeDecodeError:
        return f"x'{value.hex()}'"
