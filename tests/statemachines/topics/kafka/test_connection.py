"""Which requests of one connection run concurrently."""

import asyncio
from struct import pack, unpack_from
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from statemachines.topics.kafka.apis import APIS
from statemachines.topics.kafka.connection import Connection

PRODUCE, LIST_OFFSETS = 0, 2
BODIES = {PRODUCE: pack(">hhii", -1, 1, 1000, 0), LIST_OFFSETS: pack(">ibi", -1, 0, 0)}
"""Requests of version 3 for no partition."""


async def serve(keys, handler):
    """Serve requests with these keys by `handler(key)`, and return the correlation ids of the responses."""
    reader, written = asyncio.StreamReader(), bytearray()
    for number, key in enumerate(keys):
        frame = pack(">hhih", key, 3, number, -1) + BODIES[key]
        reader.feed_data(pack(">i", len(frame)) + frame)
    reader.feed_eof()
    writer = Mock(writelines=lambda pieces: written.extend(b"".join(pieces)), drain=AsyncMock())
    writer.is_closing.return_value = False
    routing = SimpleNamespace(node=Mock(client_refusal=lambda: None), departures=0, is_cut_off=False)
    handlers = {APIS[key].name: lambda request, key=key: handler(key) for key in BODIES}
    connection = Connection(reader, writer, handlers, "host", routing)
    try:
        await connection.serve()
    finally:
        await connection.close()
    numbers = []
    while written:
        size, number = unpack_from(">ii", written)
        numbers.append(number)
        del written[: 4 + size]
    return numbers


async def test_offset_lookups_run_concurrently_but_never_overtake_a_write():
    keys, running, seen = [PRODUCE] * 2 + [LIST_OFFSETS] * 3 + [PRODUCE], [], []

    async def handle(key):
        running.append(key)
        seen.append(list(running))
        for _ in range(20 - len(seen)):  # later requests end first
            await asyncio.sleep(0)
        running.remove(key)
        return {"topics": []}

    assert await serve(keys, handle) == list(range(len(keys)))
    assert seen == [[key] * count for key, count in zip(keys, [1, 2, 1, 2, 3, 1], strict=True)]


@pytest.mark.parametrize("key", BODIES)
async def test_a_thousand_requests_share_few_rounds(key):
    rounds = []

    async def handle(key):
        """Wait for a disk sync or read index, which serves all requests of this pass of the event loop."""
        if not rounds or rounds[-1].is_set():
            rounds.append(asyncio.Event())
            asyncio.get_running_loop().call_soon(rounds[-1].set)
        await rounds[-1].wait()
        return {"topics": []}

    assert await serve([key] * 1000, handle) == list(range(1000))
    assert len(rounds) <= 20


async def test_an_error_in_a_pipelined_request_ends_the_connection():
    with pytest.raises(ConnectionError):
        await serve([PRODUCE] * 100, AsyncMock(side_effect=ConnectionError))
