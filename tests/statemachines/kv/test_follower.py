"""Every user of `Follower` shows only states that the store has had, also during large deletions."""

import asyncio
from contextlib import aclosing
from random import Random

import pytest

from statemachines.kv import BulkDeleted, Delete, DeletePrefix, HistoryLimits, KeyValue, Put, watch
from statemachines.kv.http import _watch_events
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.watch import Watch, load_prefix, watch_since
from tests.support.cluster import client_of, run_cluster

KEYS = [f"k/{folder}/{number}" for folder in "abc" for number in range(8)]


def apply(copy, changes):
    for change in changes:
        if isinstance(change, BulkDeleted):
            for key in [key for key in copy if key.startswith(change.prefix)]:
                del copy[key]
        elif change.value is None:
            copy.pop(change.key, None)
        else:
            assert copy.get(change.key) != change.value, "a change has arrived twice"
            copy[change.key] = change.value


# Each reader keeps `copy` up to date, and yields whenever it claims that the copy shows one instant.


async def loads(client, copy):
    while True:
        items, changes = await load_prefix(client, "k/")
        await changes.close()
        copy.clear()
        copy.update({key: item.value for key, item in items.items()})
        yield


async def live_copy(client, copy):
    async with LiveCopy(client, "k/", clock=asyncio.get_running_loop().time) as live:
        while True:
            copy.clear()
            copy.update(live.snapshot())
            yield
            await live._progress.wait()


async def batches(client, copy):
    async for changes in Watch(client, "k/").batches():
        apply(copy, changes)
        yield


async def single_changes(client, copy):
    yield
    async for change in Watch(client, "k/"):
        apply(copy, [change])


async def since_a_listing(client, copy):
    listing = await client.call(KeyValue.list_as_of, "k/")
    apply(copy, listing.entries)
    yield
    async for change in watch_since(client, "k/", listing.version):
        assert copy.get(change.key) == (change.previous and change.previous.value)
        apply(copy, [change])


async def server_sent_events(client, copy):
    async for name, data, position in _watch_events(client, "k/", None):
        if name == "reset":
            copy.clear()
        apply(copy, getattr(data, "changes", ()))
        if position:
            yield


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_readers_agree_with_a_model(seed, monkeypatch):
    monkeypatch.setattr(watch, "PAGE_KEYS", 2)
    monkeypatch.setattr(KeyValue, "_reclaimed_per_command", 2)
    random, states, has_leases = Random(seed), [{}], seed % 2
    # A batch does not say at once which keys a lease had.
    readers = (
        loads,
        live_copy,
        single_changes,
        since_a_listing,
        server_sent_events,
        *[batches] * (not has_leases),
    )
    copies = {reader: {} for reader in readers}
    is_written = asyncio.Event()

    async def write(client, operations):
        state = states[-1]
        for each in operations:
            if isinstance(each, Put):
                state = state | {each.key: each.value}
            else:
                start = each.key if isinstance(each, Delete) else each.prefix
                state = {key: value for key, value in state.items() if not key.startswith(start)}
        states.append(state)
        await client.call(KeyValue.txn, [], operations)

    async def read(reader, client):
        seen = 0
        async with aclosing(reader(client, copies[reader])) as instants:
            async for _ in instants:
                assert copies[reader] in states[seen:], reader.__name__
                seen = states.index(copies[reader], seen)
                if reader is loads and is_written.is_set() and copies[reader] == states[-1]:
                    return  # every further load would read the same state

    async def scenario(world):
        await asyncio.sleep(1)
        async with (
            client_of(world, "w") as writer,
            client_of(world, "r") as client,
            asyncio.TaskGroup() as tasks,
        ):
            await writer.call(KeyValue.keep_history, HistoryLimits())
            await write(writer, [Put(key, b"old") for key in KEYS])
            reading = [tasks.create_task(read(reader, client)) for reader in readers]
            for _ in range(40):
                puts = [Put(key, random.randbytes(4)) for key in random.sample(KEYS, 6)]
                removal = random.choice([Delete(random.choice(KEYS)), DeletePrefix(random.choice(KEYS)[:4])])
                await write(writer, random.sample([*puts, removal], 7))
                if has_leases and random.random() < 0.1:
                    lease, keys = await writer.call(KeyValue.grant_lease, "1min"), random.sample(KEYS, 6)
                    await write(writer, [Put(key, random.randbytes(4), lease=lease) for key in keys])
                    states.append({key: value for key, value in states[-1].items() if key not in keys})
                    await writer.call(KeyValue.revoke_lease, lease)
            is_written.set()
            await asyncio.sleep(1)
            for task in reading:
                task.cancel()
        assert [reader.__name__ for reader, copy in copies.items() if copy != states[-1]] == []

    run_cluster(scenario, seed=seed, machine=KeyValue)
