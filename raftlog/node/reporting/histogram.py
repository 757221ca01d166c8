"""`Histogram`, which counts durations in fixed buckets."""

from bisect import bisect_left
from typing import Final

BUCKET_BOUNDS: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0)
"""The upper bounds of the histogram buckets, in seconds. One more bucket counts longer durations."""


class Histogram:
    """A histogram of durations, with the buckets in `BUCKET_BOUNDS`."""

    __slots__ = ("counts", "sum")

    def __init__(self) -> None:
        self.counts = [0] * (len(BUCKET_BOUNDS) + 1)
        """The count per bucket; not cumulative."""
        self.sum = 0.0
        """The sum of all durations, in seconds."""

    def observe(self, seconds: float, count: int = 1) -> None:
        """Record `count` observations of one duration, such as all the commands of an entry."""
        self.counts[bisect_left(BUCKET_BOUNDS, seconds)] += count
        self.sum += seconds * count
