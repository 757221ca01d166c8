"""`find_copy`: distinguishes the `drop table` of a rebuild from a plain one, by the copy that was filled before it.

Migration tools create a copy of a table, fill it, drop the original and rename the copy. If these steps arrive as
separate commands, the drop must not run foreign key actions. Only the database's content is consulted, so a restored
replica decides alike. The decision is part of a command's result: changing a rule here needs a feature level.
"""

import re
import sqlite3
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from raftlog.sqlite.sql_text import quoted

Run = Callable[[str], sqlite3.Cursor]

_TEMPORARY_AFFIX = re.compile(r"_*(?:alembic_)?(?:new|te?mp|temporary|rebuil[dt])(?:[_\d]*|_[\da-f]{8,})")
"""Matches what tools add to the name of a table for its copy, as in `_alembic_tmp_person` and `person__tmp__`."""
_SAMPLE_ROWS = 100
_SAMPLE_BYTES = 64


class TableCopy(NamedTuple):
    """A table that seems to be a copy of a referenced table."""

    name: str
    is_successor: bool
    """Whether the copy has a temporary name, and a unique key with every referenced value."""


class _ForeignKey(NamedTuple):
    child: str
    columns: list[str]
    parent_columns: list[str]


def find_copy(run: Run, table: str, ignored: Collection[str]) -> TableCopy | None:
    """Return a copy of `table`, or None if there is no copy or no row of another table refers to `table`.

    A copy is younger than its original, and no other table refers to it. It has a temporary name or the original's
    values. `table` is in lower case, and the tables in `ignored` are never copies.
    """
    listing = "select name from sqlite_schema where type = 'table' and rootpage order by rowid"
    names = {name.lower(): name for (name,) in run(listing).fetchall()}
    if table not in names:
        return None
    keys_to = dict[str, list[_ForeignKey]]()
    for child in names.values():
        for parent, key in _foreign_keys(run, child):
            if parent != child.lower():
                keys_to.setdefault(parent, []).append(key)
    original = names[table]
    keys = [
        key
        for key in keys_to.get(table, ())
        if _is_unique(run, original, key.parent_columns) and _any_child(run, key, _has_parent(key, original))
    ]
    if not keys:
        return None
    copies = list[TableCopy]()
    for name in list(names.values())[list(names).index(table) + 1 :]:
        if name in ignored or name.lower() in keys_to or name.startswith(("sqlite_", "raftlog_")):
            continue
        if _is_named_after(name.lower(), table) and _share_most_columns(run, original, name):
            copies.append(TableCopy(name, all(_can_take_over(run, key, original, name) for key in keys)))
        elif _is_named_after(table, name.lower()) or _has_same_values(run, keys, original, name):
            copies.append(TableCopy(name, is_successor=False))
    return max(reversed(copies), key=lambda copy: copy.is_successor, default=None)


def _is_named_after(name: str, table: str) -> bool:
    affixes = {name.removeprefix(table), name.removesuffix(table)} - {name}
    return any(map(_TEMPORARY_AFFIX.fullmatch, affixes))


def _share_most_columns(run: Run, original: str, copy: str) -> bool:
    old, new = set(_columns(run, original)), set(_columns(run, copy))
    return 2 * len(old & new) >= min(len(old), len(new))


def _can_take_over(run: Run, key: _ForeignKey, original: str, copy: str) -> bool:
    orphaned = f"{_has_parent(key, original)} and not {_has_parent(key, copy)}"
    return _is_unique(run, copy, key.parent_columns) and not _any_child(run, key, orphaned)


def _has_same_values(run: Run, keys: Sequence[_ForeignKey], original: str, copy: str) -> bool:
    """Return whether a sample of rows with equal keys agrees in half of the other columns, whatever their names."""
    key, old, new = keys[0].parent_columns, _columns(run, original), _columns(run, copy)
    # A history of the rows has a primary key of its own, and a one-to-one child refers to the original with its key.
    if not set(key) <= set(new) or (_primary_key(run, copy) and not _is_unique(run, copy, key)):
        return False
    if any(other.child == copy and other.columns == key for other in keys):
        return False
    source = (
        f"(select * from {quoted(copy)} limit {_SAMPLE_ROWS}) c cross join {quoted(original)} p "
        f"on {_equal(key, key)}"
    )

    def sample(alias: str, columns: Sequence[str]) -> list[tuple[object, ...]]:
        selects = (
            f"select substr(cast({alias}.{quoted(column)} as blob), 1, {_SAMPLE_BYTES}) from {source} "
            f"order by {', '.join(f'c.{quoted(part)}' for part in key)}"
            for column in columns
            if column not in key
        )
        sampled = (tuple(value for (value,) in run(select).fetchall()) for select in selects)
        return [values for values in sampled if any(values)]

    before, after = sample("p", old), sample("c", new)
    if not before:  # the rows consist of their keys
        return set(old) <= set(new) and not after and bool(run(f"select 1 from {source}").fetchall())
    kept = sum(values in after for values in before)
    return kept > 0 and 2 * kept >= min(len(before), len(after))


def _any_child(run: Run, key: _ForeignKey, condition: str) -> bool:
    return bool(run(f"select 1 from {quoted(key.child)} c where {condition} limit 1").fetchall())


def _has_parent(key: _ForeignKey, table: str) -> str:
    """Return the SQL condition that the child row `c` has a parent row in `table`."""
    return f"exists (select 1 from {quoted(table)} p where {_equal(key.parent_columns, key.columns)})"


def _equal(parent_columns: Sequence[str], child_columns: Sequence[str]) -> str:
    # With `+`, the parent's affinity applies, as for a foreign key, and so the parent's index can be used.
    pairs = zip(parent_columns, child_columns, strict=True)
    return " and ".join(f"p.{quoted(parent)} = +c.{quoted(child)}" for parent, child in pairs)


def _foreign_keys(run: Run, child: str) -> Iterator[tuple[str, _ForeignKey]]:
    """Yield each foreign key of a table, with the name of its parent table in lower case."""
    rows = run(f"pragma foreign_key_list({quoted(child)})").fetchall()
    for (_, parent), parts in groupby(rows, lambda row: (row[0], row[2])):
        columns, targets = zip(*(part[3:5] for part in parts), strict=True)
        parent_columns = _primary_key(run, parent) if None in targets else list(map(_folded, targets))
        if len(parent_columns) == len(columns):
            yield parent.lower(), _ForeignKey(child, list(map(_folded, columns)), parent_columns)


def _columns(run: Run, table: str) -> list[str]:
    return [_folded(name) for _, name, *_ in run(f"pragma table_info({quoted(table)})").fetchall()]


def _primary_key(run: Run, table: str) -> list[str]:
    rows = run(f"pragma table_info({quoted(table)})").fetchall()
    return [_folded(name) for _, name, *_, position in sorted(rows, key=lambda row: row[-1]) if position]


def _is_unique(run: Run, table: str, columns: Sequence[str]) -> bool:
    return set(columns) == set(_primary_key(run, table)) or any(
        set(columns)
        == {_folded(name or "") for *_, name in run(f"pragma index_info({quoted(index)})").fetchall()}
        for _, index, is_unique, _, is_partial in run(f"pragma index_list({quoted(table)})").fetchall()
        if is_unique and not is_partial
    )


def _folded(name: str) -> str:
    """Return a name with its ASCII letters in lower case. SQLite distinguishes the cases of other letters."""
    return name.encode().lower().decode()
