"""The rules of feature level 9, which also took a table that merely resembles a dropped table for its copy.

Logs of that level must replay with the same results and messages, so never change this module.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache, partial
from itertools import product

from raftlog.sql.past.table_copies import (
    INTERNAL,
    SAMPLE_BYTES,
    SAMPLE_ROWS,
    ForeignKey,
    Run,
    TableCopy,
    adds_self_references,
    any_child,
    can_take_over,
    columns_of,
    has_parent,
    has_root,
    is_named_after,
    is_trivial,
    is_unique,
    primary_key,
    references_to,
    row_count,
    rows_agree,
    share_most_columns,
)
from raftlog.sql.text.sql_text import quoted

_DISTINCTIVE_COLUMNS = 3
_DISTINCTIVE_ROWS = 10
_DISTINCTIVE_TEXTS = 3


def find_copy(run: Run, table: str, filled: Collection[str], ignored: Collection[str]) -> TableCopy | None:
    """Return a copy of `table`, or None if there is no copy or no row of another table refers to `table`.

    A copy was filled from the original and is no ordinary child table, or it has a temporary name, or it is younger
    and has the original's keys, values or size. `filled` has the tables that were filled from `table`. Both are in
    lower case. The tables in `ignored` are never copies.
    """
    if (references := references_to(run, table)) is None:
        return None
    names, keys_to, keys, children = references
    original = names[table]
    # A junction table links the original to tables that are in use, and that often have as many rows by chance.
    linked = {names[parent] for parent, to in keys_to.items() if any(key.child in children for key in to)}
    copies = list[TableCopy]()
    tables = [name for name in names.values() if name not in ignored and not name.startswith(INTERNAL)]
    younger = list(names.values())[list(names).index(table) + 1 :]
    referenced = keys[0].parent_columns
    samples = cache(lambda name: list(_text_samples(run, name)))
    for name in tables:
        is_named, is_filled = is_named_after(name.lower(), table), name.lower() in filled
        if name == original:
            continue
        if not (is_named or is_filled or name in younger):
            is_alike = name not in children and _has_same_shape(run, original, name)
            if is_alike and _has_same_column(run, samples, original, name, is_younger=False):
                copies.append(TableCopy(name, is_successor=False))
            continue
        has_same_rows = partial(rows_agree, run, referenced, original, name)
        if is_named and share_most_columns(run, original, name):
            has_keys = all(can_take_over(run, key, original, name) for key in keys)
            copies.append(TableCopy(name, has_keys and has_same_rows()))
            continue
        if (is_named and is_filled) or (name in younger and is_named_after(table, name.lower())):
            is_copy = True  # a rebuild may change the key and every column
        elif name in children:
            is_copy = (is_filled and has_root(run, keys_to[table], name)) or (
                adds_self_references(run, keys_to[table], original, name) and has_same_rows()
            )
        elif is_filled:
            is_copy = share_most_columns(run, original, name) or not is_trivial(run, name)
        elif (is_named or _is_last_filled(run, tables, name, keys_to.get(name.lower(), ()))) and (
            name not in linked and _may_be_rewritten(run, original, name)
        ):
            is_copy = True
        else:
            # Small tables often have the same keys by chance, so these need a further sign.
            is_suspect = is_named or name == tables[-1] or row_count(run, original) >= _DISTINCTIVE_ROWS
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


def _has_same_shape(run: Run, original: str, copy: str) -> bool:
    """Return whether two tables have so many equal column names, and as many rows, that chance is unlikely."""
    old, new = set(columns_of(run, original)), set(columns_of(run, copy))
    if len(old & new) < _DISTINCTIVE_COLUMNS or not (old <= new or new <= old):
        return False
    return row_count(run, original) == row_count(run, copy)


def _has_same_keys(run: Run, referenced: Sequence[str], original: str, copy: str) -> bool:
    """Return whether the primary key of `copy` has exactly the values of the original's referenced key."""
    key = primary_key(run, copy)
    if len(key) != len(referenced) or row_count(run, original) != row_count(run, copy):
        return False
    as_child = ForeignKey(copy, key, list(referenced))
    return not any_child(run, as_child, f"not {has_parent(as_child, original)}")


def _has_same_column(
    run: Run, samples: Callable[[str], list[set[object]]], original: str, copy: str, *, is_younger: bool
) -> bool:
    """Return whether two tables share most texts of a column, whatever their keys."""
    if not _may_succeed(run, original, copy):
        return False
    enough = 1 if is_younger and row_count(run, original) == row_count(run, copy) else _DISTINCTIVE_TEXTS
    return any(
        len(old & new) >= enough and 2 * len(old & new) > len(old | new)
        for old, new in product(samples(original), samples(copy))
    )


def _text_samples(run: Run, table: str) -> Iterator[set[object]]:
    """Yield the first texts of each column whose texts mostly differ."""
    for column in map(quoted, columns_of(run, table)):
        # Unrelated tables that were filled together agree in their dates.
        texts = run(
            f"select cast(lower(substr({column}, 1, {SAMPLE_BYTES})) as blob) from {quoted(table)} "
            f"where typeof({column}) = 'text' and {column} not like '____-__-__%' order by 1 limit {SAMPLE_ROWS}"
        ).fetchall()
        if 2 * len(set(texts)) > len(texts):
            yield set(texts)


def _may_succeed(run: Run, original: str, copy: str) -> bool:
    """Return whether `copy` has a unique key and a similar number of rows, and is no history that a trigger fills."""
    if not (
        primary_key(run, copy) or any(is_unique(run, copy, [column]) for column in columns_of(run, copy))
    ):
        return False
    fewer, more = sorted((row_count(run, original), row_count(run, copy)))
    triggers = "select 1 from sqlite_schema where type = 'trigger' and instr(lower(sql), lower({}))"
    return 2 * fewer > more and not run(triggers.format(quoted(copy, "'"))).fetchall()


def _may_be_rewritten(run: Run, original: str, copy: str) -> bool:
    """Return whether `copy` may hold the rows of `original`, if a program has changed every key and value."""
    return _may_succeed(run, original, copy) and (
        row_count(run, original) == row_count(run, copy)
        or set(columns_of(run, original)) <= set(columns_of(run, copy))
    )


def _is_last_filled(run: Run, tables: Sequence[str], table: str, keys: Sequence[ForeignKey]) -> bool:
    """Return whether each table after `table` is empty, or refers to `table` through one of `keys`."""
    children = {key.child for key in keys}
    return all(name in children or not row_count(run, name) for name in tables[tables.index(table) + 1 :])
