"""Subscribers get each committed change once, in order, with the row before and after."""

import re
import sqlite3
from typing import Any

import pytest

from raftlog import CallFailed, Context, Kind, encode_call
from raftlog.machine.call_errors import DEADLINE_PASSED
from raftlog.machine.result import Refusal
from statemachines.sql import Sql, SqlError, cdc
from statemachines.sql.changes import Change, Changes
from tests.statemachines.sql.in_process_changes import AsyncClient, follow, rest, run, step
from tests.statemachines.sql.in_process_client import LocalClient, connect

TABLE = "create table t (id integer primary key, n integer unique, note text)"


@pytest.fixture
def client() -> LocalClient:
    client = LocalClient(replicas=1)
    run(client, TABLE, "insert into t values (1, 10, 'a'), (2, 20, 'b')")
    return client


def test_a_rebuild_with_foreign_keys_on_changes_no_referring_row(client: LocalClient) -> None:
    run(client, "create table child (id references t on delete cascade); insert into child values (1), (2)")
    stream = follow(client, "t", "child")
    with connect(client, foreign_keys="on", autocommit=False) as connection:
        connection.execute("create table fresh (id integer primary key)")
        connection.execute("insert into fresh select id from t")
        connection.execute("drop table t")
        connection.execute("alter table fresh rename to t")
        connection.execute("delete from t where id = 2")
    assert rest(stream) == [((2,), None), ((2,), None)]


def test_changes_come_with_the_row_before_and_after(client: LocalClient) -> None:
    stream = follow(client)
    run(
        client,
        "insert into t values (3, 30, null)",
        "update t set note = 'c' where id = 3",
        "delete from t where id = 3",
    )
    assert step(stream) == Change(1, "t", None, {"id": 3, "n": 30, "note": None})
    assert step(stream) == Change(2, "t", {"id": 3, "n": 30, "note": None}, {"id": 3, "n": 30, "note": "c"})
    assert step(stream) == Change(3, "t", {"id": 3, "n": 30, "note": "c"}, None)
    assert step(stream) is None


@pytest.mark.parametrize(
    "statement",
    [
        "insert or replace into t values (3, 10, 'x')",
        "-- a note\n replace into t values (3, 10, 'x')",
        "with a as (select 3) insert or replace into t select *, 10, 'x' from a",
        "insert or replace into t values (3, 10, 'x') returning id",
    ],
)
def test_a_replaced_row_is_deleted(client: LocalClient, statement: str) -> None:
    stream = follow(client)
    run(client, statement)
    assert rest(stream) == [((1, 10, "a"), None), (None, (3, 10, "x"))]
    run(client, "update or replace t set n = 20 where id = 3")
    assert rest(stream) == [((2, 20, "b"), None), ((3, 10, "x"), (3, 20, "x"))]


@pytest.mark.parametrize("is_followed", [True, False])
@pytest.mark.parametrize("body", ["select 1", "insert into log values (1)"])
def test_replace_in_another_table_fires_no_delete_trigger(
    client: LocalClient, body: str, is_followed: bool
) -> None:
    run(
        client,
        "create table log (n); create table other (id integer primary key); insert into other values (1)",
        "create trigger g before delete on other begin select raise(abort, 'fired'); end",
        f"create trigger h after insert on other begin {body}; end",
    )
    follow(client)
    if not is_followed:
        client.call(Sql.unfollow, "mailer")
    run(client, "replace into other values (1)")
    assert client.machine.db.execute("select * from other").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "schema",
    [
        "create table Other (n); create trigger g insert on other begin insert into t values (3, new.n, 'x'); end",
        (
            "create view other as select 1 n; create table middle (n);"
            "create trigger g instead of insert on other begin insert into middle values (new.n); end;"
            "create trigger h after insert on middle begin insert into T values (3, new.n, 'x'); end"
        ),
    ],
)
def test_a_row_that_an_inherited_replace_removes_is_deleted(client: LocalClient, schema: str) -> None:
    run(client, schema)
    stream = follow(client)
    run(client, "replace into OTHER values (10)")
    assert rest(stream) == [((1, 10, "a"), None), (None, (3, 10, "x"))]


def test_a_statement_is_rejected_if_recording_would_fire_a_trigger_for_a_replaced_row(
    client: LocalClient,
) -> None:
    run(client, "create trigger gone after delete on t begin select 1; end")
    run(client, "create trigger cap after insert on t begin delete from t where id < 0; end")
    stream = follow(client)
    with pytest.raises(SqlError, match="trigger gone would also fire"):
        run(client, "replace into t values (1, 10, 'x')")
    assert rest(stream) == []


def test_a_cascade_from_a_replaced_row_of_another_table_is_reported(client: LocalClient) -> None:
    run(client, "create table child (t references t on delete cascade); insert into child values (1)")
    stream = follow(client, "child")
    run(client, "pragma foreign_keys = on", "replace into t values (3, 10, 'x')")
    assert rest(stream) == [((1,), None)]


def test_a_transaction_that_was_undone_tells_nothing(client: LocalClient) -> None:
    stream = follow(client)
    connection = connect(client)
    connection.execute("insert into t values (3, 30, 'undone')")
    assert step(stream) is None, "it is not committed"
    connection.rollback()
    connection.execute("insert into t values (4, 40, 'kept')")
    connection.execute("savepoint s")
    connection.execute("insert into t values (5, 50, 'undone')")
    connection.execute("rollback to s")
    connection.commit()
    with pytest.raises(SqlError):
        run(client, "insert into t values (6, 60, '')", "insert into t values (6, 60, '')")
    assert rest(stream) == [(None, (4, 40, "kept"))]
    assert step(stream) is None


def test_changes_of_triggers_and_cascades_follow_their_cause(client: LocalClient) -> None:
    run(
        client,
        "create table child (t integer references t on delete cascade)",
        "insert into child values (1)",
    )
    stream = follow(client, "t", "child")
    run(
        client,
        "create trigger stamp after insert on t begin update t set note = 'stamped' where id = new.id; end",
    )
    run(client, "insert into t values (3, 30, '')", "delete from t where id = 1")
    changes = [step(stream) for _ in range(4)]
    assert [(each.table, each.before, each.after) for each in changes if each] == [
        ("t", None, {"id": 3, "n": 30, "note": ""}),
        ("t", {"id": 3, "n": 30, "note": ""}, {"id": 3, "n": 30, "note": "stamped"}),
        *sorted(
            [("child", {"t": 1}, None), ("t", {"id": 1, "n": 10, "note": "a"}, None)],
            key=lambda each: each[0],
            reverse=changes[2].table == "t",  # type: ignore[union-attr]
        ),
    ]


GUARD = "create trigger guard after delete on child begin select raise(fail, 'no'); end"
CHILD = f"create table child (t references t on delete cascade); insert into child values (1); {GUARD}"


@pytest.mark.parametrize(
    "schema, write",
    [
        ("select 1", "delete from t where id = 1"),
        # In the other cases, SQLite counts no changed row.
        (
            "create trigger g before delete on child begin select raise(fail, 'no'); end",
            "delete from t where id = 1",
        ),
        ("select 1", "replace into t values (9, 10, '')"),
        (
            "create table u (n); create trigger g before insert on u begin delete from t where id = 1; end",
            "insert into u values (1)",
        ),
        (
            (
                "create table u (n unique on conflict replace); insert into u values (10), (20);"
                "drop trigger guard; delete from child; drop table t;"
                f"{GUARD}; create table t (id integer primary key, n references u (n) on delete cascade, note);"
                "insert into t values (1, 10, 'a'); insert into child values (1)"
            ),
            "insert into u values (10)",
        ),
    ],
)
def test_a_subscriber_stops_where_a_cascade_was_interrupted(
    client: LocalClient, schema: str, write: str
) -> None:
    run(client, CHILD, schema, "create table other (n)")
    stream, unaffected = follow(client), follow(client, "other", name="other")
    with connect(client, foreign_keys="on") as connection:
        connection.execute("insert into t values (30, null, 'earlier')")
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute(write)
        assert connection.execute("select last_insert_rowid() from t where id = 30").fetchall() == [(30,)]
        connection.execute("insert into t values (40, null, 'later')")
        assert connection.execute("select * from t where id = 1").fetchall() == []
    assert step(stream) == Change(1, "t", None, {"id": 30, "n": None, "note": "earlier"})
    for _ in range(2):
        with pytest.raises(SqlError, match="a change of t may be missing") as raised:
            step(stream)
    client.call(Sql.confirm, "mailer", int(re.findall(r"\d+", raised.value.reason)[-1]))
    assert rest(stream) == [(None, (40, None, "later"))]
    assert rest(unaffected) == []


def test_a_missing_table_cannot_be_followed_along_with_an_existing_table(client: LocalClient) -> None:
    with pytest.raises(SqlError, match="there is no table missing"):
        client.call(Sql.follow, "mailer", ["t", "missing"])


def test_level_11_still_rejects_a_capital_beyond_ascii() -> None:
    client = LocalClient()
    client.use_level(11)
    run(client, "create table Ärger (id)")
    with pytest.raises(SqlError, match="there is no table ärger"):
        client.call(Sql.follow, "mailer", ["Ärger"])


def test_names_may_have_capitals_beyond_ascii(client: LocalClient) -> None:
    run(
        client,
        "create table Ärger (id integer primary key)",
        "create table Übel (id references Ärger on delete cascade)",
        "create trigger guard before delete on Übel begin select raise(fail, 'no'); end",
    )
    stream = follow(client, "ÄRGER")
    with connect(client, foreign_keys="on") as connection:
        connection.execute("insert into Ärger values (1)")
        connection.execute("insert into Übel values (1)")
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute("delete from Ärger")
    assert step(stream) == Change(1, "Ärger", None, {"id": 1})
    with pytest.raises(SqlError, match="a change of Ärger may be missing"):
        step(stream)


@pytest.mark.parametrize(
    "write", ["delete from t where id = 2", "update t set note = 'x'", "update t set id = 9 where id = 1"]
)
def test_a_failure_that_leaves_no_change_stops_no_subscriber(client: LocalClient, write: str) -> None:
    run(
        client,
        CHILD,
        "create trigger g after delete on t begin update child set t = t; select raise(abort, 'no'); end",
        "create trigger h before update of note on t begin select raise(fail, 'no'); end",
    )
    stream = follow(client)
    with connect(client, foreign_keys="on") as connection:
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute(write)
        connection.execute("insert into t values (3, 30, '')")
    assert rest(stream) == [(None, (3, 30, ""))]


def test_an_interrupted_cascade_that_is_rolled_back_stops_no_subscriber(client: LocalClient) -> None:
    run(client, CHILD)
    stream = follow(client)
    with connect(client, foreign_keys="on") as connection:
        connection.execute("insert into t values (3, 30, '')")
        connection.execute("savepoint s")
        with pytest.raises(sqlite3.IntegrityError):
            connection.execute("delete from t")
        connection.execute("rollback to s")
    assert rest(stream) == [(None, (3, 30, ""))]


def test_tables_may_change_while_they_are_followed(client: LocalClient) -> None:
    stream = follow(client)
    run(client, "alter table t add column more default 7", "insert into t (id) values (3)")
    run(
        client,
        "alter table t drop column note",
        'alter table t rename column more to "odd ""name"',
        "delete from t where id = 3",
    )
    assert step(stream).after == {"id": 3, "n": None, "note": None, "more": 7}  # type: ignore[union-attr]
    assert step(stream).before == {"id": 3, "n": None, 'odd "name': 7}  # type: ignore[union-attr]
    run(
        client,
        "create table new (id, n)",
        "insert into new select id, n from t",
        "drop table t",
        "alter table new rename to t",
    )
    assert step(stream) is None, "the rebuilt table has the same rows"
    run(client, "delete from t where id = 1")
    assert rest(stream) == [((1, 10), None)]
    with pytest.raises(SqlError, match="unfollow"):
        run(client, "drop table raftlog_changes")


def test_a_failed_definition_within_a_transaction_leaves_the_table_followed(client: LocalClient) -> None:
    stream = follow(client)
    connection = connect(client)
    connection.execute("insert into t values (3, 30, '')")
    with pytest.raises(sqlite3.OperationalError):
        connection.execute("alter table t drop column id")
    connection.execute("create table other (x)")
    connection.execute("insert into t values (4, 40, '')")
    connection.commit()
    assert rest(stream) == [(None, (3, 30, "")), (None, (4, 40, ""))]


def test_loading_a_dump_tells_what_went_and_what_came(client: LocalClient) -> None:
    stream = follow(client)
    body = encode_call(Sql.load, f"{TABLE}; insert into t values (7, 70, 'new');", replace=True)
    for machine in (client.machine, *client.replicas):
        assert machine.apply(body, Context(index=100, log_time=100)).kind is Kind.OK
    assert rest(stream) == [((1, 10, "a"), None), ((2, 20, "b"), None), (None, (7, 70, "new"))]


@pytest.mark.parametrize("value", ["x" * 3_000_000, b"\0\xff" * 1_500_000, "\0", b"", 1e300, "caf\xe9"])
def test_every_value_comes_as_it_is(client: LocalClient, value: Any) -> None:
    run(client, "create table big (a, b, primary key (a)) without rowid")
    stream = follow(client, "big")
    db = connect(client)
    db.execute("insert into big values (1, ?)", (value[:100_000] if hasattr(value, "__len__") else value,))
    db.commit()
    whole = value
    if isinstance(value, str) and len(value) > 1:
        run(client, f"update big set b = replace(hex(zeroblob({len(value) // 2})), '0', 'x')")
        whole = "x" * (len(value) // 2 * 2)
    changes = [step(stream)] + ([step(stream)] if whole is not value else [])
    assert changes[-1] is not None
    assert changes[-1].after == {
        "a": 1,
        "b": whole if whole is not value else value[:100_000] if hasattr(value, "__len__") else value,
    }


def test_a_text_that_is_no_utf_8_comes_as_bytes(client: LocalClient) -> None:
    stream = follow(client)
    run(client, "insert into t values (3, 3, 'good')", "insert into t values (4, 4, cast(x'ff41' as text))")
    assert rest(stream) == [(None, (3, 3, "good")), (None, (4, 4, b"\xffA"))]


def test_what_was_not_confirmed_comes_again(client: LocalClient) -> None:
    first, other = follow(client), follow(client, name="other")
    run(client, "insert into t (id) values (3), (4), (5)")
    assert [step(first).position, step(first).position] == [1, 2]  # type: ignore[union-attr]
    assert len(rest(other)) == 3
    again = Changes(AsyncClient(client), "t", name="mailer")  # type: ignore[arg-type]
    assert [change.position for _ in range(3) if (change := step(again))] == [1, 2, 3]
    with pytest.raises(StopIteration):
        again.confirm().send(None)
    last = Changes(AsyncClient(client), "t", name="mailer")  # type: ignore[arg-type]
    assert step(last) is None
    kept = client.machine.db.execute("select count(*) from raftlog_changes").fetchone()
    assert kept == (1,), "what all have is removed"


def test_one_that_never_comes_back_is_given_up(client: LocalClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cdc, "MAX_CHANGES", 10)
    dead, living = follow(client, name="dead"), follow(client, name="living")
    for at in range(30):
        run(client, f"update t set note = '{at}' where id = 1")
        assert step(living) is not None
    with pytest.raises(cdc.ChangesLost):
        step(dead)
    client.call(Sql.unfollow, "dead")
    assert step(living) is None
    run(client, "delete from t where id = 1")
    assert len(rest(follow(client, name="dead"))) == 0
    assert len(rest(living)) == 1


def test_without_subscribers_nothing_is_recorded(client: LocalClient) -> None:
    stream = follow(client)
    run(client, "update t set n = n + 1")
    client.call(Sql.unfollow, "mailer")
    run(client, "update t set n = n + 1")
    assert client.machine.db.execute("select name from sqlite_schema where type = 'trigger'").fetchall() == []
    with pytest.raises(SqlError, match="no subscriber"):
        rest(stream)
    run(client, "update t set n = n + 1 where id = 1") if follow(client) else None
    assert client.machine.db.execute("select max(position) from raftlog_changes").fetchone() == (3,), (
        "none is given twice"
    )


def test_replicas_are_equal(client: LocalClient) -> None:
    follow(client)
    run(client, "replace into t values (3, 10, 'x')")
    with pytest.raises(SqlError):
        run(client, "alter table t add column more", "insert into missing values (1)")
    run(client, "insert into t values (4, 40, '')")
    view, copy = (b"".join(each.write(each.capture())) for each in (client.machine, *client.replicas))
    assert view == copy


def test_clusters_of_older_releases_do_not_know_it() -> None:
    body = encode_call(Sql.follow, "mailer", ["t"])
    assert Sql().apply(body, Context(index=1, level=4)) == Sql().apply(b"", Context(index=1, level=4))


def test_a_long_poll_that_times_out_is_repeated_only_while_the_cluster_responds(client: LocalClient) -> None:
    stream = follow(client)

    def time_out(count):
        last = client.queries + count

        def before_query(number):
            if number <= last:
                raise CallFailed("Sql.changes", Refusal(DEADLINE_PASSED))

        client.before_query = before_query

    time_out(1)
    assert step(stream) is None
    time_out(2)
    with pytest.raises(CallFailed):
        step(stream)
