"""Recording histories, pairing events, the limits of the search, and the first bad event."""

import itertools
from random import Random

import pytest

from jepsen_like.check import (
    UNKNOWN,
    CasRegister,
    History,
    KeyValue,
    Malformed,
    Queue,
    Register,
    Verdict,
    check_linearizable,
)
from jepsen_like.check.linearizable import checker
from jepsen_like.check.linearizable.checker import first_where
from tests.jepsen_like.check.history_notation import done, history
from tests.jepsen_like.check.random_histories import SearchedQueue, falsified, recorded


def test_operations_are_paired_by_process() -> None:
    lines = history(
        (0, "ask", "read", None),
        (1, "ask", "write", 3),
        ("nemesis", "ask", "kill", None),
        (0, "ok", "read", 7),
        (1, "info", "write", 3),
        (0, "ask", "read", None),
        ("nemesis", "ok", "kill", None),
        (0, "fail", "read", None),
        (2, "ask", "write", 4),
        (2, "ask", "write", 5),
        (9, "info", "note", None),
    )
    found = [
        (each.process, each.result, each.outcome.value, each.invoked, each.returned)
        for each in lines.operations()
    ]
    assert found == [
        (0, 7, "ok", 0, 3),
        (1, UNKNOWN, "info", 1, None),
        (0, UNKNOWN, "fail", 5, 7),
        (2, UNKNOWN, "info", 8, None),
        (2, UNKNOWN, "info", 9, None),
    ]


def test_a_completion_without_an_invocation_is_malformed() -> None:
    with pytest.raises(Malformed, match="process 1 has a completion") as refused:
        history((0, "ask", "read", None), (1, "ok", "read", 1)).operations()
    assert refused.value.position == 1


def test_recording_two_open_operations_of_one_process_is_refused() -> None:
    recording = History()
    recording.invoke(0, "read", time=1)
    with pytest.raises(AssertionError, match="while"):
        recording.invoke(0, "read", time=2)
    recording.info(0, time=3)
    with pytest.raises(AssertionError, match="no open operation"):
        recording.ok(0, 1, time=4)


def test_equal_times_do_not_reorder_a_history() -> None:
    ordered = history("0 write 1 -> 1; 1 read -> ok")
    assert {event.time for event in ordered} == {0}
    assert check_linearizable(ordered, Register()).first_bad_event == 3


def test_the_budget_is_counted_in_steps_that_are_the_same_on_every_run() -> None:
    events = _busy(3)
    whole = check_linearizable(events, CasRegister())
    assert whole.verdict is Verdict.VALID
    assert check_linearizable(events, CasRegister()).steps == whole.steps
    for budget in (0, 1, whole.steps - 1):
        cut = check_linearizable(events, CasRegister(), budget=budget)
        assert cut.verdict is Verdict.UNKNOWN
        assert cut.first_bad_event is None
    assert check_linearizable(events, CasRegister(), budget=whole.steps + 50).verdict is Verdict.VALID
    assert check_linearizable(events, CasRegister(), expired=lambda: True).verdict is Verdict.UNKNOWN


def test_a_limit_never_leads_to_a_wrong_first_bad_event(monkeypatch: pytest.MonkeyPatch) -> None:
    """The event is found after the verdict; if a limit is reached meanwhile, no event is named as the first."""
    named = 0
    for seed in (18, 20, 74):
        random = Random(seed)
        true = _busy(seed, operations=60, lost=0.2, random=random)
        events = falsified(random, true, lambda random, _: random.choice([0, 1, 2, 3, True, False]))
        whole = check_linearizable(events, CasRegister())
        assert whole.first_bad_event is not None
        for most in (0, 20, 200, 100_000):
            monkeypatch.setattr(checker, "_LOCATE_STEPS", most)
            monkeypatch.setattr(checker, "_STEPS_PER_OPERATION", 0)
            found = check_linearizable(events, CasRegister(), budget=whole.steps)
            assert found.verdict is Verdict.INVALID
            assert found.first_bad_event in (None, whole.first_bad_event)
            assert found.impossible.event >= whole.first_bad_event
            named += found.first_bad_event is not None
    assert 3 <= named < 12, "the limits are too tight, or too wide"


def test_a_search_ends_at_its_memory_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """Unanswered comparisons that lead everywhere, and reads that no single one of them refutes."""
    random = Random(1)
    lines = [(process, "ask", "cas", [random.randrange(12), random.randrange(12)]) for process in range(60)]
    for place in range(60):
        lines += done(1000, "read", None, random.randrange(12) if place else 0)
    monkeypatch.setattr(checker, "_MAX_POSITIONS", 500)
    found = check_linearizable(history(lines), CasRegister(0))
    assert found.verdict is Verdict.UNKNOWN
    assert 500 < found.steps < 100_000


def _busy(seed: int, *, operations: int = 400, lost: float = 0.1, random: Random | None = None) -> History:
    def choose(random: Random) -> tuple[str, None, object]:
        kind = random.randrange(3)
        return [
            ("read", None, None),
            ("write", None, random.randrange(4)),
            ("cas", None, [random.randrange(4), 1]),
        ][kind]

    def answer(state: object, f: str, argument: tuple[object, object]) -> object:
        return state if f == "read" else state == argument[0] if f == "cas" else None

    random = random or Random(seed)
    return recorded(random, CasRegister(), choose, answer, operations=operations, processes=6, lost=lost)


def test_the_earliest_impossible_event_of_all_keys_is_reported() -> None:
    lines = "0 put@a 1 -> ok; 1 put@b 1 -> ok; 1 get@b -> 9; 0 get@a -> 9"
    found = check_linearizable(history(lines), KeyValue())
    assert (found.impossible.event, found.impossible.partition) == (5, "b")
    assert [prefix.state for prefix in found.impossible.prefixes] == [1]


def test_an_open_write_that_fails_later_explains_a_read_until_then() -> None:
    """In the prefix that ends with the read, the write was open; its failure makes the read impossible."""
    lines = "0 write 1; 1 read -> 1; 0 fails"
    assert check_linearizable(history(lines), Register()).first_bad_event == 3


def test_the_later_of_two_contradicting_results_is_the_bad_event() -> None:
    """The read of 2 is possible while the comparison is open, and contradicts its later failure."""
    lines = "0 write 1 -> ok; 1 cas [1, 2]; 0 read -> 2; 1 -> false"
    assert check_linearizable(history(lines), CasRegister()).first_bad_event == 5


def test_first_where_finds_the_least_number_from_any_guess() -> None:
    for high in range(9):
        for place in range(high + 1):
            for guess in range(high + 1):
                asked: list[int] = []

                def true(at: int, place: int = place, asked: list[int] = asked) -> bool:
                    asked.append(at)
                    return at >= place

                assert first_where(true, 0, high, guess) == place
                assert len(asked) == len(set(asked)), f"{asked} asks twice"


@pytest.mark.medium
def test_unanswered_writes_of_unread_values_cost_no_steps() -> None:
    fresh = itertools.count()

    def choose(random: Random) -> tuple[str, None, object]:
        return ("read", None, None) if random.random() < 0.5 else ("write", None, next(fresh))

    def answer(state: object, f: str, argument: object) -> object:
        return state if f == "read" else None

    events = recorded(Random(2), Register(), choose, answer, operations=4000, processes=20, lost=0.1)
    found = check_linearizable(events, Register())
    assert found.verdict is Verdict.VALID
    assert found.steps < 60 * found.operations


def test_a_position_that_used_fewer_unanswered_operations_is_searched_again() -> None:
    """An order that spent the comparison to 3 for nothing comes to the same state first; it must not hide the other."""
    lines = "0 cas [0, 3]; 1 cas [0, 1]; 2 read; 3 cas [0, 0]; 4 write 0; 2 -> 1; 3 -> false; 5 cas [1, 2] -> false"
    assert check_linearizable(history(lines), CasRegister(0)).verdict is Verdict.VALID


def test_a_dequeue_may_find_the_queue_emptied_by_concurrent_dequeues() -> None:
    lines = "0 enqueue 1 -> ok; 1 dequeue; 0 enqueue 2 -> ok; 2 dequeue -> 1; 2 dequeue -> 2; 1 -> ok"
    for model in (Queue(), SearchedQueue()):
        assert check_linearizable(history(lines), model).verdict is Verdict.VALID


def test_an_unanswered_dequeue_may_have_removed_a_value() -> None:
    put = "0 enqueue 1 -> ok; 0 enqueue 2 -> ok"
    taken = "2 dequeue -> 2"
    unanswered = (1, "ask", "dequeue", None)
    for model in (Queue(), SearchedQueue()):
        assert check_linearizable(history(put, unanswered, taken), model).verdict is Verdict.VALID
        assert check_linearizable(history(put, taken), model).first_bad_event == 5
        assert check_linearizable(history(put, taken, unanswered), model).first_bad_event == 5
