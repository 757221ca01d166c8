"""Kafka producers and a consumer group under faults: no record is lost, duplicated or reordered."""

import json
import threading
from contextlib import suppress

import pytest

from statemachines.topics import Topics

pytestmark = [pytest.mark.real, pytest.mark.accept]

PARTITIONS = 3


@pytest.mark.raft_cluster(machine=Topics, disk="volatile")
def test_no_record_is_lost_duplicated_or_reordered_under_faults(raft_cluster):
    import confluent_kafka as kafka
    from confluent_kafka.admin import AdminClient, NewTopic

    brokers = {"bootstrap.servers": ",".join(raft_cluster.front_ends), "log_level": 0}
    admin = AdminClient(brokers)
    admin.create_topics([NewTopic("t", PARTITIONS)])["t"].result(30)
    producer, consumer = ProducerThread(kafka, brokers), ConsumerThread(kafka, brokers)
    # librdkafka 2.16 can drop its own first metadata request if a broker dies, and then does not join its group.
    assert consumer.has_joined.wait(60)
    for fault in (raft_cluster.kill, raft_cluster.partition):
        producer.wait_for_more()
        fault("leader")
        producer.wait_for_more()
        raft_cluster.heal()
    producer.wait_for_more()
    raft_cluster.kill()  # a power failure of all: what was not synced is gone
    raft_cluster.heal()
    producer.wait_for_more()
    acknowledged = producer.end()
    read = consumer.end(sum(map(len, acknowledged)))
    assert read == acknowledged
    for partition in read:
        numbers = [number for _, number in partition]
        assert numbers == sorted(set(numbers))
    raft_cluster.check()


class ProducerThread(threading.Thread):
    """Sends numbers to each partition, and notes where those are that were acknowledged."""

    def __init__(self, kafka, brokers):
        super().__init__(daemon=True)
        self._producer = kafka.Producer({**brokers, "enable.idempotence": True, "linger.ms": 1})
        self._stop_it = threading.Event()
        self._acknowledged = [[] for _ in range(PARTITIONS)]
        self._failed = []
        self._more = threading.Condition()
        self.start()

    def run(self):
        number = 0
        while not self._stop_it.is_set():
            for partition in range(PARTITIONS):
                with suppress(BufferError):
                    self._producer.produce(
                        "t", json.dumps(number), partition=partition, on_delivery=self._note_delivery
                    )
            number += 1
            self._producer.poll(0.001)
        self._producer.flush(60)

    def _note_delivery(self, error, message):
        with self._more:
            if error is not None:
                self._failed.append(error)
            else:
                self._acknowledged[message.partition()].append(
                    (message.offset(), json.loads(message.value()))
                )
            self._more.notify_all()

    def wait_for_more(self):
        """Wait until some more were acknowledged."""
        with self._more:
            wanted = len(self._acknowledged[0]) + 300
            assert self._more.wait_for(lambda: self._failed or len(self._acknowledged[0]) >= wanted, 60)
            assert not self._failed

    def end(self):
        """All that were acknowledged: offset and number, by partition."""
        self._stop_it.set()
        self.join()
        assert not self._failed
        return [sorted(each) for each in self._acknowledged]


class ConsumerThread(threading.Thread):
    """Reads all partitions as the only member of a group."""

    def __init__(self, kafka, brokers):
        super().__init__(daemon=True)
        self._consumer = kafka.Consumer({**brokers, "group.id": "g", "auto.offset.reset": "earliest"})
        self.has_joined = threading.Event()
        self._consumer.subscribe(["t"], on_assign=lambda *_: self.has_joined.set())
        self._got = [[] for _ in range(PARTITIONS)]
        self._wanted = float("inf")
        self.start()

    def run(self):
        quiet = 0
        while quiet < 30 and sum(map(len, self._got)) < self._wanted:
            messages = self._consumer.consume(1000, 1)
            quiet = quiet + 1 if not messages and self._wanted < float("inf") else 0
            for message in messages:
                if message.error() is None:
                    self._got[message.partition()].append((message.offset(), json.loads(message.value())))
        self._consumer.close()

    def end(self, count):
        """What it has read, as soon as it is so much."""
        self._wanted = count
        self.join()
        return self._got
