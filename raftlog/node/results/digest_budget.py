"""`DigestBudget`, which limits the time that all of a node's `StateRecorder`s spend on digests of states."""

from typing import Final

from raftlog.core.ids import Micros

BYTES_PER_MICROSECOND: Final = 50
_SHARE: Final = 100
"""Digests of small states take at most one part in this many of the time."""
_MAX_CREDIT: Final[Micros] = 100_000
_BACKGROUND_SHARE: Final = 300
_AT_EXIT: Final[Micros] = 2_000_000


def digest_cost(size: int) -> Micros:
    """Return an estimate of the time to digest a state of `size` bytes, which is generous for most states."""
    return 250 + size // BYTES_PER_MICROSECOND


class DigestBudget:
    """A token bucket for small states, a pause between large states, and a fixed allowance when the node stops."""

    def __init__(self, now: Micros) -> None:
        self._empty_at = now - _MAX_CREDIT * _SHARE
        self._background_at = now
        self._left_at_exit = _AT_EXIT

    def spend(self, cost: Micros, now: Micros) -> bool:
        """Take `cost` from the bucket, and return whether the bucket had that much."""
        empty_at = max(self._empty_at, now - _MAX_CREDIT * _SHARE) + cost * _SHARE
        if empty_at <= now:
            self._empty_at = empty_at
        return empty_at <= now

    def is_background_free(self, now: Micros) -> bool:
        return now >= self._background_at

    def spend_in_background(self, cost: Micros, now: Micros) -> None:
        self._background_at = now + cost * _BACKGROUND_SHARE

    def spend_at_exit(self, cost: Micros) -> bool:
        """Take `cost` from the allowance for stopping, and return whether that much was left."""
        if is_left := cost <= self._left_at_exit:
            self._left_at_exit -= cost
        return is_left
