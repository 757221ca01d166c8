"""The port of a machine's front end: access control, and calls of the front end to its node."""

import ssl
from contextlib import AsyncExitStack

import pytest

from raftlog import Machine, command
from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.certificates import Authority
from raftlog.client.cluster_file import reserve_addresses, reserve_ports
from raftlog.node.limits import NodeLimits
from raftlog.server import Address, BadOptions, CannotServe, ServeOptions, Server
from raftlog.transport.tls import TlsFiles
from tests.raftlog.server.front_end.support import Lines, exchange, port_of
from tests.support.polling import until
from tests.support.servers import HERE
from tests.support.servers import options as node_options

pytestmark = pytest.mark.real


def options(tmp_path, **more):
    (port,) = reserve_ports(1)
    initial = InitialCluster((f"127.0.0.1:{port}",), 1)
    more = {"machine": Lines, "listen": Address("127.0.0.1", port), "initial": initial, **more}
    return node_options(tmp_path / "data", front_end=HERE, **more)


@pytest.mark.medium
async def test_front_end_calls_enter_the_log_in_order(tmp_path):
    async with Server(options(tmp_path)) as server:  # the client comes before the cluster is made, and waits
        assert await exchange(port_of(server), "a b c d\ne f\n\n") == "a b c d e f"
        assert server._context.front_end_connections == 0


@pytest.mark.medium
async def test_clients_are_known_by_their_certificates(tmp_path):
    authority = Authority(tmp_path)
    authority.certify_node("n1", (), days=1)
    for name in ("writer", "reader"):
        authority.certify_client(name, days=1)
    tls = TlsFiles(tmp_path / "ca.pem", tmp_path / "n1.pem", tmp_path / "n1.key", mutual=True)
    (tmp_path / "access.toml").write_text('[write]\nnames = ["writer"]\n[read]\nnames = ["reader"]\n')

    def shown(name):
        context = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        if name:
            context.load_cert_chain(tmp_path / f"{name}.pem", tmp_path / f"{name}.key")
        return context

    async with Server(options(tmp_path, tls=tls)) as server:
        assert await exchange(port_of(server), "a\n\n", shown("reader")) == "a"
        assert await exchange(port_of(server), "b\n\n", shown(None)) == ""
    async with Server(options(tmp_path, tls=tls, access=tmp_path / "access.toml")) as server:
        assert await exchange(port_of(server), "c\n\n", shown("writer")) == "a c"
        assert await exchange(port_of(server), "d\n\n", shown("reader")) == ""


@pytest.mark.medium
async def test_invalid_front_end_options_are_refused(tmp_path):
    with pytest.raises(BadOptions, match="anyone on the network"):
        ServeOptions(data_dir=tmp_path, machine=Lines, front_end=Address("10.0.0.1", 9092))
    with pytest.raises(BadOptions, match="--advertise-front-end"):
        ServeOptions(data_dir=tmp_path, machine=Lines, front_end=Address("0.0.0.0", 9092), insecure=True)
    async with Server(options(tmp_path)) as server:
        taken = Address("127.0.0.1", port_of(server))
        with pytest.raises(CannotServe, match="in use; choose another port"):
            async with Server(ServeOptions(data_dir=tmp_path / "other", machine=Lines, front_end=taken)):
                pass


class Blobs(Machine):
    tcp_front_end = f"{__name__}:BlobsFrontEnd"
    total: int = 0

    @command
    def add(self, data: bytes) -> int:
        self.total += len(data)
        return self.total


class BlobsFrontEnd:
    """Adds as many bytes as it is told."""

    def __init__(self, node):
        self.node = node

    async def run(self):
        """Nothing is due."""

    async def serve(self, reader, writer):
        writer.write(b"%d" % await self.node.call(0, Blobs.add, bytes(int(await reader.readline()))))


@pytest.mark.slow
async def test_the_largest_command_of_a_front_end_reaches_every_node(tmp_path):
    addresses = tuple(reserve_addresses(3))
    async with AsyncExitStack() as stack:
        servers = []
        for number, address in enumerate(addresses):
            more = {
                "listen": Address.parse(address),
                "initial": InitialCluster(addresses, 3),
                "front_end": HERE,
            }
            server = Server(node_options(tmp_path / f"n{number}", Blobs, **more))
            servers.append(await stack.enter_async_context(server))
        await until(lambda: all(server.node and server.node.serving for server in servers), timeout=60)
        size = NodeLimits().command - 16
        for number, server in enumerate(servers, 1):
            assert await exchange(port_of(server), f"{size + 16}\n") == ""
            assert await exchange(port_of(server), f"{size}\n") == str(number * size)
        await until(lambda: len({server.node.applied(0) for server in servers}) == 1, timeout=60)
