"""An attribute that is no field fails its command, unless the attribute is derived."""

from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

import attrs
import pydantic
import pytest

from raftlog import Machine, Table, command
from raftlog.machine.atomic.value_codec import ValueCodec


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


def store_after(cls, statement, *, is_strict=True):
    exec(statement, globals(), {"row": (row := cls())})  # noqa: S102
    codec = ValueCodec("rows", cls)
    assert codec.decode(codec.to_store(row, is_strict=is_strict)) == row


@pytest.mark.parametrize(
    "cls, statement",
    [
        (Order, "row.paid = False"),
        (Order, "row.total; row.lines.append(Line())"),
        (Slotted, "row.total, hash(row)"),
    ],
)
def test_defaults_caches_and_what_hooks_set_are_accepted(cls, statement, caplog):
    store_after(cls, statement)
    assert not caplog.records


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
def test_a_lost_attribute_is_rejected_and_in_old_logs_reported(cls, statement, name, caplog):
    with pytest.raises(TypeError, match=f"{name} is no field"):
        store_after(cls, statement)
    store_after(cls, statement, is_strict=False)
    assert f"{name} is no field" in caplog.text


def test_a_private_attribute_that_may_be_a_cache_gets_one_warning(caplog):
    for _ in range(2):
        store_after(Order, "row._memo = 1")
    assert caplog.text.count("Order._memo is no field") == 1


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


@pytest.mark.parametrize(
    "statement, names",
    [
        ("row.paid = True", ["paid"]),
        ("row.count += 1; row._payer = Line()", ["_payer"]),
        ("row.notes.append(1)", ["notes"]),
        ("row.count += 1", []),
        ("row.count += 1; row.double += 2", []),
    ],
)
def test_a_change_of_what_a_hook_sets_gets_one_warning(statement, names, caplog):
    @dataclass
    class Bill:
        count: int = 1

        def __post_init__(self):
            self.paid, self._payer, self.notes, self.double = False, None, [], 2 * self.count
            self.token, self.ratio = object(), float("nan")

    codec = ValueCodec("rows", Bill)
    stored = codec.to_store(row := Bill())
    exec(statement, globals(), {"row": row})  # noqa: S102
    for _ in range(2):
        assert codec.to_store(row, stored, is_strict=True) == codec.encode(row)
    assert [record.args[1] for record in caplog.records] == names
