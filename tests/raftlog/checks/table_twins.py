"""The same mistakes in a class with a dict, and in a class with a table."""

import os
from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, field

from raftlog import Context, Machine, MachineError, Table, command, query
from tests.support.hiding import unseen

SEEN: list[str] = []


class SoldOut(MachineError):
    pass


@dataclass
class Item:
    count: int = 0
    tags: list[str] = field(default_factory=list)

    def __post_init__(self):
        self.tags = list(self.tags)
        self._derive()

    def _derive(self):
        self.kind = "item"


class Plain(Machine):
    items: dict[str, Item]

    def __init__(self):
        self.items = {f"item-{n}": Item() for n in range(8)}

    @command
    def host(self, key: str) -> None:
        self.items[key].count = os.getpid()

    @command
    def hash_order(self, key: str) -> None:
        self.items[key].tags = list(set("abcdefghij"))

    @command
    def outside(self, key: str) -> None:
        globals()["SEEN"].append(key)  # hidden from `check_class`
        self.items[key].count = len(SEEN)

    @command
    def wrong_value(self, key: str) -> None:
        self.items[key].count = key
        self.items[key].tags.clear()

    @command
    def wrong_key(self, key: str) -> None:
        self.items[len(key)] = Item()

    @command
    def misspelt(self, key: str) -> None:
        self.items[key].cuont = 1

    @command
    def unannotated(self, key: str) -> None:
        unseen(self).last = key

    @command
    def shared(self, key: str) -> None:
        self.items["item-0"] = self.items[key]
        self.items[key].count += 1

    @command
    def wrong_result(self, key: str) -> str:
        self.items[key].count += 1
        return self.items[key].count

    @command
    def missing(self, key: str) -> None:
        self.items.pop(key * 2)

    @command
    def negative(self, key: str) -> None:
        self.items[key].count -= 1

    @command(errors=[SoldOut])
    def raises_late(self, key: str) -> None:
        self.items[key].count += 1
        raise SoldOut


class Tabled(Plain):
    items: Table[str, Item]


def none_negative(machines):
    return all(item.count >= 0 for machine in machines for item in machine.items.values())


class PlainLimit(Machine):
    limit: int = int(os.environ.get("TWINS_LIMIT", "5"))

    @command
    def read(self) -> int:
        return self.limit


class TabledLimit(PlainLimit):
    items: Table[str, int]
    limit: int = int(os.environ.get("TWINS_LIMIT", "6"))


class Shop(Machine):
    """Correct only because failed commands and queries are undone."""

    items: dict[str, Item]
    sales: defaultdict[str, int]
    last: Item | None = None

    def __init__(self):
        self.items = {f"item-{n}": Item(3) for n in range(20)}
        self.sales = defaultdict(int)

    @command(errors=[SoldOut])
    def sell(self, context: Context, key: str) -> int:
        self.last = deepcopy(item := self.items.setdefault(key, Item()))
        return self._sell(key, item)

    def _sell(self, key: str, item: Item) -> int:
        item.count -= 1
        self.sales[key] += 1
        if item.count < 0:
            raise SoldOut
        return item.count

    @query
    def count(self, key: str) -> int:
        return self.items.setdefault(key, Item()).count


class TabledShop(Shop):
    items: Table[str, Item]

    @command(errors=[SoldOut])
    def sell(self, context: Context, key: str) -> int:
        self.last = self.items.setdefault(key, Item())  # a row may be in an attribute too
        return self._sell(key, self.last)


def is_balanced(shops):
    """Also adds keys to `sales`, which must not reach the state."""
    return all(item.count + shop.sales[key] == 3 for shop in shops for key, item in shop.items.items())
