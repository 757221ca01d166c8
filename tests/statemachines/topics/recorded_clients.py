"""A program in which three clients write in transactions and two read; it records what they see.

For each line of its input it waits until every producer has committed some more. At the end it writes the history.
"""

import asyncio
import os
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import aiokafka
import confluent_kafka as confluent
import kafka

from jepsen_like.check import History
from jepsen_like.check.formats.jsonl import write_jsonl

PARTITIONS = range(3)
SECONDS = 5


@contextmanager
def confluent_producer(brokers):
    """Gives what begins a transaction, appends a value, commits and aborts."""
    options = {"transactional.id": "confluent", "linger.ms": 0, "socket.timeout.ms": 3000, "log_level": 0}
    producer = confluent.Producer({"bootstrap.servers": ",".join(brokers), **options})

    def append(partition, value):
        sent = []
        producer.produce("t", value, partition=partition, on_delivery=lambda *answer: sent.append(answer))
        producer.flush(SECONDS)
        if not sent or sent[0][0] is not None:
            raise TimeoutError
        return sent[0][1].offset()

    try:
        producer.init_transactions(SECONDS)
        ends = (lambda: producer.commit_transaction(SECONDS), lambda: producer.abort_transaction(SECONDS))
        yield producer.begin_transaction, append, *ends
    finally:
        producer.purge()


@contextmanager
def python_producer(brokers):
    # It picks a broker at random, and waits for a paused broker until its whole bootstrap times out.
    options = {"request_timeout_ms": 3000, "max_block_ms": SECONDS * 1000, "bootstrap_timeout_ms": 3000}
    producer = kafka.KafkaProducer(bootstrap_servers=brokers, transactional_id="python", **options)

    def append(partition, value):
        return producer.send("t", value, partition=partition).get(SECONDS).offset

    def limited(method):  # it loses a request to a coordinator that it cannot connect to, and waits for ever
        return lambda: ThreadPoolExecutor().submit(method).result(SECONDS)

    try:
        limited(producer.init_transactions)()
        ends = map(limited, (producer.commit_transaction, producer.abort_transaction))
        yield producer.begin_transaction, append, *ends
    finally:
        producer.close(0)


@contextmanager
def aio_producer(brokers):
    async def make():
        return aiokafka.AIOKafkaProducer(
            bootstrap_servers=brokers, transactional_id="aio", request_timeout_ms=3000
        )

    async def within(call):
        async with asyncio.timeout(SECONDS):
            return await call

    with asyncio.Runner() as runner:
        producer = runner.run(make())

        def blocking(method):
            return lambda: runner.run(within(method()))

        def append(partition, value):
            return runner.run(within(producer.send_and_wait("t", value, partition=partition))).offset

        try:
            blocking(producer.start)()
            ends = map(blocking, (producer.commit_transaction, producer.abort_transaction))
            yield blocking(producer.begin_transaction), append, *ends
        finally:
            with suppress(Exception):
                blocking(producer.stop)()


def confluent_reader(brokers):
    """Yields lists of partition, offset and value."""
    options = {"group.id": "g", "socket.timeout.ms": 3000, "log_level": 0, "auto.offset.reset": "error"}
    consumer = confluent.Consumer({"bootstrap.servers": ",".join(brokers), **options})
    consumer.assign([confluent.TopicPartition("t", at, 0) for at in PARTITIONS])
    try:
        while True:
            messages = (each for each in consumer.consume(1000, 0.1) if each.error() is None)
            yield [(each.partition(), each.offset(), each.value()) for each in messages]
    finally:
        consumer.close()


def python_reader(brokers):
    options = {
        "isolation_level": "read_committed",
        "auto_offset_reset": "earliest",
        "request_timeout_ms": 3000,
    }
    consumer = kafka.KafkaConsumer(bootstrap_servers=brokers, **options)
    consumer.assign([kafka.TopicPartition("t", at) for at in PARTITIONS])
    try:
        while True:
            messages = (each for some in consumer.poll(100).values() for each in some)
            yield [(each.partition, each.offset, each.value) for each in messages]
    finally:
        consumer.close()


class Run:
    """The clients, each in a thread, and their history."""

    def __init__(self, brokers):
        self.history, self._brokers, self._lock, self._processes = (
            History(),
            brokers,
            threading.Lock(),
            count(),
        )
        self.commits = dict.fromkeys((confluent_producer, python_producer, aio_producer), 0)
        self._committed, self._ending, self._ended = set(), False, False
        self._errors = {}
        self._writers = [_started(self._write, each) for each in self.commits]
        self._readers = [_started(self._read, each) for each in (confluent_reader, python_reader)]

    def wait_for_more(self):
        """Until each producer has committed some more."""
        wanted, ends = {kind: done + 5 for kind, done in self.commits.items()}, time.monotonic() + 90
        while behind := [kind for kind, done in self.commits.items() if done < wanted[kind]]:
            if time.monotonic() > ends:
                os.write(2, f"{behind[0].__name__} stands: {self._errors.get(behind[0])!r}".encode())
                os._exit(1)
            time.sleep(0.05)

    def end(self):
        self._ending = True
        for thread in self._writers:
            thread.join(20)
        self._ended = True
        for thread in self._readers:
            thread.join(90)

    def _write(self, kind):
        random, numbers = Random(kind.__name__), count()
        while not self._ended:
            try:
                with kind(self._brokers) as producer:
                    while not self._ending:
                        values = [f"{kind.__name__} {next(numbers)}" for _ in range(random.randint(1, 4))]
                        self.commits[kind] += self._transact(values, random, *producer)
                    return
            except Exception as error:  # noqa: BLE001 - a new producer takes over, and aborts what is open
                self._errors[kind] = error

    def _transact(self, values, random, begin, append, commit, abort):
        begin()
        for value in values:
            at = random.choice(PARTITIONS)
            self._record("append", value, partial(append, at, value.encode()), at)
        if random.random() < 0.3:
            self._record("abort", values, abort)
            return False
        self._record("commit", values, commit)
        self._committed.update(values)
        return True

    def _read(self, kind):
        positions, seen = [0 for _ in PARTITIONS], set()
        for messages in kind(self._brokers):
            for at in {partition for partition, _, _ in messages}:
                found = [[offset, value.decode()] for partition, offset, value in messages if partition == at]
                answer = [found[-1][0] + 1, found]
                positions[at], _ = self._record("read", positions[at], lambda answer=answer: answer, at)
                seen.update(value for _, value in found)
            if self._ended and not messages and self._committed <= seen:
                return

    def _record(self, name, argument, call, key=None):
        with self._lock:
            self.history.invoke(
                process := next(self._processes), name, argument, time=time.monotonic_ns(), key=key
            )
        result = call()  # if it raises, the operation stays open
        with self._lock:
            self.history.ok(process, result, time=time.monotonic_ns())
        return result


def _started(target, *args):
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


if __name__ == "__main__":
    run = Run(sys.argv[2:])
    for _ in sys.stdin:
        run.wait_for_more()
        sys.stdout.write("more\n")
        sys.stdout.flush()
    run.end()
    with Path(sys.argv[1]).open("wb") as file:
        write_jsonl(run.history, file)
    os._exit(0)  # threads of clients that were given up may never end
