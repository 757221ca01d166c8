"""`raftlog export` against real nodes, from a folder that lacks the class."""

import json
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass

import pytest

from raftlog import Index, Machine, Table, command
from raftlog.client.cluster_file import reserve_ports
from statemachines.kv import KeyValue
from tests.support.polling import wait_until
from tests.support.processes import raftlog, run_program, running_node, succeed

pytestmark = [pytest.mark.real, pytest.mark.slow]

SHOP = """
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated

from raftlog import ConvertedFrom, Machine, RenamedFrom, Table, command


def from_cents(cents: int) -> Decimal:
    return Decimal(cents) / 100


@dataclass
class Order:
    cents: int


class Shop(Machine):
    orders: Table[str, Order]

    @command(shard_by="user")
    def sell(self, user: str) -> None:
        self.orders[user] = Order(250)
"""
NEXT = SHOP.replace(
    "    cents: int\n", '    price: Annotated[Decimal, RenamedFrom("cents"), ConvertedFrom(from_cents)]\n'
).replace("Order(250)", "Order(Decimal(3))")
USERS = ("ada", "bob", "eve", "joe")


def test_the_rows_come_from_the_code_in_force(tmp_path):
    address, file = f"127.0.0.1:{reserve_ports(1)[0]}", tmp_path / "out.db"
    for folder, source in ("old", SHOP), ("new", NEXT):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "exported_shop.py").write_text(source)
    flags = [f"--machine={each}" for each in ("exported_shop:Shop", "carts=exported_shop:Shop", "kv")]
    flags += ["--shards=carts=2", "--replicas=carts=1", f"--listen={address}", f"--initial-cluster={address}"]

    def export(*words, cwd=tmp_path):
        done = run_program(
            [sys.executable, "-m", "raftlog", "export", address, "--to", file, *words], cwd=cwd
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def select(sql):
        with closing(sqlite3.connect(file)) as database:
            return database.execute(sql).fetchall()

    with running_node(tmp_path / "n1", *flags, environ={"PYTHONPATH": str(tmp_path / "old")}):
        wait_until(
            lambda: raftlog("tables", "--machine=carts", "--node", address).code == 0, 300, interval=0.5
        )
        for machine, user in [("shop", "ann"), *(("carts", user) for user in USERS)]:
            succeed("call", "sell", user, "--machine", machine, "--node", address, "--timeout=120")
        assert "--machine" in raftlog("export", address, "--to", file).error
        assert "has no tables" in raftlog("export", address, "--to", file, "--machine=kv").error

        result = json.loads(export("--machine=carts", "--json"))
        assert [source["name"] for source in result["sources"]] == ["carts.0", "carts.1"]
        assert [(table["rows"], table["columns"]) for table in result["tables"]] == [
            (4, ["key", "shard", "cents"])
        ]
        assert select("select key, cents from orders order by key") == [(user, 250) for user in USERS]
        assert "--replace" in raftlog("export", address, "--to", file, "--machine=shop").error

        shown = export("--machine=shop", "--replace", "--class=exported_shop:Shop", cwd=tmp_path / "new")
        assert "orders: 1 row\n" in shown
        assert select("select key, price from orders") == [("ann", "2.5")]
    assert sorted(each.name for each in tmp_path.iterdir()) == ["n1", "new", "old", "out.db"]


@pytest.mark.raft_cluster(machine=KeyValue, nodes=1, roles={"app": "write"})
def test_only_an_administrator_may_export(raft_cluster, tmp_path):
    tls = raft_cluster.tls("app")
    flags = ["--tls-ca", tls.ca, "--tls-cert", tls.cert, "--tls-key", tls.key]
    assert "admin" in raftlog("export", *raft_cluster.addresses, "--to", tmp_path / "out.db", *flags).error
    assert not list(tmp_path.glob("out.db*"))


@dataclass
class User:
    email: str
    age: int


class Users(Machine):
    users: Table[int, User]
    by_email = Index[str, int, User]("users", "email", unique=True)
    by_age = Index[int, int, User]("users", "age")

    @command
    def put(self, id: int, email: str, age: int) -> None:
        self.users[id] = User(email, age)


class Unindexed(Users):
    name = "Users"
    by_email = by_age = None


@pytest.mark.raft_cluster(machine=Users, in_process=True)
def test_indexes_are_not_exported(raft_cluster, tmp_path):
    rows, file = [(1, "bob", 30), (2, "ann", 30), (3, "eve", 20)], tmp_path / "out.db"
    with raft_cluster.client() as client:
        client.call_many(Users.put, rows)
    words = ["export", *raft_cluster.addresses, "--to", file, "--replace"]
    for options in ([], ["--with-secrets"], [f"--class={__name__}:Unindexed"]):
        succeed(*words, *options)
        with closing(sqlite3.connect(file)) as database:
            tables = database.execute("select name from sqlite_schema where type = 'table' order by name")
            assert tables.fetchall() == [("raftlog_export",), ("users",)]
            assert database.execute("select * from users order by key").fetchall() == rows
    assert "has no table 'by_age'" in raftlog(*words, "--table=by_age").error


IN_A_TEST = """
import subprocess, sys
import pytest
from exported_shop import Shop

@pytest.mark.raft_cluster(machine=Shop, in_process=True)
def test_export(raft_cluster):
    with raft_cluster.client() as client:
        client.call(Shop.sell, "ann")
    assert b"orders: 1 row" in subprocess.check_output([sys.executable, "-m", "raftlog", "export", "--to=out.db"])
"""


def test_the_same_local_class_stands_in_for_a_node_without_sources(tmp_path):
    (tmp_path / "exported_shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(IN_A_TEST)
    done = run_program([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"], cwd=tmp_path)
    assert "1 passed" in done.stdout, done.stdout
