"""A query stops when its caller has left, or when its temporary files grow too large."""

import itertools
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from types import SimpleNamespace

import pytest

from raftlog import Context, Database, Kind, encode_call
from raftlog.extend import AnswerBeside, LeaderView
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import QueryCancelled
from raftlog.sql import query_watch
from raftlog.sql.errors import TooMuchTemporaryData
from statemachines.sql import Sql, Statement
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import NUMBERS, SORT, needs_proc

pytestmark = pytest.mark.medium

ENDLESS = f"{NUMBERS.format(-1)} select count(*) from n"
MATERIALIZE = (
    f"{NUMBERS.format(2000)}, m as materialized (select zeroblob(1000000 + i) from n) select * from m, m as o"
)


@pytest.fixture
def db(tmp_path):
    with closing(Database(tmp_path, 10**9, max_query_temp_bytes=16 << 20)) as db:
        db.command(lambda _: db.execute("create table t (n)"), Context())
        db.command(lambda _: db.execute("insert into t values (1)"), Context())
        yield db


def first_row(db, sql, **options):
    return db.query(lambda: db.execute(sql).fetchone(), **options)


def leaves_soon():
    calls = itertools.count()
    return lambda: next(calls) < 3


def test_a_cancelled_query_leaves_its_reader_usable(db):
    reader = db.reader()
    db.command(lambda _: db.execute("delete from t"), Context())
    db.commit()
    with pytest.raises(QueryCancelled):
        first_row(reader, ENDLESS, is_wanted=leaves_soon())
    assert not any("recursive" in statement.text for statement in db.slow.slowest())
    assert first_row(reader, "select n from t") == (1,)
    db.return_reader(reader)


def test_a_query_of_many_short_statements_is_cancelled(db):
    def work():
        for number in itertools.count():
            db.execute("select 1")
            db.column_types(f"select n as n{number} from t")

    with pytest.raises(QueryCancelled):
        db.query(work, is_wanted=leaves_soon())
    assert first_row(db, "select n from t") == (1,)


def test_a_background_query_ends_with_its_own_caller_and_is_no_fault(tmp_path, caplog):
    machine, view = Sql(), LeaderView()
    machine.use_scratch_folder(tmp_path)
    applier = Applier(lambda: machine)
    machine.attach_leader_view(view)
    view.caller = SimpleNamespace(is_waiting=leaves_soon())
    with pytest.raises(AnswerBeside) as slow:
        applier.query(encode_call(Sql.select, [Statement(ENDLESS)]))
    view.caller = SimpleNamespace(is_waiting=lambda: True)
    assert slow.value.work().kind is Kind.FAILED
    assert not caplog.records


@needs_proc
@pytest.mark.parametrize("sql", [SORT, MATERIALIZE], ids=["sort", "materialize"])
def test_temporary_files_are_limited_on_every_kind_of_connection(db, sql):
    def run(connection):
        with pytest.raises(TooMuchTemporaryData, match=r"16,777,216 bytes.*max_query_temp_bytes"):
            first_row(connection, sql)
        return first_row(connection, "select n from t")

    with ThreadPoolExecutor() as threads:
        assert list(threads.map(run, [db, db.reader(), db.reader_for_thread(10**9)])) == [(1,)] * 3


@needs_proc
@pytest.mark.parametrize("prefix", ["", "insert into t ", "create table copy as "])
def test_temporary_files_are_limited_under_the_write_lock(tmp_path, prefix):
    client = LocalClient(tmp_path, replicas=1)
    client.machine.db.max_query_temp_bytes = 1 << 20
    connection, other = connect(client), connect(client)
    connection.execute("create table t (n, content)")
    connection.execute("insert into t values (1, null)")
    with pytest.raises(sqlite3.OperationalError, match=r"temporary files.*whole transaction was undone"):
        connection.execute(prefix + SORT)
    connection.rollback()
    other.execute("insert into t values (2, null)")
    other.commit()
    assert connection.execute("select n from t").fetchall() == [(2,)]


@needs_proc
def test_rewritten_pages_count_once(db):
    sql = f"{NUMBERS.format(60000)} select count(distinct printf('%100d', i * 7919 % 60013)) from n"
    assert first_row(db, sql) == (60000,)


@needs_proc
def test_a_nearly_full_disk_stops_only_queries_with_temporary_files(db, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=1 << 40, free=1 << 20))
    with pytest.raises(TooMuchTemporaryData, match="disk has too little space"):
        first_row(db, SORT)
    assert first_row(db, f"{NUMBERS.format(500000)} select count(*) from n") == (500000,)
    assert first_row(db, SORT.replace("2000", "100"), limits_files=False)[0] == 100
    db.command(lambda _: db.execute(SORT.replace("2000", "100")).fetchone(), Context())


def test_a_sort_that_fits_on_a_nearly_full_disk_runs(db, monkeypatch):
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=1 << 40, free=200 << 20))
    db.max_query_temp_bytes = 1 << 30
    assert first_row(db, SORT.replace("2000", "100"))[0] == 100


def test_free_space_is_the_measure_without_proc(db, monkeypatch, tmp_path):
    free = itertools.count(1 << 39, -10 << 20)
    monkeypatch.setattr(query_watch, "_PROCESS", tmp_path / "missing")
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(total=1 << 40, free=next(free)))
    with pytest.raises(TooMuchTemporaryData):
        first_row(db, ENDLESS)
