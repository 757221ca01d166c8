"""A client without `tls` reaches clusters with and without TLS in a shell that exports `RAFTLOG_TLS_*`."""

import asyncio

import pytest

from raftlog import BlockingClient, CallFailed, Client, TlsFiles
from raftlog.admin.certificates import Authority
from raftlog.server import Server
from raftlog.transport.client.link import LinkBroken, LinkDenied
from raftlog.transport.client.optional_tls import OptionalTlsDialer
from raftlog.transport.tls import BadTlsFiles
from statemachines.counter import Counter
from tests.support.servers import options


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
@pytest.mark.parametrize("has_tls", [True, False])
def test_a_client_uses_tls_if_the_node_does(tmp_path, node_files, monkeypatch, has_tls):
    async def run():
        tls = node_files if has_tls else None
        async with Server(options(tmp_path / "n1", tls=tls, single_node=True)) as server:
            address = str(server.address)
            async with Client([address], deadline=30) as client:
                assert await client.call(Counter.add, 1) == 1
            assert await asyncio.to_thread(add_blocking, address) == 21
            monkeypatch.setenv("RAFTLOG_TLS_KEY", "missing.key")
            async with Client([address], deadline=2 if has_tls else 30) as client:
                if has_tls:
                    with pytest.raises(CallFailed, match=r"RAFTLOG_TLS_.*missing\.key"):
                        await client.call(Counter.add, 1)
                else:
                    assert await client.call(Counter.add, 1) == 22

    asyncio.run(run())


def test_a_dialer_never_returns_to_plaintext(node_files):
    attempts = []

    class Recording:
        def __init__(self, tls):
            self.tls = tls

        async def dial(self, address, purpose):
            attempts.append(self.tls is not None)
            raise LinkDenied if self.tls and address == "up" else LinkBroken

    dialer = OptionalTlsDialer(Recording)
    for address, error in (("down", LinkBroken), ("up", LinkDenied), ("down", LinkBroken)):
        with pytest.raises(error):
            asyncio.run(dialer.dial(address))
    assert attempts == [False, True, False, True, True]


def test_the_settings_of_the_environment(monkeypatch):
    for name, value in (("TLS_CA", "ca.pem"), ("TLS_CERT", ""), ("TLS_NAME", "db"), ("TOKEN", "abc\n")):
        monkeypatch.setenv(f"RAFTLOG_{name}", value)
    assert TlsFiles.from_environment() == TlsFiles("ca.pem", name_override="db", token="abc")
    monkeypatch.delenv("RAFTLOG_TLS_CA")
    with pytest.raises(BadTlsFiles, match="RAFTLOG_TLS_CA is not set"):
        TlsFiles.from_environment()
