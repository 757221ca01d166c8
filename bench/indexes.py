"""`python -m bench.indexes`: a declared `Index`, beside a handwritten index and beside `sqlite3`."""

import pathlib
import random
import sqlite3
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from statistics import median
from typing import Any, Final, cast

import click
import uvloop

from bench.command import (
    ProgressBar,
    command,
    directory_option,
    json_option,
    print_result,
    scratch_directory,
    table,
)
from bench.deployments import HERE
from bench.large_table import Cluster
from raftlog import Context, Index, KeepsFiles, Machine, Table, encode_call, query
from raftlog import command as raft_command
from raftlog.machine.state_kinds import discard_machine, manage

_FOUND: Final = 10
"""The orders of each customer."""
_FILL_ROWS: Final = 20_000
_NOTE: Final = "n" * 80
_WRITES: Final = ("insert", "move", "pay")
_TITLES: Final = {
    "insert": "an insertion",
    "move": "a change of the indexed field",
    "pay": "a change of another field",
}

type Calls = Sequence[tuple[Any, ...]]
type Figures = dict[str, dict[str, float]]
"""The values of each figure, by column."""


@dataclass
class Order:
    customer: str
    note: str
    amount: int = 0


class Orders(Machine):
    orders: Table[int, Order]

    @raft_command
    def insert(self, id: int, customer: str) -> None:
        self.orders[id] = Order(customer, _NOTE)

    @raft_command
    def move(self, id: int, customer: str) -> None:
        self.orders[id].customer = customer

    @raft_command
    def pay(self, id: int, customer: str) -> None:
        self.orders[id].amount += 1

    @raft_command
    def fill(self, rows: list[tuple[int, str]]) -> None:
        for row in rows:
            self.insert(*row)


class Declared(Orders):
    by_customer = Index[str, int, Order]("orders", "customer")

    @query
    def find(self, customer: str) -> list[tuple[int, Order]]:
        return list(self.by_customer.find(customer))


class Handwritten(Orders):
    by_customer: Table[tuple[str, int], None]

    @raft_command
    def insert(self, id: int, customer: str) -> None:
        self.orders[id] = Order(customer, _NOTE)
        self.by_customer[customer, id] = None

    @raft_command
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
        manage(self._machine)
        cast(KeepsFiles, self._machine).use_scratch_folder(folder)

    def fill(self, rows: Calls) -> None:
        self._machine.apply(encode_call(self._kind.fill, list(rows)), Context())

    def prepare(self, method: str, calls: Calls) -> Callable[[], object]:
        bodies, context = [encode_call(getattr(self._kind, method), *call) for call in calls], Context()
        if method == "find":
            return lambda: [self._machine.query(body) for body in bodies]
        return lambda: [self._machine.apply(body, context) for body in bodies]

    def ids_of(self, customer: str) -> list[int]:
        return [id for id, _ in self._machine.find(customer)]

    def close(self) -> None:
        discard_machine(self._machine)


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

    def prepare(self, method: str, calls: Calls) -> Callable[[], object]:
        statement = self._STATEMENTS[method]
        return lambda: [self._db.execute(statement, call).fetchall() for call in calls]

    def ids_of(self, customer: str) -> list[int]:
        return [id for id, *_ in self._db.execute(self._STATEMENTS["find"], (customer,))]

    def close(self) -> None:
        self._db.close()


class Shops:
    """The same orders in three stores. A customer's orders are spread over the whole table."""

    def __init__(self, folder: pathlib.Path, entries: int) -> None:
        folder.mkdir()
        self.entries = self._next_id = entries
        self._random = random.Random(1)
        self._stores: dict[str, InTables | InSqlite] = {
            "declared": InTables(Declared, folder / "declared"),
            "handwritten": InTables(Handwritten, folder / "handwritten"),
            "sqlite3": InSqlite(folder / "orders.db"),
        }
        for first in range(0, entries, _FILL_ROWS):
            rows = [(id, self._customer(id)) for id in range(first, min(first + _FILL_ROWS, entries))]
            for store in self._stores.values():
                store.fill(rows)

    def time_calls(self, method: str, count: int) -> dict[str, float]:
        """Return each store's microseconds of processor time for one of the same random calls."""
        numbers, calls = self._random.choices(range(self.entries), k=count), list[tuple[Any, ...]]()
        for number in numbers:
            id = self._next_id if method == "insert" else self._random.randrange(self.entries)
            self._next_id += method == "insert"
            calls.append((self._customer(number),) if method == "find" else (id, self._customer(number)))
        times = {}
        for name, store in self._stores.items():
            work, began = store.prepare(method, calls), time.process_time()
            work()
            times[name] = (time.process_time() - began) / count * 1e6
        if len({tuple(store.ids_of(calls[0][-1])) for store in self._stores.values()}) > 1:
            raise click.ClickException(f"the stores have different orders of {calls[0][-1]}")
        return times

    def close(self) -> None:
        for store in self._stores.values():
            store.close()

    def _customer(self, number: int) -> str:
        return f"customer-{number % (self.entries // _FOUND):08}"


def measure_calls(small: Shops, large: Shops, calls: int, rounds: int, bar: ProgressBar) -> Figures:
    """Return the medians of the rounds. Lookups come first, while each customer still has ten orders."""
    samples: dict[str, list[dict[str, float]]] = {}
    for _ in range(rounds):
        bar.advance("lookups")
        few, many = (shops.time_calls("find", calls) for shops in (small, large))
        samples.setdefault(f"a lookup of ten among {small.entries:,} rows, µs", []).append(few)
        samples.setdefault(f"a lookup of ten among {large.entries:,} rows, µs", []).append(many)
        samples.setdefault("the ratio of those lookups", []).append(
            {name: many[name] / few[name] for name in few}
        )
    for _ in range(rounds):
        bar.advance("writes")
        for method in _WRITES:
            times = large.time_calls(method, calls)
            ratio = {"declared / handwritten": times["declared"] / times["handwritten"]}
            samples.setdefault(f"{_TITLES[method]}, µs", []).append(times | ratio)
    return {
        title: {name: median(each[name] for each in found) for name in found[0]}
        for title, found in samples.items()
    }


async def measure_pauses(cluster: Cluster, entries: int, rounds: int, bar: ProgressBar) -> dict[str, float]:
    """Return the medians of a writer's longest wait. Each field is added while the table has no index."""
    await cluster.fill(entries)
    waits: dict[str, list[float]] = {"adds a field": [], "adds an index": [], "removes that index": []}
    for number in range(rounds):
        bar.advance("deployments")
        cluster.fields += f"    added_{number}: int = 0\n"
        lines = "", '    by_owner = raftlog.Index[str, str, Row]("rows", "owner")', ""
        for found, cluster.indexes in zip(waits.values(), lines, strict=True):
            found.append((await cluster.restart(entries, changes_code=True)).seconds)
    return {name: median(found) for name, found in waits.items()}


@command()
@click.option("--entries", type=click.IntRange(100), default=1_000_000, show_default=True)
@click.option(
    "--small", type=click.IntRange(100), default=10_000, show_default=True, help="Rows of the small table."
)
@click.option(
    "--calls", type=click.IntRange(1), default=10_000, show_default=True, help="Calls for each figure."
)
@click.option("--rounds", type=click.IntRange(1), default=3, show_default=True)
@click.option("--only", type=click.Choice(["calls", "pauses"]), help="Measure only these.")
@directory_option
@json_option
def main(
    *,
    entries: int,
    small: int,
    calls: int,
    rounds: int,
    only: str | None,
    place: pathlib.Path | None,
    wants_json: bool,
) -> None:
    """Measure writes and lookups in one process, and deployments on three nodes under a writer.

    The calls include decoding their arguments and encoding their results, but no log and no network.
    """
    figures, pauses, shown = dict[str, dict[str, float]](), dict[str, float](), list[Any]()
    with ProgressBar() as bar:
        bar.begin("filling", 3 * rounds + 1)
        if only != "pauses":
            with (
                scratch_directory(place) as folder,
                closing(Shops(folder / "small", small)) as few,
                closing(Shops(folder / "large", entries)) as many,
            ):
                figures = measure_calls(few, many, calls, rounds, bar)
            columns = ["declared", "handwritten", "sqlite3", "declared / handwritten"]
            shown.append(table(f"{entries:,} rows, processor time", [""], columns))
            for title, values in figures.items():
                shown[-1].add_row(
                    title, *(f"{values[name]:,.2f}" if name in values else "" for name in columns)
                )
        if only != "calls":
            with scratch_directory(place) as folder, (cluster := Cluster(folder, HERE, "Table", 1)).nodes:
                pauses = uvloop.run(measure_pauses(cluster, entries, rounds, bar))
            shown.append(
                table("the longest wait of a write", ["a deployment"], ["seconds", "times the first"])
            )
            for name, seconds in pauses.items():
                shown[-1].add_row(name, f"{seconds:.3f}", f"{seconds / pauses['adds a field']:.2f}")
    print_result({"calls": figures, "pauses": pauses}, shown, wants_json=wants_json)


if __name__ == "__main__":
    main()
