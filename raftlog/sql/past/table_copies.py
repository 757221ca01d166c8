"""`find_copy`: distinguishes the `drop table` of a rebuild from a plain one, by the copy that was filled before it.

These rules apply only at feature levels 10 and 11, if the caller has not said whether foreign keys are on.

Migration tools create a copy of a table, fill it, drop the original and rename the copy. If these steps arrive as
separate commands, the drop must not run foreign key actions. Only replicated state is consulted, so a restored
replica decides alike. The decision is part of a command's result: changing a rule here needs a feature level.
"""

import re
import sqlite3
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from itertools import groupby
from typing import NamedTuple

from raftlog.sql.text.sql_text import quoted

Run = Callable[[str], sqlite3.Cursor]

_TEMPORARY_AFFIX = re.compile(
    r"_*(?:alembic_|ef_|dg_)?(?:new|te?mp|temporary|rebuil[dt])(?:[_\d]*|_[\da-f]{8,})"
)
"""Matches what tools add to the name of a table for its copy, as in `_alembic_tmp_person` and `person__tmp__`."""
_TEMPORARY_NAME = re.compile(r"_knex_temp_alter\d*")
_ALEMBIC_NAME_LENGTH = 50
"""Alembic truncates the name of a copy to this many characters."""
SAMPLE_ROWS = 100
SAMPLE_BYTES = 64
INTERNAL = ("sqlite_", "raftlog_")


class TableCopy(NamedTuple):
    """A table that seems to be a copy of a referenced table."""

    name: str
    is_successor: bool
    """Whether the copy has a temporary name, the original's values, and a unique key with every referenced value."""


class ForeignKey(NamedTuple):
    child: str
    columns: list[str]
    parent_columns: list[str]


class References(NamedTuple):
    """The foreign keys around a table that is about to be dropped."""

    names: dict[str, str]
    """All tables by their names in lower case, oldest first."""
    keys_to: dict[str, list[ForeignKey]]
    """The foreign keys of other tables to each table."""
    keys: list[ForeignKey]
    """The foreign keys through which rows refer to the dropped table."""
    children: set[str]


def find_copy(run: Run, table: str, filled: Collection[str], ignored: Collection[str]) -> TableCopy | None:
    """Return a copy of `table`, or None if there is no copy or no row of another table refers to `table`.

    A copy has a temporary name and is complete, or it was filled from the original and is no ordinary child table.
    `filled` has the tables that were filled from `table`. Both are in lower case. `ignored` tables are never copies.
    """
    if (references := references_to(run, table)) is None:
        return None
    names, keys_to, keys, children = references
    original, doubt = names[table], None
    for name in reversed(names.values()):
        if name == original or name in ignored or name.startswith(INTERNAL):
            continue
        is_named = is_named_after(name.lower(), table)
        has_same_rows = partial(rows_agree, run, keys[0].parent_columns, original, name)
        if (
            is_named
            and share_most_columns(run, original, name)
            and all(can_take_over(run, key, original, name) for key in keys)
            and has_same_rows()
        ):
            return TableCopy(name, is_successor=True)
        if doubt or name.lower() not in filled:
            continue
        if is_named:
            is_copy = True
        elif name in children:
            is_copy = has_root(run, keys_to[table], name) or (
                adds_self_references(run, keys_to[table], original, name) and has_same_rows()
            )
        else:
            is_copy = share_most_columns(run, original, name) or not is_trivial(run, name)
        if is_copy:
            doubt = TableCopy(name, is_successor=False)
    return doubt


def advice_for(copies: Mapping[str, TableCopy]) -> str:
    """Return the error message for a rejected drop, given the copy of each dropped table."""
    table, copy = min(copies.items(), key=lambda item: item[1].is_successor)
    return (
        f"nothing was dropped, because {copy.name} looks like a copy of {table}. Before the transaction or in the same "
        f"request, send `pragma foreign_keys = off` to keep the rows that refer to {table}, or `pragma foreign_keys = "
        "on` to run their foreign key actions"
    )


def references_to(run: Run, table: str) -> References | None:
    """Return the foreign keys around `table`, or None if no row of another table refers to `table`."""
    listing = "select name from sqlite_schema where type = 'table' and rootpage order by rowid"
    names = {name.lower(): name for (name,) in run(listing).fetchall()}
    if table not in names:
        return None
    keys_to = dict[str, list[ForeignKey]]()
    for child in names.values():
        for parent, key in _foreign_keys(run, child, names):
            if parent != child.lower():
                keys_to.setdefault(parent, []).append(key)
    original = names[table]
    keys = [
        key
        for key in keys_to.get(table, ())
        if is_unique(run, original, key.parent_columns) and any_child(run, key, has_parent(key, original))
    ]
    if not keys:
        return None
    # The copy of a table that refers to itself refers to the original. Other children are rarely copies.
    own_keys = [key.columns for _, key in _foreign_keys(run, original, [table])]
    children = {key.child for key in keys_to[table] if key.columns not in own_keys}
    return References(names, keys_to, keys, children)


def is_named_after(name: str, table: str) -> bool:
    affixes = {name.removeprefix(table), name.removesuffix(table)} - {name}
    return (
        any(map(_TEMPORARY_AFFIX.fullmatch, affixes))
        or _TEMPORARY_NAME.fullmatch(name) is not None
        or name == f"_alembic_tmp_{table}"[:_ALEMBIC_NAME_LENGTH]
    )


def adds_self_references(run: Run, keys: Sequence[ForeignKey], original: str, copy: str) -> bool:
    """Return whether `copy` has all columns of `original`, and refers to `original` only outside their keys."""
    referring = {column for key in keys if key.child == copy for column in key.columns}
    has_all_columns = set(columns_of(run, original)) <= set(columns_of(run, copy))
    referenced = (column for key in keys for column in key.parent_columns)
    return has_all_columns and referring.isdisjoint((*primary_key(run, copy), *referenced))


def has_root(run: Run, keys: Sequence[ForeignKey], copy: str) -> bool:
    """Return whether a row of `copy` refers to nothing. A child that was filled from its parent has no such row."""
    own_keys = (key for key in keys if key.child == copy)
    return all(any_child(run, key, f"c.{quoted(key.columns[0])} is null") for key in own_keys)


def share_most_columns(run: Run, original: str, copy: str) -> bool:
    old, new = set(columns_of(run, original)), set(columns_of(run, copy))
    return 2 * len(old & new) >= min(len(old), len(new))


def is_trivial(run: Run, table: str) -> bool:
    """Return whether a table is empty, or holds a single result such as `select max(id)`."""
    return row_count(run, table) <= (0 if primary_key(run, table) else 1)


def row_count(run: Run, table: str) -> int:
    [(count,)] = run(f"select count(*) from {quoted(table)}").fetchall()
    return int(count)


def can_take_over(run: Run, key: ForeignKey, original: str, copy: str) -> bool:
    orphaned = f"{has_parent(key, original)} and not {has_parent(key, copy)}"
    return is_unique(run, copy, key.parent_columns) and not any_child(run, key, orphaned)


def rows_agree(
    run: Run, referenced: Sequence[str], original: str, copy: str, *, by_key: bool = False
) -> bool:
    """Return whether a sample of rows with equal keys agrees in half of the other columns, whatever their names.

    With `by_key`, equal keys are enough.
    """
    old, new, new_key = columns_of(run, original), columns_of(run, copy), primary_key(run, copy)
    key = primary_key(run, original) or referenced
    if set(key) <= set(new):
        if new_key and not is_unique(run, copy, key):  # a history of the rows, with a key of its own
            return False
        new_key = list(key)
    elif len(new_key) != len(key):  # otherwise the key may have been renamed
        return False
    first_rows = f"(select * from {quoted(original)} limit {SAMPLE_ROWS}) p"
    pairs = (
        f"(select * from {quoted(copy)} limit {SAMPLE_ROWS}) c cross join {quoted(original)} p "
        f"on {_equal(key, new_key)} order by {', '.join(f'c.{quoted(part)}' for part in new_key)}"
    )

    def sample(alias: str, column: str, source: str) -> list[object]:
        select = f"select substr(cast({alias}.{quoted(column)} as blob), 1, {SAMPLE_BYTES}) from {source}"
        return [value for (value,) in run(select).fetchall()]

    if by_key:
        return bool(sample("p", key[0], pairs))
    # Unrelated tables often agree in a column that has its default in every row.
    others = [column for column in old if column not in key]
    varying = [column for column in others if len(set(sample("p", column, first_rows))) > 1]
    before = [values for column in varying or others if any(values := sample("p", column, pairs))]
    after = [values for column in new if column not in new_key and any(values := sample("c", column, pairs))]
    if not before:  # the rows consist of their keys
        return set(old) <= set(new) and not after and bool(sample("p", key[0], pairs))
    kept = sum(values in after for values in before)
    return kept > 0 and 2 * kept >= min(len(before), len(after))


def any_child(run: Run, key: ForeignKey, condition: str) -> bool:
    return bool(run(f"select 1 from {quoted(key.child)} c where {condition} limit 1").fetchall())


def has_parent(key: ForeignKey, table: str) -> str:
    """Return the SQL condition that the child row `c` has a parent row in `table`."""
    return f"exists (select 1 from {quoted(table)} p where {_equal(key.parent_columns, key.columns)})"


def _equal(parent_columns: Sequence[str], child_columns: Sequence[str]) -> str:
    # With `+`, the parent's affinity applies, as for a foreign key, and so the parent's index can be used.
    pairs = zip(parent_columns, child_columns, strict=True)
    return " and ".join(f"p.{quoted(parent)} = +c.{quoted(child)}" for parent, child in pairs)


def _foreign_keys(run: Run, child: str, tables: Collection[str]) -> Iterator[tuple[str, ForeignKey]]:
    """Yield each foreign key of a table to one of `tables`, with the name of its parent table in lower case."""
    rows = run(f"pragma foreign_key_list({quoted(child)})").fetchall()
    for (_, parent), parts in groupby(rows, lambda row: (row[0], row[2])):
        if parent.lower() not in tables:
            continue
        columns, targets = zip(*(part[3:5] for part in parts), strict=True)
        parent_columns = primary_key(run, parent) if None in targets else list(map(_folded, targets))
        if len(parent_columns) == len(columns):
            yield parent.lower(), ForeignKey(child, list(map(_folded, columns)), parent_columns)


def columns_of(run: Run, table: str) -> list[str]:
    return [_folded(name) for _, name, *_ in run(f"pragma table_info({quoted(table)})").fetchall()]


def primary_key(run: Run, table: str) -> list[str]:
    rows = run(f"pragma table_info({quoted(table)})").fetchall()
    return [_folded(name) for _, name, *_, position in sorted(rows, key=lambda row: row[-1]) if position]


def is_unique(run: Run, table: str, columns: Sequence[str]) -> bool:
    return set(columns) == set(primary_key(run, table)) or any(
        set(columns)
        == {_folded(name or "") for *_, name in run(f"pragma index_info({quoted(index)})").fetchall()}
        for _, index, is_unique, _, is_partial in run(f"pragma index_list({quoted(table)})").fetchall()
        if is_unique and not is_partial
    )


def _folded(name: str) -> str:
    """Return a name with its ASCII letters in lower case. SQLite distinguishes the cases of other letters."""
    return name.encode().lower().decode()
