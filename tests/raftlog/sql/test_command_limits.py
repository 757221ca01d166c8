"""The limits on a command's steps and growth, and the ways to raise them."""

import sqlite3
from types import SimpleNamespace

import pytest

from raftlog import Context, Kind, encode_call
from raftlog.sql.command_limits import CommandLimits
from statemachines.sql import Sql, SqlError, Statement
from tests.statemachines.sql.in_process_client import LocalClient, connect

NUMBERS = "with recursive n (i) as (select 1 union all select i + 1 from n where i < {})"
BLOBS = f"insert into t {NUMBERS} select zeroblob(10000) from n"
COUNT = f"insert into t {NUMBERS} select count(*) from n"


@pytest.fixture
def client(tmp_path, monkeypatch):
    monkeypatch.setattr(Sql, "max_growth", 1 << 20)
    monkeypatch.setattr(Sql, "max_steps", 200_000)
    client = LocalClient(tmp_path, replicas=1)
    connect(client).executescript("create table t (value); insert into t values (0)")
    yield client
    first, second = (list(each.write(each.capture())) for each in (client.machine, *client.replicas))
    assert first == second


def count(client):
    return connect(client).execute("select count(*) from t").fetchone()[0]


@pytest.mark.parametrize("isolation_level", [None, ""])
@pytest.mark.parametrize("statement", [BLOBS.format(200), COUNT.format(40_000)], ids=["growth", "steps"])
def test_the_error_names_the_option_that_raises_the_limit(client, statement, isolation_level):
    for _ in range(2):  # a raised limit ends with its transaction
        before = count(client)
        with (
            pytest.raises(sqlite3.OperationalError, match=r"stopped after.*limit_factor"),
            connect(client, isolation_level=isolation_level) as connection,
        ):
            connection.execute(statement)
        assert count(client) == before
        with connect(client, isolation_level=isolation_level, limit_factor=10) as connection:
            connection.execute(statement)
        assert count(client) > before


def test_the_growth_limit_is_per_command_whenever_a_node_was_restored(client):
    outcomes = set()
    for rows in range(95, 115):
        client.call(Sql.execute, [Statement(BLOBS.format(3))])
        client.replicas[0].restore(client.machine.write(client.machine.capture()), 1)
        try:
            client.call(Sql.execute, [Statement(BLOBS.format(rows))])
            outcomes.add("done")
        except SqlError as error:
            outcomes.add(error.reason[:36])
    assert outcomes == {"done", "stopped after adding 1,048,576 bytes"}


def test_a_migration_may_copy_a_table_that_is_over_both_limits(client):
    connect(client, limit_factor=10).executescript(BLOBS.format(500))
    connect(client).executescript(
        f"begin; create table new (value); {COUNT.format(40_000)}; insert into new select * from t; "
        "drop table t; alter table new rename to t; commit"
    )
    assert count(client) == 502


def test_an_old_log_replays_with_the_limits_of_its_feature_level(client):
    machine = Sql()

    def apply(sql):
        return machine.apply(encode_call(Sql.execute, [Statement(sql)]), Context(level=6))

    assert apply(f"create table t (value); {BLOBS.format(200)}").kind is Kind.OK
    rejected = apply(f"create table u (value); {COUNT.format(40_000)}")
    assert rejected.kind is Kind.ERROR
    assert b"limit_factor" not in rejected.body
    assert b"probe" not in apply("pragma table_list").body


@pytest.mark.parametrize(
    "written, free, is_limit",
    [(1 << 30, 1 << 30, True), (1 << 30, 4096, False), (4096, 1 << 30, False)],
)
def test_a_full_disk_is_not_taken_for_the_limit(tmp_path, monkeypatch, written, free, is_limit):
    with (tmp_path / "db-wal").open("wb") as wal:
        wal.truncate(written)
    monkeypatch.setattr("shutil.disk_usage", lambda path: SimpleNamespace(total=1 << 40, free=free))
    assert CommandLimits(1 << 30, 10, 4096).explain_full(tmp_path / "db") is is_limit
