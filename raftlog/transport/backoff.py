"""Exponential backoff for peers and clients that reconnect to a node, and for handlers that fail."""

INITIAL_DELAY = 0.05
MAX_DELAY = 1.0


class Backoff:
    """The delay between connection attempts, in seconds, which doubles until an attempt succeeds.

    The max delay is low so that a peer is reconnected promptly even after a long outage: one failed connection per
    second costs far less than an election.
    """

    def __init__(self, max_delay: float = MAX_DELAY, initial_delay: float = INITIAL_DELAY) -> None:
        self._max_delay = max_delay
        self._delay = self._initial_delay = initial_delay

    def reset(self) -> None:
        """Go back to the initial delay after a successful attempt."""
        self._delay = self._initial_delay

    def next(self) -> float:
        """Return the delay before the next attempt, and double the following delay."""
        delay = self._delay
        self._delay = min(2 * delay, self._max_delay)
        return delay
