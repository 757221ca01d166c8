"""`HandlerDrain`: decides when a parent's leader holds back commands, so that handlers can finish before the seal."""

from typing import Final, NamedTuple

from raftlog.core.ids import Index, Micros
from raftlog.machine.builtin.outbox import Outbox

MAX_PAUSE: Final[Micros] = 2_000_000
"""The max time for which commands wait for handlers."""
_FIRST_REST: Final[Micros] = 20_000_000
"""The time between a pause that was too short and the next. Each further failure doubles it, up to 32 times."""


class _Round(NamedTuple):
    began_at: Micros
    last: Index
    backlog: int


class HandlerDrain:
    """Pauses a parent's commands only if its handlers are about to finish, and never longer than `MAX_PAUSE`.

    A seal needs an empty outbox, which steady writes may never leave. The handlers' speed is measured in rounds, like
    a learner's (thesis 4.2.1): a round ends once the events from its start are handled. The round of a handler that
    fails or hangs never ends, so that handler causes no pause.
    """

    def __init__(self) -> None:
        self._round: _Round | None = None
        self._paused_at: Micros | None = None
        self._rests_until: Micros = 0
        self._failures = 0

    def must_pause(self, outbox: Outbox, applied: Index, now: Micros) -> bool:
        """Return whether commands must wait now. Call this regularly while the seal is due."""
        backlog = outbox.backlog
        if self._paused_at is not None:
            if not backlog or now - self._paused_at < MAX_PAUSE:
                return True
            self.interrupt()
            self._rests_until = now + _FIRST_REST * 2 ** min(self._failures, 5)
            self._failures += 1
        ended = self._round
        if now < self._rests_until or (ended is not None and not outbox.has_handled(ended.last)):
            return False
        self._round = _Round(now, applied, backlog)
        # Leave a margin for the commands that are already on their way into the log.
        if not backlog or (ended and (now - ended.began_at) * backlog <= 0.75 * MAX_PAUSE * ended.backlog):
            self._paused_at = now
        return self._paused_at is not None

    def interrupt(self) -> None:
        """End the pause and the measurement, as when the seal is no longer due."""
        self._round = self._paused_at = None
