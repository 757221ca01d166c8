"""Transactions of several clients at once: each sees one state, and the answers of one that commits still hold."""

import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftlog import Context, Kind, encode_call
from raftlog.extend import AnswerBeside, AnswerLater
from statemachines.sql import Blob, Sql, dbapi
from statemachines.sql.transactions import open_transactions
from statemachines.sql.transactions.transaction_steps import Failure, Step, StepAnswer, Transaction, digest_of
from statemachines.sql.transactions.write_lock import LEASE_SECONDS, MAX_IDLE_SECONDS
from tests.statemachines.sql.in_process_client import LocalClient, connect


@pytest.fixture
def client(tmp_path: Path) -> LocalClient:
    client = LocalClient(tmp_path, replicas=1)
    connect(client).executescript(
        "create table t (id integer primary key, n integer); insert into t values (1, 100), (2, 0)"
    )
    return client


def total(connection: dbapi.Connection) -> int:
    return connection.execute("select sum(n) from t").fetchone()[0]


def test_a_transaction_that_only_reads_sees_one_state(client: LocalClient) -> None:
    reader, writer = connect(client), connect(client)
    reader.begin()
    assert reader.execute("select n from t where id = 1").fetchone() == (100,)
    for _ in range(3):
        writer.execute("update t set n = n - 10 where id = 1")
        writer.execute("update t set n = n + 10 where id = 2")
        writer.commit()
        assert reader.execute("select n from t").fetchall() == [(100,), (0,)]
    reader.commit()
    assert client.commands == 5, "reading costs no entry of the log"
    assert reader.execute("select n from t").fetchall() == [(70,), (30,)]


def test_savepoints_last_when_others_write(client: LocalClient) -> None:
    reader = connect(client)
    reader.execute("begin")
    reader.execute("savepoint s")
    connect(client).execute("create table other (x)")
    reader.execute("rollback to s")
    assert reader.execute("select * from t").fetchall() == [(1, 100), (2, 0)]

    reader.execute("delete from t where id = 1")
    assert reader.execute("select * from t").fetchall() == [(2, 0)]
    reader.execute("rollback to s")
    reader.execute("insert into t values (3, 7)")
    reader.execute("release s")
    reader.commit()
    assert connect(client).execute("select * from t").fetchall() == [(1, 100), (2, 0), (3, 7)]
    assert connect(client).execute("select * from other").fetchall() == []


def test_a_commit_is_refused_if_others_have_changed_what_was_read(client: LocalClient) -> None:
    one, other = connect(client), connect(client)
    one.begin()
    seen = total(one)
    other.execute("insert into t (n) values (1)")
    other.commit()
    with pytest.raises(dbapi.Conflict, match="locked"):
        one.execute("insert into t (n) values (?)", (seen,))
    one.rollback()
    assert total(one) == 101


def forget(client: LocalClient) -> None:
    """The node starts again, or another one leads."""
    client.machine.db.kept = None


def move_on(client: LocalClient) -> None:
    connect(client).executescript("create table other (x)")


@pytest.mark.parametrize("happens", [forget, move_on, lambda client: None])
def test_a_transaction_survives_the_node_that_answers(
    client: LocalClient, happens: Callable[[LocalClient], None]
) -> None:
    one = connect(client)
    one.begin()
    total(one)
    happens(client)
    one.execute("insert into t (n) values (random())")
    forget(client)
    drawn = one.execute("select n, random() from t where id = 3").fetchall()
    one.commit()
    assert one.execute("select n from t where id = 3").fetchall() == [drawn[0][:1]]


def test_whoever_writes_first_is_waited_for(client: LocalClient) -> None:
    first, second = connect(client), connect(client)
    first.execute("update t set n = 0")
    with pytest.raises(AnswerLater) as waiting:
        second.execute("insert into t (n) values (1)")
    called = []
    waiting.value.wait(lambda: called.append(True))
    assert second.execute("select count(*) from t").fetchone() == (2,), "reading waits for nobody"
    first.commit()
    assert called
    second.execute("insert into t (n) values (1)")
    second.commit()


def test_a_client_that_dies_is_waited_for_once(client: LocalClient) -> None:
    dead, living = connect(client), connect(client)
    dead.execute("update t set n = 0")
    for _ in range(MAX_IDLE_SECONDS):
        wait_a_second(living, "update t set n = 1")
    living.execute("update t set n = 1")
    living.commit()


def wait_a_second(connection: dbapi.Connection, sql: str) -> None:
    with pytest.raises(AnswerLater) as waiting:
        connection.execute(sql)
    waiting.value.wait(lambda: None)
    waiting.value.on_timeout()


def test_a_busy_transaction_keeps_the_lock_and_its_dry_run(client: LocalClient) -> None:
    busy, other = connect(client), connect(client)
    busy.execute("update t set n = 0")
    wait_a_second(other, "update t set n = 1")
    busy.execute("update t set n = 0")
    trial = client.machine.db._activity.trial
    for _ in range(3 * MAX_IDLE_SECONDS):
        wait_a_second(other, "update t set n = 1")
        busy.execute("insert into t (n) values (1)")
    assert client.machine.db._activity.trial is trial is not None
    busy.commit()
    assert total(busy) == 3 * MAX_IDLE_SECONDS


@pytest.mark.parametrize("sql", ["insert into t (n) values (1)", "create table u (x)"])
def test_an_autocommit_write_waits_for_an_open_transaction(client: LocalClient, sql: str) -> None:
    first, lone = connect(client), connect(client, isolation_level=None)
    first.execute("insert into t (n) values (1)")
    with pytest.raises(AnswerLater):
        lone.execute(sql)
    first.commit()
    lone.execute(sql)
    first.execute("insert into t (n) values (1)")


def test_autocommit_writes_skip_the_lock_only_while_their_lease_lasts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0.0, time_ns=lambda: 0)
    monkeypatch.setattr("statemachines.sql.dbapi.transaction.time", clock)
    lone = connect(LocalClient(), isolation_level=None)
    lone.execute("create table t (n)")
    for _ in range(50):
        lone.execute("insert into t values (1)")
    assert lone._client.queries == 16
    clock.monotonic = lambda: LEASE_SECONDS
    lone.execute("insert into t values (1)")
    assert lone._client.queries == 17


def test_an_autocommit_write_that_fails_releases_the_lock(client: LocalClient) -> None:
    one = connect(client, isolation_level=None)
    one.execute("create table child (t integer references t deferrable initially deferred)")
    for sql in ("insert into child values (7)", "insert or rollback into t values (1, 1)"):
        with pytest.raises(sqlite3.IntegrityError):
            one.execute(sql)
    assert connect(client).execute("update t set n = 0").rowcount == 2


def test_a_rollback_leaves_the_queue_even_if_no_statement_has_returned(client: LocalClient) -> None:
    first, second = connect(client), connect(client)
    first.execute("update t set n = 0")
    wait_a_second(second, "update t set n = 1")
    second.rollback()
    first.commit()
    assert first.execute("update t set n = 2").rowcount == 2


def test_a_transaction_is_repeated_until_it_fits(client: LocalClient) -> None:
    one, other = connect(client), connect(client)
    attempts = []

    def add(db: dbapi.Connection) -> None:
        db.begin()
        seen = total(db)
        if len(attempts) < 2:
            other.execute("insert into t (n) values (1)")
            other.commit()
        attempts.append(seen)
        db.execute("insert into t (n) values (?)", (seen,))

    dbapi.run_transaction(lambda: one, add)
    assert attempts == [100, 101, 102]
    assert total(one) == 204


def test_a_deferred_constraint_leaves_the_transaction_open(client: LocalClient) -> None:
    one = connect(client)
    one.executescript("create table child (t integer references t deferrable initially deferred)")
    one.execute("insert into child values (7)")
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        one.commit()
    one.execute("insert into t values (7, 7)")
    one.commit()
    assert one.execute("select * from child").fetchall() == [(7,)]


def test_a_program_for_sqlalchemy_may_say_begin_itself(client: LocalClient) -> None:
    one = connect(client)
    one.begin()
    assert total(one) == 100
    one.execute("begin immediate")
    with pytest.raises(sqlite3.OperationalError, match="within a transaction"):
        one.execute("begin")


def test_a_result_of_any_size_is_of_one_state(client: LocalClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("statemachines.sql.transactions.transaction_steps.MOST_BYTES", 2_000)
    one = connect(client)
    one.executemany("insert into t (n) values (?)", [(n,) for n in range(1000)])
    rows = [(100,), (0,), *((n,) for n in range(1000))]
    assert one.execute("select n from t order by id").fetchall() == rows
    one.commit()
    client.before_query = lambda number: number % 5 or connect(client).executescript("update t set n = n + 1")
    found = one.execute("select n from t order by id").fetchall()
    assert found == [(n + found[0][0] - 100,) for (n,) in rows]


@pytest.mark.medium
def test_a_statement_that_writes_where_reading_the_schema_takes_long(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SQLite reads the schema, if it has to, before it says that a statement writes."""
    one = connect(client, detect_types=dbapi.PARSE_DECLTYPES)
    one.executescript("".join(f"create table t{n} (x); create index i{n} on t{n} (x);" for n in range(200)))
    monkeypatch.setattr("raftlog.sql.transactions._MAX_INLINE_TIME", -1.0)
    one.execute("insert into t (n) values (7)")
    one.execute("select * from t")
    one.rollback()
    one.execute("insert into t (n) values (7)")
    one.commit()
    assert total(one) == 107


@pytest.mark.medium
def test_types_of_columns_do_not_depend_on_the_time(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect(client).executescript("".join(f"create table t{n} (x, at date);" for n in range(200)))
    monkeypatch.setattr("raftlog.sql.transactions._MAX_INLINE_TIME", -1.0)
    monkeypatch.setattr("raftlog.sql.transactions._CLOCK_STEPS", 1)
    db = client.machine.db
    dates = "select at from t7 union select at from t8 where x = ? order by 1"
    assert db.query(lambda: db.column_types(dates), may_continue_in_thread=True) == ["date"]


REBUILD = (
    "create table new_t (id integer primary key, n integer, more text)",
    "insert into new_t (id, n) select id, n from t",
    "drop table t",
    "alter table new_t rename to t",
)


@pytest.mark.parametrize("before", [(), ("pragma foreign_keys = off",), ("update t set n = 1",)])
def test_a_table_is_rebuilt_and_the_rows_that_refer_to_it_stay(
    client: LocalClient, before: tuple[str, ...]
) -> None:
    one = connect(client)
    one.executescript(
        "create table child (t integer references t on delete cascade); insert into child values (1), (2)"
    )
    one.begin()
    for sql in (*before, *REBUILD):
        one.execute(sql)
        if sql == "drop table t":
            forget(client)
    assert one.execute("select count(*) from child").fetchone() == (2,)
    one.commit()
    assert one.execute("select count(*) from child").fetchone() == (2,)


def test_a_table_that_others_need_is_not_dropped(client: LocalClient) -> None:
    one = connect(client)
    one.executescript("create table child (t integer references t); insert into child values (1)")
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        one.execute("drop table t")
    one.begin()
    one.execute("drop table t")
    with pytest.raises(sqlite3.IntegrityError, match="FOREIGN KEY"):
        one.commit()


def test_the_digest_of_an_answer_is_that_of_earlier_releases() -> None:
    rows = StepAnswer(["a", "b"], [[1, "x"], [2.5, None], [Blob(b"\0"), "é"]], -1, 0, types=["integer", ""])
    failed = StepAnswer(
        None, [], 1, 7, Failure("IntegrityError", "whatever SQLite says", 2067, "SQLITE_CONSTRAINT_UNIQUE")
    )
    assert [digest_of(rows), digest_of(failed)] == [17172192849157117271, 10895303732878111494], (
        "commits in logs would be refused when they are replayed"
    )
    rows.rows.reverse()
    assert digest_of(rows) == 17172192849157117271


def test_a_statement_whose_answer_is_too_large_changes_nothing(client: LocalClient) -> None:
    one = connect(client)
    one.execute("insert into t (n) values (5)")
    with pytest.raises(sqlite3.OperationalError, match="fewer rows"):
        one.execute(
            "insert into t (n) with recursive c (x) as (select 1 union all select x + 1 from c limit 5) "
            "select 1 from c returning hex(zeroblob(1000000))"
        )
    one.execute("insert into t (n) values (6) returning n")
    one.commit()
    assert one.execute("select n from t").fetchall() == [(100,), (0,), (5,), (6,)]


@pytest.mark.medium
def test_an_abandoned_reader_does_not_fill_the_disk(
    client: LocalClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_transactions, "_MAX_LOG_BYTES", 8 << 20)
    monkeypatch.setattr(open_transactions, "_CHANGES_PER_CHECK", 5)
    dead, writer = connect(client), connect(client)
    dead.begin()
    total(dead)
    for _ in range(60):
        writer.execute("insert or replace into t values (3, zeroblob(1000000))")
        writer.commit()
    assert sum(file.stat().st_size for file in tmp_path.iterdir()) < 30e6
    with pytest.raises(dbapi.Conflict):
        total(dead)


@pytest.mark.medium
def test_a_client_gives_up_a_long_query_and_goes_on(client: LocalClient) -> None:
    one = connect(client)
    one.begin()
    total(one)
    long = Step(
        "with recursive c (x) as (select 1 union all select x + 1 from c limit 1000000) select sum(x) from c"
    )
    transaction = one._transaction._transaction
    with pytest.raises(AnswerBeside) as beside:
        client.machine.query(encode_call(Sql.step, transaction, 1, long))
    thread = threading.Thread(target=beside.value.work)
    thread.start()
    assert total(one) == 100
    thread.join()
    assert total(one) == 100


def test_a_forked_process_does_not_commit_a_second_time(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = connect(client)
    one.execute("update t set n = n + 1")
    with monkeypatch.context() as child:
        child.setattr("os.getpid", lambda: 0)
        with pytest.raises(sqlite3.ProgrammingError, match="forked"):
            one.commit()
    one.commit()
    assert total(one) == 102


def test_a_large_transaction_that_has_listed_the_tables_is_committed(client: LocalClient) -> None:
    one, tables = connect(client), "select name from sqlite_schema"
    one.begin()
    before = one.execute(tables).fetchall()
    for _ in range(4):
        one.execute("insert into t (n) values (?)", ("x" * 400_000,))
    one.commit()
    assert one.execute(tables).fetchall() == before
    assert one.execute("select count(*) from t").fetchone() == (6,)


@pytest.mark.medium
def test_a_statement_that_never_ends_undoes_its_transaction_and_says_so(client: LocalClient) -> None:
    one = connect(client)
    one.execute("update t set n = 7")
    client.machine.db.max_steps = 100_000
    with pytest.raises(
        sqlite3.OperationalError, match=r"do less at once; .*limit_factor.*; the whole transaction was undone"
    ):
        one.execute(
            "insert into t (n) with recursive c (x) as (select 1 union all select x from c) select x from c"
        )
    assert not one.in_transaction
    assert total(one) == 100


def test_readers_that_have_died_leave_their_place(
    client: LocalClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(open_transactions, "_MAX_SNAPSHOTS", 2)
    readers = [connect(client) for _ in range(4)]
    for reader in readers:
        reader.begin()
        total(reader)
        connect(client, isolation_level=None).execute("update t set n = n + 1")
    assert [total(reader) for reader in readers[2:]] == [104, 106]
    with pytest.raises(dbapi.Conflict):
        total(readers[0])


def test_clusters_of_earlier_levels_do_not_know_the_commit() -> None:
    machine = Sql()
    body = encode_call(Sql.transact, Transaction(1, 0), [Step("create table t (x)")])
    assert machine.apply(body, Context(level=3)) == machine.apply(b"no call", Context(level=3))
    assert machine.apply(body, Context(level=6)).kind is Kind.OK


REBUILD = [
    "create table u (id integer primary key)",
    "insert into u select id from t",
    "drop table t",
    "alter table u rename to t",
]


@pytest.mark.parametrize(
    "action, statements, children",
    [
        ("on delete cascade", ["pragma foreign_keys = on", "drop table t"], 0),
        ("on delete cascade", ["pragma foreign_keys = on", "begin", "drop table t"], 0),
        ("on delete cascade", ["begin", *REBUILD], 1),
        ("", ["begin", *REBUILD], 1),
    ],
)
def test_dropping_a_parent_cascades_unless_the_transaction_rebuilds_it(
    client: LocalClient, action: str, statements: list[str], children: int
) -> None:
    connection = connect(client)
    connection.executescript(f"create table child (id references t {action}); insert into child values (1)")
    for statement in statements:
        connection.execute(statement)
    assert connection.execute("select count(*) from child").fetchone() == (children,)
    connection.commit()
    assert connect(client).execute("select count(*) from child").fetchone() == (children,)
