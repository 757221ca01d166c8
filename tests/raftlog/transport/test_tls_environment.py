"""A client without `tls` uses `RAFTLOG_TLS_*`, and then never sends plaintext."""

import asyncio
import json
from contextlib import closing

import pytest

from raftlog import BlockingClient, CallFailed, Client, TlsFiles
from raftlog.admin import Operator
from raftlog.admin.certificates import Authority
from raftlog.server import Server
from raftlog.transport.tls import BadTlsFiles
from statemachines.counter import Counter
from statemachines.sql import Sql, dbapi
from tests.support.processes import raftlog
from tests.support.servers import member_of_all, options


@pytest.fixture
def node_files(tmp_path, monkeypatch):
    authority = Authority(tmp_path)
    authority.certify_node("node", (), days=1)
    authority.certify_client("ops", days=1)
    for name, file in (("CA", "ca.pem"), ("CERT", "ops.pem"), ("KEY", "ops.key")):
        monkeypatch.setenv(f"RAFTLOG_TLS_{name}", str(tmp_path / file))
    return TlsFiles(tmp_path / "ca.pem", tmp_path / "node.pem", tmp_path / "node.key", mutual=True)


def add_blocking(address):
    with BlockingClient([address], deadline=30) as client:
        return [client.call(Counter.add, 1) for _ in range(20)][-1]


@pytest.mark.real
@pytest.mark.medium
async def test_a_client_uses_the_variables(tmp_path, node_files, monkeypatch):
    async with Server(options(tmp_path / "n1", tls=node_files, single_node=True)) as server:
        address = str(server.address)
        async with Client([address], deadline=30) as client, Operator() as operator:
            assert await client.call(Counter.add, 1) == 1
            assert (await operator.status(address)).name == "n1"
        assert await asyncio.to_thread(add_blocking, address) == 21
        monkeypatch.setenv("RAFTLOG_TLS_KEY", "missing.key")
        with pytest.raises(BadTlsFiles, match=r"missing\.key"):
            await Client([address]).__aenter__()


@pytest.mark.real
@pytest.mark.medium
async def test_a_client_never_falls_back_to_plaintext(tmp_path, node_files, monkeypatch):
    async with Server(options(tmp_path / "n1", single_node=True)) as server:
        address = str(server.address)
        async with (
            Client([address], tls=False, deadline=30) as plain,
            Client([address], deadline=1) as client,
        ):
            assert await plain.call(Counter.add, 1) == 1
            with pytest.raises(CallFailed):
                await client.call(Counter.add, 1)
        monkeypatch.setenv("RAFTLOG_TEST_CLUSTER", json.dumps({"target": address, "tls": {}}))
        async with Client(deadline=30) as client:
            assert await client.call(Counter.add, 1) == 2


@pytest.mark.real
@pytest.mark.medium
@pytest.mark.parametrize("name", ["TLS_CA", "TLS_CERT", "TLS_KEY", "TLS_NAME", "TOKEN"])
async def test_a_database_connection_shares_no_client_from_before_the_variables(tmp_path, monkeypatch, name):
    def connect_twice(address):
        with closing(dbapi.connect(address)) as plain:
            assert plain.execute("select 1").fetchall() == [(1,)]
            monkeypatch.setenv(f"RAFTLOG_{name}", "missing")
            with pytest.raises(BadTlsFiles, match=r"missing|RAFTLOG_TLS_CA is not set"):
                dbapi.connect(address).close()

    async with member_of_all(tmp_path / "n1", Sql, {}) as server:
        await asyncio.to_thread(connect_twice, server.advertised)


@pytest.mark.parametrize("name", ["TLS_CERT", "TLS_KEY", "TLS_NAME", "TOKEN"])
async def test_incomplete_variables_are_rejected(monkeypatch, name):
    monkeypatch.setenv(f"RAFTLOG_{name}", "x")
    with pytest.raises(BadTlsFiles, match="RAFTLOG_TLS_CA is not set"):
        await Client(["127.0.0.1:1"]).__aenter__()
    with pytest.raises(BadTlsFiles, match="RAFTLOG_TLS_CA is not set"):
        Operator()


async def test_an_empty_authority_is_rejected(monkeypatch):
    monkeypatch.setenv("RAFTLOG_TLS_CA", "")
    with pytest.raises(BadTlsFiles, match="RAFTLOG_TLS_CA is empty"):
        await Client(["127.0.0.1:1"]).__aenter__()
    assert "RAFTLOG_TLS_CA is empty" in raftlog("status", "--node", "127.0.0.1:1").err


@pytest.mark.parametrize("tls", ["", {}, True, 0, "ca.pem"])
def test_other_values_do_not_mean_plaintext(tls):
    with pytest.raises(BadTlsFiles, match="tls must be a TlsFiles"), BlockingClient(["127.0.0.1:1"], tls=tls):
        pass


def test_the_settings_of_the_environment(monkeypatch):
    for name, value in (("TLS_CA", "ca.pem"), ("TLS_CERT", ""), ("TLS_NAME", "db"), ("TOKEN", "abc\n")):
        monkeypatch.setenv(f"RAFTLOG_{name}", value)
    assert TlsFiles.from_environment() == TlsFiles("ca.pem", name_override="db", token="abc")
    monkeypatch.delenv("RAFTLOG_TLS_CA")
    with pytest.raises(BadTlsFiles, match="RAFTLOG_TLS_CA is not set"):
        TlsFiles.from_environment()
