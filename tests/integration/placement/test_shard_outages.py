"""What callers and subscribers learn when a shard is down, or has deleted its events."""

import asyncio
from types import SimpleNamespace

import pytest

from raftlog import CallFailed, CallUnknown, Compacted, HistoryChanged, Ok, Position
from raftlog.core.membership import Membership
from raftlog.machine.call_errors import call_error
from raftlog.node.calls.error_replies import ErrorReplies
from raftlog.pb import client_pb2 as pb
from raftlog.server.services import Service
from raftlog.server.services.gateway import Gateway
from raftlog.server.services.unary import CallRefused
from statemachines.kv import Changed, KeyValue
from statemachines.kv.http import _watch_events
from statemachines.kv.live_copy import LiveCopy
from tests.integration.placement.carts import IN_SHARD, Added, Carts
from tests.support.cluster import SMALL, as_member, client_of, cluster_test
from tests.support.placement import add_placed, group_leader, hosts_of
from tests.support.polling import until


@pytest.mark.parametrize("replicas", [1, 2])
@cluster_test()
async def test_streams_report_a_shard_without_a_node_or_without_a_majority(world, replicas):
    groups = await add_placed(world, "store", KeyValue, shards=3, replicas=replicas)
    victim = group_leader(world, 1)
    lost = tuple(shard for shard, group in enumerate(groups) if victim in hosts_of(world, group))

    async def collect(stream):
        return [item async for item in stream]

    async with client_of(world, "c") as client, asyncio.TaskGroup() as tasks:
        store = client.machine("store")
        async with store.subscribe(Changed) as events, LiveCopy(store, clock=world.loop.time) as copy:
            first = tasks.create_task(anext(events))
            watch = tasks.create_task(collect(_watch_events(store, "", None)))
            await asyncio.sleep(12)
            assert not watch.done()
            await victim.crash()
            await asyncio.sleep(15)
            assert watch.done()
            assert events.unavailable_shards == lost
            assert copy.staleness >= 15
            assert isinstance(copy.error, CallFailed)
            await victim.start()
            await until(lambda: not events.unavailable_shards, interval=0.1)
            await store.call(KeyValue.put, IN_SHARD[0], b"")
            assert (await first).key == IN_SHARD[0]


@cluster_test(retention=SMALL)
async def test_the_first_retained_position_covers_all_shards(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        await client.call_many(Carts.add, [*zip(IN_SHARD.values())])
        for group in (1, 3):
            node = group_leader(world, group).node
            await node.events(group).discard()
            node.events(group).reset_to(node.replica(group).applied)
        before_restore = Position.parse("9,9,9@00000000000000ff-1x3")
        for start, error in ((Position(1), Compacted), (before_restore, HistoryChanged)):
            seen = []
            async with client.subscribe(Added, start=start) as events:
                with pytest.raises(error) as gone:  # noqa: PT012 - the intact shard may come first
                    while True:
                        seen.append(await anext(events))
            resumed = client.subscribe(Added, start=gone.value.first, until=asyncio.sleep(3))
            assert seen + [event async for event in resumed] == [Added(IN_SHARD[1], 1)]


@cluster_test()
async def test_errors_name_the_dead_node_and_admit_a_partly_applied_command(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    victim = group_leader(world, 1)
    await victim.stop()
    async with client_of(world, "c") as client:
        await client.call(Carts.add, IN_SHARD[1])
        with pytest.raises(CallFailed, match=f"{as_member(victim).client_address} does not respond"):
            await client.call(Carts.size, IN_SHARD[0])
        with pytest.raises(
            CallUnknown, match=r"only 1 of 3 .* does not respond; the command has taken effect"
        ) as partly:
            await client.call_all_shards(Carts.clear)
        assert "has not happened" not in str(partly.value)


@cluster_test()
async def test_a_merged_query_does_not_fail_its_batch_in_the_healthy_shards(world):
    await add_placed(world, "store", KeyValue, shards=3, replicas=1)
    await group_leader(world, 1).stop()
    async with client_of(world, "c") as client:
        healthy, merged = await client.outcomes(KeyValue.count, [(f"{{{IN_SHARD[1]}}}",), ("",)])
        assert healthy == Ok(0)
        assert isinstance(merged, CallFailed)


@pytest.mark.parametrize("group, scope", [(0, "the cluster"), (1, "this state machine's group")])
def test_only_group_0_speaks_for_membership_in_the_cluster(group, scope):
    raft = SimpleNamespace(
        leader=None, state=SimpleNamespace(is_member=False, membership=Membership.of_voters([]))
    )
    reply = ErrorReplies(1, group, raft, 0, lambda: None).not_leader()
    assert f"not a member of {scope};" in str(call_error("", reply))


@cluster_test()
async def test_a_unary_call_runs_in_all_shards(world):
    await add_placed(world, "carts", Carts, shards=3, replicas=1)
    node = group_leader(world, 2).node
    async with client_of(world, "c") as client:
        gateway = Gateway(node, client._dialer)

        async def call(method, *words, machine="carts", level="", key=""):
            json = pb.JsonCall(method=method, words=words, idempotency_key=key, all_shards=True)
            request = pb.CallRequest(machine=machine, level=level, json=json).SerializeToString()
            return pb.CallReply.FromString(await Service(node, gateway=gateway).call(request))

        assert (await call("clear")).outcome == pb.OUTCOME_ERROR
        await client.call_many(Carts.add, [*zip(IN_SHARD.values())])
        for _ in range(2):
            assert (await call("clear", key="once")).result_json == "[null,null,null]"
        await client.call(Carts.add, IN_SHARD[1])
        assert (await call("total")).result_json == "[0,1,0]"
        with pytest.raises(CallRefused, match="has a shard key"):
            await call("size", b"ada")
        with pytest.raises(CallRefused, match="has no shards"):
            await call("total", machine="carts.1")
        with pytest.raises(CallRefused, match="one shard's log"):
            await call("total", level="at-least:3")

        await group_leader(world, 1).stop()
        assert (await call("total")).may_retry
        partly = await call("clear")
        assert (partly.outcome, partly.may_retry) == (pb.OUTCOME_UNKNOWN, False)
        assert partly.reason.startswith("only 1 of 3 shards")
