"""SQL dumps: writes a database as statements, and adapts the dumps of other programs to a replicated database.

The shell `raftlog sql`, the rqlite HTTP API and the DB-API driver use this module.
"""

import math
import sqlite3
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from itertools import chain, count, pairwise
from typing import NamedTuple

from raftlog import Database
from raftlog.extend import SqlScript, SqlStatement, decode_text
from statemachines.sql import quoted
from statemachines.sql.subscribers import INTERNAL_TABLES

_FTS = ("content", "segments", "segdir", "docsize", "stat")
_SHADOW_TABLES = {
    "fts3": _FTS,
    "fts4": _FTS,
    "fts5": ("data", "idx", "content", "docsize", "config"),
    "rtree": ("node", "rowid", "parent"),
    "rtree_i32": ("node", "rowid", "parent"),
}
"""For each virtual table module, the name suffixes of the shadow tables that store its data."""

_PROGRESS_STEPS = 100_000
_MAX_PROGRESS_CALLS = 1000
"""The limit on progress callbacks, which stops the replay of a dump after 1 to 2 seconds."""


class CannotDump(ValueError):
    """A table cannot be expressed as SQL statements. The message is one sentence for the user."""


class _VirtualTable(NamedTuple):
    sql: str
    name: str
    module: str


def read_script(content: bytes) -> str:
    """Decode a script. If all its line endings are CRLF or all are CR, convert them to LF, even inside values.

    Raises:
        NotText: the encoding is not supported.
    """
    text = decode_text(content)
    if "\n" not in text:
        return text.replace("\r", "\n")
    return text.replace("\r\n", "\n") if text.count("\n") == text.count("\r\n") else text


def dump(database: sqlite3.Connection) -> Iterator[str]:
    """Yield the statements that recreate a database, each ending in a semicolon. Internal tables are omitted."""
    database.text_factory = _decode_losslessly
    objects = database.execute(
        "select type, name, sql from sqlite_schema where sql is not null "
        f"and name not in {INTERNAL_TABLES} and name not like 'raftlog~_changes~_%' escape '~' order by rowid"
    ).fetchall()
    virtual = [match for _, _, sql in objects if (match := _virtual_table(sql))]
    shadow = {table for definition in virtual for table in _shadow_tables(definition)}
    yield "PRAGMA foreign_keys=OFF;"
    yield "BEGIN TRANSACTION;"
    for name, unset in (("application_id", Database.DEFAULT_APPLICATION_ID), ("user_version", 0)):
        (value,) = database.execute(f"pragma {name}").fetchone()
        if value not in (0, unset):
            yield f"PRAGMA {name}={value};"
    for kind, name, sql in objects:
        if kind == "table" and name.lower() not in shadow and not name.startswith("sqlite_"):
            yield f"{sql};"
            if not _virtual_table(sql):
                yield from _rows(database, name)
    for definition in virtual:
        yield from _virtual_rows(database, definition.name, definition.module)
    for name, first in (
        ("sqlite_sequence", "DELETE FROM sqlite_sequence;"),
        ("sqlite_stat1", "ANALYZE sqlite_schema;"),
    ):
        if any(object_name == name for _, object_name, _ in objects):
            yield first
            yield from _rows(database, name)
    # Indexes, views and triggers come last, so that loading the rows fires no triggers.
    yield from (f"{sql};" for kind, _, sql in objects if kind != "table")
    yield "COMMIT;"


def dump_file(content: bytes) -> Iterator[str]:
    """Yield the statements that recreate the database in the content of an SQLite file.

    Raises:
        sqlite3.Error: the file is damaged or incomplete.
    """
    if reason := Database.why_truncated(content, len(content)):
        raise sqlite3.DatabaseError(reason)
    with closing(sqlite3.Connection(":memory:")) as database:
        # Clear the header's WAL flags: an in-memory database cannot use a write-ahead log.
        database.deserialize(content[:18] + b"\1\1" + content[20:])
        yield from dump(database)


def rewrite_virtual_tables(statements: list[str]) -> list[str]:
    """Rewrite a dump so that it creates and fills virtual tables with ordinary statements.

    Dumps from `sqlite3` write directly to shadow tables and to `sqlite_schema`, which a replicated database
    forbids. If nothing needs rewriting, the same list object is returned.

    Raises:
        CannotDump: the dump lacks the content of a virtual table.
        sqlite3.Error: the dump's statements for a virtual table fail.
    """
    matches = (_virtual_table(_schema_statement(statement)) for statement in statements)
    definitions = {at: definition for at, definition in enumerate(matches) if definition}
    shadow = {
        table: definition for definition in definitions.values() for table in _shadow_tables(definition)
    }
    # Set aside the inserts into shadow tables, and drop all other statements about those tables.
    rewritten, inserts = list[str](), dict[str, list[str]]()
    for at, statement in enumerate(statements):
        verb, table = verb_and_table(statement)
        if at in definitions:
            rewritten.append(definitions[at].sql)
        elif table not in shadow:
            rewritten.append(statement)
        elif verb == "insert":
            inserts.setdefault(shadow[table].name.lower(), []).append(statement)
    if rewritten == statements:
        return statements
    # Replace them with inserts into the virtual tables, just before the dump's last commit.
    replaced_inserts = {("insert", table) for table in inserts}
    rewritten = [statement for statement in rewritten if verb_and_table(statement) not in replaced_inserts]
    end = max(
        (
            at
            for at, statement in enumerate(rewritten)
            if SqlStatement.of(statement).verb in ("commit", "end")
        ),
        default=len(rewritten),
    )
    filled = [definition for definition in definitions.values() if definition.name.lower() in inserts]
    rows = _rows_from_shadow_tables(filled, chain.from_iterable(inserts.values()))
    return [*rewritten[:end], *rows, *rewritten[end:]]


def _rows_from_shadow_tables(virtual: Sequence[_VirtualTable], inserts: Iterable[str]) -> Iterator[str]:
    """Replay shadow table inserts in a scratch database, and yield equivalent inserts into the virtual tables."""
    with (
        closing(sqlite3.Connection(":memory:")) as database,
        closing(sqlite3.Connection(":memory:")) as fresh,
    ):
        strides = count()
        database.set_progress_handler(lambda: next(strides) > _MAX_PROGRESS_CALLS, _PROGRESS_STEPS)
        for definition in virtual:
            database.execute(definition.sql)
            for table in _shadow_tables(definition):
                if database.execute("select 1 from sqlite_schema where lower(name) = ?", (table,)).fetchone():
                    database.execute(f"delete from {quoted(table)}")
        for statement in inserts:
            database.execute(SqlScript.readable(statement))
        database.commit()
        fresh.deserialize(database.serialize())  # the first connection has cached the empty tables
        fresh.text_factory = _decode_losslessly
        for definition in virtual:
            yield from _virtual_rows(fresh, definition.name, definition.module)


def _virtual_rows(database: sqlite3.Connection, name: str, module: str) -> Iterator[str]:
    names = database.execute("select name from sqlite_schema where type = 'table'")
    tables = {table.lower() for (table,) in names}
    shadow = name.lower()
    if module == "fts5":
        for key, value in database.execute(
            f"select k, v from {quoted(f'{name}_config')} where k != 'version'"
        ):
            yield f"INSERT INTO {quoted(name)}({quoted(name)}, rank) VALUES({_literal(key)},{_literal(value)});"
    if not module.startswith("fts") or f"{shadow}_content" in tables:
        yield from _rows(database, name, with_ids=module.startswith("fts"))
    elif database.execute(f"select exists (select 1 from {quoted(f'{name}_docsize')})").fetchone()[0]:
        (sql,) = database.execute("select sql from sqlite_schema where lower(name) = ?", (shadow,)).fetchone()
        if _is_contentless(sql):
            raise CannotDump(
                f"{name} is a contentless full-text index, which statements cannot recreate: start a cluster from the "
                "SQLite file, with `raftlog backup import`"
            )
        yield f"INSERT INTO {quoted(name)}({quoted(name)}) VALUES('rebuild');"


def _rows(database: sqlite3.Connection, name: str, *, with_ids: bool = False) -> Iterator[str]:
    columns = [column for _, column, *_ in database.execute(f"pragma table_info({quoted(name)})")]
    names = ", ".join(map(quoted, ["rowid", *columns] if with_ids else columns))
    into = f"{quoted(name)}({names})" if with_ids else quoted(name)
    for row in database.execute(f"select {names} from {quoted(name)}"):
        yield f"INSERT INTO {into} VALUES({','.join(map(_literal, row))});"


def _literal(value: object) -> str:
    match value:
        case None:
            return "NULL"
        case bytes():
            return f"x'{value.hex()}'"
        case float() if math.isinf(value):
            return "9e999" if value > 0 else "-9e999"
        case str():
            raw = value.encode(errors="surrogateescape")
            plain = not {"\0", "\r"}.intersection(value) and raw.decode(errors="replace") == value
            return quoted(value, "'") if plain else f"cast(x'{raw.hex()}' as text)"
        case _:
            return repr(value)


def _decode_losslessly(raw: bytes) -> str:
    """Decode text so that invalid UTF-8 can be encoded back to the original bytes."""
    return raw.decode(errors="surrogateescape")


def _schema_statement(statement: str) -> str:
    """Return the SQL that an insert into `sqlite_schema` registers. Return any other statement unchanged."""
    if verb_and_table(statement) not in (("insert", "sqlite_schema"), ("insert", "sqlite_master")):
        return statement
    *_, literal, closing_mark = (token for token in SqlStatement(statement).tokens() if token[0] != ";")
    return SqlStatement.unquoted(literal) if literal[0][0] == "'" and closing_mark[0] == ")" else statement


def verb_and_table(statement: str) -> tuple[str, str]:
    """Return a statement's verb and target table in lower case, or two empty strings if they are not recognized."""
    kind = SqlStatement.of(statement)
    if kind.verb in ("insert", "replace", "create", "delete", "drop") and kind.table:
        return kind.verb, kind.table.lower()
    return "", ""


def _virtual_table(sql: str) -> _VirtualTable | None:
    """Parse a `create virtual table`. Return None for any other statement."""
    statement = SqlStatement.of(sql)
    if statement.verb == "create" and statement.words[1:3] == ("virtual", "table"):
        for (name, keyword), (_, module) in pairwise(pairwise(statement.tokens())):
            if keyword[0].lower() == "using":
                return _VirtualTable(sql, statement.unquoted(name), statement.unquoted(module).lower())
    return None


def _is_contentless(sql: str) -> bool:
    words = (token[0].lower() for token in SqlStatement(sql).tokens())
    return any(
        option == ("content", "=") and value in ("''", '""', ",", ")")
        for option, (_, value) in pairwise(pairwise(words))
    )


def _shadow_tables(virtual: _VirtualTable) -> list[str]:
    return [f"{virtual.name}_{suffix}".lower() for suffix in _SHADOW_TABLES.get(virtual.module, ())]
