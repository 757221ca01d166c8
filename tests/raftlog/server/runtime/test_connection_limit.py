"""The limit on client connections: those beyond it are refused with a reason, and the node keeps files for itself."""

import asyncio
import socket
from contextlib import AsyncExitStack

import aiohttp
import pytest
import uvloop

from raftlog.client import Client, Failed, Ok
from raftlog.server.runtime.connection_limit import MAX_CONNECTIONS, RESERVED_FILES, ConnectionLimit
from statemachines.counter import Counter
from tests.support.processes import initialise_cluster, running_node
from tests.support.servers import HERE, member


@pytest.mark.parametrize("files", [64, 110, 256, 1_024, 4_096, 65_536])
def test_client_connections_leave_open_files_for_the_node_itself(files):
    connections = ConnectionLimit(files=files)
    assert 0 < connections.max_served < connections.max_accepted
    assert connections.max_accepted <= files - min(RESERVED_FILES, files * 3 // 4)
    assert connections.max_served >= {1_024: 900, 65_536: MAX_CONNECTIONS}.get(files, 0)


@pytest.mark.medium
@pytest.mark.real
def test_connections_beyond_the_limit_are_refused_until_others_close(tmp_path):
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:  # as `raftlog serve` does
        runner.run(crowd(tmp_path))


@pytest.mark.medium
@pytest.mark.real
def test_a_node_outlasts_more_connections_than_it_has_files(tmp_path):
    served = ConnectionLimit(files=128).max_served

    async def overload(address):
        async with AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(Client([address], deadline=60)) for _ in range(served)]
            for client in clients:
                await client.call(Counter.add, 1)
            for _ in range(128):
                stack.enter_context(socket.create_connection(address.split(":")))
            for client in clients:
                await client.call(Counter.add, 1)
        async with Client([address], deadline=60) as late:
            return await late.call(Counter.add, 1)

    with running_node(tmp_path, "--machine", "statemachines.counter:Counter", max_files=128) as node:
        initialise_cluster(node)
        assert asyncio.run(overload(node.event("listening")["address"])) == 2 * served + 1
    assert "Too many open files" not in "".join(node.lines)


async def crowd(tmp_path):
    async with member(tmp_path, http=HERE) as server, Client([server.advertised], deadline=30) as second:
        nodes = [server.advertised]
        async with Client(nodes, deadline=30) as first:
            assert isinstance(await first.outcome(Counter.add, 1), Ok)
            server._context.connections.max_served = 1
            async with Client(nodes, deadline=3) as hasty:
                refused = await hasty.outcome(Counter.add, 1)
            assert isinstance(refused, Failed)
            assert "serves 1 connections of clients" in str(refused)
            waiting = asyncio.get_running_loop().create_task(second.outcome(Counter.add, 1))
            code, told = await ask(server, "status")
            assert code == 200, "operators and probes find room"
            assert "serves 1 connections of clients" in told
            idle = [await asyncio.open_connection("127.0.0.1", server.http_address.port) for _ in range(12)]
            code, told = await ask(server, "status")
            assert (code, "serves 1 connections of clients" in told) == (503, True)
            assert await ask(server, "livez") == (200, '{"alive": true}'), "or it would be restarted"
            for _, writer in idle:
                writer.close()
        assert isinstance(await waiting, Ok)


async def ask(server, path):
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://{server.http_address}/{path}") as answer,
    ):
        return answer.status, await answer.text()
