"""The pragmas that travel with a transaction act as in `sqlite3`, on every replica and for one connection only."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import pytest

from raftlog import Context
from tests.statemachines.sql import in_process_client
from tests.statemachines.sql.in_process_client import LocalClient, connect
from tests.statemachines.sql.support import outcome

SCHEMA = """
    create table t (n);
    create trigger down after insert on t when new.n > 0 begin insert into t values (new.n - 1); end;
    create table r0 (x);
    create view v as select x from r0;
"""
STATEMENTS = (
    *("pragma recursive_triggers = {value}", "PRAGMA main.legacy_alter_table({value});") * 2,
    *("pragma recursive_triggers", "pragma legacy_alter_table"),
    *("insert into t values (3)", "alter table r0 rename to r1", "alter table r1 rename to r0"),
    *("select count(*) from t", "select sql from sqlite_schema where name = 'v'"),
    *("begin", "commit", "rollback", "savepoint s", "rollback to s"),
)


@pytest.mark.parametrize("seed", range(20))
def test_random_programs(seed: int, tmp_path: Path) -> None:
    random, client = Random(seed), LocalClient(tmp_path if seed % 2 else None, replicas=1)
    level = random.choice(["", None])
    ours, done = connect(client, isolation_level=level), []
    with closing(sqlite3.connect(":memory:", isolation_level=level, cached_statements=0)) as theirs:
        for each in ours, theirs:
            each.executescript(SCHEMA)
        for _ in range(80):
            done.append(
                random.choice(STATEMENTS).format(value=random.choice(["ON", "'yes'", 2, "off", 0, "what"]))
            )
            assert outcome(ours, done[-1]) == outcome(theirs, done[-1]), "\n".join(done)
        for each in ours, theirs:
            each.commit()
        for sql in "select * from t", "select sql from sqlite_schema":
            assert client.replicas[0].db.execute(sql).fetchall() == theirs.execute(sql).fetchall()


def test_other_connections_are_unaffected() -> None:
    client = LocalClient(replicas=1)
    connect(client).executescript(f"{SCHEMA} pragma recursive_triggers = on; insert into t values (3)")
    connect(client).executescript("insert into t values (3)")
    assert connect(client).execute("select count(*) from t").fetchone() == (4 + 2,)


def test_foreign_keys_can_follow_in_a_transaction_of_sqlalchemy() -> None:
    connection = connect(LocalClient())
    connection.begin()
    connection.execute("pragma legacy_alter_table = on")
    connection.execute("pragma foreign_keys = off")
    assert connection.execute("pragma foreign_keys").fetchone() == (0,)


def test_defer_foreign_keys_ends_with_its_transaction() -> None:
    connection = connect(LocalClient(replicas=1))
    connection.execute("create table t (id integer primary key, parent references t)")
    for id in 1, 3:
        connection.executescript(
            f"begin; pragma defer_foreign_keys = on; insert into t values ({id}, {id + 1})"
        )
        assert connection.execute("pragma defer_foreign_keys").fetchone() == (1,)
        connection.execute("insert into t values (null, null)")
        connection.commit()
    assert connection.execute("pragma defer_foreign_keys").fetchone() == (0,)


@pytest.mark.parametrize("name", ["recursive_triggers", "legacy_alter_table", "case_sensitive_like"])
def test_turning_on_needs_level_7(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    connection = connect(LocalClient())
    with monkeypatch.context() as patch:
        patch.setattr(in_process_client, "Context", partial(Context, level=6))
        connection.execute(f"pragma {name} = off")
        with pytest.raises(sqlite3.OperationalError, match="feature level 7"):
            connection.execute(f"pragma {name} = on")
    connection.execute(f"pragma {name} = on")


def test_shadow_tables_can_be_described() -> None:
    connection = connect(LocalClient(replicas=1))
    connection.executescript("create virtual table words using fts5 (body); begin immediate")
    assert [name for _, name, *_ in connection.execute("pragma table_info(words_data)")] == ["id", "block"]
    connection.commit()
