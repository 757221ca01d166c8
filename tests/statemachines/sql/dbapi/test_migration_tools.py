"""With either `pragma foreign_keys`, migration tools leave the same rows as on `sqlite3`, or keep more."""

import sqlite3
from contextlib import closing, nullcontext
from functools import partial

import pytest

from tests.statemachines.sql.in_process_client import LocalClient, connect

SCHEMA = """
    CREATE TABLE person (id INTEGER PRIMARY KEY, name TEXT, age INTEGER);
    CREATE TABLE post (id INTEGER PRIMARY KEY, author INTEGER REFERENCES person (id) ON DELETE CASCADE);
    CREATE TABLE pet (id INTEGER PRIMARY KEY, owner INTEGER REFERENCES person (id) ON DELETE SET NULL);
    insert into person values (1, 'ann', 30), (2, 'ben', 40); insert into post values (1, 1), (2, 2);
    insert into pet values (1, 2)
"""


def engine_of(connection):
    sqlalchemy = pytest.importorskip("sqlalchemy")
    url = "sqlite://" if isinstance(connection, sqlite3.Connection) else "raftlog:///unused"
    return sqlalchemy.create_engine(url, creator=lambda: connection, poolclass=sqlalchemy.StaticPool)


def with_alembic(connection):
    migration, operations = (pytest.importorskip(f"alembic.{name}") for name in ("migration", "operations"))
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
    peewee, migrate = pytest.importorskip("peewee"), pytest.importorskip("playhouse.migrate")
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
    pandas, target = pytest.importorskip("pandas"), wrap(connection)
    for table in ("person", "person", "post"):
        frame = pandas.read_sql_query(f"select * from {table} where id = 1", target)
        frame.to_sql(table, target, if_exists="replace", index=False)
        yield


def with_sqlite_utils(connection):
    db = pytest.importorskip("sqlite_utils").Database(connection)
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


@pytest.mark.filterwarnings("ignore:pandas only supports SQLAlchemy")
@pytest.mark.parametrize(
    "tool, value",
    [(tool, "off") for tool in TOOLS] + [(tool, "on") for tool in TOOLS if tool not in ATOMIC_REBUILDS],
)
def test_a_migration_leaves_the_same_rows_as_on_sqlite3(tool, value, recwarn):
    expected = list(rows_after_each_step(sqlite3.connect(":memory:"), tool, value))
    assert list(rows_after_each_step(connect(LocalClient(replicas=1)), tool, value)) == expected
    assert any("post lost 2 rows" in str(each.message) for each in recwarn) == (value == "on")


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
