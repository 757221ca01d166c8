"""Paces the rounds in which a node prepares a deployment or a split, so that the group's final pause is short.

A round usually costs only as much as has changed since the previous round.
"""

from typing import Final

from raftlog.core.ids import Micros

_MIN_ROUND_PAUSE: Final[Micros] = 1_000_000
"""The min time between two rounds while a node is ready, and waits for others."""
_SHORT_ROUND: Final[Micros] = 200_000
_LINEAR_PAUSE_FACTOR: Final = 4


def needs_another_round(duration: Micros, earlier: Micros | None) -> bool:
    """Return whether a node is not ready yet: its last round was long, and rounds still get shorter."""
    return duration > _SHORT_ROUND and (earlier is None or duration < earlier * 4 // 5)


def pause_after_round(duration: Micros, *, is_linear: bool) -> Micros:
    """Return how long a ready node rests. A linear round reads the whole state, however little has changed."""
    return max(_MIN_ROUND_PAUSE, duration * (_LINEAR_PAUSE_FACTOR if is_linear else 1))
