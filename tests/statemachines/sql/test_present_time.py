"""Queries and the statements of transactions see the present time, and a watch follows it."""

from types import SimpleNamespace

import pytest

from raftlog import Context, encode_call
from statemachines.sql import Sql, Statement
from statemachines.sql.transactions.transaction_steps import Step
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.support.cluster import client_of, cluster_test

NOW = "select unixepoch()"


@cluster_test(machine=Sql)
async def test_a_watch_notices_that_a_row_has_expired(world):
    async with client_of(world, "app") as client:
        script = "create table logins (expires); insert into logins values (datetime('now', '+3 seconds'))"
        await client.call(Sql.execute, [Statement(script)])
        valid = [Statement("select count(*) from logins where expires > current_timestamp")]
        async with client.watch(Sql.select, valid) as results:
            assert [(await anext(results))[0].rows for _ in range(2)] == [[[1]], [[0]]]


def test_the_commands_and_queries_of_a_plain_instance_share_a_clock():
    machine = Sql()
    machine.execute([Statement("create table t as select unixepoch() as at")])
    assert machine.select([Statement("select at > 1e9, unixepoch() >= at from t")])[0].rows == [[1, 1]]


@pytest.mark.parametrize("write", ["", "insert into t values (unixepoch())"])
def test_each_statement_of_a_transaction_has_its_own_time(monkeypatch, write):
    clock = SimpleNamespace(monotonic=lambda: 0.0, time_ns=lambda: 5 * 10**9)
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.time", clock)
    connection = connect(LocalClient(replicas=1))
    connection.executescript("create table t (at); begin")
    connection.execute(write)
    assert connection.execute(NOW).fetchone() == (5,)
    clock.time_ns = lambda: 9 * 10**9
    assert connection.execute(NOW).fetchone() == (9,)
    connection.commit()
    assert connection.execute("select at from t").fetchall() == [(5,)] * bool(write)


def test_level_11_stores_the_statements_of_a_part_without_their_time():
    machine = Sql()
    machine.apply(encode_call(Sql.send, 1, 0, [Step("x", time=5)]), Context(level=11))
    [(stored,)] = machine.db.execute("select statements from raftlog_parts")
    assert stored == b"\x91\x96\xa1x\x90\xc0\xc0\xc2\x00"
