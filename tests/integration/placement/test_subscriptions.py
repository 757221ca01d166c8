"""Subscriptions to all shards: what they cost, how they fail over, and what happens at the limit of subscribers."""

import asyncio
from random import Random

import msgspec
import pytest

from raftlog import NOW, Position, SubscriptionRefused, TooManySubscribers
from raftlog.server.services import EventService, subscriptions
from raftlog.testing.client_link import SimDialer
from raftlog.transport.client.frames import (
    SubscribeFrame,
    decode_events_frame,
    decode_shard_events,
    encode_rows,
    encode_subscribe_frame,
)
from raftlog.transport.client.link import LinkBroken, Purpose
from statemachines.kv import Changed, KeyValue
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.watch import Watch
from tests.integration.placement.carts import IN_SHARD
from tests.support.cluster import client_of, cluster_test, run_cluster
from tests.support.placement import add_placed, change_placement, group_leader
from tests.support.polling import until
from tests.support.seeds import few


@pytest.fixture
def services(monkeypatch) -> list[EventService]:
    """The event services of all nodes that have started, in that order."""
    found, create = [], EventService.__init__

    def record(service, node, **options):
        create(service, node, **options)
        found.append(service)

    monkeypatch.setattr(EventService, "__init__", record)
    return found


async def next_within(events, seconds: float):
    async with asyncio.timeout(seconds):
        return await anext(events)


@pytest.mark.parametrize("replicas, streams", [(3, 1), (1, 3)])
def test_a_subscription_has_one_stream_per_node_that_it_needs(services, replicas, streams):
    async def scenario(world):
        await add_placed(world, "kv", KeyValue, shards=6, replicas=replicas)
        keys, seen = [f"k{n:02}" for n in range(40)], []
        async with client_of(world, "c") as client:
            await client.call_many(KeyValue.put, [(key, b"") for key in keys])
            async with client.subscribe(Changed) as events:
                while len(seen) < len(keys):
                    seen += [change.key for change in (await events.batch()).events]
                assert sorted(seen) == keys
                assert sum(service.subscribers for service in services) == streams
            await until(lambda: not any(service.subscribers for service in services))

    run_cluster(scenario)


@pytest.mark.parametrize("seed", few(range(1, 8), 1, sample=2))
def test_every_event_arrives_once_while_nodes_crash_and_shards_move(seed):
    """The model is the list of acknowledged keys."""
    random = Random(seed)

    async def follow(client, prefix: str, pause: float, seen: list) -> None:
        start = Position(1)
        while True:
            async with client.subscribe(Changed, start=start, prefix=prefix) as events:
                for _ in range(random.randrange(1, 40)):
                    seen.append((await anext(events)).key)
                    await asyncio.sleep(pause)
                start = Position.parse(str(events.position))

    async def scenario(world):
        await add_placed(world, "kv", KeyValue, shards=5, replicas=3)
        written, seen = [], {("", 0.0): [], ("a", 0.0): [], ("", 0.05): []}
        async with client_of(world, "c", deadline=60) as client:
            tasks = [asyncio.create_task(follow(client, *reader, seen[reader])) for reader in seen]
            for step in range(4):
                victim = random.choice(world.hosts)
                if step == 2:
                    await change_placement(world, drain=(victim.id,))
                else:
                    await victim.crash()
                for _ in range(5):
                    keys = [f"{random.choice('ab')}{len(written) + n}" for n in range(6)]
                    await client.call_many(KeyValue.put, [(key, b"") for key in keys])
                    written += keys
                    await asyncio.sleep(random.random())
                if step != 2:
                    await victim.start()
                await asyncio.sleep(2)
            await asyncio.sleep(10)
            for task in tasks:
                assert not task.done(), task.exception()
                task.cancel()
            await asyncio.wait(tasks)
        for (prefix, _), keys in seen.items():
            assert sorted(keys) == sorted(key for key in written if key.startswith(prefix))

    run_cluster(scenario, seed=seed, nodes=4)


def test_a_node_that_ignores_the_list_of_shards_fails_the_subscription(monkeypatch):
    decode = subscriptions._decode_request
    monkeypatch.setattr(
        subscriptions, "_decode_request", lambda frame: msgspec.structs.replace(decode(frame), shards=b"")
    )

    async def scenario(world):
        await add_placed(world, "kv", KeyValue, shards=2)
        async with client_of(world, "c") as client, client.subscribe(Changed, start=Position(1)) as events:
            with pytest.raises(SubscriptionRefused, match="unsupported release"):
                await anext(events)

    run_cluster(scenario)


@pytest.mark.parametrize("shards, replicas", [(0, 3), (0, 1), (3, 3), (3, 1)])
def test_a_subscriber_that_all_nodes_reject_gets_an_error_and_can_continue(services, shards, replicas):
    async def scenario(world):
        await add_placed(world, "kv", KeyValue, shards=shards, replicas=replicas)
        async with client_of(world, "c") as client, client.subscribe(Changed) as events:
            await client.call(KeyValue.put, "k", b"")
            for service in services:
                service.max_subscribers = 0
            with pytest.raises(TooManySubscribers, match=r"already has 0 subscribers.*close other"):
                await next_within(events, 10)
            assert any(service.rejections for service in services)
            for service in services:
                service.max_subscribers = 1
            assert (await anext(events)).key == "k"
            assert any("rejected" in each.sentence for service in services for each in service.conditions())

    run_cluster(scenario)


@pytest.mark.parametrize("shards", [0, 3])
@pytest.mark.parametrize("returns", [True, False])
def test_a_subscriber_waits_a_while_for_a_node_that_may_have_room(services, shards, returns):
    async def scenario(world):
        await add_placed(world, "kv", KeyValue, shards=shards)
        async with client_of(world, "c") as client, client.subscribe(Changed) as events:
            await client.call(KeyValue.put, "k", b"")
            await world.hosts[0].crash()
            for service in services:
                service.max_subscribers = 0
            waiting = asyncio.create_task(next_within(events, 55))
            await asyncio.sleep(15)
            if returns:
                await world.hosts[0].start()
                assert (await waiting).key == "k"
            else:
                with pytest.raises(TooManySubscribers, match="is unavailable"):
                    await waiting

    run_cluster(scenario)


@pytest.mark.parametrize("shards", [0, 3])
@pytest.mark.parametrize("after", [0, 10])
def test_a_healthy_shard_serves_new_clients_while_group_0_has_no_majority(shards, after):
    async def scenario(world):
        groups = await add_placed(world, "kv", KeyValue, shards=shards, replicas=1)
        survivor, key = group_leader(world, groups[0]), f"{{{IN_SHARD[0]}}}"
        await asyncio.sleep(1)
        for host in world.hosts:
            if host is not survivor:
                await host.crash()
        await asyncio.sleep(after)
        async with client_of(world, "writer") as client:
            await client.call(KeyValue.put, key, b"")
        one = "kv.0" if shards else "kv"
        for n, name in enumerate(("", "kv", one)):
            async with client_of(world, f"c{n}", machine=name) as client, asyncio.timeout(10):
                assert (await anext(client.subscribe(Changed))).key == key
                assert (await anext(Watch(client, key))).key == key
        async with (
            client_of(world, "now", machine=one) as client,
            client.subscribe(Changed, start=NOW) as events,
        ):
            await client.call(KeyValue.put, key, b"new")
            assert (await next_within(events, 10)).value == b"new"

    run_cluster(scenario)


@cluster_test(nodes=1)
async def test_copies_of_all_shards_share_their_reads(world):
    await add_placed(world, "kv", KeyValue, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        copies = [await LiveCopy(client, clock=world.loop.time).__aenter__() for _ in range(5)]
        await asyncio.sleep(3)
        read_at = set()
        for _ in range(100):
            await asyncio.sleep(0.1)
            read_at.update(copy._fresh_at for copy in copies)
            assert max(copy.staleness for copy in copies) < 3.5
        assert len(read_at) <= 15
        await copies[0].wait_for(await client.call(KeyValue.put, "k", b"v"))
        assert copies[0]["k"] == b"v"
        for copy in copies:
            await copy.__aexit__()


@cluster_test(nodes=1)
async def test_a_node_refuses_single_shards_and_ends_a_malformed_stream(world):
    await add_placed(world, "kv", KeyValue, shards=2, replicas=1)
    dialer, start = SimDialer(world.network, "raw"), Position(1)

    async def request(shards: bytes):
        link = await dialer.dial(f"{world.hosts[0].name}:2", Purpose.EVENTS)
        await link.send(encode_subscribe_frame(SubscribeFrame(shards=shards)))
        return decode_shard_events(decode_events_frame(await link.receive()).shards)

    parts = await request(encode_rows([(1, start), (9, start)]))
    assert {part.group: bool(part.refusal) for part in parts} == {1: False, 9: True}
    too_many = [(group, start) for group in range(2_000)]
    for shards in (b"\xc1", b"\x90", *map(encode_rows, ([(1, start)] * 2, too_many, [(-1, start)]))):
        with pytest.raises(LinkBroken):
            await request(shards)
    await dialer.close()
