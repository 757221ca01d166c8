"""A sharded store lists, watches and exports like a single store, and rejects what needs several shards at once."""

import asyncio
import io
from itertools import product
from random import Random

import pytest

from raftlog import NOW, CallFailed, Context, Ok, Position, Subscription, encode_call, shard_of_key
from raftlog.client.methods import Calls
from raftlog.extend import decode_result
from raftlog.machine.routing.sharding import merge_results
from raftlog.server.services.routing import groups_of_call, running_machines
from statemachines import kv
from statemachines.kv import DeletePrefix, IfVersion, KeyValue, Put, Scan
from statemachines.kv import watch as kv_watch
from statemachines.kv.cli import _warn_of_outages
from statemachines.kv.cli.transfer import ExportFailed, StoreExport
from statemachines.kv.follower import Follower
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.watch import Watch, load_prefix
from tests.support.cluster import SMALL, client_of, cluster_test, leader_of
from tests.support.placement import add_placed, change_placement, group_leader, hosts_of, wait_until_balanced
from tests.support.polling import until

KEYS = [f"k/{number:02}" for number in range(20)]


@pytest.mark.parametrize("seed", range(5))
def test_merged_pages_equal_those_of_a_single_store(seed, monkeypatch):
    for module in kv.store, kv.state.paging, kv.sharding:
        monkeypatch.setattr(module, "PAGE_BYTES", 40)
    random, single, shards = Random(seed), KeyValue(), [KeyValue() for _ in range(3)]
    for _ in range(60):
        key, value = "".join(random.choices("ab/é", k=random.randrange(5))), bytes(random.randrange(30))
        for store in (single, shards[shard_of_key(key, 3)]):
            store.put(Context(), key, value)

    def contents(page):
        if isinstance(page, kv.Page):
            return [(item.key, item.value) for item in page.items], page.after
        return [(entry.key, entry.value) for entry in page.entries], page.folders, page.after

    listings = [
        {"separator": separator, "reverse": reverse}
        for separator, reverse in product(("", "/"), (False, True))
    ]
    for prefix, limit, options in product(("", "a"), (1, 3, 100), [{}, *listings]):
        method, after = KeyValue.list_keys if options else KeyValue.scan, None
        while True:
            body = encode_call(method, prefix, after=after, limit=limit, **options)
            merged = decode_result(
                method, merge_results(method.call, body, [shard.query(body) for shard in shards])
            )
            assert contents(merged) == contents(decode_result(method, single.query(body)))
            if (after := merged.after) is None:
                break


@cluster_test()
async def test_a_transaction_needs_one_shard_and_keys_expire_in_every_shard(world):
    await add_placed(world, "kv", KeyValue, shards=3)
    async with client_of(world, "c") as client:
        for reason, *call in [
            ("different shards", KeyValue.txn, [IfVersion(key, "==", 0) for key in KEYS]),
            ("different shards", KeyValue.txn, [], [Put("a", b"")], [DeletePrefix("a")]),
            ("different shards", KeyValue.get_many, KEYS),
            ("no shard key", KeyValue.delete_prefix, "k/"),
            ("no leases", KeyValue.grant_lease, "1s"),
            ("no leases", KeyValue.put_many, [Put("a", b"", lease=1)]),
        ]:
            with pytest.raises(CallFailed, match=reason):
                await client.call(*call)
        await client.call(KeyValue.txn, [], [*(Put("{a}" + key, b"") for key in KEYS), Scan("{a}")])
        assert await client.call(KeyValue.delete_prefix, "{a}") == 20
        async with client_of(world, "owner") as owner:
            await owner.call_many(KeyValue.put_many, [([Put(key, b"", session=True)],) for key in KEYS[:10]])
            await owner.call_many(KeyValue.put_with_ttl, [(key, b"", "1s") for key in KEYS[10:]])
            assert await client.call(KeyValue.count) == 20
        await asyncio.sleep(2)
        assert await client.call(KeyValue.count) == 0


@pytest.mark.parametrize("tag", ["", "{a}"])
@cluster_test()
async def test_watches_and_exports_have_each_change_once(world, monkeypatch, tag):
    monkeypatch.setattr(kv_watch, "PAGE_KEYS", 5)
    await add_placed(world, "kv", KeyValue, shards=3)
    keys = [tag + key for key in KEYS]
    async with client_of(world, "c") as client:
        await client.call_many(KeyValue.increment, [*zip(keys)])
        watch, seen, rounds = Watch(client, tag), {}, 1
        while seen != dict.fromkeys(keys, 9):
            change = await anext(watch)
            assert change.key not in seen or int(change.value) == seen[change.key] + 1
            seen[change.key] = int(change.value)
            if (rounds := rounds + 1) <= 9:
                await client.call_many(KeyValue.increment, [*zip(keys)])
        await watch.close()

        export = StoreExport(tag, io.BytesIO())
        await export.read(client, lambda keys: None)
        assert [(record.key, record.value) for record in export.records()] == [(key, b"9") for key in keys]
        await client.call_many(KeyValue.delete, [*zip(keys)])
        position = export.position
        while seen:
            batches = (watch := Watch(client, tag, start=position)).batches()
            [change] = await anext(batches)
            del seen[change.key]
            position = watch.position
            await batches.aclose()


@cluster_test()
async def test_a_live_copy_keeps_the_other_shards_keys_after_a_bulk_deletion(world, monkeypatch):
    monkeypatch.setattr(KeyValue, "_reclaimed_per_command", 2)
    await add_placed(world, "kv", KeyValue, shards=3)
    async with client_of(world, "c") as client, LiveCopy(client, "k/", clock=world.loop.time) as copy:
        await client.call_many(KeyValue.put, [(key, b"old") for key in KEYS])
        for key in KEYS[:3]:
            await copy.wait_for(await client.call(KeyValue.put, key, b"new"))
            assert copy[key] == b"new"
        await client.machine("kv.0").call(KeyValue.delete_prefix, "k/")
        await until(lambda: len(copy) < 20, interval=0.1)
        assert sorted(copy) == [key for key in KEYS if shard_of_key(key, 3)]
        assert copy.staleness < 3


@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.medium)])
@cluster_test(nodes=4, retention=SMALL)
async def test_watches_have_each_change_once_under_moves_and_crashes(world, monkeypatch, seed):
    monkeypatch.setattr(kv_watch, "PAGE_KEYS", 2)
    groups = await add_placed(world, "kv", KeyValue, shards=3)
    random, values, stop = Random(seed), dict.fromkeys(KEYS[:6], 1), asyncio.Event()

    async def write(key):
        while not stop.is_set():
            values[key] = await client.call(KeyValue.increment, key)
            await asyncio.sleep(random.uniform(0, 2))

    async def follow(seen, in_batches, resume_chance):
        start = None
        while True:
            watch = Watch(client, start=start)
            async for item in watch.batches() if in_batches else watch:
                for change in item if in_batches else [item]:
                    assert change.key not in seen or int(change.value) == seen[change.key] + 1
                    seen[change.key] = int(change.value)
                await asyncio.sleep(random.choice((0, 0, 0.2)))  # lets frames pile up
                if watch.position and random.random() < resume_chance:
                    break
            start = Position.parse(str(watch.position))
            await watch.close()

    async with client_of(world, "c", deadline=60) as client, asyncio.TaskGroup() as tasks:
        await client.call_many(KeyValue.increment, [*zip(values)])
        writers = [tasks.create_task(write(key)) for key in values]
        seen = {mode: {} for mode in product((False, True), (0, 0.1))}
        watchers = [tasks.create_task(follow(seen[mode], *mode)) for mode in seen]
        drained = ()
        for group in groups[:2]:
            source = random.choice(hosts_of(world, group))
            await change_placement(world, drain=(source.id,), undrain=drained)
            drained = (source.id,)
            await asyncio.sleep(random.uniform(0, 1.5))
            await (victim := random.choice(world.hosts)).crash()
            await asyncio.sleep(random.uniform(0, 5))
            await victim.start()
            await wait_until_balanced(world)
            await until(lambda node=source.node: node.groups() == (0,), interval=0.1)
        stop.set()
        await asyncio.gather(*writers)
        await until(lambda: all(each == values for each in seen.values()), interval=0.1)
        for watcher in watchers:
            watcher.cancel()


@cluster_test()
async def test_watches_report_a_shard_that_is_down(world, capsys):
    groups = await add_placed(world, "kv", KeyValue, shards=3, replicas=1)
    key, victim = next(key for key in KEYS if shard_of_key(key, 3) == 1), group_leader(world, groups[1])
    async with client_of(world, "c") as client:
        single, batched = Watch(client), Watch(client)
        changes, batches = _warn_of_outages(single), batched.batches()
        await anext(batches)
        first = asyncio.gather(anext(changes), anext(batches))
        assert single.unavailable_shards == ()
        await asyncio.sleep(1)
        await victim.crash()
        await asyncio.sleep(15)
        assert single.unavailable_shards == batched.unavailable_shards == (1,)
        await victim.start()
        await until(lambda: not (single.unavailable_shards or batched.unavailable_shards), interval=0.1)
        change = kv.Changed(key, b"", await client.call(KeyValue.put, key, b""))
        assert await first == [change, (change,)]
        await asyncio.sleep(2)
        await asyncio.gather(changes.aclose(), batches.aclose())
    assert capsys.readouterr().err.splitlines() == [
        "warning: the changes of these unavailable shards are delayed: 1",
        "all shards are available again",
    ]


def after_first_page(monkeypatch, action):
    """Await `action` once, between the first page of a scan and the next request."""
    read = Calls.call_with_position

    async def read_and_act(*args, **kwargs):
        monkeypatch.setattr(Calls, "call_with_position", read)
        page = await read(*args, **kwargs)
        await action()
        return page

    monkeypatch.setattr(Calls, "call_with_position", read_and_act)


@cluster_test()
async def test_a_load_fails_if_a_shard_dies_after_the_last_page(world, monkeypatch):
    monkeypatch.setattr(kv_watch, "PAGE_KEYS", 10)
    groups, replay = await add_placed(world, "kv", KeyValue, shards=3, replicas=1), Follower._receive_until

    # No change arrives during the scan, so the load needs the dead shard.
    batch = Subscription.batch
    monkeypatch.setattr(Subscription, "batch", lambda _: asyncio.sleep(60))

    async def crash_and_replay(*args):
        monkeypatch.setattr(Subscription, "batch", batch)
        await group_leader(world, groups[0]).crash()
        return await replay(*args)

    async with client_of(world, "c") as client:
        await client.call_many(KeyValue.increment, [*zip(KEYS)])
        after_first_page(monkeypatch, lambda: client.call_many(KeyValue.increment, [*zip(KEYS)]))
        monkeypatch.setattr(Follower, "_receive_until", crash_and_replay)
        with pytest.raises(CallFailed):
            async with asyncio.timeout(60):
                await load_prefix(client, "")


@cluster_test()
async def test_an_export_fails_if_the_store_is_replaced_between_two_shards(world, monkeypatch):
    async def replace_store():
        await leader_of(world).node.machines.remove("kv")
        await add_placed(world, "kv", KeyValue, shards=3)

    await add_placed(world, "kv", KeyValue, shards=2)
    async with client_of(world, "c") as client:
        await client.call_many(KeyValue.increment, [*zip(KEYS)])
        after_first_page(monkeypatch, replace_store)
        with pytest.raises(ExportFailed, match="replaced"):
            await StoreExport("", io.BytesIO()).read(client, lambda keys: None)


@cluster_test()
async def test_a_tagged_watch_from_now_needs_only_its_own_shard(world):
    groups = await add_placed(world, "kv", KeyValue, shards=3, replicas=1)
    async with client_of(world, "c") as client:
        await client.call(KeyValue.put, "{a}/old", b"")
        await group_leader(world, groups[shard_of_key("{a}", 3) - 1]).crash()
        single, batched = Watch(client, "{a}/", start=NOW), Watch(client, "{a}/", start=NOW).batches()
        first = asyncio.gather(anext(single), anext(batched))
        await asyncio.sleep(5)
        change = kv.Changed("{a}/new", b"", await client.call(KeyValue.put, "{a}/new", b""))
        assert await first == [change, (change,)]
        await batched.aclose()


@cluster_test()
async def test_a_client_stops_rejecting_calls_once_the_store_is_no_longer_sharded(world):
    await add_placed(world, "kv", KeyValue, shards=3)
    puts = [Put(key, b"") for key in KEYS]
    async with client_of(world, "c") as client:
        with pytest.raises(CallFailed, match="shard"):
            await client.call(KeyValue.txn, [], puts)
        await leader_of(world).node.machines.remove("kv")
        await add_placed(world, "kv", KeyValue)
        await asyncio.sleep(1)
        await client.call(KeyValue.txn, [], puts)
        assert await client.call(KeyValue.count) == len(KEYS)


@cluster_test()
async def test_an_empty_batch_succeeds(world):
    await add_placed(world, "kv", KeyValue, shards=3)
    key = next(key for key in KEYS if shard_of_key(key, 3) == 2)
    async with client_of(world, "c") as client:
        assert await client.call(KeyValue.put_many, []) == 0
        assert (await client.call(KeyValue.txn)).succeeded
        assert await client.call(KeyValue.get_many, []) == ()
        assert await client.call_many(KeyValue.put_many, [([],), ([Put(key, b"")],)]) == [Ok(0), Ok(1)]
        # The caller may still choose the shards.
        assert await client.machine("kv.2").call(KeyValue.put_many, []) == 1
        assert await client.call_all_shards(KeyValue.put_many, []) == [0, 0, 1]
        async with client.pipeline() as pipeline:
            batches = [[Put(key, b"")], [], [Put(key, b"")]]
            assert [await pipeline.call(KeyValue.put_many, puts) for puts in batches] == [2, 2, 3]
    node = leader_of(world).node
    [store] = [machine for machine in running_machines(node) if machine.shards]
    assert groups_of_call(node, store, encode_call(KeyValue.put_many, []), None) == [store.group]
