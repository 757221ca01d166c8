"""`pragma case_sensitive_like` gives the results and column names of `sqlite3`."""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from random import Random
from typing import Any

import pytest

from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import outcome

ATOMS = (
    "'a'", "'A'", "'a%'", "'%'", "'it''s like'", "a", "t.a", '"like"', "t.like", "end", "by", "null", "1", "1e+0", ".5",
)  # fmt: skip
FORMS = (
    "{} like {}", "{} NOT LIKE {}", "{} like({})", "{} like /* like */ {} -- like\n", "({} like ({}) escape 'A' || '')",
    "{} || {}", "{} + {}", "{} = {}", "{} <> {}", "{} != {}", "{} <= {}", "{} and {}", "{} is not {}", "{} isnull",
    "- {}", "(not {})", "({})", "upper({})", "{} collate nocase", "cast({} as text)", "(select {})", "{} in ({})",
    "case when {} then {} else {} end", "{} between ({}) and {}", "exists (select 1 where {})",
)  # fmt: skip


@pytest.fixture
def both() -> Iterator[tuple[Any, Any]]:
    with closing(connect(LocalClient(replicas=1))) as ours, closing(sqlite3.connect(":memory:")) as theirs:
        for each in ours, theirs:
            each.executescript("""
                create table t (a, like, end, by as (a));
                insert into t values ('a', 'A', 'a_'), ('Ab', 'a%', 'A%'), (1, 0, null);
                pragma case_sensitive_like = true;
            """)
        yield ours, theirs


def expression(random: Random, depth: int) -> str:
    if not depth or random.random() < 0.2:
        return random.choice(ATOMS)
    return random.choice(FORMS).format(*(expression(random, depth - 1) for _ in range(3)))


def test_random_patterns(both: tuple[Any, Any]) -> None:
    random = Random(0)
    for _ in range(2000):
        pattern = "".join(random.choices("aAé%%__*?[]^-\\\0", k=random.randrange(5)))
        text = "".join(random.choice([each, each, each, each.swapcase(), "", "a"]) for each in pattern)
        values = text, pattern, text, pattern, random.choice([*"\\%_*[aé", None])
        ours, theirs = (
            each.execute("select ? like ?, ? like ? escape ?", values).fetchall() for each in both
        )
        assert ours == theirs, values


def test_random_expressions(both: tuple[Any, Any]) -> None:
    random = Random(0)
    for _ in range(1000):
        sql = f"select {expression(random, 2)} like {expression(random, 3)} from t"
        assert outcome(both[0], sql) == outcome(both[1], sql), sql


def test_writes_names_and_switching_off(both: tuple[Any, Any]) -> None:
    for sql in (
        "select like, a like like, a like, 1 as like from t where like like 'a%' order by like desc",
        "select a like max(a) filter (where a like 'A%') over () || '%' from t",
        "update t set like = 5 where a like 'A%' returning a like 'a%'",
        "create index partial on t (a) where a like 'a%'",
        "pragma case_sensitive_like",
        "pragma case_sensitive_like = off",
        "delete from t where a like 'A%'",
        "commit",
    ):
        if sql.startswith("create"):  # which SQLite rejects after this pragma
            both[0].execute(sql)
        else:
            assert outcome(both[0], sql) == outcome(both[1], sql), sql


@pytest.mark.parametrize(
    "sql", ["like('a', 'A')", "1 like not 0", "1 like 1 escape 'ab'", "1 like (", "1 like 1 escape"]
)
def test_other_forms_fail(both: tuple[Any, Any], sql: str) -> None:
    with pytest.raises(sqlite3.DatabaseError):
        both[0].execute(f"select {sql}")
