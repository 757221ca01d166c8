"""The data of plots: calls, rates, quantiles, gaps and clocks."""

import pytest

from jepsen_like.check.history import EventType
from jepsen_like.faults import Drift, Kill, OneWay, Partition, WallJump
from jepsen_like.real.trial import InjectedFault
from jepsen_like.report.pages import series
from jepsen_like.report.pages.fault_spans import clock_offsets, fault_spans
from jepsen_like.report.pages.plot import duration, duration_scale, linear_scale, signed_scale
from tests.jepsen_like.report import sample_run


def test_a_call_lasts_from_its_invocation_to_its_completion() -> None:
    found = series.calls(sample_run.history(), sample_run.BEGAN)
    assert [call.at for call in found] == [number / 2 for number in range(20) if number != 7]
    assert {call.latency for call in found if call.outcome is EventType.OK} == {0.01}
    (unknown,) = [call for call in found if call.outcome is EventType.INFO]
    assert (unknown.at, unknown.ended) == (3.0, 4.0)
    assert series.calls(sample_run.history()) == found


def test_rates_count_calls_in_the_window_in_which_they_ended() -> None:
    found = series.rates(series.calls(sample_run.history(), sample_run.BEGAN), 10.0)
    assert [value for _, value in found[EventType.OK]] == [2, 2, 2, 0, 0, 2, 2, 2, 2, 2]
    assert [value for _, value in found[EventType.FAIL]] == [0, 0, 0, 0, 2, 0, 0, 0, 0, 0]
    assert found[EventType.INFO][4] == (4.5, 1)


def test_latency_quantiles_are_those_of_calls_invoked_in_the_window() -> None:
    calls = [series.Call(0.5, number / 100, EventType.OK) for number in range(1, 101)]
    calls += [series.Call(0.5, 9.0, EventType.INFO), series.Call(2.2, 0.5, EventType.OK)]
    found = series.quantiles(calls)
    assert found["median"] == [(0.5, 0.51), (2.5, 0.5)]
    assert found["p99"][0] == (0.5, 1.0)
    assert found["slowest"][1] == (2.5, 0.5)


def test_a_gap_lasts_from_one_success_to_the_next() -> None:
    found = series.calls(sample_run.history(), sample_run.BEGAN)
    usual = [call for call in found for _ in range(12)]
    assert series.gaps(usual, 9.51) == [(2.51, 5.01)]
    assert series.gaps([], 9.5) == [(0.0, 9.5)]


def test_fault_spans_name_their_nodes_and_omit_skipped_faults() -> None:
    found = fault_spans(sample_run.INJECTED_FAULTS)
    assert [(each.text, each.layer) for each in found] == [
        ("kill n2", "process"),
        ("wall clock of n1 -3600 s", "clock"),
        ("clock of n3 runs +20%", "clock"),
    ]
    sides = Partition(at=0, sides=(("leader",), ("n1", "n2", "n3")), span=1)
    ways = OneWay(at=0, origins=("leader",), targets=("n1", "n3"), span=1)
    struck = [
        InjectedFault(fault=sides, targets=("n2", "n1", "n2", "n3"), leader="n2", began=0, ended=1),
        InjectedFault(fault=ways, targets=("n2", "n1", "n3"), leader="n2", began=0, ended=1),
    ]
    assert [each.text for each in fault_spans(struck)] == [
        "partition n2 | n1, n3",
        "one way: nothing from n2 to n1, n3",
    ]
    assert sides.layer == "network"


def test_clock_lines_show_jumps_drift_and_restarts() -> None:
    struck = (
        *sample_run.INJECTED_FAULTS,
        InjectedFault(fault=Kill(at=0, nodes=("n1",), down=1), targets=("n1",), began=7.0, ended=8.0),
    )
    found = clock_offsets(struck, 10.0)
    assert found["n1"] == [(0, 0), (6.0, 0.0), (6.0, -3600.0), (8.0, -3600.0), (8.0, 0.0), (10.0, 0.0)]
    assert found["n3"] == [(0, 0), (7.0, 0.0), (9.0, pytest.approx(0.4)), (10.0, pytest.approx(0.4))]
    assert "n2" not in found
    assert clock_offsets(sample_run.INJECTED_FAULTS[:1], 10.0) == {}


def test_a_clock_line_combines_jump_and_drift() -> None:
    struck = (
        InjectedFault(
            fault=Drift(at=0, node="n1", ppm=100_000, span=4), targets=("n1",), began=2.0, ended=6.0
        ),
        InjectedFault(fault=WallJump(at=0, node="n1", by=2_000_000), targets=("n1",), began=4.0, ended=4.0),
    )
    found = clock_offsets(struck, 8.0)["n1"]
    assert [at for at, _ in found] == [0, 2, 4, 4, 6, 8]
    assert [ahead for _, ahead in found] == pytest.approx([0, 0, 0.2, 2.2, 2.4, 2.4])


def test_scales_reach_round_values_and_keep_to_their_edges() -> None:
    assert [text for _, text in linear_scale(170).ticks()] == ["0", "50", "100", "150", "200"]
    assert linear_scale(0).position(0) == 0.0
    times = duration_scale(0.0015, 2.9)
    assert [text for _, text in times.ticks()] == ["1 ms", "10 ms", "100 ms", "1 s", "10 s"]
    assert times.position(0.1) == pytest.approx(0.5)
    assert (times.position(0.0), times.position(99.0)) == (0.0, 1.0)
    both = signed_scale(3600)
    assert (both.position(0), both.position(-20_000), both.position(10_000)) == (0.5, 0.0, 1.0)
    assert both.position(3) - 0.5 == pytest.approx(0.5 - both.position(-3))


@pytest.mark.parametrize(
    "seconds, text", [(0, "0 µs"), (0.00025, "250 µs"), (0.0061, "6.1 ms"), (1.64, "1.64 s"), (75, "75 s")]
)
def test_durations_are_written_in_the_fitting_unit(seconds: float, text: str) -> None:
    assert duration(seconds) == text
