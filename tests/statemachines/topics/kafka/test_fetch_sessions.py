"""Kafka's fetch sessions: a consumer names its partitions once, and is answered for those with new records."""

from random import Random

import pytest

from statemachines.topics.errors import Code
from statemachines.topics.kafka import fetch_sessions, record_requests
from tests.statemachines.topics.kafka.support import FETCH, Node
from tests.statemachines.topics.raw_client import through_wire
from tests.statemachines.topics.record_batches import read_records


class Consumer:
    """Asks as Kafka's own consumer does: for all partitions once, then for those whose offset has changed."""

    def __init__(self, node, partitions):
        self.node, self.offsets, self.got = node, dict.fromkeys(partitions, 0), []
        self.session = self.epoch = 0
        self.asked = {}

    async def fetch(self, *, most=1 << 20, is_lost=False):
        known = self.asked if self.epoch else {}
        new = [place for place, offset in self.offsets.items() if known.get(place) != offset]
        parts = [{"partition": place, "offset": self.offsets[place], "max_bytes": 1 << 20} for place in new]
        gone = [place for place in known if place not in self.offsets]
        request = {"min_bytes": 1, "max_bytes": most, "session": self.session, "session_epoch": self.epoch}
        request["topics"] = [{"name": "t", "partitions": parts}]
        request["forgotten"] = [{"name": "t", "partitions": gone}]
        found = await self.node.records.fetch(through_wire(FETCH, 11, request))
        answer = through_wire(FETCH, 11, found, is_answer=True)
        if is_lost:
            return None
        if answer["error"]:
            self.session = self.epoch = 0
            return answer["error"]
        self.asked = dict(self.offsets)
        self.session, self.epoch = answer["session"], self.epoch + 1
        told = [part for topic in answer["topics"] for part in topic["partitions"]]
        for part in told:
            for offset, *_ in read_records(part["records"]):
                assert offset == self.offsets[part["partition"]], "a record is missing, or comes twice"
                self.offsets[part["partition"]] += 1
        return [part["partition"] for part in told]


@pytest.fixture
def clock(monkeypatch):
    """Time stands still: nothing is found by looking at everything again."""
    monkeypatch.setattr(record_requests, "loop_time", lambda: 1_000.0)
    monkeypatch.setattr("statemachines.topics.kafka.clock.loop_time", lambda: 1_000.0)


async def test_a_new_record_makes_one_partition_be_read(clock):
    node = Node(1_000)
    consumer = Consumer(node, range(1_000))
    assert len(await consumer.fetch()) == 1_000
    node.read = 0
    await node.write(7, b"new")
    assert await consumer.fetch() == [7]
    assert await consumer.fetch() == []
    assert node.read <= 2


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(5))
async def test_records_are_fetched_exactly_once_although_answers_are_lost(clock, seed):
    random, node = Random(seed), Node(8)
    consumer, errors = Consumer(node, range(8)), set()
    for _ in range(300):
        for _ in range(random.choice((0, 1, 1, 5))):
            await node.write(random.randrange(8), b"x" * random.randrange(50))
        if random.random() < 0.1:
            place = random.randrange(8)
            kept = consumer.offsets.pop(place)
            await consumer.fetch()
            consumer.offsets[place] = kept
        found = await consumer.fetch(most=random.choice((100, 1 << 20)), is_lost=random.random() < 0.1)
        errors.add(found if isinstance(found, int) else 0)
    for _ in range(2_000):
        await consumer.fetch()
    assert consumer.offsets == {at: part.end for at, part in node.topics._topics["t"].partitions.items()}
    assert Code.INVALID_FETCH_SESSION_EPOCH in errors


async def test_the_oldest_fetch_session_is_dropped_over_the_limit(clock, monkeypatch):
    monkeypatch.setattr(fetch_sessions, "MAX_PARTITIONS", 10)
    node = Node(6)
    one, other = Consumer(node, range(6)), Consumer(node, range(6))
    await one.fetch()
    await other.fetch()
    assert await one.fetch() == Code.FETCH_SESSION_ID_NOT_FOUND
    assert len(await one.fetch()) == 6
