"""A connection accepts functions, and explains why a statement cannot call them."""

import sqlite3

import pytest

from tests.statemachines.sql.in_process_client import LocalClient, connect


@pytest.mark.parametrize("method", ["create_function", "create_aggregate", "create_window_function"])
def test_only_a_call_fails(method: str) -> None:
    connection = connect(LocalClient())
    for name in "Slug", "regexp":
        getattr(connection, method)(name, 2, object)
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


def test_shadowing_a_builtin_warns() -> None:
    with pytest.warns(RuntimeWarning, match="built-in function LOWER"):
        connect(LocalClient()).create_function("LOWER", 1, str.lower)
