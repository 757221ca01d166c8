"""A real node behind a narrow tunnel with a large buffer, in which gRPC's pings wait behind the data."""

import asyncio
from contextlib import suppress
from random import Random

import pytest

from raftlog import Client
from raftlog.client.options import ClientLimits
from statemachines.kv import KeyValue
from tests.support.processes import TIMEOUT, initialise_cluster, running_node

BYTES_PER_SECOND = 20_000
VALUE = Random(1).randbytes(14 * BYTES_PER_SECOND)


async def copy_slowly(reader, writer):
    try:
        while data := await reader.read(BYTES_PER_SECOND // 10):
            await asyncio.sleep(len(data) / BYTES_PER_SECOND)
            writer.write(data)
    finally:
        writer.transport.abort()


async def transfer(address):
    connections = []

    async def serve(reader, writer):
        connections.append(asyncio.current_task())
        with suppress(OSError, asyncio.CancelledError):
            from_node, to_node = await asyncio.open_connection(*address.rsplit(":", 1), limit=len(VALUE))
            await asyncio.gather(copy_slowly(reader, to_node), copy_slowly(from_node, writer))

    async with Client([address], deadline=TIMEOUT) as client:
        await client.call(KeyValue.put, "down", VALUE)
    async with await asyncio.start_server(serve, "127.0.0.1", limit=len(VALUE)) as tunnel:
        # Without a session, a broken connection fails the upload. The limits allow for a busy host.
        limits = ClientLimits(silence_timeout=60, dial_timeout=60)
        entrance = "{}:{}".format(*tunnel.sockets[0].getsockname())
        async with Client([entrance], deadline=TIMEOUT, session=False, follow=False, limits=limits) as client:
            _, entry = await asyncio.gather(
                client.call(KeyValue.put, "up", VALUE), client.call(KeyValue.get, "down")
            )
    assert entry.value == VALUE
    await asyncio.gather(*connections)


@pytest.mark.real
@pytest.mark.slow
def test_a_transfer_outlasts_the_pings_that_wait_behind_it(tmp_path):
    with running_node(tmp_path / "node") as node:
        initialise_cluster(node)
        asyncio.run(transfer(node.event("listening")["address"]))
