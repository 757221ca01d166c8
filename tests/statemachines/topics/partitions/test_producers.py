"""Idempotent producers: every acknowledged record is stored once, and in order."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest

from raftlog import Context
from raftlog.core.versions import LEVEL
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.messages import Part
from statemachines.topics.partitions import producers
from tests.statemachines.topics.record_batches import keyed, read_records
from tests.statemachines.topics.support import Cluster, restored

SUCCESS = Code.NONE, Code.DUPLICATE_SEQUENCE_NUMBER
HOUR = 3600 * 1_000_000
SEEDS = range(30)
both_layouts = pytest.mark.parametrize("groups", [0, 2], ids=["home", "spread"])


@pytest.fixture(autouse=True)
def few_producers(monkeypatch):
    monkeypatch.setattr(producers, "_KEPT_PRODUCERS", 2)


class Broker(Cluster):
    """The topic `t`, at a feature level and a log time."""

    def __init__(self, groups=0, level=LEVEL):
        super().__init__(groups)
        self.level, self.time = level, 0
        self.restart()
        self.create("t")

    def context(self):
        return Context(index=next(self.indexes), log_time=self.time, level=self.level)

    def restart(self):
        self.home = restored(self.home)
        self.groups = {log: restored(group) for log, group in self.groups.items()}
        for machine in (self.home, *self.groups.values()):
            machine.reach_feature_level(self.level)

    def create(self, name):
        self.home.create(self.context(), name, 1, {})
        self.deliver()

    def delete(self, name):
        self.home.delete(name)
        self.deliver()

    def new_producer(self):
        return self.home.new_producer(self.context())

    def send(self, producer, sequence, epoch=0, keys=(b"",), topic="t"):
        data = keyed(*((key, b"") for key in keys), producer=producer, epoch=epoch, sequence=sequence)
        try:
            self.holder(topic, 0).append(self.context(), topic, 0, data)
        except TopicsError as error:
            return error.code
        return Code.NONE

    def crowd(self):
        for _ in range(3):
            assert self.send(self.new_producer(), 0) == Code.NONE

    def keys(self):
        (read,) = self.holder("t", 0).read([Part("t", 0, 0, 1 << 20)], 1 << 20)
        return [key for _, _, key, _ in read_records(read.records) if key]


@dataclass
class Client:
    id: int
    epoch: int = 0
    sequence: int = 0
    pending: list = field(default_factory=list)
    """The sequence, epoch and keys of each batch without a final response, oldest first."""


class Model:
    """Clients and a network that delays, reorders and loses messages.

    `orderly` clients retry only their oldest batch, and have none in flight when the topic is deleted. None of their
    batches may fail. Otherwise any batch may be repeated at any time.
    """

    def __init__(self, seed, groups, level, *, orderly):
        self.random, self.orderly, self.broker = Random(seed), orderly, Broker(groups, level)
        self.clients = [Client(self.broker.new_producer()) for _ in range(3)]
        self.network, self.acknowledged, self.numbers = [], set(), count()

    def run(self):
        weights = {self.write: 8, self.retry: 6, self.deliver_some: 12, self.broker.crowd: 2}
        weights |= dict.fromkeys([self.recreate, self.evict, self.broker.restart], 1)
        for step in self.random.choices(list(weights), list(weights.values()), k=60):
            step()
        self.drain()
        self.check()

    def write(self):
        client = self.random.choice(self.clients)
        if not client.pending and self.random.random() < 0.2:
            client.epoch, client.sequence = client.epoch + 1, 0
        for _ in range(self.random.randint(1, 8)):
            keys = [b"%d %05d" % (client.id, next(self.numbers)) for _ in range(self.random.randint(1, 2))]
            client.pending.append((client.sequence, client.epoch, keys))
            client.sequence += len(keys)
            if self.random.random() < 0.8:
                self.network.append((client, client.pending[-1]))

    def retry(self):
        client = self.random.choice(self.clients)
        for sent in client.pending[:1] if self.orderly else client.pending:
            if self.random.random() < 0.8:
                self.network.append((client, sent))

    def deliver_some(self):
        for _ in range(self.random.randint(0, len(self.network))):
            at = self.random.randrange(len(self.network)) if self.random.random() < 0.2 else 0
            self.deliver(*self.network.pop(at), responds=self.random.random() < 0.8)

    def deliver(self, client, sent, *, responds=True):
        code = self.broker.send(client.id, *sent)
        if code in SUCCESS:
            self.acknowledged.update(sent[2])
        if not responds or sent not in client.pending or code == Code.NOT_ENOUGH_REPLICAS:
            return
        if code in SUCCESS:
            client.pending.remove(sent)
        elif code != Code.OUT_OF_ORDER_SEQUENCE_NUMBER or sent == client.pending[0]:
            assert not self.orderly, f"failed: {sent} with {code!r}"
            client.epoch, client.sequence, client.pending = client.epoch + 1, 0, []

    def drain(self):
        for client in self.clients:
            for _ in range(len(client.pending) + 1):
                for sent in client.pending[:1]:
                    self.deliver(client, sent)
            assert not client.pending, f"stuck: {client}"
        while self.network:
            self.deliver_some()

    def evict(self):
        self.drain()  # no client retries for an hour
        self.broker.time += HOUR
        self.broker.crowd()
        assert len(self.broker.holder("t", 0).producers("t", 0)) <= 3

    def recreate(self):
        if self.orderly:
            self.drain()
        self.check()
        self.acknowledged.clear()
        self.broker.delete("t")
        self.broker.create("t")

    def check(self):
        stored = self.broker.keys()
        assert self.acknowledged.issubset(stored), "lost: an acknowledged record"
        assert len(stored) == len(set(stored)), "doubled: a record"
        for client in self.clients:
            own = [key for key in stored if key.startswith(b"%d " % client.id)]
            assert own == sorted(own), "reordered: a producer's records"


@both_layouts
@pytest.mark.parametrize("orderly", [True, False])
@pytest.mark.parametrize("seed", SEEDS)
def test_acknowledged_records_are_stored_once_and_in_order(seed, orderly, groups):
    Model(seed, groups, LEVEL, orderly=orderly).run()


@pytest.mark.medium
def test_the_model_finds_the_faults_of_level_9():
    faults = set()
    for seed in SEEDS:
        try:
            Model(seed, 0, 9, orderly=False).run()
        except AssertionError as error:
            faults.add(str(error).partition(":")[0])
    assert faults >= {"lost", "doubled"}


@both_layouts
@pytest.mark.parametrize("deleted, attempts", [("new", 1), ("unrelated", 3)])
def test_a_late_first_batch_is_stored_first(groups, deleted, attempts):
    broker = Broker(groups)
    producer = broker.new_producer()
    broker.create(deleted)
    broker.send(broker.new_producer(), 0, topic=deleted)
    broker.delete(deleted)
    broker.restart()
    broker.create("new")
    assert all(broker.send(producer, at, topic="new") not in SUCCESS for at in [*range(1, 7)] * attempts)
    assert [broker.send(producer, at, topic="new") for at in range(7)] == [Code.NONE] * 7


def test_a_producer_resumes_in_a_topic_whose_name_was_forgotten(monkeypatch):
    monkeypatch.setattr(producers, "_MAX_DELETED_NAMES", 1)
    broker = Broker()
    broker.send(7, 0)
    broker.create("u")
    broker.delete("t")
    broker.delete("u")
    broker.create("t")
    assert [broker.send(7, 1), broker.send(7, 1)] == [Code.NOT_ENOUGH_REPLICAS, Code.NONE]


def test_a_batch_with_a_new_record_is_no_duplicate():
    broker = Broker()
    for at in range(7):
        broker.send(7, at)
    assert broker.send(7, 0, keys=[b"k"] * 8) == Code.OUT_OF_ORDER_SEQUENCE_NUMBER


def test_an_upgrade_keeps_only_what_level_9_can_prove():
    broker = Broker(level=9)
    broker.crowd()
    evicted, new = 7, broker.new_producer()
    for at in range(7):
        assert broker.send(evicted, at + 1) == broker.send(new, at) == Code.NONE
    broker.level, broker.time = LEVEL, HOUR
    broker.restart()
    broker.crowd()
    assert broker.send(evicted, 0) == Code.INVALID_RECORD
    assert broker.send(new, 0) == Code.DUPLICATE_SEQUENCE_NUMBER


def test_new_producers_wait_until_a_producer_can_be_evicted(monkeypatch):
    monkeypatch.setattr(producers, "_MAX_PRODUCERS", 3)
    broker = Broker()
    assert [broker.send(id, 0) for id in (1, 2, 3, 4)] == [*[Code.NONE] * 3, Code.NOT_ENOUGH_REPLICAS]
    assert broker.send(1, 1) == Code.NONE
    broker.time += HOUR
    broker.home.shift_times(HOUR)
    assert broker.send(4, 0) == Code.NOT_ENOUGH_REPLICAS, "time without a leader does not count"
    broker.time += HOUR
    assert broker.send(4, 0) == Code.NONE
