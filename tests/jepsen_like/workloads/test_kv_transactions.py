"""The key-value store's transactions, leases and live copies on simulated clusters under faults."""

import pytest

from jepsen_like import simulate
from jepsen_like.workloads import kv_history, kv_transactions
from jepsen_like.workloads.kv_transactions import RECORDED, Contents, SmallSlices


@pytest.mark.parametrize(
    "seeds", [pytest.param(1, marks=pytest.mark.slow), pytest.param(100, marks=pytest.mark.accept)]
)
@pytest.mark.parametrize("workload", [kv_transactions, kv_history], ids=["present", "past"])
def test_transactions_are_atomic_and_linearizable_under_faults(seeds: int, workload) -> None:
    report = simulate(
        SmallSlices,
        workload.act,
        model=Contents,
        record=RECORDED,
        afterwards=workload.audit,
        seeds=seeds,
        span="10s",
        slow=None,
    )
    assert len(report.runs) == seeds
