"""The commands that handle a whole store, beside the puts that filled it. Their costs include Python's start."""

from random import Random

from bench.breadth.loads import in_sequence, in_tasks
from bench.breadth.local_cluster import run, running_cluster
from bench.breadth.meter import MICROS, Load, Meter, Series
from bench.harness.processes import python
from statemachines.kv import KeyValue


async def measure(meter: Meter) -> None:
    count, random = meter.scaled(25_000), Random(1)
    pairs = [(f"k{number:08}", random.randbytes(50).hex().encode()) for number in range(count)]
    async with running_cluster(meter, "data", "kv") as cluster:

        def command(*words: str) -> Load:
            return in_sequence(lambda _: cluster.run(*words), 1, each=count)

        restore = python("raftlog", "restore", "keys.backup", "--dir", "restored")
        loads = {
            "put with call_many": in_tasks(
                lambda _: cluster.client.call_many(KeyValue.put, pairs), 1, each=count
            ),
            "kv export": command("kv", "export", "k", "--output", "keys.jsonl"),
            "kv import": command("kv", "import", "keys.jsonl"),
            "backup": command("backup", "--to", "keys.backup"),
            "restore": in_sequence(lambda _: run(*restore), 1, each=count),
        }
        await meter.compare("per key", loads, rounds=1, local=["restore"])
    meter.report(Series("start: empty", MICROS, [cluster.start_seconds * 1e6]))
    async with running_cluster(meter, "data", "kv") as cluster:
        meter.report(
            Series("start: after those writes", MICROS, [cluster.start_seconds * 1e6], "start: empty")
        )
