"""Writes to a streaming response within the node's `WatchMemory`, and ends readers who have stalled."""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial

from aiohttp import web

from raftlog.machine.values.serialization import approximate_size
from raftlog.node.applying.watch_memory import Outbox, Share, WatchMemory

AWAITS_ROOM: web.RequestKey[bool] = web.RequestKey("awaits_room")
"""Request key of whether a stream waits for memory, and not for its state machine."""
_PAGE_COPIES = 2
"""A page and its encoded form. The text counts once it is being written."""
PIECE_BYTES = 32 << 10
_TLS_BUFFER_BYTES = 2 * PIECE_BYTES + (64 << 10)
"""With TLS, a piece may wait in each of two layers, beyond the lower layer's own buffer."""
_IDLE_BUFFER_BYTES = 1024
"""What a transport may still hold of an event that counts as sent."""
_TCP_NOTSENT_LOWAT = 25
"""Linux's limit of a socket's unsent bytes. Some builds of Python lack the constant."""


@asynccontextmanager
async def outbox_of(request: web.Request, memory: WatchMemory) -> AsyncIterator[Outbox]:
    """Yield an outbox. If the node ends it, abort the block and the connection, and raise ConnectionResetError."""
    try:
        async with asyncio.timeout(None) as lifetime:
            with closing(Outbox(memory, partial(lifetime.reschedule, 0))) as outbox:
                yield outbox
    except TimeoutError:
        if request.transport is not None:
            request.transport.abort()
        raise ConnectionResetError from None


@asynccontextmanager
async def room_for_page(
    request: web.Request, memory: WatchMemory, max_size: int
) -> AsyncIterator[Callable[[object], None]]:
    """Wait for the memory of a page of about `max_size` bytes. Yield a function that takes the page once it is read."""
    with closing(Outbox(memory)) as outbox:
        request[AWAITS_ROOM] = True
        await outbox.reserve(_PAGE_COPIES * max_size, Share.PAGES)
        request[AWAITS_ROOM] = False
        yield lambda page: outbox.resize(_PAGE_COPIES * approximate_size(page))


def buffered_bytes(request: web.Request, text: bytes) -> int:
    """Return how much of a text the transport may copy during `write_in_pieces`."""
    return min(len(text), _TLS_BUFFER_BYTES if request.secure else PIECE_BYTES)


async def write_in_pieces(
    request: web.Request, response: web.StreamResponse, text: bytes, outbox: Outbox
) -> None:
    """Write a text one piece at a time, because the transport copies what it cannot send at once."""
    for start in range(0, len(text), PIECE_BYTES):
        await response.write(text[start : start + PIECE_BYTES])
        await request.writer.drain()
        outbox.record_progress()


def limit_buffers(request: web.Request) -> None:
    """Keep the transport and the kernel from queueing megabytes for a reader who has stalled."""
    if (transport := request.transport) is not None and not transport.is_closing():
        transport.set_write_buffer_limits(_IDLE_BUFFER_BYTES)
        if sys.platform == "linux":
            with suppress(OSError):
                connection = transport.get_extra_info("socket")
                connection.setsockopt(socket.IPPROTO_TCP, _TCP_NOTSENT_LOWAT, PIECE_BYTES)
