"""Exponential backoff for peers and clients that reconnect to a node, and for handlers that fail."""

INITIAL_DELAY = 0.05
MAX_DELAY = 1.0
_STABLE_SECONDS = 1.0
_QUICK_DELAYS = (0.0, 0.05, *[0.1] * 9)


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


class PeerBackoff(Backoff):
    """Redials at once after the loss of a stable stream, and then often for a second.

    The first attempt shows whether the peer has died. The others must find a restarted proxy before a leader times out.
    """

    _quick_delays: tuple[float, ...] = ()

    def stream_ended(self, lasted_seconds: float) -> None:
        self._quick_delays = _QUICK_DELAYS if lasted_seconds >= _STABLE_SECONDS else ()

    def next(self) -> float:
        if not self._quick_delays:
            return super().next()
        delay, self._quick_delays = self._quick_delays[0], self._quick_delays[1:]
        return delay
