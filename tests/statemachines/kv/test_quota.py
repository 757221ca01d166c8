"""The quota rejects exactly the writes that exceed it, spares existing stores, and fits the nodes' memory."""

import asyncio
from random import Random

import pytest

from raftlog import Context
from raftlog.server.monitoring.memory_watch import memory_conditions
from raftlog.testing.server import SimPorts
from raftlog.util.process.process_limits import MemoryUse
from statemachines.kv import DEFAULT_QUOTA, Delete, DeletePrefix, KeyValue, Put, QuotaExceeded
from tests.statemachines.kv.support import Replica, SmallSlices, random_key, run_on_model
from tests.support.cluster import client_of, run_cluster, wait_for_equal_states


def size_of(model):
    return sum(200 + len(key) + len(value) for key, (value, _) in model.items())


@pytest.mark.parametrize("seed", range(5))
def test_only_growth_beyond_the_quota_is_rejected(seed):
    random, replica, model = Random(seed), Replica(KeyValue), {}
    for _ in range(150):
        replica.call(KeyValue.set_store_quota, quota := random.choice((0, 1500, 3000)))
        key, value = random_key(random, 2), bytes(random.randrange(300))
        other = random.choice((Delete, DeletePrefix))(random_key(random, 2))
        operations, *call = random.choice(
            [
                ([Put(key, value)], KeyValue.put, key, value),
                ([Put(key, value)], KeyValue.compare_and_set, key, model.get(key, [None])[0], value),
                ([Put(key, value), other], KeyValue.txn, [], [Put(key, value), other]),
            ]
        )
        changed, before = dict(model), replica.state()
        for operation in operations:
            run_on_model(changed, operation)
        if size_of(changed) > max(quota, size_of(model)):
            with pytest.raises(QuotaExceeded, match="raftlog kv quota"):
                replica.call(*call)
            assert replica.state() == before
            replica.restart()
        else:
            replica.call(*call)
            model = changed
        assert replica.call(KeyValue.store_usage).bytes == size_of(model)


def test_ttls_leases_and_counters_count_too():
    replica = Replica(KeyValue)
    replica.call(KeyValue.set_store_quota, 1000)
    replica.call(KeyValue.put, "a", bytes(700))
    for call in [
        (KeyValue.grant_lease, "1ms"),
        (KeyValue.put_with_ttl, "a", b"", "1ms"),
        (KeyValue.increment, "b"),
        (KeyValue.set_ttl, "a", "1ms"),
        (KeyValue.put_many, [Put("a", b"", "1ms")]),
        (KeyValue.erase_history, "b"),
    ]:
        with pytest.raises(QuotaExceeded):
            replica.call(*call)


@pytest.mark.parametrize(
    "kind, level, quota", [(KeyValue, 9, DEFAULT_QUOTA), (KeyValue, 7, None), (SmallSlices, 9, None)]
)
def test_only_a_new_plain_store_has_a_default(kind, level, quota):
    store, restored = kind(), kind()
    store.put(Context(level=level), "a", b"")
    restored.restore(store.write(store.capture()), 1)
    for each in store, restored:
        each.put(Context(), "b", b"")
        assert (each.store_usage().quota, each.store_usage().bytes) == (quota, 402)


def test_the_smallest_node_lowers_the_default_and_warns(monkeypatch):
    monkeypatch.setattr(
        SimPorts, "memory_use", lambda self: MemoryUse(60_000, 80_000 if self.host == "h2" else 1 << 30)
    )

    async def write_forever(client):
        for number in range(100):
            await asyncio.sleep(0.5)
            await client.call(KeyValue.put, f"k{number}", bytes(1000))

    async def scenario(world):
        async with client_of(world, "c") as client:
            with pytest.raises(QuotaExceeded) as caught:
                await write_forever(client)
            assert caught.value.quota == 20_000
            await wait_for_equal_states(world)
            for host in world.hosts:
                assert any("of its quota" in text for text in host.node.impairments)
                assert any(memory_conditions(host.server.context)) == (host.name == "h2")
            await client.call(KeyValue.set_store_quota, 1 << 20)
            await write_forever(client)

    run_cluster(scenario, machine=KeyValue)
