"""Makes loads from single calls, each of which gets its number."""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor

from bench.breadth.meter import Load


def in_sequence(call: Callable[[int], object], count: int, *, each: int = 1) -> Load:
    """Return a load of `count` blocking calls, which count as `each` operations."""

    def load() -> int:
        for number in range(count):
            call(number)
        return count * each

    return load


def in_tasks(call: Callable[[int], Awaitable[object]], count: int, tasks: int = 1, *, each: int = 1) -> Load:
    """Return a load of `count` calls, divided among tasks that await one call at a time."""

    async def caller(first: int) -> None:
        for number in range(first, count, tasks):
            await call(number)

    async def load() -> int:
        await asyncio.gather(*map(caller, range(tasks)))
        return count * each

    return load


def in_threads(call: Callable[[int], object], count: int, threads: int, pool: Executor) -> Load:
    """Return a load of `count` blocking calls, divided among threads of `pool`."""

    def caller(first: int) -> None:
        for number in range(first, count, threads):
            call(number)

    def load() -> int:
        list(pool.map(caller, range(threads)))
        return count

    return load
