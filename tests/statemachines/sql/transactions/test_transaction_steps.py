"""What a commit validates, and results that take several pages."""

from functools import partial

import pytest

from raftlog import Context
from statemachines.sql import Blob, Sql, dbapi
from statemachines.sql.transactions import transaction_steps
from statemachines.sql.transactions.transaction_steps import (
    Failure,
    Step,
    StepAnswer,
    Transaction,
    ordered_digest_of,
)
from tests.statemachines.sql import in_process_client
from tests.statemachines.sql.in_process_client import LocalClient, connect

WORKERS = "create table worker (name, jobs); insert into worker values ('ann', 0), ('ben', 0)"
NUMBERS = "with recursive n (i) as (select 1 union all select i + 1 from n limit 200) "


@pytest.mark.parametrize(
    "query, change",
    [
        ("select name from worker order by jobs, name", "update worker set jobs = 1 where name = 'ann'"),
        ("select * from worker", "alter table worker rename jobs to errors"),
    ],
)
def test_a_changed_order_or_column_name_is_a_conflict(query, change):
    client = LocalClient(replicas=1)
    connection = connect(client)
    connection.executescript(f"{WORKERS}; create table job (name); begin concurrent")
    connection.execute("insert into job values (?)", connection.execute(query).fetchone()[:1])
    connect(client).executescript(change)
    with pytest.raises(dbapi.Conflict):
        connection.commit()


@pytest.mark.parametrize(
    "statement, change",
    [
        ("alter table worker add column jobs", "drop table worker"),
        ("select age from worker", "drop table worker"),
        ("select age, height from worker", "alter table worker add column age"),
        ("insert into worker values ('ann', 0)", "update worker set name = 'amy' where name = 'ann'"),
    ],
)
def test_another_error_with_the_same_code_is_a_conflict(statement, change):
    client = LocalClient(replicas=1)
    connection = connect(client)
    connection.executescript(
        f"{WORKERS}; create table job (name); update worker set jobs = rowid - 1; create unique index by_jobs on "
        "worker (jobs); create unique index by_name on worker (name); begin concurrent; insert into job values (1)"
    )
    with pytest.raises(dbapi.DatabaseError):
        connection.execute(statement)
    connect(client).executescript(change)
    with pytest.raises(dbapi.Conflict):
        connection.commit()


@pytest.mark.parametrize("level_at_commit", [8, 9])
def test_a_transaction_from_below_level_9_commits_as_before(monkeypatch, level_at_commit):
    monkeypatch.setattr(in_process_client, "Context", partial(Context, level=8))
    client = LocalClient(replicas=1)
    connection = connect(client)
    connection.executescript(f"{WORKERS}; begin concurrent; select name from worker order by jobs, name")
    connection.execute("update worker set jobs = jobs + 1 where name = 'ann'")
    monkeypatch.setattr(in_process_client, "Context", partial(Context, level=level_at_commit))
    connect(client).executescript("update worker set jobs = 1 where name = 'ann'")
    connection.commit()
    assert connection.execute("select max(jobs) from worker").fetchone() == (2,)


@pytest.mark.parametrize(
    "query", ["pragma table_list", "select * from (select 1 a, 2 a, 3 a, 4 a, 5 a, 6 a)"]
)
@pytest.mark.parametrize("level_of_views", [8, 9])
def test_no_commit_depends_on_the_memory_of_one_connection(monkeypatch, query, level_of_views):
    monkeypatch.setattr(in_process_client, "Context", partial(Context, level=level_of_views))
    connection = connect(LocalClient(replicas=1))
    connection.executescript(WORKERS + "".join(f"; create view v{n} as select 1" for n in range(12)))
    connection.executescript("".join(f"drop view v{n};" for n in range(8)))
    monkeypatch.undo()
    connection.executescript("delete from worker; begin; create table u (a); rollback")
    connection.executescript(f"begin; {query}; insert into worker values ('cy', 0); commit")
    assert connection.execute("select name from worker").fetchall() == [("cy",)]


def test_the_ordered_digest_never_changes():
    answer = StepAnswer(["a", "b"], [[1, "x"], [2.5, None], [Blob(b"\0"), "é"]], -1, 0)
    assert ordered_digest_of(answer) == -7217742728384806530


def test_the_digest_of_an_error_is_the_same_in_the_words_of_a_later_sqlite():
    reasons = "no such column: x", 'no such column: "x" - should this be a string literal in single-quotes?'
    old, new = (StepAnswer(None, [], -1, 0, Failure("OperationalError", reason, 1)) for reason in reasons)
    assert ordered_digest_of(old) == ordered_digest_of(new) == -5581078794711039030


@pytest.mark.parametrize("start", ["", "begin", "begin; create table t (n)"])
@pytest.mark.parametrize(
    "query", ["select * from ({} select i from n)", "/* returning */ {} select i from n"]
)
def test_a_shuffled_result_is_the_same_however_it_is_paged(monkeypatch, tmp_path, start, query):
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.randbits", lambda bits: 7)
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.time.time_ns", lambda: 7_000)
    results = []
    for page_bytes in (1 << 20, 2_000, 700):
        monkeypatch.setattr(transaction_steps, "MOST_BYTES", page_bytes)
        connection = connect(LocalClient(tmp_path, replicas=1))
        connection.executescript(start)
        results.append(connection.execute(f"{query.format(NUMBERS)} order by random()").fetchall())
        connection.commit()
    assert results == [results[0]] * 3
    assert results[0] != sorted(results[0]) == [(i,) for i in range(1, 201)]


def test_a_pooled_reader_returns_rows_in_the_order_of_the_commit_after_analyze(tmp_path):
    client = LocalClient(tmp_path)
    connection, db = connect(client), client.machine.db
    connection.executescript(
        "create table t (a, b, c); create index a on t (a, c); create index b on t (b, c desc);"
        f"{NUMBERS} insert into t select 0, 0, i from n"
    )
    query, orders = "select c from t where a = 0 and b = 0", []
    for change in ("a = c, b = 0", "a = 0, b = c"):
        connection.executescript(f"update t set {change} where c > 2; analyze")
        reader = db.reader()
        orders.append(reader.query(lambda reader=reader: reader.execute(query).fetchall()))
        db.return_reader(reader)
        assert orders[-1] == connection.execute(query).fetchall()
    assert orders[0] != orders[1]


@pytest.mark.parametrize("level, rows, rejects_comment", [(8, [[1]], True), (9, [], False)])
def test_savepoints_follow_sqlite_from_level_9_on(level, rows, rejects_comment):
    script = (
        "create table t (n); savepoint Ä; insert into t values (1); savepoint ä; rollback to Ä; select n from t;"
        "savepoint s /* route='orders' */"
    )
    machine, steps = Sql(), [Step(sql) for sql in script.split(";")]
    *_, selected, commented = machine.db.command(
        lambda _: machine.transact(Transaction(1, 0), steps), Context(level=level)
    )
    assert (selected.rows, commented.failure is not None) == (rows, rejects_comment)
