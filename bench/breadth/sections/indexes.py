"""A declared and a handwritten index in one process, beside sqlite3. `bench.large_table` times adding an index.

The calls include decoding their arguments and encoding their results, but no log and no network.
"""

import pathlib
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import count
from random import Random
from typing import Any, Final, cast

import raftlog
from bench.breadth.loads import in_sequence
from bench.breadth.meter import Load, Meter
from raftlog import Context, KeepsFiles, Machine, Table, command, encode_call, query
from raftlog.machine import state_kinds

_FOUND: Final = 10
"""The orders of each customer."""
_FILL_ROWS: Final = 20_000
_NOTE: Final = "n" * 80
_WRITES: Final = {"insert": "insert a row", "move": "change the indexed field", "pay": "change another field"}

type Calls = Sequence[tuple[Any, ...]]


@dataclass
class Order:
    customer: str
    note: str
    amount: int = 0


class Orders(Machine):
    orders: Table[int, Order]

    @command
    def insert(self, id: int, customer: str) -> None:
        self.orders[id] = Order(customer, _NOTE)

    @command
    def move(self, id: int, customer: str) -> None:
        self.orders[id].customer = customer

    @command
    def pay(self, id: int, customer: str) -> None:
        self.orders[id].amount += 1

    @command
    def fill(self, rows: list[tuple[int, str]]) -> None:
        for row in rows:
            self.insert(*row)


def _declared_class() -> type[Orders]:
    class Declared(Orders):
        by_customer = raftlog.Index[str, int, Order]("orders", "customer")

        @query
        def find(self, customer: str) -> list[tuple[int, Order]]:
            return list(self.by_customer.find(customer))

    return Declared


class Handwritten(Orders):
    by_customer: Table[tuple[str, int], None]

    @command
    def insert(self, id: int, customer: str) -> None:
        self.orders[id] = Order(customer, _NOTE)
        self.by_customer[customer, id] = None

    @command
    def move(self, id: int, customer: str) -> None:
        order = self.orders[id]
        del self.by_customer[order.customer, id]
        order.customer = customer
        self.by_customer[customer, id] = None

    @query
    def find(self, customer: str) -> list[tuple[int, Order]]:
        return [(id, self.orders[id]) for (_, id), _ in self.by_customer.range(prefix=(customer,))]


class InTables:
    """An instance with its rows in files, which gets encoded calls as on a node."""

    def __init__(self, kind: type[Orders], folder: pathlib.Path) -> None:
        self._kind = kind
        self._machine: Any = kind()
        if hasattr(state_kinds, "manage"):
            state_kinds.manage(self._machine)
        cast(KeepsFiles, self._machine).use_scratch_folder(folder)

    def fill(self, rows: Calls) -> None:
        self._machine.apply(encode_call(self._kind.fill, list(rows)), Context())

    def load(self, method: str, calls: Calls, size: int) -> Load:
        """Return a load that makes the next `size` calls."""
        bodies, context = iter([encode_call(getattr(self._kind, method), *call) for call in calls]), Context()
        if method == "find":
            return in_sequence(lambda _: self._machine.query(next(bodies)), size)
        return in_sequence(lambda _: self._machine.apply(next(bodies), context), size)

    def ids_of(self, customer: str) -> list[int]:
        return [id for id, _ in self._machine.find(customer)]

    def close(self) -> None:
        state_kinds.discard_machine(self._machine)


class InSqlite:
    """A database file with a transaction for each call. Like a table, it does not sync."""

    _STATEMENTS: Final = {
        "insert": f"insert into orders values (?1, ?2, '{_NOTE}', 0)",
        "move": "update orders set customer = ?2 where id = ?1",
        "pay": "update orders set amount = amount + 1 where id = ?1 and ?2 is not null",
        "find": "select * from orders where customer = ?1 order by id",
    }

    def __init__(self, path: pathlib.Path) -> None:
        self._db = sqlite3.connect(path, autocommit=True)
        self._db.executescript(
            "pragma journal_mode = wal; pragma synchronous = off; "
            "create table orders (id integer primary key, customer text, note text, amount integer); "
            "create index by_customer on orders (customer)"
        )

    def fill(self, rows: Calls) -> None:
        self._db.execute("begin")
        self._db.executemany(self._STATEMENTS["insert"], rows)
        self._db.execute("commit")

    def load(self, method: str, calls: Calls, size: int) -> Load:
        statement, unused = self._STATEMENTS[method], iter(calls)
        return in_sequence(lambda _: self._db.execute(statement, next(unused)).fetchall(), size)

    def ids_of(self, customer: str) -> list[int]:
        return [id for id, *_ in self._db.execute(self._STATEMENTS["find"], (customer,))]

    def close(self) -> None:
        self._db.close()


class Shops:
    """The same orders in each kind of store. A customer's orders are spread over the whole table."""

    def __init__(self, meter: Meter, name: str, rows: int) -> None:
        (folder := meter.home / name).mkdir()
        self._meter, self._rows = meter, rows
        self._new_ids, self._random = count(rows), Random(1)
        self._stores: dict[str, InTables | InSqlite] = {
            "sqlite3": InSqlite(folder / "orders.db"),
            "handwritten": InTables(Handwritten, folder / "handwritten"),
        }
        if hasattr(raftlog, "Index"):
            self._stores["declared"] = InTables(_declared_class(), folder / "declared")
        for first in range(0, rows, _FILL_ROWS):
            batch = [(id, self._customer(id)) for id in range(first, min(first + _FILL_ROWS, rows))]
            for store in self._stores.values():
                store.fill(batch)

    async def compare(self, title: str, method: str) -> None:
        """Time the same random calls on each store, and check that the stores still agree."""
        size = self._meter.scaled(1000)
        calls = [self._arguments(method) for _ in range(size * self._meter.size.rounds)]
        await self._meter.compare(
            title, {name: store.load(method, calls, size) for name, store in self._stores.items()}
        )
        found = {tuple(store.ids_of(calls[0][-1])) for store in self._stores.values()}
        assert len(found) == 1, f"the stores have different orders of {calls[0][-1]}"

    def close(self) -> None:
        for store in self._stores.values():
            store.close()

    def _arguments(self, method: str) -> tuple[Any, ...]:
        customer = self._customer(self._random.randrange(self._rows))
        if method == "find":
            return (customer,)
        return next(self._new_ids) if method == "insert" else self._random.randrange(self._rows), customer

    def _customer(self, number: int) -> str:
        return f"customer-{number % (self._rows // _FOUND):08}"


async def measure(meter: Meter) -> None:
    rows = meter.scaled(100_000, 1000)
    with closing(Shops(meter, "small", rows // 100)) as shops:
        await shops.compare("look up ten rows in a hundredth of the table", "find")
    with closing(Shops(meter, "large", rows)) as shops:
        await shops.compare("look up ten rows", "find")  # first, while each customer has ten orders
        for method, title in _WRITES.items():
            await shops.compare(title, method)
