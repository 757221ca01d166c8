"""The queue, locks, and the read levels, transactions and history of `kv`, beside its plain calls."""

import asyncio
from collections.abc import Awaitable
from datetime import timedelta
from functools import partial
from typing import Final

from bench.breadth.loads import in_tasks
from bench.breadth.local_cluster import Cluster, running_cluster
from bench.breadth.meter import Meter, perform
from raftlog import Client, Level
from statemachines.held import held
from statemachines.kv import HistoryLimits, IfVersion, KeyValue, Put
from statemachines.queue import Queue

_VALUE: Final = b"x" * 100


async def measure(meter: Meter) -> None:
    async with running_cluster(meter, "data", "sql", "kv", "queue", "locks") as cluster:
        await _measure_writes(meter, cluster.client)
        await _measure_reads(meter, cluster)
        await _measure_history(meter, cluster.client)


async def _measure_writes(meter: Meter, client: Client) -> None:
    async def put(number: int) -> None:
        await client.call(KeyValue.put, f"k{number:08}", _VALUE)

    async def transact(number: int) -> None:
        key = f"k{number:08}"
        await client.call(KeyValue.txn, (IfVersion(key, ">", 0),), (Put(key, _VALUE), Put(f"{key}b", _VALUE)))

    async def run_job(_: int) -> None:
        await client.call(Queue.enqueue, _VALUE)
        job = await client.call(Queue.claim, timedelta(seconds=60))
        assert job is not None
        await client.call(Queue.done, job.claim)

    async def lock(locks: int, number: int) -> None:
        async with held(client, f"lock {number % locks}"):
            pass

    await asyncio.gather(put(0), run_job(0), lock(1, 0))  # opens the sessions
    for title, callers, count in ("1 caller", 1, meter.scaled(30)), ("32 callers", 32, meter.scaled(320)):
        loads = {
            "put": in_tasks(put, count, callers),
            "transaction of kv": in_tasks(transact, count, callers),
            "enqueue, claim and done": in_tasks(run_job, count, callers),
            "lock and release": in_tasks(partial(lock, callers), count, callers),
        }
        await meter.compare(title, loads)
    loads = {
        "lone put": in_tasks(put, meter.scaled(20)),
        "16 callers want the same lock": in_tasks(partial(lock, 1), meter.scaled(64, 2), 16),
    }
    await meter.compare("contention", loads)


async def _measure_reads(meter: Meter, cluster: Cluster) -> None:
    def get(client: Client, _: int) -> Awaitable[object]:
        return client.call(KeyValue.get, "k00000000")

    async with (
        Client(cluster.directory, level=Level.LEASE) as lease,
        Client(cluster.directory, level=Level.LOCAL) as local,
    ):
        clients = {"linearizable": cluster.client, "lease": lease, "local": local}
        for client in clients.values():
            await perform(in_tasks(partial(get, client), 20))
        for title, callers, count in (
            ("1 reader", 1, meter.scaled(100)),
            ("64 readers", 64, meter.scaled(1920)),
        ):
            loads = {name: in_tasks(partial(get, client), count, callers) for name, client in clients.items()}
            await meter.compare(title, loads)


async def _measure_history(meter: Meter, client: Client) -> None:
    pairs = [(f"k{number % 1000:08}", _VALUE) for number in range(meter.scaled(3000))]
    load, baseline = (
        in_tasks(lambda _: client.call_many(KeyValue.put, pairs), 1, each=len(pairs)),
        "call_many: put",
    )
    await meter.compare("call_many", {"put": load})
    await client.call(KeyValue.keep_history, HistoryLimits(versions=len(pairs)))
    costs = [await meter.measure("history", load) for _ in range(meter.size.rounds)]
    meter.report_costs("call_many: put with a history", costs, baseline)
