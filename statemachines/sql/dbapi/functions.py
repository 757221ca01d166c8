"""The functions and collations that a program registers on a connection. They never run, because SQL runs on nodes."""

import re
import sqlite3
import warnings
from contextlib import closing
from functools import cache
from typing import Literal

Kind = Literal["function", "collation"]

_MISSING = re.compile(r"no such (function|collation)(?: sequence)?: (.+)")


class RegisteredFunctions:
    """Remembers the names that one connection has registered, to explain why a node does not know them."""

    def __init__(self) -> None:
        self._names = set[tuple[str, str]]()

    def register(self, kind: Kind, name: str, implementation: object) -> None:
        """Remember a name, or forget it if `implementation` is None. Warn if SQLite's own version will run."""
        key = kind, str.lower(name)
        if implementation is None:
            self._names.discard(key)
            return
        self._names.add(key)
        if key[1] in _builtin_names(kind):
            warnings.warn(
                f"the nodes run SQLite's built-in {kind} {name}, not yours: see `raftlog docs sql-drivers#functions`",
                RuntimeWarning,
                stacklevel=3,
            )

    def add_advice(self, error: sqlite3.Error) -> None:
        """Extend the message of an error that reports a registered name as missing."""
        missing = _MISSING.search(str(error))
        if missing is None or (missing[1], missing[2].lower()) not in self._names:
            return
        advice = (
            "store a sort key in a column"
            if missing[1] == "collation"
            else f'serve a subclass of Sql with `sql_functions = [SqlFunction("{missing[2]}", function, since=2)]`, '
            "see `raftlog docs sql-drivers#functions`"
        )
        error.args = (f"{error}; SQL runs on the nodes, which cannot call code in this process: {advice}",)


@cache
def _builtin_names(kind: Kind) -> frozenset[str]:
    with closing(sqlite3.Connection(":memory:")) as database:
        return frozenset(name.lower() for (name,) in database.execute(f"select name from pragma_{kind}_list"))
