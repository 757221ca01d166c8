"""Generated scripts against `sqlite3` with its defaults, through each entrance, with and without a subscriber.

An explicit delete or update runs its declared actions. Every other statement has the same effect as in `sqlite3`, or is
rejected without any. A subscriber changes nothing, and its changes add up to the tables.
"""

import sqlite3
from collections import Counter
from contextlib import closing
from random import Random

import pytest

from raftlog import command
from statemachines.sql import Sql, SqlError, Statement
from statemachines.sql.script_runner import ScriptRunner, StatementRejected
from tests.statemachines.sql.in_process_changes import follow, step
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.support.seeds import few

TABLES = ("author", "book", "note", "inbox", "audit")
ACTIONS = ("cascade", "cascade", "set null", "set default", "restrict", "no action")
TRIGGERS = (
    "after delete on author begin insert into audit values ('gone', old.id); end",
    "before delete on book when old.id > 1 begin insert into audit values ('book', old.id); end",
    "after delete on author begin delete from note where id = old.id; end",
    "after insert on inbox begin insert or replace into author values (new.id, new.name, 0); end",
    "after insert on inbox begin insert into book values (new.id, new.name, null); end",
    "after insert on author begin update author set edits = edits + 1 where id = new.id; end",
    """after update on author for each row when new.edits < 90 -- counts
    begin update author set edits = edits + 10 where id = new.id; select raise(ignore) where new.id = 1; end""",
    "after insert on book when new.id < 4 begin replace into book values (new.id + 1, null, null); end",
)


class Scripted(Sql):
    @command(errors=[SqlError])
    def run(self, sql: str) -> None:
        try:
            self.db.execute(sql).fetchall()
        except sqlite3.Error as error:
            raise SqlError(str(error), 0) from error


def in_transaction(client, sql):
    with closing(connect(client)) as connection, connection:
        connection.execute("begin")
        connection.execute(sql).fetchall()


def in_autocommit(client, sql):
    with closing(connect(client, isolation_level=None)) as connection:
        connection.execute(sql).fetchall()


def independently(client, sql):
    if isinstance(result := client.call(Sql.execute_each, [Statement(sql)])[0], str):
        raise SqlError(result, 0)


ENTRANCES = (
    in_transaction,
    in_autocommit,
    independently,
    lambda client, sql: client.call(Sql.execute, [Statement(sql)]),
    lambda client, sql: client.call(Scripted.run, sql),
    lambda client, sql: ScriptRunner(client, client, lambda *_: None).run([sql], more=False),
)


def generate_schema(random):
    def key(parent):
        deferred = " deferrable initially deferred" * (random.random() < 0.2)
        return f"references {parent} on delete {random.choice(ACTIONS)} on update {random.choice(ACTIONS)}{deferred}"

    def policy():
        return " on conflict replace" * (random.random() < 0.25)

    return ";\n".join((
        f"create table author (id integer primary key{policy()}, name unique{policy()}, edits)",
        f"create table book (id integer primary key{policy()}, name unique, author default 1 {key('Author')})",
        f"create table note (id integer primary key, name, book, foreign key (book) {key('[book]')})",
        "create table inbox (id, name, spare)",
        "create table audit (what, id)",
        "insert into author values (1, 'a', 0), (2, 'b', 0), (3, 'c', 0)",
        "insert into book values (1, 'a', 1), (2, 'b', 2), (3, 'c', 2)",
        "insert into note values (1, 'a', 1), (2, 'b', 3)",
        *(f"create trigger t{at} {trigger}" for at, trigger in enumerate(TRIGGERS) if random.random() < 0.3),
    ))  # fmt: skip


def generate_statement(random):
    """Return a statement, and whether it is an explicit delete or update."""
    table, id, other = random.choice(TABLES[:4] + TABLES[:2]), random.randint(1, 4), random.randint(1, 4)
    name, returning = repr(random.choice("abcde")), " returning id" * (random.random() < 0.2)
    row = f"{table} values ({id}, {name}, {random.choice(['null', 1, 2])})"
    if random.random() < 0.05:
        return f"drop table {table}", False
    return random.choice((
        (f"insert into {row}", False),
        (f"insert or replace into {row}{returning}", False),
        (f"insert or ignore into {row}", False),
        (f"REPLACE INTO main.{row}", False),
        (f"with x as (select 1) insert or replace into {row}, ({other}, null, null)", False),
        (f"update or replace {table} set name = {name} where id = {id}{returning}", False),
        (f"update {table} set name = {name} where id = {id}", False),
        (f"update or abort {table} set id = {other} where id = {id}", True),
        (f"delete from {table} where id = {id}", True),
    ))  # fmt: skip


def content(db):
    tables = db.execute("select name from sqlite_schema where type = 'table'").fetchall()
    return {
        name: Counter(db.execute(f"select * from {name}").fetchall()) for (name,) in tables if name in TABLES
    }


def definitions(db):
    return db.execute(
        "select sql from sqlite_schema where name not glob '*raftlog*' order by name"
    ).fetchall()


def attempt(entrance, client, sql):
    """Run a statement, and return the reason for its rejection, or ""."""
    try:
        entrance(client, sql)
    except (sqlite3.Error, SqlError, StatementRejected) as error:
        return getattr(error, "reason", str(error))
    return ""


@pytest.mark.parametrize("seed", few(range(600), 8, sample=30))
def test_script(seed):
    random = Random(seed)
    schema = generate_schema(random)
    plain, followed = LocalClient(machine=Scripted), LocalClient(replicas=1, machine=Scripted)
    for client in plain, followed:
        client.call(Sql.load, schema)
    stream = follow(followed, *random.sample(TABLES[:3], random.randint(1, 3)))
    mirror = {table: rows for table, rows in content(plain.machine.db).items() if table in stream._tables}
    reference = sqlite3.connect(":memory:", isolation_level=None)
    reference.executescript(schema)
    for _ in range(25):
        (sql, is_explicit), entrance = generate_statement(random), random.choice(ENTRANCES)
        reason = attempt(entrance, plain, sql)
        assert attempt(entrance, followed, sql) == reason, sql

        reference.execute(f"pragma foreign_keys = {is_explicit}")
        reference.execute("begin")
        try:
            reference.execute(sql).fetchall()
            if reason and not is_explicit:  # only an enforced key may make the difference
                is_broken = reference.execute("pragma foreign_key_check").fetchall() or "update" in sql
                assert "no such table: main." in reason or ("FOREIGN KEY" in reason and is_broken), sql
                reference.rollback()
            else:
                reference.commit()
                assert not reason, sql
        except sqlite3.Error:
            assert reason, sql
            reference.rollback()

        for client in plain, followed:
            assert content(client.machine.db) == content(reference), sql
            assert definitions(client.machine.db) == definitions(reference), sql
        while change := step(stream):
            mirror[change.table].subtract([tuple(change.before.values())] if change.before else [])
            mirror[change.table].update([tuple(change.after.values())] if change.after else [])
        for table, rows in content(reference).items():
            assert mirror.get(table, rows) == rows, sql
    reference.close()
