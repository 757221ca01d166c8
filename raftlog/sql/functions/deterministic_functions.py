"""Deterministic replacements for SQLite's date, time and random functions.

The current time is the log time in a command and the present in a query, and random numbers come from its context.
"""

import sqlite3
from functools import cache, partial
from typing import Any, NoReturn

from raftlog.sql.authorizer import StatementRules

DATE_FUNCTIONS = ("date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff")
_PRESENT_TIME_KEYWORDS = {"current_date": "date", "current_time": "time", "current_timestamp": "datetime"}
_TIME_ZONE_MODIFIERS = ("localtime", "utc")
_PRESENT_TIME_WORDS = ("now", "subsec", "subsecond")
"""Time values that mean "now"; the last two since SQLite 3.42."""
_MAX_BLOB_BYTES = 1 << 24
"""Max size of a `randomblob`, in bytes."""


class DeterministicFunctions:
    """The date and random functions of one connection.

    Date functions substitute the log time for "now", and then call SQLite's original function.
    """

    def __init__(self, connection: sqlite3.Connection, rules: StatementRules) -> None:
        """Register the functions. `rules` supplies the command's context and receives the reason for a rejection."""
        self._rules = rules
        self._sqlite = sqlite3.Connection(":memory:", check_same_thread=False)
        """A second connection, on which SQLite's original functions are still available."""
        for name, function in _PRESENT_TIME_KEYWORDS.items():
            connection.create_function(name, 0, partial(self._date, function))
        connection.create_function("random", 0, self._random)
        connection.create_function("randomblob", 1, self._randomblob)
        connection.create_function("raftlog_index", -1, self._check_index_call)

    def add_dates(self, connection: sqlite3.Connection, *, indexed: bool) -> None:
        """Register the date functions; with `indexed`, also for use in indexes and generated columns.

        "now" must be rejected in those places. A function cannot see where it is called, so it asks
        `StatementRules.computes_index`.
        """
        for name in DATE_FUNCTIONS:
            connection.create_function(name, -1, partial(self._date, name), deterministic=indexed)

    def close(self) -> None:
        """Close the second connection."""
        self._sqlite.close()

    def _check_index_call(self, name: str, *arguments: Any) -> None:
        """Implement `raftlog_index`: reject a date function call whose arguments are not allowed in an index."""
        self._rules.computes_index = True
        try:
            self._date(name, *arguments)
        finally:
            self._rules.computes_index = False

    def _date(self, name: str, *arguments: Any) -> Any:
        """Call SQLite's date function `name` with the log time in place of "now". Reject time zone modifiers."""
        values = list(arguments)
        first = 1 if name == "strftime" else 0
        if len(values) == first:
            values.append("now")
        modifiers = first + (2 if name == "timediff" else 1)
        for at, value in enumerate(values[first:], first):
            if not isinstance(value, str | bytes):
                continue
            word = _normalize_argument(value)
            if word in _TIME_ZONE_MODIFIERS:
                self._reject(f"'{word}' depends on the time zone of each node")
            if at < modifiers and word in _PRESENT_TIME_WORDS:
                values[at] = self._now(name)
                if word != "now" and name != "timediff":
                    values.append(word)  # keep the subsecond precision, as a modifier
            elif at < modifiers and not any(map(str.isdigit, word)):
                return None  # not a time, even if a later SQLite accepts the word
        return self._sqlite.execute(_select_call(name, len(values)), values).fetchone()[0]

    def _now(self, name: str) -> float:
        """Return the current time as a Julian day, with SQLite's millisecond precision."""
        if self._rules.computes_index:
            self._reject(f"non-deterministic use of {name}() in an index or generated column")
        return 2440587.5 + (self._rules.now() // 1000) / 86_400_000

    def _reject(self, reason: str) -> NoReturn:
        self._rules.rejection = reason
        raise ValueError(reason)

    def _random(self) -> int:
        return self._rules.context.random.getrandbits(64) - (1 << 63)

    def _randomblob(self, size: int) -> bytes:
        if size > _MAX_BLOB_BYTES:
            self._reject(f"randomblob gives {_MAX_BLOB_BYTES} bytes at most")
        return self._rules.context.random.getrandbits(8 * max(size, 1)).to_bytes(max(size, 1), "little")


@cache
def _select_call(name: str, arguments: int) -> str:
    return f"select {name}({', '.join('?' * arguments)})"


def _normalize_argument(value: str | bytes) -> str:
    """Return an argument as SQLite reads it: up to the first NUL, stripped and in lower case."""
    text = value.decode(errors="replace") if isinstance(value, bytes) else value
    return text.partition("\0")[0].strip().lower()
