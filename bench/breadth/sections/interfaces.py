"""The same small write and read through each interface, beside the asyncio client."""

import importlib
import sys
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any, Final

from bench.breadth.loads import in_sequence, in_tasks, in_threads
from bench.breadth.local_cluster import Cluster, run, running_cluster
from bench.breadth.meter import Meter, perform
from raftlog import BlockingClient

_SHOP: Final = """
from dataclasses import dataclass
from datetime import datetime

from raftlog import Context, Machine, Table, command, query

@dataclass
class Item:
    count: int
    updated: datetime
    name: str
    price: float
    note: str

class Shop(Machine):
    items: Table[str, Item]

    @command
    def put(self, context: Context, name: str, count: int) -> None:
        self.items[name] = Item(count, context.now, name, 1.5, "")

    @query
    def get(self, name: str) -> Item | None:
        return self.items.get(name)
"""
_NAMES: Final = 200


async def measure(meter: Meter) -> None:
    (meter.home / "shop.py").write_text(_SHOP)
    importlib.invalidate_caches()
    shop = importlib.import_module("shop").Shop
    async with running_cluster(meter, "data", "shop:Shop") as cluster:
        await _measure_method(meter, cluster, "write", shop.put, ("name", "count"))
        await _measure_method(meter, cluster, "read", shop.get, ("name",))
        loads = {
            "Python with http.client": in_sequence(
                lambda _: run(sys.executable, "-c", "import http.client, json, argparse"), 1
            ),
            "raftlog call": in_sequence(lambda _: cluster.run("call", "get", "k"), 1),
        }
        await meter.compare("command", loads, local=["Python with http.client"])


async def _measure_method(
    meter: Meter, cluster: Cluster, title: str, method: Any, parameters: tuple[str, ...]
) -> None:
    def arguments(number: int) -> tuple[object, ...]:
        return (f"k{number % _NAMES:08}", number)[: len(parameters)]

    def call(number: int) -> Awaitable[object]:
        result: Awaitable[object] = cluster.client.call(method, *arguments(number))
        return result

    def block(number: int) -> None:
        blocking.call(method, *arguments(number))

    def post(number: int) -> Awaitable[bytes]:
        return http.post(path, dict(zip(parameters, arguments(number), strict=True)))

    path = f"/v1/{method.__name__}"
    with (
        closing(cluster.leader_http()) as http,
        BlockingClient(cluster.directory) as blocking,
        ThreadPoolExecutor(16) as pool,
    ):
        for warm_up in in_tasks(call, _NAMES, 8), in_sequence(block, 20), in_tasks(post, 64, 32):
            await perform(warm_up)
        count = meter.scaled(150)
        await meter.compare(
            f"{title}, 1 caller",
            {
                "Client": in_tasks(call, count),
                "BlockingClient": in_sequence(block, count),
                "HTTP": in_tasks(post, count),
            },
        )
        count = meter.scaled(960)
        await meter.compare(
            f"{title}, 16 callers",
            {"Client": in_tasks(call, count, 16), "BlockingClient": in_threads(block, count, 16, pool)},
        )
        count = meter.scaled(1600)
        await meter.compare(
            f"{title}, 32 callers", {"Client": in_tasks(call, count, 32), "HTTP": in_tasks(post, count, 32)}
        )
