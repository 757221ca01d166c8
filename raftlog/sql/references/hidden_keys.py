"""`hidden_keys`, `redefined`: run a statement without some foreign keys or triggers, which no pragma can do.

The definitions in `sqlite_schema` are changed, and put back afterwards. That is safe, because foreign keys and triggers
do not affect how rows are stored.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager

from raftlog.sql.connection import RuledConnection
from raftlog.sql.text.sql_text import quoted
from raftlog.sql.text.tokenizer import Token, folded, tokens, unquoted

_KEYS = """
    select t.name, t.sql, k."table" from sqlite_schema t, pragma_foreign_key_list(t.name) k
    where t.type = 'table' order by 1
"""
_CLAUSE = re.compile(
    r"(?<= )(?:foreign key \([^)]*\) )?references (?P<parent>[^ ]+) (?:\([^)]*\) )?"
    r"(?:on (?:delete|update|insert) (?:set |no )?\w+ |match [^ ]+ )*(?:(?:not )?deferrable (?:initially \w+ )?)?"
)
"""A foreign key, in a text in which a space follows each token."""
_DELETE_ACTION = re.compile(r"(?<= on delete )(?:set |no )?\w+")


@contextmanager
def hidden_keys(connection: RuledConnection, parents: Collection[str]) -> Iterator[None]:
    """Hide the keys to `parents`, whose names are folded, in the block. An exception undoes the block's changes."""
    keys = connection.execute_own(connection.uncached(_KEYS)).fetchall() if parents else []
    originals = {("table", table): sql for table, sql, parent in keys if folded(parent) in parents}
    if not originals:
        yield
        return
    connection.activity.require_own_transaction()
    connection.execute_own("savepoint raftlog_keys")
    try:
        _define(connection, {key: without_keys(sql, parents) for key, sql in originals.items()})
        yield
        _define(connection, originals)
    except BaseException:
        if connection.raw.in_transaction:
            connection.execute_own("rollback to raftlog_keys")
            connection.execute_own("release raftlog_keys")
        _load_schema(connection)
        raise
    connection.execute_own("release raftlog_keys")


@contextmanager
def redefined(
    connection: RuledConnection, changes: Mapping[tuple[str, str], tuple[str, str]]
) -> Iterator[None]:
    """Use other definitions in the block. `changes` has the original and the other text, by type and name."""
    rules = connection.rules

    def define(which: int) -> None:
        # The command may catch an error, and must never commit the other definitions.
        fatal_error, rules.fatal_error = rules.fatal_error, "the schema could not be restored"
        changes_schema, rules.changes_schema = (
            rules.changes_schema,
            True,
        )  # the rollback then reloads the schema
        _define(connection, {key: texts[which] for key, texts in changes.items()})
        rules.fatal_error, rules.changes_schema = fatal_error, changes_schema

    connection.activity.require_own_transaction()
    connection.activity.is_light_trial = False
    define(1)
    try:
        yield
    finally:
        if connection.raw.in_transaction:
            define(0)
        else:
            _load_schema(connection)


def without_keys(definition: str, parents: Collection[str]) -> str:
    """Return a `create table` in which a constraint without effect replaces each foreign key to one of `parents`."""
    for first, last in reversed(list(_find_in_keys(definition, parents, _CLAUSE))):
        definition = f"{definition[: first.start()]}check (1){definition[last.end() :]}"
    return definition


def without_delete_actions(definition: str, parents: Collection[str]) -> str:
    """Return a `create table` in which each foreign key to one of `parents` has `on delete no action`."""
    if parents and "references" in folded(definition):
        for first, last in reversed(list(_find_in_keys(definition, parents, _DELETE_ACTION))):
            definition = f"{definition[: first.start()]}no action{definition[last.end() :]}"
    return definition


def _find_in_keys(
    definition: str, parents: Collection[str], pattern: re.Pattern[str]
) -> Iterator[tuple[Token, Token]]:
    """Yield the first and the last token of each match of a pattern within the foreign keys to `parents`."""
    parts = list(tokens(definition))
    outline = "".join(
        f"{folded(part[0])} " if part.lastgroup in ("word", "operator") else "_ " for part in parts
    )

    def token_at(offset: int) -> Token:
        return parts[outline.count(" ", 0, offset)]

    for clause in _CLAUSE.finditer(outline):
        if folded(unquoted(token_at(clause.start("parent")))) in parents:
            for match in pattern.finditer(outline, *clause.span()):
                yield token_at(match.start()), token_at(match.end() - 1)


def _define(connection: RuledConnection, definitions: Mapping[tuple[str, str], str]) -> None:
    """Replace the definitions, by type and name, of those objects that still exist."""
    run = connection.execute_own
    with connection.kept_counters():
        # Make virtual tables write their buffers, before the reload disconnects them.
        run("savepoint raftlog_flush")
        run("release raftlog_flush")
        run(connection.uncached("pragma writable_schema = on"))
        for (kind, name), sql in definitions.items():
            literal, text = quoted(name, "'"), quoted(sql, "'")
            run(f"update sqlite_schema set sql = {text} where type = '{kind}' and name = {literal}")
        _load_schema(connection)


def _load_schema(connection: RuledConnection) -> None:
    """Parse the definitions now, so that the steps do not count for the next statement."""
    connection.execute_own(connection.uncached("pragma writable_schema = reset"))
    connection.execute_own(connection.uncached("select 1 from sqlite_schema limit 0"))
