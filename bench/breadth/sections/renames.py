"""Tables whose rows have a renamed or a converted field, beside plain rows. `bench.large_table` times deployments."""

from dataclasses import replace

import raftlog
from bench.breadth.loads import in_tasks
from bench.breadth.local_cluster import running_cluster
from bench.breadth.meter import Load, Meter
from bench.breadth.sections.rows import measure_calls, measure_result
from bench.breadth.stores import CONVERTED, DATACLASS, RENAMED, Store, machine_flag


async def measure(meter: Meter) -> None:
    if not hasattr(raftlog, "ConvertedFrom"):
        return
    stores = [Store(shape, meter.home) for shape in (DATACLASS, RENAMED, CONVERTED)]
    async with running_cluster(meter, "renames", *(machine_flag(store.table) for store in stores)) as cluster:
        machines = {store.shape.name: (store, store.table) for store in stores}
        await measure_calls(meter, cluster, "table on nodes", machines, rows=2000, calls=640)
        for store in stores[1:]:
            await measure_result(
                meter, cluster, f"{store.shape.name}, 2,000 rows", store, store.table, rows=2000
            )

        # A client of the previous release has a class of the same name, with the former type.
        former = Store(replace(DATACLASS, name="former"), meter.home, stem="Converted")

        def put(store: Store) -> Load:
            call = cluster.client.call
            return in_tasks(
                lambda at: call(store.table.put, store.key(at), store.row(at)), meter.scaled(640), 32
            )

        await meter.compare(
            "put of a converted field", {"new type": put(stores[2]), "former type": put(former)}
        )
