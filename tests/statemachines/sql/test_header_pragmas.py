"""`user_version` and `application_id` are part of the replicated state from feature level 7 on."""

import sqlite3
from pathlib import Path
from typing import Any

import pytest

from raftlog import Context, encode_call
from raftlog.extend import decode_result
from statemachines.sql import Sql, SqlError, Statement, dbapi
from statemachines.sql.dump import dump_file
from statemachines.sql.script_runner import ScriptRunner
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.support.logs import snapshot

SET = "pragma user_version = -3; pragma application_id = 77;"


class LevelClient(LocalClient):
    """Applies commands at a chosen feature level."""

    level = 6

    def call(self, method: Any, *args: Any) -> Any:
        if method.call.is_query:
            return super().call(method, *args)
        return decode_result(
            method, self.machine.apply(encode_call(method, *args), Context(level=self.level))
        )


def header(machine: Sql) -> list[Any]:
    answers = machine.select([Statement("pragma user_version"), Statement("pragma application_id")])
    return [each.rows[0][0] for each in answers]


@pytest.mark.parametrize("in_file", [False, True])
@pytest.mark.parametrize("application_id", [0, 77])
def test_a_snapshot_restores_both_values(tmp_path: Path, in_file: bool, application_id: int) -> None:
    client = LocalClient(tmp_path if in_file else None)
    restored = LocalClient(tmp_path if in_file else None).machine
    before = snapshot(client.machine)
    connect(client).executescript(f"pragma user_version = -3; pragma application_id = {application_id}")
    restored.restore(snapshot(client.machine), 1)
    restored.reach_version(1)
    assert header(restored) == [-3, application_id]
    assert snapshot(restored) == snapshot(client.machine)
    assert snapshot(restored)[1:] != before[1:]


def test_other_connections_see_the_values_after_the_commit() -> None:
    client = LocalClient(replicas=1)
    connection = connect(client)
    connection.executescript(f"begin; {SET}")
    assert header(client.machine) == [0, 0]
    connection.commit()
    assert header(client.machine) == header(client.replicas[0]) == [-3, 77]


def test_two_migrators_that_read_the_same_version_conflict() -> None:
    client = LocalClient()
    first, second = connect(client), connect(client)
    for each in (first, second):
        each.executescript("begin concurrent; pragma user_version; pragma user_version = 1")
    first.commit()
    with pytest.raises(dbapi.Conflict):
        second.commit()


def test_a_dump_has_both_values_and_a_replacement_resets_them() -> None:
    source, loaded, shell = Sql(), Sql(), LocalClient()
    assert not any("application_id" in line for line in dump_file(source.file()))
    source.load(SET)
    statements = list(dump_file(source.file()))
    loaded.load("\n".join(statements))
    ScriptRunner(shell, shell, lambda *_: None).run(statements, more=False)
    assert header(loaded) == header(shell.machine) == [-3, 77]
    loaded.load("create table t (x)", replace=True)
    assert header(loaded) == [0, 0]


def test_level_6_reports_no_types_of_returned_columns() -> None:
    client = LevelClient()
    client.call(Sql.execute, [Statement("create table t (d date)")])
    step = Step("insert into t values (1) returning d", typed=True)
    for client.level, types in ((6, []), (7, ["date"])):
        assert client.call(Sql.transact, Transaction(1, 0), [step])[0].types == types


def test_level_6_keeps_its_results() -> None:
    client = LevelClient()
    client.call(Sql.load, f"{SET} create table t (x)")
    for sql in ("pragma user_version = 1", "pragma application_id"):
        with pytest.raises(SqlError, match=r"PRAGMA \w+ sets or tells something of one process"):
            client.call(Sql.execute, [Statement(sql)])
    runner = ScriptRunner(client, client, lambda *_: None)
    runner.run(["begin", "pragma user_version = 1", "insert into t values (1)", "commit"], more=False)
    assert runner.notes == ["ignored, since it has no effect here: pragma user_version = 1"]
    connection = connect(client)
    with pytest.raises(sqlite3.OperationalError, match="feature level 7"):
        connection.execute("pragma user_version = 1")
    assert header(client.machine) == [0, 0]
    assert connection.execute("select x from t").fetchall() == [(1,)]
    client.level = 7
    connection.executescript(f"begin; {SET} commit")
    assert header(client.machine) == [-3, 77]


def test_statements_cannot_change_the_count_of_migrations_or_the_temporary_database() -> None:
    class Migrated(Sql):
        migrations = ("create table t (x); pragma application_id = 5",)

    machine = Migrated()
    assert header(machine) == [1, 0]
    for sql in ("pragma user_version = 0", "pragma temp.application_id = 1"):
        with pytest.raises(SqlError, match="PRAGMA"):
            machine.execute([Statement(sql)])
    machine.load(SET)
    assert header(machine) == [1, 77]
