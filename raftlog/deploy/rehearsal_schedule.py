"""`RehearsalSchedule`: when a standby's own class should next try to take over the state."""

from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from raftlog.core.ids import Index, Micros
from raftlog.machine.state_kinds import traits_of
from raftlog.node.applying.rounds import needs_another_round, pause_after_round
from raftlog.node.state.replica_state import ReplicaState

_STALL_TIME: Final[Micros] = 300_000_000
"""How long a rehearsal may spend on one piece before the log is compacted in spite of it."""
_MIN_RECHECK_PAUSE: Final[Micros] = 2_000_000
_MAX_RECHECK_PAUSE: Final[Micros] = 16_000_000
"""The pause before a rejected class tries a later state doubles between these bounds."""
_RECHECK_FACTOR: Final = 10
"""The min pause before a rejected class tries again, in multiples of the failed attempt's duration."""


class Round(NamedTuple):
    """A rehearsal with the helper's state at an index."""

    at: Index
    duration: Micros
    ended_at: Micros
    committed: Index
    """The commit index when the rehearsal ended."""
    is_long: bool


class Rejection(NamedTuple):
    """The node's class has failed to take over the state at an index. Commands and timers may remove the cause."""

    at: Index
    pause: Micros
    recheck_at: Micros


class RehearsalSchedule:
    """Times a standby's rehearsals: further rounds after a success, and backoff after a rejection."""

    def __init__(self, replica: ReplicaState) -> None:
        self._clock, self._queue = replica.context.clock, replica.apply_queue
        self._traits = traits_of(replica.applier.class_versions.newest)
        self._progressed_at: Micros | None = None
        """When the running rehearsal got its last piece, or was last seen to have converted more rows."""
        self._converted: tuple[str, float] | None = None
        self._last_round: Round | None = None
        self.rejection: Rejection | None = None
        self.duration: Micros = 0
        """How long the last successful rehearsal took, which predicts the pause of a crossing."""

    def continue_from(self, earlier: RehearsalSchedule) -> None:
        self._last_round, self.rejection, self.duration = (
            earlier._last_round,
            earlier.rejection,
            earlier.duration,
        )

    @contextmanager
    def watching[T](self, pieces: AsyncIterator[T]) -> Iterator[AsyncIterator[T]]:
        """Mark a rehearsal, and yield its stream, whose pieces count as progress."""

        async def watched() -> AsyncIterator[T]:
            async for piece in pieces:
                self._progressed_at = self._clock.monotonic()
                yield piece

        try:
            yield watched()
        finally:
            self._progressed_at = None

    def is_progressing(self, converted: tuple[str, float] | None) -> bool:
        """Return whether a rehearsal runs and has not stalled. `converted` is the progress of its conversion."""
        if self._progressed_at is None:
            return False
        if converted != self._converted:
            self._progressed_at, self._converted = self._clock.monotonic(), converted
        return self._clock.monotonic() - self._progressed_at < _STALL_TIME

    def is_behind_last_round(self, index: Index) -> bool:
        """Return whether a round at `index` would be short only because it misses what was written during the last."""
        return self._last_round is not None and index < self._last_round.committed

    def is_next_round_due(self, index: Index) -> bool:
        if (last := self._last_round) is None:
            return False
        pause = pause_after_round(last.duration, is_linear=not self._traits.shares_rows)
        return index > last.at and self._clock.monotonic() >= last.ended_at + pause

    def forget_rounds(self) -> None:
        self._last_round = None

    def note_success(self, at: Index, began: Micros, *, has_helper: bool) -> Round | None:
        """Return the rehearsal as a round, or None if further rounds would not shorten a crossing."""
        earlier, traits, now = self._last_round, self._traits, self._clock.monotonic()
        self.duration = now - began
        is_long = needs_another_round(self.duration, earlier and earlier.duration)
        if not (has_helper and traits.takes_over_changes and (traits.shares_rows or earlier or is_long)):
            return None
        self._last_round = Round(at, self.duration, now, self._queue.target_index, is_long)
        return self._last_round

    def note_rejection(self, at: Index, began: Micros) -> None:
        earlier, now = self.rejection, self._clock.monotonic()
        pause = _MIN_RECHECK_PAUSE if earlier is None else min(2 * earlier.pause, _MAX_RECHECK_PAUSE)
        self.rejection = Rejection(at, pause, now + max(pause, _RECHECK_FACTOR * (now - began)))
