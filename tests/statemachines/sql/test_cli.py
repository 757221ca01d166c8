"""The writes of `raftlog sql` wait for the write lock."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftlog import CallFailed, CallForbidden, Level
from raftlog.extend import AnswerLater
from raftlog.machine.call_errors import DEADLINE_PASSED
from statemachines.sql import dbapi
from statemachines.sql.cli import Shell
from statemachines.sql.script_runner import StatementRejected
from tests.statemachines.sql.in_process_client import connect
from tests.statemachines.sql.support import ShellClient


@pytest.fixture
def client() -> ShellClient:
    client = ShellClient()
    connect(client).executescript("create table t (id integer primary key, n integer)")
    return client


def run(client: Any, script: str) -> None:
    invocation: Any = SimpleNamespace(json=False, past=None, answer=lambda *_: None)
    Shell(client, Level.LINEARIZABLE, invocation).run(script)


def values(connection: dbapi.Connection) -> list[int]:
    return [n for (n,) in connection.execute("select n from t order by id")]


@pytest.mark.parametrize(
    "script",
    [
        "insert into t (n) values (2)",
        "with x as (select 2) insert into t (n) select * from x",
        "begin; insert into t (n) values (2); delete from t where n = 3; commit",
        ".import {file} t",
    ],
)
def test_a_write_waits_for_an_open_transaction(client: ShellClient, script: str, tmp_path: Path) -> None:
    (file := tmp_path / "rows.csv").write_text("n\n2\n")
    script, first = script.format(file=file), connect(client)
    first.execute("insert into t (n) values (1)")
    run(client, "select * from t")
    with pytest.raises(AnswerLater):
        run(client, script)
    first.commit()
    run(client, script)
    first.execute("insert into t (n) values (3)")
    assert values(first) == [1, 2, 3]


def test_a_failed_statement_releases_the_lock(client: ShellClient) -> None:
    with pytest.raises(StatementRejected):
        run(client, "insert into missing values (1)")
    assert connect(client).execute("insert into t (n) values (1)").rowcount == 1


def test_a_write_that_waits_too_long_is_sent_without_the_lock(client: ShellClient) -> None:
    client.admit_error = CallFailed(f"Sql.admit: {DEADLINE_PASSED}")
    run(client, "insert into t (n) values (1)")
    assert values(connect(client)) == [1]


def test_a_write_is_sent_if_the_lock_cannot_be_requested(client: ShellClient) -> None:
    client.admit_error = CallForbidden("Sql.admit: rejected")
    run(client, "insert into t (n) values (1)")
    assert values(connect(client)) == [1]
