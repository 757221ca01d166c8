"""Records whose fields the tests fill with values of other types."""

import copy
from collections import deque
from dataclasses import dataclass, field, replace
from datetime import timedelta
from random import Random
from typing import Any, NamedTuple

import attrs
import msgspec
from pydantic import BaseModel

from raftlog import Context, Machine, MachineError, command
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import verify_snapshot
from tests.support.logs import Log, Replica

GARBAGE: list[object] = []
"""Stands for reference cycles that one replica has not collected yet."""


class Declined(MachineError):
    pass


@dataclass
class Line:
    item: str
    count: int

    def __post_init__(self):
        if self.count == -1:
            raise Declined


class Order(BaseModel):
    cents: int = 1000
    tax: int = 0
    lines: list[Line] = []


@dataclass
class Row:
    cents: int = 1000
    tax: int = 0
    lines: list[Line] = field(default_factory=list)


class Record(msgspec.Struct):
    cents: int = 1000
    tax: int = 0


@attrs.define
class Item:
    cents: int = 1000
    tax: int = 0


@dataclass(frozen=True, order=True)
class Price:
    cents: int = 1000
    tax: int = 0


class Pair(NamedTuple):
    cents: int = 1000
    tax: int = 0
    line: Line | None = None


class Drawer(BaseModel):
    _pairs: list[Pair] = []


KINDS = {"orders": Order, "rows": Row, "records": Record, "items": Item, "prices": Price, "pairs": Pair}


def changed(value, **changes):
    match value:
        case Order():
            return value.model_copy(update=changes)
        case Record():
            return msgspec.structs.replace(value, **changes)
        case Item():
            return attrs.evolve(value, **changes)
        case Pair():
            return value._replace(**changes)
    return replace(value, **changes)


def assign(value, name, item):
    setattr(value, name, item)


class Shop(Machine):
    orders: dict[int, Order]
    rows: dict[int, Row]
    records: dict[int, Record]
    items: dict[int, Item]
    prices: dict[int, Price]
    pairs: dict[int, Pair]
    offers: set[Price]
    history: list[tuple[int, Pair]]
    drawer: Drawer
    total: int = 0

    def __init__(self):
        for name, kind in KINDS.items():
            setattr(self, name, {0: kind(), 1: kind()})
        self.offers, self.history, self.drawer = set(), deque(maxlen=5), Drawer()

    @command(errors=[Declined])
    def shuffle(self, kind: str, seed: int) -> str:
        random, stored = Random(seed), getattr(self, kind)
        value = stored[0]
        for _ in range(random.randrange(1, 9)):
            name = random.choice(["cents", "tax"])
            item = random.choice([getattr(value, name) + 0.25, round(getattr(value, name)) + 1])
            match random.randrange(6):
                case 0 | 1 if kind not in ("prices", "pairs"):
                    assign(value, name, item)
                case 0 | 1 | 2:
                    value = changed(value, **{name: item})
                case 3:
                    value = copy.copy(value)
                case _:
                    value = stored[random.randrange(2)] = copy.deepcopy(value)
            if GARBAGE:
                GARBAGE.append(value)
        if random.random() < 0.2:
            raise Declined
        return repr(value)

    @command(errors=[Declined])
    def run(self, name: str) -> Any:
        return globals()[name](self)

    @command
    def later(self, context: Context, name: str) -> None:
        context.call_after(timedelta(seconds=1), self.run, name)


class Node(Replica):
    def __init__(self, machine=Shop, level=LEVEL):
        self.log, self.faults = Log(), []
        self.applier = Applier(machine, on_fault=self.faults.append, versions=Versions(level))

    def run(self, script):
        return self.call(Shop.run, script.__name__).kind

    def snapshot(self):
        written = list(self.applier.write(self.applier.capture()))
        verify_snapshot(self.applier.rebuild, lambda: written, self.state)
        return b"".join(self.state.write(self.state.capture()))
