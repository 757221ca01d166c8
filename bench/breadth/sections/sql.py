"""The DB-API of replicated SQLite: many rows beside local sqlite3, and single statements beside calls of `kv`."""

import sqlite3
from contextlib import closing
from functools import partial
from typing import Any, Final

from bench.breadth.loads import in_sequence
from bench.breadth.local_cluster import PATIENCE, running_cluster
from bench.breadth.meter import Meter, perform
from raftlog import BlockingClient
from statemachines.kv import KeyValue
from statemachines.sql import dbapi

_INSERT: Final = "insert into items values (null, ?, ?, ?)"


async def measure(meter: Meter) -> None:
    rows = [(f"item {number}", number / 7, "x" * 60) for number in range(meter.scaled(10_000, 100))]

    def insert_many(db: Any, _: int) -> None:
        db.executemany(_INSERT, rows)
        db.commit()

    def insert_each(db: Any, count: int, _: int) -> None:
        for row in rows[:count]:
            db.execute(_INSERT, row)
        db.commit()

    def select_many(db: Any, _: int) -> None:
        db.execute(f"select * from items limit {len(rows)}").fetchall()

    def select_one(db: Any, number: int) -> None:
        db.execute("select * from items where id = ?", (number + 1,)).fetchall()

    async with running_cluster(meter, "data", "sql", "kv") as cluster:
        with (
            closing(sqlite3.connect(meter.home / "local.db")) as local,
            closing(dbapi.connect(str(cluster.directory), timeout=PATIENCE.total_seconds())) as replicated,
            BlockingClient(cluster.directory) as client,
        ):
            local.execute("pragma journal_mode = wal")
            databases: dict[str, Any] = {"sqlite3": local, "DB-API": replicated}
            for db in databases.values():
                db.execute("create table items (id integer primary key, name text, price real, note text)")
                db.commit()
            for title, call, count in ("executemany", insert_many, 1), ("select of many", select_many, 2):
                loads = {
                    name: in_sequence(partial(call, db), count, each=len(rows))
                    for name, db in databases.items()
                }
                await meter.compare(f"{title}, per row", loads, local=["sqlite3"])

            put = in_sequence(lambda at: client.call(KeyValue.put, f"k{at:08}", b"x" * 100), meter.scaled(60))
            get = in_sequence(lambda at: client.call(KeyValue.get, f"k{at:08}"), meter.scaled(150))
            await perform(in_sequence(lambda at: client.call(KeyValue.put, "first", b""), 1))
            await perform(get)
            commit = in_sequence(partial(insert_each, replicated, 1), meter.scaled(60))
            await meter.compare("write", {"put of kv": put, "insert and commit": commit})
            loads = {
                "get of kv": get,
                "select by key": in_sequence(partial(select_one, replicated), meter.scaled(150)),
                "one of 100 inserts before a commit": in_sequence(
                    partial(insert_each, replicated, 100), 1, each=100
                ),
            }
            await meter.compare("round trip", loads)
