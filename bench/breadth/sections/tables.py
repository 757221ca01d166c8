"""A table of a plain instance, beside sqlite3 with rows as JSON. Neither syncs."""

import pathlib
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from random import Random
from typing import Any, Final

import msgspec

from bench.breadth.loads import in_sequence
from bench.breadth.meter import Load, Meter
from bench.breadth.stores import DATACLASS, PYDANTIC, Store

_PARTS: Final = 5
_BATCH: Final = 5000
_PAGE: Final = 100


async def measure(meter: Meter) -> None:
    await measure_table(meter, Store(DATACLASS, meter.home), rows=200_000, calls=2000)
    await measure_table(meter, Store(PYDANTIC, meter.home), rows=50_000, calls=2000)


async def measure_table(
    meter: Meter, store: Store, *, rows: int, calls: int, in_reverse: bool = False
) -> None:
    """Fill a table with this many rows, and time each kind of access."""
    part, calls = meter.scaled(rows // _PARTS, _PAGE), meter.scaled(calls)
    rows = part * _PARTS
    picks = Random(1).choices(range(rows - _PAGE), k=calls)

    def fill(target: Any) -> Load:
        pairs = store.pairs(0, rows)

        def load() -> int:
            for first in range(0, part, _BATCH):
                target.load(pairs[first : min(first + _BATCH, part)])
            del pairs[:part]
            return part

        return load

    loads: dict[str, Callable[[Any], Load]] = {
        "put": lambda target: in_sequence(lambda at: target.put(store.key(picks[at]), store.row(at)), calls),
        "get": lambda target: in_sequence(lambda at: target.get(store.key(picks[at])), calls),
        "page of 100, per row": lambda target: in_sequence(
            lambda at: target.page(picks[at], _PAGE), max(calls // 40, 1), each=_PAGE
        ),
        "scan, per row": lambda target: in_sequence(lambda _: target.total(), 1, each=rows),
    }
    if in_reverse:
        loads["reverse scan, per row"] = lambda target: in_sequence(
            lambda _: target.total_in_reverse(), 1, each=rows
        )
    with closing(_SqliteRows(meter.home / f"{store.shape.name}.db", store)) as database:
        targets = {"sqlite3": database, "table": store.table()}
        title = f"{store.shape.name}, load, per row"
        await meter.compare(
            title, {name: fill(each) for name, each in targets.items()}, rounds=_PARTS, in_parts=True
        )
        for title, load in loads.items():
            await meter.compare(
                f"{store.shape.name}, {title}", {name: load(each) for name, each in targets.items()}
            )


class _SqliteRows:
    """The methods of a store on sqlite3. msgspec encodes dataclasses, and pydantic its models."""

    def __init__(self, path: pathlib.Path, store: Store) -> None:
        row, self._key = store.module.Row, store.key
        is_model = hasattr(row, "model_dump_json")
        self._encode = row.model_dump_json if is_model else msgspec.json.Encoder().encode
        self._decode = row.model_validate_json if is_model else msgspec.json.Decoder(row).decode
        self._db = sqlite3.connect(path, autocommit=True)
        self._db.executescript(
            "pragma journal_mode = wal; pragma synchronous = off; create table rows (key primary key, value)"
        )

    def load(self, rows: list[tuple[str, Any]]) -> None:
        self._db.execute("begin")
        self._db.executemany(
            "replace into rows values (?, ?)", [(key, self._encode(row)) for key, row in rows]
        )
        self._db.execute("commit")

    def put(self, key: str, row: Any) -> None:
        self._db.execute("replace into rows values (?, ?)", (key, self._encode(row)))

    def get(self, key: str) -> Any:
        return next(self._select("where key = ?", key))

    def page(self, start: int, count: int) -> list[Any]:
        return list(self._select("where key >= ? order by key limit ?", self._key(start), count))

    def total(self) -> int:
        return sum(row.count for row in self._select("order by key"))

    def total_in_reverse(self) -> int:
        return sum(row.count for row in self._select("order by key desc"))

    def close(self) -> None:
        self._db.close()

    def _select(self, clauses: str, *parameters: object) -> Iterator[Any]:
        return (
            self._decode(value)
            for (value,) in self._db.execute(f"select value from rows {clauses}", parameters)
        )
