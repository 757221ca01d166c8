"""Values of all types in a machine's state are restored from a snapshot unchanged, or refused with a reason."""

import collections
import datetime as dt
import enum
import math
import uuid
import zoneinfo
from collections.abc import Callable, MutableSequence, Sequence
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from typing import Annotated, Any, NamedTuple

import msgspec
import pytest
from sortedcontainers import SortedDict, SortedList

from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import verify_snapshot
from raftlog.machine.guards.class_check import check_class
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.tracking.containers import plain_class
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.serialization import MachineRefused

EAST = dt.timezone(dt.timedelta(hours=2))
IN_BERLIN = dt.datetime(2026, 1, 2, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))
each_level = pytest.mark.parametrize("level", [COMMANDS_ARE_ATOMIC - 1, LEVEL])


class Colour(enum.IntEnum):
    RED = 1


class Pair(NamedTuple):
    one: int
    two: float


class Item(msgspec.Struct):
    price: float
    tags: list[str] = []


class Row(msgspec.Struct, array_like=True, tag=True, frozen=True):
    at: float


@dataclass
class Account:
    balance: float = 0
    notes: dict[str, int] = field(default_factory=dict)
    total: int = field(init=False, default=0)
    _secret: int = 0


@dataclass(slots=True)
class Slotted:
    x: float


@dataclass
class Doubled:
    x: int

    def __post_init__(self) -> None:
        self.x *= 2


def machine_with_attribute(annotation: Any, first: Callable[[], Any]) -> type[Machine]:
    """A machine with one attribute, which `__init__` sets to what `first` gives."""

    def make(self: Any) -> None:
        self.held = first()

    return type("Shop", (Machine,), {"__annotations__": {"held": annotation}, "__init__": make})


def save_and_restore(
    annotation: Any, value: Any, first: Callable[[], Any] = lambda: None, level: int = LEVEL
) -> Any:
    """What comes back for a value, and for the machine that is restored."""
    shop = machine_with_attribute(annotation, first)
    lived = Applier(shop, versions=Versions(level))
    machine: Any = lived.machine
    machine.held = value
    written = list(lived.write(lived.capture()))
    verify_snapshot(lived.rebuild, lambda: written, machine)
    restored: Any = lived.rebuild(written).machine
    return restored.held


RESTORED_VALUES: list[tuple[Any, Any]] = [
    (float, 1),
    (float, -0.0),
    (float, True),
    (int, True),
    (int, None),
    (Annotated[int, msgspec.Meta(ge=0)], True),
    (Annotated[float, msgspec.Meta(ge=0)], 3),
    (float | None, 7),
    (int, 2**64 - 1),
    (dict[str, float], {"b": 1, "a": 1.0}),
    (list[float], [1, 1.5, False]),
    (tuple[float, ...], (1, 2.5)),
    (dict[int, list[int]], {3: [1], 1: [], 2: [True]}),
    (list[Item], [Item(1), Item(1.5)]),
    (dict[str, Row], {"a": Row(1), "b": Row(2.0)}),
    (list[Pair], [Pair(1, 2)]),
    (dict[str, Account], {"ann": Account(0, {"x": 1}), "bob": Account(1.5)}),
    (list[Slotted], [Slotted(1)]),
    (bytearray, bytearray(b"x")),
    (Decimal, Decimal("1.50")),
    (dt.timedelta, dt.timedelta(days=-1, microseconds=7)),
    (uuid.UUID, uuid.UUID(int=7)),
    (Colour, Colour.RED),
    (dt.datetime, dt.datetime(2026, 1, 2, 3, tzinfo=dt.UTC)),
    (dt.datetime, dt.datetime(2026, 1, 2, 3)),  # noqa: DTZ001
    (dt.datetime, dt.datetime(2026, 1, 2, 3, tzinfo=EAST)),
    (dict[str, dt.datetime], {"a": dt.datetime(2026, 1, 2, 3, 4, 5, 678, tzinfo=EAST)}),
    (list[tuple[dt.datetime, bytes]], [(dt.datetime(2026, 1, 2, tzinfo=EAST), b"x")]),
]


def with_types(value: Any) -> Any:
    """A form that differs wherever a program could see a difference."""
    match value:
        case dict():
            return plain_class(value), [(with_types(key), with_types(each)) for key, each in value.items()]
        case list() | tuple() | collections.deque() | SortedList():
            return plain_class(value), list(map(with_types, value))
        case float():
            return math.copysign(1, value), repr(value)
        case msgspec.Struct():
            return type(value), with_types(msgspec.structs.astuple(value))
        case Account():
            return Account, with_types(vars(value))
        case _:
            return type(value), repr(value)


@each_level
@pytest.mark.parametrize("annotation, value", RESTORED_VALUES)
def test_a_restored_value_equals_the_saved_one(annotation: Any, value: Any, level: int) -> None:
    assert with_types(save_and_restore(annotation, value, level=level)) == with_types(value)


def test_a_named_zone_is_restored_and_at_old_levels_refused() -> None:
    assert with_types(save_and_restore(dt.datetime, IN_BERLIN)) == with_types(IN_BERLIN)
    with pytest.raises(SnapshotRefused, match=r"Shop.held .* keep times in UTC"):
        save_and_restore(dt.datetime, IN_BERLIN, level=COMMANDS_ARE_ATOMIC - 1)


def test_nan_is_restored() -> None:
    assert math.isnan(save_and_restore(float, math.nan))


def reordered_dict() -> collections.OrderedDict[str, int]:
    """Its order is not that in which keys came."""
    ordered = collections.OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    return ordered


CONTAINERS: list[tuple[Any, Callable[[], Any], Any]] = [
    (dict[str, int], lambda: collections.defaultdict(int), collections.defaultdict(int, a=1)),
    (collections.defaultdict[str, int], lambda: collections.defaultdict(int), collections.defaultdict(int, a=1)),
    (
        dict[str, dict[str, int]],
        lambda: collections.defaultdict(lambda: collections.defaultdict(int)),
        collections.defaultdict(None, a=collections.defaultdict(int, b=1)),
    ),
    (dict[str, int], collections.OrderedDict, reordered_dict()),
    (collections.OrderedDict[str, int], collections.OrderedDict, reordered_dict()),
    (dict[str, int], collections.Counter, collections.Counter("aab")),
    (collections.Counter[str], collections.Counter, collections.Counter("aab")),
    (dict[str, int], SortedDict, SortedDict(b=1, a=2)),
    (MutableSequence[int], lambda: collections.deque(maxlen=2), collections.deque([1, 2], maxlen=2)),
    (collections.deque[int], lambda: collections.deque(maxlen=2), collections.deque([1, 2], maxlen=2)),
    (MutableSequence[str], SortedList, SortedList("ba")),
    (Sequence[int], tuple, (1, 2)),
    (Sequence[int], list, [1, 2]),
]  # fmt: skip


@each_level
@pytest.mark.parametrize("annotation, first, value", CONTAINERS)
def test_a_restored_container_has_the_type_that_init_gives_it(
    annotation: Any, first: Callable[[], Any], value: Any, level: int
) -> None:
    back = save_and_restore(annotation, value, first, level)
    assert with_types(back) == with_types(value)
    assert getattr(back, "maxlen", None) == getattr(value, "maxlen", None)
    if isinstance(back, collections.defaultdict):
        back["new"]  # its factory is there


LOST: list[tuple[Any, Any, str]] = [
    (dict[str, int], collections.defaultdict(int), r"Shop.held \(.*\) is of type defaultdict and comes back as dict"),
    (list[int], (1,), r"Shop.held \(\(1,\)\) is of type tuple and comes back as list"),
    (list[list[int]], [[1], (1,)], r"Shop.held\[...\] \(\(1,\)\) is of type tuple and comes back as list"),
    (dict[str, int], {"a": Colour.RED}, r"Shop.held\[...\] \(<Colour.* is of type Colour and comes back as int"),
    (dict[int, int], {Colour.RED: 1}, r"a key of Shop.held \(<Colour.* is of type Colour and comes"),
    (tuple[int, float], Pair(1, 2.0), "is of type Pair and comes back as tuple"),
    (bytes, bytearray(b"x"), "is of type bytearray and comes back as bytes"),
    (dt.datetime, dt.datetime(2026, 1, 2, tzinfo=dt.timezone(dt.timedelta(hours=2), "CEST")), "keep times in UTC"),
    (list[dt.datetime], [dt.datetime(2026, 1, 2, fold=1)], "keep times in UTC"),  # noqa: DTZ001
    (list[Doubled], [Doubled(1)], "an object in it changes when it is made again, perhaps in __post_init__"),
    (int, "text", "Expected `int | bool | null`, got `str`"),
    (dict[str, Item], {"a": Item(1.5, [True, 1.5])}, "Expected `str`, got `bool`"),
    (list[Account], [Account(1.5, collections.Counter("a"))], r"Shop.held\[...\].notes .* is of type Counter"),
]  # fmt: skip


@each_level
@pytest.mark.parametrize("annotation, value, why", LOST)
def test_values_that_a_snapshot_would_change_are_refused(
    annotation: Any, value: Any, why: str, level: int
) -> None:
    with pytest.raises(SnapshotRefused, match=why):
        save_and_restore(annotation, value, level=level)


@pytest.mark.parametrize(
    "annotation, value, why",
    [
        (int, 2**64, r"attribute 'held' has an integer of more than 64 bits"),
        (str, "\ud800", "attribute 'held' has no encoding, .* surrogates"),
        (dict[str, str], {"a": "\ud800"}, "attribute 'held' has no encoding, .* surrogates"),
        (list[int], [object()], "attribute 'held' has no encoding, .* type object"),
    ],
)
def test_values_without_an_encoding_are_refused(annotation: Any, value: Any, why: str) -> None:
    with pytest.raises(MachineRefused, match=why):
        save_and_restore(annotation, value)


def test_undeclared_attributes_of_objects_are_refused() -> None:
    account = Account()
    account.extra = 1
    with pytest.raises(
        SnapshotRefused, match=r"Shop.held\[...\].extra does not come back: it is no field of Account"
    ):
        save_and_restore(list[Account], [account])


class Index(Machine):
    """Keeps its items under two keys."""

    by_id: dict[int, Item]
    by_name: dict[str, Item]

    def __init__(self) -> None:
        self.by_id, self.by_name = {}, {}


def test_an_object_that_the_state_holds_twice_is_refused() -> None:
    applier = Applier(Index)
    index: Any = applier.machine
    index.by_id[1] = index.by_name["tea"] = Item(2.5)
    written = list(applier.write(applier.capture()))
    with pytest.raises(SnapshotRefused, match=r"Index.by_name\[...\] .* is also in Index.by_id\[...\]"):
        verify_snapshot(applier.rebuild, lambda: written, index)


class Twice(Machine):
    """Has one list under two names."""

    one: list[int]
    two: list[int]

    def __init__(self) -> None:
        self.one = self.two = []


def test_attributes_that_share_a_container_are_rejected() -> None:
    with pytest.raises(MachineRefused, match=r"Twice\.one.*Twice\.two"):
        check_class(Twice)


def test_at_old_levels_attributes_that_share_a_container_share_it_after_a_restore() -> None:
    applier = Applier(Twice, versions=Versions(COMMANDS_ARE_ATOMIC - 1))
    twice: Any = applier.machine
    twice.one.append(1)
    written = list(applier.write(applier.capture()))
    verify_snapshot(applier.rebuild, lambda: written, twice)
    restored: Any = applier.rebuild(written).machine
    restored.one.append(2)
    assert restored.two == [1, 2]


def test_slots_must_be_annotated_too() -> None:
    class Shop(Machine):
        __slots__ = ("count",)

        def __init__(self) -> None:
            self.count = 1

    with pytest.raises(
        MachineRefused, match=r"Shop.count is set but not annotated .* write `count: int` there"
    ):
        Applier(Shop)


class Cart(Machine):
    """Works its total out once."""

    prices: list[int]

    def __init__(self) -> None:
        self.prices = [1, 2]

    @cached_property
    def total(self) -> int:
        return sum(self.prices)


def test_a_cached_property_must_be_what_it_would_be_after_a_restore() -> None:
    applier = Applier(Cart)
    cart: Any = applier.machine
    assert cart.total == 3
    written = list(applier.write(applier.capture()))
    verify_snapshot(applier.rebuild, lambda: written, cart)
    cart.prices.append(4)
    written = list(applier.write(applier.capture()))
    with pytest.raises(
        SnapshotRefused, match=r"Cart.total is a cached_property, and its state has changed since"
    ):
        verify_snapshot(applier.rebuild, lambda: written, cart)


def test_a_default_of_a_dataclass_is_explained() -> None:
    class Shop(Machine):
        items: list[str] = field(default_factory=list)

    with pytest.raises(MachineRefused, match=r"Shop.items has field\(...\) as its default"):
        Applier(Shop)
