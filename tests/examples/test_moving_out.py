"""Follows the export commands of examples/moving_out/README.md on a real cluster and a real etcd."""

import json
import shutil
import socket
import sqlite3
import subprocess
from base64 import b64decode
from contextlib import closing

import pytest

from raftlog import BlockingClient
from statemachines.kv import KeyValue
from statemachines.sql import dbapi
from tests.docs.reader import follow
from tests.support.processes import TIMEOUT

KEYS = {"app/color": b"red\n", "empty": b"", "-like a flag": b"\x00\xff"}
ROW = (2**40, "thé", 1234567.891, b"\x00\xff")


@pytest.fixture
def etcd(tmp_path, monkeypatch):
    """Start an etcd on loopback, and point `etcdctl` at it."""
    if not (shutil.which("etcd") and shutil.which("etcdctl")):
        pytest.skip("needs etcd and etcdctl")
    with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
        clients, peers = (f"http://127.0.0.1:{each.getsockname()[1]}" for each in (first, second))
    monkeypatch.setenv("ETCDCTL_ENDPOINTS", clients)
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    command = [
        "etcd",
        f"--data-dir={tmp_path / 'etcd'}",
        f"--listen-client-urls={clients}",
        f"--advertise-client-urls={clients}",
        f"--listen-peer-urls={peers}",
        f"--initial-advertise-peer-urls={peers}",
        f"--initial-cluster=default={peers}",
    ]
    with subprocess.Popen(command) as server:
        yield
        server.kill()


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.usefixtures("etcd")
def test_the_exports_contain_the_rows_and_keys_of_the_cluster(tmp_path):
    def populate():
        with BlockingClient(tmp_path / "demo-move") as client:
            for key, value in KEYS.items():
                client.call(KeyValue.put, key, value)
        with closing(dbapi.connect(str(tmp_path / "demo-move"))) as database:
            database.execute(
                "create table orders (id integer primary key, item text, price real, photo blob)"
            )
            database.execute("insert into orders values (?, ?, ?, ?)", ROW)
            database.commit()

    follow("examples/moving_out/README.md", tmp_path, populate=populate)

    with closing(sqlite3.connect(tmp_path / "shop.db")) as exported:
        assert exported.execute("select * from orders").fetchall() == [ROW]
    copied = json.loads(
        subprocess.check_output(["etcdctl", "get", "", "--prefix", "-w", "json"], timeout=TIMEOUT)
    )["kvs"]
    assert {b64decode(each["key"]).decode(): b64decode(each.get("value", "")) for each in copied} == KEYS
