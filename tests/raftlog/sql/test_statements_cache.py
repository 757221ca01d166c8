"""A replica that still has a statement prepared answers like a replica that was just restored from a snapshot."""

import sqlite3
from random import Random

import pytest

from raftlog import SqlMachine, command, encode_call
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.applying.applier import Applier
from raftlog.past.levels import RELEASE_0_5
from tests.support.logs import Log, sessionless

TABLE = "create table a (id integer primary key, b)"
INSERT = "insert into a (b) values (?)"
STATEMENTS = [
    INSERT,
    "insert into a (b) values (?) returning *",
    "insert or rollback into a values (1, ?)",
    "insert into a (b) values ('now')",
    "insert into a (c) values (?)",
    "insert into b values (?)",
    "update a set b = :b",
    "delete from a where b = ?",
    "select * from a where b = ?",
    "select * from c",
    "select date('now')",
    "select zeroblob(1 << 30) from a",
    "with n as (select ?) insert into a (b) select * from n",
    "create table if not exists b (id references a)",
    "create view c as select * from a",
    "create index by_day on a (date(b))",
    "create trigger t after insert on a begin select raise(abort, 'no'); end",
    "alter table a add c",
    "alter table a drop c",
    "alter table a rename to old",
    "drop table if exists b",
    "drop view c",
    "drop index by_day",
    "alter table a add day as (date(b))",
    "create virtual table v using fts5(b)",
    "insert into v values (?)",
    "drop table v",
    "pragma foreign_keys = off",
    "pragma defer_foreign_keys = on",
    "explain query plan select * from a where b = ?",
    "select changes(), last_insert_rowid()",
    "analyze",
    "pragma table_info(a)",
    "pragma user_version = 3",
    "pragma user_version",
]
PARAMETERS = {
    "none": (),
    "one": (1,),
    "two": (1, 2),
    "named": {"other": 1},
    "too large": (1 << 70,),
    "too long": (bytes((16 << 20) + 1),),
    "unsupported": (object,),
    "not Unicode": ("\ud800",),
}
ROWS = {
    "no rows": [],
    "rows": [(1,), (2,)],
    "empty rows": [(), ()],
    "one empty row": [()],
    "bad first row": [(1, 2)],
    "bad last row": [(1,), (1, 2)],
}


class Tolerant(SqlMachine):
    @command
    def run(self, steps: list[tuple[str, str]]) -> list[str]:
        """Run each statement with the named parameters or rows, and describe what happened."""
        outcomes = []
        for sql, form in steps:
            try:
                many = form in ROWS
                cursor = (
                    self.db.executemany(sql, ROWS[form]) if many else self.db.execute(sql, PARAMETERS[form])
                )
                outcomes.append(repr((cursor.fetchall(), cursor.rowcount)))
            except (sqlite3.Error, ValueError, OverflowError) as error:
                outcomes.append(f"{type(error).__name__}: {error}")
        return outcomes


def first_difference(commands, level=LEVEL):
    """Return the first command whose result or state depends on a restore just before it, with both results."""
    lived, log = Applier(Tolerant, versions=Versions(level)), Log()
    for steps in commands:
        restored = Applier(Tolerant, versions=Versions(level))
        restored.restore(lived.write(lived.capture()))
        entry = log.entry(sessionless(encode_call(Tolerant.run, steps)))
        results = [replica.apply(entry) for replica in (lived, restored)]
        states = [b"".join(replica.write(replica.capture())) for replica in (lived, restored)]
        if results[0] != results[1] or states[0] != states[1]:
            return steps, results
    return None


def after_drop(form):
    return [
        [(TABLE, "none"), (INSERT, "one"), (INSERT, "rows")],
        [("drop table a", "none")],
        [(INSERT, form)],
    ]


@pytest.mark.parametrize("form", [*PARAMETERS, *ROWS])
def test_a_statement_whose_table_is_gone_fails_in_the_same_way(form) -> None:
    assert first_difference(after_drop(form)) is None


def test_earlier_levels_answer_as_their_releases_did() -> None:
    """Below the feature level of the fix, a cached statement must still succeed, because old logs recorded that."""
    assert first_difference(after_drop("no rows"), RELEASE_0_5 - 1) is not None


@pytest.mark.parametrize("form", PARAMETERS)
@pytest.mark.parametrize("before", ["select * from missing", "insert into a values (1, 1)"])
def test_an_invalid_parameter_does_not_repeat_the_previous_error(before, form) -> None:
    commands = [[(TABLE, "none")], [(INSERT, "one")], [(before, "none"), (INSERT, form)]]
    assert first_difference(commands) is None


@pytest.mark.parametrize("empty", ["", ";", "-- a comment"])
def test_an_empty_statement_does_not_repeat_the_previous_error(empty) -> None:
    commands = [[(TABLE, "none"), (INSERT, "one")], [(empty, "none")]]
    assert first_difference([*commands, [("insert into a values (1, 1)", "none"), (empty, "none")]]) is None


@pytest.mark.parametrize("sql", ["insert into a (b) values ('now')", "select date('now')"])
def test_an_index_that_executemany_has_created_is_like_any_other(sql) -> None:
    index = "create index by_day on a (date(b))"
    assert first_difference([[(TABLE, "none")], [(index, "one empty row")], [(sql, "none")]]) is None


def test_an_error_that_the_class_is_handling_does_not_replace_a_new_error() -> None:
    try:
        raise OverflowError
    except OverflowError:
        assert Tolerant().run([(INSERT, "one")]) == ["OperationalError: no such table: a"]


@pytest.mark.parametrize(
    "seeds", [pytest.param(20, marks=pytest.mark.slow), pytest.param(1000, marks=pytest.mark.accept)]
)
def test_a_restore_changes_no_result(seeds) -> None:
    forms = [*PARAMETERS, *ROWS, *["none", "one"] * 5]
    for seed in range(seeds):
        random = Random(seed)
        statements = [TABLE, "drop table a", *random.sample(STATEMENTS, 3)]
        commands = [
            [(random.choice(statements), random.choice(forms)) for _ in range(random.randint(1, 4))]
            for _ in range(20)
        ]
        assert first_difference([[(TABLE, "none")], *commands]) is None, seed
