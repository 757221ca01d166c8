"""Turns the measures of `python -m bench` into the figures of its report: medians, ranges and ratios."""

import statistics
from collections.abc import Callable, Iterable, Sequence

import msgspec

from bench.observed import Observed, ProcessorTime
from bench.workload import Measure

SEQUENTIAL = "sequential"


class RoundMeasure(msgspec.Struct, frozen=True):
    """One measure of one system in one round."""

    system: str
    round: int
    observed: Observed


class Range(msgspec.Struct, frozen=True):
    """The median, minimum and maximum of a few values."""

    median: float
    least: float
    most: float


class SystemRow(msgspec.Struct, frozen=True):
    """All rounds of one system under one workload."""

    workload: str
    system: str
    rate: Range
    p50_ms: Range
    p99_ms: Range
    spent: dict[str, ProcessorTime]
    """Median processor times of the client, the leader and the other nodes."""
    others: Range
    """Share of the machine's processor time that other processes used meanwhile."""
    ratio: Range | None
    """Speed relative to the yardstick in the same round: by p50 for one caller, else by rate. None: no such round."""
    raftlog: Range | None = None
    """Speed of raftlog relative to this system, likewise."""


def rows(measures: Sequence[RoundMeasure], yardstick: str, ours: str = "raftlog") -> list[SystemRow]:
    """One row per workload and system, workloads and systems in the order they were first measured."""
    workloads = dict.fromkeys(one.observed.measure.workload for one in measures)
    systems = dict.fromkeys(one.system for one in measures)
    return [
        _row(workload, system, mine, _of(measures, workload, yardstick), _of(measures, workload, ours))
        for workload in workloads
        for system in systems
        if (mine := _of(measures, workload, system))
    ]


def range_of(values: Iterable[float]) -> Range:
    """Median, minimum and maximum of at least one value."""
    known = list(values)
    return Range(statistics.median(known), min(known), max(known))


def relative_speed(mine: Measure, other: Measure) -> float:
    """The speed of `mine` relative to `other`: 1 is equal, 0.5 half as fast."""
    if mine.workload.startswith(SEQUENTIAL):
        return other.p50_ms / mine.p50_ms
    return mine.rate / other.rate


def _of(measures: Sequence[RoundMeasure], workload: str, system: str) -> list[RoundMeasure]:
    return [one for one in measures if one.system == system and one.observed.measure.workload == workload]


def _row(
    workload: str,
    system: str,
    mine: Sequence[RoundMeasure],
    yardstick: Sequence[RoundMeasure],
    ours: Sequence[RoundMeasure],
) -> SystemRow:
    def over(value: Callable[[Measure], float]) -> Range:
        return range_of(value(one.observed.measure) for one in mine)

    return SystemRow(
        workload=workload,
        system=system,
        rate=over(lambda measure: measure.rate),
        p50_ms=over(lambda measure: measure.p50_ms),
        p99_ms=over(lambda measure: measure.p99_ms),
        spent={name: _middle([one.observed.spent[name] for one in mine]) for name in mine[0].observed.spent},
        others=range_of(one.observed.others for one in mine),
        ratio=_paired(mine, yardstick),
        raftlog=_paired(ours, mine),
    )


def _paired(mine: Sequence[RoundMeasure], other: Sequence[RoundMeasure]) -> Range | None:
    """The speed relative to another system, from the rounds that have both."""
    pairs = {one.round: one.observed.measure for one in other}
    shares = [relative_speed(one.observed.measure, pairs[one.round]) for one in mine if one.round in pairs]
    return range_of(shares) if shares and mine != other else None


def _middle(spent: Sequence[ProcessorTime]) -> ProcessorTime:
    return ProcessorTime(
        statistics.median(one.whole_us for one in spent),
        statistics.median(one.loop_us for one in spent),
        statistics.median(one.wakings for one in spent),
        statistics.median(one.loop_wakings for one in spent),
    )
