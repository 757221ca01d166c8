"""Measures the throughput, latency and compaction of topics through a Kafka client.

    python -m bench.topics

Three nodes, one producer and one consumer (confluent-kafka) run on this host.
"""

import asyncio
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TypeAlias

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined] # it is there, and documented

from bench.harness.command import command
from raftlog import Client
from raftlog.admin.local_cluster import LocalCluster
from raftlog.client.cluster_file import reserve_ports
from statemachines.topics import Topics
from statemachines.topics.cli import MACHINE

MESSAGES, BYTES, PARTITIONS = 1_000_000, 100, 3
SINGLE_MESSAGES = 500
KEYS, SEGMENT = 10_000, 8 << 20
BROKER_FLAGS = ("--machine=topics", "--front-end=127.0.0.1:0")
_SECONDS = 120
_ROUNDS = 5
Settings: TypeAlias = dict[str, str | int | float | bool]


@command()
def main() -> None:
    """Measure topics that are not spread."""
    asyncio.run(measure_all())


async def brokers_of(addresses: Sequence[str]) -> str:
    """Wait until every node has announced its Kafka port, and return the ports as `bootstrap.servers`."""
    async with Client(addresses) as client, asyncio.timeout(_SECONDS):
        while True:
            if len(brokers := await client.call(Topics.brokers)) == len(addresses):
                return ",".join(f"{broker.host}:{broker.port}" for broker in brokers)
            await asyncio.sleep(0.2)


async def measure_all() -> None:
    """Start a cluster without and a cluster with direct ports, measure, and print the results."""
    async with running_cluster() as cluster:
        async with running_cluster("--direct-port", "0") as direct:
            await asyncio.to_thread(compare_small_batches, cluster, direct)
        await asyncio.to_thread(measure, ",".join(cluster.front_ends))
        async with Client(cluster.addresses) as client:
            await compact({"bootstrap.servers": ",".join(cluster.front_ends)}, client)


@asynccontextmanager
async def running_cluster(*flags: str) -> AsyncIterator[LocalCluster]:
    """Run three nodes with topics, and with more flags for `raftlog serve`."""
    with tempfile.TemporaryDirectory() as directory:
        (port,) = reserve_ports(1)
        async with LocalCluster(
            Path(directory), nodes=3, machine=MACHINE, front_end_port=port, flags=flags
        ) as cluster:
            await cluster.until_serving()
            yield cluster


def compare_small_batches(plain: LocalCluster, direct: LocalCluster) -> None:
    """Produce batches of 16 kB, the default of Java's client, to both clusters in alternating rounds."""
    brokers: list[Settings] = [
        {"bootstrap.servers": ",".join(cluster.front_ends)} for cluster in (plain, direct)
    ]
    for admin in map(AdminClient, brokers):
        admin.create_topics([NewTopic("small", PARTITIONS)])["small"].result(_SECONDS)
    count = MESSAGES // _ROUNDS
    rates = [
        [count / produce({**settings, "batch.size": 16384}, "small", count=count) for settings in brokers]
        for _ in range(_ROUNDS)
    ]
    print(
        f"batches of 16 kB: {statistics.median(rate for rate, _ in rates):,.0f} messages a second, and "
        f"{statistics.median(direct_rate / rate for rate, direct_rate in rates):.2f} times as many with direct ports"
    )


def measure(addresses: str) -> None:
    """Measure and print produce throughput, consume throughput and single-message latency."""
    brokers: Settings = {"bootstrap.servers": addresses}
    admin = AdminClient(brokers)
    topics = [NewTopic("many", PARTITIONS), NewTopic("single", 1)]
    for creation in admin.create_topics(topics).values():
        creation.result(_SECONDS)
    print(f"{MESSAGES:,} messages of {BYTES} bytes, {PARTITIONS} partitions, idempotent producer")
    print(f"in   {MESSAGES / produce(brokers):10,.0f} a second")
    print(f"out  {MESSAGES / consume(brokers):10,.0f} a second")
    acknowledged, read = measure_single_messages(brokers)
    print(
        f"one message after the other: acknowledged after {acknowledged:.1f} ms, read after {read:.1f} ms (medians)"
    )


async def compact(brokers: Settings, client: Client) -> None:
    """Overwrite the same keys repeatedly, and print how long compaction takes to shrink the topic to two segments."""
    settings = {"cleanup.policy": "compact", "segment.bytes": str(SEGMENT)}
    admin = AdminClient(brokers)
    creation = admin.create_topics([NewTopic("table", 1, config=settings)])["table"]
    await asyncio.to_thread(creation.result, _SECONDS)
    await asyncio.to_thread(produce, brokers, "table", KEYS)
    began, (largest,) = time.perf_counter(), (await client.call(Topics.sizes))["table"]
    while (size := (await client.call(Topics.sizes))["table"][0]) > 2 * SEGMENT:
        largest = max(largest, size)
        await asyncio.sleep(0.1)
    print(
        f"{MESSAGES:,} changes of {KEYS:,} keys: {largest / 1e6:,.0f} MB are {size / 1e6:,.0f} MB "
        f"{time.perf_counter() - began:.0f} s after the last change"
    )


def produce(brokers: Settings, topic: str = "many", keys: int = 0, count: int = MESSAGES) -> float:
    """Produce `count` messages, and return the seconds until all are acknowledged."""
    producer = Producer(
        {**brokers, "enable.idempotence": True, "linger.ms": 5, "queue.buffering.max.messages": MESSAGES}
    )
    producer.produce(topic, bytes(BYTES), "0")  # connecting and getting a producer id are not measured
    producer.flush(_SECONDS)
    value, began = bytes(BYTES), time.perf_counter()
    for number in range(count):
        producer.produce(topic, value, str(number % keys) if keys else None)
        if number % 1000 == 0:
            producer.poll(0)
    left = producer.flush(_SECONDS)
    assert not left, f"{left} messages were not acknowledged"
    return time.perf_counter() - began


def consume(brokers: Settings, total: int = MESSAGES) -> float:
    """Consume `total` messages, and return the seconds taken."""
    consumer = Consumer({**brokers, "group.id": "bench", "auto.offset.reset": "earliest"})
    consumer.assign([TopicPartition("many", partition, 0) for partition in range(PARTITIONS)])
    count, began = 0, time.perf_counter()
    while count < total:
        messages = consumer.consume(10_000, _SECONDS)
        assert messages, f"only {count} messages were read"
        count += len(messages)
    seconds = time.perf_counter() - began
    consumer.close()
    return seconds


def measure_single_messages(brokers: Settings, count: int = SINGLE_MESSAGES) -> tuple[float, float]:
    """Return the median milliseconds until a message is acknowledged, and until a consumer receives it."""
    producer = Producer({**brokers, "linger.ms": 0})
    consumer = Consumer({**brokers, "group.id": "bench"})
    consumer.assign([TopicPartition("single", 0, 0)])
    acknowledged, read = list[float](), list[float]()
    for _ in range(count):
        began = time.perf_counter()
        producer.produce("single", bytes(BYTES))
        producer.flush(_SECONDS)
        acknowledged.append(time.perf_counter() - began)
        assert consumer.poll(_SECONDS) is not None, "the message was not read"
        read.append(time.perf_counter() - began)
    consumer.close()
    return statistics.median(acknowledged) * 1000, statistics.median(read) * 1000


if __name__ == "__main__":
    main()
