"""Watched rows, watched scans and events, beside reads."""

import asyncio
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from random import Random
from typing import Final

from bench.breadth.loads import in_tasks
from bench.breadth.local_cluster import running_cluster
from bench.breadth.meter import PER_SECOND, Cost, Load, Meter, Series
from bench.breadth.stores import DATACLASS, Store, machine_flag
from raftlog import NOW, Client

_READ: Final = "row: read, 64 callers"
_EVENTS: Final = 1000
"""The events of one command."""


async def measure(meter: Meter) -> None:
    store, count = Store(DATACLASS, meter.home), meter.scaled(2000, 200)
    async with running_cluster(meter, "data", machine_flag(store.table)) as cluster:
        client = cluster.client
        for first in (0, count):
            await client.call(store.table.load, store.pairs(first, count))
        async with AsyncExitStack() as stack:
            watches = [
                await stack.enter_async_context(client.watch(store.table.get, store.key(number)))
                for number in range(count)
            ]
            await asyncio.gather(*(anext(watch) for watch in watches))
            await _measure_results(meter, client, store, watches)
            await _measure_rates(meter, client, store, watches)
        await _measure_events(meter, client, store)
        await _measure_scan(meter, client, store, 2 * count)


async def _measure_results(
    meter: Meter, client: Client, store: Store, watches: Sequence[AsyncIterator[object]]
) -> None:
    """A result costs the difference between writing watched rows and writing other rows."""
    count = len(watches)

    async def write(first: int) -> int:
        await client.call_many(store.table.add, [(store.key(first + number),) for number in range(count)])
        return count

    async def deliver() -> int:
        await asyncio.gather(write(0), *(anext(watch) for watch in watches))
        return count

    loads: dict[str, Load] = {
        "read, 64 callers": in_tasks(
            lambda at: client.call(store.table.get, store.key(at % count)), 2 * count, 64
        ),
        "write": lambda: write(count),
        "write and deliver": deliver,
    }
    costs = await meter.compare("row", loads)
    differences = [
        Cost(max(both.nodes - alone.nodes, 0), max(both.client - alone.client, 0))
        for both, alone in zip(costs["write and deliver"], costs["write"], strict=True)
    ]
    meter.report_costs("row: one delivered result", differences, _READ)


async def _measure_rates(
    meter: Meter, client: Client, store: Store, watches: Sequence[AsyncIterator[object]]
) -> None:
    """Count the results and the writes while 64 writers change random watched rows."""
    results = writes = 0
    random, has_result = Random(1), asyncio.Event()

    async def follow(watch: AsyncIterator[object]) -> None:
        nonlocal results
        async for _ in watch:
            results += 1
            has_result.set()

    async def write(until: float) -> None:
        nonlocal writes
        while time.monotonic() < until or not has_result.is_set():
            await client.call(store.table.add, store.key(random.randrange(len(watches))))
            writes += 1

    async with meter.exclusive("64 writers"), asyncio.TaskGroup() as tasks:
        followers = [tasks.create_task(follow(watch)) for watch in watches]
        began = time.monotonic()
        await asyncio.gather(*(write(began + 4 * meter.size.scale) for _ in range(64)))
        seconds = time.monotonic() - began
        for follower in followers:
            follower.cancel()
    meter.report(Series("64 writers: writes", PER_SECOND, [writes / seconds]))
    meter.report(
        Series("64 writers: delivered results", PER_SECOND, [results / seconds], "64 writers: writes")
    )


async def _measure_events(meter: Meter, client: Client, store: Store) -> None:
    commands = meter.scaled(20)
    async with client.subscribe(store.module.Changed, start=NOW) as events:

        async def receive() -> int:
            for _ in range(commands):
                await client.call(store.table.announce, _EVENTS)
            for _ in range(commands * _EVENTS):
                await anext(events)
            return commands * _EVENTS

        costs = [await meter.measure("event", receive) for _ in range(meter.size.rounds)]
    meter.report_costs("event: emitted and received", costs, _READ)


async def _measure_scan(meter: Meter, client: Client, store: Store, rows: int) -> None:
    """Time a write and the next sum over all rows, which a query or a watch returns."""

    async def query(_: int) -> None:
        await client.call(store.table.add, store.key(0))
        await client.call(store.table.total)

    async def watch() -> int:
        async with client.watch(store.table.total) as totals:
            await anext(totals)
            for _ in range(2):
                await client.call(store.table.add, store.key(0))
                await anext(totals)
        return 3 * rows

    await meter.compare(
        "scan after a write, per row", {"query": in_tasks(query, 3, each=rows), "watch": watch}
    )
