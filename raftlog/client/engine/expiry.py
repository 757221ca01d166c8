"""`ExpiryTimer`: times out an engine's calls with one event loop timer, and without any bookkeeping per call."""

import asyncio
import math
from collections.abc import Callable, Iterable

from raftlog.client.engine.pending_calls import CallState, PendingCall

TICK = 0.02
"""The timer's resolution in seconds. A call expires at most one tick late, and never early."""


class ExpiryTimer:
    """Scans the unresolved calls at the earliest deadline. While calls succeed, that is once per timeout.

    Invariant: no unresolved call has a deadline before `due`.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        calls: Callable[[], Iterable[PendingCall]],
        expire: Callable[[PendingCall], None],
    ) -> None:
        self._loop = loop
        self._calls = calls
        self._expire = expire
        self._timer: asyncio.TimerHandle | None = None
        self.due = math.inf

    def watch(self, deadline: float) -> None:
        """Scan the calls once `deadline` has passed."""
        if deadline < self.due:
            self.stop()
            self.due = deadline
            self._timer = self._loop.call_at((deadline // TICK + 1) * TICK, self._scan)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self.due = None, math.inf

    def _scan(self) -> None:
        self.stop()
        now, earliest = self._loop.time(), math.inf
        for call in self._calls():
            if call.deadline and call.state is not CallState.DONE:
                if call.deadline <= now:
                    self._expire(call)
                elif call.deadline < earliest:
                    earliest = call.deadline
        self.watch(earliest)
