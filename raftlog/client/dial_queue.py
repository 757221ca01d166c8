"""Limits how many subscriptions of one event loop connect to a node at a time.

Each subscription has its own connection. If hundreds connected at once, as after another node's failure, they would
slow each other down until all time out, and then start again.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from weakref import WeakValueDictionary

_MAX_DIALS = 16
_HOLD_SECONDS = 1.0
"""How long a dial keeps its place at most, so that the subscriptions behind it soon find out that a node is silent."""
_MAX_SHARD_READS = 128
_queues: WeakValueDictionary[tuple[asyncio.AbstractEventLoop, str], asyncio.Semaphore] = WeakValueDictionary()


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


async def wait_to_read(shards: int, *, timeout: float) -> Callable[[], None]:
    """Wait like `wait_to_dial` to read all shards, as a watch does first, but for at most `timeout` seconds.

    A client's first such read opens a connection for each shard.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return await wait_to_dial(f"reads of {shards} shards", places=concurrent_reads(shards))
    return no_dial


def concurrent_reads(shards: int) -> int:
    """Return how many reads of all shards may run at a time."""
    return max(_MAX_SHARD_READS // shards, 1)


def no_dial() -> None:
    """Stand in for the result of `wait_to_dial` before the first dial."""
