"""Recognizes *costly* writes, which the leader tries even with plenty of disk space, to limit their temporary files.

A write is costly if it can sort or store much more than a table holds: it builds an index, or reads through `select`
or `update ... from`, itself or in a trigger.
"""

import re
from collections.abc import Iterable
from functools import lru_cache

from raftlog import Database
from raftlog.extend import SqlStatement

_SELECT, _UPDATE, _FROM = (re.compile(word) for word in (rb"select\b", rb"update\b", rb"\bfrom\b"))
_CREATE, _INDEX = re.compile(rb"create\b"), re.compile(rb"index\b")
_QUOTE = re.compile(rb"[\"'`]")


def may_be_costly(command: bytes, costly_tables: frozenset[str]) -> bool:
    """Return False if a quick search shows that an encoded command is not costly.

    `costly_tables` is the result of `Database.tables_with_reading_triggers`.
    """
    text = command.lower()
    return bool(
        _SELECT.search(text)
        or (_UPDATE.search(text) and _FROM.search(text))
        or (_INDEX.search(text) and (b"reindex" in text or _CREATE.search(text)))
        or (costly_tables and _names_pattern(costly_tables).search(text))
    )


def is_costly(scripts: Iterable[str], costly_tables: frozenset[str]) -> bool:
    """Return whether any statement of these scripts may need large temporary files."""
    for statement in (SqlStatement.of(sql) for script in scripts for sql in Database.statements(script)):
        if statement.changes_schema and (
            statement.mentions(*costly_tables)
            or (statement.contains("create trigger") and statement.has_from_clause)
        ):
            return True  # `costly_tables` does not hold for the later statements
        if (
            statement.contains("select", "create index", "create unique index", "reindex")
            or (statement.main_verb == "update" and statement.contains("from"))
            or statement.table in costly_tables
        ):
            return True
    return False


@lru_cache
def _names_pattern(names: frozenset[str]) -> re.Pattern[bytes]:
    """Return a pattern for any of these names as a whole word, in which quotes may be doubled."""
    spellings = (_QUOTE.sub(rb"\g<0>+", re.escape(name.encode())) for name in sorted(names))
    return re.compile(rb"(?<!\w)(?:%b)(?!\w)" % b"|".join(spellings))
