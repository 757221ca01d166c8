"""The brokers that Kafka clients hear of while nodes are cut off, dead, or have other addresses."""

import asyncio
import time
from contextlib import nullcontext

import pytest

from raftlog.server import Address
from statemachines.topics.errors import Code
from statemachines.topics.kafka import routing
from statemachines.topics.kafka.front_end import BrokerRegistration
from statemachines.topics.kafka.metadata_requests import MetadataRequests
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.kafka.topic_list import TopicList
from statemachines.topics.machine import Topics
from statemachines.topics.messages import Broker, TopicView
from tests.statemachines.topics.raw_client import Connection, through_wire
from tests.statemachines.topics.record_batches import batch

PRODUCE, OFFSETS, METADATA, GROUPS, NEW_PRODUCER, CLUSTER = 0, 2, 3, 16, 22, 60


class Leaderless:
    """A node that knows these brokers, and no leader."""

    id, cluster = 8, 1
    advertised = Address("127.0.0.1", 9093)

    def __init__(self, *brokers):
        self.brokers = brokers
        self.found = None

    def unchecked(self):
        return nullcontext()

    def may_read(self, part):
        return True

    def leader(self, _):
        return self.found

    def members(self, _):
        return (7, 8)

    async def catch_up(self, _):
        pass

    async def call(self, _, method, *_names):
        return self.brokers if method is Topics.brokers else [TopicView("t", 2, {})]


BROKERS = Broker(1, 7, "127.0.0.1", 9092), Broker(2, 8, "127.0.0.1", 9093)


def ask(routing, *topics):
    request = through_wire(METADATA, 4, {"topics": list(topics), "create": False})
    return MetadataRequests(routing, TopicList(routing)).metadata(request)


@pytest.mark.virtual_time
async def test_clients_wait_for_the_first_leader_and_then_for_its_address(monkeypatch):
    monkeypatch.setattr(routing, "_LEADER_SECONDS", 0.3)
    node = Leaderless()
    async with asyncio.TaskGroup() as tasks:
        asked = tasks.create_task(ask(Routing(node)))
        await asyncio.sleep(0.4)
        node.found = 7
        await asyncio.sleep(0.1)
        node.brokers = BROKERS
    assert len(asked.result()["brokers"]) == 2


@pytest.fixture
def cut_off(monkeypatch):
    """Makes a node that knows these brokers, and has lost its leader."""
    monkeypatch.setattr(routing, "_LEADER_SECONDS", 0)

    def make(*brokers):
        node = Leaderless(*brokers)
        known = Routing(node)
        node.found = 7
        assert not known.is_cut_off
        node.found = None
        return known

    return make


async def test_after_losing_the_leader_a_node_names_the_other_brokers(cut_off):
    answer = await ask(cut_off(*BROKERS), "t", "missed")
    assert ([each["port"] for each in answer["brokers"]], answer["controller"]) == ([9092], 1)
    known, missed = answer["topics"]
    assert [each.get("leader") for each in known["partitions"]] == [None, None]
    assert missed["error"] == Code.LEADER_NOT_AVAILABLE  # not that there is none


async def test_during_an_election_a_node_answers_at_once_and_names_itself_too(cut_off, monkeypatch):
    monkeypatch.setattr(routing, "_LEADER_SECONDS", 3600)
    monkeypatch.setattr(routing, "asyncio", None)  # it does not sleep
    answer = await ask(cut_off(*BROKERS), "t")
    assert [each["port"] for each in answer["brokers"]] == [9092, 9093]
    assert answer["topics"][0]["partitions"][0]["error"] == Code.LEADER_NOT_AVAILABLE


async def test_the_connection_ends_if_there_is_no_other_broker(cut_off):
    with pytest.raises(NoLeader):
        await ask(cut_off(BROKERS[1]), "t")


async def test_a_node_that_has_moved_sends_no_client_to_addresses_of_before(cut_off):
    moved = cut_off(BROKERS[0], Broker(2, 8, "127.0.0.1", 1, away=True))
    with pytest.raises(NoLeader):
        await ask(moved)
    moved.node.found = 7
    assert [each["port"] for each in (await ask(moved))["brokers"]] == [9092, 9093], "the log is behind"


@pytest.mark.virtual_time
async def test_after_a_move_clients_wait_until_the_others_have_announced_theirs(monkeypatch):
    monkeypatch.setattr(routing, "_MAX_ADDRESS_WAIT_SECONDS", 0.2)
    node = Leaderless(Broker(1, 7, "127.0.0.1", 1), Broker(2, 8, "127.0.0.1", 2))
    known = Routing(node)
    assert not await BrokerRegistration(known).announce()
    node.found, known.moved_at = 7, known.moved_at + 3600  # as long as its own announcement takes
    async with asyncio.TaskGroup() as tasks:
        asked = tasks.create_task(known.leader(0))
        await asyncio.sleep(0)
        node.brokers = BROKERS
    assert asked.result().port == 9092


def ask_until(address, key, version, request, condition):
    """The first answer that meets the condition, each on a new connection."""
    ends = time.monotonic() + 120
    while True:
        with Connection(address) as connection:
            connection.socket.settimeout(60)
            try:
                if condition(answer := connection.ask(key, version, request)):
                    return answer
            except (AssertionError, ConnectionError) as error:  # the node has ended it
                answer = error
        assert time.monotonic() < ends, answer
        time.sleep(0.1)


def metadata_with(address, count):
    request = {"topics": ["t"], "create": True}
    return ask_until(
        address,
        METADATA,
        8,
        request,
        lambda got: len(got["brokers"]) == count and not got["topics"][0]["error"],
    )


def is_sent_away(connection):
    """List the groups until the node ends the connection."""
    ends = time.monotonic() + 120
    connection.socket.settimeout(60)
    try:
        while time.monotonic() < ends:
            connection.ask(GROUPS, 4, {})
            time.sleep(0.1)
    except AssertionError, ConnectionError:
        return True
    return False


def ports(answer):
    return {f"{each['host']}:{each['port']}" for each in answer["brokers"]}


def produce(acks):
    return {"acks": acks, "topics": [{"name": "t", "partitions": [{"partition": 0, "records": batch(b"x")}]}]}


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.raft_cluster(machine=Topics)
def test_clients_leave_a_node_that_is_cut_off_until_it_is_back(raft_cluster):
    everyone, leader = raft_cluster.front_ends, raft_cluster.leader()
    lost = everyone[raft_cluster.names.index(leader)]
    other, _ = others = [each for each in everyone if each != lost]
    metadata_with(other, 3)
    with Connection(lost) as idle, Connection(lost) as writing, Connection(other) as listing:
        raft_cluster.partition(leader)
        writing.send(PRODUCE, 8, produce(acks=0))  # its command stays in doubt
        for connection in (idle, writing):
            connection.socket.settimeout(60)
            assert connection.ended()
        assert is_sent_away(listing), "it has heard of a broker that it would wait for"
    assert ports(metadata_with(lost, 2)) == set(others)
    with Connection(lost) as connection:
        connection.send(NEW_PRODUCER, 1, {})
        assert connection.ended()

    answer = metadata_with(other, 2)
    (part,) = answer["topics"][0]["partitions"]
    assert ports(answer) == set(others)
    assert (len(part["replicas"]), len(part["offline"])) == (3, 1)
    assert set(part["in_sync"]) == {each["id"] for each in answer["brokers"]}
    described = ask_until(other, CLUSTER, 2, {"away": True}, bool)
    assert [each["id"] for each in described["brokers"] if each["away"]] == part["offline"]

    raft_cluster.heal()
    assert ports(metadata_with(other, 3)) == set(everyone)
    raft_cluster.check()


@pytest.mark.real
def test_without_acks_an_error_ends_the_connection_and_its_end_loses_nothing(address):
    metadata_with(address, 1)
    with Connection(address) as connection:
        for _ in range(50):
            connection.send(PRODUCE, 8, produce(acks=0))
    end = {"topics": [{"name": "t", "partitions": [{"time": -1}]}]}
    ask_until(address, OFFSETS, 5, end, lambda got: got["topics"][0]["partitions"][0]["offset"] == 50)
    with Connection(address) as connection:
        connection.send(PRODUCE, 8, {"acks": 0, "topics": [{"name": "t", "partitions": [{"partition": 9}]}]})
        assert connection.ended()
