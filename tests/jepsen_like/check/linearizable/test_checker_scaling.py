"""Ten times as many operations take about ten times the steps, whatever the model."""

from collections.abc import Callable

import pytest

from bench.campaigns import histories
from jepsen_like.check import EventType, History, Verdict
from jepsen_like.check.checkers import CHECKERS
from tests.jepsen_like.check.history_notation import done, history
from tests.support.line_counter import growth


def _twice(recorded: History) -> History:
    """The history with the first value that was dequeued dequeued again at its end."""
    value = next(
        each.value for each in recorded if each.type is EventType.OK and each.f == "dequeue" and each.value
    )
    return History([*recorded, *history(*done(-1, "dequeue", None, value))])


def _gone_back(recorded: History) -> History:
    """The history with a last read of a counter that shows 20 less than the one before."""
    seen = [each.value for each in recorded if each.type is EventType.OK and each.f == "read"]
    return History([*recorded, *history(*done(-1, "read", None, max(seen) - 20))])


def _never_written(recorded: History) -> History:
    """The history with a last read of a value that no operation wrote."""
    return History([*recorded, *history(*done(-1, "get", None, "never written", "k0"))])


CASES: dict[str, tuple[str, Callable[[int], History], Verdict]] = {
    "kv": ("kv", lambda size: histories.key_value(1, size), Verdict.VALID),
    "a value never written": (
        "kv",
        lambda size: _never_written(histories.key_value(1, size)),
        Verdict.INVALID,
    ),
    "queue": ("queue", lambda size: histories.queue(1, size), Verdict.VALID),
    "a value dequeued twice": ("queue", lambda size: _twice(histories.queue(1, size)), Verdict.INVALID),
    "total-queue": ("total-queue", lambda size: histories.queue(1, size, lost=0), Verdict.INVALID),
    "set": ("set", lambda size: histories.grow_set(1, size, reads=20), Verdict.VALID),
    "set-full": ("set-full", lambda size: histories.grow_set(1, size, reads=20), Verdict.VALID),
    "counter": ("counter", lambda size: histories.counter(1, size), Verdict.VALID),
    "a counter that goes back": (
        "counter",
        lambda size: _gone_back(histories.counter(1, size, max_amount=5, lost=0.1)),
        Verdict.INVALID,
    ),
    "counter-bounds": (
        "counter-bounds",
        lambda size: histories.counter(1, size, max_amount=9),
        Verdict.VALID,
    ),
    "fenced-lock": ("fenced-lock", lambda size: histories.fenced_lock(1, size), Verdict.VALID),
    "list-append": ("list-append", lambda size: histories.list_append(1, size), Verdict.VALID),
}
SIZE = {"list-append": 100}
"""The smaller number of operations, if it is not 300."""


@pytest.mark.medium
@pytest.mark.parametrize("case", CASES)
def test_steps_grow_linearly_with_the_operations(case: str) -> None:
    model, make, verdict = CASES[case]

    def work(size: int) -> Callable[[], object]:
        recorded = make(size)
        return lambda: found.append(CHECKERS[model](recorded, None, False, lambda: False).verdict)

    found: list[Verdict] = []
    ratio = growth(work, SIZE.get(case, 300))
    assert found == [verdict, verdict]
    assert ratio < 14, f"ten times the operations take {ratio:.1f} times the steps"
