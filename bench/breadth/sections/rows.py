"""A table on three nodes beside a dict, and large results beside the json module."""

import json
from collections.abc import Callable, Mapping
from contextlib import closing
from random import Random
from typing import Any, Final

import msgspec

from bench.breadth.loads import in_sequence, in_tasks
from bench.breadth.local_cluster import Cluster, running_cluster
from bench.breadth.meter import Load, Meter
from bench.breadth.stores import DATACLASS, PYDANTIC, Store, flat_fields, machine_flag, machine_name

_PARTS: Final = 4
_PAGE: Final = 100


async def measure(meter: Meter) -> None:
    for shape in DATACLASS, PYDANTIC:
        store = Store(shape, meter.home)
        async with running_cluster(
            meter, shape.name, *map(machine_flag, (store.table, store.dict))
        ) as cluster:
            machines = {"dict": (store, store.dict), "table": (store, store.table)}
            await measure_calls(meter, cluster, shape.name, machines, rows=20_000, calls=1600)
            await _measure_large_rows(meter, cluster, store)
            await measure_result(meter, cluster, f"{shape.name}, 1 MB of rows", store, store.dict, rows=8000)


async def measure_calls(
    meter: Meter,
    cluster: Cluster,
    title: str,
    machines: Mapping[str, tuple[Store, Any]],
    *,
    rows: int,
    calls: int,
) -> None:
    """Fill each state machine in 20 commands, and time each kind of call. The first state machine is the baseline."""
    batch, calls = meter.scaled(rows // 20, 10), meter.scaled(calls)
    rows, call, random = 20 * batch, cluster.client.call, Random(1)

    def pick() -> int:
        return random.randrange(rows - _PAGE)

    def fill(store: Store, machine: Any) -> Load:
        batches = iter([store.pairs(first, batch) for first in range(0, rows, batch)])
        return in_tasks(lambda _: call(machine.load, next(batches)), 20 // _PARTS, each=batch)

    loads: dict[str, Callable[[Store, Any], Load]] = {
        "put, 32 callers": lambda store, machine: in_tasks(
            lambda number: call(machine.put, store.key(pick()), store.row(number)), calls, 32
        ),
        "update, 32 callers": lambda store, machine: in_tasks(
            lambda _: call(machine.add, store.key(pick())), calls, 32
        ),
        "get, 32 callers": lambda store, machine: in_tasks(
            lambda _: call(machine.get, store.key(pick())), calls, 32
        ),
        "page of 100, per row": lambda _, machine: in_tasks(
            lambda _: call(machine.page, pick(), _PAGE), max(calls // 40, 1), each=_PAGE
        ),
        "scan, per row": lambda _, machine: in_tasks(lambda _: call(machine.total), 1, each=rows),
    }
    for store, machine in machines.values():  # opens the session
        await call(machine.put, store.key(0), store.row(0))
    fills = {name: fill(*each) for name, each in machines.items()}
    await meter.compare(f"{title}, load, per row", fills, rounds=_PARTS, in_parts=True)
    for label, load in loads.items():
        await meter.compare(f"{title}, {label}", {name: load(*each) for name, each in machines.items()})


async def measure_result(
    meter: Meter, cluster: Cluster, title: str, store: Store, machine: Any, *, rows: int
) -> None:
    """Time a query that returns this many rows of a filled state machine, in Python and over HTTP."""
    rows = meter.scaled(rows)
    plain = msgspec.to_builtins([store.row(number) for number in range(rows)], enc_hook=vars)
    path = f"/machines/{machine_name(machine)}/v1/page"
    with closing(cluster.leader_http()) as http:
        await http.post(path, {"start": 0, "count": 1})  # a node's first request is far slower
        loads = {
            "json module": in_sequence(lambda _: json.loads(json.dumps(plain)), 2),
            "Client": in_tasks(lambda _: cluster.client.call(machine.page, 0, rows), 2),
            "HTTP": in_tasks(lambda _: http.post(path, {"start": 0, "count": rows}), 2),
        }
        await meter.compare(title, loads, local=["json module"])


async def _measure_large_rows(meter: Meter, cluster: Cluster, store: Store) -> None:
    row = store.module.Row(**flat_fields(1, note_size=10_000))

    def put(machine: Any) -> Load:
        return in_tasks(
            lambda number: cluster.client.call(machine.put, f"z{number}", row), meter.scaled(320), 32
        )

    title = f"{store.shape.name}, put of 10 kB, 32 callers"
    await meter.compare(title, {"dict": put(store.dict), "table": put(store.table)})
