"""`python python_clients.py CLIENT BROKERS` runs the copier of a Python client."""

import asyncio
import sys
from itertools import count

RECORDS, ABORT_EVERY = 2500, 7
NAME = "copier"
TIMEOUT_MS = 300_000
"""A transaction must outlast the wait for input."""
CONSUMER = {
    "group_id": NAME,
    "group_instance_id": NAME,
    "isolation_level": "read_committed",
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
}
PRODUCER = {"transactional_id": NAME, "transaction_timeout_ms": TIMEOUT_MS}


def wait_for_permit(records):
    print(len(records), flush=True)  # noqa: T201 - the test reads this line
    input()


def librdkafka(brokers):
    from confluent_kafka import Consumer, Producer

    def dotted(settings):
        return {"bootstrap.servers": brokers} | {name.replace("_", "."): settings[name] for name in settings}

    def begin(records):
        producer.begin_transaction()
        for record in records:
            producer.produce("target", record.value(), record.key())

    consumer, producer = Consumer(dotted(CONSUMER)), Producer(dotted(PRODUCER))
    producer.init_transactions()
    consumer.subscribe(["source"])
    for number in count():
        if not (records := consumer.consume(RECORDS, 1)):
            continue
        assert not (errors := [record.error() for record in records if record.error()]), errors
        if number % ABORT_EVERY == 0:
            begin(records)
            producer.flush()
            producer.abort_transaction()
        begin(records)
        wait_for_permit(records)
        offsets = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        producer.commit_transaction()


def kafka_python(brokers):
    from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata

    def begin(records):
        producer.begin_transaction()
        for record in records:
            producer.send("target", record.value, record.key)

    producer = KafkaProducer(bootstrap_servers=brokers.split(","), **PRODUCER)
    producer.init_transactions()
    consumer = KafkaConsumer("source", bootstrap_servers=brokers.split(","), **CONSUMER)
    for number in count():
        polled = consumer.poll(10_000, RECORDS)
        if not (records := [record for part in polled.values() for record in part]):
            continue
        if number % ABORT_EVERY == 0:
            begin(records)
            producer.flush()
            producer.abort_transaction()
        begin(records)
        wait_for_permit(records)
        offsets = {place: OffsetAndMetadata(part[-1].offset + 1, "", -1) for place, part in polled.items()}
        producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
        producer.commit_transaction()


async def aiokafka(brokers):
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

    async def begin(records):
        await producer.begin_transaction()
        return [await producer.send("target", record.value, record.key) for record in records]

    async with (
        AIOKafkaProducer(bootstrap_servers=brokers, **PRODUCER) as producer,
        AIOKafkaConsumer("source", bootstrap_servers=brokers, **CONSUMER) as consumer,
    ):
        for number in count():
            polled = await consumer.getmany(timeout_ms=1000, max_records=RECORDS)
            if not (records := [record for part in polled.values() for record in part]):
                continue
            if number % ABORT_EVERY == 0:
                await asyncio.gather(*await begin(records))
                await producer.abort_transaction()
            sends = await begin(records)
            await asyncio.to_thread(wait_for_permit, records)
            await asyncio.gather(*sends)
            offsets = {place: part[-1].offset + 1 for place, part in polled.items()}
            await producer.send_offsets_to_transaction(offsets, NAME)
            await producer.commit_transaction()


if __name__ == "__main__":
    match sys.argv[1:]:
        case "confluent_kafka", brokers:
            librdkafka(brokers)
        case "kafka", brokers:
            kafka_python(brokers)
        case "aiokafka", brokers:
            asyncio.run(aiokafka(brokers))
