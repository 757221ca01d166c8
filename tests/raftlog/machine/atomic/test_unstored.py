"""An attribute that is no field fails its command, unless the attribute is derived."""

from contextlib import nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

import attrs
import pydantic
import pytest

from raftlog import Context, Machine, Table, command, encode_call
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.past.levels import RELEASE_0_6


@dataclass
class Line:
    order = None
    shipped = False


@dataclass
class Order:
    lines: list[Line] = field(default_factory=lambda: [Line()])
    paid = is_short = _closed = False
    _total = _memo = None

    def __post_init__(self):
        if not self.paid:
            self._link()

    def _link(self):
        for line in self.lines:
            line.order = self
        if len(self.lines) == 1:
            self.is_short = True

    @property
    def total(self):
        self._total = self._total or len(self.lines)
        return self._total

    @property
    def closed(self):
        return self._closed


@attrs.frozen(cache_hash=True)
class Slotted:
    @cached_property
    def total(self):
        return 1


class Model(pydantic.BaseModel, extra="allow"):
    __pydantic_extra__: dict[str, Line]
    _line: Line = Line()


LOSSLESS = {"is_strict": True, "is_lossless": True}


def store_after(cls, statement, **rules):
    exec(statement, globals(), {"row": (row := cls())})  # noqa: S102
    codec = ValueCodec("rows", cls)
    assert codec.decode(codec.to_store(row, **rules)) == row


@pytest.mark.parametrize(
    "cls, statement",
    [
        (Order, "row.paid = False"),
        (Order, "row.total; row.lines.append(Line())"),
        (Slotted, "row.total, hash(row)"),
    ],
)
def test_defaults_caches_and_what_hooks_set_are_accepted(cls, statement):
    store_after(cls, statement, is_strict=True)
    store_after(cls, statement, **LOSSLESS)


@pytest.mark.parametrize(
    "cls, statement, name",
    [
        (Order, "row.paid = True", "Order.paid"),
        (Order, "row._closed = True", "Order._closed"),
        (Order, "row.lines[0].shipped = True", "Line.shipped"),
        (Model, "row._line.shipped = True", "Line.shipped"),
        (Model, "row.more = Line(); row.more.shipped = True", "Line.shipped"),
    ],
)
def test_a_lost_attribute_is_rejected_except_in_old_logs(cls, statement, name):
    for rules in ({"is_strict": True}, LOSSLESS):
        with pytest.raises(TypeError, match=f"{name} is no field"):
            store_after(cls, statement, **rules)
    store_after(cls, statement)


def test_a_private_attribute_is_rejected_except_in_old_logs():
    store_after(Order, "row._memo = 1", is_strict=True)
    with pytest.raises(TypeError, match=r"Order\._memo is no field.*cached_property"):
        store_after(Order, "row._memo = 1", **LOSSLESS)


@pytest.mark.parametrize("is_row", [False, True])
def test_an_attribute_of_an_otherwise_immutable_value_is_rejected(is_row):
    class Point(NamedTuple("Fields", [("x", int)])):
        pass

    class Plot(Machine):
        points: Table[int, Point]
        origin: Point = Point(0)

        @command
        def label(self) -> None:
            (self.points[0] if is_row else self.origin).label = "a"

    (plot := Plot()).points[0] = Point(1)
    with pytest.raises(TypeError, match="label is no field"):
        plot.label()


@dataclass
class Bill:
    count: int = 1

    def __post_init__(self):
        self.paid, self._payer, self.notes, self.double = False, None, [], 2 * self.count
        self.token, self.ratio = object(), float("nan")
        self.totals, self.flags = {"paid": [0]}, {"open"}


class Bills(Machine):
    rows: Table[int, list[Bill]]

    @command
    def change(self, statement: str, assigns: bool, count: int) -> None:
        for key in range(count):
            bills = self.rows[key]
            exec(statement, globals(), {"bills": bills, "row": bills[0]})  # noqa: S102
            if assigns:
                self.rows[key] = bills


@pytest.mark.parametrize("count", [1, 50], ids=["one row", "sweeps"])
@pytest.mark.parametrize("assigns", [False, True])
@pytest.mark.parametrize(
    "statement, name",
    [
        ("row.paid = True", "paid"),
        ("row.count += 1; row._payer = Line()", "_payer"),
        ("row.notes.append(1)", "notes"),
        ("row.totals['paid'][0] += 1", "totals"),
        ("row.flags = {'closed'}", "flags"),
        ("bills.append(Bill()); bills[-1].paid = True", "paid"),
        ("row.count += 1", ""),
        ("row.count += 1; row.double += 2", ""),
        ("row.count += 1; bills.insert(0, Bill(7))", ""),
        ("row.paid = True; row.paid = False", ""),
    ],
)
def test_a_change_of_what_a_hook_sets_is_rejected_except_in_old_logs(statement, name, assigns, count, caplog):
    for level in (RELEASE_0_6 - 1, COMMANDS_ARE_ATOMIC - 1, LEVEL):
        (machine := Bills()).rows.update((key, [Bill()]) for key in range(count))
        message = rf"Bills\.rows.*Bill\.{name} is no field.*annotate it"
        with pytest.raises(TypeError, match=message) if name and level == LEVEL else nullcontext():
            machine.apply(encode_call(Bills.change, statement, assigns, count), Context(level=level))
        is_stored = "count += 1" in statement and not (name and level == LEVEL)
        assert (Bill(2) in machine.rows[count - 1]) == is_stored
    assert not caplog.records
