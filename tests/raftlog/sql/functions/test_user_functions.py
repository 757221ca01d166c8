"""A class's SQL functions reach every connection, and appear at the same log position on every replica."""

import sqlite3
from pathlib import Path
from typing import Any

import pytest

from raftlog import Context, Database, MachineRefused, SqlFunction, SqlMachine
from raftlog.machine.applying.class_versions import ClassVersions
from raftlog.machine.applying.faults import CallInterrupted
from statemachines.sql import Sql, Statement

MISSING = "no such function: f"


class Product:
    result = 1

    def step(self, value: int) -> None:
        self.result *= value

    def finalize(self) -> int:
        return self.result


class MovingProduct(Product):
    value = Product.finalize

    def inverse(self, value: int) -> None:
        self.result //= value


def interrupt() -> None:
    raise CallInterrupted


class Extended(Sql):
    sql_functions = (
        SqlFunction("f", str.upper, since=3),
        SqlFunction("f", str.title, since=2),
        SqlFunction("product", Product, since=2),
        SqlFunction("moving", MovingProduct, since=2),
        SqlFunction("interrupt", interrupt, since=2),
    )


class Successor(Extended, predecessor=Sql):
    pass


def read(db: Database, sql: str = "select f('ab')") -> Any:
    try:
        return db.query(lambda: db.execute(sql).fetchall()[-1][0])
    except sqlite3.OperationalError as error:
        return str(error)


def restored(machine: Any, versions: ClassVersions, version: int) -> Any:
    copy = versions.new_machine(version)
    copy.restore(machine.write(machine.capture()), version)
    return copy


@pytest.mark.parametrize("cls", [Extended, Successor])
def test_every_connection_follows_the_version(cls: type[Sql], tmp_path: Path) -> None:
    versions = ClassVersions(cls, tmp_path)
    machine = versions.new_machine(1)
    for version, expected in enumerate([MISSING, "Ab", "AB"], 1):
        machine = versions.migrate(machine, version)
        pooled, copy = machine.db.reader(), restored(machine, versions, machine.snapshot_version(version))
        for db in machine.db, pooled, machine.db.reader_for_thread(1000), copy.db:
            assert read(db) == (MISSING if type(machine) is Sql else expected)
        machine.db.return_reader(pooled)
    assert type(machine) is cls


def test_an_earlier_command_is_not_redone_with_a_new_function() -> None:
    machine = ClassVersions(Extended).new_machine(1)
    machine.execute([Statement("create table t (a not null)")])
    machine.execute_each([Statement("insert into t values (f('ab'))")])
    machine.reach_version(2)
    machine.execute([Statement("create table forces_a_redo (a)")])
    assert read(machine.db, "select count(*) from t") == 0


@pytest.mark.parametrize("fails", [False, True])
def test_a_migration_brings_its_functions(fails: bool, tmp_path: Path) -> None:
    class Names(SqlMachine):
        migrations = ("create table t (a)", "create unique index i on t (f(a))")
        sql_functions = (SqlFunction("f", str.title, since=2),)

    def insert(db: Database, text: str, level: int) -> None:
        db.command(lambda _: db.execute("insert into t values (?)", [text]), Context(level=level))

    versions = ClassVersions(Names, tmp_path)
    machine = versions.new_machine(1)
    insert(machine.db, "ab", 6)
    if fails:
        insert(machine.db, "AB", 6)
        with pytest.raises(sqlite3.IntegrityError):
            machine.reach_version(2)
    else:
        machine.reach_version(2)
    for each in machine, restored(machine, versions, 2):
        insert(each.db, "cd", 7)
        assert read(each.db) == (MISSING if fails else "Ab")
        assert read(each.db, "pragma integrity_check") == "ok"


def test_functions_need_level_7() -> None:
    db = Extended().db
    assert [db.command(lambda _: read(db), Context(level=level)) for level in (6, 7)] == [MISSING, "AB"]


def test_aggregates_and_errors() -> None:
    db, rows = Extended().db, "from (values (2), (3), (4))"
    assert read(db, f"select product(column1) {rows}") == 24
    assert read(db, f"select moving(column1) over (rows 1 preceding) {rows}") == 12
    with pytest.raises(CallInterrupted):
        read(db, "select interrupt()")
    assert read(db, "select f(1)") == "user-defined function raised exception"


@pytest.mark.parametrize(
    "functions, message",
    [
        ({"f": abs}, "write a list"),
        ([SqlFunction("LOWER", abs, since=1)], "built-in"),
        ([SqlFunction("regexp", abs, since=1)], "built-in"),
        ([SqlFunction("f", abs, since=2)], "add a migration"),
    ],
)
def test_invalid_classes(functions: object, message: str) -> None:
    with pytest.raises(MachineRefused, match=message):
        type("Invalid", (SqlMachine,), {"migrations": [""], "sql_functions": functions})
