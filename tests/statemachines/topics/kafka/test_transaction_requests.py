"""Transactions through Kafka's protocol: of unmodified clients, and with requests that the network has held up."""

import json

import pytest

from raftlog.client.cluster_file import reserve_ports
from statemachines.topics.errors import Code
from statemachines.topics.kafka import transaction_requests
from tests.statemachines.topics.brokers import brokers
from tests.statemachines.topics.raw_client import Connection
from tests.statemachines.topics.record_batches import keyed
from tests.support.polling import wait_until
from tests.support.processes import raftlog

pytestmark = pytest.mark.real

PRODUCE, OFFSETS, METADATA, OFFSET_FETCH, INIT, ADD, END, ABORT, COMMIT = 0, 2, 3, 9, 22, 24, 26, 27, 28
STEPS = [(b"one", True), (b"aborted", False), (b"two", True), (b"three", True)]
COMMITTED = [value for value, commit in STEPS if commit]


@pytest.mark.medium
def test_librdkafka(addresses):
    import confluent_kafka as kafka

    brokers = {"bootstrap.servers": addresses[0]}
    producer = kafka.Producer({**brokers, "transactional.id": "rd"})
    consumer = kafka.Consumer({**brokers, "group.id": "rd", "auto.offset.reset": "earliest"})
    producer.init_transactions(30)
    for number, (value, commit) in enumerate([*STEPS, (b"last", False)]):
        producer.begin_transaction()
        producer.produce("rd", value)
        producer.flush(30)
        offsets = [kafka.TopicPartition("rd", 0, number)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 30)
        (producer.commit_transaction if commit else producer.abort_transaction)(30)
    consumer.assign([kafka.TopicPartition("rd", 0, 0)])
    assert [each.value() for each in consumer.consume(3, 30)] == COMMITTED
    assert consumer.committed(offsets, 30)[0].offset == 3
    consumer.close()


@pytest.mark.medium
def test_kafka_python(addresses):
    import kafka

    producer = kafka.KafkaProducer(bootstrap_servers=addresses, transactional_id="py")
    producer.init_transactions()
    for value, commit in STEPS:
        producer.begin_transaction()
        producer.send("py", value).get(30)
        (producer.commit_transaction if commit else producer.abort_transaction)()
    producer.close()
    for level, values in (("read_committed", COMMITTED), ("read_uncommitted", [value for value, _ in STEPS])):
        options = {"auto_offset_reset": "earliest", "isolation_level": level, "consumer_timeout_ms": 30_000}
        consumer = kafka.KafkaConsumer("py", bootstrap_servers=addresses, **options)
        assert [next(consumer).value for _ in values] == values
        consumer.close()


@pytest.mark.medium
async def test_aiokafka(addresses):
    import aiokafka as kafka

    async with kafka.AIOKafkaProducer(bootstrap_servers=addresses, transactional_id="aio") as producer:
        for value, commit in STEPS:
            await producer.begin_transaction()
            await producer.send_and_wait("aio", value)
            await (producer.commit_transaction if commit else producer.abort_transaction)()
    options = {"auto_offset_reset": "earliest", "isolation_level": "read_committed"}
    async with kafka.AIOKafkaConsumer("aio", bootstrap_servers=addresses, **options) as consumer:
        assert [(await consumer.getone()).value for _ in COMMITTED] == COMMITTED


class Producer:
    """Sends a producer's requests by hand; its id is also the name of its topic and its group."""

    def __init__(self, connection, id, timeout_ms=60_000):
        self.connection, self.id, self.sequence = connection, id, 0
        connection.ask(METADATA, 4, {"topics": [id], "create": True})
        answer = connection.ask(INIT, 4, {"transactional_id": id, "timeout_ms": timeout_ms})
        self.claim = {"transactional_id": id, "producer": answer["producer"], "epoch": answer["epoch"]}

    def ask(self, key, version, part, **fields):
        request = {**self.claim, "topics": [{"name": self.id, "partitions": [part]}], **fields}
        return self.connection.ask(key, version, request)["topics"][0]["partitions"][0]

    def write(self):
        assert not self.ask(ADD, 3, 0)["error"]
        ids = {"producer": self.claim["producer"], "epoch": self.claim["epoch"], "sequence": self.sequence}
        self.sequence += 1
        assert not self.ask(PRODUCE, 9, {"records": keyed((b"k", b"v"), attributes=0x10, **ids)}, acks=-1)[
            "error"
        ]

    def end(self, commit=True):
        return self.connection.ask(END, 3, {**self.claim, "commit": commit})["error"]

    def stable(self):
        return self.ask(OFFSETS, 7, {"time": -1}, isolation=1)["offset"]


@pytest.mark.medium
def test_a_client_reads_that_each_end_begins_an_epoch(address):
    from kafka.protocol import metadata as protocol

    with Connection(address) as connection:
        connection.send(18, 3, {})
        answer = protocol.ApiVersionsResponse.decode(
            connection.bytes(int.from_bytes(connection.bytes(4)))[4:], version=3
        )
        assert [(each.name, each.max_version_level) for each in answer.finalized_features] == [
            ("transaction.version", 2)
        ]
        producer = Producer(connection, "epochs")
        producer.write()
        assert [connection.ask(END, 5, {**producer.claim, "commit": True})["epoch"] for _ in range(2)] == [
            1,
            1,
        ]


def test_a_late_commit_does_not_tear_the_next_transaction(address):
    with Connection(address) as first:
        producer = Producer(first, "torn")
        producer.write()
        with Connection(address) as producer.connection:  # the commit on the first one is held up
            assert not producer.end()
            producer.write()
            first.send(END, 3, {**producer.claim, "commit": True})
            assert first.ended()
            assert producer.stable() == 2
            assert not producer.end(commit=False)


def test_an_abort_is_answered_although_nothing_of_its_transaction_has_arrived(address):
    with Connection(address) as connection:
        producer = Producer(connection, "empty")
        producer.write()
        assert [producer.end(), producer.end(commit=False)] == [Code.NONE, Code.INVALID_TXN_STATE]
        assert [producer.ask(ADD, 3, 0)["error"], producer.end(commit=False)] == [Code.NONE, Code.NONE]
        assert producer.ask(ADD, 3, 1)["error"] == Code.UNKNOWN_TOPIC_OR_PARTITION


def test_a_new_reader_waits_for_offsets_in_an_open_transaction(address):
    with Connection(address) as connection:
        producer = Producer(connection, "unstable")

        def fetched():
            answer = producer.ask(OFFSET_FETCH, 7, 0, group="unstable", stable=True)
            return answer["error"], answer["offset"]

        assert not producer.ask(COMMIT, 3, {"offset": 7}, group="unstable")["error"]
        assert fetched() == (Code.UNSTABLE_OFFSET_COMMIT, -1)
        producer.end()
        assert fetched() == (Code.NONE, 7)


@pytest.mark.medium
def test_a_producer_that_announces_offsets_and_sends_none_loses_its_connection(address):
    """That makes librdkafka look for the group's coordinator again."""
    with Connection(address) as stuck, Connection(address) as sound:
        for connection, id in ((sound, "sound"), (stuck, "stuck")):
            producer = Producer(connection, id)
            assert not connection.ask(25, 3, {**producer.claim, "group": id})["error"]
            assert id == "stuck" or not producer.ask(COMMIT, 3, {"offset": 1}, group=id)["error"]
        assert stuck.ended()
        assert sound.ask(METADATA, 4, {"topics": []})["brokers"]


@pytest.mark.medium
def test_an_abandoned_transaction_ends_by_its_timeout_or_by_an_operator(address):
    with Connection(address) as connection:
        slow, hanging = Producer(connection, "slow", timeout_ms=1), Producer(connection, "hanging")
        slow.write()
        hanging.write()
        wait_until(slow.stable)
        assert hanging.stable() == 0
        topics = [{"name": "hanging", "partitions": [0]}]
        connection.ask(ABORT, 1, {"markers": [{**hanging.claim, "topics": topics}]})
        assert (hanging.stable(), hanging.end(), slow.end()) == (
            2,
            Code.PRODUCER_FENCED,
            Code.PRODUCER_FENCED,
        )


@pytest.mark.medium
def test_status_names_the_oldest_transaction_and_a_command_aborts_it(tmp_path, monkeypatch):
    monkeypatch.setattr(transaction_requests, "_REPORT_AFTER_SECONDS", 0)
    ports = reserve_ports(2)
    monkeypatch.setattr("tests.statemachines.topics.brokers.reserve_ports", lambda _: ports)
    with brokers(tmp_path) as (address,), Connection(address) as connection:
        node, producer = f"--node=127.0.0.1:{ports[0]}", Producer(connection, "hanging")
        producer.write()
        while "transaction of 'hanging'" not in " ".join(
            raftlog("status", f"127.0.0.1:{ports[0]}").out.split()
        ):
            pass
        (found,) = json.loads(raftlog("topics", "transactions", node, "--json").out)
        assert (found["id"], found["partitions"]) == ("hanging", {"hanging": [0]})
        assert raftlog("topics", "transactions", node).out.endswith("of 60 s; hanging [0]\n")
        assert [raftlog("topics", "transactions", "--abort", "hanging", node).code for _ in range(2)] == [
            0,
            1,
        ]
        assert (producer.stable(), producer.end()) == (2, Code.PRODUCER_FENCED)


@pytest.mark.parametrize("codec", range(5))
def test_a_compacted_topic_refuses_a_record_without_a_key(address, codec):
    name, settings = f"table-{codec}", [{"name": "cleanup.policy", "value": "compact"}]
    good = [(b"k" * size, b"v" * size) for size in range(200)]
    with Connection(address) as connection:
        connection.ask(
            19, 4, {"topics": [{"name": name, "partitions": 1, "replicas": 1, "settings": settings}]}
        )
        for pairs, code in ((good, Code.NONE), ([*good, (None, b"v")], Code.INVALID_RECORD)):
            records = keyed(*pairs, attributes=codec, times=[at * 100 for at in range(len(pairs))])
            request = {"acks": -1, "topics": [{"name": name, "partitions": [{"records": records}]}]}
            assert connection.ask(PRODUCE, 9, request)["topics"][0]["partitions"][0]["error"] == code
