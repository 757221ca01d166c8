"""The loads of the sections `tables` and `rows`, with rows and keys that are less usual, and with reverse scans."""

from bench.breadth.local_cluster import running_cluster
from bench.breadth.meter import Meter
from bench.breadth.sections.rows import measure_calls, measure_result
from bench.breadth.sections.tables import measure_table
from bench.breadth.stores import DATACLASS, LONG_KEYS, NESTED, NESTED_PYDANTIC, WIDE, Store, machine_flag


async def measure(meter: Meter) -> None:
    stores = [Store(shape, meter.home) for shape in (DATACLASS, LONG_KEYS, NESTED, NESTED_PYDANTIC, WIDE)]
    # Small rows need a larger number to exceed what a scan keeps in memory.
    for store, rows in zip(stores, (20_000, 4000, 3000, 2000, 2000), strict=True):
        await measure_table(meter, store, rows=rows, calls=400, in_reverse=True)
    async with running_cluster(meter, "shapes", *(machine_flag(store.table) for store in stores)) as cluster:
        machines = {store.shape.name: (store, store.table) for store in stores}
        await measure_calls(meter, cluster, "table on nodes", machines, rows=600, calls=160)
        for store in stores[3:]:
            await measure_result(
                meter, cluster, f"{store.shape.name}, 500 rows", store, store.table, rows=500
            )
