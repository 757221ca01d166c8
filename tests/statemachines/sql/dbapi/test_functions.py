"""A connection accepts functions, and explains why a statement cannot call them."""

import sqlite3

import pytest
import sqlalchemy

from raftlog import Database
from tests.statemachines.sql.in_process_client import LocalClient, connect


@pytest.mark.parametrize("method", ["create_function", "create_aggregate", "create_window_function"])
def test_only_a_call_fails(method: str) -> None:
    connection = connect(LocalClient())
    getattr(connection, method)("Slug", 2, object)
    assert connection.execute("select 'a' regexp 'a'").fetchone() == (1,)
    with pytest.raises(sqlite3.OperationalError, match=r'no such function: SLUG; .*SqlFunction\("SLUG"'):
        connection.execute("select SLUG(1, 2)")
    with pytest.raises(sqlite3.OperationalError, match=r"no such function: typo$"):
        connection.execute("select typo()")


def test_a_collation_fails_when_used() -> None:
    connection = connect(LocalClient())
    connection.create_collation("backwards", max)
    with pytest.raises(sqlite3.OperationalError, match="sort key"):
        connection.execute("create table t (a collate backwards)")


SCHEMA = """
    create table town (id integer primary key, name); create table plain (name);
    create table person (name collate nocase, town references town on delete cascade);
    create view small as select lower(name) from town; create view smaller as select * from small;
    create table log (text); create index texts on log (lower(text));
    create trigger gone after delete on person begin insert into log values (old.name); end
"""


@pytest.mark.parametrize(
    "name, sql",
    [
        ("LOWER", "select Lower (name) from plain"),
        ("lower", "select * from smaller"),
        ("lower", "insert into log values ('Ö')"),
        ("lower", "delete from town"),
        ("like", "select * from plain where name like 'ö'"),
        ("regexp", "select * from plain where name regexp 'ö'"),
        ("sum", "select sum(1) from plain"),
        ("nocase", "select * from plain order by name collate NOCASE"),
        ("nocase", "select * from person order by name"),
    ],
)
def test_a_statement_fails_if_the_nodes_would_run_their_own_version(name: str, sql: str) -> None:
    connection = connect(LocalClient())
    connection.executescript(SCHEMA)

    def register(code: object) -> None:
        connection.create_collation(name, code) if name == "nocase" else connection.create_function(
            name, 1, code
        )

    register(str.lower)
    with pytest.raises(sqlite3.NotSupportedError, match=name.lower()):
        connection.execute(sql)
    connection.execute("insert into plain values ('lower')")
    assert connection.execute("select * from log").fetchall() == []
    register(None)
    connection.execute(sql)


def test_the_functions_of_sqlalchemy_work(monkeypatch) -> None:
    connection = connect(LocalClient())
    connection.execute("select 1")
    monkeypatch.setattr(sqlite3, "connect", None)  # a program may replace it with the driver's
    assert {"lower", "regexp", "uuid4"} <= Database.builtin_functions()
    sqlalchemy.create_engine("sqlite://").dialect.on_connect()(connection)
    assert connection.execute("select 'a' regexp 'a', floor(1.5)").fetchone() == (1, 1)
