"""SQL scripts, such as the dumps of SQLite's tools, are divided into commands by their transactions."""

import pytest

from raftlog import SqlMachine
from raftlog.sql.text.scripts import ForeignKeyPragmas, SqlScript, foreign_key_pragmas
from raftlog.sql.text.tokenizer import statements


def commands(text: str, *, whole: bool = False) -> list[str]:
    """The numbers of the statements in each command."""
    script = SqlScript(whole=whole)
    made = [script.add(each) for each in statements(text)]
    assert script.waiting == 0, "a transaction is open"
    return [" ".join(str(number) for number, _ in each) for each in [*made, script.rest()] if each]


@pytest.mark.parametrize(
    "text, expected",
    [
        ("select 1; begin; select 3; select 4; commit; select 6", ["1", "3 4", "6"]),
        ("BEGIN IMMEDIATE TRANSACTION; a; END TRANSACTION; begin/**/exclusive; b; commit;", ["2", "5"]),
        (
            "begin; a; rollback; b; begin; c; savepoint x; d; rollback to x; e; release x; commit",
            ["4", "6 10"],
        ),
        ('savepoint "A b"; a; savepoint [c]; b; release c; c; release savepoint `a b`; d', ["2 4 6", "8"]),
        (
            "pragma foreign_keys=off; begin; a; commit; b; PRAGMA main.foreign_keys ( 'ON' ); c",
            ["1 3 5", "7"],
        ),
        ("begin; pragma foreign_keys=0; a; pragma foreign_keys=1; b; commit; c", ["2 3 5 7"]),
        ("pragma foreign_keys = no; a; select 'begin'; rollback", ["1 2 3 4"]),
        ("pragma defer_foreign_keys=on; begin; pragma defer_foreign_keys=on; a; commit", ["3 4"]),
        ("pragma journal_mode = wal; vacuum; pragma table_info(t); pragma foreign_keys", ["3", "4"]),
        ("commit; rollback; release x; rollback to y", ["1", "2", "3", "4"]),
        (
            "begin; create table if not exists sqlite_sequence (x); delete from sqlite_sequence; end",
            ["2 2 3"],
        ),
    ],
)
def test_statements_of_a_transaction_are_one_command(text: str, expected: list[str]) -> None:
    """What cannot be meant stays, for SQLite to refuse."""
    assert commands(text) == expected


def test_a_script_may_be_one_command() -> None:
    assert commands("a; begin; b; commit; pragma foreign_keys=on; c", whole=True) == ["1 3 6"]


def test_a_transaction_without_an_end_waits() -> None:
    script = SqlScript()
    assert [script.add(each) for each in ("begin", "a", "b")] == [[], [], []]
    assert (script.waiting, script.is_open) == (2, True)


@pytest.mark.parametrize(
    "text, expected",
    [
        ("pragma foreign_keys = OFF; select 'drop table x'", ForeignKeyPragmas(off=True)),
        ("pragma defer_foreign_keys=1; pragma foreign_keys", ForeignKeyPragmas(deferred=True)),
        (
            'DROP TABLE IF EXISTS main."A b"; create table n (x)',
            ForeignKeyPragmas(dropped=frozenset(["a b"])),
        ),
        (
            "create table n (x); drop table t; alter table main.n rename to 'T'",
            ForeignKeyPragmas(True, False, frozenset("t")),
        ),
        (
            "drop table if exists t; create table if not exists t (x)",
            ForeignKeyPragmas(True, False, frozenset("t")),
        ),
        (
            "alter table t rename to o; create table t (x); drop table o",
            ForeignKeyPragmas(True, False, frozenset("t")),
        ),
        ("drop table t; alter table n rename column x to t", ForeignKeyPragmas(dropped=frozenset("t"))),
    ],
)
def test_foreign_key_pragmas_of_a_script_are_recognised(text: str, expected: ForeignKeyPragmas) -> None:
    assert foreign_key_pragmas(statements(text)) == expected


class Shop(SqlMachine):
    migrations = (
        """create table customers (id integer primary key); insert into customers values (1);
        create table orders (customer references customers on delete cascade); insert into orders values (1)""",
        """create table new (id integer primary key, name text); insert into new (id) select id from customers;
        drop table customers; alter table new rename to customers""",
    )


def test_a_migration_that_rebuilds_a_table_keeps_the_rows_that_refer_to_it() -> None:
    assert Shop().db.execute("select * from orders").fetchall() == [(1,)]


@pytest.mark.parametrize(
    "written, read",
    [
        (r"unistr('it''s \\ \u000a\u00E9'),-Inf", "'it''s \\ \né',-9e999"),
        (r"'unistr(''\u000a''),Inf,',unistr('\0041')", r"'unistr(''\u000a''),Inf,',unistr('\0041')"),
        (r"unistr('\u0000''')", "cast(x'0027' as text)"),
    ],
)
def test_values_in_the_dumps_of_late_releases(written: str, read: str) -> None:
    assert (
        SqlScript().add(f'INSERT INTO "o\'k" VALUES({written})')[0].text
        == f'INSERT INTO "o\'k" VALUES({read})'
    )
