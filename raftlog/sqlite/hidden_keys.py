"""`hidden_keys`: runs a statement without some foreign keys, which no pragma can do within a transaction.

The keys are removed from the definitions in `sqlite_schema`, and put back afterwards. That is safe, because foreign
keys do not affect how rows are stored.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

from raftlog.sqlite.connection import RuledConnection
from raftlog.sqlite.sql_text import quoted
from raftlog.sqlite.tokenizer import folded, tokens, unquoted

_KEYS = """
    select t.name, t.sql, k."table" from sqlite_schema t, pragma_foreign_key_list(t.name) k
    where t.type = 'table' order by 1
"""
_CLAUSE = re.compile(
    r"(?<= )(?:foreign key \([^)]*\) )?references (?P<parent>[^ ]+) (?:\([^)]*\) )?"
    r"(?:on (?:delete|update|insert) (?:set |no )?\w+ |match [^ ]+ )*(?:(?:not )?deferrable (?:initially \w+ )?)?"
)
"""A foreign key, in a text in which a space follows each token."""


@contextmanager
def hidden_keys(connection: RuledConnection, parents: Collection[str]) -> Iterator[None]:
    """Hide the keys to `parents`, whose names are folded, in the block. An exception undoes the block's changes."""
    keys = connection.execute_own(connection.uncached(_KEYS)).fetchall() if parents else []
    originals = {table: sql for table, sql, parent in keys if folded(parent) in parents}
    if not originals:
        yield
        return
    connection.activity.require_own_transaction()
    connection.execute_own("savepoint raftlog_keys")
    try:
        _define(connection, {table: without_keys(sql, parents) for table, sql in originals.items()})
        yield
        _define(connection, originals)
    except BaseException:
        if connection.raw.in_transaction:
            connection.execute_own("rollback to raftlog_keys")
            connection.execute_own("release raftlog_keys")
        _load_schema(connection)
        raise
    connection.execute_own("release raftlog_keys")


def without_keys(definition: str, parents: Collection[str]) -> str:
    """Return a `create table` in which a constraint without effect replaces each foreign key to one of `parents`."""
    parts = list(tokens(definition))
    outline = "".join(
        f"{folded(part[0])} " if part.lastgroup in ("word", "operator") else "_ " for part in parts
    )
    for clause in reversed(list(_CLAUSE.finditer(outline))):
        first, parent, last = (
            parts[outline.count(" ", 0, at)]
            for at in (clause.start(), clause.start("parent"), clause.end() - 1)
        )
        if folded(unquoted(parent)) in parents:
            definition = f"{definition[: first.start()]}check (1){definition[last.end() :]}"
    return definition


def _define(connection: RuledConnection, definitions: Mapping[str, str]) -> None:
    """Replace the definitions of those tables that still exist."""
    run = connection.execute_own
    with connection.kept_counters():
        # Make virtual tables write their buffers, before the reload disconnects them.
        run("savepoint raftlog_flush")
        run("release raftlog_flush")
        run(connection.uncached("pragma writable_schema = on"))
        for table, sql in definitions.items():
            name, text = quoted(table, "'"), quoted(sql, "'")
            run(f"update sqlite_schema set sql = {text} where type = 'table' and name = {name}")
        _load_schema(connection)


def _load_schema(connection: RuledConnection) -> None:
    """Parse the definitions now, so that the steps do not count for the next statement."""
    connection.execute_own(connection.uncached("pragma writable_schema = reset"))
    connection.execute_own(connection.uncached("select 1 from sqlite_schema limit 0"))
