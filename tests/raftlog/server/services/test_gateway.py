"""Unary calls and links reach placed state machines through any node, in virtual time."""

import asyncio
import json

import pytest

from raftlog import Compacted, Position, encode_call, shard_of_key
from raftlog.machine.state_machine import MACHINE
from raftlog.pb import client_pb2 as pb
from raftlog.server.services import CallRefused
from raftlog.transport.client.consistency import LevelKind
from raftlog.transport.client.frames import Query
from raftlog.transport.client.watching import NOTHING, digest_of
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from statemachines.sql import Sql, Statement
from statemachines.topics import Topics
from statemachines.topics.link_state import EventsLink, FillLink, TableLink
from statemachines.topics.links.runner import LinkRunner
from tests.raftlog.server.services.gateways import drain, gateway_of, keys_in, outsider, own_node_at, unary_at
from tests.support.cluster import SMALL, client_of, cluster_test
from tests.support.placement import add_placed, change_placement, group_leader, hosts_of, wait_until_balanced


@cluster_test(nodes=5)
async def test_outcomes_stay_honest_when_holders_die(world):
    [group] = await add_placed(world, "visits", Counter)
    call = unary_at(world, await outsider(world, group))
    first = await call("visits", "add", "1", key="a")
    assert (await call("visits", "read", level=f"at-least:{first.index}")).result_json == "1"
    assert first.index == group_leader(world, group).node.applied(group)

    await group_leader(world, group).crash()
    assert (await call("visits", "add", "1", key="b")).outcome == pb.OUTCOME_UNKNOWN
    assert [(await call("visits", "add", "1", key=key)).result_json for key in "bab"] == ["2", "1", "2"]

    for host in hosts_of(world, group):
        await host.crash()
    for reply in await call("visits", "read"), await call("visits", "add", "1"):
        assert (reply.outcome, reply.may_retry) == (pb.OUTCOME_FAILED, True)
        assert "no node serves visits" in reply.reason


@cluster_test()
async def test_calls_go_to_the_shard_of_their_key(world):
    groups = await add_placed(world, "store", KeyValue, shards=3, replicas=1)
    call = unary_at(world, await outsider(world, groups[0]))
    for key in "abcdef":
        assert (await call("store", "put", key, "v")).outcome == pb.OUTCOME_OK
    shards = [shard_of_key(key, 3) for key in "abcdef"]
    for shard in range(3):
        assert int((await call(f"store.{shard}", "count")).result_json) == shards.count(shard)
    assert (await call("", "count")).result_json == "6"
    with pytest.raises(CallRefused, match="the key is in shard"):
        await call(f"store.{(shards[0] + 1) % 3}", "put", "a", "v")
    with pytest.raises(CallRefused, match="no shard key"):
        await call("store", "delete_prefix", "a")
    with pytest.raises(CallRefused, match="one shard's log"):
        await call("store", "count", level="at-least:3")
    await group_leader(world, groups[0]).crash()
    assert (await call("store", "count")).outcome == pb.OUTCOME_FAILED


@cluster_test(retention=SMALL)
async def test_a_front_end_keeps_its_order_and_finds_events_that_only_an_old_replica_has(world):
    [group] = await add_placed(world, "store", KeyValue, replicas=1)
    old, node = group_leader(world, group), own_node_at(world, await outsider(world, group), group)
    versions = await asyncio.gather(*[node.call(0, KeyValue.put, f"k{n}", b"v") for n in range(100)])
    assert versions == sorted(versions)
    await change_placement(world, machine="store", replicas=3)
    await wait_until_balanced(world)
    for new in (host.node for host in world.hosts if host is not old):
        await new.events(group).discard()
        new.events(group).reset_to(new.replica(group).applied)
    await group_leader(world, group).node.transfer(group, node.id)
    store = node.machines()["store"]
    await store.catch_up(0)
    with pytest.raises(Compacted):
        await node.events(0, Position(1))
    assert (await store.events(0, Position(1)))[0][0].key == "k0"
    await old.crash()
    with pytest.raises(Compacted):
        await store.events(0, Position(1))


@pytest.mark.medium
@cluster_test(nodes=4)
async def test_links_deliver_once_while_both_ends_move_away_and_back(world):
    [topics] = await add_placed(world, "topics", Topics, replicas=1)
    await add_placed(world, "sql", Sql, replicas=1)
    await add_placed(world, "store", KeyValue, shards=1, replicas=1)
    for host in world.hosts:
        host.node.start_background(LinkRunner(own_node_at(world, host, topics).with_local_reads()).run())
    async with client_of(world, "app", deadline=30) as client:
        await client.call(Sql.execute, [Statement("create table t (id integer primary key)")])
        for link in (
            TableLink(name="out", topic="t", machine="sql", table="t"),
            FillLink(name="in", topic="t", machine="sql", table="copy", refused="refused", create=True),
            EventsLink(name="shard", topic="events", machine="store.0"),
            EventsLink(name="whole", topic="none", machine="store"),
        ):
            await client.call(Topics.add_link, link, 1)
        written = 0
        for hosts in world.hosts[:2], world.hosts[2:], world.hosts[:2]:
            moving = asyncio.create_task(drain(world, *hosts))
            while not moving.done():
                await client.call(Sql.execute, [Statement("insert into t values (?)", [written])])
                await client.call(KeyValue.put, str(written), b"")
                written += 1
                await asyncio.sleep(0.3)
            await moving
            assert not set(hosts_of(world, topics)) & set(hosts)
        await asyncio.sleep(5)
        assert await keys_in(client, "events") == list(map(str, range(written)))
        assert [json.loads(key)["id"] for key in await keys_in(client, "t")] == list(range(written))
        assert (await client.call(Sql.select, [Statement("select count(*) from copy")]))[0].rows == [
            [written]
        ]
        [whole] = await client.call(Topics.links, "none")
        assert "create a connector for each shard, such as store.0" in whole.status.error


@cluster_test()
async def test_a_holder_learns_that_a_forwarded_query_was_given_up(world):
    def poll(seen):
        return gateway.run(
            group, Query(LevelKind.LINEARIZABLE, MACHINE, 1, encode_call(Counter.read), 0, seen)
        )

    [group] = await add_placed(world, "visits", Counter, replicas=1)
    gateway = gateway_of(world, await outsider(world, group))
    replica = group_leader(world, group).node.replica(group)
    waiting = asyncio.create_task(poll(digest_of((await poll(NOTHING)).result)))
    await asyncio.sleep(0.1)
    assert replica.counts.watches == 1
    waiting.cancel()
    await asyncio.sleep(1)
    replica.watches.drop_departed(frees_memory=False)
    assert replica.counts.watches == 0
