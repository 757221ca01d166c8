"""`find_copy`: distinguishes the `drop table` of a rebuild from a plain one, by the copy that was filled before it.

Migration tools create a copy of a table, fill it, drop the original and rename the copy. If these steps arrive as
separate commands, the drop must not run foreign key actions. Only replicated state is consulted, so a restored
replica decides alike. The decision is part of a command's result: changing a rule here needs a feature level.
"""

import re
import sqlite3
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import groupby, product
from typing import NamedTuple

from raftlog.sqlite.sql_text import quoted

Run = Callable[[str], sqlite3.Cursor]

_TEMPORARY_AFFIX = re.compile(
    r"_*(?:alembic_|ef_|dg_)?(?:new|te?mp|temporary|rebuil[dt])(?:[_\d]*|_[\da-f]{8,})"
)
"""Matches what tools add to the name of a table for its copy, as in `_alembic_tmp_person` and `person__tmp__`."""
_TEMPORARY_NAME = re.compile(r"_knex_temp_alter\d*")
_ALEMBIC_NAME_LENGTH = 50
"""Alembic truncates the name of a copy to this many characters."""
_SAMPLE_ROWS = 100
_SAMPLE_BYTES = 64
_DISTINCTIVE_COLUMNS = 3
_DISTINCTIVE_ROWS = 10
_DISTINCTIVE_TEXTS = 3
_INTERNAL = ("sqlite_", "raftlog_")


class TableCopy(NamedTuple):
    """A table that seems to be a copy of a referenced table."""

    name: str
    is_successor: bool
    """Whether the copy has a temporary name, the original's values, and a unique key with every referenced value."""


class _ForeignKey(NamedTuple):
    child: str
    columns: list[str]
    parent_columns: list[str]


def find_copy(run: Run, table: str, filled: Collection[str], ignored: Collection[str]) -> TableCopy | None:
    """Return a copy of `table`, or None if there is no copy or no row of another table refers to `table`.

    A copy was filled from the original and is no ordinary child table, or it has a temporary name, or it is younger
    and has the original's keys, values or size. `filled` has the tables that were filled from `table`. Both are in
    lower case. The tables in `ignored` are never copies.
    """
    listing = "select name from sqlite_schema where type = 'table' and rootpage order by rowid"
    names = {name.lower(): name for (name,) in run(listing).fetchall()}
    if table not in names:
        return None
    keys_to = dict[str, list[_ForeignKey]]()
    for child in names.values():
        for parent, key in _foreign_keys(run, child, names):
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
    # The copy of a table that refers to itself refers to the original. Other children are rarely copies.
    own_keys = [key.columns for _, key in _foreign_keys(run, original, [table])]
    children = {key.child for key in keys_to[table] if key.columns not in own_keys}
    # A junction table links the original to tables that are in use, and that often have as many rows by chance.
    linked = {names[parent] for parent, to in keys_to.items() if any(key.child in children for key in to)}
    copies = list[TableCopy]()
    tables = [name for name in names.values() if name not in ignored and not name.startswith(_INTERNAL)]
    younger = list(names.values())[list(names).index(table) + 1 :]
    referenced = keys[0].parent_columns
    samples = cache(lambda name: list(_text_samples(run, name)))
    for name in tables:
        is_named, is_filled = _is_named_after(name.lower(), table), name.lower() in filled
        if name == original:
            continue
        if not (is_named or is_filled or name in younger):
            is_alike = name not in children and _has_same_shape(run, original, name)
            if is_alike and _has_same_column(run, samples, original, name, is_younger=False):
                copies.append(TableCopy(name, is_successor=False))
            continue
        has_same_rows = partial(_has_same_rows, run, referenced, original, name)
        if is_named and _share_most_columns(run, original, name):
            has_keys = all(_can_take_over(run, key, original, name) for key in keys)
            copies.append(TableCopy(name, has_keys and has_same_rows()))
            continue
        if (is_named and is_filled) or (name in younger and _is_named_after(table, name.lower())):
            is_copy = True  # a rebuild may change the key and every column
        elif name in children:
            is_copy = (is_filled and _has_root(run, keys_to[table], name)) or (
                _adds_self_references(run, keys_to[table], original, name) and has_same_rows()
            )
        elif is_filled:
            is_copy = _share_most_columns(run, original, name) or not _is_trivial(run, name)
        elif (is_named or _is_last_filled(run, tables, name, keys_to.get(name.lower(), ()))) and (
            name not in linked and _may_be_rewritten(run, original, name)
        ):
            is_copy = True
        else:
            # Small tables often have the same keys by chance, so these need a further sign.
            is_suspect = is_named or name == tables[-1] or _count(run, original) >= _DISTINCTIVE_ROWS
            is_copy = (is_suspect and _has_same_keys(run, referenced, original, name)) or has_same_rows(
                by_key=_has_same_shape(run, original, name)
            )
        if is_copy or (
            name not in children
            and not is_filled
            and _has_same_column(run, samples, original, name, is_younger=True)
        ):
            copies.append(TableCopy(name, is_successor=False))
    return max(reversed(copies), key=lambda copy: copy.is_successor, default=None)


def advice_for(copies: Mapping[str, TableCopy]) -> str:
    """Return the error message for a rejected drop, given the copy of each dropped table."""
    table, copy = min(copies.items(), key=lambda item: item[1].is_successor)
    return (
        f"nothing was dropped, because {copy.name} looks like a copy of {table}. To rebuild {table}, send all steps in "
        f"one transaction or request, and rename the copy, never the original. To remove {table} for good, delete its "
        "rows first, which also deletes or changes the rows that refer to them"
    )


def _is_named_after(name: str, table: str) -> bool:
    affixes = {name.removeprefix(table), name.removesuffix(table)} - {name}
    return (
        any(map(_TEMPORARY_AFFIX.fullmatch, affixes))
        or _TEMPORARY_NAME.fullmatch(name) is not None
        or name == f"_alembic_tmp_{table}"[:_ALEMBIC_NAME_LENGTH]
    )


def _adds_self_references(run: Run, keys: Sequence[_ForeignKey], original: str, copy: str) -> bool:
    """Return whether `copy` has all columns of `original`, and refers to `original` only outside their keys."""
    referring = {column for key in keys if key.child == copy for column in key.columns}
    has_all_columns = set(_columns(run, original)) <= set(_columns(run, copy))
    referenced = (column for key in keys for column in key.parent_columns)
    return has_all_columns and referring.isdisjoint((*_primary_key(run, copy), *referenced))


def _has_root(run: Run, keys: Sequence[_ForeignKey], copy: str) -> bool:
    """Return whether a row of `copy` refers to nothing. A child that was filled from its parent has no such row."""
    own_keys = (key for key in keys if key.child == copy)
    return all(_any_child(run, key, f"c.{quoted(key.columns[0])} is null") for key in own_keys)


def _share_most_columns(run: Run, original: str, copy: str) -> bool:
    old, new = set(_columns(run, original)), set(_columns(run, copy))
    return 2 * len(old & new) >= min(len(old), len(new))


def _has_same_shape(run: Run, original: str, copy: str) -> bool:
    """Return whether two tables have so many equal column names, and as many rows, that chance is unlikely."""
    old, new = set(_columns(run, original)), set(_columns(run, copy))
    if len(old & new) < _DISTINCTIVE_COLUMNS or not (old <= new or new <= old):
        return False
    return _count(run, original) == _count(run, copy)


def _has_same_keys(run: Run, referenced: Sequence[str], original: str, copy: str) -> bool:
    """Return whether the primary key of `copy` has exactly the values of the original's referenced key."""
    key = _primary_key(run, copy)
    if len(key) != len(referenced) or _count(run, original) != _count(run, copy):
        return False
    as_child = _ForeignKey(copy, key, list(referenced))
    return not _any_child(run, as_child, f"not {_has_parent(as_child, original)}")


def _has_same_column(
    run: Run, samples: Callable[[str], list[set[object]]], original: str, copy: str, *, is_younger: bool
) -> bool:
    """Return whether two tables share most texts of a column, whatever their keys."""
    if not _may_succeed(run, original, copy):
        return False
    enough = 1 if is_younger and _count(run, original) == _count(run, copy) else _DISTINCTIVE_TEXTS
    return any(
        len(old & new) >= enough and 2 * len(old & new) > len(old | new)
        for old, new in product(samples(original), samples(copy))
    )


def _text_samples(run: Run, table: str) -> Iterator[set[object]]:
    """Yield the first texts of each column whose texts mostly differ."""
    for column in map(quoted, _columns(run, table)):
        # Unrelated tables that were filled together agree in their dates.
        texts = run(
            f"select cast(lower(substr({column}, 1, {_SAMPLE_BYTES})) as blob) from {quoted(table)} "
            f"where typeof({column}) = 'text' and {column} not like '____-__-__%' order by 1 limit {_SAMPLE_ROWS}"
        ).fetchall()
        if 2 * len(set(texts)) > len(texts):
            yield set(texts)


def _may_succeed(run: Run, original: str, copy: str) -> bool:
    """Return whether `copy` has a unique key and a similar number of rows, and is no history that a trigger fills."""
    if not (
        _primary_key(run, copy) or any(_is_unique(run, copy, [column]) for column in _columns(run, copy))
    ):
        return False
    fewer, more = sorted((_count(run, original), _count(run, copy)))
    triggers = "select 1 from sqlite_schema where type = 'trigger' and instr(lower(sql), lower({}))"
    return 2 * fewer > more and not run(triggers.format(quoted(copy, "'"))).fetchall()


def _may_be_rewritten(run: Run, original: str, copy: str) -> bool:
    """Return whether `copy` may hold the rows of `original`, if a program has changed every key and value."""
    return _may_succeed(run, original, copy) and (
        _count(run, original) == _count(run, copy) or set(_columns(run, original)) <= set(_columns(run, copy))
    )


def _is_last_filled(run: Run, tables: Sequence[str], table: str, keys: Sequence[_ForeignKey]) -> bool:
    """Return whether each table after `table` is empty, or refers to `table` through one of `keys`."""
    children = {key.child for key in keys}
    return all(name in children or not _count(run, name) for name in tables[tables.index(table) + 1 :])


def _is_trivial(run: Run, table: str) -> bool:
    """Return whether a table is empty, or holds a single result such as `select max(id)`."""
    return _count(run, table) <= (0 if _primary_key(run, table) else 1)


def _count(run: Run, table: str) -> int:
    [(count,)] = run(f"select count(*) from {quoted(table)}").fetchall()
    return int(count)


def _can_take_over(run: Run, key: _ForeignKey, original: str, copy: str) -> bool:
    orphaned = f"{_has_parent(key, original)} and not {_has_parent(key, copy)}"
    return _is_unique(run, copy, key.parent_columns) and not _any_child(run, key, orphaned)


def _has_same_rows(
    run: Run, referenced: Sequence[str], original: str, copy: str, *, by_key: bool = False
) -> bool:
    """Return whether a sample of rows with equal keys agrees in half of the other columns, whatever their names.

    With `by_key`, equal keys are enough.
    """
    old, new, new_key = _columns(run, original), _columns(run, copy), _primary_key(run, copy)
    key = _primary_key(run, original) or referenced
    if set(key) <= set(new):
        if new_key and not _is_unique(run, copy, key):  # a history of the rows, with a key of its own
            return False
        new_key = list(key)
    elif len(new_key) != len(key):  # otherwise the key may have been renamed
        return False
    first_rows = f"(select * from {quoted(original)} limit {_SAMPLE_ROWS}) p"
    pairs = (
        f"(select * from {quoted(copy)} limit {_SAMPLE_ROWS}) c cross join {quoted(original)} p "
        f"on {_equal(key, new_key)} order by {', '.join(f'c.{quoted(part)}' for part in new_key)}"
    )

    def sample(alias: str, column: str, source: str) -> list[object]:
        select = f"select substr(cast({alias}.{quoted(column)} as blob), 1, {_SAMPLE_BYTES}) from {source}"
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


def _any_child(run: Run, key: _ForeignKey, condition: str) -> bool:
    return bool(run(f"select 1 from {quoted(key.child)} c where {condition} limit 1").fetchall())


def _has_parent(key: _ForeignKey, table: str) -> str:
    """Return the SQL condition that the child row `c` has a parent row in `table`."""
    return f"exists (select 1 from {quoted(table)} p where {_equal(key.parent_columns, key.columns)})"


def _equal(parent_columns: Sequence[str], child_columns: Sequence[str]) -> str:
    # With `+`, the parent's affinity applies, as for a foreign key, and so the parent's index can be used.
    pairs = zip(parent_columns, child_columns, strict=True)
    return " and ".join(f"p.{quoted(parent)} = +c.{quoted(child)}" for parent, child in pairs)


def _foreign_keys(run: Run, child: str, tables: Collection[str]) -> Iterator[tuple[str, _ForeignKey]]:
    """Yield each foreign key of a table to one of `tables`, with the name of its parent table in lower case."""
    rows = run(f"pragma foreign_key_list({quoted(child)})").fetchall()
    for (_, parent), parts in groupby(rows, lambda row: (row[0], row[2])):
        if parent.lower() not in tables:
            continue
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
