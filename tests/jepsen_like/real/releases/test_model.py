"""The model accepts a true history, and finds each fault that is planted in it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from jepsen_like.real.releases.model import Call, Entry, Model, Statement
from jepsen_like.real.releases.plan import Release

OLD = Release()
NEW = Release(number=2, code=2, library=2, marks=(1, 2), options=(2,), renames=(("row", 2), ("value", 2)))


def row(kind: str, id: str, release: Release, options: dict[str, int] | None = None) -> dict[str, Any]:
    marks = {"mark_1": 1, "mark_2": int(release is NEW)}
    amounts = {"amount": 5, "amount_2": 5}
    return {"kind": kind, "id": id, **amounts, "options": options or {}, "tariff": release.tariff, **marks}


def call(kind: str, id: str, began: float, **more: Any) -> Call:
    fields = {"options": {}, "code": OLD.code, "outcome": "ok", "ended": began + 1} | more
    return Call(account="ada", id=id, kind=kind, amount=5, is_patient=True, began=began, **fields)


@dataclass
class History:
    """`NEW` goes out between the times 10 and 20, and the order `b` is placed meanwhile."""

    rows: list[dict[str, Any]] = field(
        default_factory=lambda: [
            row("credit", "a", OLD),
            row("place", "b", OLD),
            row("timer", "b", NEW),
            row("handler", "b", NEW),
            row("credit", "e", NEW, {"parameter_2": 5}),
        ]
    )
    totals: dict[str, int] = field(default_factory=dict)
    declined: int = 5

    def model(self) -> Model:
        model = Model()
        model.allow(OLD, 0)
        model.allow(NEW, 10)
        model.complete(NEW, 20)
        receipt = msgspec.convert({"position": 1, **row("place", "b", OLD)}, Entry)
        for each in (
            call("credit", "a", 1),
            call("place", "b", 12, seen=(receipt,)),
            call("credit", "c", 14, outcome="failed"),
            call("credit", "d", 16, outcome="unknown"),
            call("credit", "e", 22, options={"parameter_2": 5}),
            call("credit", "f", 24, outcome="declined", declined=self.declined),
        ):
            model.record(each)
        return model

    def statement(self, requested: float = 30) -> Statement:
        balance = sum(each["amount"] * sum(each["tariff"]) for each in self.rows)
        totals = {
            "entries": len(self.rows),
            "balance": balance,
            "balance_2": balance,
            **{name: sum(each[name] for each in self.rows) for name in ("mark_1", "mark_2")},
        }
        rows = [{"position": position, **each} for position, each in enumerate(self.rows)]
        return Statement(account="ada", requested=requested, totals=totals | self.totals, rows=rows)


def test_a_true_history_passes_with_and_without_its_unknown_call() -> None:
    history = History()
    assert history.model().check(history.statement(), NEW) == []
    history.rows.insert(4, row("credit", "d", NEW))
    assert history.model().check(history.statement(), NEW) == []
    assert Model.outstanding(history.statement()) == []


def test_a_call_may_be_missing_from_a_statement_that_was_requested_before_the_call_returned() -> None:
    history = History()
    history.rows.pop()
    assert history.model().check(history.statement(requested=22.5), NEW) == []


@pytest.mark.parametrize(
    "plant, fault",
    [
        (lambda h: h.rows.pop(), "an acknowledged call is lost"),
        (lambda h: h.rows.append(h.rows[4]), "booked twice"),
        (lambda h: h.rows.append(h.rows[2]), "booked twice"),
        (lambda h: h.rows.append(row("timer", "e", NEW)), "booked without its order"),
        (lambda h: h.rows.append(row("credit", "z", NEW)), "nobody has sent"),
        (lambda h: h.rows.append(row("credit", "c", NEW)), "but was applied"),
        (lambda h: h.rows[4].update(options={}), "the caller sent"),
        (lambda h: h.rows[1].update(row("place", "b", NEW)), "a result has changed"),
        # New code has replayed a command that returns nothing.
        (lambda h: h.rows[0].update(row("credit", "a", NEW)), "no release with this tariff"),
        # The old release is still in force.
        (lambda h: h.rows[4].update(tariff=OLD.tariff, mark_2=0), "no release with this tariff"),
        # Old sources have run with the new library.
        (lambda h: h.rows[2].update(tariff=(1, 2, 1, 1), mark_1=0, mark_2=0), "no release with this tariff"),
        (lambda h: (h.rows[0].update(mark_1=0), h.totals.update(mark_1=5)), "the stored fields should be"),
        (lambda h: h.totals.update(balance=0), "the entries add up to"),
        (lambda h: h.totals.update(mark_1=0), "the entries add up to"),
        (lambda h: h.rows.append(row("credit", "f", NEW)), "but was applied"),
        # A renamed value has become its default.
        (lambda h: h.rows[0].update(amount=0, amount_2=0), "the caller sent"),
        (lambda h: h.rows[2].update(amount=0, amount_2=0), "the order has passed on 5"),
        (lambda h: h.rows[3].update(amount=0, amount_2=0), "the order has passed on 5"),
        (lambda h: h.rows[0].update(amount_2=0), "the amount should be in each"),
        (lambda h: h.totals.update(balance_2=0), "the entries add up to"),
        (lambda h: setattr(h, "declined", 0), "an error has another amount"),
    ],
    ids=count(),
)
def test_a_planted_fault_is_found(plant: Callable[[History], object], fault: str) -> None:
    history = History()
    plant(history)
    [found] = history.model().check(history.statement(), NEW)
    assert fault in found


def test_a_statement_must_repeat_the_earlier_statements() -> None:
    history = History()
    history.rows.append(row("credit", "d", NEW))
    model = history.model()
    assert model.check(history.statement(), NEW) == []
    history.rows.pop()
    assert model.check(history.statement(), NEW) == [
        "ada: the entries from 5 on were read earlier, and are gone"
    ]
    history.rows[2] = row("timer", "b", OLD)
    [found] = model.check(history.statement(), NEW)
    assert "a result has changed" in found


def test_a_canary_that_was_never_allowed_must_not_take_effect() -> None:
    history = History()
    history.rows[4].update(tariff=replace(NEW, data=3).tariff)
    assert "no release with this tariff" in history.model().check(history.statement(), NEW)[0]


def test_only_what_another_release_has_read_counts_as_a_crossing() -> None:
    history = History()
    history.rows[3] = row("handler", "b", OLD)
    assert history.model().count_crossings(history.statement()) == {"calls": 1, "timers": 1, "events": 0}


def test_a_missing_timer_and_a_missing_event_are_outstanding() -> None:
    history = History()
    del history.rows[2:4]
    assert Model.outstanding(history.statement()) == [
        "ada: the timer of b has not run",
        "ada: the handler of b has not run",
    ]
