"""What a client has to know of a statement before it sends it."""

import re
from functools import lru_cache
from typing import NamedTuple

from raftlog import SqlScript
from statemachines.sql.dbapi.pragmas import is_local
from statemachines.sql.values import HEADER_PRAGMAS

_MODES = ("immediate", "exclusive", "concurrent")
_CONNECTION_FUNCTION = re.compile(
    r"""select\s+(?P<call>(?P<name>changes|total_changes|last_insert_rowid|sqlite_version)\s*\(\s*\))
    (?:\s*(?:as\s+)?(?P<alias>\w+|"[^"]+"))?\s*;?\s*\Z""",
    re.IGNORECASE | re.VERBOSE,
)


class Kind(NamedTuple):
    """What a text is."""

    verb: str
    """Its first word, in lower case; empty: there is no statement."""
    several: bool
    """It has more than one statement."""
    changes_rows: bool
    """It inserts, updates or deletes: Python's `sqlite3` begins a transaction before it."""
    ends: bool
    """It commits or rolls back the transaction."""
    mode: str
    """Of `begin`."""
    foreign_keys: str | None
    """`pragma foreign_keys`: the value that it sets; empty: it asks."""
    is_local_pragma: bool
    """`LocalPragmas` answers the statement."""
    sets_header: bool
    """The statement sets `user_version` or `application_id`."""
    function: tuple[str, str] | None
    """The function and the column name, if the statement selects only a value that the connection knows."""


@lru_cache(2000)
def kind_of(sql: str) -> Kind:
    """Look at a text."""
    found = list(SqlScript.statements(sql))
    first = found[0] if found else ""
    words = SqlScript.words(first)
    verb = words[0] if words else ""
    pragma, value = SqlScript.pragma(first)
    call = _CONNECTION_FUNCTION.match(first)
    return Kind(
        verb=verb,
        several=len(found) > 1,
        changes_rows=verb in ("insert", "update", "delete", "replace"),
        ends=verb in ("commit", "end") or (verb == "rollback" and "to" not in words[1:3]),
        mode=next((word for word in words[1:2] if word in _MODES), "deferred"),
        foreign_keys=value if pragma == "foreign_keys" else None,
        is_local_pragma=is_local(first),
        sets_header=pragma in HEADER_PRAGMAS and bool(value),
        function=(call["name"].lower(), (call["alias"] or call["call"]).strip('"')) if call else None,
    )
