"""`simulate` without a workload draws calls, shrinks what it finds, and keeps to its budget."""

import re
import subprocess
import sys
import time
from datetime import timedelta
from itertools import count
from random import Random
from typing import Any

import pytest

from jepsen_like import SimulationFailed, SimulationInvalid, simulate
from jepsen_like.user import generated_workload, seed_runner, seeds
from jepsen_like.user.client import SimulatedClient
from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE, SEED_VARIABLE
from jepsen_like.user.seeds import DEFAULT_SEEDS, SeedBudget
from raftlog import Context, Machine, command
from raftlog.checks import float_rounding
from raftlog.extend import IncompleteCheckWarning
from tests.raftlog.checks import buggy_machines as m
from tests.raftlog.checks.edge_case_machines import Shares
from tests.support import ROOT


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


@pytest.mark.parametrize("minutes", [2, "120s", timedelta(minutes=2)])
def test_minutes_take_any_duration(minutes: float | str | timedelta) -> None:
    assert SeedBudget(None, minutes).seconds == 120


class Holders(Machine):
    """Lets two sessions in at once, which no generated log has."""

    sessions: frozenset[int] = frozenset()

    @command
    def enter(self, context: Context) -> None:
        self.sessions |= {context.session}


@pytest.mark.slow
def test_the_default_checks_the_logs_of_five_seeds_and_a_busy_cluster(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    checked: list[str] = []
    monkeypatch.setattr(
        generated_workload, "check_generated", lambda _, names, **__: checked.append(names[0])
    )
    report = simulate(Holders, another_process=False)
    assert checked == ["0/0", "1/0", "2/0", "3/0", "4/0"]
    assert len(report.runs) == 1
    assert report.acknowledged > 100
    assert {"crash", "partition"} <= report.faults.keys()
    assert "the generated calls of 4 more were checked without a cluster" in report.remarks[0]


@pytest.mark.slow
@pytest.mark.parametrize("workers", [1, 2])
def test_the_default_finds_what_only_a_cluster_shows(workers: int) -> None:
    with pytest.raises(SimulationFailed, match="seed 1 failed: invariant"):
        simulate(
            Holders, invariant=lambda each: len(each[0].sessions) < 2, another_process=False, workers=workers
        )


@pytest.mark.parametrize(
    "variable, value, chosen, without_cluster",
    [
        (SEED_VARIABLE, 3, [3], []),
        (MAX_SEEDS_VARIABLE, 1, [0], []),
        (MAX_SEEDS_VARIABLE, 3, [0, 1, 2], [0, 2]),
    ],
)
def test_a_selection_of_seeds_still_runs_a_cluster(
    variable: str, value: int, chosen: list[int], without_cluster: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(variable, str(value))
    budget = SeedBudget(None, None, prefers_logs=True)
    assert (list(budget), list(budget.without_cluster)) == (chosen, without_cluster)


@pytest.mark.parametrize("options", [{"seeds": 5}, {"minutes": 1}, {"faults": ("crash",)}, {"check": print}])
def test_every_seed_runs_a_cluster_if_the_test_asks_for_more(
    options: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(seed_runner, "gather", lambda _, __, budget, *___: budget.without_cluster)
    assert simulate(Holders, another_process=False)
    assert not simulate(Holders, another_process=False, **options)


@pytest.mark.medium
@pytest.mark.new_interpreters
def test_a_replay_process_can_import_a_test_file_without_the_simulator() -> None:
    program = "import sys; from jepsen_like import simulate; sys.exit('jepsen_like.sim.node' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=False).returncode == 0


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
