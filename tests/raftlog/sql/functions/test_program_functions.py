"""The functions of peewee, MLflow and Airflow exist from feature level 7 on."""

import sqlite3

import pytest

from raftlog import Context, Database


def evaluate(expression: str, level: int) -> object:
    db = Database(None, 1_000_000)
    return db.command(lambda _: db.execute(f"select {expression}").fetchone()[0], Context(level=level))


@pytest.mark.parametrize(
    "expression, value",
    [
        ("date_part('year', '2024-05-06')", 2024),
        ("date_part('hour', '2024-05-06T07:08:09.5+02:00')", 7),
        ("date_part('minute', '07:08')", 8),
        ("date_part('day', null)", None),
        ("date_trunc('month', '2024-05-06 07:08:09')", "2024-05-01 00:00:00"),
        ("uuid4() glob '????????-????-4???-????-????????????' and uuid4() != uuid4()", 1),
        ("raftlog_glob('a%*')", "a*[*]"),
    ],
)
def test_values(expression: str, value: object) -> None:
    assert evaluate(expression, 7) == value
    with pytest.raises(sqlite3.OperationalError, match="no such function"):
        evaluate(expression, 6)


@pytest.mark.parametrize("percent, value", [(0, 1), (75, 3), (100, 4)])
def test_percentile(percent: int, value: float) -> None:
    assert evaluate(f"percentile(column1, {percent}) from (values (4), (null), (1), (2))", 7) == value
