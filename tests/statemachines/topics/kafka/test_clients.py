"""Unmodified Kafka clients (librdkafka, kafka-python, aiokafka, kcat) write and read on three nodes."""

import asyncio
import os
import shutil
import subprocess
import time
from contextlib import closing

import pytest

from tests.docs.pages import blocks, python_blocks
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.statemachines.topics.raw_client import Connection
from tests.support.polling import wait_until

pytestmark = pytest.mark.real

VALUES = [b"%d" % number for number in range(200)]
DISKS = 35
SETTINGS = {"cleanup.policy": "compact", "segment.bytes": str(1 << 20)}


@pytest.mark.slow
@pytest.mark.parametrize(
    "section, printed",
    [("produce-and-consume-in-python", "b'one coffee'\n"), ("transactions", "b'coffee'\n")],
)
def test_the_examples_of_the_manual_print_the_documented_output(addresses, capsys, section, printed):
    (example,) = blocks(f"topics#{section}", "python")
    split_list = "127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094"
    assert split_list in example
    exec(example.replace(split_list, ",".join(addresses)), {})  # noqa: S102 - it is ours
    assert capsys.readouterr().out == printed


@pytest.mark.slow
def test_the_pytest_example_of_the_manual_passes(tmp_path):
    (text,) = (each for each in python_blocks("docs/topics.md") if each.startswith("# test_orders.py"))
    (tmp_path / "test_orders.py").write_text(text)
    assert "1 passed" in run_pytest(tmp_path, "-q", "--strict-markers")


@pytest.mark.medium
def test_librdkafka_writes_reads_and_commits(addresses):
    import confluent_kafka as kafka

    topic, failed = "confluent", []
    producer = kafka.Producer({"bootstrap.servers": addresses[0], "enable.idempotence": True, "linger.ms": 1})
    for value in VALUES:
        producer.produce(topic, value, on_delivery=lambda error, _: failed.append(error) if error else None)
    assert producer.flush(30) == 0
    assert not failed
    consumer = kafka.Consumer(
        {"bootstrap.servers": addresses[1], "group.id": topic, "auto.offset.reset": "earliest"}
    )
    consumer.subscribe([topic])
    try:
        assert [each.value() for each in consumer.consume(len(VALUES), 30)] == VALUES
        consumer.commit(asynchronous=False)
        assert consumer.committed([kafka.TopicPartition(topic, 0)])[0].offset == len(VALUES)
    finally:
        consumer.close()


@pytest.mark.slow
@pytest.mark.raft_cluster(machine=["sql", "topics"])
def test_topics_beside_another_machine_outlive_their_leader(raft_cluster):
    import confluent_kafka as kafka

    brokers = {"bootstrap.servers": ",".join(raft_cluster.front_ends)}
    producer = kafka.Producer({**brokers, "enable.idempotence": True})
    for at, value in enumerate(VALUES):
        producer.produce("orders", value)
        if at == len(VALUES) // 2:
            assert producer.flush(60) == 0
            raft_cluster.kill("leader:topics")
    assert producer.flush(60) == 0
    consumer = kafka.Consumer({**brokers, "group.id": "billing", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    try:
        assert [each.value() for each in consumer.consume(len(VALUES), 60)] == VALUES
    finally:
        consumer.close()


@pytest.mark.medium
def test_kafka_python_manages_topics_and_reads_in_order(addresses):
    import kafka

    admin = kafka.KafkaAdminClient(bootstrap_servers=addresses[2])
    topic = "kafka-python"
    admin.create_topics({topic: {"num_partitions": 2, "replication_factor": 3}})
    producer = kafka.KafkaProducer(bootstrap_servers=addresses, acks="all", compression_type="gzip")
    sent = [producer.send(topic, value, partition=at % 2) for at, value in enumerate(VALUES)]
    assert [each.get(30).offset for each in sent[-2:]] == [len(VALUES) // 2 - 1] * 2
    producer.close()
    consumer = kafka.KafkaConsumer(
        topic,
        bootstrap_servers=addresses[0],
        group_id="g",
        auto_offset_reset="earliest",
        consumer_timeout_ms=30_000,
    )
    got = {0: [], 1: []}
    for message in consumer:
        got[message.partition].append(message.value)
        if sum(map(len, got.values())) == len(VALUES):
            break
    assert got == {0: VALUES[::2], 1: VALUES[1::2]}
    consumer.close()
    admin.delete_topics([topic])
    assert topic not in admin.list_topics()
    admin.close()


@pytest.mark.medium
async def test_aiokafka_members_continue_at_the_committed_offset(addresses):
    import aiokafka

    topic = "aiokafka"
    async with asyncio.timeout(60):
        async with aiokafka.AIOKafkaProducer(
            bootstrap_servers=addresses[0], enable_idempotence=True
        ) as producer:
            await asyncio.gather(*[await producer.send(topic, value) for value in VALUES])
        settings = {"bootstrap_servers": addresses[0], "group_id": topic, "auto_offset_reset": "earliest"}
        first, second = (
            aiokafka.AIOKafkaConsumer(topic, **settings, session_timeout_ms=30_000, heartbeat_interval_ms=100)
            for _ in range(2)
        )
        await first.start()
        assert [(await first.getone()).value for _ in VALUES] == VALUES
        await first.commit()
        await second.start()
        await first.stop()
        async with aiokafka.AIOKafkaProducer(bootstrap_servers=addresses[0]) as producer:
            await producer.send_and_wait(topic, b"more")
        assert (await second.getone()).value == b"more", "the second goes on where the first has ended"
        await second.stop()


@pytest.mark.medium
def test_kcat_writes_reads_and_seeks_by_time(addresses):
    kcat = shutil.which("kcat") or shutil.which("kafkacat")
    if kcat is None:
        pytest.skip("needs kcat, in Debian's package kafkacat")
    wanted = b"".join(value + b"\n" for value in VALUES)
    subprocess.run([kcat, "-b", addresses[1], "-t", "kcat", "-P"], input=wanted, check=True, timeout=30)
    read = [kcat, "-b", addresses[2], "-t", "kcat", "-C", "-e", "-q"]
    assert subprocess.run(read, capture_output=True, check=True, timeout=30).stdout == wanted
    later = ["-o", f"s@{int((time.time() + 3600) * 1000)}"]
    assert subprocess.run(read + later, capture_output=True, check=True, timeout=30).stdout == b""


def size(address, topic):
    with Connection(address) as connection:
        wanted = {"topics": [{"name": topic, "partitions": [0]}]}
        (disk,) = connection.ask(DISKS, 1, wanted)["disks"]
    return disk["topics"][0]["partitions"][0]["size"]


@pytest.mark.slow
def test_all_clients_read_the_same_table(addresses):
    """Whichever way the records were compressed: each codec has a share of the changes."""
    import confluent_kafka as kafka
    from confluent_kafka.admin import AdminClient, NewTopic

    topic, table = "table", {}
    client = {"bootstrap.servers": ",".join(addresses)}
    admin = AdminClient(client)
    admin.create_topics([NewTopic(topic, 1, config=SETTINGS)])[topic].result(30)
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        producer = kafka.Producer({**client, "enable.idempotence": True, "compression.type": codec})
        for number in range(80):
            key = b"%d" % (number % 30)
            table[key] = None if number % 7 == 3 else os.urandom(10_000)
            producer.produce(topic, table[key], key)
        assert producer.flush(30) == 0
    wait_until(
        lambda: all(size(address, topic) <= 1_500_000 for address in addresses),
        60,
        what="every node to compact the topic",
        interval=0.1,
    )
    for read in (with_confluent, with_kafka_python, with_aiokafka):
        records = read(addresses, topic)
        assert dict(records) == table, read.__name__
        assert len(records) < 200, "the records that it passed over are gone"


def with_confluent(addresses, topic):
    import confluent_kafka as kafka

    client = {"bootstrap.servers": ",".join(addresses), "group.id": "none", "enable.partition.eof": True}
    consumer = kafka.Consumer(client)
    consumer.assign([kafka.TopicPartition(topic, 0, 0)])
    records = []
    while (message := consumer.poll(30)) is not None and message.error() is None:
        records.append((message.key(), message.value()))
    consumer.close()
    return records


def with_kafka_python(addresses, topic):
    import kafka

    part = kafka.TopicPartition(topic, 0)
    consumer = kafka.KafkaConsumer(bootstrap_servers=addresses)
    consumer.assign([part])
    consumer.seek_to_beginning()
    (end,), records = consumer.end_offsets([part]).values(), []
    while consumer.position(part) < end:
        for messages in consumer.poll(1000).values():
            records += [(message.key, message.value) for message in messages]
    consumer.close()
    return records


def with_aiokafka(addresses, topic):
    import aiokafka

    part, records = aiokafka.TopicPartition(topic, 0), []

    async def read():
        async with asyncio.timeout(60), aiokafka.AIOKafkaConsumer(bootstrap_servers=addresses) as consumer:
            consumer.assign([part])
            await consumer.seek_to_beginning()
            (end,) = (await consumer.end_offsets([part])).values()
            while await consumer.position(part) < end:
                for messages in (await consumer.getmany(timeout_ms=1000)).values():
                    records.extend((message.key, message.value) for message in messages)

    asyncio.run(read())
    return records


def librdkafka_rounds(address, topic):
    import confluent_kafka as kafka

    errors = []
    options = {"bootstrap.servers": address, "enable.idempotence": True, "batch.num.messages": 20}
    producer = kafka.Producer(options)
    for _ in range(2):
        for value in VALUES:
            producer.produce(topic, value, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0
        assert not any(errors)
        yield


def kafka_python_rounds(address, topic):
    import kafka

    with closing(
        kafka.KafkaProducer(bootstrap_servers=address, enable_idempotence=True, batch_size=300)
    ) as producer:
        for _ in range(2):
            for sent in [producer.send(topic, value) for value in VALUES]:
                sent.get(60)
            yield


def aiokafka_rounds(address, topic):
    import aiokafka as kafka

    async def start():
        producer = kafka.AIOKafkaProducer(
            bootstrap_servers=address, enable_idempotence=True, max_batch_size=300
        )
        await producer.start()
        return producer

    async def write():
        await asyncio.gather(*[await producer.send(topic, value) for value in VALUES])

    with asyncio.Runner() as runner:
        producer = runner.run(start())
        for _ in range(2):
            yield runner.run(write())
        runner.run(producer.stop())


@pytest.mark.slow
@pytest.mark.parametrize("rounds", [librdkafka_rounds, kafka_python_rounds, aiokafka_rounds])
def test_an_idempotent_producer_continues_in_a_recreated_topic(addresses, rounds):
    import confluent_kafka as kafka
    from confluent_kafka import admin as admins

    topic, options = rounds.__name__, {"bootstrap.servers": addresses[0]}
    admin = admins.AdminClient(options)
    for _ in rounds(addresses[0], topic):
        with closing(kafka.Consumer({**options, "group.id": topic, "enable.auto.commit": False})) as consumer:
            consumer.assign([partition := kafka.TopicPartition(topic, 0, 0)])
            assert [message.value() for message in consumer.consume(len(VALUES), 60)] == VALUES
            assert consumer.get_watermark_offsets(partition, 60) == (0, len(VALUES))
        admin.delete_topics([topic])[topic].result(60)
        # The producer's request for metadata may have created the topic already.
        admin.create_topics([admins.NewTopic(topic, 1)])[topic].exception(60)
