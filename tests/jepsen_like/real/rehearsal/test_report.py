"""The outcome of a rehearsal follows from its violations, verdicts, trends and coverage."""

from typing import Any

import pytest

from jepsen_like.check import Verdict
from jepsen_like.real.rehearsal.growth import Trend
from jepsen_like.real.rehearsal.report import LoadResult, Options, Report
from jepsen_like.workloads.workload import CheckerVerdict


def loads(verdict: Verdict) -> dict[str, LoadResult]:
    return {"store": LoadResult(operations={}, verdicts=(CheckerVerdict("kv", verdict, ("a reason",)),))}


def threads(*floors: int) -> list[Trend]:
    return [Trend(program="n2", resource="threads", seconds=100, floors=floors, allowance=12)]


@pytest.mark.parametrize(
    "changes, outcome, words",
    [
        ({}, "passed", ""),
        ({"violations": ["n1 died"]}, "failed", "n1 died"),
        ({"loads": loads(Verdict.INVALID)}, "failed", "store: kv is invalid: a reason"),
        ({"trends": threads(20, 30, 40, 50)}, "failed", "threads of n2 kept growing"),
        ({"loads": loads(Verdict.UNKNOWN)}, "invalid", "store: kv is unknown"),
        ({"exercised": {"storm": 3, "restart": 0}}, "invalid", "restart was never exercised"),
        ({"exercised": {}, "violations": ["n1 died"]}, "failed", "n1 died"),
    ],
)
def test_outcome(changes: dict[str, Any], outcome: str, words: str) -> None:
    clean = {
        "violations": [],
        "exercised": {"storm": 3, "restart": 1},
        "loads": loads(Verdict.VALID),
        "trends": threads(20, 21, 20, 22),
    }
    report = Report.of(Options(seconds=60, seed=0, disturbances=("storm", "restart")), **clean | changes)
    assert report.outcome == outcome
    assert words in " ".join(report.failures or report.omissions)
