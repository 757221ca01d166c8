"""Malformed or unanswerable Kafka requests end the connection that sent them, and no other."""

import asyncio
from struct import pack
from types import SimpleNamespace

import pytest

from raftlog import CallFailed
from raftlog.machine.result import Refusal
from statemachines.topics import Topics
from statemachines.topics.errors import Code
from statemachines.topics.kafka.connection import MAX_BYTES
from statemachines.topics.kafka.notifier import ChangeNotifier
from statemachines.topics.kafka.routing import Routing
from statemachines.topics.kafka.topic_list import TopicList
from statemachines.topics.kafka.transaction_requests import TransactionRequests
from tests.statemachines.topics.raw_client import (
    CREATE,
    FETCH,
    METADATA,
    PRODUCE,
    VERSIONS,
    Connection,
    fetch,
    produce,
)
from tests.statemachines.topics.record_batches import batch

pytestmark = pytest.mark.real


def serves(address, topic="still"):
    with Connection(address) as other:
        other.ask(METADATA, 4, {"topics": [topic], "create": True})
        return produce(other, topic, batch(b"a"))["error"] == Code.NONE


@pytest.mark.medium
@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + bytes(40),
        pack(">i", MAX_BYTES + 1),
        pack(">i", -1),
        pack(">ihhi", 8, METADATA, 1, 0),
        pack(">ihhihi", 14, METADATA, 1, 0, -1, (1 << 31) - 1),
        pack(">ihhih", 10, 999, 0, 0, -1),
        pack(">ihhih", 10, FETCH, 99, 0, -1),
        pack(">ihhih", 10, PRODUCE, 3, 0, 30_000),
    ],
)
def test_malformed_requests_end_only_their_own_connection(address, garbage):
    with Connection(address) as connection:
        connection.socket.sendall(garbage)
        assert connection.ended()
    assert serves(address)


def test_a_newer_client_learns_the_supported_versions(address):
    with Connection(address) as connection:
        connection.socket.sendall(pack(">ihhih", 10, VERSIONS, 99, 0, -1))
        answer = connection.answer(VERSIONS, 0)
        assert answer["error"] == Code.UNSUPPORTED_VERSION
        assert {"key": FETCH, "first": 4, "last": 12} in answer["apis"]


def test_oversized_batches_do_not_enter_the_log(address):
    assert serves(address)
    with Connection(address) as connection:
        answer = produce(connection, "still", batch(b"x" * 1_100_000))
        assert answer["error"] == Code.MESSAGE_TOO_LARGE
        assert "1,048,588 is the limit" in answer["message"]
        assert produce(connection, "nowhere", batch(b"x"))["error"] == Code.UNKNOWN_TOPIC_OR_PARTITION
        assert produce(connection, "still", None)["error"] == Code.CORRUPT_MESSAGE


def test_validate_only_creates_no_topic(address):
    topic = {"name": "tried", "partitions": 2, "replicas": 1}
    request = {"topics": [topic], "only_check": True}
    with Connection(address) as connection:
        for _ in range(2):
            assert connection.ask(CREATE, 4, request)["topics"][0]["error"] == Code.NONE
        topic["settings"] = [{"name": "colour", "value": "red"}]
        assert "no setting 'colour'" in connection.ask(CREATE, 4, request)["topics"][0]["message"]


def test_init_producer_id_is_retried_without_a_leader():
    async def call(*_):
        raise CallFailed("new_producer", Refusal("there is no leader"))

    node = SimpleNamespace(call=call, term=lambda _: 1)
    init = TransactionRequests(Routing(node), ChangeNotifier()).handlers(print)["InitProducerId"]
    answer = asyncio.run(init({"transactional_id": None}))
    assert answer["error"] == Code.COORDINATOR_LOAD_IN_PROGRESS


def test_topic_changes_wait_for_a_leader():
    tries = []

    async def call(_, method, *arguments):
        tries.append(arguments)
        if len(tries) < 3:
            raise CallFailed("create", Refusal("there is no leader"))

    routing = Routing(SimpleNamespace(call=call, leader=lambda _: 1, is_local=False))
    asyncio.run(TopicList(routing).change(Topics.delete, "t"))
    assert tries == [("t",)] * 3


@pytest.mark.medium
def test_a_client_that_never_reads_does_not_delay_others(address):
    assert serves(address, "large")
    with Connection(address) as hung:
        for _ in range(8):
            assert produce(hung, "large", batch(b"x" * 1_000_000))["error"] == Code.NONE
        hung.socket.settimeout(1)
        sent = 0
        try:
            while sent < 1_000_000:
                hung.send(FETCH, 11, fetch("large", most=8 << 20))
                sent += 1
        except TimeoutError:
            pass
        assert sent < 1_000_000, "the node takes no further requests of it"
        assert serves(address, "large")
