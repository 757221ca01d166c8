"""The unique indexes of linked tables, and the eviction of a stale row that conflicts in such an index.

A copy may evict a row only for an index that its source has too. Records name an index of plain columns by these
columns, and any other index by its fingerprint, so no SQL from a topic is ever executed.
"""

import hashlib
import re
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from itertools import accumulate, chain, dropwhile, groupby, pairwise
from operator import itemgetter
from typing import NamedTuple

from raftlog import Database
from raftlog.extend import SqlStatement
from statemachines.sql.links.columns import TableColumns
from statemachines.sql.values import Value, quoted

FINGERPRINT_LEVEL = 12
"""The first feature level at which an index with a fingerprint evicts rows, and starts a new snapshot of a source."""
_PARTS = """
    select list.name, list.partial, (select sql from sqlite_schema where type = 'index' and name = list.name),
    part.name, part.coll, exists (select 1 from pragma_table_xinfo(?1) where cid = part.cid and hidden > 1)
    from pragma_index_list(?1) list, pragma_index_xinfo(list.name) part
    where list."unique" and list.origin != 'pk' and part.key order by list.name, part.seqno
"""


class UniqueIndex(NamedTuple):
    """A unique index other than the primary key."""

    columns: dict[str, str]
    """The collation of each column. Empty if the index is partial or has an expression."""
    target: str
    """The index as the conflict target of an upsert, such as `(lower(name)) where active`."""
    fingerprint: str
    """A hash of the definition. Empty if comparing the values of an insert suffices to find a conflict."""


class _Rollback(Exception):
    """Leaves a savepoint without its changes."""


def unique_indexes(db: Database, table: str) -> list[UniqueIndex]:
    """Return the unique indexes of a table, except the primary key."""
    indexes = []
    for (_, is_partial, sql), rows in groupby(db.execute(_PARTS, (table,)).fetchall(), itemgetter(0, 1, 2)):
        names, collations, are_generated = zip(*(row[3:] for row in rows), strict=True)
        if is_partial or None in names:
            columns, target = {}, _from_parenthesis(sql)
        else:
            columns = dict(zip(names, collations, strict=True))
            target = (
                f"({', '.join(f'{quoted(name)} collate {quoted(how)}' for name, how in columns.items())})"
            )
        is_plain = columns and not any(are_generated)
        fingerprint = "" if is_plain else _fingerprint(target, collations, TableColumns.of(db, table))
        indexes.append(UniqueIndex(columns, target, fingerprint))
    return indexes


def evict_conflicts(
    db: Database, table: str, insert: str, values: Sequence[Value], fingerprints: Sequence[str]
) -> None:
    """Delete the rows with other primary keys that conflict with an insert in the indexes of these fingerprints.

    An upsert that is rolled back finds each row, so SQLite itself applies affinities, collations and defaults.
    """
    described = TableColumns.of(db, table)
    assert described is not None, "a delivery checks its table"
    names = [quoted(name) for name in described.keys or [described.row_id or ""]]
    key, new_key = ", ".join(names), ", ".join(f"excluded.{name}" for name in names)
    # Assign a column that the write assigns too, because a trigger may forbid any update of the key.
    others = [column.name for column in described.columns if not (column.is_key or column.is_generated)]
    assigned = quoted(others[0]) if others else names[0]
    indexes = unique_indexes(db, table)
    unnamed = [index for index in indexes if index.fingerprint not in fingerprints]
    for index in indexes:
        if index in unnamed or any(_may_select(index.target, other) for other in unnamed):
            continue
        # Without any conflict, the upsert returns the key of the new row, which no stored row has.
        upsert = (
            f"{insert} on conflict {index.target} do update set {assigned} = {assigned} "
            f"where ({key}) is not ({new_key}) on conflict do nothing returning {key}"
        )
        with suppress(_Rollback), db.part():
            found = db.execute(upsert, values).fetchall()
            raise _Rollback
        db.executemany(f"delete from {quoted(table)} where ({key}) = ({', '.join('?' * len(names))})", found)


def _from_parenthesis(sql: str) -> str:
    """Return the text of a `create` statement from its first parenthesis to its last token."""
    tokens = list(dropwhile(lambda token: token[0] != "(", SqlStatement.of(sql).tokens()))
    return sql[tokens[0].start() : tokens[-1].end()]


def _may_select(target: str, other: UniqueIndex) -> bool:
    """Return whether SQLite may resolve the conflict target of an index to another index.

    A term without `collate` matches any collation, and a condition matches an index that has none. For example,
    `(name) where active` can select the index `(name collate nocase)`, in which valid rows conflict.
    """
    terms, condition = _parse(target)
    other_terms, other_condition = _parse(other.target)
    matching = other_terms + [term[:-2] for term in other_terms if term[-2:-1] == ["collate"]]
    has_same_terms = len(terms) == len(other_terms) and all(term in matching for term in terms)
    return has_same_terms and other_condition in ([], condition)


def _fingerprint(target: str, collations: Sequence[str], table: TableColumns | None) -> str:
    """Hash the definitions of an index and its columns. Topics store the result, so the result must never change."""
    assert table is not None, "only ordinary tables have indexes"
    columns = {SqlStatement.folded(column.name) for column in table.columns}
    terms, condition = _parse(target, columns)
    definitions = _parse(_from_parenthesis(table.definition), columns)[0][: len(columns)]
    clauses = _column_clauses(definitions, chain(*terms, condition))
    parts = *("\0".join(words) for words in (*terms, condition, *clauses)), *map(str.lower, collations)
    return hashlib.sha256("\1".join(parts).encode()).hexdigest()[:16]


def _column_clauses(definitions: Iterable[list[str]], words: Iterable[str]) -> list[list[str]]:
    """Return the collations and generating expressions of the columns that these words use, also indirectly."""
    unvisited = {definition[0]: definition[1:] for definition in definitions}
    clauses, names = [], list(words)
    for name in names:  # grows by the words of each expression
        definition = unvisited.pop(name, [])
        depths = list(accumulate((word == "(") - (word == ")") for word in definition))
        for at, word in enumerate(definition):
            if depths[at] == 0 and word == "collate":
                clauses.append([name, *definition[at : at + 2]])
            elif depths[at] == 0 and word == "as":
                clauses.append([name, *(expression := definition[at + 1 : depths.index(0, at + 1)])])
                names += expression
    return sorted(clauses)


def _parse(target: str, columns: Container[str] | None = None) -> tuple[list[list[str]], list[str]]:
    """Return the words of each item of a list in parentheses, and the words after the list.

    The result ignores whitespace, comments, the case and quotes of names, qualifiers and the sort order.
    """
    tokens = SqlStatement.of(target).tokens()
    next(tokens)  # the opening parenthesis
    terms, depth = [list[re.Match[str]]()], 0
    for token in tokens:
        depth += (token[0] == "(") - (token[0] == ")")
        if depth < 0:
            break
        if depth == 0 and token[0] == ",":
            terms.append([])
        else:
            terms[-1].append(token)
    for term in terms:
        if len(term) > 1 and term[-1][0].lower() in ("asc", "desc"):  # elsewhere, such a word is a column
            term.pop()
    return [_words(term, columns) for term in terms], _words(tokens, columns)


def _words(tokens: Iterable[re.Match[str]], columns: Container[str] | None) -> list[str]:
    """Return strings as they are, and other tokens in lower case, without quotes or qualifiers.

    With `columns`, text in double quotes that names no column or collation is a string, as it is for SQLite.
    """
    words = list[str]()
    for token in tokens:
        text, name = token[0], SqlStatement.folded(SqlStatement.unquoted(token))
        is_name = columns is None or name in columns or words[-1:] == ["collate"]
        words.append(text if text[0] == "'" or (text[0] == '"' and not is_name) else name)
    return [word for word, following in pairwise([*words, ""]) if "." not in (word, following)]
