"""Leadership moves to the nodes whose front ends can serve, and then stays, in virtual time."""

import asyncio
from contextlib import asynccontextmanager
from itertools import combinations, permutations

import pytest

from raftlog import OwnNode
from raftlog.server.address import Address
from statemachines.topics import Topics
from statemachines.topics.kafka import FrontEnd
from statemachines.topics.kafka.apis import APIS
from statemachines.topics.record_group import RecordGroup
from tests.integration.spreading.copier import running
from tests.statemachines.topics.raw_client import through_wire
from tests.statemachines.topics.record_batches import batch
from tests.support.cluster import cluster_test, leader_of
from tests.support.placement import add_attached, group_leader

pytestmark = pytest.mark.medium

NAMES = ("h1", "h2", "h3")
BROKEN_LINKS = [
    *([route] for route in permutations(NAMES, 2)),
    *([route, route[::-1]] for route in combinations(NAMES, 2)),
]
BALANCING_SECONDS = 15
"""Longer than a leader waits before it yields to the preferred leader."""


def own_node(host):
    return OwnNode(host.server.context, lambda: host.node, Address(host.name, 9092))


def leaderships(world):
    leaders = {group: group_leader(world, group) for group in world.hosts[0].node.groups()}
    return [(host.name, host.node.term(group)) for group, host in leaders.items()]


async def spread(world):
    await add_attached(world, "topics", RecordGroup, 3, replicas=3)
    await asyncio.sleep(BALANCING_SECONDS)
    assert {name for name, _ in leaderships(world)[1:]} == set(NAMES)


@asynccontextmanager
async def brokers_on(hosts):
    """Run front ends, create the topic `t` with a partition in each record group, and yield the front ends by host."""
    brokers = {host.name: FrontEnd(own_node(host)) for host in hosts}
    async with running(*(broker.run() for broker in brokers.values())):
        await asyncio.sleep(8)
        await own_node(hosts[0]).call(0, Topics.create, "t", 3, {})
        await asyncio.sleep(1)
        yield brokers


async def request(broker, name, version, **fields):
    key = next(key for key, api in APIS.items() if api.name == name)
    async with asyncio.timeout(2):
        return await broker.handlers(lambda: None)[name](
            {**through_wire(key, version, fields), "version": version}
        )


async def check_serving(world, brokers):
    """Write and read each partition at the leader that Metadata names, and check that no leadership moves later."""
    coordinator = leader_of(world)
    (view,) = await own_node(coordinator).call(0, Topics.topics)
    assert sorted(view.logs) == [1, 2, 3]
    metadata = await request(brokers[coordinator.name], "Metadata", 8, topics=["t"], create=False)
    listed = {broker["id"]: brokers[broker["host"]] for broker in metadata["brokers"]}
    for at in range(3):
        leader = listed[metadata["topics"][0]["partitions"][at]["leader"]]
        topics = [{"name": "t", "partitions": [{"partition": at, "records": batch(b"tea")}]}]
        response = await request(leader, "Produce", 8, acks=-1, timeout_ms=1000, topics=topics)
        (written,) = response["topics"][0]["partitions"]
        assert not written.get("error")
        topics = [{"name": "t", "partitions": [{"partition": at, "offset": 0, "max_bytes": 999}]}]
        response = await request(leader, "Fetch", 11, max_bytes=999, session_epoch=-1, topics=topics)
        assert b"tea" in bytes(response["topics"][0]["partitions"][0]["records"])
    settled = leaderships(world)
    await asyncio.sleep(BALANCING_SECONDS)
    assert leaderships(world) == settled


@pytest.mark.parametrize(
    "routes",
    [pytest.param(routes, marks=pytest.mark.accept if "h3" in routes[0] else ()) for routes in BROKEN_LINKS],
    ids=lambda routes: "+".join(map("-".join, routes)),
)
@cluster_test(machine=Topics)
async def test_all_partitions_serve_despite_one_broken_link(world, routes):
    await spread(world)
    preferred = [name for name, _ in leaderships(world)]
    assert preferred[0] != "h3", "the unmarked cases must cut a link of the home's leader"
    async with brokers_on(world.hosts) as brokers:
        for route in routes:
            world.network.cut(*route)
        await asyncio.sleep(10)
        await check_serving(world, brokers)
        world.network.heal()
        await asyncio.sleep(BALANCING_SECONDS + 5)
        assert [name for name, _ in leaderships(world)] == preferred


@pytest.mark.parametrize("count", [1, 2])
@cluster_test(machine=Topics)
async def test_a_node_without_a_front_end_hands_over_the_home_and_its_record_groups(world, count):
    await spread(world)
    async with brokers_on([host for host in world.hosts if host is not leader_of(world)][:count]) as brokers:
        await check_serving(world, brokers)


@cluster_test(machine=Topics)
async def test_an_unspread_home_follows_the_only_front_end(world):
    for host in world.hosts:
        async with running(FrontEnd(own_node(host)).run()):
            await asyncio.sleep(8)
            assert leader_of(world) is host


@cluster_test(machine=Topics)
async def test_leaders_stay_while_no_node_serves_better(world):
    await spread(world)
    before = leaderships(world)
    async with brokers_on(world.hosts):
        assert leaderships(world) == before
    await asyncio.sleep(BALANCING_SECONDS)
    assert leaderships(world) == before
