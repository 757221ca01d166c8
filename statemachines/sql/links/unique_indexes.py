"""The unique indexes of linked tables, and the eviction of a stale row that conflicts in such an index.

A copy may evict a row only for an index that its source has too. Records name an index of plain columns by these
columns, and any other index by its fingerprint, so no SQL from a topic is ever executed.
"""

import hashlib
from collections.abc import Sequence
from contextlib import suppress
from itertools import dropwhile, groupby, pairwise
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
            columns, target = {}, _conflict_target(sql)
        else:
            columns = dict(zip(names, collations, strict=True))
            target = (
                f"({', '.join(f'{quoted(name)} collate {quoted(how)}' for name, how in columns.items())})"
            )
        is_plain = columns and not any(are_generated)
        indexes.append(UniqueIndex(columns, target, "" if is_plain else _fingerprint(target, collations)))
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
    for index in unique_indexes(db, table):
        if index.fingerprint not in fingerprints:
            continue
        # Without any conflict, the upsert returns the key of the new row, which no stored row has.
        upsert = (
            f"{insert} on conflict {index.target} do update set {names[0]} = {names[0]} "
            f"where ({key}) is not ({new_key}) on conflict do nothing returning {key}"
        )
        with suppress(_Rollback), db.part():
            found = db.execute(upsert, values).fetchall()
            raise _Rollback
        db.executemany(f"delete from {quoted(table)} where ({key}) = ({', '.join('?' * len(names))})", found)


def _conflict_target(create_index: str) -> str:
    """Return the text of a `create index` statement from its first parenthesis to its last token."""
    tokens = list(dropwhile(lambda token: token[0] != "(", SqlStatement.of(create_index).tokens()))
    return create_index[tokens[0].start() : tokens[-1].end()]


def _fingerprint(target: str, collations: Sequence[str]) -> str:
    """Hash an index, ignoring whitespace, comments, the case and quotes of names, qualifiers and the sort order."""
    words = [
        token[0] if token[0].startswith("'") else SqlStatement.unquoted(token).encode().lower().decode()
        for token in SqlStatement.of(target).tokens()
        if token.lastgroup != "word" or token[0].lower() not in ("asc", "desc")
    ]
    words = [word for word, following in pairwise([*words, ""]) if "." not in (word, following)]
    return hashlib.sha256("\0".join([*words, *map(str.lower, collations)]).encode()).hexdigest()[:16]
