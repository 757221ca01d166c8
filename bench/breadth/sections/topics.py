"""Kafka topics through confluent-kafka, beside puts of `kv` with the same values."""

from contextlib import closing
from functools import partial
from typing import Final

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic  # type: ignore[attr-defined] # it is there, and documented

from bench.breadth.loads import in_sequence, in_tasks
from bench.breadth.local_cluster import PATIENCE, running_cluster
from bench.breadth.meter import Load, Meter
from raftlog import Client
from statemachines.kv import KeyValue

_SECONDS: Final = PATIENCE.total_seconds()

type Settings = dict[str, str | int | float | bool]


async def measure(meter: Meter) -> None:
    async with running_cluster(meter, "data", "topics", "kv") as cluster:
        brokers: Settings = {"bootstrap.servers": ",".join(cluster.description["front_ends"]["topics"])}
        admin = AdminClient(brokers)
        for creation in admin.create_topics(
            [NewTopic(name, 1) for name in ("100", "10000", "lone")]
        ).values():
            creation.result(_SECONDS)
        await cluster.client.call(KeyValue.put, "first", b"")
        await _measure_batches(meter, cluster.client, brokers, "100 bytes", 100, meter.scaled(40_000))
        await _measure_batches(meter, cluster.client, brokers, "10 kB", 10_000, meter.scaled(1000))
        await _measure_lone_messages(meter, cluster.client, brokers)


async def _measure_batches(
    meter: Meter, client: Client, brokers: Settings, title: str, size: int, count: int
) -> None:
    topic, value = str(size), bytes(size)
    producer = Producer({**brokers, "enable.idempotence": True, "queue.buffering.max.messages": 0})
    pairs = [(f"k{number:08}", value) for number in range(max(count // 20, 1))]
    _produce(producer, topic, value, 1)  # connects, and gets a producer id

    def consume() -> int:
        """Read the last messages with a new consumer, because an open consumer would fetch during other loads."""
        with closing(Consumer({**brokers, "group.id": "bench", "fetch.wait.max.ms": 10})) as consumer:
            _, end = consumer.get_watermark_offsets(TopicPartition(topic, 0), _SECONDS)
            consumer.assign([TopicPartition(topic, 0, end - count)])
            left = count
            while left:
                messages = consumer.consume(min(left, 10_000), _SECONDS)
                assert messages, f"{left} messages were not read"
                left -= len(messages)
        return count

    loads: dict[str, Load] = {
        "call_many of kv": in_tasks(lambda _: client.call_many(KeyValue.put, pairs), 1, each=len(pairs)),
        "produce": partial(_produce, producer, topic, value, count),
        "consume": consume,
    }
    await meter.compare(f"{title}, per message", loads)


async def _measure_lone_messages(meter: Meter, client: Client, brokers: Settings) -> None:
    value, count = bytes(100), meter.scaled(40)
    plain = Producer({**brokers, "linger.ms": 0})
    transactional = Producer({**brokers, "linger.ms": 0, "transactional.id": "bench"})
    transactional.init_transactions(_SECONDS)

    def commit(_: int) -> None:
        transactional.begin_transaction()
        transactional.produce("lone", value)
        transactional.commit_transaction(_SECONDS)

    _produce(plain, "lone", value, 1)
    commit(0)
    loads = {
        "put of kv": in_tasks(lambda _: client.call(KeyValue.put, "key", value), count),
        "produce": in_sequence(lambda _: _produce(plain, "lone", value, 1), count),
        "transaction": in_sequence(commit, max(count // 2, 1)),
    }
    await meter.compare("lone message", loads)


def _produce(producer: Producer, topic: str, value: bytes, count: int) -> int:
    for _ in range(count):
        producer.produce(topic, value)
    left = producer.flush(_SECONDS)
    assert not left, f"{left} messages were not acknowledged"
    return count
