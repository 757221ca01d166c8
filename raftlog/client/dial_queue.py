"""Limits how many subscriptions of one event loop connect to a node at a time.

Each subscription has its own connection. If hundreds connected at once, as after another node's failure, they would
slow each other down until all time out, and then start again.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager, suppress
from weakref import WeakValueDictionary

_MAX_DIALS = 16
_HOLD_SECONDS = 1.0
"""How long a dial keeps its place at most, so that the subscriptions behind it soon find out that a node is silent."""
_MAX_SHARD_DIALS = 128
_queues: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str], asyncio.Semaphore] = WeakValueDictionary()
_admissions: dict[Hashable, asyncio.Event] = {}
"""Maps a client that has a read in the queue to an event, which releases its later reads when that read leaves."""


async def wait_to_dial(
    address: str, *, places: int = _MAX_DIALS, hold_seconds: float = _HOLD_SECONDS
) -> Callable[[], None]:
    """Wait for a place, and return an idempotent function that frees the place when the node responds or fails."""
    loop = asyncio.get_running_loop()
    queue = _queues.setdefault((loop, address), asyncio.Semaphore(places))
    await queue.acquire()
    held = [queue]

    def free() -> None:
        if held:
            held.pop().release()
            timers.pop().cancel()

    timers = [loop.call_later(hold_seconds, free)]
    return free


@asynccontextmanager
async def place_to_read(
    client: Hashable, shards: int, is_connected: Callable[[], bool], *, timeout: float
) -> AsyncIterator[None]:
    """Hold a place for a read of all shards that must first connect to them. Wait for at most `timeout` seconds.

    Reads over open connections need no place. Together they share frames and heartbeat rounds, and cost far less
    than one after the other. So the waiting reads of one `client`, which share its connections, also share a place.
    `client` is any object that identifies those connections, such as the engine of the first shard.
    """
    free = no_dial
    if not is_connected():
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                free = await _wait_for_shared_place(client, shards)
        if is_connected():  # an earlier read has connected the client meanwhile
            free()
    try:
        yield
    finally:
        free()


async def _wait_for_shared_place(client: Hashable, shards: int) -> Callable[[], None]:
    if (admitted := _admissions.get(client)) is not None:
        await admitted.wait()
        return no_dial
    admitted = _admissions[client] = asyncio.Event()
    try:
        return await wait_to_dial(f"reads of {shards} shards", places=max(_MAX_SHARD_DIALS // shards, 1))
    finally:
        del _admissions[client]
        admitted.set()


def no_dial() -> None:
    """Stand in for the result of `wait_to_dial` before the first dial."""
