"""The client process of `bench.transactions`, whose threads repeat SQLAlchemy transactions.

For each line `LOAD FIRST_CALLER THREADS SECONDS` of its input, the process warms up and prints `ready`. After one more
line it runs the load, and prints `measured` and a `Counts` as JSON. The module imports nothing from `bench`, so that
it also runs with the driver of another checkout.
"""

import itertools
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import msgspec
from sqlalchemy import Engine, create_engine, exc, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from statemachines.sql import dbapi

_ROWS = 300
_WARM_SECONDS = 0.4
_READ = text("select n from bench where id = :id")
_WRITE = text("update bench set n = n + 1 where id = :id")
_INSERT = text("insert into bench_log (n) values (:n)")
_commits = itertools.count()


class Counts(msgspec.Struct):
    """The outcome of one load in one process."""

    latencies: list[float] = []
    """The seconds of each transaction that ended within the measured time."""
    conflicts: list[str] = []


class _Base(DeclarativeBase):
    pass


class _LogRow(_Base):
    __tablename__ = "bench_log"
    id: Mapped[int] = mapped_column(primary_key=True)
    n: Mapped[int]


def write(engine: Engine, caller: int) -> None:
    with engine.begin() as db:
        db.execute(_WRITE, {"id": caller})


def write_one_row(engine: Engine, caller: int) -> None:
    write(engine, 1)


def select_twenty(engine: Engine, caller: int) -> None:
    with engine.connect() as db:
        for id in range(caller, caller + 20):
            db.execute(_READ, {"id": id}).one()


def insert(engine: Engine, caller: int) -> None:
    with engine.begin() as db:
        db.execute(_INSERT, {"n": caller})


def add_object(engine: Engine, caller: int) -> None:
    with Session(engine) as session:
        session.add(_LogRow(n=caller))
        session.commit()


def read_and_write(engine: Engine, caller: int) -> None:
    with engine.begin() as db:
        for id in range(3 * caller, 3 * caller + 3):
            db.execute(_READ, {"id": id}).one()
        db.execute(_WRITE, {"id": 3 * caller})
        db.execute(_INSERT, {"n": caller})


def break_some_keys(engine: Engine, caller: int) -> None:
    """Insert a row whose deferred foreign key fails one commit in a hundred."""
    with suppress(exc.IntegrityError):
        insert(engine, caller if next(_commits) % 100 else 0)


def create_tables(engine: Engine, *, deferred_key: bool) -> None:
    """Replace the benchmark's tables."""
    serial = "serial" if engine.name == "postgresql" else "integer"
    key = "references bench deferrable initially deferred" if deferred_key else ""
    with engine.begin() as db:
        for name in ("bench_log", "bench"):
            db.execute(text(f"drop table if exists {name}"))
    with engine.begin() as db:
        db.execute(text("create table bench (id integer primary key, n integer)"))
        db.execute(text(f"create table bench_log (id {serial} primary key, n integer {key})"))
        db.execute(text("insert into bench values (:id, 0)"), [{"id": id} for id in range(1, _ROWS + 1)])


def repeat(work: Callable[[Engine, int], None], engine: Engine, callers: range, seconds: float) -> Counts:
    """Repeat a transaction in one thread per caller. Any error except a conflict ends the process."""
    counts, start = Counts(), threading.Barrier(len(callers))

    def call(caller: int) -> None:
        start.wait()
        until = time.monotonic() + seconds
        while (begun := time.monotonic()) < until:
            try:
                work(engine, caller)
            except exc.OperationalError as error:
                if not dbapi.is_conflict(error):
                    raise
                counts.conflicts.append(str(error.orig))
            else:
                if (ended := time.monotonic()) < until:
                    counts.latencies.append(ended - begun)

    with ThreadPoolExecutor(len(callers)) as threads:
        list(threads.map(call, callers))
    return counts


def main() -> None:
    """Run `python bench/transaction_load.py URL`."""
    engine = create_engine(sys.argv[1], pool_size=64)
    for line in sys.stdin:
        name, first, threads, seconds = line.split()
        work, callers = globals()[name], range(int(first), int(first) + int(threads))
        repeat(work, engine, callers, _WARM_SECONDS)
        print("ready", flush=True)
        sys.stdin.readline()
        counts = repeat(work, engine, callers, float(seconds))
        print("measured", msgspec.json.encode(counts).decode(), flush=True)


if __name__ == "__main__":
    main()
