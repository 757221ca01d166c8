"""The figures of the benchmarks, and their tables."""

import io

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from rich.console import Console

from bench.harness.command import as_json
from bench.harness.ranges import Range
from bench.harness.workload import Measurement, NoResponses, Window, percentile
from bench.peers.figures import RoundMeasure, rows
from bench.peers.floor import Cost
from bench.peers.host import HostInfo
from bench.peers.observed import Observed, ProcessorTime
from bench.peers.report import Report, tables


def round_measure(
    system: str, round_: int, workload: str, *, rate: float, p50_ms: float = 1.0
) -> RoundMeasure:
    measure = Measurement(
        workload, commands=int(rate * 2), seconds=2.0, p50_ms=p50_ms, p99_ms=3 * p50_ms, worst_ms=9 * p50_ms
    )
    return RoundMeasure(
        system,
        round_,
        Observed(measure, {"client": ProcessorTime(4.0, 3.0), "n1": ProcessorTime(6.0, 5.0)}, others=0.04),
    )


PAIRED = [
    round_measure("yardstick", 0, "64 callers", rate=1000),
    round_measure("raftlog", 0, "64 callers", rate=500),
    round_measure("yardstick", 1, "64 callers", rate=2000),
    round_measure("raftlog", 1, "64 callers", rate=1400),
    round_measure("yardstick", 2, "64 callers", rate=3000),
    round_measure("raftlog", 2, "64 callers", rate=1800),
]


def test_ratios_are_made_per_round() -> None:
    yardstick, raftlog = rows(PAIRED, "yardstick")
    assert yardstick.ratio is None
    assert yardstick.rate == Range(2000, 1000, 3000)
    assert raftlog.ratio == Range(0.6, 0.5, 0.7)
    assert raftlog.raftlog is None
    assert yardstick.raftlog == Range(0.6, 0.5, 0.7)


def test_one_caller_is_compared_by_its_median_latency() -> None:
    both = [
        round_measure("yardstick", 0, "sequential", rate=500, p50_ms=2.0),
        round_measure("raftlog", 0, "sequential", rate=499, p50_ms=5.0),
    ]
    assert rows(both, "yardstick")[1].ratio == Range(0.4, 0.4, 0.4)


def test_a_round_without_its_pair_has_no_ratio() -> None:
    assert [row.ratio for row in rows([round_measure("raftlog", 0, "64 callers", rate=9)], "yardstick")] == [
        None
    ]


def test_the_report_shows_every_row_and_what_is_missing() -> None:
    report = Report(
        machine=HostInfo("a processor", 2, 8.0, "Linux", "3.11", {"grpcio": "1"}, "/d", "tmpfs", 90.0),
        rounds=3,
        seconds=2.0,
        floor=(Cost("a sync", 90.0, 250.0),),
        rows=tuple(rows(PAIRED, "yardstick")),
        missing=("the third could not be measured",),
    )
    shown = io.StringIO()
    Console(file=shown, width=160).print(*tables(report), sep="\n")
    for text in ("64 callers", "0.60 (0.50..0.70)", "a sync", "tmpfs keeps nothing", "the third could not"):
        assert text in shown.getvalue()
    assert msgspec.json.decode(as_json(report), type=Report) == report


@pytest.mark.medium
@given(st.lists(st.floats(0, 1e6), min_size=1), st.integers(1, 100))
def test_a_percentile_is_the_least_value_that_enough_do_not_exceed(values: list[float], percent: int) -> None:
    found = percentile(sorted(values), percent)
    assert sum(value <= found for value in values) * 100 >= percent * len(values)
    assert sum(value < found for value in values) * 100 < percent * len(values)


def test_answers_count_inside_the_window_only() -> None:
    window = Window()
    window.record_response(0.0)
    window.open()
    window.record_response(0.0)
    window.close()
    window.record_response(0.0)
    assert window.measure("sequential", 512).commands == 512


def test_a_window_without_answers_measures_nothing() -> None:
    window = Window()
    window.open()
    window.close()
    with pytest.raises(NoResponses):
        window.measure("sequential", 1)
