"""A database with an end of a link, as its other clients see it."""

from unittest.mock import Mock

import pytest

from statemachines.sql import Sql, change_recorder
from tests.statemachines.sql.in_process_client import LocalClient, connect


def test_a_migration_commits_although_rows_are_copied_meanwhile():
    client = LocalClient(replicas=1)
    connection = connect(client)
    connection.execute("create table t (a)")
    connection.execute("insert into t values (1)")
    connection.commit()
    client.call(Sql.open_source, "link:1", "topics", "t")
    connection.execute("begin")
    connection.execute("alter table t add column b")
    connection.execute("update t set b = 2")
    client.call(Sql.copy_source, "link:1")
    connection.commit()
    assert connection.execute("select * from t").fetchall() == [(1, 2)]


@pytest.mark.parametrize("level", [11, 12])
@pytest.mark.parametrize(
    "change, is_related",
    [
        ("create table other (a)", False),
        ("alter table plain add column b", False),
        ("create unique index i on plain (a)", False),
        ("create view v as select * from plain", False),
        ("alter table SOURCE add column b", True),
        ("alter table 'Früh' add column b", True),
        ('alter table "Ärger" add column b', True),
        ("alter table plain add column b references parent on delete cascade", True),
        ("drop index if exists raftlog_changes_latest_key", True),
        ("alter table plain rename to renamed", True),
        ("create trigger more after insert on plain begin select 1; end", True),
        ("create virtual table words using fts5 (a)", True),
    ],
)
def test_only_a_related_schema_change_recreates_the_triggers(change, is_related, level, monkeypatch):
    client = LocalClient(replicas=1)
    client.use_level(level)
    connection = connect(client)
    for table in ("Source", "Ärger", "früh", "plain", "parent"):
        connection.execute(f"create table {table} (a primary key)")
    connection.commit()
    client.call(Sql.open_source, "link:1", "topics", "Source")
    client.call(Sql.open_source, "link:2", "topics", "Ärger")
    client.call(Sql.follow, "reader", ["früh"])
    add_triggers = Mock(wraps=change_recorder.add_triggers)
    monkeypatch.setattr(change_recorder, "add_triggers", add_triggers)
    connection.execute(change)
    connection.commit()
    assert add_triggers.called == (is_related or level == 11)
