"""A write that does not fit on the leader's disk fails before it enters the log."""

import asyncio
import sqlite3
from contextlib import suppress
from types import SimpleNamespace

import pytest

from raftlog import CallFailed, Context, Kind, Level, SqlMachine, command, encode_call, query
from raftlog.core.ids import META_GROUP
from raftlog.extend import LeaderView, LocalFailure
from raftlog.node.state.apply_queue import REBUILD_DELAY, ApplyQueue
from raftlog.sql import disk_space
from statemachines.sql import Sql, Statement
from statemachines.sql.transactions.transaction_steps import Step, Transaction
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import INSERT, PLACES, client_at
from tests.support.cluster import cluster_test, leader_of, node_of, wait_for_equal_states
from tests.support.logs import Log, sessionless

SCHEMA = """
    create table parent (id integer primary key); insert into parent values (1);
    create table t (body, extra default 1, parent default 1 references parent on delete cascade);
    insert into t (body) with recursive n (i) as (select 1 union all select i + 1 from n limit 4000)
    select printf('%0900d', i) from n;
    create index old on t (body); create table switch (n);
    create trigger rewrite after insert on switch begin update t set body = 'x' || body; end
"""
UPDATE = "update t set body = 'x' || body"
NO_SPACE = "disk has too little space"


@pytest.fixture
def leave(tmp_path, monkeypatch):
    """Return a function that resizes an imaginary disk under `tmp_path`, so that some MiB are free."""
    monkeypatch.setattr(disk_space, "_RESERVATION_SECONDS", 1e6)

    def used():
        return sum(file.stat().st_size for file in tmp_path.rglob("*.db*"))

    def leave(mebibytes):
        total = used() + (mebibytes << 20)
        monkeypatch.setattr(
            "shutil.disk_usage", lambda _: SimpleNamespace(total=total, free=max(total - used(), 0))
        )

    return leave


@pytest.fixture
def client(tmp_path):
    client = LocalClient(tmp_path, replicas=1)
    client.call(Sql.load, SCHEMA)
    client.machine.db.commit()
    client.machine.db.execute_internal("pragma main.wal_checkpoint(truncate)").fetchall()
    return client


def dry_run(machine, *call, limit=0):
    view = LeaderView()
    view.size_limit = lambda: limit
    view.feature_level = lambda: 10
    machine.attach_leader_view(view)
    request = view.dry_run_of(encode_call(*call))
    return request and machine.query(request)


def execute(sql):
    return Sql.execute, [Statement(sql)]


WRITES = {
    "index": execute("create index new on t (body)"),
    "reindex": execute("reindex"),
    "alter": execute("alter table t drop column extra"),
    "copy": execute("create table u as select * from t"),
    "trigger": execute("insert into switch values (1)"),
    "cascade": execute("delete from parent"),
    "drop": execute("drop table t"),
    "drop-parent": execute("pragma foreign_keys = on; drop table parent"),
    "blob": execute("insert into t (extra) values (zeroblob(8000000))"),
    "each": (Sql.execute_each, [Statement("nonsense"), Statement(UPDATE)]),
    "script": (Sql.load, f"begin; {UPDATE}; commit"),
    "autocommit": (Sql.transact, Transaction(1, 0), [Step(UPDATE)]),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", WRITES)
def test_a_write_is_rejected_only_while_it_does_not_fit(client, leave, name):
    before = list(client.machine.db.view().chunks())
    leave(2)
    assert NO_SPACE.encode() in dry_run(client.machine, *WRITES[name]).body
    assert not dry_run(client.machine, *execute("insert into t (body) values (1)")).body
    leave(40)
    assert not dry_run(client.machine, *WRITES[name]).body
    assert list(client.machine.db.view().chunks()) == before


def test_plenty_of_space_needs_no_dry_run(client, leave):
    leave(3000)
    assert dry_run(client.machine, *execute(UPDATE)) is None


def test_at_the_limit_only_growth_of_the_file_is_rejected(client, leave):
    leave(3000)
    machine, insert = client.machine, execute("insert into t (extra) values (zeroblob(1000000))")
    limit = machine._report_disk_usage().size
    assert b"delete rows, or enlarge the disks" in dry_run(machine, *insert, limit=limit).body
    for name in "drop", "cascade":
        assert not dry_run(machine, *WRITES[name], limit=limit // 2).body
    machine.apply(encode_call(*execute("delete from t")), context := Context(index=100))
    assert not dry_run(machine, *insert, limit=limit // 2).body
    context.table_limit = limit
    machine.apply(encode_call(*execute("delete from parent")), context)
    usage = machine._report_disk_usage()
    assert (usage.size, usage.used < limit // 10) == (limit, True)


def test_under_a_limit_a_deletion_leaves_no_large_wal(client, leave):
    leave(3000)
    assert not dry_run(client.machine, *WRITES["drop"], limit=1).body
    context = Context(index=100)
    context.table_limit = 1
    client.machine.apply(encode_call(*WRITES["drop"]), context)
    usage = client.machine._report_disk_usage()
    assert usage.file_bytes == usage.size


def test_concurrent_writes_must_fit_together(client, leave):
    first, second = (execute(f"create table {name} as select * from t") for name in "ab")
    leave(10)
    assert not dry_run(client.machine, *first).body
    assert NO_SPACE.encode() in dry_run(client.machine, *second).body


def test_a_transaction_that_does_not_fit_is_rolled_back(client, leave):
    connection = connect(client)
    leave(2)
    connection.execute("insert into parent values (2)")
    with pytest.raises(sqlite3.OperationalError, match=NO_SPACE):
        connection.execute(UPDATE)
    connection.rollback()
    connection.execute("insert into parent values (3)")
    connection.commit()
    leave(0)
    connection.execute("begin immediate")
    assert connection.execute("select id from parent").fetchall() == [(1,), (3,)]


class Blobs(SqlMachine):
    migrations = ("create table blobs (content)",)

    @command
    def add(self, size: int) -> None:
        with suppress(sqlite3.Error):
            self.db.execute("insert into blobs values (zeroblob(?))", (size,))

    @query
    def count(self) -> int:
        return self.db.execute("select count(*) from blobs").fetchone()[0]


def test_the_commands_of_any_class_are_tried(tmp_path, leave):
    blobs = Blobs()
    blobs.use_scratch_folder(tmp_path)
    blobs.apply(encode_call(Blobs.add, 1), Context())
    leave(2)
    assert dry_run(blobs, Blobs.add, 8 << 20).kind is Kind.FAILED
    assert dry_run(blobs, Blobs.add, 1).kind is Kind.OK
    assert blobs.count() == 1


FULL = set[str]()


class Cramped(Sql):
    _rejection_of = SqlMachine._rejection_of

    def _why_too_large(self, command):
        return NO_SPACE if "dry run" in FULL else ""

    @command
    def fill(self) -> None:
        self.db.defer_foreign_keys()  # gets its own transaction, like any large write
        self.db.execute(INSERT, ["huge"])
        if "apply" in FULL:
            error = sqlite3.OperationalError("database or disk is full")
            error.sqlite_errorcode = sqlite3.SQLITE_FULL
            raise LocalFailure(str(error)) from error


@PLACES
@cluster_test(machine=Cramped)
async def test_a_rejected_command_is_retried_until_it_fits(world, place):
    write = execute("insert into t (who) select 'huge'")
    async with client_at(world, place, "a") as client:
        FULL.add("dry run")
        try:
            with pytest.raises(CallFailed, match=NO_SPACE):
                await client.options(deadline=3).call(*write)
            waiting = asyncio.create_task(client.call(*write))
            await asyncio.sleep(0.5)
            await client.call(Sql.execute, [Statement(INSERT, ["small"])])
        finally:
            FULL.clear()
        await waiting
        assert (await client.call(Sql.select, [Statement("select who from t")]))[0].rows == [
            ["small"],
            ["huge"],
        ]


class Job(Sql):
    def _needs_dry_run(self, command):
        return True

    def _why_too_large(self, command, **options):
        return NO_SPACE if FULL and command == encode_call(Job.work, "huge") else ""

    @command
    def plan(self, context: Context) -> None:
        context.call_after(0, self.work, "huge")
        context.call_after("1s", self.work, "small")

    @command
    def work(self, size: str) -> None:
        self.db.execute("insert into t (who) values (?)", (size,))

    @query
    def done(self) -> list[str]:
        return [size for (size,) in self.db.execute("select who from t order by rowid")]


@cluster_test(machine=Job)
async def test_a_timer_that_does_not_fit_waits_while_later_timers_run(world):
    async with client_at(world, leader_of, "a") as client:
        node = node_of(leader_of(world))
        FULL.add("dry run")
        try:
            await client.call(Job.plan)
            await asyncio.sleep(2)
            first = node.status().last
            await asyncio.sleep(20)
            assert await client.call(Job.done) == ["small"]
            assert node.status().last - first < 10
            assert "timers that wait for space: 1" in str(list(node.report.conditions()))
        finally:
            FULL.clear()
        await asyncio.sleep(61)
        assert await client.call(Job.done) == ["small", "huge"]
    await wait_for_equal_states(world)


@PLACES
@cluster_test(machine=Cramped)
async def test_an_unforeseen_write_leaves_local_reads_and_resumes(world, place):
    read = Sql.select, [Statement("select who from t")]
    async with client_at(world, place, "a") as client:
        await client.call(Sql.execute, [Statement(INSERT, ["small"])])
        FULL.add("apply")
        try:
            waiting = asyncio.create_task(client.options(deadline=60).call(Cramped.fill))
            await asyncio.sleep(3)
            for _ in range(4):
                with pytest.raises(CallFailed, match="disk is full"):
                    await client.options(deadline=2).call(*read)
                assert (await client.options(level=Level.LOCAL).call(*read))[0].rows == [["small"]]
        finally:
            FULL.clear()
        await waiting
        assert (await client.call(*read))[0].rows == [["small"], ["huge"]]


def test_the_rebuild_after_a_full_disk_names_the_disk():
    clock, runner = (
        SimpleNamespace(monotonic=int, wall=int),
        SimpleNamespace(run=lambda work, _: work() or True),
    )
    queue = ApplyQueue(Cramped, META_GROUP, clock, lambda *_: None, runner)
    calls = execute("create table t (who)"), (Cramped.fill,)
    entry = Log().entry(*(sessionless(encode_call(*call)) for call in calls))

    def apply():
        queue.add_entries([entry])
        queue.step(1 << 60, lambda _: None)

    FULL.add("apply")
    try:
        apply()
    finally:
        FULL.clear()
    assert not queue.has_stopped_intact  # half of the entry has run
    assert queue.retry(REBUILD_DELAY)
    assert "disk is full" in queue.problem
    apply()
    assert queue.problem is None
