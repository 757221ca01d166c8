"""The leader rejects a write whose temporary files are too large, before the write enters the log."""

import asyncio
import sqlite3

import pytest

from raftlog import encode_call
from raftlog.extend import LeaderView
from statemachines.sql import Sql, SqlError, Statement
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.statemachines.sql.in_process_client import LocalClient
from tests.statemachines.sql.support import INSERT, NUMBERS, PLACES, SORT, client_at, driver, needs_proc
from tests.statemachines.sql.support import virtual_clock as virtual_clock
from tests.support.cluster import cluster_test

HUGE = f"insert into t {SORT}"


def dry_run_of(command):
    machine, view = Sql(), LeaderView()
    view.feature_level = lambda: 9
    machine.attach_leader_view(view)
    return view.dry_run_of(command)


@needs_proc
@pytest.mark.parametrize(
    "call",
    [
        (Sql.execute, [Statement("create table u (n, content)"), Statement(f"insert into u {SORT.upper()}")]),
        (Sql.execute_each, [Statement("nonsense"), Statement(f"delete from t; {HUGE}; delete from t")]),
        (Sql.execute_many, HUGE + " limit ?", [[-1]]),
        (Sql.load, f"begin; {HUGE}; commit"),
        (Sql.transact, Transaction(1, 0), [Step(HUGE)]),
    ],
    ids=lambda call: call[0].name,
)
def test_the_dry_run_names_the_limit_and_changes_nothing(tmp_path, call):
    client = LocalClient(tmp_path, replicas=1)
    client.machine.db.max_query_temp_bytes = 1 << 20
    client.call(Sql.load, "create table t (n, content); insert into t values (1, null)")
    assert b"bytes of temporary files" in client.machine.query(dry_run_of(encode_call(*call))).body
    assert client.call(Sql.select, [Statement("select n, name from t, sqlite_schema")])[0].rows == [[1, "t"]]


def test_plain_writes_and_interactive_commits_are_not_tried():
    assert dry_run_of(encode_call(Sql.execute, [Statement("delete from t")])) is None
    assert dry_run_of(encode_call(Sql.transact, Transaction(1, 0), [Step(HUGE, digest=1)])) is None


TRIGGER = f"create trigger sorts after delete on Child begin {HUGE}; end"
TRIGGERS = f"""
    create table t (n, content); create table parent (id integer primary key); create table "Ä""b" (n);
    create table child (id references parent on delete cascade); create table plain (n);
    insert into parent values (1); insert into child values (1);
    insert into plain {NUMBERS.format(2000)} select i from n;
    create trigger chain after insert on "Ä""b" begin delete from parent; end;
    create trigger cheap after update on plain begin delete from t; select raise(abort, 'from') where new.n < 0; end
"""


@pytest.fixture
def leader(tmp_path):
    """Return a client of a database with triggers, and a function that returns the dry run of a statement."""
    client, view = LocalClient(tmp_path), LeaderView()
    view.feature_level = lambda: 9
    client.machine.attach_leader_view(view)
    client.machine.db.max_query_temp_bytes = 1 << 16
    client.call(Sql.load, TRIGGERS)
    client.call(Sql.execute, [Statement(TRIGGER)])
    return client, lambda sql: view.dry_run_of(encode_call(Sql.execute, [Statement(sql)]))


@needs_proc
@pytest.mark.parametrize(
    "sql",
    [
        "delete from CHILD",
        "delete from parent",
        'insert into "Ä""b" values (1)',
        "alter table child rename to kid; delete from kid",
        f"create trigger fresh after delete on plain begin {HUGE}; end; delete from plain",
        "create unique index wide on plain (zeroblob(1000000 + n))",
    ],
    ids=lambda sql: sql[:20],
)
def test_triggers_and_new_indexes_are_tried(leader, sql):
    client, query_of = leader
    assert b"bytes of temporary files" in client.machine.query(query_of(sql)).body


def test_only_writes_that_can_fire_a_reading_trigger_are_tried(leader):
    client, query_of = leader
    assert query_of("update plain set n = 'children'") is query_of("delete from t") is None
    snapshot = list(client.machine.db.view().chunks())
    client.call(Sql.execute, [Statement("drop trigger sorts")])
    assert query_of("delete from child") is None
    client.machine.restore(snapshot, 1)
    assert query_of("delete from child") is not None


class Strict(Sql):
    def _why_too_large(self, command):
        has_rows = self.db.query(lambda: self.db.execute("select 1 from t").fetchall())
        return (
            "too large"
            if b"huge" in command or (b"grows" in command and has_rows)
            else super()._why_too_large(command)
        )


@PLACES
@cluster_test(machine=Strict)
async def test_commands_keep_their_order_around_a_rejected_write(world, place):
    async with client_at(world, place, "a") as client:
        selecting = "insert into t (who) select ?"
        writes = [(selecting, "a"), (INSERT, "b"), (selecting, "huge"), (selecting, "a"), (INSERT, "c")]
        results = await asyncio.gather(
            *(client.call(Sql.execute, [Statement(sql, [who])]) for sql, who in writes),
            return_exceptions=True,
        )
        assert isinstance(results[2], SqlError)
        assert "too large" in str(results[2])
        [found] = await client.call(Sql.select, [Statement("select who from t order by id")])
        assert found.rows == [["a"], ["b"], ["a"], ["c"]]


GROWS = "insert into t (who) select 'grows'"


@PLACES
@cluster_test(machine=Strict)
async def test_a_repeated_write_gets_its_first_result(world, place):
    async with client_at(world, place, "a") as client:
        keyed = client.options(idempotency_key="k")
        assert await keyed.call(Sql.execute, [Statement(GROWS)]) == await keyed.call(
            Sql.execute, [Statement(GROWS)]
        )
        with pytest.raises(sqlite3.OperationalError, match="too large"):
            await driver(client, autocommit=True)(GROWS)


@PLACES
@cluster_test(machine=Strict)
async def test_a_write_is_tried_after_the_commit_that_it_waited_for(world, place):
    async with client_at(world, place, "a") as a, client_at(world, place, "b") as b:
        holder = driver(a)
        await holder(INSERT, "holder")
        write = asyncio.create_task(b.call(Sql.execute, [Statement(GROWS)]))
        await asyncio.sleep(0.5)
        await holder("commit")
        with pytest.raises(SqlError, match="too large"):
            await write
