"""The classifier agrees with SQLite, and commands keep the rules of their feature level."""

import sqlite3
import weakref
from contextlib import closing, nullcontext
from random import Random

import pytest

from raftlog import Context, Database
from raftlog.extend import SqlStatement
from raftlog.sql.text import tokenizer
from statemachines.sql import Sql

GAPS = (" ", "\n", "\f", " \v", " \ufeff", "/**/", "/* ; ' returning ( */", '-- " ; replace into )\n')
NAMES = ("t", "Ät", "a$returning", "€\xa0", '"if"', '"a""; b"', "[or]", "`a``(`", "'it''s'", '"[x]"', '"."')
TEMPLATES = (
    "select 'returning' , 1.e3 , x'3b' from @",
    "values ( ';' )",
    "with replace ( a ) as ( select ')' ) , d as not materialized ( select ( 1 ) ) select * from d",
    "with c as ( select 1 ) insert or replace into @ select * from c returning n",
    "with c as ( select 1 ) delete from main . @",
    "insert into @ select 3 as [returning]",
    "insert or ignore into main . @ values ( replace ( 1 , 5 , 6 ) )",
    "replace into @ values ( 1 )",
    "update or replace @ set n = 1",
    "update @ set n = n + 5 returning *",
    "drop table if exists main . @",
    "create table if not exists main . @ ( n )",
    "alter table @ rename n to m",
    "savepoint @",
    "release @",
    "release savepoint @",
    "rollback to @",
    "rollback transaction x to savepoint @",
    "rollback transaction",
    "pragma main . table_info ( @ )",
    "pragma 'defer_foreign_keys' == on",
)
TRIGGER = "create temp trigger r after insert on @ begin select case 1 when 1 then 2 end ; select 1 ; end"
WRITES = (sqlite3.SQLITE_INSERT, sqlite3.SQLITE_UPDATE, sqlite3.SQLITE_DELETE)


def spelled(random, template, name):
    words = (name if word == "@" else random.choice((word, word.upper())) for word in template.split())
    return "".join(random.choice(GAPS) + word for word in words) + random.choice(GAPS)


def verdict(sql, name):
    """Run a statement, and return the properties that SQLite's authorizer and the result reveal."""
    actions, deleted = {}, []

    def authorize(action, first, second, _, trigger):
        if not trigger and not (first or "").startswith("sqlite_"):
            actions.setdefault(
                action, tuple((text or "").encode().lower().decode() for text in (first, second))
            )
        return sqlite3.SQLITE_OK

    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        db.create_function("deleted", 1, deleted.append)
        db.executescript(
            f"create table {name} (n integer unique); insert into {name} values (1), (2);"
            "pragma recursive_triggers = 1;"
            f"create trigger d after delete on {name} begin select deleted(1); end; savepoint {name}"
        )
        db.set_authorizer(authorize)
        rows = db.execute(sql).fetchall()
    definition = actions.get(sqlite3.SQLITE_CREATE_TABLE) or actions.get(sqlite3.SQLITE_DROP_TABLE)
    definition = definition or actions.get(sqlite3.SQLITE_ALTER_TABLE, ())[1:]
    write = not definition and next((actions[action] for action in WRITES if action in actions), None)
    savepoint = actions.get(sqlite3.SQLITE_SAVEPOINT)
    return {
        "table": (definition or write or [""])[0],
        "changes_schema": bool(definition),
        "changes_rows": bool(write),
        "has_returning": bool(write and rows),
        "replaces_rows": bool(deleted) and sqlite3.SQLITE_DELETE not in actions,
        "is_select": bool(rows) and not write and sqlite3.SQLITE_PRAGMA not in actions,
        "pragma": actions.get(sqlite3.SQLITE_PRAGMA, ("", "")),
        "savepoint": savepoint and (savepoint[0].replace("begin", "savepoint"), savepoint[1]),
    }


@pytest.mark.parametrize("template", TEMPLATES)
def test_statements_are_classified_as_sqlite_runs_them(template):
    random = Random(template)
    for name in NAMES * 2:
        sql = (
            random.choice(("", ";", "/**/;" * 12))
            + spelled(random, template, name)
            + random.choice(("", "; --"))
        )
        expected = verdict(sql, name)
        assert {key: getattr(SqlStatement.of(sql), key) for key in expected} == expected, sql


@pytest.mark.parametrize("seed", range(10))
def test_a_statement_ends_where_sqlite_finds_it_complete(seed):
    random = Random(seed)
    templates = random.choices([*TEMPLATES, *[TRIGGER, f"explain query plan {TRIGGER}"] * 5], k=30)
    script = "".join(spelled(random, template, random.choice(NAMES)) + ";" for template in templates)
    script = script.replace("\ufeff", "").replace("\v", "")  # only SQLite's parser skips them
    ends = [0]
    for end, character in enumerate(script, 1):
        if character == ";" and sqlite3.complete_statement(script[ends[-1] : end]):
            ends.append(end)
    assert [end for _, end in tokenizer.spans(script)] == ends[1:]


@pytest.mark.parametrize(
    "sql", ["savepoint", "savepoint 'a", "savepoint 1", "release a b", "release a; select 1"]
)
def test_a_malformed_savepoint_is_left_to_sqlite(sql):
    assert SqlStatement.of(sql).savepoint is None


def test_searches_skip_comments_and_strings():
    statement = SqlStatement.of("select 'a do update b', \"Date\"/**/(1) /* time( x */ ON/**/conflict")
    assert (statement.contains("on conflict"), statement.contains("do update")) == (True, False)
    assert (statement.calls("date"), statement.calls("time")) == (True, False)
    assert (statement.mentions("date"), statement.mentions("x")) == (True, False)


def test_only_short_statements_are_cached():
    assert SqlStatement.of("select 1") is SqlStatement.of("select 1")
    large = weakref.ref(SqlStatement.of("select 1" + ", 1" * 10_000))
    assert large() is None


@pytest.mark.parametrize("level", [8, 9])
@pytest.mark.parametrize("run", [Database.command, Database.migrate])
def test_commands_split_a_commented_trigger_from_level_9_on(level, run):
    script = "create table t (n); create /*c*/ trigger r after insert on t begin select 1; end;"
    works = level == 9 and run is Database.command
    outcome = nullcontext() if works else pytest.raises(sqlite3.OperationalError, match="incomplete input")
    with closing(Database(None, 10**6)) as db, outcome:
        run(db, lambda _: db.run_script(script), Context(level=level))


@pytest.mark.parametrize("level, changes", [(8, 1), (9, 2)])
def test_a_commented_replace_records_the_deleted_row_from_level_9_on(level, changes):
    machine = Sql()
    machine.load("create table t (n primary key); insert into t values (1)")
    machine.follow("reader", ["t"])
    db = machine.db
    db.command(lambda _: db.execute("replace /*c*/ into t values (1)"), Context(level=level))
    assert db.execute("select count(*) from raftlog_changes where layout").fetchone() == (changes,)
