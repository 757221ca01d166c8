"""SQL statements have the same result on all replicas, whatever their clocks, Python versions and builds of SQLite."""

import sqlite3
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from raftlog import Context, SqlMachine, check_machine, command, encode_call, query
from raftlog.machine.applying.applier import Applier
from raftlog.past.levels import RELEASE_0_2, RELEASE_0_5
from raftlog.sql.errors import NotReplicable
from tests.support.logs import Log, sessionless

AT = 1_700_000_000_123_456
"""2023-11-14 22:13:20.123456"""
DAY = 86_400_000_000


class Plain(SqlMachine):
    @command
    def run(self, context: Context, *, sql: str) -> str:
        return str(self.db.execute(sql).fetchall())

    @command
    def run_and_go_on(self, sql: str) -> None:
        with suppress(sqlite3.Error):
            self.db.execute(sql)

    @command
    def run_part(self, sql: str) -> str:
        with suppress(sqlite3.Error), self.db.part():
            return str(self.db.execute(sql).fetchall())
        return ""


def at(time: int, **other: Any) -> Context:
    return Context(log_time=time, **other)


PRESENT = [
    ("unixepoch()", 1700000000),
    ("unixepoch('now')", 1700000000),
    ("unixepoch('NOW')", 1700000000),
    ("unixepoch(cast('now' as blob))", 1700000000),
    ("date()", "2023-11-14"),
    ("time('now', '+1 hour')", "23:13:20"),
    ("datetime('now', 'auto', 'start of day')", "2023-11-14 00:00:00"),
    ("current_timestamp", "2023-11-14 22:13:20"),
    ("strftime('%s')", "1700000000"),
    ("strftime('%f', 'now')", "20.123"),
    ("round(julianday() - julianday('2023-11-14'), 3)", 0.926),
    ("datetime('today')", None),
    ("datetime(null)", None),
]
SUBSECONDS = [
    ("unixepoch('subsec')", 1700000000.123),
    ("unixepoch('SubSecond')", 1700000000.123),
    ("unixepoch(cast('subsec' as blob))", 1700000000.123),
    ("unixepoch('subsec', '+1 second')", 1700000001.123),
    ("datetime('subsec')", "2023-11-14 22:13:20.123"),
    ("datetime('now', 'subsec')", "2023-11-14 22:13:20.123"),
    ("strftime('%s', 'subsec')", "1700000000.123"),
    ("timediff('subsec', '2023-11-14')", "+0000-00-00 22:13:20.123"),
]
"""Since SQLite 3.42 and 3.43."""


@pytest.mark.parametrize("code, value", PRESENT + SUBSECONDS)
def test_sql_functions_for_the_current_time_use_log_time(code: str, value: object) -> None:
    if (code, value) in SUBSECONDS and sqlite3.sqlite_version_info < (3, 43):
        assert "20" not in Plain().run(at(AT), sql=f"select {code.replace('timediff', 'datetime')}")
    else:
        assert Plain().run(at(AT), sql=f"select {code}") == str([(value,)])


TABLE = """create table visits (id integer primary key, at text default (date('now')), word text,
    check (date(at) is not null))"""
INDEXES = [
    "create index by_day on visits (date(at))",
    "create index by_month on visits (lower(word), strftime('%Y-%m', at, '+1 day')) where date(at) > '2020'",
    "alter table visits add column day as (date(at)); create index by_day on visits (day)",
]


@pytest.mark.parametrize("definition", INDEXES)
def test_an_index_may_use_dates_but_not_the_present(definition: str) -> None:
    """It would not be found again on another day, and SQLite would call the database corrupt."""
    machine = Plain()
    for script in (TABLE, "insert into visits (at) values ('2023-11-01')", *definition.split(";")):
        machine.run(at(AT), sql=script)
    machine.run(at(AT), sql="insert into visits (word) values ('now')")
    for sql in (
        "insert into visits (at) values ('now')",
        "insert into visits (at) values ('n' || 'OW')",
        "insert into visits (at) values (cast('subsec' as blob))",
        "update visits set at = 'now'",
        "insert into visits (id) values (1) on conflict do update set at = 'now'",
    ):
        with pytest.raises(NotReplicable, match="non-deterministic use of"):
            machine.run(at(AT), sql=sql)
    assert (
        machine.run(at(AT), sql="select at from visits where date(at) = date('now')") == "[('2023-11-14',)]"
    )
    assert machine.run(at(AT), sql="pragma integrity_check") == "[('ok',)]"
    machine.run(at(AT + DAY), sql="delete from visits where date(at) = date('now', '-1 day') or id = 1")
    assert machine.run(at(AT), sql="select count(*) from visits") == "[(0,)]"


@pytest.mark.parametrize(
    "index",
    [
        "(date('now'))",
        "(date())",
        "(at) where at < datetime('now')",
        "(strftime('%Y'))",
        "(date('n' || 'ow'))",
    ],
)
def test_an_index_on_the_current_time_refuses_rows(index: str) -> None:
    machine = Plain()
    machine.run(at(AT), sql=TABLE)
    machine.run(at(AT), sql=f"create index i on visits {index}")
    with pytest.raises(NotReplicable, match="non-deterministic use of"):
        machine.run(at(AT), sql="insert into visits default values")
    machine.run(at(AT), sql="drop index i")
    machine.run(at(AT), sql="insert into visits default values")
    with pytest.raises(NotReplicable, match="non-deterministic use of"):
        machine.run(at(AT), sql=f"create index i on visits {index}")


@pytest.mark.medium
def test_replicas_with_indexes_on_dates_agree() -> None:
    scripts = (
        TABLE,
        *INDEXES[:2],
        "insert into visits (word) values ('one')",
        "insert into visits (at) values ('now')",
        "alter table visits rename column at to seen",
        "alter table visits rename to seen",
        "insert into seen (seen) values ('now')",
        "drop index by_day",
        "drop index by_month",
        "insert into seen (seen) values ('now')",
        "create table days (at, day as (date(at)) unique)",
        "insert into days values ('2023-11-01'), ('now')",
        "alter table seen drop column word",
    )
    check_machine(Plain, [encode_call(Plain.run, sql=sql) for sql in scripts], faults=True)


@pytest.mark.parametrize("definition", INDEXES)
@pytest.mark.parametrize("change", ["drop table visits", "alter table visits rename to old"])
def test_a_table_with_an_index_on_dates_can_be_dropped_or_renamed(definition: str, change: str) -> None:
    machine = Plain()
    for script in (TABLE, *definition.split(";")):
        machine.run(at(AT), sql=script)
    with pytest.raises(sqlite3.OperationalError, match="no such trigger"):  # as old logs have recorded
        machine.run(at(AT, level=RELEASE_0_5 - 1), sql=change)
    for script in (change, TABLE, "insert into visits (at) values ('now')"):
        machine.run(at(AT), sql=script)
    if "old" in change:
        with pytest.raises(NotReplicable, match="non-deterministic use of"):
            machine.run(at(AT), sql="insert into old (at) values ('now')")


def test_a_new_replica_runs_a_migration_that_drops_a_table_with_an_index_on_dates() -> None:
    class Migrated(Plain):
        migrations = (f"{TABLE}; {INDEXES[0]}", "drop table visits")

    assert Migrated().run(at(AT), sql="select name from sqlite_schema") == "[]"


def test_earlier_feature_levels_keep_the_rules_of_their_releases() -> None:
    """A node of an earlier release would do the same, and so did those that wrote the log."""
    machine = Plain()
    machine.run(at(AT), sql=TABLE)
    with pytest.raises(sqlite3.OperationalError, match="non-deterministic functions prohibited"):
        machine.run(at(AT, level=RELEASE_0_2 - 1), sql=INDEXES[0])
    machine.run(at(AT, level=RELEASE_0_2), sql=INDEXES[0])


class Values(SqlMachine):
    migrations = ("create table pairs (id integer primary key, a, b)",)

    @command
    def add(self, sql: str, values: list[int]) -> list[tuple[int, int]]:
        return self.db.execute(sql, values).fetchall()

    @command
    def add_many(self, sql: str, rows: list[list[int]]) -> int:
        return self.db.executemany(sql, rows).rowcount

    @query
    def pairs(self) -> list[tuple[int, int]]:
        return self.db.execute("select a, b from pairs order by id").fetchall()


@pytest.mark.parametrize("places", [":a, :b", ":a, ?", "?, :b", "$a, @b", "?, ?2"])
def test_named_placeholders_accept_values_by_position(places: str) -> None:
    """Python refuses that since 3.14."""
    machine = Values()
    insert = f"insert into pairs (a, b) values ({places}) -- :c"
    machine.add(insert, [1, 2])
    assert machine.add_many(insert, [[1, 2], [1, 2]]) == 2
    assert machine.pairs() == [(1, 2)] * 3


def test_a_query_does_not_see_the_id_of_the_last_insert() -> None:
    class Asking(Values):
        @query
        def last(self) -> int | None:
            return self.db.execute("select 1").lastrowid

    machine = Asking()
    machine.add("insert into pairs (id) values (?)", [5])
    assert machine.last() == 0


def test_executemany_ignores_returned_rows() -> None:
    """Python 3.11 counts none then, and later ones fail at the second."""
    machine = Values()
    assert machine.add_many("insert into pairs (a) values (?) returning id", [[1], [2], [3]]) == 3
    assert len(machine.pairs()) == 3


@pytest.mark.parametrize(
    "sql, why",
    [
        (f"values {','.join(['(?)'] * 32_767)}", "too many SQL variables"),
        (f"select {' or '.join(['1'] * 1002)}", "Expression tree is too large"),
        (f"select max({','.join(['1'] * 128)})", "too many arguments on function max"),
    ],
)
def test_limits_of_sqlite_do_not_depend_on_its_build(sql: str, why: str) -> None:
    with pytest.raises(sqlite3.OperationalError, match=why):
        Plain().run(at(AT), sql=sql)


LAST = 9_223_372_036_854_775_807


@pytest.mark.parametrize(
    "sql",
    [
        f"insert into log values ({LAST})",
        f"insert into log values ({LAST}), (2)",
        f"insert into log values ({LAST}), (2) returning id",
        f"update log set id = {LAST}",
        f"update log set rowid = {LAST}",
        f"insert into tea values ({LAST - 1})",
    ],
)
def test_the_highest_row_id_is_refused(sql: str) -> None:
    """SQLite would give further rows of the table ids by chance."""
    machine = Plain()
    for definition in (
        "create table log (id integer primary key)",
        "create table tea (amount)",
        "create trigger logs after insert on tea begin insert into log values (new.amount + 1); end",
    ):
        machine.run(at(AT), sql=definition)
    machine.run(at(AT), sql="insert into tea values (0)")
    for run in (partial(machine.run, at(AT)), machine.run_and_go_on):
        with pytest.raises(NotReplicable, match="log has a row with the id"):
            run(sql=sql)
    machine.run(at(AT), sql="insert into tea values (1)")


class Searched(SqlMachine):
    max_steps = 600_000
    migrations = ("create virtual table texts using fts5 (text)",)

    @command
    def fill(self, rows: int) -> None:
        self.db.execute(
            "with recursive n (i) as (select 1 union all select i + 1 from n limit ?)"
            " insert into texts select 'word' || i from n",
            (rows,),
        )


@pytest.mark.medium
def test_steps_that_virtual_tables_took_before_do_not_count() -> None:
    """They keep statements, and SQLite goes on counting the steps of those."""
    check_machine(
        Searched,
        [encode_call(Searched.fill, rows) for rows in range(14_000, 14_600, 200)],
        faults=True,
        hash_seeds=(),
    )


def test_an_index_that_fails_does_not_hide_the_statistics_that_a_restored_replica_reads() -> None:
    rows = "with recursive n (i) as (select 0 union all select i + 1 from n where i < 25)"
    commands = (
        "create table t (id integer primary key, a, b, c default 1)",
        f"{rows} insert into t (a, b) select i % 5, '2023' from n",
        "create index sorted on t (a collate nocase desc, abs(b))",
        "analyze",
        "create unique index refused on t (b) where a > 1",
    )
    lived, restored, log = Applier(Plain), Applier(Plain), Log()
    for sql in commands:
        lived.apply(log.entry(sessionless(encode_call(Plain.run_part, sql))))
    restored.restore(lived.write(lived.capture()))
    asked = log.entry(
        sessionless(encode_call(Plain.run_part, "select x.a, y.b from t x, t y where x.id <= y.b limit 9"))
    )
    assert lived.apply(asked) == restored.apply(asked)
