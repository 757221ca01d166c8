"""Transactions over HTTP are strictly serializable under faults, and each retried increment counts once."""

from pathlib import Path

import pytest

from jepsen_like.check import History, Verdict
from jepsen_like.faults import LEADER, Kill, Pause
from jepsen_like.real.faults.schedules import SECOND
from jepsen_like.real.nodes.system import RaftlogOverHttp
from jepsen_like.real.runs.run import run
from jepsen_like.real.trial import Report, Trial
from jepsen_like.workloads.http_txn import HttpTransactions


async def run_over_http(directory: Path, **options) -> Report:
    trial = Trial(workload="http-txn", **options)
    return await run(trial, HttpTransactions(), directory, system=RaftlogOverHttp())


def verdicts(*operations: tuple[str, object, object]) -> dict[str, Verdict]:
    """Check a sequential history, given as the name, argument and result of each operation."""
    history = History()
    for f, argument, result in operations:
        history.invoke(1, f, argument, time=0)
        history.ok(1, result, time=0)
    return {found.checker: found.verdict for found in HttpTransactions().judge(history)}


def test_a_run_without_retries_is_inconclusive() -> None:
    assert verdicts(("increment", None, 1), ("read", None, 1))["http-retries"] is Verdict.UNKNOWN


@pytest.mark.parametrize("total, verdict", [(0, Verdict.INVALID), (1, Verdict.VALID), (2, Verdict.INVALID)])
def test_an_increment_must_count_once(total: int, verdict: Verdict) -> None:
    assert verdicts(("increment", None, 1), ("read", None, total))["counter-bounds"] is verdict


@pytest.mark.parametrize("seen, verdict", [([], Verdict.VALID), ([1], Verdict.INVALID)])
def test_a_transaction_whose_condition_failed_must_not_be_visible(seen: list[int], verdict: Verdict) -> None:
    found = verdicts(("txn", [["append", "a", 1]], False), ("txn", [["r", "a", None]], [["r", "a", seen]]))
    assert found["list-append"] is verdict


@pytest.mark.real
@pytest.mark.slow
async def test_a_short_run_passes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    faults = (
        Pause(at=SECOND, nodes=(LEADER,), span=2 * SECOND),
        Kill(at=4 * SECOND, nodes=(LEADER,), down=0),
    )
    monkeypatch.setattr("jepsen_like.real.runs.run.schedule", lambda *_: faults)
    monkeypatch.setattr(
        "jepsen_like.real.runs.run.LEAST_SHARE_OF_SUCCESSES", 0.02
    )  # hardly a second is quiet
    report = await run_over_http(tmp_path, schedule="mix", seed=0, seconds=6, clients=16, rate=10)
    assert report.outcome == "passed", report


@pytest.mark.real
@pytest.mark.accept
@pytest.mark.parametrize("schedule", ["kill", "pause", "partition", "mix"])
async def test_a_long_run_passes(tmp_path: Path, schedule: str) -> None:
    report = await run_over_http(tmp_path, schedule=schedule, seed=0, seconds=48, clients=12, rate=5)
    assert report.outcome == "passed", report


@pytest.mark.real
@pytest.mark.accept
async def test_increments_count_twice_without_idempotency_keys(tmp_path: Path) -> None:
    report = await run_over_http(
        tmp_path, schedule="pause", seed=0, seconds=48, clients=12, rate=5, broken="no-session"
    )
    assert "counter-bounds" in {found.checker for found in report.judged if found.verdict is Verdict.INVALID}
