"""With either `pragma foreign_keys`, migration tools leave the same rows as on `sqlite3`, or keep more."""

import sqlite3
import subprocess
import sys
import warnings
from contextlib import closing, nullcontext
from functools import partial

import pytest

from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.support import ROOT

SCHEMA = """
    CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT, age INTEGER);
    CREATE TABLE post (id INTEGER PRIMARY KEY, author INTEGER REFERENCES person (id) ON DELETE CASCADE);
    CREATE TABLE pet (id INTEGER PRIMARY KEY, owner INTEGER REFERENCES person (id) ON DELETE SET NULL);
    insert into person values (1, 'ann', 30), (2, 'ben', 40); insert into post values (1, 1), (2, 2);
    insert into pet values (1, 2)
"""


def engine_of(connection):
    import sqlalchemy

    url = "sqlite://" if isinstance(connection, sqlite3.Connection) else "raftlog:///unused"
    return sqlalchemy.create_engine(url, creator=lambda: connection, poolclass=sqlalchemy.StaticPool)


def with_alembic(connection):
    from alembic import migration, operations

    with engine_of(connection).connect() as db:
        op = operations.Operations(migration.MigrationContext.configure(db))
        with op.batch_alter_table("person", recreate="always") as batch:
            batch.alter_column("name", nullable=False)
        db.commit()
        yield
        op.drop_table("person")
        db.commit()
        yield


def with_peewee(connection, *, atomic):
    import peewee
    from playhouse import migrate

    connection.isolation_level = None
    db = peewee.SqliteDatabase("unused", factory=lambda *_, **__: connection)
    migrator = migrate.SqliteMigrator(db)
    for operation in (
        migrator.add_not_null("person", "name"),
        migrator.drop_column("person", "age", legacy=True),
    ):
        with db.atomic() if atomic else nullcontext():
            migrate.migrate(operation)
        yield


def with_pandas(connection, *, wrap):
    import pandas as pd

    target = wrap(connection)
    for table in ("person", "person", "post"):
        frame = pd.read_sql_query(f"select * from {table} where id = 1", target)
        frame.to_sql(table, target, if_exists="replace", index=False)
        yield


def with_sqlite_utils(connection):
    import sqlite_utils

    db = sqlite_utils.Database(connection)
    db["person"].transform(not_null={"name"}, drop={"age"})
    yield
    db["person"].duplicate("saved")
    db["person"].drop()
    yield
    db["person"].insert({"id": 1}, pk="id")
    db["post"].transform(rename={"id": "number"})
    yield


TOOLS = {
    "alembic": with_alembic,
    "peewee": partial(with_peewee, atomic=False),
    "peewee in a transaction": partial(with_peewee, atomic=True),
    "pandas": partial(with_pandas, wrap=lambda connection: connection),
    "pandas with sqlalchemy": partial(with_pandas, wrap=engine_of),
    "sqlite-utils": with_sqlite_utils,
}


def rows_after_each_step(connection, tool, value):
    with closing(connection):
        connection.executescript(f"{SCHEMA}; pragma foreign_keys = {value}")
        for _ in TOOLS[tool](connection):
            tables = connection.execute("select name from sqlite_schema where type = 'table'").fetchall()
            yield {name: connection.execute(f"select * from {name}").fetchall() for (name,) in tables}


ATOMIC_REBUILDS = ("alembic", "peewee in a transaction")
CASES = [(tool, "off") for tool in TOOLS] + [(tool, "on") for tool in TOOLS if tool not in ATOMIC_REBUILDS]
NUMPY_CASES = [(tool, value) for tool, value in CASES if tool.startswith(("pandas", "sqlite-utils"))]


def assert_same_rows_as_on_sqlite3(tool, value):
    with warnings.catch_warnings():
        warnings.filterwarnings("error", "drop table")
        warnings.filterwarnings("ignore", "pandas only supports SQLAlchemy")
        expected = list(rows_after_each_step(sqlite3.connect(":memory:"), tool, value))
        found = list(rows_after_each_step(connect(LocalClient(replicas=1)), tool, value))
    assert found == expected, (tool, value, found, expected)
    assert any(rows["post"] == [] for rows in found) == (value == "on"), (tool, value, found)


@pytest.mark.parametrize("tool, value", [case for case in CASES if case not in NUMPY_CASES])
def test_a_migration_leaves_the_same_rows_as_on_sqlite3(tool, value):
    assert_same_rows_as_on_sqlite3(tool, value)


@pytest.mark.medium
@pytest.mark.real
def test_pandas_and_sqlite_utils_leave_the_same_rows_as_on_sqlite3():
    """Both load NumPy, so they get their own process. Otherwise the embedded nodes of later tests would not fork."""
    program = f"from {__name__} import *\nfor case in NUMPY_CASES: assert_same_rows_as_on_sqlite3(*case)"
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)


@pytest.mark.filterwarnings("error:drop table")
@pytest.mark.parametrize("tool", ATOMIC_REBUILDS)
def test_a_rebuild_in_a_transaction_keeps_the_rows_with_foreign_keys_on(tool):
    expected = next(rows_after_each_step(sqlite3.connect(":memory:"), tool, "off"))
    assert next(rows_after_each_step(connect(LocalClient(replicas=1)), tool, "on")) == expected


@pytest.mark.filterwarnings("ignore:drop table")
@pytest.mark.parametrize("said", ["", "pragma foreign_keys = on"])
def test_restoring_the_value_that_was_read_does_not_change_what_a_rebuild_keeps(said):
    def posts_after_rebuild(connection):
        with closing(connection):
            connection.executescript(f"{SCHEMA}; {said}")
            for _ in range(2):
                (value,) = connection.execute("pragma foreign_keys").fetchone()
                connection.execute("pragma foreign_keys = off")
                connection.execute(f"pragma foreign_keys = {value}")
            connection.executescript("""
                begin; create table new (id integer primary key, name, age); insert into new select * from person;
                drop table person; create table person (id integer primary key, name, age);
                insert into person select * from new; commit
            """)
            return connection.execute("select * from post").fetchall()

    assert posts_after_rebuild(connect(LocalClient(replicas=1))) == posts_after_rebuild(
        sqlite3.connect(":memory:")
    )
