"""gRPC connections when a host name gets another address, and when a client or a server stops."""

import asyncio
import signal
import subprocess
import sys
from collections import Counter
from contextlib import suppress
from pathlib import Path

import grpc
import grpc.aio
import pytest

from raftlog.client.cluster_file import reserve_addresses
from raftlog.transport import grpc_options
from raftlog.transport.grpc_errors import GRPC_ERRORS
from raftlog.transport.grpc_options import open_channel, server_options
from raftlog.transport.limits import TransportLimits
from tests.support import ROOT
from tests.support.processes import program_output
from tests.support.seeds import sampled

pytestmark = pytest.mark.real
TIMEOUT = 15.0
"""Seconds: less than gRPC takes by default to do either."""


CLIENT = """
import grpc, sys, threading
channel = grpc.insecure_channel(sys.argv[1])
next(channel.stream_stream("/test/Call")(iter(threading.Event().wait, None)))
"""


async def start_server(behaviour: object, address: str) -> tuple[grpc.aio.Server, int]:
    """A server whose one call, a stream, is answered by `behaviour`."""
    server = grpc.aio.server(options=server_options(TransportLimits()))
    handler: grpc.RpcMethodHandler[bytes, bytes] = grpc.stream_stream_rpc_method_handler(behaviour)
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", {"Call": handler}),))
    port = server.add_insecure_port(address)
    await server.start()
    return server, port


async def change_host_address() -> None:
    """Call a server by a name that changes its address; runs where `/etc/hosts` is a file of the test."""

    def write_hosts_file(address: str) -> None:
        Path("/etc/hosts").write_text(f"{address} node-that-moves\n")

    async def answer(_: object, context: grpc.aio.ServicerContext[bytes, bytes]) -> None:
        await context.write(b"here")

    write_hosts_file("127.0.0.1")
    first, port = await start_server(answer, "127.0.0.1:0")
    channel = open_channel(f"node-that-moves:{port}", None, TransportLimits())
    assert await channel.stream_stream("/test/Call")().read() == b"here"
    await first.stop(0)
    write_hosts_file("127.0.0.2")
    second, _ = await start_server(answer, f"127.0.0.2:{port}")
    async with asyncio.timeout(TIMEOUT):
        assert await channel.stream_stream("/test/Call")(wait_for_ready=True).read() == b"here"
    await channel.close()
    await second.stop(0)


@pytest.mark.medium
@pytest.mark.linux
def test_a_node_is_found_at_its_new_address(tmp_path: Path) -> None:
    (tmp_path / "hosts").touch()
    within = [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        'mount --bind "$0" /etc/hosts && exec "$@"',
    ]
    if subprocess.run([*within, tmp_path / "hosts", "true"], capture_output=True, check=False).returncode:
        pytest.skip("needs a mount namespace with an /etc/hosts of its own")
    program = (
        "import asyncio, tests.raftlog.transport.test_grpc_options as t; asyncio.run(t.change_host_address())"
    )
    program_output([*within, tmp_path / "hosts", sys.executable, "-c", program], cwd=ROOT)


@pytest.mark.medium
async def test_the_connection_of_an_unresponsive_client_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """A process that is stopped answers nothing, and its machine does not say that it is gone."""
    monkeypatch.setattr(grpc_options, "_CLIENT_KEEPALIVE_MS", 1_000)
    monkeypatch.setattr(grpc_options, "_BUFFERED_KEEPALIVES", 1)

    arrived, left = asyncio.Event(), asyncio.Event()

    async def stay(_: object, context: grpc.aio.ServicerContext[bytes, bytes]) -> None:
        arrived.set()
        try:
            await context.read()
        finally:
            left.set()

    server, port = await start_server(stay, "127.0.0.1:0")
    client = await asyncio.create_subprocess_exec(sys.executable, "-c", CLIENT, f"127.0.0.1:{port}")
    try:
        await arrived.wait()
        client.send_signal(signal.SIGSTOP)
        async with asyncio.timeout(TIMEOUT):
            await left.wait()
    finally:
        client.kill()
        await client.wait()
        await server.stop(0)


_RESTARTING_SERVER = """
import asyncio, random, sys, grpc

async def echo(requests, context):
    async for request in requests:
        yield request

async def main():
    handler = grpc.method_handlers_generic_handler("a", {"b": grpc.stream_stream_rpc_method_handler(echo)})
    while True:
        (server := grpc.aio.server(handlers=[handler])).add_insecure_port(sys.argv[1])
        await server.start()
        await asyncio.sleep(random.uniform(0.02, 0.03))
        await server.stop(random.choice([None, 0.01]))

asyncio.run(main())
"""


@pytest.mark.parametrize("answers", sampled([300, 2000], [300]))
async def test_a_call_ends_if_its_server_stops_while_the_channel_connects(answers):
    async def call_until(count):
        while outcomes["answered"] < count:
            async with open_channel(address, None, TransportLimits()) as channel, asyncio.timeout(5):
                call = channel.stream_stream("/a/b")()
                with suppress(*GRPC_ERRORS):
                    await call.write(b"x")
                    outcomes["answered"] += await call.read() == b"x"

    address, outcomes = reserve_addresses(1)[0], Counter()
    server = await asyncio.create_subprocess_exec(sys.executable, "-c", _RESTARTING_SERVER, address)
    try:
        async with asyncio.timeout(240):
            await asyncio.gather(*(call_until(answers) for _ in range(4)))
    finally:
        server.kill()
        await server.wait()
    assert outcomes["answered"] >= answers
