"""Subscriptions, watches and connectors across splits."""

import asyncio
import pickle
from contextlib import asynccontextmanager
from unittest.mock import patch

import pytest

from raftlog import NOW, Compacted, HistoryChanged, Position, SubscriptionRefused, shard_of_key
from raftlog.machine.event import BEGINNING
from raftlog.node.splitting.builder import ChildBuilder
from statemachines.kv import Changed, KeyValue
from tests.integration.splitting.test_groups import seals_of, without_builders
from tests.support.cluster import client_of, cluster_test, leader_of
from tests.support.placement import add_placed, begin_split, cancel_split, group_list, split_machine
from tests.support.polling import until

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
    assert await replay(world, Position.parse(str(halfway))) == {key: [2] for key in KEYS}
    for number, (_, position) in enumerate(seen):
        assert [position.has_reached(other) for _, other in seen] == [n <= number for n in range(len(seen))]
        assert (
            str(pickle.loads(pickle.dumps(position))) == str(Position.parse(str(position))) == str(position)
        )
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
