"""The ready-made state machines stop growing while deletions, snapshots and backups still fit on the disk."""

import asyncio

import pytest

from raftlog.node.reporting.conditions import Notice
from raftlog.server.monitoring import disk_watch
from statemachines.kv import KeyValue, Put, QuotaExceeded
from statemachines.topics import Topics
from statemachines.topics.errors import Code, TopicsError
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.statemachines.topics.record_batches import batch
from tests.support.cluster import (
    client_of,
    cluster_test,
    follower_of,
    leader_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
)

CAPACITY = 4 << 20
VALUE = bytes(20_000)


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(disk_watch, "MIN_LIMIT", 1)


def resize(host, capacity):
    """Give a host a disk of this size, whose free space follows its files."""
    host.disk.capacity = capacity
    files = host.disk.platter.names
    host.server.context.space._free_bytes = lambda: capacity - sum(len(each.cache) for each in files.values())


def warns(host):
    return any(each.name is Notice.TABLES_NEED_SPACE for each in node_of(host).report.conditions())


async def fill(client, world):
    """Put new keys until the store rejects them. Return their number, and whether the leader had warned."""
    has_warned = False
    for count in range(CAPACITY // len(VALUE)):
        try:
            await client.call(KeyValue.put, f"k{count}", VALUE)
        except QuotaExceeded:
            return count, has_warned
        await asyncio.sleep(0.1)
        has_warned = warns(leader_of(world))
    raise AssertionError("no write was rejected")


def test_a_store_at_its_limit_can_overwrite_delete_and_back_up(tmp_path):
    async def scenario(world):
        for host in world.hosts:
            resize(host, CAPACITY)
        async with client_of(world, "c") as client:
            count, has_warned = await fill(client, world)
            assert has_warned
            assert CAPACITY // 20 < count * len(VALUE) < CAPACITY // 3
            with pytest.raises(QuotaExceeded):
                await client.call(KeyValue.put_many, [Put(f"m{n}", VALUE) for n in range(10)])
            for number in range(CAPACITY // len(VALUE)):
                await client.call(KeyValue.put, f"k{number % count}", VALUE)
            await back_up_to(SimNodes(world), tmp_path / "backup")
            await client.call(KeyValue.delete, "k0")
            for host in world.hosts:
                resize(host, 100 << 30)
            await asyncio.sleep(3)
            await client.call(KeyValue.put_many, [Put(f"m{n}", VALUE) for n in range(10)])
            assert not warns(leader_of(world))
        await wait_for_equal_states(world)

    run_cluster(scenario, machine=KeyValue)


@cluster_test(machine=KeyValue)
async def test_one_follower_with_a_small_disk_warns_and_stops_no_writes(world):
    follower_of(world).free_bytes = 0
    async with client_of(world, "c") as client:
        for number in range(5):
            await client.call(KeyValue.put, f"k{number}", VALUE)
            await asyncio.sleep(1)
    assert warns(follower_of(world))
    assert not warns(leader_of(world))


@cluster_test(machine=Topics)
async def test_topics_reject_records_and_can_be_deleted(world):
    async with client_of(world, "c") as client:
        await client.call(Topics.create, "t", 1, {})
        await client.call(Topics.append, "t", 0, batch(VALUE))
        for host in world.hosts:
            host.free_bytes = 0
        await asyncio.sleep(3)
        with pytest.raises(TopicsError, match="enlarge the disks") as rejected:
            await client.call(Topics.append, "t", 0, batch(VALUE))
        assert rejected.value.code == Code.NOT_ENOUGH_REPLICAS
        assert warns(leader_of(world))
        await client.call(Topics.delete, "t")
    await wait_for_equal_states(world)
