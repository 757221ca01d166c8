"""`LazyTimer`: a timeout that is restarted with every message or write, and seldom expires."""

import asyncio
from collections.abc import Callable


class LazyTimer:
    """Restarting and stopping only note a time: no timer of the event loop is made and cancelled each time.

    Invariant: while it runs, a timer of the loop is set for its end or earlier.
    """

    def __init__(self, seconds: float, on_end: Callable[[], object]) -> None:
        """To be made, used and closed on one event loop."""
        self._loop = asyncio.get_running_loop()
        self._seconds = seconds
        self._on_end = on_end
        self._end: float | None = None
        self._timer: asyncio.TimerHandle | None = None

    def restart(self) -> None:
        """Have `on_end` called after the whole time from now, and not before."""
        self._end = self._loop.time() + self._seconds
        if self._timer is None:
            self._set(self._end)

    def stop(self) -> None:
        """Have it not called."""
        self._end = None

    def close(self) -> None:
        """The same, and leave no timer behind."""
        if self._timer is not None:
            self._timer.cancel()
        self._end = self._timer = None

    def _set(self, when: float) -> None:
        self._timer = self._loop.call_at(when, self._on_timer, when)

    def _on_timer(self, when: float) -> None:
        self._timer = None
        if self._end is not None and self._end > when:
            self._set(self._end)
        elif self._end is not None:
            self._end = None
            self._on_end()
