"""SQLAlchemy's engines with several writers, on a database in this process."""

import asyncio
import queue
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import create_engine, exc, text
from sqlalchemy.ext.asyncio import AsyncEngine, create_async_engine

from raftlog.extend import AnswerLater
from statemachines.sql.dbapi.shared_clients import CLIENTS
from tests.statemachines.sql.in_process_client import LocalClient, connect

PATIENCE = 60
"""Seconds after which a test that hangs fails."""


class WaitingClient(LocalClient):
    """Serves many threads. No holder of the write lock is ever evicted."""

    def __init__(self) -> None:
        super().__init__()
        self._mutex = threading.Lock()
        self.waits = queue.SimpleQueue[None]()

    def call(self, method: Any, *args: Any) -> Any:
        while True:
            woken = threading.Event()
            with self._mutex:
                try:
                    return super().call(method, *args)
                except AnswerLater as later:
                    later.wait(woken.set)
            self.waits.put(None)
            assert woken.wait(PATIENCE), "the write lock is never released"


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> WaitingClient:
    client = WaitingClient()
    connect(client).execute("create table t (n)")
    monkeypatch.setattr(CLIENTS, "acquire", lambda *_: (None, client))
    return client


async def insert(engine: AsyncEngine, n: int) -> None:
    async with engine.begin() as db:
        await db.execute(text("insert into t values (:n)"), {"n": n})


async def test_waiting_writers_leave_a_thread_for_the_holder(client: WaitingClient) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    engine = create_async_engine("raftlog:///anywhere")
    await asyncio.gather(*(insert(engine, n) for n in range(20)))
    await engine.dispose()
    assert connect(client).execute("select count(*) from t").fetchone() == (20,)


@pytest.mark.parametrize("level", ["SERIALIZABLE", "AUTOCOMMIT"])
async def test_a_cancelled_writer_leaves_the_queue(client: WaitingClient, level: str) -> None:
    engine, holder = create_async_engine("raftlog:///anywhere", isolation_level=level), connect(client)
    holder.execute("insert into t values (1)")
    task = asyncio.create_task(insert(engine, 2))
    await asyncio.to_thread(client.waits.get, timeout=PATIENCE)
    task.cancel()
    await asyncio.wait([task], timeout=PATIENCE / 2)
    assert task.cancelled(), "it ends while the lock is still held"
    holder.commit()
    await insert(engine, 3)
    await engine.dispose()
    assert holder.execute("select n from t").fetchall() == [(1,), (3,)]


@pytest.mark.parametrize(
    "url, arguments",
    [
        ("sqlite+raftlog:///anywhere?isolation_level=immediate", {}),
        ("raftlog:///anywhere", {"isolation_level": "immediate"}),
    ],
)
def test_immediate_survives_autocommit(client: WaitingClient, url: str, arguments: dict[str, str]) -> None:
    engine = create_engine(url, connect_args=arguments)
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as db:
        db.execute(text("select 1"))
    with engine.begin() as db:
        db.execute(text("select 1"))
        with pytest.raises(AnswerLater):
            client.machine.db.kept.write_lock.acquire(2)
    engine.dispose()


async def test_the_async_engine_streams_rows(client: WaitingClient) -> None:
    engine = create_async_engine("raftlog:///anywhere")
    await insert(engine, 1)
    await insert(engine, 2)
    async with engine.connect() as db:
        assert [n async for (n,) in await db.stream(text("select n from t order by n"))] == [1, 2]
    await engine.dispose()


def read_then_update(url: str) -> tuple[int, int, int]:
    """Let four threads read a row and then update it. Return the errors, and counters computed in SQL and Python."""
    engine, all_have_read = create_engine(url, connect_args={"timeout": PATIENCE}), threading.Barrier(4)
    with engine.begin() as db:
        db.execute(text("create table counters as select 0 as in_sql, 0 as in_python"))

    def fails(_: int) -> bool:
        try:
            with engine.begin() as db:
                seen = db.scalar(text("select in_python from counters"))
                all_have_read.wait(PATIENCE)
                db.execute(text("update counters set in_sql = in_sql + 1, in_python = :n"), {"n": seen + 1})
        except exc.OperationalError:
            return True
        return False

    with ThreadPoolExecutor(4) as threads:
        errors = sum(sum(threads.map(fails, range(4))) for _ in range(15))
    with engine.connect() as db:
        in_sql, in_python = db.execute(text("select * from counters")).one()
    engine.dispose()
    return errors, in_sql, in_python


def test_sqlite3_mode_has_the_results_of_sqlite(client: WaitingClient, tmp_path: Path) -> None:
    expected = read_then_update(f"sqlite:///{tmp_path}/plain.db")
    assert read_then_update("raftlog:///anywhere?transactions=sqlite3") == expected == (0, 60, 15)


@pytest.mark.parametrize("scheme", ["raftlog", "sqlite+raftlog"])
def test_the_default_mode_loses_no_update(client: WaitingClient, scheme: str) -> None:
    assert read_then_update(f"{scheme}:///anywhere") == (45, 15, 15)


async def test_the_async_engine_begins_at_the_first_write(client: WaitingClient) -> None:
    engine = create_async_engine("raftlog:///anywhere?transactions=sqlite3")
    async with engine.connect() as db:
        assert await db.scalar(text("select count(*) from t")) == 0
        await insert(engine, 1)
        assert (await db.execute(text("update t set n = 2"))).rowcount == 1
        await db.rollback()
        assert await db.scalar(text("select n from t")) == 1
    await engine.dispose()


def test_an_unknown_mode_is_rejected() -> None:
    with pytest.raises(exc.ArgumentError, match="'serializable' or 'sqlite3'"):
        create_engine("raftlog:///anywhere?transactions=lazy")


@pytest.mark.parametrize("option, kept", [("", 1), ("?foreign_keys=on", 0), ("?foreign_keys=off", 1)])
async def test_a_drop_obeys_the_url(client: WaitingClient, option: str, kept: int) -> None:
    connect(client).executescript("""
        create table poll (id integer primary key); create table vote (poll references poll on delete cascade);
        insert into poll values (1); insert into vote values (1)
    """)
    engine = create_async_engine(f"raftlog:///anywhere{option}")
    with nullcontext() if option else pytest.raises(exc.IntegrityError, match="foreign_keys = on"):
        async with engine.begin() as db:
            await db.execute(text("drop table poll"))
    await engine.dispose()
    assert connect(client).execute("select count(*) from vote").fetchone() == (kept,)
