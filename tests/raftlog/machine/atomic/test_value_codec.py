"""A stored value comes back as it was, or its command fails."""

import datetime as dt
from dataclasses import dataclass
from decimal import Decimal
from pathlib import PurePosixPath
from typing import Any
from zoneinfo import ZoneInfo

import pydantic
import pytest

from raftlog.machine.atomic.value_codec import ValueCodec


@dataclass
class Price:
    amount: float = 0
    note: str = None


@dataclass
class Offer(Price):
    until: int = 0


@dataclass
class Scaled:
    cents: int

    def __post_init__(self):
        self.cents *= 100


class User(pydantic.BaseModel):
    name: str
    roles: set[str] = set()


def with_typo():
    price = Price()
    price.amonut = 1
    return price


@pytest.mark.parametrize(
    "hint, value",
    [
        (Price, Price()),
        (Price | Offer, Offer(1.5)),
        (User, User(name="a", roles={"x"})),
        (list[dt.datetime], [dt.datetime(2030, 6, 1, tzinfo=ZoneInfo("Europe/Paris"))]),
        (dict[PurePosixPath, Decimal], {PurePosixPath("b"): Decimal("1.10"), PurePosixPath("a"): Decimal(0)}),
        (Any, {"a": [1, None]}),
        (float, float("nan")),
        (None, None),
    ],
    ids=str,
)
def test_a_value_comes_back_and_reading_it_changes_nothing(hint, value):
    codec = ValueCodec("rows", hint)
    restored = codec.decode(stored := codec.to_store(value))
    assert repr(restored) == repr(value)
    assert codec.to_store(restored, stored) is stored


@pytest.mark.parametrize(
    "hint, value, reason",
    [
        (int, "1", "got `str`"),
        (int, 2**64, "cannot hold"),
        (Price, None, "cannot hold"),
        (Price, Offer(), "annotate a union"),
        (Scaled, Scaled(1), "__post_init__"),
        (dict[str, list[Price | None]], {"a": [None, with_typo()]}, "no field 'amonut'"),
    ],
    ids=str,
)
def test_a_value_that_would_change_is_rejected(hint, value, reason):
    with pytest.raises(TypeError, match=reason):
        ValueCodec("rows", hint).to_store(value)
