"""The list of brokers that Kafka clients get while the cluster has no leader."""

import asyncio
from contextlib import nullcontext

import pytest

from raftlog.server import Address
from statemachines.topics.errors import Code
from statemachines.topics.kafka import routing
from statemachines.topics.kafka.routing import NoLeader, Routing
from statemachines.topics.kafka.topic_requests import TopicRequests
from statemachines.topics.machine import Topics
from statemachines.topics.views import Broker, TopicView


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

    async def call(self, _, method, *_names):
        return self.brokers if method is Topics.brokers else [TopicView("t", 2, {})]


BROKERS = Broker(1, 7, "127.0.0.1", 9092), Broker(2, 8, "127.0.0.1", 9093)


def ask(routing, *topics):
    return TopicRequests(routing).metadata({"version": 4, "topics": list(topics), "create": False})


async def test_a_node_without_a_leader_names_the_others():
    answer = await ask(Routing(Leaderless(*BROKERS)))
    assert [each["port"] for each in answer["brokers"]] == [9092]
    assert (answer["controller"], answer["topics"]) == (1, [])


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


async def once_led(*brokers):
    """A node that has lost its leader."""
    node = Leaderless(*brokers)
    known = Routing(node)
    node.found = 7
    assert not await known.leads(0)
    node.found = None
    return known


async def test_after_losing_the_leader_a_node_names_the_other_brokers(monkeypatch):
    monkeypatch.setattr(routing, "_LEADER_SECONDS", 0)
    answer = await ask(await once_led(*BROKERS), "t", "missed")
    assert [each["port"] for each in answer["brokers"]] == [9092]
    known, missed = answer["topics"]
    assert [each.get("leader") for each in known["partitions"]] == [None, None]
    assert missed["error"] == Code.LEADER_NOT_AVAILABLE  # not that there is none


async def test_the_connection_ends_if_there_is_no_other_broker(monkeypatch):
    monkeypatch.setattr(routing, "_LEADER_SECONDS", 0)
    with pytest.raises(NoLeader):
        await ask(await once_led(BROKERS[1]), "t")
