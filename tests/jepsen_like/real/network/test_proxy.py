"""The proxies between real nodes: a cut path holds streams back and a slow one delays them; no byte is lost or
reordered."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from random import Random

import pytest

from jepsen_like.faults.links import between
from jepsen_like.real.network.network import Network
from jepsen_like.real.network.proxy import delay
from tests.support.polling import until

pytestmark = pytest.mark.real


@asynccontextmanager
async def echo_server() -> AsyncIterator[str]:
    """A server that sends back what it gets; where it listens."""

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while piece := await reader.read(1 << 16):
            writer.write(piece)
            await writer.drain()
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(echo, "127.0.0.1", 0)
    host, port = server.sockets[0].getsockname()
    async with server:
        yield f"{host}:{port}"


@asynccontextmanager
async def echo_connection() -> AsyncIterator[tuple[Network, asyncio.StreamReader, asyncio.StreamWriter]]:
    """A network of two hosts, and a connection from a to b, which echoes."""
    async with echo_server() as address, Network({"a": "127.0.0.1:1", "b": address}, Random(1)) as network:
        host, _, port = network.routes("a")[address].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            yield network, reader, writer
        finally:
            writer.close()
            await writer.wait_closed()


async def test_a_stream_arrives_in_order() -> None:
    sent = Random(2).randbytes(3_000_000)
    async with echo_connection() as (network, reader, writer):
        writer.write(sent)
        writer.write_eof()
        assert await reader.read(-1) == sent
        assert network.paths["a", "b"].bytes_delivered == network.paths["b", "a"].bytes_delivered == len(sent)
        assert not network.blocked_count


@pytest.mark.parametrize("way", [("a", "b"), ("b", "a")])
async def test_a_stream_waits_while_its_path_is_cut(way: tuple[str, str]) -> None:
    async with echo_connection() as (network, reader, writer):
        network.cut([way])
        network.cut([way])
        writer.write(b"before")
        path = network.paths[way]
        await until(lambda: bool(path.blocked_count), timeout=None, interval=0)
        network.restore([way])
        assert path.cut, "the second of two cuts lasts"
        assert path.bytes_delivered == 0
        network.restore([way])
        assert await reader.readexactly(6) == b"before"


async def test_a_connection_across_a_cut_path_continues_after_the_heal() -> None:
    async with echo_server() as address, Network({"a": "127.0.0.1:1", "b": address}, Random(1)) as network:
        network.cut(between([["a"], ["b"]]))
        host, _, port = network.routes("a")[address].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        writer.write(b"hello")
        await until(lambda: bool(network.blocked_count), timeout=None, interval=0)
        network.heal()
        assert await reader.readexactly(5) == b"hello"
        writer.close()
        await writer.wait_closed()


async def test_loss_delays_a_stream_and_changes_nothing_else() -> None:
    async with echo_connection() as (network, reader, writer):
        path = network.paths["a", "b"]
        path.delay, path.jitter, path.loss = 0.001, 0.002, 0.05
        sent = Random(3).randbytes(400_000)
        writer.write(sent)
        writer.write_eof()
        assert await reader.read(-1) == sent
        path.loss = 1.0
        assert delay(path, Random(4)) > 0.2


async def test_a_target_that_is_down_ends_the_connection() -> None:
    async with Network({"a": "127.0.0.1:1", "b": "127.0.0.1:1"}, Random(1)) as network:
        host, _, port = network.routes("a")["127.0.0.1:1"].rpartition(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        with suppress(ConnectionError):  # reset or ended: both say that nobody is there
            assert await reader.read(-1) == b""
        writer.close()
