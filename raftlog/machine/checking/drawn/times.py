"""Draws the times of commands: now and then just before, at and after a time that the machine has noted."""

from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Final

from raftlog.core.ids import Micros
from raftlog.machine.checking.drawn.expiry import find_expiry
from raftlog.machine.checking.drawn.known import leaves_of

_GAPS: Final = (0, 1000, 1000, 1000, 1000, 250_000, 1_000_000)
_LONG_GAPS: Final = (60_000_000, 3_600_000_000, 86_400_000_000)
_FARTHEST: Final[Micros] = 366 * 86_400_000_000


class TimeGenerator:
    """Times that never decrease, in microseconds since the log's start."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._now: Micros = 0
        self._due: list[Micros] = []
        """Times ahead that are somewhere in the state, such as the end of a lease."""

    def next(self, *, jumps: bool = True) -> Micros:
        """The time of the next entry."""
        random = self._random
        if jumps and self._due and random.random() < 0.3:
            due = random.choice(self._due)
            self._now = max(self._now, due + random.choice((-1, 0, 0, 1)))
        elif jumps and random.random() < 0.03:
            self._now += random.choice(_LONG_GAPS)
        else:
            self._now += random.choice(_GAPS) if jumps else 1000
        return self._now

    def at_expiry(self, behaviour_at: Callable[[Micros], object]) -> Micros | None:
        """The time of the next entry: the first microsecond of another behaviour, or the last one of the present.

        None: the behaviour stays.
        """
        if (expiry := find_expiry(behaviour_at, self._now, self._now + _FARTHEST)) is None:
            return None
        self._now = expiry - self._random.choice((0, 1))
        return self._now

    def add_state(self, state: Mapping[str, object], log_time: Micros) -> None:
        """Find the times ahead in a state, after an entry of this log time."""
        start = log_time - self._now
        self._due = [
            micros - start for micros in _micros(leaves_of(state)) if 0 < micros - log_time < _FARTHEST
        ]


def _micros(values: Iterable[object]) -> Iterable[Micros]:
    """Numbers that could be a time, in microseconds, milliseconds or seconds."""
    for value in values:
        if isinstance(value, int | float) and value > 1e9:
            yield round(value if value > 1e14 else value * 1e3 if value > 1e11 else value * 1e6)
