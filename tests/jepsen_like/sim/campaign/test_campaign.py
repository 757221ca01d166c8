"""Campaigns run every seed once, even if worker processes die."""

import sys
from pathlib import Path

import pytest

from jepsen_like.sim.campaign import campaign as campaigns
from jepsen_like.sim.campaign import worker_pool
from jepsen_like.sim.campaign.campaign import Campaign, CampaignReport
from jepsen_like.sim.campaign.ledger import read
from jepsen_like.sim.campaign.statistics import Tally
from tests.jepsen_like.sim.campaign import fake_simulator
from tests.support.processes import program_output


def run_campaign(campaign: Campaign) -> CampaignReport:
    report = CampaignReport(Tally(campaign.span), [])
    campaigns.run(campaign, report)
    return report


def new_campaign(simulator: str, seeds: range, ledger: Path | None = None, **rest: object) -> Campaign:
    simulator_name = f"{fake_simulator.HERE}:{simulator}"
    return Campaign(tier="core", seeds=seeds, simulator_name=simulator_name, ledger=ledger, workers=2, **rest)  # type: ignore[arg-type]


@pytest.mark.medium
def test_every_seed_is_run_once_by_two_workers(tmp_path: Path) -> None:
    path = tmp_path / "ledger.jsonl"
    report = run_campaign(new_campaign("every_seventh_fails", range(1, 31), path))
    assert report.tally.outcomes == {"passed": 26, "failed": 4, "invalid": 0}
    assert sorted(run.seed for run in report.failures) == [7, 14, 21, 28]
    assert sorted(line.run.seed for line in read(path)[1]) == list(range(1, 31))


@pytest.mark.medium
def test_seeds_in_the_ledger_are_not_run_again(tmp_path: Path) -> None:
    path = tmp_path / "ledger.jsonl"
    run_campaign(new_campaign("every_seventh_fails", range(1, 11), path))
    path.write_bytes(path.read_bytes()[:-5])
    lines = path.read_bytes().splitlines(keepends=True)[:-1]
    report = run_campaign(new_campaign("every_seventh_fails", range(1, 21), path, resume=True))
    assert report.resumed == 9
    assert report.tally.runs == 20
    assert path.read_bytes().startswith(b"".join(lines))
    assert sorted(line.run.seed for line in read(path)[1]) == list(range(1, 21))


@pytest.mark.medium
def test_a_run_that_ends_its_process_has_failed_and_the_others_continue() -> None:
    report = run_campaign(new_campaign("some_die", range(1, 13), run_timeout=2.0))
    broken = {run.seed: run.oracle for run in report.failures}
    assert broken == {3: "worker", 4: "harness", 5: "hang"}
    assert report.tally.runs == 12
    assert "exit code 9" in next(run.problem for run in report.failures if run.seed == 3)
    assert "LookupError: a defect" in next(run.problem for run in report.failures if run.seed == 4)


@pytest.mark.slow
def test_a_worker_that_has_grown_large_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    def processes() -> int:
        report = run_campaign(new_campaign("named_for_its_process", range(1, 5)))
        assert report.tally.runs == 4
        return len(report.tally.coverage)

    assert processes() <= 2
    monkeypatch.setattr(worker_pool, "MAX_MEMORY", 1)
    assert processes() == 4


@pytest.mark.medium
def test_memory_of_the_parent_process_is_not_counted() -> None:
    held = b"\1" * (64 << 20)
    printed = program_output(
        [
            sys.executable,
            "-c",
            "from jepsen_like.sim.campaign.worker import peak_memory; print(peak_memory())",
        ]
    )
    assert 4 << 20 < int(printed) < len(held)


@pytest.mark.medium
def test_fail_fast_stops_at_the_first_failure() -> None:
    report = run_campaign(new_campaign("every_seventh_fails", range(1, 10_000), fail_fast=True))
    assert report.tally.outcomes["failed"] == 1
    assert report.tally.runs < 100
