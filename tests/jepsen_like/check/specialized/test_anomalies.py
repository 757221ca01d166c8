"""The checkers that need no search, on small histories with and without anomalies."""

from random import Random
from typing import Any

import pytest

from jepsen_like.check import (
    Finding,
    History,
    Verdict,
    check_bank,
    check_counter,
    check_fenced_lock,
    check_set_full,
    check_total_queue,
    check_unique_ids,
)
from tests.jepsen_like.check.history_notation import done, history


def _summary(found: Finding) -> tuple[str, tuple[str, ...], int | None]:
    return found.verdict.value, found.kinds(), found.first_bad_event


# ------------------------------------------------------------------------------------------------- set-full


@pytest.mark.parametrize(
    "name, lines, expected",
    [
        ("present", "0 add 1 -> 1; 1 read -> [1]", ("valid", (), None)),
        ("lost", "0 add 1 -> 1; 1 read -> []", ("invalid", ("lost",), 3)),
        (
            "lost after it was seen, its add unanswered",
            "0 add 1; 1 read -> [1]; 2 read -> []",
            ("invalid", ("lost",), 4),
        ),
        ("stale", "0 add 1 -> 1; 1 read -> []; 1 read -> [1]", ("invalid", ("stale",), 3)),
        ("never read", "1 read; 0 add 1 -> 1; 1 -> []", ("unknown", (), None)),
        ("concurrent with its add", "0 add 1; 1 read -> []; 0 -> 1; 1 read -> [1]", ("valid", (), None)),
        ("add unanswered and never seen", "0 add 1; 0 unknown; 1 read -> []", ("unknown", (), None)),
        ("nothing added", "1 read -> []", ("unknown", (), None)),
        ("one kept, one never read", "0 add 1 -> 1; 1 read -> [1]; 0 add 2 -> 2", ("valid", (), None)),
        ("add failed and yet seen", "0 add 1; 0 fails; 1 read -> [1]", ("invalid", ("unexpected",), 3)),
        ("invented", "1 read -> [7]", ("invalid", ("unexpected",), 1)),
        ("twice", "0 add 1 -> 1; 1 read -> [1, 1]", ("invalid", ("duplicate",), 3)),
    ],
)
def test_set_full_finds_lost_and_stale_elements(name: str, lines: str, expected: Any) -> None:
    assert _summary(check_set_full(history(lines))) == expected


def test_lost_and_stale_elements_agree_with_a_comparison_of_all_reads() -> None:
    for seed in range(200):
        random, lines = Random(seed), list[Any]()
        for element in range(6):
            lines += done(element, "add", element, None)
            lines += done(9, "read", None, [each for each in range(element + 2) if random.random() < 0.8])
        recorded = history(lines)
        found = {
            (each.kind, each.event)
            for each in check_set_full(recorded).anomalies
            if each.kind in ("lost", "stale")
        }
        assert found == _slow_missing(recorded), f"seed {seed}"


def _slow_missing(recorded: History) -> set[tuple[str, int | None]]:
    """By definition; nothing overlaps here."""
    operations = recorded.operations()
    reads = [each for each in operations if each.f == "read"]
    found = set()
    for add in operations:
        proofs = [add, *(each for each in reads if add.argument in each.result)] if add.f == "add" else []
        known = min((each.returned or 0 for each in proofs), default=len(recorded))
        later = [each for each in reads if each.invoked > known]
        missing = [each for each in later if add.argument not in each.result]
        if missing:
            is_back = any(
                add.argument in each.result and each.invoked > missing[-1].invoked for each in later
            )
            found.add(("stale" if is_back else "lost", missing[-1].returned))
    return found


def test_a_stale_element_is_a_remark_where_reads_may_be_old() -> None:
    lines = "0 add 1 -> 1; 1 read -> []; 1 read -> [1]"
    found = check_set_full(history(lines), linearizable=False)
    assert found.verdict is Verdict.VALID
    assert [each.kind for each in found.remarks] == ["stale"]


# ----------------------------------------------------------------------------------------------------- bank
@pytest.mark.parametrize(
    "balances, kinds",
    [
        ({"a": 4, "b": 6}, ()),
        ({"a": 4, "b": 5}, ("wrong-total",)),
        ({"a": -1, "b": 11}, ("negative",)),
        ({"a": 10}, ("missing-account",)),
        ({"a": 4, "b": 6, "c": 0}, ("unexpected-account",)),
        ({"a": 10, "b": None}, ("no-balance",)),
        (10, ("no-balance",)),
        ((("a", 4), ("b", 6)), ()),
        ((("a", 4), ("b", 5)), ("wrong-total",)),
        ((4, 6), ("no-balance",)),
    ],
)
def test_bank_finds_wrong_totals_and_balances(balances: Any, kinds: tuple[str, ...]) -> None:
    found = check_bank(history(done(0, "read", None, balances)), total=10, accounts=["a", "b"])
    assert _summary(found) == ("invalid" if kinds else "valid", kinds, 1 if kinds else None)


def test_a_bank_without_reads_is_unknown_and_negative_balances_can_be_allowed() -> None:
    assert check_bank(history("0 read"), total=10).verdict is Verdict.UNKNOWN
    read = history('0 read -> {"a": -1, "b": 11}')
    assert check_bank(read, total=10, may_be_negative=True).verdict is Verdict.VALID


# -------------------------------------------------------------------------------------------------- counter
@pytest.mark.parametrize(
    "lines, bad",
    [
        ("0 add 2 -> ok; 0 read -> 2", None),
        ("0 add 2 -> ok; 0 read -> 1", 3),
        ("0 add 2 -> ok; 0 read -> 3", 3),
        ("0 add 2; 1 read -> 2", None),
        ("0 add 2; 0 unknown; 1 read -> 0; 1 read -> 2", None),
        ("0 add 2; 0 fails; 1 read -> 2", 3),
        ("0 add -2; 1 read -> -2", None),
        ("0 add -2; 1 read -> 1", 2),
        ("1 read; 0 add 2 -> ok; 1 -> 2", None),
        ("1 read -> 2; 0 add 2 -> ok", 1),
    ],
)
def test_counter_finds_the_first_impossible_read(lines: str, bad: int | None) -> None:
    found = check_counter(history(lines))
    assert found.first_bad_event == bad
    assert found.verdict is (Verdict.VALID if bad is None else Verdict.INVALID)


def test_counter_bounds_agree_with_sums_for_each_read() -> None:
    for seed in range(200):
        recorded = _counted(Random(seed))
        assert check_counter(recorded).first_bad_event == _slow_counter(recorded), (
            f"seed {seed}: {recorded.events}"
        )


def _counted(random: Random) -> History:
    recorded, busy = History(), dict[int, str]()
    for time in range(30):
        process = random.randrange(4)
        f = busy.pop(process, None)
        if f is None:
            busy[process] = random.choice(["add", "read"])
            recorded.invoke(process, busy[process], random.randrange(-3, 4), time=time)
        elif f == "read":
            recorded.ok(process, random.randrange(-4, 5), time=time)
        else:
            match random.randrange(3):
                case 0:
                    recorded.ok(process, time=time)
                case 1:
                    recorded.fail(process, time=time)
                case _:
                    recorded.info(process, time=time)
    return recorded


def _slow_counter(recorded: History) -> int | None:
    bad = []
    operations = recorded.operations()
    adds = [each for each in operations if each.f == "add" and each.outcome.value != "fail"]
    for read in operations:
        if read.f != "read" or read.outcome.value != "ok" or read.returned is None:
            continue
        sure = [each.argument for each in adds if each.returned is not None and each.returned < read.invoked]
        may = [
            each.argument
            for each in adds
            if each.invoked < read.returned
            and not (each.returned is not None and each.returned < read.invoked)
        ]
        low = sum(sure) + sum(min(each, 0) for each in may)
        high = sum(sure) + sum(max(each, 0) for each in may)
        if not low <= read.result <= high:
            bad.append(read.returned)
    return min(bad, default=None)


# ------------------------------------------------------------------------------------------------ unique ids
def test_unique_ids_finds_duplicates() -> None:
    one, again = "0 generate -> 5", "1 generate -> 5"
    assert _summary(check_unique_ids(history(one, "1 generate -> 6"))) == ("valid", (), None)
    assert _summary(check_unique_ids(history(one, again))) == ("invalid", ("duplicate",), 3)
    failed = "1 generate; 1 fails"
    assert check_unique_ids(history(one, failed)).verdict is Verdict.VALID
    assert check_unique_ids(history()).verdict is Verdict.UNKNOWN


# ----------------------------------------------------------------------------------------------- total queue


@pytest.mark.parametrize(
    "name, lines, expected",
    [
        ("in and out", "0 enqueue 1 -> 1; 1 dequeue -> 1", ("valid", (), None)),
        ("drained", "0 enqueue 1 -> 1; 1 drain -> [1]", ("valid", (), None)),
        ("lost", "0 enqueue 1 -> 1; 1 dequeue -> ok", ("invalid", ("lost",), None)),
        ("perhaps taken by one never answered", "0 enqueue 1 -> 1; 1 dequeue", ("unknown", (), None)),
        (
            "lost, more than were perhaps taken",
            "0 enqueue 1 -> 1; 0 enqueue 2 -> 2; 1 dequeue",
            ("invalid", ("lost",), None),
        ),
        ("invented", "1 dequeue -> 3", ("invalid", ("unexpected",), 1)),
        ("enqueue failed", "0 enqueue 1; 0 fails; 1 dequeue -> 1", ("invalid", ("unexpected",), 3)),
        ("twice", "0 enqueue 1 -> 1; 1 dequeue -> 1; 1 dequeue -> 1", ("invalid", ("duplicate",), 5)),
        (
            "enqueued twice",
            "0 enqueue 1 -> 1; 0 enqueue 1 -> 1; 1 dequeue -> 1; 1 dequeue -> 1",
            ("valid", (), None),
        ),
        ("recovered", "0 enqueue 1; 1 dequeue -> 1", ("valid", (), None)),
    ],
)
def test_total_queue_finds_lost_and_unexpected_values(name: str, lines: str, expected: Any) -> None:
    assert _summary(check_total_queue(history(lines))) == expected


def test_duplicates_are_allowed_by_an_at_least_once_queue() -> None:
    lines = "0 enqueue 1 -> 1; 1 dequeue -> 1; 1 dequeue -> 1"
    assert check_total_queue(history(lines), at_least_once=True).verdict is Verdict.VALID


# ----------------------------------------------------------------------------------------------- fenced lock


@pytest.mark.parametrize(
    "name, lines, leases, expected",
    [
        (
            "one after the other",
            "0 acquire -> 1; 0 release -> ok; 1 acquire -> 2",
            False,
            ("valid", (), None),
        ),
        ("two holders", "0 acquire -> 1; 1 acquire -> 2", False, ("invalid", ("two-holders",), 3)),
        ("a lease ran out", "0 acquire -> 1; 1 acquire -> 2", True, ("valid", (), None)),
        ("two locks", "0 acquire@a -> 1; 1 acquire@b -> 1", False, ("valid", (), None)),
        ("not granted", "0 acquire -> 1; 1 acquire -> ok", False, ("valid", (), None)),
        (
            "released while it was granted",
            "0 acquire -> 1; 0 release; 1 acquire -> 2",
            False,
            ("valid", (), None),
        ),
        (
            "released too late",
            "0 acquire -> 1; 1 acquire -> 2; 0 release -> ok",
            False,
            ("invalid", ("two-holders",), 3),
        ),
        (
            "the third holder",
            "0 acquire -> 1; 1 acquire; 0 release -> ok; 1 -> 2; 2 acquire -> 3",
            False,
            ("invalid", ("two-holders",), 7),
        ),
        (
            "token repeated",
            "0 acquire -> 1; 0 release -> ok; 1 acquire -> 1",
            False,
            ("invalid", ("token-repeated",), 5),
        ),
        (
            "token smaller",
            "0 acquire -> 2; 0 release -> ok; 1 acquire -> 1",
            False,
            ("invalid", ("token-not-growing",), 5),
        ),
        ("tokens of grants at one time", "0 acquire; 1 acquire -> 1; 0 -> 0", True, ("valid", (), None)),
        ("old token used", "0 use 2 -> ok; 1 use 1 -> ok", True, ("invalid", ("stale-use",), 3)),
        ("old token refused", "0 use 2 -> ok; 1 use 1; 1 fails", True, ("valid", (), None)),
        ("old token used at the same time", "0 use 2; 1 use 1 -> ok; 0 -> 2", True, ("valid", (), None)),
    ],
)
def test_fenced_lock_finds_wrong_tokens_and_holders(
    name: str, lines: str, leases: bool, expected: Any
) -> None:
    assert _summary(check_fenced_lock(history(lines), leases=leases)) == expected


# --------------------------------------------------------------------------------------------------- verdicts
def test_verdicts_compose() -> None:
    valid, unknown, invalid = Verdict.VALID, Verdict.UNKNOWN, Verdict.INVALID
    assert Verdict.composed([]) is valid
    assert Verdict.composed([valid, valid]) is valid
    assert Verdict.composed([valid, unknown]) is unknown
    assert Verdict.composed([unknown, invalid, valid]) is invalid
