"""The driver behaves like `sqlite3` under faults."""

from collections import Counter

import pytest

from tests.statemachines.sql.differential.simulation import simulate

EVENTS = (
    "commit",
    "conflict",
    "SQL error",
    "deferred violation",
    "later page",
    "plain request",
    "stepwise rebuild",
    "lock timeout",
    "lock through a follower",
    "close in a transaction",
    "late request",
    "duplicated request",
    "lost response",
    "interrupt",
    "repeated statement",
    "repeated commit",
    "leader change",
)
"""A run that lacks one of these events is invalid."""
RARE_EVENTS = (
    "lost command",
    "cascading drop",
    "rebuild in a transaction",
    "crash",
    "partition",
    "transfer",
    "restart",
)
BATCHES, BATCH_TRANSACTIONS = 4, 25_000


def assert_exercised(counts: Counter[str], events: tuple[str, ...]) -> None:
    missing = [event for event in events if not counts[event]]
    assert not missing, f"the run is invalid, because it had no {missing}"


def test_a_short_run_shows_no_difference():
    assert_exercised(simulate(0, length=12).counts, EVENTS)


@pytest.mark.medium
def test_a_seed_repeats_its_history():
    first, second = (simulate(9, length=4) for _ in range(2))
    assert list(first.log) == list(second.log)
    assert list(map(str, first.transactions)) == list(map(str, second.transactions))


@pytest.mark.accept
@pytest.mark.parametrize("batch", range(BATCHES))
def test_100_000_transactions_show_no_difference(batch):
    counts, seed = Counter[str](), batch * 1000
    while counts["transaction"] < BATCH_TRANSACTIONS:
        counts += simulate(seed).counts
        seed += 1
    print(dict(counts))  # noqa: T201 - shown by `-rP`
    assert_exercised(counts, EVENTS + RARE_EVENTS)
