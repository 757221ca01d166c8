"""The clock that a leader stamps its entries with, and how that clock follows the wall clocks of a quorum.

Within a term, log time never runs faster than the leader's monotonic clock, because sessions, locks and timers measure
durations by it. Only the gap between two terms is left out of durations (`Context.monotonic`). So log time that is
ahead slows down, and log time that is behind steps forward by way of a new term, which every release replays alike.
"""

from typing import Final

import msgspec

from raftlog.core.ids import Micros
from raftlog.core.state import State
from raftlog.core.state.wall_clocks import TOLERANCE

SLEW = 10
"""While log time is ahead of the wall clock, it runs slower by `1 / SLEW`."""
CONFIRMATION: Final[Micros] = 3_000_000
"""How long log time must stay behind before it steps. An idle leader renews all its readings within this time."""
LARGE_LAG: Final[Micros] = 60_000_000
STEP_INTERVAL: Final[Micros] = 300_000_000
"""A lag below `LARGE_LAG` is stepped at most this often, or a slow oscillator would cause constant elections."""


class LogClock(msgspec.Struct, frozen=True):
    """Log time as a function of the leader's monotonic clock.

    An earlier leader's clock may have been far ahead, even by a year. Log time cannot go back. It must not stand
    still either, or no lock or session would expire until the wall clock caught up. So log time continues from its
    last value, slightly slower.
    """

    ahead: Micros
    """The wall clock to follow, minus the monotonic clock."""
    began: Micros
    """The monotonic time of the election or of the last adjustment."""
    log_time: Micros
    """The log time at `began`; at an election, the log time of the last entry."""

    @staticmethod
    def at_election(state: State) -> LogClock:
        """Return a new leader's clock. It follows a quorum's time, or the leader's own if too few clocks are known."""
        earliest = state.clocks.earliest(state.membership.quorum, state.wall_offset)
        return LogClock(state.wall_offset if earliest is None else earliest, state.now, state.log_time)

    def at(self, now: Micros) -> Micros:
        """Return the log time of an entry created at monotonic time `now`."""
        elapsed = now - self.began
        return max(self.ahead + now, self.log_time + elapsed - elapsed // SLEW)

    def following(self, offset: Micros, now: Micros) -> LogClock:
        """Return a clock that continues without a jump, and runs slower while it is ahead of `now + offset`."""
        log_time = self.at(now)
        ahead = min(offset, log_time - now)
        return self if ahead == self.ahead else LogClock(ahead, now, log_time)


class ClockDiscipline:
    """Keeps one leader's `LogClock` near the wall clocks of a quorum."""

    __slots__ = ("_behind_since", "clock")

    def __init__(self, state: State) -> None:
        self.clock = LogClock.at_election(state)
        self._behind_since: Micros | None = None

    def adjust(self, state: State) -> Micros:
        """Slow log time down if it is ahead. Return by how much a new term should make log time jump forward, or 0."""
        now, clocks, quorum = state.now, state.clocks, state.membership.quorum
        earliest, latest = (
            clocks.earliest(quorum, state.wall_offset),
            clocks.latest(quorum, state.wall_offset),
        )
        if latest is not None:
            self.clock = self.clock.following(latest, now)
        lag = 0 if earliest is None else now + earliest - self.clock.at(now)
        # At old feature levels the gap between terms counts as a duration, so a step would end locks early.
        if lag <= TOLERANCE or state.has_old_level:
            self._behind_since = None
            return 0
        if self._behind_since is None:
            self._behind_since = now
        if lag < LARGE_LAG and clocks.stepped_at is not None and now - clocks.stepped_at < STEP_INTERVAL:
            self._behind_since = now
        # An election leaves the outcome of commands in flight unknown, so wait a while for a moment without any.
        wait = CONFIRMATION if state.applied == state.log.last.index else 2 * CONFIRMATION
        return lag if now - self._behind_since >= wait else 0
