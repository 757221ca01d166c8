"""`SlowStatements`: this node's in-memory, unreplicated statistics of slow statements."""

import threading
from typing import Final, NamedTuple

from raftlog.sql.text.sql_text import without_values

SLOW_SECONDS: Final = 0.001
"""The duration in seconds from which an execution counts as slow."""
_MAX_SLOW_STATEMENTS = 100
_MAX_TEXT_LENGTH = 1_000


class SlowStatement(NamedTuple):
    """Statistics of the slow executions of one statement."""

    text: str
    """The statement, with `?` in place of its values."""
    runs: int
    seconds: float
    """The total time of the slow executions."""
    longest: float


class SlowStatements:
    """The 100 statements with the most total time in slow executions. Thread-safe."""

    def __init__(self) -> None:
        self._by_text: dict[str, SlowStatement] = {}
        self._lock = threading.Lock()

    def add(self, sql: str, seconds: float, already_recorded: float) -> None:
        """Record that an execution has taken `seconds` so far, of which `already_recorded` were recorded earlier."""
        text = " ".join(without_values(sql[:_MAX_TEXT_LENGTH]).split())
        if not self._lock.acquire(blocking=False):  # never delay a statement for statistics
            return
        try:
            previous = self._by_text.pop(text, SlowStatement(text, 0, 0.0, 0.0))
            if len(self._by_text) >= _MAX_SLOW_STATEMENTS:
                del self._by_text[min(self._by_text.values(), key=lambda statement: statement.seconds).text]
            self._by_text[text] = SlowStatement(
                text,
                previous.runs + (not already_recorded),
                previous.seconds + seconds - already_recorded,
                max(previous.longest, seconds),
            )
        finally:
            self._lock.release()

    def slowest(self) -> list[SlowStatement]:
        """Return the statements by total time, the slowest first."""
        with self._lock:
            return sorted(self._by_text.values(), key=lambda statement: -statement.seconds)
