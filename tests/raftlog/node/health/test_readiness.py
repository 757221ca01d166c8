"""A node is ready only when it carries its share, and no fault that all nodes share makes all of them unready."""

import asyncio

import pytest

from raftlog.core.placement import PlacementChange
from raftlog.shards.extension import Shards
from statemachines.kv import KeyValue
from tests.support.healing import FIRST_THREE, HealingCluster, healing_test
from tests.support.polling import until
from tests.support.tally import Tally

pytestmark = pytest.mark.medium


@pytest.mark.parametrize("hosts", ["abc", "abcde"])
@healing_test()
async def test_replacing_every_node_by_readiness_alone_keeps_every_majority(world: HealingCluster, hosts):
    await world.form(*hosts, shards=6)
    async with world.client() as client:
        for host in hosts:
            await client.call(KeyValue.put, host, b"")
            await world.kill(host, wipe=True)
            await world.start(host)
            await world.until_ready(host)
            assert (await world.redundancy()).missing_replicas == 0
        assert await client.call(KeyValue.count) == len(hosts)


@healing_test()
async def test_a_replacement_that_restarts_still_waits_for_the_repair(world: HealingCluster):
    await world.form(shards=2)
    await world.servers["a"].node.extension(Shards).placer.change(PlacementChange(paused=True))
    await world.kill("c", wipe=True)
    await world.start("c")
    await until(lambda: "short of a replica" in world.why_not_ready("c"))
    await world.kill("c")
    await world.start("c")
    await asyncio.sleep(15)
    assert "short of a replica" in world.why_not_ready("c")
    assert not (await world.redundancy()).may_stop("b").may_stop
    # A node that is not new does not wait for the repair.
    await world.kill("a")
    await world.start("a")
    await world.until_ready("a", "b")
    await world.servers["a"].node.extension(Shards).placer.change(PlacementChange(paused=False))
    await world.until_ready("c")
    await until(lambda: not world.servers["c"].context.directory.identity.is_new)


@pytest.mark.parametrize("fault", ["restart", "partition"])
@healing_test()
async def test_a_node_that_has_missed_entries_is_ready_only_with_them(world: HealingCluster, fault):
    await world.form()
    if fault == "restart":
        await world.kill("c")
    else:
        world.network.isolate("c", "ab")
    await asyncio.sleep(6)
    async with world.client() as client:
        for _ in range(20):
            await client.call(Tally.add, "x", 1)
    missed = world.servers["a"].node.applied(0)
    world.sync_seconds["c"] = 0.3
    world.network.heal()
    for peer in "ab":
        world.network.slow(peer, "c", 100_000)
    if fault == "restart":
        await world.start("c")
    await until(lambda: world.servers["c"].node.serving, interval=0.001)
    assert world.servers["c"].node.applied(0) < missed
    await until(lambda: not world.why_not_ready("c"), interval=0.001)
    assert world.servers["c"].node.applied(0) >= missed


@healing_test()
async def test_a_shard_without_a_majority_leaves_the_other_nodes_ready(world: HealingCluster):
    await world.form(*"abcde", shards=10)
    await world.kill("d", "e")
    await asyncio.sleep(5)
    assert (await world.redundancy()).spare is None
    await world.until_ready(*FIRST_THREE, timeout=1)
    await world.kill("a")
    await world.start("a")
    await world.until_ready(*FIRST_THREE)
    assert not (await world.redundancy()).may_stop("a").may_stop


@healing_test()
async def test_ready_followers_without_a_connection_keep_their_leader_from_stopping(world: HealingCluster):
    await world.form()
    leader, one, other = sorted("abc", key=lambda host: world.servers[host].node.status(0).role != "leader")
    world.network.cut(one, other)
    await asyncio.sleep(15)
    assert not any(map(world.why_not_ready, "abc"))
    assert (await world.redundancy()).verdicts_by_name() == {leader: False, one: True, other: True}
    world.network.heal()
    await world.until_complete()
