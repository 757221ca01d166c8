"""Measures snapshots, restarts and catch-up of nodes that store gigabytes of Kafka records.

    python -m bench.stored_topics [GIGABYTES]

Three nodes run on this host, with their files under /var/tmp. One node is down while half of the records are
written.
"""

import asyncio
import os
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined] # it is there, and documented

from bench.command import command
from raftlog.admin import Operator
from raftlog.admin.local_cluster import LocalCluster
from raftlog.admin.snapshots import take_snapshot
from raftlog.client.cluster_file import reserve_ports
from raftlog.core.ids import META_GROUP
from statemachines.topics.cli import MACHINE

PARTITIONS, BYTES = 4, 10_000
_SECONDS = 600


async def measure(gigabytes: float) -> None:
    """Start the nodes, fill them, and print each figure as soon as it is known."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as directory:
        (port,) = reserve_ports(1)
        async with (
            LocalCluster(Path(directory), nodes=3, machine=MACHINE, front_end_port=port) as cluster,
            Operator() as operator,
        ):
            await cluster.until_serving()
            brokers = ",".join(cluster.front_ends)
            admin = AdminClient({"bootstrap.servers": brokers})
            admin.create_topics([NewTopic("many", PARTITIONS)])["many"].result(_SECONDS)
            await asyncio.to_thread(produce, brokers, gigabytes / 2)
            leader = await cluster.leader()
            away, node = (member for member in cluster.members if member != leader)
            await stop_node(cluster, away)
            await asyncio.to_thread(produce, brokers, gigabytes / 2)
            print(f"{gigabytes:g} GB in {PARTITIONS} partitions")
            for _ in range(2):
                await asyncio.to_thread(produce, brokers, 0.01)
                with print_cost("snapshot", cluster, node):
                    await take_snapshot(operator, cluster.addresses[node], META_GROUP, stall_timeout=_SECONDS)
            await stop_node(cluster, node)
            for started_node, label in ((node, "start"), (away, "start of the node that was away")):
                with print_cost(label, cluster, started_node):
                    await cluster.restart(started_node)
                    await wait_until_caught_up(cluster, started_node)


def produce(brokers: str, gigabytes: float) -> None:
    """Produce `gigabytes` of records, and wait until all are acknowledged."""
    producer = Producer({"bootstrap.servers": brokers, "linger.ms": 20, "batch.size": 900_000})
    value = os.urandom(BYTES)
    for number in range(int(gigabytes * 1e9) // BYTES):
        while True:
            try:
                producer.produce("many", value, partition=number // 80 % PARTITIONS)
                break
            except BufferError:
                producer.poll(0.1)
    assert not producer.flush(_SECONDS), "some messages were not acknowledged"


async def stop_node(cluster: LocalCluster, node: int) -> None:
    """Stop a node, and wait until it has ended."""
    cluster.kill(node, signal.SIGTERM)
    await cluster.gone(node)


async def wait_until_caught_up(cluster: LocalCluster, node: int) -> None:
    """Wait until a node has applied as much of the log as any other node."""
    while True:
        applied = [status.groups[0].applied if status else 0 for status in await cluster.statuses()]
        if applied[node] == max(applied):
            return
        await asyncio.sleep(0.1)


@contextmanager
def print_cost(what: str, cluster: LocalCluster, node: int) -> Iterator[None]:
    """Print the duration of the `with` block, the bytes that the node wrote during it, and the node's peak memory."""
    pid, began = cluster.pids[node], time.perf_counter()
    before = 0 if pid is None else read_proc_number(f"/proc/{pid}/io", "write_bytes")
    yield
    seconds, pid = time.perf_counter() - began, cluster.pids[node]
    written = (read_proc_number(f"/proc/{pid}/io", "write_bytes") - before) / 1e6
    memory = read_proc_number(f"/proc/{pid}/status", "VmHWM") / 1000
    print(f"{what}: {seconds:.1f} s, {written:,.0f} MB written, {memory:.0f} MB of memory", flush=True)


def read_proc_number(file: str, name: str) -> int:
    """Return the number in the field `name` of a /proc file."""
    return next(int(line.split()[1]) for line in Path(file).read_text().splitlines() if line.startswith(name))


@command()
@click.argument("gigabytes", type=click.FloatRange(0, min_open=True), default=4.0)
def main(gigabytes: float) -> None:
    """Measure snapshots, restarts and catch-up of nodes that store GIGABYTES of records."""
    asyncio.run(measure(gigabytes))


if __name__ == "__main__":
    main()
