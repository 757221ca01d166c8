"""`WaitReporter`: tells people what a polling loop is waiting for."""

import time
from collections.abc import Callable

DELAYS_LOGGER = "raftlog.client.delays"
"""The logger to which clients write, at the level DEBUG, why a node has rejected or delayed a call."""
QUIET_SECONDS = 3.0
"""How long a wait may last without a word."""
_MAX_INTERVAL_SECONDS = 15.0


class WaitReporter:
    """Reports the reason for one wait once that wait has become long, and then at growing intervals."""

    def __init__(self, write: Callable[[str], object]) -> None:
        self._write = write
        self._interval = QUIET_SECONDS
        self._due = time.monotonic() + QUIET_SECONDS

    def report(self, reason: object) -> None:
        """Note what the loop is waiting for now."""
        if (now := time.monotonic()) >= self._due:
            self._interval = min(2 * self._interval, _MAX_INTERVAL_SECONDS)
            self._due = now + self._interval
            self._write(f"waiting: {reason}")
