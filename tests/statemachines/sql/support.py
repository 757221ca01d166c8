"""Statements, clients and a leader for the tests of SQL."""

import asyncio
import sqlite3
import sys
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from jepsen_like.sim.node.blocking import run_blocking, wait_for
from raftlog import CallError, Level, MachineError, encode_call
from raftlog.extend import AnswerLater, LeaderView, QueuedCommands
from statemachines.sql import Sql, Statement, dbapi
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.support.cluster import client_of, follower_of, leader_of

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
NUMBERS = "with recursive n (i) as (select 1 union all select i + 1 from n limit {})"
SORT = f"{NUMBERS.format(2000)} select i, zeroblob(1000000 + i) from n order by -i"


def outcome(connection: Any, sql: str) -> Any:
    cursor = connection.cursor()
    try:
        cursor.execute(sql)
        done = cursor.fetchall(), [name for name, *_ in cursor.description or ()], cursor.rowcount
        done += (cursor.lastrowid if cursor.rowcount > 0 and sql.startswith("insert") else None,)
    except sqlite3.Error as error:
        done = type(error).__name__ if type(error) is not dbapi.Conflict else "OperationalError", str(error)
    return done, connection.in_transaction


class ShellClient(LocalClient):
    admit_error: CallError | None = None

    def at(self, level: Level) -> "ShellClient":
        return self

    def call(self, method: Any, *args: Any) -> Any:
        if method is Sql.admit and self.admit_error is not None:
            raise self.admit_error
        return super().call(method, *args)


SCHEMA = """
    create table owner (id integer primary key); insert into owner values (1);
    create table item (
        id integer primary key, name unique, owner default 1 references owner deferrable initially deferred
    )
"""


class Leader(LocalClient):
    """Queues commands, and returns at once. A query that has to wait calls `on_wait`, and is then repeated."""

    def __init__(self, folder):
        super().__init__(folder, replicas=1)
        self.view = LeaderView()
        self.machine.attach_leader_view(self.view)
        super().call(Sql.load, SCHEMA)
        self.log, self.errors, self.waits = [], [], 0
        self.on_wait = self.apply
        self.applies_at_once = False

    def call(self, method, *args):
        if not method.call.is_query and not self.applies_at_once:
            self.view.queued.append(queued := QueuedCommands([encode_call(method, *args)]))
            self.log.append((queued, method, args))
            return self.view.on_change()
        try:
            return super().call(method, *args)
        except AnswerLater:
            self.waits += 1
            self.on_wait()
            return super().call(method, *args)

    def apply(self, count=None):
        for _, method, args in self.log[:count]:
            try:
                super().call(method, *args)
            except MachineError as error:
                self.errors.append(type(error).__name__)
        self.lose(count)

    def lose(self, count=None):
        for queued, *_ in self.log[:count]:
            queued.is_answered = True
        del self.log[:count]
        self.view.on_change()

    def insert(self, name, owner=1):
        with connect(self) as connection:
            return connection.execute("insert into item values (null, ?, ?)", (name, owner)).lastrowid

    def names(self):
        return "".join(name for (name,) in connect(self).execute("select name from item order by id"))


INSERT = "insert into t (who) values (?)"
PLACES = pytest.mark.parametrize("place", [leader_of, follower_of])


@pytest.fixture(autouse=True)
def virtual_clock(monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: asyncio.get_running_loop().time(), time_ns=lambda: 0)
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.time", clock)
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.randbits", Random(1).getrandbits)


class Blocking:
    def __init__(self, calls):
        self.calls = calls

    def options(self, **options):
        return Blocking(self.calls.options(**options))

    def call(self, *arguments):
        return wait_for(self.calls.call(*arguments))


def driver(client, **options):
    """Return an async function that runs a statement on a new connection."""
    connection = dbapi.connect(Blocking(client), **options)
    return lambda sql, *values: run_blocking(lambda: connection.execute(sql, values).fetchall())


@asynccontextmanager
async def client_at(world, place, name, **options):
    async with client_of(world, name, [place(world)], follow=False, deadline=20, **options) as client:
        await client.call(
            Sql.execute, [Statement("create table if not exists t (id integer primary key, who)")]
        )
        yield client
