"""A node's own client gathers the calls that arrive one by one into few frames."""

import asyncio

from raftlog import Level
from raftlog.client.client import client_of_node
from raftlog.testing.loop import run
from raftlog.transport.client.frames import decode_client_frame, decode_queries
from raftlog.transport.client.local_link import LocalDialer


def frame_sizes(calls):
    """Start one query in each pass of the loop, and return the number of queries in each frame."""
    sizes = []

    async def record(link, _):
        while (frame := await link.receive()) is not None:
            if queries := decode_client_frame(frame).queries:
                sizes.append(len(decode_queries(queries)))

    dialer = LocalDialer(record)
    client = client_of_node("node:1", dialer)

    async def main():
        async with dialer, client:
            reads = [asyncio.create_task(client.at(Level.LOCAL).read(b"first"))]
            await asyncio.sleep(0.1)
            for _ in range(calls):
                reads.append(asyncio.create_task(client.at(Level.LOCAL).read(b"next")))
                await asyncio.sleep(0)
            await asyncio.sleep(0.001)
            for read in reads:
                read.cancel()
            await asyncio.wait(reads)

    run(main())
    return sizes


def test_calls_of_successive_passes_share_frames_and_none_waits_for_a_timer():
    sizes = frame_sizes(120)
    assert sum(sizes) == 121
    assert len(sizes) <= 13
