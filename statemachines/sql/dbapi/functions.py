"""The functions and collations that a program registers on a connection. They never run, because SQL runs on nodes.

If the nodes lack a name, they fail the statement. If the name is built in, the connection must do that.
"""

import math
import re
import sqlite3
from collections.abc import Callable, Iterable
from functools import cache, partial
from itertools import pairwise
from typing import Literal

from raftlog import Database
from raftlog.extend import SqlStatement

Kind = Literal["function", "collation"]
Name = tuple[Kind, str]

DEFINITIONS = (
    "select type, lower(tbl_name), sql from sqlite_schema where sql is not null and name not glob 'raftlog_*'"
)
"""Selects the definitions that `RegisteredFunctions.check` needs."""
_MISSING = re.compile(r"no such (function|collation)(?: sequence)?: (.+)")
_BUILTIN_COLLATIONS = ("binary", "nocase", "rtrim")
_OPERATORS = (
    "like",
    "glob",
    "regexp",
    "match",
    "->",
    "->>",
    "current_date",
    "current_time",
    "current_timestamp",
)
"""The functions that SQL can call without parentheses."""
_MIRRORED_PACKAGES = ("airflow", "django", "mlflow", "peewee", "playhouse", "sqlalchemy")
"""The libraries whose functions the nodes provide, with the same results."""


class RegisteredFunctions:
    """The names that one connection has registered."""

    def __init__(self) -> None:
        self._names = set[Name]()
        self._overrides = set[Name]()
        """The names for which the nodes would run other code than the program's."""

    def register(self, kind: Kind, name: str, implementation: object) -> None:
        """Remember a name, or forget it if `implementation` is None."""
        key = kind, str.lower(name)
        self._names.discard(key)
        self._overrides.discard(key)
        if implementation is None:
            return
        self._names.add(key)
        builtins = _BUILTIN_COLLATIONS if kind == "collation" else _builtin_functions()
        if key[1] in builtins and not _is_mirrored(key[1], implementation):
            self._overrides.add(key)

    def check(self, sql: str, read_definitions: Callable[[], Iterable[tuple[str, str, str]]]) -> None:
        """Reject a statement that may use an overridden name, also through a view, trigger, index or column.

        Raises:
            sqlite3.NotSupportedError: the nodes would run their own version.
        """
        if not self._overrides or (statement := SqlStatement.of(sql)).verb in ("drop", "pragma"):
            return
        definitions = [(kind, table, SqlStatement(text)) for kind, table, text in read_definitions()]
        for key in sorted(self._overrides):
            users = _tables_using(key, definitions, writes=not statement.is_select)
            if _uses(statement, key) or statement.mentions(*users):
                kind, name = key
                remedy = (
                    "store a sort key in a column" if kind == "collation" else _installation(f"my_{name}")
                )
                raise sqlite3.NotSupportedError(
                    f"the statement may use the {kind} {name}, and the nodes would run their own instead of the one "
                    f"that this connection has registered: remove that registration, or {remedy}"
                )

    def add_advice(self, error: sqlite3.Error) -> None:
        """Extend the message of an error that reports a registered name as missing."""
        missing = _MISSING.search(str(error))
        if missing is None or (missing[1], missing[2].lower()) not in self._names:
            return
        advice = "store a sort key in a column" if missing[1] == "collation" else _installation(missing[2])
        error.args = (f"{error}; SQL runs on the nodes, which cannot call code in this process: {advice}",)


def _installation(name: str) -> str:
    return (
        f'serve a subclass of Sql with `sql_functions = [SqlFunction("{name}", function, since=2)]`, '
        "see `raftlog docs sql-drivers#functions`"
    )


def _uses(statement: SqlStatement, key: Name) -> bool:
    kind, name = key
    if kind == "function":
        return statement.mentions(name) if name in _OPERATORS else statement.calls(name)
    pairs = pairwise(statement.unquoted(token).lower() for token in statement.tokens())
    return (
        name == "binary" or ("collate", name) in pairs
    )  # every comparison of texts uses `binary` by default


def _tables_using(key: Name, definitions: list[tuple[str, str, SqlStatement]], *, writes: bool) -> set[str]:
    """Return the tables and views whose reads, or with `writes` whose writes, may use a name."""
    relevant = [each for each in definitions if writes or each[0] in ("table", "view")]
    users = {table for _, table, definition in relevant if _uses(definition, key)}
    while True:
        more = {
            table for kind, table, definition in relevant if kind != "table" and definition.mentions(*users)
        }
        for kind, table, definition in relevant if writes else ():
            if kind == "table" and table in users:  # a write to its parent may run a foreign key action
                words = (definition.unquoted(token).lower() for token in definition.tokens())
                more |= {parent for word, parent in pairwise(words) if word == "references"}
        if more <= users:
            return users
        users |= more


def _is_mirrored(name: str, implementation: object) -> bool:
    """Return whether the nodes' function of this name was written to match an implementation."""
    is_random = getattr(implementation, "__qualname__", "") == "Random.random"
    if implementation is getattr(math, name, None) or (name == "rand" and is_random):
        return True
    while isinstance(implementation, partial):
        implementation = implementation.func
    return str(getattr(implementation, "__module__", "")).partition(".")[0] in _MIRRORED_PACKAGES


@cache
def _builtin_functions() -> frozenset[str]:
    return frozenset(Database.builtin_functions())
