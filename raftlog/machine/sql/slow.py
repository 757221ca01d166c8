"""`SlowStatements`: the statements that took longest on this node. Nothing of it is replicated or kept on disk."""

import threading
from typing import Final, NamedTuple

from raftlog.machine.sql.text import without_values

SLOW: Final = 0.001
"""Seconds from which on a run counts."""
_MOST = 100
_LONGEST_TEXT = 1_000


class SlowStatement(NamedTuple):
    """The slow runs of one statement."""

    text: str
    """With `?` for its values."""
    runs: int
    seconds: float
    """Of all together."""
    longest: float


class SlowStatements:
    """Keeps a hundred; the one with the least time makes room. For any thread."""

    def __init__(self) -> None:
        self._by_text: dict[str, SlowStatement] = {}
        self._lock = threading.Lock()

    def add(self, sql: str, seconds: float, before: float) -> None:
        """A run has taken so many `seconds` by now; `before` of them were added already."""
        text = " ".join(without_values(sql[:_LONGEST_TEXT]).split())
        if not self._lock.acquire(blocking=False):  # no statement waits for a figure
            return
        try:
            known = self._by_text.pop(text, SlowStatement(text, 0, 0.0, 0.0))
            if len(self._by_text) >= _MOST:
                del self._by_text[min(self._by_text.values(), key=lambda each: each.seconds).text]
            self._by_text[text] = SlowStatement(
                text, known.runs + (not before), known.seconds + seconds - before, max(known.longest, seconds)
            )
        finally:
            self._lock.release()

    def slowest(self) -> list[SlowStatement]:
        """The one with the most time in all comes first."""
        with self._lock:
            return sorted(self._by_text.values(), key=lambda each: -each.seconds)
