"""A DB-API transaction with a stale replica, repeated requests, lost responses and expired parts."""

import sqlite3
from typing import Any

import pytest

from raftlog import CallUnknown, Level
from raftlog.extend import LeaderView, QueryCaller
from raftlog.machine.result import Refusal
from statemachines.sql import Sql, dbapi, machine
from tests.statemachines.sql.in_process_client import LocalClient, connect


def with_table(client: LocalClient) -> dbapi.Connection:
    connection = connect(client)
    connection.executescript("create table t (id integer primary key, n); insert into t values (1, 0)")
    return connection


def rows(client: LocalClient) -> list[tuple[Any, ...]]:
    return connect(client).execute("select n from t order by id").fetchall()


def test_the_first_statement_sees_what_other_clients_have_committed() -> None:
    class WithStaleReplica(LocalClient):
        def options(self, level: Level = Level.LINEARIZABLE, **_: Any) -> LocalClient:
            return self if level is Level.LINEARIZABLE else stale

    client, stale = WithStaleReplica(), LocalClient()
    with_table(stale)
    with_table(client).executescript("update t set n = 1")
    reader = connect(client)
    reader.begin()
    assert reader.execute("select n from t").fetchall() == [(1,)]


def test_a_statement_that_arrives_twice_runs_once() -> None:
    class Repeating(LocalClient):
        def call(self, method: Any, *args: Any) -> Any:
            if method is Sql.run_step:
                super().call(method, *args)
            return super().call(method, *args)

    client = Repeating()
    connection = with_table(client)
    for _ in range(2):
        connection.execute("update t set n = n + 1")
    assert connection.execute("select n from t").fetchall() == [(2,)]
    connection.commit()
    assert rows(client) == [(2,)]


def test_a_transaction_that_cannot_reach_the_leader_stops_asking_for_it() -> None:
    client, view = LocalClient(), LeaderView()
    view.seconds_since_failover = lambda: None
    client.machine.attach_leader_view(view)
    holder = with_table(client)
    holder.execute("update t set n = 1")
    queries = client.queries
    holder.execute("update t set n = 3")
    assert client.queries == queries + 1


def test_a_node_does_not_continue_from_a_result_that_the_client_never_received() -> None:
    class RetryingElsewhere(LocalClient):
        def call(self, method: Any, *args: Any) -> Any:
            result = super().call(method, *args)
            return other.call(method, *args) if method is Sql.run_step and args[1] == 0 else result

    client, other = RetryingElsewhere(), LocalClient()
    with_table(other).executescript("insert into t values (2, 0)")
    connection = with_table(client)
    assert connection.execute("insert into t (n) values (1)").lastrowid == 3
    with pytest.raises(dbapi.Conflict):
        connection.execute("select id from t")


def test_a_commit_with_an_unknown_outcome_is_not_sent_again() -> None:
    class LosingResponses(LocalClient):
        loses = False

        def call(self, method: Any, *args: Any) -> Any:
            result = super().call(method, *args)
            if self.loses and method is Sql.transact:
                raise CallUnknown("Sql.transact", Refusal("the response was lost"))
            return result

    client = LosingResponses()
    connection = with_table(client)
    connection.execute("update t set n = n + 1")
    client.loses = True
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match="whether the transaction was committed"):
            connection.commit()
    assert rows(client) == [(1,)]


def test_a_large_transaction_fails_whole_if_one_part_has_expired(monkeypatch: pytest.MonkeyPatch) -> None:
    """Log time is the index here, so sending the third part removes the first."""
    monkeypatch.setattr("statemachines.sql.dbapi.transaction._PART_BYTES", 400)
    monkeypatch.setattr(machine, "_PART_LIFETIME_MICROSECONDS", 1)
    client = LocalClient()
    connection = with_table(client)
    for _ in range(4):
        connection.execute("update t set n = n + length(?)", ("x" * 250,))
    with pytest.raises(dbapi.Conflict):
        connection.commit()
    assert rows(client) == [(0,)]


def test_releasing_an_inner_savepoint_with_the_name_of_the_outermost_commits_nothing() -> None:
    client = LocalClient()
    with_table(client)
    connection = connect(client, isolation_level=None)
    for sql in ("savepoint s", "update t set n = 1", "savepoint s", "release s"):
        connection.execute(sql)
    assert rows(client) == [(0,)]
    connection.execute("release s")
    assert rows(client) == [(1,)]


def test_foreign_keys_hold_again_after_a_dry_run_without_them() -> None:
    """Only one node has run the dry run: it would accept a command that the other replicas reject."""
    client = LocalClient(replicas=1)
    connection = with_table(client)
    connection.executescript("create table child (id references t)")
    connection.execute("pragma foreign_keys = off")
    connection.execute("insert into child values (7)")
    connection.rollback()
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        connect(client, isolation_level=None).execute("insert into child values (7)")


def test_a_rebuild_in_one_script_keeps_the_children_whatever_the_copy_looks_like() -> None:
    connection = connect(LocalClient())
    connection.executescript("""
        create table p (id integer primary key, a, b); insert into p values (1, 'a', 'b');
        create table c (p references p on delete cascade); insert into c values (1);
        create table other (id integer primary key, x, y); insert into other select id, upper(a), upper(b) from p;
        drop table p; alter table other rename to p;
    """)
    assert connection.execute("select x from c join p on p = id").fetchall() == [("A",)]
    assert not connection.in_transaction


def test_setting_busy_timeout_again_does_not_nest_views_of_the_client() -> None:
    class View:
        def __init__(self, depth: int) -> None:
            self.depth = depth

        def options(self, **_):
            return View(self.depth + 1)

    connection = connect(View(0))
    for _ in range(3):
        connection.execute("pragma busy_timeout = 100")
    assert connection._client.depth == 1


def test_a_client_that_may_not_write_takes_no_lock() -> None:
    class Reader(QueryCaller):
        def may_write(self) -> bool:
            return False

    client, view = LocalClient(), LeaderView()
    client.machine.attach_leader_view(view)
    writer, reader = with_table(client), connect(client)
    view.caller = Reader()
    reader.executescript("begin immediate; select n from t")
    view.caller = QueryCaller()
    with writer:
        writer.execute("update t set n = 1")
    assert rows(client) == [(1,)]
