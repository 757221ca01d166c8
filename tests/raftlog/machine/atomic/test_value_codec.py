"""A stored value comes back as it was, or its command fails."""

import datetime as dt
import ipaddress
from collections import OrderedDict
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import PurePosixPath
from random import Random
from typing import Any, Generic, TypeVar
from zoneinfo import ZoneInfo

import pydantic
import pytest

from raftlog import Context, Kind, Machine, Table, command, encode_call
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL
from raftlog.machine.atomic.value_codec import ValueCodec
from tests.raftlog.machine.values.support import JSON, LEAVES, MOMENT, Types, exact
from tests.support.logs import snapshot

T = TypeVar("T")
PARIS = ZoneInfo("Europe/Paris")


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


class Admin(User):
    pass


class Gift(Price):
    pass


class Login(pydantic.BaseModel, Generic[T], extra="allow"):
    secret: T
    _attempts: int = 0


@pydantic.dataclasses.dataclass
class Fee:
    amount: int = 0


@dataclass
class Post:
    tags: list[str] | None


def reordered():
    recent = OrderedDict(a=1, b=2)
    recent.move_to_end("a")
    return recent


def with_typo(kind=Price):
    price = kind()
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
        (Price, Gift(), "Gift would come back as Price"),
        (list[User], [Admin(name="a")], "Admin would come back as User"),
        (Post, Post({"a"}), "order of a set"),
        (dict[str, tuple[int, ...]], {"a": frozenset((1, 2))}, "order of a set"),
        (dict[str, int], reordered(), "lose its order"),
        (Fee, with_typo(Fee), "no field 'amonut'"),
        (Scaled, Scaled(1), "__post_init__"),
        (dict[str, list[Price | None]], {"a": [None, with_typo()]}, "no field 'amonut'"),
    ],
    ids=str,
)
def test_a_value_that_would_change_is_rejected(hint, value, reason):
    with pytest.raises(TypeError, match=reason):
        ValueCodec("rows", hint).to_store(value)


def check_in_a_class(hint, value):
    """Store a value as a row and as an attribute, read both in a command, and restore them."""

    class Box(Machine, atomic=True):
        attribute: hint = None

    class Shelf(Box):
        rows: Table[int, hint]

        @command
        def put(self) -> None:
            self.rows[0] = self.attribute = value

        @command
        def read(self) -> None:
            assert exact([self.rows[0], self.attribute]) == exact([value, value])
            assert self.rows[0] == self.attribute == value

    box, shelf = Box(), Shelf()
    box.attribute = value
    assert shelf.apply(encode_call(Shelf.put), Context()).kind is Kind.OK
    saved = snapshot(shelf)
    shelf.read()
    assert snapshot(shelf) == saved
    for machine in (box, shelf):
        restored = type(machine)()
        restored.restore(snapshot(machine), 1)
        assert exact(restored.attribute) == exact(value)
        assert snapshot(restored) == snapshot(machine)
    restored.read()


@pytest.mark.parametrize(
    "hint, values",
    [
        *LEAVES,
        (Any, JSON),
        (None, [None]),
        (bytearray, [bytearray(b"a")]),
        (dt.time, [dt.time(1, 2, 3, 4), dt.time(1, tzinfo=dt.UTC), dt.time(1, tzinfo=PARIS)]),
        (dt.datetime | dt.date, [MOMENT.date(), dt.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=PARIS)]),
        (ipaddress.IPv4Interface, [ipaddress.IPv4Interface("192.0.2.1/24")]),
        (Login[pydantic.SecretStr], [Login[pydantic.SecretStr](secret="a", extra=[1])]),
        (tuple[Price, Gift], [(Price(1.5), Gift(2.5))]),
        (User | Admin, [User(name="a"), Admin(name="b")]),
        (list[int] | set[int], [[2, 1], {1, 2}]),
    ],
)
def test_each_type_survives_as_a_row_and_as_an_attribute(hint, values):
    for value in values:
        check_in_a_class(hint, value)


@pytest.mark.parametrize("seed", range(60))
def test_a_generated_type_survives_as_a_row_and_as_an_attribute(seed):
    hint, make = Types(seed).any(3)
    check_in_a_class(hint, make(Random(seed)))


def test_a_hook_may_not_overwrite_a_field_that_equality_ignores():
    @dataclass
    class Ticket:
        state: str = field(init=False, compare=False)

        def __post_init__(self):
            self.state = "new"

    (ticket := Ticket()).state = "paid"
    with pytest.raises(TypeError, match="__post_init__"):
        ValueCodec("rows", Ticket).to_store(ticket)


class Seasonal(dt.tzinfo):
    """Stands for the zones of dateutil and pytz, whose offset depends on the date."""

    def utcoffset(self, moment):
        return None if moment is None else dt.timedelta(hours=1 + (3 < moment.month < 11))


@dataclass
class Meeting:
    at: dt.datetime


class Agenda(pydantic.BaseModel):
    _at: dt.datetime | None = None

    @classmethod
    def of(cls, at):
        (agenda := cls())._at = at
        return agenda


@pytest.mark.parametrize(
    "hint, make",
    [
        (dt.datetime, lambda at: at),
        (Meeting | None, Meeting),
        (dict[dt.datetime, int], lambda at: {at: 1}),
        (list[str] | list[dt.datetime], lambda at: [at]),
        (Agenda, Agenda.of),
    ],
)
def test_a_zone_without_a_name_is_rejected_except_in_old_logs(hint, make):
    zones = [Seasonal(), Seasonal(), None, dt.UTC, PARIS, dt.timezone(dt.timedelta(hours=2))]

    class Calendar(Machine):
        rows: Table[int, hint]

        @command
        def add(self, key: int) -> None:
            self.rows[key] = make(dt.datetime(2030, 1, 31, tzinfo=zones[key]))

    def add(key, level):
        assert machine.apply(encode_call(Calendar.add, key), Context(level=level)).kind is Kind.OK

    machine = Calendar()
    add(0, COMMANDS_ARE_ATOMIC - 1)
    with pytest.raises(TypeError, match=r"Calendar\.rows.*use zoneinfo\.ZoneInfo.*the key is 1"):
        add(1, LEVEL)
    for key in range(2, len(zones)):
        add(key, LEVEL)
    assert list(machine.rows) == [0, 2, 3, 4, 5]
