"""The state machines of the fuzzed cluster, including a user's class whose own code raises at every opportunity."""

import sys
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from typing import Annotated, Literal, NamedTuple, TypedDict
from uuid import UUID

import msgspec

from raftlog import Context, Event, Machine, MachineError, command, query
from statemachines.kv import KeyValue
from statemachines.lock import Locks
from statemachines.sql import Sql
from statemachines.topics import Topics


class Color(Enum):
    RED = "a"
    GREEN = "b"

    @classmethod
    def _missing_(cls, value):
        raise LookupError(value)


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


class Days(Flag):
    WEEKDAYS = 1
    WEEKEND = 2


@dataclass(frozen=True)
class Order:
    user: str
    count: int
    price: Decimal = Decimal(1)

    def __post_init__(self):
        assert self.count >= 0
        assert self.price >= 0  # raises InvalidOperation for NaN


@dataclass
class Parcel:
    zone: str
    orders: list[Order] = field(default_factory=list)

    def __post_init__(self):
        {"a": 1, "b": 2, "c": 3}[self.zone]


class Card(msgspec.Struct, tag=True):
    number: Annotated[int, msgspec.Meta(ge=0)]

    def __post_init__(self):
        if 1 / self.number < 1e-9:
            sys.exit("no card has so many digits")


class Cash(msgspec.Struct, tag=True):
    coins: dict[Size, list[int | str | None]]


class Point(NamedTuple):
    x: float
    y: float = 0.0


class Note(TypedDict):
    text: str
    day: date


class Rejected(MachineError):
    order: Order


class Ordered(Event):
    user: str
    at: datetime | None

    @property
    def key(self) -> str:
        return self.user


class Shop(Machine, emits=[Ordered]):
    """Has arguments whose decoding runs the user's code."""

    part_roles = f"{__name__}:shop_roles"
    total: int = 0

    @command(shard_by="order.user", errors=[Rejected])
    def buy(self, context: Context, order: Order, at: datetime | None = None) -> Order:
        if order.count == 2:
            raise Rejected(order)
        self.total += 1
        context.emit(Ordered(order.user, at))
        return order

    @command(shard_by=lambda call: [call.parcel.orders[0].user])
    def ship(self, parcel: Parcel, payment: Card | Cash | list[Card | None] | None = None) -> Parcel:
        return parcel

    @command(shard_by="color")
    def paint(self, color: Color, size: Size = Size.SMALL, days: Days = Days.WEEKEND) -> tuple[Color, Days]:
        return color, days

    @command
    def remind(self, context: Context, name: str, after: timedelta, order: Order) -> None:
        context.schedule(after, Shop.buy, order, name=name)

    @query(shard_by="id")
    def echo(
        self,
        id: UUID,
        at: datetime,
        opens: time,
        price: Decimal,
        point: Point,
        note: Note,
        mode: Literal["a", 1],
    ) -> tuple[datetime, time, Decimal, Point, Note]:
        return at, opens, price, point, note

    @query(merge=lambda call, totals: sum(totals) // call.order.count)
    def share(self, order: Order, weights: dict[tuple[int, int], float] | None = None) -> int:
        return self.total


class CheckedShop(Shop):
    """Validates calls with an override that raises for many of them."""

    def check(self, body: bytes, *, query: bool = False) -> str | None:
        if body[-1] % 8 == 3:
            raise RuntimeError("this check has a bug")
        return super().check(body, query=query)


def shop_roles(method, arguments):
    return [("write", arguments["order"].user)]


ON_ALL_NODES = {"sql": Sql, "topics": Topics, "locks": Locks, "shop": Shop, "checked": CheckedShop}
SHARDED = {"carts": KeyValue, "shops": Shop}
CLASSES = {"kv": KeyValue, **ON_ALL_NODES, **SHARDED}
