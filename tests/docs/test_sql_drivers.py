"""Runs the examples of docs/sql-drivers.md on a node, and those for other programs in this process."""

import sqlite3
from types import SimpleNamespace

import pytest

from raftlog.client.cluster_file import FORMAT, ClusterFile, NodeEntry
from statemachines.sql.dbapi.shared_clients import CLIENTS
from tests.docs.pages import blocks
from tests.statemachines.sql.in_process_client import LocalClient
from tests.support.processes import initialise_cluster, running_node


@pytest.mark.medium
@pytest.mark.real
def test_the_examples_run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with running_node(tmp_path / "demo-sql" / "n1", "--machine", "statemachines.sql:Sql") as server:
        initialise_cluster(server)
        address = str(server.event("listening")["address"])
        ClusterFile(FORMAT, (NodeEntry("n1", address),)).write(tmp_path / "demo-sql")
        names = {}
        for section in "replace-sqlite3", "sqlalchemy", "transactions":
            (block,) = blocks(f"sql-drivers#{section}", "python")
            exec(block, names)  # noqa: S102 - the manual's own code
        connection = names["connection"]
        assert connection.execute("select * from account").fetchall() == [("ann", 90), ("ben", 35)]
        names["engine"].dispose()
        connection.close()


def test_the_examples_for_programs_run(monkeypatch):
    client, names = LocalClient(), {}
    monkeypatch.setattr(CLIENTS, "acquire", lambda *_: (None, client))
    # peewee passes these arguments on to `sqlite3.connect`.
    names["peewee"] = SimpleNamespace(SqliteDatabase=sqlite3.connect)
    names["sqlite_utils"] = SimpleNamespace(Database=lambda connection: connection)
    for block in blocks("sql-drivers#other-programs", "python"):
        with monkeypatch.context() as patch:  # one block replaces this function, which the node needs
            patch.setattr(sqlite3, "connect", sqlite3.connect)
            exec(block, names)  # noqa: S102 - the manual's own code
            if "sqlite3.connect =" in block:
                other = sqlite3.connect("other.db")
    client.machine = names["MySql"]()
    for connection in names["models"], names["tables"], other:
        assert connection.execute("select title('ann')").fetchone() == ("Ann",)
