"""The DB-API module does what Python's `sqlite3` does, and its transactions leave nothing on the nodes."""

import sqlite3
from pathlib import Path
from random import Random

import pytest

from statemachines.sql import dbapi
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import outcome

TABLES = """
    create table a (id integer primary key, n integer unique, t text);
    create table b (id integer primary key, a integer references a on delete cascade deferrable initially deferred);
"""
STATEMENTS = (
    "insert into a (n, t) values ({0}, 'x{1}')",
    "insert into a (n, t) values ({0}, 'x'), ({1}, 'y')",
    "insert or replace into a (id, n) values ({0}, {1})",
    "insert or rollback into a (id, n) values ({0}, {1})",
    "insert into a (n) values ({0}) returning id, n",
    "insert into b (a) values ({0})",
    "update a set n = n + {0} where id > {1}",
    "delete from a where n = {0}",
    "select * from a where id > {0} order by id",
    "select count(*), total(n) from a",
    "select changes()",
    "select * from b order by id",
    "select * from missing",
    "selec",
    "begin",
    "begin immediate",
    "commit",
    "rollback",
    "savepoint s{0}",
    "release s{0}",
    "rollback to s{0}",
    "pragma foreign_keys",
    "create table c{0} (x)",
    "insert into c{0} values ({1})",
    "drop table c{0}",
    "  -- nothing",
    "(select 1)",
)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(40))
def test_random_programs_have_the_results_of_sqlite3(seed: int, request: pytest.FixtureRequest) -> None:
    random = Random(seed)
    client = LocalClient(replicas=1)
    level = random.choice(["", None, "IMMEDIATE"])
    ours, theirs = connect(client, isolation_level=level), sqlite3.connect(":memory:", isolation_level=level)
    request.addfinalizer(theirs.close)
    for each in (ours, theirs):
        each.execute("pragma foreign_keys = on")
        each.executescript(TABLES)
    done = []
    for _ in range(60):
        sql = random.choice(STATEMENTS).format(random.randrange(4), random.randrange(4))
        done.append(sql)
        theirs.execute("select 1")  # or Python 3.15 repeats the last error for an empty statement
        assert outcome(ours, sql) == outcome(theirs, sql), "\n".join(done)
    view, copy = (b"".join(each.write(each.capture())) for each in (client.machine, *client.replicas))
    assert view == copy, "what was tried and undone left a trace on one node"


def test_a_slow_read_in_a_transaction(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftlog.sql.transactions._MAX_INLINE_TIME", 0)
    connection = connect(LocalClient(tmp_path))
    connection.begin()
    count = "with n (i) as (select 1 union all select i + 1 from n limit 1000) select count(*) from n"
    assert connection.execute(count).fetchall() == [(1000,)]


def test_the_driver_works_in_place_of_sqlite3_connect(monkeypatch) -> None:
    class Client(LocalClient):
        def options(self, deadline=1.0, **_):
            assert deadline > 0
            return self

    monkeypatch.setattr(sqlite3, "connect", dbapi.connect)
    connection = sqlite3.connect(Client(), timeout=0, limit_factor="10")
    connection.row_factory = sqlite3.Row
    assert connection.execute("pragma busy_timeout").fetchone()["timeout"] == 0
