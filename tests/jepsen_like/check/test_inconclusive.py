"""Histories that prove nothing, or have unsupported operations, are never valid."""

from typing import Any

import pytest

from jepsen_like.check import (
    Event,
    EventType,
    History,
    KeyValue,
    Malformed,
    UnsupportedHistory,
    Verdict,
    check_fenced_lock,
    check_linearizable,
    check_list_append,
    check_set_full,
)
from jepsen_like.check.checkers import CHECKERS, CheckResult
from tests.jepsen_like.check.history_notation import done, history

ASKED: dict[str, tuple[str, Any]] = {
    "register": ("read", None),
    "cas-register": ("cas", [1, 2]),
    "mutex": ("acquire", None),
    "kv": ("get", ["k"]),
    "multi-register": ("txn", [["r", "x", None]]),
    "queue": ("dequeue", None),
    "counter": ("read", None),
    "set": ("read", None),
    "set-full": ("read", None),
    "bank": ("read", None),
    "counter-bounds": ("read", None),
    "unique-ids": ("generate", None),
    "total-queue": ("drain", None),
    "fenced-lock": ("acquire", None),
    "list-append": ("txn", [["r", "x", None]]),
    "offset-log": ("read", 0),
    "transactional-log": ("read", 0),
}


def _checked(model: str, *lines: Any, initial: Any = None) -> CheckResult:
    return CHECKERS[model](history(*lines), initial, False, lambda: False)


@pytest.mark.parametrize("model", CHECKERS)
def test_every_checker_returns_unknown_for_a_history_without_successful_operations(model: str) -> None:
    f, value = ASKED[model]
    for lines in (
        [],
        [
            ("nemesis", "info", "kill", None),
            ("nemesis", "ask", "kill", None),
            ("nemesis", "ok", "kill", None),
        ],
        [(0, "ask", f, value), (0, "fail", f, None), (1, "ask", f, value), (1, "info", f, None)],
    ):
        found = _checked(model, lines, initial=0 if model == "bank" else None)
        assert (found.verdict, len(found.sentences) > 0) == (Verdict.UNKNOWN, True)


@pytest.mark.parametrize("model", [model for model in CHECKERS if model != "list-append"])
def test_unsupported_operations_are_refused(model: str) -> None:
    with pytest.raises(UnsupportedHistory, match="fly"):
        _checked(model, "0 fly -> ok", initial=0 if model == "bank" else None)


@pytest.mark.parametrize(
    "model, lines",
    [
        ("register", "0 write 1 -> ok"),
        ("queue", "0 enqueue 1 -> ok"),
        ("total-queue", "0 dequeue -> ok"),
        ("set-full", "0 add 1 -> ok"),
        ("counter-bounds", "0 add 1 -> ok"),
        ("list-append", '0 txn [["append", "x", 1]] -> [["append", "x", 1]]'),
        ("fenced-lock", "0 acquire -> ok; 1 acquire -> ok"),
    ],
)
def test_results_that_are_legal_in_every_state_give_the_verdict_unknown(model: str, lines: str) -> None:
    assert _checked(model, lines).verdict is Verdict.UNKNOWN


def test_checker_functions_return_unknown_for_empty_or_partly_unsupported_histories() -> None:
    assert check_linearizable(History(), KeyValue()).verdict is Verdict.UNKNOWN
    assert check_list_append(History()).verdict is Verdict.UNKNOWN
    kept = "0 add 1 -> ok; 0 read -> [1]"
    assert check_set_full(history(kept)).verdict is Verdict.VALID
    found = check_set_full(history(kept, "0 remove 1 -> ok"))
    assert (found.verdict, [each.kind for each in found.remarks]) == (Verdict.UNKNOWN, ["unknown-operation"])


# ------------------------------------------------------------------------------------------------------ keys
@pytest.mark.parametrize(
    "model, first, second",
    [
        ("register", "0 write@a 1 -> ok", "0 read@b -> ok"),
        ("mutex", "0 acquire@a -> ok", "0 acquire@b -> ok"),
        ("queue", "0 enqueue@a 1 -> ok", "0 dequeue@b -> ok"),
        ("counter", "0 add@a 1 -> ok", "0 read@b -> 0"),
        ("set", "0 add@a 1 -> ok", "0 read@b -> []"),
        ("counter-bounds", "0 add@a 1 -> ok", "0 read@b -> 0"),
        ("unique-ids", "0 generate@a -> 1", "0 generate@b -> 1"),
    ],
)
def test_keys_are_independent(model: str, first: str, second: str) -> None:
    assert _checked(model, first, second).verdict is Verdict.VALID
    assert _checked(model, first, second.replace("@b", "@a")).verdict is Verdict.INVALID


def test_jepsen_values_of_independent_keys_are_checked_key_by_key() -> None:
    lines = "0 write [0, 2] -> [0, 2]; 1 write [1, 3] -> [1, 3]; 0 cas [0, [2, 4]] -> [0, [2, 4]]"
    found = _checked("cas-register", lines, "0 read [0, null] -> [0, 4]")
    assert found.verdict is Verdict.VALID
    assert "keys are checked one by one" in found.sentences[0]
    found = _checked("cas-register", lines, "0 read [0, null] -> [0, 3]")
    assert (found.verdict, found.first_bad_event) == (Verdict.INVALID, 7)
    assert "read of 0 None -> 3" in found.sentences[0]


def test_pairs_are_values_if_a_result_contradicts_their_keys() -> None:
    lines = "0 write [0, null] -> ok; 0 write [1, 3] -> ok; 0 read -> [0, null]"
    assert _checked("register", lines).first_bad_event == 5


# ----------------------------------------------------------------------------------------------- single fields
def test_a_lock_without_tokens_is_checked_for_two_holders() -> None:
    assert check_fenced_lock(history("0 acquire -> 0; 1 acquire -> false")).anomalies == ()
    lines = "0 acquire -> true; 1 acquire -> true"
    assert check_fenced_lock(history(lines)).kinds() == ("two-holders",)


@pytest.mark.parametrize(
    "transaction",
    [[["r", "x", [1]], ["append", "x", 1]], [["append", "x", 1], ["r", "x", [1, 2]], ["append", "x", 2]]],
)
def test_a_read_of_an_element_that_the_same_transaction_appends_later_is_internal(
    transaction: list[Any],
) -> None:
    assert check_list_append(history(done(0, "txn", transaction, transaction))).kinds() == ("internal",)


def test_a_transaction_with_other_actions_in_its_result_is_refused() -> None:
    with pytest.raises(UnsupportedHistory, match="the actions that it was invoked with"):
        check_list_append(history('0 txn [["r", "x", null]] -> [["r", "y", []]]'))


def test_a_read_of_a_set_with_a_repeated_member_is_impossible() -> None:
    assert _checked("set", "0 add 1 -> ok", "0 read -> [1, 1]").first_bad_event == 3


def test_counter_bounds_include_decrements() -> None:
    lines = "0 increment 5 -> ok; 0 decrement -> ok"
    assert _checked("counter-bounds", lines, "0 read -> 4").verdict is Verdict.VALID
    assert _checked("counter-bounds", lines, "0 read -> 5").verdict is Verdict.INVALID


def test_balances_may_be_lists_of_pairs() -> None:
    for balances, verdict in (([[1, 4], [2, 6]], Verdict.VALID), ([[1, 4], [1, 6]], Verdict.INVALID)):
        assert _checked("bank", done(0, "read", None, balances), initial=10).verdict is verdict


def test_events_whose_times_go_back_give_a_remark() -> None:
    lines = [
        Event(kind, 0, "read", time=time) for kind, time in ((EventType.INVOKE, 9 * 10**9), (EventType.OK, 5))
    ]
    found = CHECKERS["register"](History(lines), None, False, lambda: False)
    assert (found.verdict, "order in which events were observed" in found.sentences[0]) == (
        Verdict.VALID,
        True,
    )


def test_a_completion_with_another_operation_or_key_is_malformed() -> None:
    with pytest.raises(Malformed, match="invoked write but has a completion for read"):
        history((0, "ask", "write", 1), (0, "ok", "read", 5)).operations()
    with pytest.raises(Malformed, match="read of 'a' but has a completion for read of 'b'"):
        history((0, "ask", "read", None, "a"), (0, "ok", "read", 5, "b")).operations()
