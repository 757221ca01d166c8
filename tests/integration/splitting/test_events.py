"""Subscriptions, watches and connectors across splits."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress
from unittest.mock import patch

import pytest

from raftlog import (
    NOW,
    CallError,
    CallFailed,
    Compacted,
    HistoryChanged,
    Position,
    SubscriptionRefused,
    shard_of_key,
)
from raftlog.core.placement import PlacementChange
from raftlog.machine.event import BEGINNING
from raftlog.machine.routing.naming import spec_of_class
from raftlog.shards.splitting.builder import ChildBuilder
from statemachines.counter import Counter
from statemachines.kv import Changed, HistoryLimits, KeyValue
from statemachines.kv.follower import Follower
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.watch import Watch, watch_since
from statemachines.topics import Topics
from statemachines.topics.link_state import EventsLink
from statemachines.topics.links.runner import LinkRunner
from tests.integration.placement.real_nodes import at_leader, next_event, split, two_nodes
from tests.raftlog.server.access.support import http_of
from tests.raftlog.server.services.gateways import keys_in, own_node_at
from tests.support.cluster import client_of, cluster_test, leader_of
from tests.support.placement import (
    add_placed,
    begin_split,
    cancel_split,
    change_placement,
    group_leader,
    group_list,
    split_machine,
    wait_until_balanced,
)
from tests.support.polling import until
from tests.support.splitting import seals_of, without_builders

pytestmark = pytest.mark.medium

KEYS = [f"{{k{number}}}" for number in range(12)]


async def write(world, value, keys=KEYS):
    async with client_of(world, "writer") as client:
        await asyncio.gather(*(client.call(KeyValue.put, key, b"%d" % value) for key in keys))


async def drain(events):
    """Return each event with the position after it, until none has arrived for three seconds."""
    seen = []
    while True:
        try:
            async with asyncio.timeout(3):
                seen.append((await anext(events), events.position))
        except TimeoutError:
            return seen


def by_key(seen):
    values = {}
    for change, _ in seen:
        values.setdefault(change.key, []).append(int(change.value))
    return values


async def replay(world, start, prefix=""):
    async with (
        client_of(world, "reader") as client,
        client.subscribe(Changed, start=start, prefix=prefix) as events,
    ):
        return by_key(await drain(events))


@asynccontextmanager
async def half_split(world, shards):
    """Hold the split of a `kv` with two shards after the first parent, and then let it finish."""
    resume, run = asyncio.Event(), ChildBuilder.run

    async def run_later(builder):
        if group_list(world).splits[-1].seals:
            await resume.wait()
        await run(builder)

    with patch.object(ChildBuilder, "run", run_later):
        await begin_split(world, "kv", shards)
        await until(lambda: group_list(world).splits[-1].seals, 60, interval=0.1)
        yield
        resume.set()
        await split_machine(world, "kv", shards)


@cluster_test(machine=KeyValue)
async def test_every_position_resumes_across_two_splits_of_the_first_state_machine(world):
    async with client_of(world, "c") as client, client.subscribe(Changed, start=NOW) as events:
        await write(world, 0)
        seen = await drain(events)
        await split_machine(world, "kv", 2)
        await write(world, 1)
        async with half_split(world, 4), client.subscribe(Changed, start=NOW) as from_now:
            seen += await drain(events)
            halfway = from_now.position
            assert halfway.history.endswith("-3.2.5.2")
            assert events.position.history == halfway.history
        await leader_of(world).crash()
        await write(world, 2)
        seen += await drain(events)
    assert by_key(seen) == await replay(world, BEGINNING) == {key: [0, 1, 2] for key in KEYS}
    assert await replay(world, seen[3][1].in_history("")) == by_key(seen[4:])
    with pytest.raises(SubscriptionRefused, match="no position in all its shards"):
        await replay(world, Position(group_list(world).splits[0].seals[0].index + 2))
    assert await replay(world, Position.parse(str(halfway))) == {key: [2] for key in KEYS}
    for number, (_, position) in enumerate(seen):
        assert [position.has_reached(other) for _, other in seen] == [n <= number for n in range(len(seen))]
        assert str(Position.parse(str(position))) == str(position)
        if number % 6 == 3:
            assert await replay(world, Position.parse(str(position))) == by_key(seen[number + 1 :])


@cluster_test()
async def test_a_named_shard_ends_with_an_error_and_a_tag_follows_its_child(world):
    await add_placed(world, "kv", KeyValue, shards=2)
    own = [key for key in KEYS if shard_of_key(key, 2) == 1]
    tag = next(key for key in own if shard_of_key(key, 4) == 3)
    async with client_of(world, "c") as client, client_of(world, "outdated") as outdated:
        _, start = await outdated.call_with_position(KeyValue.get, tag)
        async with client.machine("kv.1").subscribe(Changed, start=NOW) as early:
            await write(world, 0)
            await split_machine(world, "kv", 4)
            await write(world, 1)
            for events in (early, client.machine("kv.1").subscribe(Changed, start=start)):
                assert {(await anext(events)).key for _ in own} == set(own)
                with pytest.raises(SubscriptionRefused, match="was split"):
                    await anext(events)
        assert await replay(world, start, tag) == {tag: [0, 1]}
        async with outdated.subscribe(Changed, start=NOW) as events:
            await write(world, 2)
            assert by_key(await drain(events)) == {key: [2] for key in KEYS}


@cluster_test()
async def test_a_cancelled_split_is_unnoticed_and_removed_parents_are_compacted(world):
    (group,) = await add_placed(world, "kv", KeyValue)
    async with client_of(world, "c") as client, client.subscribe(Changed) as events:
        with without_builders():
            await begin_split(world, "kv", 2)
            await until(lambda: all(seals_of(world, group)))
            assert not await drain(events)
            await cancel_split(world, "kv")
        await write(world, 0)
        assert by_key(await drain(events)) == {key: [0] for key in KEYS}
        for shards in (2, 4):
            await write(world, shards)
            await split_machine(world, "kv", shards, keep_parents=1)
        await until(lambda: len(group_list(world).groups) == 4, 120, interval=0.1)
        await write(world, 5)
    foreign = BEGINNING.in_history(f"{1:016x}-1")
    for start, error in ((events.position, Compacted), (BEGINNING, Compacted), (foreign, HistoryChanged)):
        with pytest.raises(Compacted) as gone:
            await replay(world, start)
        assert gone.type is error
        assert await replay(world, gone.value.first) == {key: [5] for key in KEYS}


@cluster_test(machine=KeyValue)
async def test_scans_watches_and_copies_continue_while_the_layout_changes(world):
    await write(world, 0)
    clock = asyncio.get_running_loop().time
    async with (
        client_of(world, "c") as client,
        LiveCopy(client, clock=clock) as copy,
        LiveCopy(client, KEYS[0], clock=clock) as tagged,
        Follower(client, "", page_keys=4) as follower,
    ):
        watch = Watch(client)
        watched, pages = await drain(watch), [*await follower.next_page()]
        await split_machine(world, "kv", 2)
        await write(world, 1)
        pages += await follower.next_page()
        with patch(
            "raftlog.shards.splitting.follower.SplitFollower._obstacle",
            lambda _, replica, split: "held" * (replica.group == 2),
        ):
            await begin_split(world, "kv", 4)
            await until(lambda: group_list(world).splits[-1].seals, 60, interval=0.1)
            await write(world, 2)
            while follower.has_pages:
                pages += await follower.next_page()
            halfway = await drain(watch)
            assert watch.position.history.endswith("-3.2.5.2")
        await split_machine(world, "kv", 4)
        await write(world, 3)
        later = await drain(watch)
        assert by_key(watched + halfway + later) == {key: [0, 1, 2, 3] for key in KEYS}
        assert await replay(world, Position.parse(str(halfway[-3][1]))) == by_key(halfway[-2:] + later)
        assert not follower.is_caught_up
        changes = [await follower.next_change() for _ in range(4 * (3 + 2 + 1))]
        assert follower.is_caught_up
        assert by_key((each, None) for each in pages + changes) == {
            key: list(range(number // 4, 4)) for number, key in enumerate(sorted(KEYS))
        }
        assert (dict(copy), dict(tagged)) == (dict.fromkeys(KEYS, b"3"), {KEYS[0]: b"3"})
        assert max(copy.staleness, tagged.staleness) < 3


@cluster_test(machine=KeyValue)
async def test_a_parent_withholds_erased_values(world):
    await write(world, 0, KEYS[:3])
    await write(world, 1, KEYS[:3])
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    async with client_of(world, "c") as client:
        await client.call(KeyValue.erase_history, KEYS[0])
        await split_machine(world, "kv", 2)
        await client.call(KeyValue.erase_history, KEYS[1])
    await asyncio.sleep(1)
    assert await replay(world, BEGINNING) == {KEYS[0]: [1], KEYS[1]: [1], KEYS[2]: [0, 1]}
    parent = leader_of(world).node.replica(0).applier.machine
    assert parent.count() == 0


@cluster_test(machine=KeyValue)
async def test_a_watch_of_versions_continues_only_for_a_tag(world):
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    async with client_of(world, "c") as client, asyncio.timeout(60):
        await client.call(KeyValue.keep_history, HistoryLimits(versions=100))
        tagged, whole = watch_since(client, KEYS[0], 0), watch_since(client, "", 0)
        await write(world, 0, KEYS[:1])
        assert (await anext(tagged)).value == (await anext(whole)).value == b"0"
        await split_machine(world, "kv", 2)
        await write(world, 1)
        assert (await anext(tagged)).value == b"1"
        await tagged.aclose()
        with pytest.raises(CallFailed, match="shard"):
            await anext(whole)


@cluster_test()
async def test_subscriptions_survive_a_first_placement(world):
    await until(lambda: leader_of(world).node.status().membership.versions.level == world.level)
    await asyncio.sleep(1)
    await leader_of(world).node.machines.add("kv", spec_of_class(KeyValue), KeyValue)
    async with client_of(world, "c") as client:
        await write(world, 0)
        subscriptions = [client.subscribe(Changed) for _ in range(6)]
        firsts = [(await anext(events), None) for events in subscriptions]
        await change_placement(world, machine="kv", replicas=1)
        await wait_until_balanced(world)
        await write(world, 1)
        for first, seen in zip(firsts, await asyncio.gather(*map(drain, subscriptions)), strict=True):
            assert by_key([first, *seen]) == {key: [0, 1] for key in KEYS}


@cluster_test(machine=KeyValue)
async def test_a_connector_continues_in_all_descendants(world):
    (topics,) = await add_placed(world, "topics", Topics)
    for host in world.hosts:
        host.node.start_background(LinkRunner(own_node_at(world, host, topics).with_local_reads()).run())
    async with client_of(world, "c", deadline=30) as client:
        await client.call(Topics.add_link, EventsLink(name="all", topic="all", machine="kv"), 1)
        await write(world, 0)
        await asyncio.sleep(2)
        await split_machine(world, "kv", 2)
        await client.call(Topics.add_link, EventsLink(name="half", topic="half", machine="kv.1"), 1)
        await write(world, 1)
        await asyncio.sleep(2)
        await split_machine(world, "kv", 4)
        await group_leader(world, topics).crash()
        await client.call_many(KeyValue.put, [(key, b"2") for key in KEYS])
        await asyncio.sleep(20)
        assert sorted(await keys_in(client, "all")) == sorted(KEYS * 3)
        assert sorted(await keys_in(client, "half")) == sorted(
            key for key in KEYS * 2 if shard_of_key(key, 2)
        )
        assert [link.status.state for link in await client.call(Topics.links)] == ["running"] * 2


@pytest.mark.real
@pytest.mark.asyncio
async def test_http_streams_of_a_limited_role_cross_a_split(tmp_path):
    keys = [f"app/{number}" for number in range(4)]
    async with (
        two_nodes(tmp_path, {"store": (KeyValue, 0)}) as (entry, holder),
        http_of(entry, tmp_path, "ada") as ada,
        http_of(entry, tmp_path, "guest") as guest,
        guest.get("/v1/events?prefix=app/") as live,
    ):
        for key in keys:
            index = (await ada.put(f"/kv/{key}?timeout=60", data="old")).headers["Raftlog-Index"]
        await split((entry, holder), "store", 2)
        for key in keys:
            await ada.put(f"/kv/{key}?timeout=60", data="new")
        async with guest.get(f"/kv-watch?prefix=app/&from={int(index) + 1}.0.0") as watch:
            event = await next_event(watch)
            assert event["event"] == "changes"
            assert "old" not in event["data"]
        streamed, resumed, resume = [], [], {}
        for _ in keys * 2:
            streamed.append((await next_event(live))["data"])
            async with guest.get("/v1/events?prefix=app/", headers=resume) as events:
                event = await next_event(events)
            resumed.append(event["data"])
            resume = {"Last-Event-ID": event["id"]}
        assert sorted(streamed) == sorted(set(resumed))
        assert sorted(json.loads(data)["key"] for data in resumed) == sorted(keys * 2)


@pytest.mark.slow
@pytest.mark.real
@pytest.mark.asyncio
async def test_an_http_stream_ends_when_a_first_placement_takes_its_replica(tmp_path, monkeypatch):
    monkeypatch.setattr("raftlog.server.http.events.ISOLATED_SECONDS", 1.0)
    async with (
        two_nodes(tmp_path, {"other": (Counter, 0)}) as servers,
        http_of(servers[0], tmp_path, "ada") as ada,
    ):
        node = servers[0].node

        async def add():
            with suppress(CallError):  # as during an election
                return await node.machines.add("store", spec_of_class(KeyValue), KeyValue)

        group = await until(add, 60, interval=0.05)
        await until(lambda: node.serves(group) and node.is_group_serving(group), 60)
        await ada.put("/kv/before?timeout=60", data="")
        async with ada.get("/v1/events") as events:
            resume = {"Last-Event-ID": (await next_event(events))["id"]}
            await at_leader(servers, "change", PlacementChange(machine="store", replicas=1))
            await events.read()
        await ada.put("/kv/after?timeout=60", data="")
        async with ada.get("/v1/events", headers=resume) as events:
            assert json.loads((await next_event(events))["data"])["key"] == "after"


@cluster_test(machine=KeyValue)
async def test_a_parent_withholds_what_children_on_other_nodes_have_erased(world):
    await write(world, 0)
    await write(world, 1)
    await split_machine(world, "kv", 2, replicas=1)
    await wait_until_balanced(world)
    assert len({placement.nodes for placement in group_list(world).placements.values()}) == 2
    async with client_of(world, "c") as client:
        for key in KEYS[1:]:
            await client.call(KeyValue.erase_history, key)
    assert await replay(world, BEGINNING) == {key: [1] for key in KEYS} | {KEYS[0]: [0, 1]}
