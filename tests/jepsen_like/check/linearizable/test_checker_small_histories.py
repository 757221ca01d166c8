"""The smallest histories that distinguish a correct checker from one with a certain bug."""

from typing import Any

import pytest

from jepsen_like.check import (
    CasRegister,
    History,
    Model,
    Register,
    Verdict,
    check_fenced_lock,
    check_linearizable,
    check_list_append,
    check_total_queue,
    check_unique_ids,
)
from jepsen_like.check.checkers import CHECKERS
from jepsen_like.check.transactions.cycles import Reachability
from tests.jepsen_like.check.history_notation import done, history
from tests.jepsen_like.check.random_histories import SearchedQueue


@pytest.mark.parametrize(
    "name, model, lines, bad",
    [
        (
            "the second of two overlapping writes may come first",
            Register(),
            "0 write 1; 1 write 2; 0 -> 1; 1 -> 2; 2 read -> 1",
            None,
        ),
        ("or last", Register(), "0 write 1; 1 write 2; 0 -> 1; 1 -> 2; 2 read -> 2", None),
        ("but not both", Register(), "0 write 1; 1 write 2; 0 -> 1; 1 -> 2; 2 read -> 2; 2 read -> 1", 7),
        (
            "both of two equal unanswered writes are needed",
            Register(),
            "0 write 1; 1 write 1; 2 read -> 1; 2 write 2 -> ok; 2 read -> 1",
            None,
        ),
        (
            "a third would be needed",
            Register(),
            "0 write 1; 1 write 1; 2 read -> 1; 2 write 2 -> ok; 2 read -> 1; 2 write 2 -> ok; 2 read -> 1",
            11,
        ),
        (
            "what leaves the same state is not the same",
            CasRegister(5),
            "0 write 1; 1 cas [5, 1]; 2 read -> 1; 2 write 0 -> ok; 0 -> 1; 2 read -> 1; 1 -> true",
            None,
        ),
        (
            "an unanswered write that a comparison needs",
            CasRegister(0),
            "0 write 1; 1 cas [1, 2] -> true",
            None,
        ),
        (
            "an unanswered write that only an unanswered comparison needs",
            CasRegister(0),
            "0 write 1; 1 cas [1, 2]; 2 read -> 2",
            None,
        ),
        ("an unanswered enqueue", SearchedQueue(), "0 enqueue 1; 1 dequeue -> 1", None),
        ("an enqueue asked for later", SearchedQueue(), "1 dequeue -> 1; 0 enqueue 1", 1),
        (
            "an unanswered dequeue took what nobody saw",
            SearchedQueue(),
            "9 dequeue; 0 enqueue 1 -> 1; 0 enqueue 2 -> 2; 1 dequeue -> 2",
            None,
        ),
        (
            "it did not take what somebody saw",
            SearchedQueue(),
            "9 dequeue; 0 enqueue 1 -> 1; 0 enqueue 2 -> 2; 1 dequeue -> 2; 1 dequeue -> 1",
            8,
        ),
    ],
)
def test_the_first_bad_event_of_small_histories(name: str, model: Model, lines: str, bad: int | None) -> None:
    assert check_linearizable(history(lines), model).first_bad_event == bad


def test_a_completion_belongs_to_the_latest_invocation() -> None:
    lines = history("0 write 1; 0 write 2 -> 2")
    assert [each.returned for each in lines.operations()] == [None, 2]


def test_a_read_of_nil_counts_if_the_register_starts_with_nil() -> None:
    lines = history("0 write 1 -> 1; 0 read -> ok")
    judge = CHECKERS["register"]
    assert judge(lines, None, True, lambda: False).verdict is Verdict.INVALID
    assert judge(lines, 7, True, lambda: False).verdict is Verdict.VALID
    assert judge(lines, 7, False, lambda: False).verdict is Verdict.INVALID


def test_a_repeated_id_is_found_with_others_in_between() -> None:
    ids = [event for value in (5, 6, 5) for event in done(0, "generate", None, value)]
    assert check_unique_ids(history(ids)).first_bad_event == 5


def test_a_token_is_stale_if_any_greater_one_was_used_before() -> None:
    uses = [event for token in (3, 1, 2) for event in done(0, "use", token, None)]
    assert [each.event for each in check_fenced_lock(history(uses)).anomalies] == [3, 5]


def test_a_lock_that_was_never_released_is_still_held() -> None:
    lines = "0 acquire -> 1; 1 acquire -> 2; 1 release -> ok; 2 acquire -> 3"
    found = check_fenced_lock(history(lines))
    assert [(each.kind, each.event) for each in found.anomalies] == [("two-holders", 3), ("two-holders", 7)]


def test_a_release_that_failed_releases_nothing() -> None:
    lines = history("0 acquire -> 1; 0 release; 0 fails; 1 acquire -> 2")
    assert check_fenced_lock(lines).kinds() == ("two-holders",)


def test_a_dequeued_value_of_an_unanswered_enqueue_is_a_remark() -> None:
    found = check_total_queue(history("0 enqueue 1; 1 dequeue -> 1"))
    assert (found.kinds(), [each.kind for each in found.remarks]) == ((), ["recovered"])


_X1Y1 = [["append", "x", 1], ["append", "y", 1]]
_NOT_X1_BUT_Y1 = [["r", "x", []], ["r", "y", [1]]]


def test_a_read_precedes_the_next_append_after_the_state_it_saw() -> None:
    both = [["r", "x", [1, 2]]]
    lines = history(
        (0, "ask", "txn", _X1Y1),
        (1, "ask", "txn", [["append", "x", 2]]),
        (2, "ask", "txn", _NOT_X1_BUT_Y1),
        (0, "ok", "txn", _X1Y1),
        (1, "ok", "txn", [["append", "x", 2]]),
        (2, "ok", "txn", _NOT_X1_BUT_Y1),
        done(3, "txn", both, both),
    )
    assert check_list_append(lines).kinds() == ("G-single",)


def test_failed_transactions_are_in_no_cycle() -> None:
    lines = history(
        (0, "ask", "txn", _X1Y1),
        (0, "fail", "txn", None),
        '1 txn [["r", "x", []], ["r", "y", [1]]] -> [["r", "x", []], ["r", "y", [1]]]',
        '2 txn [["r", "x", [1]]] -> [["r", "x", [1]]]',
    )
    assert check_list_append(lines).kinds() == ("G1a",)


def test_reachability_includes_paths_of_several_edges() -> None:
    reach = Reachability(range(3), {0: [1], 1: [2], 2: []}.__getitem__)
    assert (reach.has_path(0, 2), reach.has_path(2, 0)) == (True, False)


# ------------------------------------------------------------------------------------- equal times
def _recording(process: int, f: str, argument: Any, result: Any, asked: int, answered: int) -> History:
    recording = History()
    recording.invoke(process, f, argument, time=asked)
    recording.ok(process, result, time=answered)
    return recording


def test_operations_that_touch_in_time_are_concurrent_in_merged_recordings() -> None:
    """A write that ends when a read begins is concurrent with it, so the read may return either value."""
    for seen in (None, 1):
        touching = (_recording(0, "write", 1, 1, 10, 20), _recording(1, "read", None, seen, 20, 30))
        for merged in (History.merged(*touching), History.merged(*touching[::-1])):
            assert check_linearizable(merged, Register()).verdict is Verdict.VALID


def test_operations_apart_in_time_are_ordered_in_merged_recordings() -> None:
    apart = (_recording(1, "read", None, None, 21, 30), _recording(0, "write", 1, 1, 10, 20))
    assert check_linearizable(History.merged(*apart), Register()).first_bad_event == 3


@pytest.mark.parametrize("order", [0, 1])
def test_operations_at_one_moment_are_concurrent_in_merged_recordings(order: int) -> None:
    """A write, and reads of the old and the new value, all invoked and completed at time 10."""
    recordings = [
        _recording(0, "write", 1, 1, 10, 10),
        _recording(1, "read", None, None, 10, 10),
        _recording(2, "read", None, 1, 10, 10),
    ]
    merged = History.merged(*(recordings if order else recordings[::-1]))
    assert check_linearizable(merged, Register()).verdict is Verdict.VALID
    ids = History.merged(*(_recording(n, "generate", None, 7, 10, 10) for n in range(2)))
    assert check_unique_ids(ids).kinds() == ("duplicate",)
