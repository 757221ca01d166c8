"""Nodes recognize a transaction that they have applied."""

import sqlite3

import pytest
from msgspec.structs import replace

from raftlog import Context, Kind, encode_call
from raftlog.machine.calls import decode_result
from statemachines.sql import Blob, Sql, SqlError, Statement
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.statemachines.sql.in_process_client import LocalClient, connect

INCREMENT = "update t set n = n + 1"


class LosesResponse(LocalClient):
    lost = None

    def call(self, method, *args):
        result = super().call(method, *args)
        if method is Sql.transact and args[1][0].sql == INCREMENT and self.lost is None:
            self.lost = args
            raise KeyboardInterrupt
        return result


@pytest.fixture
def client():
    client = LosesResponse()
    client.connection = connect(client)
    client.connection.executescript("create table t (n); insert into t values (0)")
    client.connection.execute(INCREMENT)
    with pytest.raises(KeyboardInterrupt):
        client.connection.commit()
    return client


def count(client):
    return connect(client).execute("select n from t").fetchone()[0]


def test_a_snapshot_remembers_the_commit(client):
    old, client.machine = client.machine, Sql()
    client.machine.restore(old.write(old.capture()), 1)
    client.connection.commit()
    client.call(Sql.transact, *client.lost)  # as a driver of an earlier release repeats it
    assert count(client) == 1


def test_a_repetition_with_more_statements_is_rejected(client):
    transaction, steps, _ = client.lost
    with pytest.raises(SqlError, match="already committed"):
        client.call(Sql.transact, transaction, steps * 2)
    assert count(client) == 1


def test_another_statement_with_the_same_id_and_result_is_not_acknowledged(client):
    transaction, [step], _ = client.lost
    with pytest.raises(SqlError, match="already committed"):
        client.call(Sql.transact, transaction, [replace(step, sql="update t set n = 7")])


def test_a_forgotten_commit_stays_unknown(client, monkeypatch):
    monkeypatch.setattr("raftlog.sql.recent_commits.MAX_COMMITS", 1)
    with connect(client) as other:
        other.execute(INCREMENT)
    with pytest.raises(sqlite3.OperationalError, match=r"unknown whether.*too old"):
        client.connection.commit()
    assert count(client) == 2


def test_an_old_log_with_a_doubled_commit_replays_as_it_was_applied():
    client = LosesResponse()
    connection = connect(client)
    connection.executescript("create table t (n); insert into t values (0)")
    client.machine.apply(encode_call(Sql.execute, []), Context(level=8))
    connection.execute(INCREMENT)
    transaction = connection._transaction
    for _ in range(2):
        client.machine.apply(
            encode_call(Sql.transact, transaction._transaction, transaction._steps), Context(level=8)
        )
    assert count(client) == 2


def test_a_commit_after_a_block_with_an_unknown_outcome_reports_no_success(client):
    client.lost, connection = None, connect(client)
    with pytest.raises(KeyboardInterrupt), connection:
        connection.execute(INCREMENT)
    with pytest.raises(sqlite3.OperationalError, match="unknown whether"):
        connection.commit()
    connection.execute("select n from t")
    connection.commit()


@pytest.mark.parametrize("rows", [None, [[1], [Blob(b"x")], [None], [1.5], ["é"], {"n": -(1 << 40)}]])
def test_a_commit_with_rows_is_recognized_after_the_level_has_risen(rows):
    machine, transaction = Sql(), Transaction(7, 1)
    machine.apply(encode_call(Sql.execute, [Statement("create table t (n)")]), Context(level=11))
    step = Step("insert into t values (:n)", {"n": 1}, rows)
    step = replace(
        step,
        digest=decode_result(Sql.step, machine.query(encode_call(Sql.step, transaction, 0, step))).digest,
    )

    def commit(step, level):
        return machine.apply(encode_call(Sql.transact, transaction, [step]), Context(level=level)).kind

    assert [commit(step, 11), commit(step, 12)] == [Kind.OK, Kind.OK]
    assert commit(replace(step, rows=[[2]]), 12) is Kind.ERROR
    [stored] = machine.select([Statement("select n from t")])
    assert stored.rows == ([[1]] if rows is None else [*rows[:-1], [rows[-1]["n"]]])
