"""Runs the examples of docs/events.md on a simulated cluster of three nodes."""

import asyncio
import io
from contextlib import redirect_stdout
from typing import Any

import pytest

from raftlog import NOW, Compacted, Context, Position
from raftlog.node.snapshots.retention import Retention
from tests.docs.pages import blocks
from tests.support.cluster import SimulatedCluster, client_of, cluster_test

PAGE: dict[str, Any] = {"__name__": "docs_example"}
exec("\n\n".join(blocks("events#events", "python")), PAGE)  # noqa: S102 - our own page
Shop, Sold = PAGE["Shop"], PAGE["Sold"]


def test_a_context_records_events_in_a_unit_test() -> None:
    context = Context()
    Shop().sell(context, "tea", 3)
    assert context.emitted == [Sold("tea", 3)]


@cluster_test(machine=Shop)
async def test_a_subscription_starts_at_the_beginning_or_at_a_saved_position(world: SimulatedCluster) -> None:
    with redirect_stdout(io.StringIO()) as output:
        async with client_of(world, "shopper") as shopper:
            await shopper.call(Shop.sell, "tea", 3)
            await shopper.call(Shop.sell, "cake", 5)
            printing = asyncio.get_running_loop().create_task(PAGE["print_sales"](shopper))
            async with shopper.subscribe(Sold, start=Position.parse("1")) as sales:
                assert await anext(sales) == Sold("tea", 3)
                saved = str(sales.position)
            async with shopper.subscribe(Sold, start=Position.parse(saved)) as sales:
                assert await anext(sales) == Sold("cake", 5)
            await asyncio.sleep(1)
        await printing  # the loop ends with its client
    assert output.getvalue() == "tea 3\ncake 5\n"


@cluster_test(machine=Shop)
async def test_a_subscription_starts_now_and_ends_with_until(world: SimulatedCluster) -> None:
    async with client_of(world, "shopper") as shopper:
        await shopper.call(Shop.sell, "tea", 3)
        stop = asyncio.Event()

        async def listen() -> list[object]:
            return [sold async for sold in shopper.subscribe(Sold, start=NOW, until=stop.wait())]

        listening = asyncio.get_running_loop().create_task(listen())
        await asyncio.sleep(1)
        async with shopper.subscribe(Sold, start=NOW) as sales:
            await shopper.call(Shop.sell, "milk", 2)
            assert await anext(sales) == Sold("milk", 2)
        await asyncio.sleep(1)
        stop.set()
        assert await listening == [Sold("milk", 2)]


@cluster_test(machine=Shop, retention=Retention(event_bytes=32 << 10))
async def test_the_running_total_recovers_from_missed_events(world: SimulatedCluster) -> None:
    async with client_of(world, "shopper") as shopper:
        totals = PAGE["running_total"](shopper)
        assert await anext(totals) == 0
        for _ in range(100):
            await shopper.call(Shop.sell, "x" * 1000, 10)
        await asyncio.sleep(1)
        with pytest.raises(Compacted):
            async with shopper.subscribe(Sold) as sales:
                await anext(sales)
        assert await anext(totals) == 1000
        await shopper.call(Shop.sell, "tea", 3)
        assert await anext(totals) == 1003
        await totals.aclose()
