"""`simulate` without a workload draws calls, shrinks what it finds, and keeps to its budget."""

import re
import time
from itertools import count
from random import Random

import pytest

from jepsen_like import SimulationFailed, SimulationInvalid, simulate
from jepsen_like.user import seeds
from jepsen_like.user.client import SimulatedClient
from jepsen_like.user.seeds import DEFAULT_SEEDS, SeedBudget
from raftlog import IncompleteCheckWarning, Machine, command
from raftlog.checks import float_rounding
from tests.raftlog.checks import buggy_machines as m
from tests.raftlog.checks.edge_case_machines import Shares


@pytest.mark.medium
def test_a_mistake_is_found_without_a_workload_and_shown_in_few_calls() -> None:
    with pytest.raises(SimulationFailed) as failed:
        simulate(m.Till, another_process=False)
    assert failed.value.failure.oracle == "rollback"
    assert re.search(r"check_machine\(Till, \[\n +encode_call\(Till.take, \d+\),\n +\]\)", str(failed.value))


@pytest.mark.medium
def test_an_invariant_is_checked_at_the_moment_of_an_expiry() -> None:
    with pytest.raises(SimulationFailed, match=r"seed 0 failed: invariant: after Leases.take"):
        simulate(m.Leases, invariant=m.one_holder, another_process=False)


@pytest.mark.slow
def test_the_report_says_what_was_not_reached() -> None:
    report = simulate(m.Parser, seeds=1, span="5s", faults=(), another_process=False)
    assert report.acknowledged
    assert any(remark.startswith("Parser.book(") for remark in report.remarks)


class Codes(Machine):
    """Takes no text that could be drawn."""

    @command
    def use(self, code: str) -> int:
        raise ValueError(code)


@pytest.mark.slow
def test_calls_that_all_fail_show_nothing_and_the_message_says_why() -> None:
    with pytest.raises(SimulationInvalid, match=r"no call acknowledged.*Codes.use\(.* raised ValueError"):
        simulate(Codes, seeds=1, span="5s", faults=(), another_process=False)


async def take_much(client: SimulatedClient, random: Random) -> None:
    """A workload that finds the mistake after many calls."""
    await client.call(m.Till.put if random.random() < 0.5 else m.Till.take, random.randrange(1, 9))


@pytest.mark.medium
def test_what_the_replay_of_a_run_finds_is_shrunk() -> None:
    with pytest.raises(
        SimulationFailed, match=r"the fewest calls that show it:\n +check_machine\(Till, \[\n.*\n +\]\)"
    ):
        simulate(m.Till, take_much, seeds=1, span="10s", faults=(), another_process=False)


async def share_much(client: SimulatedClient, random: Random) -> None:
    """A workload with amounts that no float can hold."""
    await client.call(Shares.third, 10**18 + random.randrange(9))


@pytest.mark.medium
def test_digits_that_a_workload_loses_are_found_and_shrunk() -> None:
    with pytest.raises(
        SimulationFailed, match=r"(?s)rounding: Shares.third.*check_machine\(Shares, \[\n[^\n]*\n +\]\)"
    ):
        simulate(Shares, share_much, seeds=1, span="1s", faults=(), another_process=False)


def test_seeds_end_with_the_time_but_the_first_is_always_run() -> None:
    budget = SeedBudget(None, 1e-9)
    assert (list(budget), budget.is_over) == ([0], True)
    budget = SeedBudget(5, None)
    assert (list(budget), budget.is_over) == (list(range(5)), False)
    assert SeedBudget(None, None).total == DEFAULT_SEEDS


async def put_one(client: SimulatedClient, random: Random) -> None:
    await client.call(m.Till.put, 1)


def test_the_default_seeds_do_not_depend_on_the_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "monotonic", count(step=1000).__next__)
    assert list(SeedBudget(None, None)) == list(range(DEFAULT_SEEDS))


@pytest.mark.medium
def test_the_default_budget_counts_events(monkeypatch: pytest.MonkeyPatch) -> None:
    first = simulate(m.Till, put_one, seeds=2, span="1s", faults=(), another_process=False)
    monkeypatch.setattr(seeds, "DEFAULT_EVENT_BUDGET", first.runs[0].events + 1)
    for workers in (1, 2):
        report = simulate(m.Till, put_one, span="1s", faults=(), another_process=False, workers=workers)
        assert [run.trace for run in report.runs] == [run.trace for run in first.runs]
        assert report.remarks[0].startswith("2 of 200 seeds were run within the default budget")


@pytest.mark.medium
def test_a_time_guard_in_a_worker_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(float_rounding, "run_in_fork", lambda *_: None)
    with pytest.warns(IncompleteCheckWarning, match="lost digits"):
        report = simulate(Shares, share_much, seeds=1, span="1s", faults=(), another_process=False, workers=2)
    assert report.remarks[0].startswith("stopped early: the search for lost digits")
