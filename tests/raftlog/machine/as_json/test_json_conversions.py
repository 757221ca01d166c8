"""JSON input that a client of the former type may have sent is never read in the new unit."""

import datetime as dt
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple

import msgspec
import pydantic
import pytest

from raftlog import ConvertedFrom, Machine, RenamedFrom, command
from raftlog.machine.as_json.json_calls import read_arguments, read_words
from raftlog.machine.as_json.json_form import BadJson


def from_cents(cents: int) -> Decimal:
    return Decimal(cents) / 100


def from_euros(euros: int) -> int:
    return euros * 100


def from_whole(number: int) -> Decimal:
    return Decimal(number)


def from_label(label: str) -> int:
    return int(label.removesuffix(" ct"))


def from_minutes(minutes: int) -> dt.timedelta:
    return dt.timedelta(minutes=minutes)


Price = Annotated[Decimal, ConvertedFrom(from_cents)]


def method_with(kind: Any) -> Any:
    class Till(Machine):
        @command
        def pay(self, value: kind) -> None: ...

    return Till.pay


def read(kind: Any, data: Any) -> Any:
    return read_arguments(method_with(kind), msgspec.json.encode({"value": data}))[0]


@dataclass
class Line:
    price: Price


@dataclass
class Renamed:
    price: Annotated[Price, RenamedFrom("cost")]


class Pair(NamedTuple):
    price: Price


class Camel(msgspec.Struct, rename="camel"):
    unit_price: Price


class Model(pydantic.BaseModel):
    price: Price = pydantic.Field(alias="Price")


class Deep(pydantic.BaseModel):
    price: Price = pydantic.Field(validation_alias=pydantic.AliasPath("prices", 0))


class Outer(pydantic.BaseModel):
    pair: Pair


class Root(pydantic.RootModel[list[Line]]):
    pass


class Sale(msgspec.Struct, tag=True):
    price: Price


class Gift(msgspec.Struct, tag=True):
    price: int


@dataclass
class Loan:
    kind: Literal["loan"]
    price: Price


@dataclass
class Swap:
    kind: Literal["swap"]
    price: int


PLACES = {
    "parameter": (Price, lambda x: x, lambda value: value),
    "optional": (Price | None, lambda x: x, lambda value: value),
    "list": (list[Price], lambda x: ["0.5", x], lambda value: value[1]),
    "tuple": (tuple[int, Price], lambda x: [7, x], lambda value: value[1]),
    "dict": (dict[str, Price], lambda x: {"a": x}, lambda value: value["a"]),
    "pairs": (dict[bool, Price], lambda x: [{"key": True, "value": x}], lambda value: value[True]),
    "dataclass": (Line, lambda x: {"price": x}, lambda value: value.price),
    "renamed": (Renamed, lambda x: {"price": x}, lambda value: value.price),
    "named tuple": (Pair, lambda x: {"price": x}, lambda value: value.price),
    "struct": (Camel, lambda x: {"unitPrice": x}, lambda value: value.unit_price),
    "model": (Model, lambda x: {"Price": x}, lambda value: value.price),
    "alias path": (Deep, lambda x: {"prices": [x]}, lambda value: value.price),
    "array in a model": (Outer, lambda x: {"pair": [x]}, lambda value: value.pair.price),
    "root model": (Root, lambda x: [{"price": x}], lambda value: value.root[0].price),
    "tagged": (Gift | Sale, lambda x: {"type": "Sale", "price": x}, lambda value: value.price),
    "named member": (Line | Pair, lambda x: {"$type": "Pair", "value": {"price": x}}, lambda value: value[0]),
}


@pytest.mark.parametrize("place", PLACES)
def test_a_value_of_both_types_needs_the_wrapper(place: str) -> None:
    kind, embed, extract = PLACES[place]
    for old in 1250, "1250", 1250.0:
        with pytest.raises(BadJson, match=r"^value.*former type"):
            read(kind, embed(old))
    for new, expected in (
        ("12.50", "12.5"),
        (12.5, "12.5"),
        (0, 0),
        ({"$type": "#from_cents", "value": 12}, 12),
    ):
        assert extract(read(kind, embed(new))) == Decimal(expected)


def test_a_value_that_means_the_same_in_both_types_is_accepted() -> None:
    assert read(Annotated[Decimal, ConvertedFrom(from_whole)], 12) == 12
    assert read(Price | None, None) is None


def test_other_members_of_a_union_are_not_affected() -> None:
    assert read(Sale | Gift, {"type": "Gift", "price": 5}) == Gift(5)
    assert read(Loan | Swap, {"kind": "swap", "price": 5}) == Swap("swap", 5)


def test_a_value_that_the_function_rejects_may_still_have_the_former_type() -> None:
    with pytest.raises(BadJson, match="former type"):
        read(Annotated[Decimal, ConvertedFrom(from_label, from_cents)], "12.50")


def test_a_model_may_have_accepted_more_than_the_json_form_does() -> None:
    class Meeting(pydantic.BaseModel):
        length: Annotated[dt.timedelta, ConvertedFrom(from_minutes)]

    assert read(Meeting, {"length": "PT30M"}).length == dt.timedelta(minutes=30)
    assert read(Price, "12.00") == 12
    for kind, data in (Meeting, {"length": 30}), (Model, {"Price": "12.00"}):
        with pytest.raises(BadJson, match="former type"):
            read(kind, data)


def test_in_json_ends_the_check_of_one_conversion() -> None:
    cents = Annotated[int, ConvertedFrom(from_euros, in_json=False)]
    assert read(cents, 1250) == read(cents, {"$type": "#from_euros", "value": 1250}) == 1250
    for data in 1250, {"$type": "#from_euros", "value": 1250}:
        with pytest.raises(BadJson):
            read(Annotated[cents, ConvertedFrom(from_cents)], data)
    with pytest.raises(TypeError, match="own"):
        ConvertedFrom(from_euros, from_cents, in_json=False)


def test_the_words_of_a_command_line_are_checked_too() -> None:
    pay = method_with(Price)
    assert read_words(pay, [b"12.50"]) == read_words(pay, [b'value:={"$type": "#from_cents", "value": 12.5}'])
    with pytest.raises(BadJson, match="former type"):
        read_words(pay, [b"1250"])
