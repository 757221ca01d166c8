"""The gRPC transport with hostile and broken peers, which may harm only their own streams."""

import asyncio
import socket
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace

import grpc
import grpc.aio
import pytest

from raftlog.core.ids import Boot, NodeId
from raftlog.pb import client_pb2, raft_pb2
from raftlog.transport.client.grpc_link import STREAM
from raftlog.transport.grpc_options import open_channel, server_options
from raftlog.transport.limits import Lane
from raftlog.transport.peer import grpc_transport
from raftlog.transport.peer.codec import decode_welcome, encode_hello, encode_packet
from raftlog.transport.peer.grpc_transport import DELIVER, PACKETS_PER_RECEIPT, GrpcTransport
from raftlog.transport.peer.handshake import PROTOCOL_VERSION, Hello
from tests.raftlog.transport.peer.contract_environments import GrpcEnvironment
from tests.raftlog.transport.peer.transport_contract import (
    CLUSTER,
    LIMITS,
    N1,
    N2,
    N3,
    TIMEOUT,
    Mailbox,
    RunningNode,
    connected_pair,
    identity_of,
)

pytestmark = pytest.mark.real

Call = grpc.aio.StreamStreamCall[bytes, bytes]
GENEROUS = replace(LIMITS, message_bytes=64 << 20, bulk_bytes=64 << 20)
HELLO = Hello(PROTOCOL_VERSION, CLUSTER, N3, N1, Boot(3), Lane.URGENT)


@asynccontextmanager
async def grpc_world() -> AsyncIterator[GrpcEnvironment]:
    async with asyncio.timeout(2 * TIMEOUT), AsyncExitStack() as stack:
        yield GrpcEnvironment(stack)


async def check_still_connected(one: RunningNode, two: RunningNode) -> None:
    """Neither has noticed anything."""
    for party, other in ((one, two), (two, one)):
        for lane in Lane:
            count = len(other.inbox.frames)
            assert party.transport.send(other.id, lane, b"are you there?")
            await other.inbox.until_received(count + 1)
        assert not any("hung up" in line for line in party.events.lines)


async def status_after(address: str, *packets: bytes) -> tuple[grpc.StatusCode, str]:
    """How the node ends a stream on which these bytes come."""
    channel = open_channel(address, None, GENEROUS)
    call: Call = channel.stream_stream(DELIVER)()
    try:
        for packet in packets:
            await call.write(packet)
        async with asyncio.timeout(TIMEOUT):
            while isinstance(await call.read(), bytes):
                pass
    except grpc.RpcError, asyncio.InvalidStateError:
        pass
    finally:
        code, details = await call.code(), await call.details()
        await channel.close()
    return code, details


@pytest.mark.medium
@pytest.mark.parametrize(
    "packets, code, words",
    [
        ([b"\xff\xff garbage"], grpc.StatusCode.INVALID_ARGUMENT, "not a valid Packet"),
        ([encode_packet([b"x"])], grpc.StatusCode.INVALID_ARGUMENT, "frames before the hello"),
        (
            [encode_hello(HELLO)] * 2,
            grpc.StatusCode.INVALID_ARGUMENT,
            "node 00000000000000a3 said hello twice",
        ),
        ([encode_hello(HELLO), b"\xff"], grpc.StatusCode.INVALID_ARGUMENT, "not a valid Packet"),
        (
            [encode_hello(Hello(7, CLUSTER, N3, N1, Boot(3), Lane.URGENT))],
            grpc.StatusCode.FAILED_PRECONDITION,
            "speaks protocol version 7, here is 1",
        ),
        (
            [encode_hello(Hello(PROTOCOL_VERSION, CLUSTER, NodeId(9), N1, Boot(3), Lane.URGENT))],
            grpc.StatusCode.FAILED_PRECONDITION,
            "whose membership does not name it",
        ),
        ([encode_hello(HELLO), bytes(LIMITS.message_bytes + 1)], grpc.StatusCode.RESOURCE_EXHAUSTED, ""),
    ],
)
async def test_a_bad_stream_ends_with_its_status_and_others_go_on(
    packets: list[bytes], code: grpc.StatusCode, words: str
) -> None:
    async with grpc_world() as world:
        one, two = await connected_pair(world)
        one.transport.connect({N2: two.address, N3: "127.0.0.1:1"})
        got, details = await status_after(one.address, *packets)
        assert got is code
        assert words in details
        await check_still_connected(one, two)
        assert all(peer == N2 for peer, _, _ in one.inbox.frames)


async def test_garbage_sent_to_the_port_leaves_other_streams_alone() -> None:
    async with grpc_world() as world:
        one, two = await connected_pair(world)
        host, port = one.address.split(":")
        for garbage in (
            b"\x00" * 4096,
            b"GET / HTTP/1.1\r\n\r\n",
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 4096,
        ):
            reader, writer = await asyncio.open_connection(host, int(port))
            writer.write(garbage)
            writer.write_eof()
            async with asyncio.timeout(TIMEOUT):
                while await reader.read(65536):
                    pass  # until the server hangs up
            writer.close()
        await check_still_connected(one, two)


async def test_a_newer_stream_replaces_the_older_one_of_its_lane() -> None:
    async with grpc_world() as world:
        one = await world.start(identity_of(N1))
        one.transport.connect({N3: "127.0.0.1:1"})
        channel = open_channel(one.address, None, LIMITS)
        calls: list[Call] = []
        for boot in (3, 3, 4):
            call: Call = channel.stream_stream(DELIVER)()
            await call.write(encode_hello(Hello(PROTOCOL_VERSION, CLUSTER, N3, N1, Boot(boot), Lane.URGENT)))
            answer = await call.read()
            assert isinstance(answer, bytes)
            assert decode_welcome(answer).node == N1
            calls.append(call)
        for old in calls[:2]:
            assert await old.code() is grpc.StatusCode.ABORTED
            assert "has opened a newer urgent stream" in await old.details()
        await calls[2].write(encode_packet([b"newest"]))
        await one.inbox.until_received(1)
        assert one.inbox.frames_of() == [b"newest"]
        await channel.close()


async def test_a_stream_without_a_hello_is_ended() -> None:
    async with grpc_world() as world:
        world.limits = replace(LIMITS, handshake_timeout=0.05)
        one = await world.start(identity_of(N1))
        code, details = await status_after(one.address)
        assert (code, details) == (grpc.StatusCode.DEADLINE_EXCEEDED, "timed out waiting for the hello")


async def test_a_peer_that_reads_nothing_is_hung_up_on_and_dialed_again() -> None:
    async with grpc_world() as world:
        world.limits = replace(LIMITS, stall_timeout=0.1)
        one = await world.start(identity_of(N1))
        start_hanging_peer = await world.start_hanging_peer(N3, one)
        one.transport.connect({N3: start_hanging_peer.address})
        await one.events.until_reported(f"connected to node {N3:016x}", "[bulk]")

        async def flood() -> None:
            while True:
                one.transport.send(N3, Lane.BULK, bytes(32 << 10))
                await asyncio.sleep(0)

        flooding = asyncio.create_task(flood())
        await one.events.until_reported("accepted no data for 0.1 s", "[bulk]")
        flooding.cancel()
        await one.events.until_reported(f"connected to node {N3:016x}", "[bulk]", times=2)
        assert one.transport.send(N3, Lane.BULK, b"the queue is empty again")


async def test_a_server_that_is_no_node_is_reported() -> None:
    async with grpc_world() as world:
        one = await world.start(identity_of(N1))
        stranger = grpc.aio.server(options=server_options(LIMITS))
        port = stranger.add_insecure_port("127.0.0.1:0")
        await stranger.start()
        one.transport.connect({N2: f"127.0.0.1:{port}"})
        await one.events.until_reported(f"no stream to node {N2:016x}", "Method not found!")
        await stranger.stop(None)


async def test_an_inbox_that_raises_takes_the_owner_down() -> None:
    class Broken(Mailbox):
        def receive(self, peer: NodeId, lane: Lane, frame: bytes) -> None:
            raise KeyError("a defect of the node")

    async def serve(ready: asyncio.Future[str]) -> None:
        transport = GrpcTransport(identity_of(N1), limits=LIMITS)
        server = grpc.aio.server(options=server_options(LIMITS))
        server.add_generic_rpc_handlers((transport.handlers(),))
        port = server.add_insecure_port("127.0.0.1:0")
        try:
            async with transport:
                transport.bind(Broken())
                await server.start()
                transport.connect({N3: "127.0.0.1:1"})
                ready.set_result(f"127.0.0.1:{port}")
                await asyncio.sleep(TIMEOUT)
        finally:
            await server.stop(None)

    async with grpc_world() as _:
        ready: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        serving = asyncio.create_task(serve(ready))
        code, _details = await status_after(await ready, encode_hello(HELLO), encode_packet([b"x"]))
        assert code in (grpc.StatusCode.INTERNAL, grpc.StatusCode.CANCELLED, grpc.StatusCode.UNAVAILABLE)
        with pytest.raises(ExceptionGroup) as caught:
            await serving
        assert caught.group_contains(KeyError, match="a defect of the node")


async def test_a_port_in_use_is_not_shared() -> None:
    async with grpc_world() as world:
        one = await world.start(identity_of(N1))
        with pytest.raises(RuntimeError):
            await world.start(identity_of(N2), one.address)


async def test_a_connection_that_never_speaks_does_not_hold_up_closing() -> None:
    async with grpc_world() as world:
        one, two = await connected_pair(world)
        host, port = one.address.split(":")
        with socket.create_connection((host, int(port))):
            await two.stop()
            await one.stop()
        assert not one.transport.send(N2, Lane.URGENT, b"?")


async def test_events_name_the_peer_and_its_address() -> None:
    events: asyncio.Queue[tuple[str, Mapping[str, object]]] = asyncio.Queue()
    async with GrpcTransport(
        identity_of(N1), limits=LIMITS, on_event=lambda text, fields: events.put_nowait((text, fields))
    ) as transport:
        transport.bind(Mailbox())
        transport.connect({N2: "127.0.0.1:1"})
        text, fields = await events.get()
        assert "no stream to node 00000000000000a2 at 127.0.0.1:1" in text
        assert (fields["peer"], fields["address"]) == ("00000000000000a2", "127.0.0.1:1")


def test_methods_are_spelled_as_in_the_proto_files() -> None:
    spelled = {
        f"/{service.full_name}/{method.name}"
        for file in (raft_pb2.DESCRIPTOR, client_pb2.DESCRIPTOR)
        for service in file.services_by_name.values()
        for method in service.methods
    }
    assert {DELIVER, STREAM} <= spelled


async def test_a_paced_lane_collects_frames_while_a_receipt_is_late(monkeypatch) -> None:
    released, read_receipt = asyncio.Event(), grpc_transport._read_receipt

    async def read_late(call):
        await released.wait()
        await read_receipt(call)

    monkeypatch.setattr(grpc_transport, "_read_receipt", read_late)
    monkeypatch.setattr(grpc_transport, "_QUIET_SECONDS", TIMEOUT)
    async with grpc_world() as world:
        one, two = await connected_pair(world)
        one.transport.is_paced = lambda: True
        before, rounds = len(two.inbox.frames), 3 * PACKETS_PER_RECEIPT
        # Each round trip on the bulk lane would give the urgent frame time to leave in a packet of its own.
        for _ in range(rounds):
            assert one.transport.send(two.id, Lane.URGENT, b"beat")
            assert two.transport.send(one.id, Lane.BULK, b"entry")
            await one.inbox.until_received(len(one.inbox.frames) + 1)
        queued = one.transport.queued_bytes()
        released.set()
        await two.inbox.until_received(before + rounds)
        assert queued
        for _ in range(rounds):
            await check_still_connected(one, two)
