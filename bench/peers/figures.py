"""Aggregates the measurements of `python -m bench.peers` into medians, ranges and ratios."""

import statistics
from collections.abc import Callable, Sequence

import msgspec

from bench.harness.ranges import Range, range_of
from bench.harness.workload import Measurement
from bench.peers.observed import Observed, ProcessorTime

SEQUENTIAL = "sequential"


class RoundMeasure(msgspec.Struct, frozen=True):
    """The measurement of one workload on one system in one round."""

    system: str
    round: int
    observed: Observed


class SystemRow(msgspec.Struct, frozen=True):
    """The aggregated rounds of one workload on one system."""

    workload: str
    system: str
    rate: Range
    p50_ms: Range
    p99_ms: Range
    spent: dict[str, ProcessorTime]
    """Median CPU times of the client, the leader and the followers."""
    others: Range
    """Share of the host's CPU time that unrelated processes used during the measurement."""
    ratio: Range | None
    """Speed relative to the yardstick, paired by round; None if there is no round to compare with."""
    raftlog: Range | None = None
    """Speed of raftlog relative to this system, paired by round."""


def rows(measures: Sequence[RoundMeasure], yardstick: str, ours: str = "raftlog") -> list[SystemRow]:
    """Return one row per workload and system, in the order in which they were first measured."""
    workloads = dict.fromkeys(run.observed.measure.workload for run in measures)
    systems = dict.fromkeys(run.system for run in measures)
    return [
        _row(
            workload, system, mine, _select(measures, workload, yardstick), _select(measures, workload, ours)
        )
        for workload in workloads
        for system in systems
        if (mine := _select(measures, workload, system))
    ]


def relative_speed(mine: Measurement, other: Measurement) -> float:
    """Return the speed of `mine` relative to `other`, where 0.5 is half as fast.

    Sequential workloads are compared by median latency, and all others by throughput.
    """
    if mine.workload.startswith(SEQUENTIAL):
        return other.p50_ms / mine.p50_ms
    return mine.rate / other.rate


def _select(measures: Sequence[RoundMeasure], workload: str, system: str) -> list[RoundMeasure]:
    return [run for run in measures if run.system == system and run.observed.measure.workload == workload]


def _row(
    workload: str,
    system: str,
    mine: Sequence[RoundMeasure],
    yardstick: Sequence[RoundMeasure],
    ours: Sequence[RoundMeasure],
) -> SystemRow:
    def over(value: Callable[[Measurement], float]) -> Range:
        return range_of(value(run.observed.measure) for run in mine)

    return SystemRow(
        workload=workload,
        system=system,
        rate=over(lambda measure: measure.rate),
        p50_ms=over(lambda measure: measure.p50_ms),
        p99_ms=over(lambda measure: measure.p99_ms),
        spent={
            name: _median_times([run.observed.spent[name] for run in mine]) for name in mine[0].observed.spent
        },
        others=range_of(run.observed.others for run in mine),
        ratio=_paired_speed(mine, yardstick),
        raftlog=_paired_speed(ours, mine),
    )


def _paired_speed(mine: Sequence[RoundMeasure], other: Sequence[RoundMeasure]) -> Range | None:
    """Return the speed of one system relative to a second system, over the rounds that measured both."""
    pairs = {run.round: run.observed.measure for run in other}
    shares = [relative_speed(run.observed.measure, pairs[run.round]) for run in mine if run.round in pairs]
    return range_of(shares) if shares and mine != other else None


def _median_times(spent: Sequence[ProcessorTime]) -> ProcessorTime:
    return ProcessorTime(
        statistics.median(times.whole_us for times in spent),
        statistics.median(times.loop_us for times in spent),
        statistics.median(times.wakings for times in spent),
        statistics.median(times.loop_wakings for times in spent),
    )
