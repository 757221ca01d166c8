"""Compares the throughput of Kafka transactions with plain producing, in interleaved rounds.

    python -m bench.topic_transactions

Three nodes and the confluent-kafka producers run on this host.
"""

import asyncio
import statistics
import tempfile
import time
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined] # it is there, and documented

from bench.command import command
from raftlog.admin.local_cluster import LocalCluster
from raftlog.client.cluster_file import reserve_ports
from statemachines.topics.cli import MACHINE

BYTES, PARTITIONS, ROUNDS = 100, 3, 5
LOADS = ((10_000, 30), (1, 300))
"""Pairs of messages per batch and batches per round."""
_SECONDS = 120


async def start_and_measure() -> None:
    """Start the nodes, measure, and print a table."""
    with tempfile.TemporaryDirectory() as directory:
        (port,) = reserve_ports(1)
        async with LocalCluster(Path(directory), nodes=3, machine=MACHINE, front_end_port=port) as cluster:
            await cluster.until_serving()
            await asyncio.to_thread(measure, ",".join(cluster.front_ends))


def measure(addresses: str) -> None:
    """Print the medians of each load."""
    admin = AdminClient({"bootstrap.servers": addresses})
    admin.create_topics([NewTopic("t", PARTITIONS)])["t"].result(_SECONDS)
    plain = Producer(
        {"bootstrap.servers": addresses, "enable.idempotence": True, "queue.buffering.max.messages": 0}
    )
    transactional = Producer({"bootstrap.servers": addresses, "transactional.id": "bench"})
    transactional.init_transactions(_SECONDS)
    print("messages a second        streamed   flushed  committed   of streamed  of flushed")
    for size, count in LOADS:
        rounds = [
            (stream(plain, size * count, 1), stream(plain, size, count), commit(transactional, size, count))
            for _ in range(ROUNDS)
        ]
        streamed, flushed, committed = (
            size * count / statistics.median(durations) for durations in zip(*rounds, strict=True)
        )
        rates = f"{streamed:12,.0f}{flushed:10,.0f}{committed:11,.0f}"
        print(f"{size:6,} at a time     {rates}{committed / streamed:14.2f}{committed / flushed:12.2f}")


def stream(producer: Producer, size: int, count: int) -> float:
    """Produce `count` batches of `size` messages, flushing after each batch, and return the seconds taken."""
    began = time.perf_counter()
    for _ in range(count):
        _produce(producer, size)
        left = producer.flush(_SECONDS)
        assert not left, f"{left} messages were not acknowledged"
    return time.perf_counter() - began


def commit(producer: Producer, size: int, count: int) -> float:
    """Commit `count` transactions of `size` messages, and return the seconds taken."""
    began = time.perf_counter()
    for _ in range(count):
        producer.begin_transaction()
        _produce(producer, size)
        producer.commit_transaction(_SECONDS)
    return time.perf_counter() - began


def _produce(producer: Producer, count: int) -> None:
    value = bytes(BYTES)
    for _ in range(count):
        producer.produce("t", value)


@command()
def main() -> None:
    """Compare the throughput of Kafka transactions with plain producing."""
    asyncio.run(start_and_measure())


if __name__ == "__main__":
    main()
