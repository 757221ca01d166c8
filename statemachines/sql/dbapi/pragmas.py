"""Client-side emulation of the pragmas that configure a file or a process, and so have no effect on a cluster.

`FLAGS` are the pragmas that do have an effect. The connection keeps their values, and applies them to its statements.
"""

import sqlite3
from contextlib import closing
from functools import cache, lru_cache
from typing import cast

from raftlog import Database
from raftlog.extend import SqlScript
from statemachines.sql.transactions.transaction_steps import StepAnswer
from statemachines.sql.values import Value

FLAGS = (*Database.TRANSACTION_PRAGMAS, "case_sensitive_like", "defer_foreign_keys")
_MODES = {
    "journal_mode": ("delete", "truncate", "persist", "memory", "wal", "off"),
    "locking_mode": ("normal", "exclusive"),
}
_ALWAYS_OFF = ("ignore_check_constraints", "query_only", "reverse_unordered_selects", "writable_schema")
_WITHOUT_EFFECT = (
    "collation_list", "compile_options", "database_list", "function_list", "module_list", "pragma_list",
    "read_uncommitted", "trusted_schema",
)  # fmt: skip


def is_local(statement: str) -> bool:
    """Return whether a statement is a pragma that the client answers without a node."""
    name, value = SqlScript.pragma(statement)
    if name in ("", "default_foreign_keys") or name in Database.HEADER_PRAGMAS or name in FLAGS:
        return False
    if name in _WITHOUT_EFFECT or (name in _ALWAYS_OFF and value in ("", "off", "0", "false", "no")):
        return True
    script = SqlScript()
    script.add(statement)
    return bool(script.settings) or _is_unknown(name)


@lru_cache(100)
def parse_flag(name: str, statement: str) -> bool | None:
    """Return the value to which a statement sets one of the `FLAGS`, or None if the statement only reads it."""
    with closing(sqlite3.Connection(":memory:", isolation_level=None)) as database:
        database.execute("begin")
        if database.execute(statement).description or not SqlScript.pragma(statement)[1]:
            return None
        probe = "select 'a' not like 'A'" if name == "case_sensitive_like" else f"pragma {name}"
        return bool(database.execute(probe).fetchone()[0])


def _is_unknown(name: str) -> bool:
    """Return whether SQLite has no such pragma, and so ignores it."""
    known = _known_pragmas()
    # A library without `table_list` (SQLite 3.37) cannot list its pragmas, or lacks some that the nodes answer.
    return "table_list" in known and name not in known


@cache
def _known_pragmas() -> frozenset[str]:
    with closing(sqlite3.Connection(":memory:")) as database:
        return frozenset(name for (name,) in database.execute("pragma pragma_list"))


class LocalPragmas:
    """Remembers what one connection has set, and returns the rows that SQLite would return.

    An empty in-memory database produces most rows. The exceptions are pragmas that such a database answers differently
    from a file, and pragmas that would configure SQLite for the whole process.
    """

    def __init__(self, timeout: float) -> None:
        self._settings = {"busy_timeout": f"pragma busy_timeout = {timeout * 1000:.0f}"}
        """The last statement that set each pragma."""
        self._values: dict[str, Value] = {
            "journal_mode": "wal",
            "locking_mode": "normal",
            "mmap_size": 0,
            "soft_heap_limit": 0,
        }

    @property
    def busy_seconds(self) -> float:
        """The value of `pragma busy_timeout`, in seconds."""
        return cast(int, self.run("pragma busy_timeout").rows[0][0]) / 1000

    def run(self, statement: str) -> StepAnswer:
        """Return the result of a pragma for which `is_local` is true."""
        name, value = SqlScript.pragma(statement)
        if name == "wal_checkpoint":
            return StepAnswer(["busy", "log", "checkpointed"], [[0, 0, 0]], -1, 0)
        if name == "temp_store_directory":
            return StepAnswer(None, [], -1, 0)
        if name in self._values:
            if value in _MODES.get(name, ()):
                self._values[name] = value
            elif name not in _MODES and value.isdecimal():
                self._values[name] = int(value)
            return StepAnswer([name], [[self._values[name]]], -1, 0)
        with closing(sqlite3.Connection(":memory:")) as database:
            if name in self._settings:
                database.execute(self._settings[name])
            cursor = database.execute(statement)
            columns = [column for column, *_ in cursor.description] if cursor.description else None
            answer = StepAnswer(columns, [list(row) for row in cursor], -1, 0)
        if value:
            self._settings[name] = statement
        return answer
