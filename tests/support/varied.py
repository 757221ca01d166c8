"""A user's state machine with many kinds of annotations, for the tests of the JSON form."""

import datetime as dt
import enum
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec

from raftlog import Context, Event, Machine, MachineError, command, query


class Size(enum.Enum):
    SMALL = "small"
    LARGE = "large"


class Point(NamedTuple):
    x: int
    y: float = 0.0


class Card(msgspec.Struct, tag="card", array_like=True, frozen=True):
    number: str


class Cash(msgspec.Struct, tag="cash", array_like=True, frozen=True):
    amount: Decimal


class Notes(TypedDict):
    text: str
    due: NotRequired[dt.date]


@dataclass
class Line:
    item: Annotated[str, msgspec.Meta(min_length=1)]
    count: Annotated[int, msgspec.Meta(ge=1, le=99)] = 1
    size: Size = Size.SMALL
    tags: list[str] = field(default_factory=list)


class Order(msgspec.Struct, array_like=True):
    """What a customer buys."""

    lines: list[Line]
    payment: Card | Cash
    receipt: bytes = b""
    notes: Notes | None = None


class Mixed(msgspec.Struct):
    id: UUID
    at: dt.datetime
    span: dt.timedelta
    mode: Literal["a", "b"]
    cell: int | float | str | None
    pair: tuple[bool, bytes]
    by_number: dict[int, float]
    by_point: dict[Point, bytes]


class SoldOut(MachineError):
    """The item is not in stock."""

    item: str
    near: Point


class Placed(Event):
    number: int
    order: Order


class Store(Machine, emits=[Placed]):
    """Takes orders."""

    total: int = 0
    orders: list[Order]

    def __init__(self) -> None:
        self.orders = []

    @command(errors=[SoldOut])
    def place(self, context: Context, order: Order, rush: bool = False) -> int:
        """Place an order, and return its number."""
        if any(line.item == "unicorn" for line in order.lines):
            raise SoldOut("unicorn", Point(1, 2.5))
        self.orders.append(order)
        context.emit(Placed(len(self.orders), order), key=f"order/{len(self.orders)}")
        return len(self.orders)

    @command
    def add(self, amount: int) -> int:
        self.total = (self.total + amount) % 2**63
        return self.total

    @command
    def weigh(self, weights: dict[str, int]) -> list[str]:
        return list(weights)

    @query
    def order(self, number: int) -> Order | None:
        return self.orders[number - 1] if 1 <= number <= len(self.orders) else None

    @query
    def echo(self, value: Mixed) -> Mixed:
        return value
