"""Frames of any size arrive unchanged, also at an end that accepts no pieces."""

import asyncio
from random import Random

import pytest

from raftlog.testing.loop import run
from raftlog.transport.client.frames import (
    ClientFrame,
    NodeFrame,
    decode_client_frame,
    encode_client_frame,
    encode_node_frame,
)
from raftlog.transport.client.pieces import MAX_WHOLE_BYTES, ClientEnd, NodeEnd
from raftlog.transport.limits import TransportLimits
from raftlog.transport.struct_codec import BadFrame
from tests.raftlog.server.services.memory_link import MemoryConnection

SIZES = [0, 1, MAX_WHOLE_BYTES - 8, MAX_WHOLE_BYTES, (24 << 10) - 6, (24 << 10) - 5, 1_000_000]


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("new_client, new_node", [(True, True), (True, False), (False, True)])
def test_frames_arrive_unchanged(new_client, new_node, seed):
    random = Random(seed)
    bodies = [random.randbytes(size) for size in [*random.sample(SIZES * 2, 2 * len(SIZES)), 1]]

    async def echo(node):
        while (frame := await node.receive()) is not None:
            await node.send(encode_node_frame(NodeFrame(replies=decode_client_frame(frame).commands)))

    async def send(client):
        for body in bodies:
            await client.send(encode_client_frame(ClientFrame(commands=body)))

    async def main():
        connection = MemoryConnection(2)
        client = ClientEnd(connection.client) if new_client else connection.client
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(echo(NodeEnd(connection.node) if new_node else connection.node))
            tasks.create_task(send(client))
            for body in filter(None, bodies):
                while not (frame := await client.receive()):  # the response to a ping or an empty call
                    pass
                assert frame == encode_node_frame(NodeFrame(replies=body))
            await client.close()

    run(main(), seed=seed)


@pytest.mark.parametrize("size", [1, 100_000])
def test_a_frame_that_never_ends_is_rejected(size):
    async def main():
        connection = MemoryConnection(2_000)
        node = NodeEnd(connection.node)
        await connection.client.send(b"\x7a\x00")
        await node.receive()
        for _ in range(1_600):
            await connection.client.send(b"\x7a\x80\x80\x00" + bytes(size))
        with pytest.raises(BadFrame, match="over the limit"):
            await node.receive()

    run(main())


def test_the_size_limit_applies_to_each_frame_and_not_to_their_sum():
    frame = encode_client_frame(ClientFrame(commands=bytes(TransportLimits().message_bytes // 2)))

    async def main():
        connection = MemoryConnection()
        client, node = ClientEnd(connection.client), NodeEnd(connection.node)
        await client.send(b"")
        await node.receive()
        for _ in range(3):
            await node.send(frame)
            assert await client.receive() == frame

    run(main())


def test_a_response_waits_for_an_acknowledgement_that_is_being_sent():
    """A gRPC stream allows only one write at a time."""
    events = []

    async def slow_send(message):
        events.append("begin")
        await asyncio.sleep(1)
        events.append("end")

    async def main():
        connection = MemoryConnection()
        connection.node.send = slow_send
        node = NodeEnd(connection.node)
        for message in (b"\x7a\x00", b"\x7a\x81\x80\x00x", b"\x82\x01\x81\x80\x00y"):
            await connection.client.send(message)
        await node.receive()
        receiving = asyncio.create_task(node.receive())
        await asyncio.sleep(0.5)
        await node.send(b"")
        assert await receiving == b"xy"

    run(main())
    assert events == ["begin", "end", "begin", "end"]


@pytest.mark.parametrize(
    "pause, idle, is_whole", [(0.01, 0, True), (0.1, 0, False), (0.01, 1, False), (0.01, -1, False)]
)
def test_only_a_link_that_has_just_been_fast_carries_large_frames_whole(pause, idle, is_whole):
    """A negative `idle` delays the node's response, and a positive `idle` the client's next frame."""
    frame = encode_client_frame(ClientFrame(commands=bytes(60_000)))

    async def main():
        connection = MemoryConnection(100)
        client, node = ClientEnd(connection.client), NodeEnd(connection.node)

        async def exchange(request, delay=0):
            await client.send(request)
            assert await node.receive() == request
            await asyncio.sleep(delay)
            await node.send(b"")
            assert await client.receive() == b""

        await exchange(b"")
        for _ in range(20):
            await asyncio.sleep(pause)
            await exchange(frame, max(-idle, 0))
        await asyncio.sleep(max(idle, 0))
        await client.send(frame)
        assert (await connection.node.receive() == frame) == is_whole

    run(main())
