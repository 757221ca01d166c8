"""The SQL functions that Django and SQLAlchemy expect have the results that they have there, and stop no node."""

import re
import sqlite3
from base64 import b64encode
from random import Random
from uuid import UUID
from zlib import compress

import pytest

from raftlog import Context, SqlMachine, command
from raftlog.sql.errors import NoValue, TooManySteps
from raftlog.sql.functions.regexp import RegularExpression

AT = "'2024-03-31 01:30:05.25'"
# Two hours east until 2024-03-31 01:00 UTC, then three.
ZONE = "TZif:" + b64encode(
    compress(
        b"TZif2" + bytes(39)
        + b"TZif2" + bytes(15) + b"".join(n.to_bytes(4, "big") for n in (0, 0, 0, 1, 2, 8))
        + (1711846800).to_bytes(8, "big") + b"\1"
        + (7200).to_bytes(4, "big") + b"\0\0" + (10800).to_bytes(4, "big") + b"\1\4" + b"OLD\0NEW\0" + b"\nNEW-3\n"
    )
).decode()  # fmt: skip


class Plain(SqlMachine):
    @command
    def run(self, context: Context, *, sql: str) -> int | float | str | None:
        return self.db.execute(sql).fetchone()[0]


RESULTS = [
    (f"django_date_extract('week_day', {AT})", 1),
    (f"django_datetime_extract('hour', {AT}, '{ZONE}', 'UTC')", 4),
    ("django_datetime_extract('hour', '2024-03-31 00:30:00', '" + ZONE + " -01:00', 'UTC')", 1),
    (f"django_datetime_extract('hour', {AT}, 'UTC-03:30', 'UTC')", 22),
    (f"django_datetime_extract('iso_year', {AT}, null, null)", 2024),
    (f"django_datetime_trunc('week', {AT}, null, null)", "2024-03-25 00:00:00"),
    (f"django_datetime_trunc('minute', {AT}, 'UTC', 'UTC')", "2024-03-31 01:30:00"),
    ("django_date_trunc('quarter', '2024-06-30', null, null)", "2024-04-01"),
    ("django_time_trunc('hour', '12:34:56', null, null)", "12:00:00"),
    (f"django_datetime_cast_time({AT}, null, null)", "01:30:05.250000"),
    ("django_datetime_cast_date('nonsense', null, null)", None),
    ("django_time_extract('second', '12:34:56.7')", 56),
    ("django_time_diff('12:00:00', '11:59:59.5')", 500_000),
    ("django_timestamp_diff('2024-01-02 00:00:00', '2024-01-01 23:59:59')", 1_000_000),
    ("django_format_dtdelta('+', '2024-01-01 00:00:00', 1500000)", "2024-01-01 00:00:01.500000"),
    ("django_format_dtdelta('*', 3, 2.5)", 7.5),
    ("'abc' regexp '^A'", 0),
    ("'abc' regexp '(?i)^A'", 1),
    ("null regexp 'a'", None),
    ("md5('a')", "0cc175b9c0f1b6a831c399e269772661"),
    ("lpad('ab', 5, 'xy')", "xyxab"),
    ("rpad('abc', 2, 'x')", "ab"),
    ("repeat('ab', 2) || reverse('ab')", "ababba"),
    ("bitxor(6, 3)", 5),
    ("sign(-2.5)", -1),
    ("floor(1.5)", 1.0),
    ("(select var_samp(x) from (select 1 as x union select 3 union select null))", 2),
    ("(select any_value(column1) from (values (4), (5)))", 4),
    ("(select bit_and(column1) from (values (6), (null), (3)))", 2),
    ("(select bit_or(column1) from (values (6), (null), (3)))", 7),
    ("(select bit_xor(column1) from (values (6), (null), (3)))", 5),
    ("(select bit_or(column1) from (values (6), ('x'), (3)))", None),
    ("(select bit_and(1) where 0)", None),
    ("(select stddev_samp(x) from (select 1 as x))", None),
]


@pytest.mark.parametrize("sql, result", RESULTS)
def test_results(sql: str, result: object) -> None:
    assert Plain().run(Context(), sql=f"select {sql}") == result


def test_clusters_with_older_nodes_do_not_know_them() -> None:
    machine = Plain()
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match="no such function: md5"):
            machine.run(Context(level=3), sql="select md5('a')")
        with pytest.raises(sqlite3.OperationalError, match="no such function: var_pop"):
            machine.run(Context(level=3), sql="select var_pop(1)")
        assert machine.run(Context(level=3), sql="select floor(1.5)") == 1
        assert machine.run(Context(level=6), sql="select length(md5('a'))") == 32


@pytest.mark.parametrize(
    "call", ["any_value(1)", "bit_and(1)", "bit_or(1)", "bit_xor(1)", "uuidv4()", "uuidv7()"]
)
def test_the_functions_of_django_6_wait_for_their_feature_level(call: str) -> None:
    machine = Plain()
    for _ in range(2):
        with pytest.raises(sqlite3.OperationalError, match="no such function"):
            machine.run(Context(level=6), sql=f"select {call}")
        assert machine.run(Context(level=7), sql=f"select {call}")


@pytest.mark.parametrize("version", [4, 7])
def test_uuids_are_the_same_on_all_nodes_and_differ_between_rows(version: int) -> None:
    sql = f"select group_concat(uuidv{version}()) from (values (1), (2))"
    one, other, later = (Plain().run(Context(index=n, log_time=n * 1000), sql=sql) for n in (7, 7, 8))
    assert one == other
    uuids = [UUID(each) for each in f"{one},{later}".split(",")]
    assert len(set(uuids)) == 4
    assert {each.version for each in uuids} == {version}
    if version == 7:
        assert [each.int >> 80 for each in uuids] == [7, 7, 8, 8]


def test_random_numbers_are_the_same_on_all_nodes() -> None:
    one, other = (Plain().run(Context(index=7), sql="select rand()") for _ in range(2))
    assert one == other != Plain().run(Context(index=8), sql="select rand()")


def test_zones_of_the_node_are_refused() -> None:
    with pytest.raises(sqlite3.OperationalError, match="'Europe/Berlin' depend on the tz database"):
        Plain().run(Context(), sql=f"select django_datetime_extract('hour', {AT}, 'Europe/Berlin', 'UTC')")


@pytest.mark.parametrize(
    "sql", ["select repeat('x', 1 << 40)", "select lpad('', 1 << 40, 'x')", "select md5(1)"]
)
def test_errors_have_our_words(sql: str) -> None:
    with pytest.raises(sqlite3.OperationalError, match=r"^(repeat|lpad|md5)\(\): (no value|a text has)"):
        Plain().run(Context(), sql=sql)


@pytest.mark.medium
def test_no_expression_holds_up_a_node() -> None:
    machine = Plain()
    assert machine.run(Context(), sql=f"select '{'a' * 5000}b' regexp '^(a+)+$'") == 0
    with pytest.raises(TooManySteps):
        machine.run(
            Context(),
            sql="with recursive n (x) as (select 1 union all select x + 1 from n where x < 1000) "
            "select count(repeat('ab', 4000) regexp x || 'c{500}') from n",
        )
    assert machine.run(Context(), sql="select 'a' regexp 'a'") == 1


PIECES = ["a", "b", ".", "[ab]", "[^a]", r"\w", r"\b", r"\B", "^", "$", r"\A", r"\Z", "(?:a|bc)", "(", ")", "|", "*",
          "+", "?", "{2}", "{1,3}", "{0}", "*?", "\n", " ", "(?i:B)", "(?s:.)", "(?m:^)", "(?m:$)",
          r"\d", "é"]  # fmt: skip


@pytest.mark.medium
def test_random_expressions_match_where_those_of_python_do() -> None:
    random, tried = Random(1), 0
    while tried < 3000:
        pattern = "".join(random.choices(PIECES, k=random.randrange(1, 8)))
        try:
            expected = re.compile(pattern)
        except re.error:
            continue
        if re.search(r"[+*?}]\+", pattern):
            continue  # a possessive one
        tried += 1
        ours = RegularExpression(pattern)
        for _ in range(5):
            text = "".join(random.choices("abBc \né1", k=random.randrange(1, 7)))
            assert ours.search(text) == bool(expected.search(text)), (pattern, text)


@pytest.mark.parametrize(
    "pattern", ["(", r"(a)\1", "(?=a)", "(a{1000}){1000}", "(?:(?:){999999999}){999999999}a{3000}"]
)
def test_what_it_does_not_know(pattern: str) -> None:
    with pytest.raises(NoValue):
        RegularExpression(pattern)
