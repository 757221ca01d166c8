"""Real nodes behind TCP proxies: only the loss of the leader itself causes an election."""

import asyncio
import time
from contextlib import ExitStack, suppress
from random import Random

import pytest

from raftlog import Client
from raftlog.admin import Operator
from raftlog.admin.bootstrap import initialise
from raftlog.client.cluster_file import reserve_ports
from statemachines.kv import KeyValue
from tests.support.processes import running_node


class Proxy:
    def __init__(self, port, target):
        self.port, self.target, self.address = port, target, f"127.0.0.1:{port}"
        self.connections = []

    async def start(self):
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", self.port)

    def stop(self):
        self.server.close()
        for connection in self.connections:
            connection.abort()

    async def serve(self, reader, writer):
        self.connections.append(writer.transport)
        with suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection("127.0.0.1", self.target)
            await asyncio.gather(copy(reader, to_node), copy(from_node, writer))
        writer.transport.abort()
        self.connections.remove(writer.transport)


async def copy(reader, writer):
    try:
        while data := await reader.read(1 << 16):
            writer.write(data)
    finally:
        writer.transport.abort()


async def disturb(proxies, nodes, seconds):
    random, addresses = Random(1), [proxy.address for proxy in proxies]
    for proxy in proxies:
        await proxy.start()
    async with Operator() as operator, Client(addresses, deadline=60) as client:
        await initialise(operator, addresses)
        await client.call(KeyValue.put, "k", b"")
        [before], end = (await operator.status(addresses[0])).groups, time.monotonic() + seconds
        while time.monotonic() < end:
            await asyncio.sleep(random.expovariate(5))
            random.choice([connection for proxy in proxies for connection in proxy.connections]).abort()
            await client.call(KeyValue.put, "k", b"")
        for proxy in proxies:
            await asyncio.sleep(2)
            proxy.stop()
            await asyncio.sleep(0.4)
            await proxy.start()
        await asyncio.sleep(2)
        statuses = [await operator.status(address) for address in addresses]
        assert {status.groups[0].term for status in statuses} == {before.term}
        nodes[[status.node_id for status in statuses].index(statuses[0].groups[0].leader)].process.kill()
        await asyncio.sleep(0.5)
        await client.options(deadline=10).call(KeyValue.put, "k", b"")
    for proxy in proxies:
        proxy.stop()


@pytest.mark.real
@pytest.mark.parametrize(
    "seconds, timeout",
    [pytest.param(5, "30s", marks=pytest.mark.slow), pytest.param(600, "1s", marks=pytest.mark.accept)],
)
def test_resets_and_restarts_of_proxies_cause_no_election(tmp_path, seconds, timeout):
    ports = reserve_ports(6)
    proxies = [Proxy(*ports[at::3]) for at in range(3)]
    with ExitStack() as stack:
        nodes = []
        for proxy in proxies:
            flags = (
                f"--listen=127.0.0.1:{proxy.target}",
                f"--advertise={proxy.address}",
                f"--election-timeout={timeout}",
            )
            nodes.append(stack.enter_context(running_node(tmp_path / f"n{proxy.port}", *flags)))
        for node in nodes:
            node.event("listening")
        asyncio.run(disturb(proxies, nodes, seconds))
