"""Skipping the trial decoding changes neither the stored bytes nor an error."""

import copy
import datetime as dt
import enum
from dataclasses import dataclass, field
from decimal import Decimal
from random import Random
from typing import Annotated, Literal
from uuid import UUID

import msgspec
import pydantic
import pytest

from raftlog.machine.atomic.value_codec import ValueCodec
from tests.raftlog.machine.values.support import LEAVES, Types

MOMENT = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)


class Color(enum.Enum):
    RED = "red"


class Line(msgspec.Struct):
    count: int = 0


class Model(pydantic.BaseModel):
    price: float = 0.0
    at: dt.datetime | None = None


@dataclass
class Row:
    count: int = 1
    price: float = 0.5
    name: str | None = None
    at: dt.datetime = MOMENT
    day: dt.date = MOMENT.date()  # noqa: RUF009
    id: UUID = UUID(int=1)  # noqa: RUF009
    amount: Decimal = Decimal("1.0")
    color: Color = Color.RED
    kind: Literal["a", "b"] = "a"
    lines: list[Line] = field(default_factory=lambda: [Line()])
    sums: dict[str, tuple[float, ...]] = field(default_factory=lambda: {"a": (1.0,)})


def outcome(codec, value):
    try:
        return codec.to_store(copy.deepcopy(value), None, True, is_lossless=True)
    except TypeError as error:
        return str(error)


def assert_same_outcomes(hint, values):
    fast, slow = ValueCodec("rows", hint), ValueCodec("rows", hint)
    slow._exact = None
    assert [outcome(fast, value) for value in values] == [outcome(slow, value) for value in values]


ANYTHING = [
    *(value for _, values in LEAVES for value in values),
    *(None, True, 1, 1.0, 1 << 70, "a", "c", "red", "\ud800", b"a", Color.RED, Decimal("NaN"), float("nan")),
    *([], [Line("a")], [None], (Line(),), {1: ()}, {"a": [1]}, {"a": (1,)}, {"a": ("b",)}),
    MOMENT.astimezone(dt.timezone(dt.timedelta(seconds=1))),
]


@pytest.mark.parametrize(
    "cls, name", [*((Row, name) for name in Row.__annotations__), (Model, "price"), (Model, "at")]
)
def test_any_value_in_a_field_has_the_outcome_of_a_trial_decoding(cls, name):
    values = [cls() for _ in ANYTHING]
    for value, item in zip(values, ANYTHING, strict=True):
        setattr(value, name, item)
    assert_same_outcomes(cls, values)


@pytest.mark.parametrize("seed", range(60))
def test_a_value_of_any_type_has_the_outcome_of_a_trial_decoding(seed):
    (hint, make), rng = Types(seed).any(seed % 3), Random(seed)
    assert_same_outcomes(hint, [make(rng) for _ in range(5)])


@pytest.mark.parametrize("value", [Row(), Model(at=MOMENT), Line(), "a"])
def test_a_usual_value_is_not_decoded(value):
    codec = ValueCodec("rows", type(value))
    codec.decode = None
    assert codec.to_store(value, None, True, is_lossless=True) == codec.encode(value)


def test_a_limit_is_still_checked():
    with pytest.raises(TypeError, match="cannot hold"):
        ValueCodec("rows", list[Annotated[int, msgspec.Meta(ge=0)]]).to_store([-1])
