"""Produce, Fetch, ListOffsets and DeleteRecords answer as Kafka's broker does."""

import asyncio
import inspect
from random import Random

import pytest

from raftlog import CallFailed, Context
from raftlog.machine.result import Refusal
from statemachines.topics import Topics
from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.kafka.config_requests import topic_settings
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.record_requests import RecordRequests
from statemachines.topics.kafka.responses import response_of
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.topic_list import TopicList
from statemachines.topics.kafka.topic_requests import TopicRequests
from statemachines.topics.kafka.transaction_requests import TransactionAdmin
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, with_records
from statemachines.topics.partitions.compression import MAX_BYTES, compress, decompress
from statemachines.topics.partitions.records import prepare_batch
from tests.raftlog.server.services.gateways import own_node_at
from tests.statemachines.topics.kafka.support import FETCH, Node
from tests.statemachines.topics.machines import new_topics
from tests.statemachines.topics.raw_client import through_wire
from tests.statemachines.topics.record_batches import batch, keyed, read_records
from tests.support.cluster import cluster_test, leader_of


class Waited(Exception):
    """A fetch began to wait."""


class Leader(Node):
    """Counts read indexes and concurrent calls, and raises `Waited` instead of waiting for records."""

    level = 7
    read_indexes = running = max_running = 0

    def __init__(self, partitions=1):
        super().__init__(partitions)
        self.records._notifier.wait = self.refuse_to_wait

    async def refuse_to_wait(self, keys, timeout):
        raise Waited

    async def catch_up(self, group):
        self.read_indexes += 1

    async def call(self, group, method, *args):
        self.running += 1
        self.max_running = max(self.max_running, self.running)
        await asyncio.sleep(0)
        self.running -= 1
        return await super().call(group, method, *args)

    async def ask(self, handler, *parts, **fields):
        answer = await handler({"topics": [{"name": "t", "partitions": list(parts)}], **fields})
        return answer["topics"][0]["partitions"]

    async def produce(self, data):
        (answer,) = await self.ask(self.records.producer_handler(), {"partition": 0, "records": data})
        return answer.get("error", Code.NONE)

    async def fetch(self, offset, min_bytes, partition_bytes, max_bytes=1 << 30):
        part = {"partition": 0, "offset": offset, "max_bytes": partition_bytes}
        request = {"min_bytes": min_bytes, "max_bytes": max_bytes, "max_wait_ms": 60_000, "session_epoch": -1}
        request["topics"] = [{"name": "t", "partitions": [part]}]
        answer = await self.records.fetch(through_wire(FETCH, 11, request))
        return len(read_records(answer["topics"][0]["partitions"][0]["records"]))


@pytest.mark.parametrize("codec", range(5))
@pytest.mark.parametrize("latest", [None, -1, 1000, 99_000])
async def test_records_are_found_by_their_own_times_whatever_the_header_says(codec, latest):
    node = Leader()
    for times in ([1000, 3000, 2000], [4000, 6000, 5000]):
        assert not await node.produce(
            keyed(*[(b"k", b"v")] * 3, times=times, attributes=codec, latest=latest)
        )
    parts = [{"partition": 0, "time": time} for time in (0, 1500, 3001, 4500, 6001, -3)]
    found = await node.ask(node.records.list_offsets, *parts, isolation=0)
    assert [each.get("offset") for each in found] == [0, 1, 3, 4, None, 4]


@pytest.mark.parametrize("codec", [0, 1])
def test_the_maximum_timestamp_is_that_of_the_records_that_were_not_deleted(codec):
    topics, times = new_topics(), [90, 10, 80, 20, 70, 30, 40, 60, 50]
    for at in range(0, len(times), 3):
        topics.append(
            Context(), "t", 0, keyed(*[(b"k", b"v")] * 3, times=times[at : at + 3], attributes=codec)
        )
    for start in range(len(times) + 1):
        topics.delete_records("t", 0, start)
        kept = list(enumerate(times))[start:]
        assert topics.latest("t", 0) == max(kept, key=lambda record: record[1], default=None)


def test_only_the_maximum_timestamp_is_corrected():
    random = Random(1)
    for _ in range(200):
        pairs = [(None, bytes(random.choice((0, 50, 70, 9000)))) for _ in range(random.randint(1, 5))]
        times = [10**6 + random.choice((0, -3, 60, -500, 10**9)) for _ in pairs]
        right = keyed(*pairs, times=times, producer=7, sequence=3)
        assert prepare_batch(right, pytest.fail) is right
        assert (
            prepare_batch(keyed(*pairs, times=times, producer=7, sequence=3, latest=-1), pytest.fail)[16:]
            == right[16:]
        )


async def test_a_damaged_batch_gets_no_new_checksum():
    damaged = batch(b"value", latest=-1).replace(b"value", b"VALUE")
    assert await Leader().produce(damaged) == Code.CORRUPT_MESSAGE


async def test_a_fetch_waits_for_min_bytes_only_at_the_end_of_the_partition():
    node = Leader()
    for _ in range(10):
        await node.produce(batch(bytes(1000)))
    assert await node.fetch(0, min_bytes=4000, partition_bytes=4000) == 3
    assert await node.fetch(0, min_bytes=10**6, partition_bytes=10**6, max_bytes=4000) == 3
    assert await node.fetch(0, min_bytes=1, partition_bytes=0, max_bytes=0) == 1
    with pytest.raises(Waited):
        await node.fetch(7, min_bytes=4000, partition_bytes=4000)


@pytest.mark.parametrize(
    "max_bytes, sizes", [(500, [1000, 0, 0]), (1999, [1000, 0, 0]), (2000, [1000, 1000, 0])]
)
async def test_only_the_first_batch_of_a_response_may_exceed_max_bytes(max_bytes, sizes):
    node = Leader(3)
    for at in range(3):
        await node.call(0, Topics.append, "t", at, batch_of_size(1000))
    parts = [{"partition": at, "offset": 0, "max_bytes": 1 << 20} for at in range(3)]
    request = {"min_bytes": 10**6, "max_bytes": max_bytes, "max_wait_ms": 60_000, "session_epoch": -1}
    request["topics"] = [{"name": "t", "partitions": parts}]
    answer = await node.records.fetch(through_wire(FETCH, 11, request))
    assert [len(each["records"]) for each in answer["topics"][0]["partitions"]] == sizes


def batch_of_size(size):
    data = batch(bytes(size - (72 if size > 10_000 else 70)))
    assert Batch.read(data).size == size
    return data


async def test_the_largest_batch_is_kafkas_default_from_level_7():
    node = Leader()
    assert await node.produce(batch_of_size(1_048_588)) == Code.NONE
    assert await node.produce(batch_of_size(1_048_589)) == Code.MESSAGE_TOO_LARGE
    with pytest.raises(TopicsError, match="1,048,000"):
        new_topics().append(Context(level=6), "t", 0, batch_of_size(1_048_001))


async def test_the_described_batch_limit_is_the_limit_in_force():
    node = Leader()
    settings = {each["name"]: each["value"] for each in topic_settings(Routing(node), {})}
    limit = int(settings["max.message.bytes"])
    assert await node.produce(batch_of_size(limit)) == Code.NONE
    assert await node.produce(batch_of_size(limit + 1)) == Code.MESSAGE_TOO_LARGE


async def test_a_request_for_a_thousand_partitions_does_not_wait_for_each():
    node = Leader(1000)
    await node.call(0, Topics.append, "t", 700, batch(b"x"))
    parts = [{"partition": at, "offset": -1, "time": -2} for at in range(1001)]
    await node.ask(node.records.list_offsets, parts[0], isolation=0)
    deleted = await node.ask(node.records.delete, *parts)
    assert node.max_running >= 100
    node.read_indexes = 0
    found = await node.ask(node.records.list_offsets, *parts, isolation=0)
    assert node.read_indexes == 1
    starts = [*(int(at == 700) for at in range(1000)), None]
    assert [each.get("start") for each in deleted] == [each.get("offset") for each in found] == starts
    assert found[-1]["error"] == deleted[-1]["error"] == Code.UNKNOWN_TOPIC_OR_PARTITION


async def test_a_request_for_many_topics_does_not_wait_for_each():
    node, names = Leader(), [f"t{number}" for number in range(600)]
    for name in names[1:]:
        node.topics.create(Context(), name, 1, {})
    routing = Routing(node)
    answer = await TopicRequests(routing, TopicList(routing)).delete({"wanted": None, "topics": names})
    assert node.max_running >= 100
    assert [each["name"] for each in answer["topics"]] == names
    assert [each.get("error") for each in answer["topics"]] == [Code.UNKNOWN_TOPIC_OR_PARTITION] + [
        None
    ] * 599
    assert [view.name for view in node.topics.topics()] == ["t"]


@pytest.mark.parametrize(
    "damage",
    [
        pytest.param(lambda content: content[:-1], id="truncated"),
        pytest.param(lambda content: content + b"\0", id="trailing byte"),
        pytest.param(lambda content: content.replace(b"\x0avalue", b"\x08value"), id="wrong value length"),
        pytest.param(lambda content: b"\xff" * len(content), id="no records"),
    ],
)
@pytest.mark.parametrize("codec", range(5))
async def test_records_that_would_stall_consumers_are_rejected_despite_their_checksum(damage, codec):
    good = keyed((b"a", b"value"), (b"b", b"other"), attributes=codec)
    bad = with_records(Batch.read(good), damage(good[HEADER_BYTES:]), horizon=False)
    if codec and damage(b"value") in (b"value", b"value\0"):  # damage the records inside the compression
        content = damage(decompress(codec, good[HEADER_BYTES:]))
        bad = with_records(Batch.read(good), compress(codec, content), horizon=False)
    leader = Leader()
    assert await leader.produce(bad) == Code.INVALID_RECORD
    assert not await leader.produce(good)


@pytest.mark.medium
@pytest.mark.parametrize("codec", range(1, 5))
def test_records_that_are_too_large_to_check_are_accepted(codec):
    data = keyed((b"a", bytes(MAX_BYTES)), attributes=codec)
    errors = []
    assert prepare_batch(data, errors.append) is data
    assert len(errors) == 1


async def test_a_time_beyond_63_bits_is_listed_as_the_highest_time():
    leader = Leader()
    assert not await leader.produce(
        keyed((b"a", b""), (b"b", b""), times=[2**62, 2**63 + 5], latest=2**63 - 1)
    )
    request = {"isolation": 0, "topics": [{"name": "t", "partitions": [{"partition": 0, "time": 2**62 + 1}]}]}
    (found,) = (await leader.records.list_offsets(request))["topics"][0]["partitions"]
    assert (found["offset"], found["time"]) == (1, 2**63 - 1)


async def test_a_produce_that_fails_halfway_leaves_no_result_unawaited(monkeypatch):
    node, submitted = Leader(partitions=2), []

    def call(*arguments):
        if submitted:
            raise ConnectionResetError
        submitted.append(Leader.call(node, *arguments))
        return submitted[0]

    monkeypatch.setattr(node, "call", call)
    with pytest.raises(ConnectionResetError):
        await node.ask(
            node.records.producer_handler(), *({"partition": at, "records": batch(b"v")} for at in (0, 1))
        )
    assert inspect.getcoroutinestate(submitted[0]) == inspect.CORO_CLOSED


@pytest.mark.parametrize("policy", ["compact", "compact,delete", "delete", ""])
async def test_delete_records_spares_a_topic_that_is_only_compacted(policy):
    node = Leader()
    node.topics.configure("t", {"cleanup.policy": policy})
    await node.produce(keyed((b"k", b"v")))
    (answer,) = await node.ask(node.records.delete, {"partition": 0, "offset": -1})
    expected = (Code.POLICY_VIOLATION, True) if policy == "compact" else (None, False)
    assert (answer.get("error"), any(node.topics.sizes()["t"])) == expected


async def test_a_rejected_call_gets_a_code_that_belongs_to_the_request():
    async def reject(group, method, *args):
        if method is Topics.topics:
            return []
        raise CallFailed(method.name, Refusal("there is no majority"))

    node = Leader()
    node.call = reject
    assert await node.produce(batch(b"v")) == Code.NOT_ENOUGH_REPLICAS
    answers = [
        *await node.ask(node.records.list_offsets, {"partition": 0, "time": -1}, isolation=0),
        *await node.ask(node.records.delete, {"partition": 0, "offset": -1}),
        *await node.ask(TransactionAdmin(Routing(node)).describe_producers, 0),
    ]
    assert [answer["error"] for answer in answers] == [Code.NOT_LEADER_OR_FOLLOWER] * 3
    assert (await response_of(reject(0, Topics.create)))["error"] == Code.REQUEST_TIMED_OUT


@cluster_test(machine=Topics)
async def test_produce_responds_at_its_timeout(world):
    async def produce(timeout_ms):
        parts = [{"partition": at, "records": batch(b"v")} for at in (0, 1)]
        answer = await handle(
            {"acks": -1, "timeout_ms": timeout_ms, "topics": [{"name": "t", "partitions": parts}]}
        )
        return [part.get("error") for part in answer["topics"][0]["partitions"]]

    await asyncio.sleep(0.1)  # the command version rises after the feature level
    node = own_node_at(world, leader_of(world), 0)
    handle = RecordRequests(Routing(node), ChangeNotifier()).producer_handler()
    await node.call(0, Topics.create, "t", 2, {})
    for host in world.hosts:
        host.disk._latency = lambda operation, size: 0.2 * (operation == "sync")
    began = world.loop.time()
    assert await produce(50) == [Code.REQUEST_TIMED_OUT] * 2
    assert world.loop.time() - began == pytest.approx(0.05, abs=0.01)
    assert await produce(30_000) == [None, None]
