"""`Range`: the summary of a figure's rounds."""

import statistics
from collections.abc import Iterable

import msgspec


class Range(msgspec.Struct, frozen=True):
    """The median, minimum and maximum of a few values."""

    median: float
    least: float
    most: float


def range_of(values: Iterable[float]) -> Range:
    """Return the median, minimum and maximum of `values`, which must not be empty."""
    known = list(values)
    return Range(statistics.median(known), min(known), max(known))
