"""Objects in arguments, results and state arrive whole, or are refused before a call is sent."""

import datetime as dt
import enum
from dataclasses import dataclass, field
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import attrs
import msgspec
import pytest

from raftlog import CheckFailed, Context, Event, Machine, check_machine, command, encode_call, query
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.as_json.json_calls import read_arguments
from raftlog.machine.as_json.json_form import BadJson
from raftlog.machine.calls import decode_result
from raftlog.machine.values.object_fields import ObjectChecker
from tests.support.logs import Log, sessionless

T = TypeVar("T")


@dataclass
class Item:
    name: str


@dataclass
class Gift(Item):
    to: str


@dataclass
class Marked(Item):
    """Adds nothing but its class."""


@attrs.define
class Hidden:
    a: int
    _b: int = 0
    price: float = attrs.field(default=0, alias="cost")


@attrs.frozen(slots=False)
class Seat:
    _row: str


class Row(NamedTuple):
    item: Item


class LongRow(Row):
    pass


class Typed(TypedDict, total=False):
    item: Item
    amount: int


class Append(msgspec.Struct, tag=True):
    item: Item


class Remove(msgspec.Struct, tag=True, rename="camel", omit_defaults=True):
    all_of: list[Item] = []


class Compact(msgspec.Struct, array_like=True, omit_defaults=True):
    count: int = 0
    notes: dict[str, int] = {}


@dataclass
class Box(Generic[T]):
    held: T


@dataclass(slots=True, kw_only=True)
class Slotted:
    x: int
    made: int = field(init=False, default=1)


@dataclass
class Doubled:
    x: int

    def __post_init__(self) -> None:
        self.x *= 2


@dataclass
class Trimmed:
    text: str
    length: int = field(init=False)

    def __post_init__(self) -> None:
        self.text = self.text.strip()
        self.length = len(self.text)


@dataclass
class Sized:
    text: str

    def __init__(self, text: str) -> None:
        self.text, self.size = text, len(text)


@dataclass
class Parsed:
    a: int

    def __init__(self, text: str) -> None:
        self.a = int(text)


class Colour(enum.Flag):
    RED = 1
    GREEN = 2


class Stamp(dt.datetime):
    pass


class Name(str):
    pass


def machine(kind: Any) -> Any:
    """Keeps a value, and gives it back."""

    def keep(self: Any, value: Any) -> Any:
        self.held = value
        return value

    def read(self: Any) -> Any:
        return self.held

    keep.__annotations__ = {"value": kind, "return": kind}
    read.__annotations__ = {"return": kind | None}
    return type(
        "Shop",
        (Machine,),
        {"__annotations__": {"held": kind | None}, "held": None, "keep": command(keep), "read": query(read)},
    )


WHOLE: list[tuple[Any, Any]] = [
    (Item, Item("tea")),
    (Hidden, Hidden(1, b=2, cost=3)),
    (dict[str, list[Hidden]], {"a": [Hidden(1, b=2)]}),
    (dict[Seat, int], {Seat("a"): 1}),
    (Row, Row(Item("tea"))),
    (Typed, {"item": Item("tea")}),
    (Append | Remove, Remove([Item("tea")])),
    (list[Append | Remove], [Append(Item("tea")), Remove()]),
    (Compact, Compact()),
    (Box[int], Box(3)),
    (Slotted, Slotted(x=2)),
    (Trimmed, Trimmed(" a ")),
    (Parsed, Parsed("3")),
    (Colour, Colour.RED | Colour.GREEN),
    (tuple[Item, Gift], (Item("tea"), Gift("tea", "Ann"))),
]


@pytest.mark.medium
@pytest.mark.parametrize("kind, value", WHOLE)
def test_objects_are_sent_stored_and_returned_whole(kind: Any, value: Any) -> None:
    shop = machine(kind)
    lived = Applier(shop)
    [result] = lived.apply(Log().entry(sessionless(encode_call(shop.keep, value))))
    assert decode_result(shop.keep, result) == value
    again = Applier(shop)
    again.restore(lived.write(lived.capture()))
    assert decode_result(shop.read, again.query(encode_call(shop.read))) == value
    check_machine(shop, [encode_call(shop.keep, value)] * 3, hash_seeds=())


class MarkedTrimmed(Trimmed):
    pass


class Stamped(Item):
    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.stamp = 1


class Insert(Append):
    """Has its own tag."""


@pytest.mark.parametrize(
    "kind, value, arrives",
    [
        (Item, Marked("tea"), Item("tea")),
        (list[Item], [Marked("tea")], [Item("tea")]),
        (Row, LongRow(Marked("tea")), Row(Item("tea"))),
        (Trimmed, MarkedTrimmed(" a "), Trimmed("a")),
    ],
)
def test_a_subclass_that_adds_no_data_arrives_as_its_base(kind: Any, value: Any, arrives: Any) -> None:
    shop = machine(kind)
    assert encode_call(shop.keep, value) == encode_call(shop.keep, arrives)


REFUSED: list[tuple[Any, Any, str]] = [
    (Item, Gift("tea", "Ann"), "argument 'value' is a Gift and would arrive as Item"),
    (Item, Stamped("tea"), "is a Stamped"),
    (Row, LongRow(Gift("tea", "Ann")), "is a Gift"),
    (Append | Remove, Insert(Item("tea")), "is a Insert"),
    (list[Item], [Item("a"), Gift("tea", "Ann")], "is a Gift"),
    (dict[str, Item], {"a": Gift("tea", "Ann")}, "is a Gift"),
    (dict[str, tuple[int, Item]], {"a": (1, Gift("tea", "Ann"))}, "is a Gift"),
    (list[tuple[int, Item]], [(1, Item("a")), (2, Gift("tea", "Ann"))], "is a Gift"),
    (Row, Row(Gift("tea", "Ann")), "is a Gift"),
    (Typed, {"item": Item("tea"), "note": 1}, "has the key 'note', which is not declared"),
    (Typed, {"item": Gift("tea", "Ann")}, "is a Gift"),
    (Item, {"name": "tea", "to": "Ann"}, "has the key 'to'"),
    (Append | Remove, Append(Gift("tea", "Ann")), "is a Gift"),
    (Box[Item], Box(Gift("tea", "Ann")), "is a Gift"),
    (tuple[Item, Gift], (Gift("tea", "Ann"),) * 2, "is a Gift"),
    (Doubled, Doubled(1), "changes when it is made again .* __post_init__"),
    (list[Sized], [Sized("tea")], "has the attribute 'size', which would be dropped: annotate it in Sized"),
    (dt.datetime, Stamp(2026, 1, 2), "Stamp"),
    (str, Name("ann"), "Name"),
]


@pytest.mark.parametrize("kind, value, why", REFUSED)
def test_objects_that_would_lose_fields_are_refused_before_sending(kind: Any, value: Any, why: str) -> None:
    shop = machine(kind)
    with pytest.raises(TypeError, match=f"Shop.keep: .*{why}"):
        encode_call(shop.keep, value)


def test_json_with_a_field_that_is_not_declared_is_refused() -> None:
    shop = machine(list[Append | Remove])
    whole = b'{"value": [{"type": "Append", "item": {"name": "tea"}}]}'
    assert read_arguments(shop.keep, whole) == ([Append(Item("tea"))],)
    with pytest.raises(BadJson, match=r"value\[0\]\.item\.to: unknown field"):
        read_arguments(shop.keep, whole.replace(b'"tea"', b'"tea", "to": "Ann"'))


def test_private_fields_are_left_out_at_earlier_feature_levels() -> None:
    shop = machine(Hidden)
    applier = Applier(shop, versions=Versions(3, 1))
    [result] = applier.apply(Log().entry(sessionless(encode_call(shop.keep, Hidden(1, b=2)))))
    assert result.body == msgspec.msgpack.encode({"a": 1, "price": 0.0})
    assert decode_result(shop.read, applier.query(encode_call(shop.read)))._b == 2


@pytest.mark.medium
def test_a_result_that_would_arrive_changed_is_reported() -> None:
    class Found(Event):
        item: Item

    class Shop(Machine, emits=Found):
        @command
        def find(self) -> Item:
            return Gift("tea", "Ann")

        @command
        def tell(self, context: Context) -> None:
            context.emit(Found(Gift("tea", "Ann")))

        @command
        def double(self) -> Doubled:
            return Doubled(1)

    with pytest.raises(CheckFailed, match=r"Shop\.find.* returns an object that changes when it is"):
        check_machine(Shop, [encode_call(Shop.find)], hash_seeds=())
    assert decode_result(Shop.double, Shop().apply(encode_call(Shop.double), Context())) == Doubled(1)


@pytest.mark.parametrize("row", [list, tuple])
def test_an_object_is_found_in_any_row_of_a_list_of_rows(row: type) -> None:
    checker = ObjectChecker.of(list[list[Item | int]])
    rows = [row([1, Item("a")]), [], row([2])]
    assert checker.find_data_loss(rows) is None
    for at in range(len(rows) + 1):
        assert "Gift" in checker.find_data_loss([*rows[:at], row([3, Gift("b", "c")]), *rows[at:]])
