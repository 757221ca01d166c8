"""Transactions on real nodes whose leader dies."""

import asyncio
import subprocess
import sys
import threading
from typing import Any

import pytest
from sqlalchemy import create_engine, text

from raftlog import BlockingClient, Client
from statemachines.sql import Sql, Statement, dbapi
from statemachines.sql.changes import Changes
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.support.polling import until
from tests.support.servers import member

pytestmark = pytest.mark.real
MACHINE = "statemachines.sql:Sql"


@pytest.mark.medium
@pytest.mark.raft_cluster(machine=MACHINE)
def test_the_leader_dies_between_two_statements(raft_cluster: Any) -> None:
    engine = create_engine(raft_cluster.url)
    with engine.begin() as db:
        db.execute(text("create table t (id integer primary key, n integer)"))
        db.execute(text("insert into t (n) values (1)"))
        raft_cluster.kill("leader")
        db.execute(text("insert into t (n) select n + 1 from t"))
    with engine.connect() as db:
        assert db.execute(text("select n from t")).all() == [(1,), (2,)]
    engine.dispose()


@pytest.mark.slow
@pytest.mark.raft_cluster(machine=["kv", Sql, "archive=sql"])
def test_each_of_several_databases_is_reached(raft_cluster: Any) -> None:
    usual, archive = (
        dbapi.connect(raft_cluster.addresses),
        create_engine(f"{raft_cluster.url}&machine=archive"),
    )
    with usual, raft_cluster.client() as client:
        usual.execute("create table t (name)")
        named = dbapi.connect(client, machine="archive")
        named.execute("create table t (name)")
        client.machine("archive").call(Sql.follow, "audit", ["t"])
        usual.execute("insert into t values ('usual')")
        leader = raft_cluster.leader("archive")
        assert raft_cluster.kill("leader:archive") == (leader,)
        with archive.begin() as db:
            db.execute(text("insert into t values ('archived')"))
        assert named.execute("select * from t").fetchall() == [("archived",)]
        changes = client.machine("archive").follow(lambda each: Changes(each, "t", name="audit"))
        assert next(changes).after == {"name": "archived"}
    assert usual.execute("select * from t").fetchall() == [("usual",)]
    with pytest.raises(dbapi.OperationalError, match="no state machine 'nope'"):
        dbapi.connect(raft_cluster.addresses, machine="nope").execute("select * from t")
    with pytest.raises(ValueError, match="only kv, sql, archive"):
        raft_cluster.leader("nope")
    usual.close()
    archive.dispose()
    raft_cluster.check()


FORGETFUL = """
import os, sys
from statemachines.sql import dbapi
connection = dbapi.connect(sys.argv[1])
connection.execute("create table t (n)")
if os.fork() == 0:
    sys.exit()
os.wait()
connection.execute("insert into t values (1)")
connection.commit()
"""


@pytest.mark.medium
@pytest.mark.raft_cluster(machine=MACHINE)
def test_a_program_ends_that_closes_nothing(raft_cluster: Any) -> None:
    subprocess.run(
        [sys.executable, "-c", FORGETFUL, ",".join(raft_cluster.addresses)], timeout=60, check=True
    )


@pytest.mark.slow
@pytest.mark.raft_cluster(machine=MACHINE)
def test_many_writers_take_turns(raft_cluster: Any) -> None:
    refused = []
    with dbapi.connect(raft_cluster.addresses) as connection:
        connection.execute("create table t (id integer primary key, n integer)")
        connection.execute("insert into t values (1, 0)")

    def add() -> None:
        own = dbapi.connect(raft_cluster.addresses)
        for _ in range(5):
            try:
                own.execute("update t set n = n + 1 where id = 1")
                own.execute("insert into t (n) select n from t where id = 1")
                own.commit()
            except dbapi.OperationalError as error:
                refused.append(error)
        own.close()

    threads = [threading.Thread(target=add) for _ in range(16)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert refused == []
    rows = connection.execute("select n from t order by id").fetchall()
    assert [n for (n,) in rows] == [80, *range(1, 81)]
    connection.close()


@pytest.mark.medium
@pytest.mark.raft_cluster(machine=MACHINE)
def test_a_subscriber_gets_each_change_once_when_the_leader_dies(raft_cluster: Any) -> None:
    rows = 10_000
    with BlockingClient(raft_cluster.addresses) as client:
        client.call(Sql.execute, [Statement("create table t (id integer primary key, n integer)")])
        client.call(Sql.execute_many, "insert into t values (?, 0)", [[at] for at in range(1, rows + 1)])
        changes = client.follow(lambda each: Changes(each, "t", name="mailer"))
        client.call(Sql.follow, "mailer", ["t"])
        client.call(Sql.execute, [Statement("update t set n = n + 1")])
        for at in range(1, rows + 1):
            if at == rows // 2:
                raft_cluster.kill("leader")
            change = next(changes)
            assert (change.position, change.before, change.after) == (
                at,
                {"id": at, "n": 0},
                {"id": at, "n": 1},
            )
        deleting = threading.Timer(0.5, client.call, [Sql.execute, [Statement("delete from t where id = 1")]])
        deleting.start()
        assert next(changes).before == {"id": 1, "n": 1}, "it waits for the next one"
        deleting.join()


@pytest.mark.medium
async def test_the_write_lock_skips_the_waiters_of_a_client_that_is_gone(tmp_path, monkeypatch):
    monkeypatch.setattr("statemachines.sql.transactions.write_lock.MAX_IDLE_SECONDS", 3600)

    def write(client, id):
        return client.outcome(Sql.step, Transaction(id, 0), 0, Step("create table t (n)"))

    async with member(tmp_path, Sql) as server, Client([server.advertised], deadline=3600) as client:
        await write(client, 1)
        lock = server.node.replica(0).applier.machine.db.kept.write_lock
        async with Client([server.advertised], deadline=3600) as gone:
            lost = asyncio.gather(write(gone, 2), write(gone, 3))
            await until(lambda: lock.waiter_count == 2)
            waiters = list(lock._waiters.values())
        await lost
        await until(lambda: not any(waiter.wake() for waiter in waiters))
        waiting = asyncio.create_task(write(client, 4))
        await until(lambda: lock.waiter_count == 3)
        await client.call(Sql.leave, 1)
        assert lock.is_held_by(4)
        await waiting
