"""A version that is passed back to a shard stands for the state at which it was noted, or raises an error."""

from random import Random

import pytest

from raftlog import CallFailed, Context, Owns, shard_of_key
from raftlog.machine.builtin.shard_identity import SHARD_IDENTITY, ShardIdentity
from statemachines.kv import HistoryLimits, IfVersion, KeyValue, NotKept, Unsupported
from statemachines.kv.live_copy import LiveCopy
from statemachines.kv.version_ranges import merge_versions, offset_of
from statemachines.kv.watch import watch_since
from tests.support.cluster import client_of, cluster_test
from tests.support.placement import add_placed, split_machine

KEYS = [next(key for n in range(99) if shard_of_key(key := f"{{{n}}}", 8) == shard) for shard in range(8)]
NOW = 1_800_000_000_000_000


def copy_of(store):
    copy = KeyValue()
    copy.restore(store.write(store.capture()), 1)
    return copy


@pytest.mark.parametrize("seed", range(6))
def test_a_noted_version_gives_the_noted_state_or_an_error(seed):
    random, context, shards, state, notes = Random(seed), Context(log_time=NOW), [KeyValue()], {}, []
    shards[0].keep_history(context, HistoryLimits())
    for step in random.sample(["split", "split", "split", "restore", "write"], 5):
        if step == "split":
            count = len(shards)
            shards = [copy_of(shards[shard % count]) for shard in range(2 * count)]
            for shard, store in enumerate(shards):
                store.keep_keys(Owns([shard], [shard % count, shard % count + count], 2 * count))
        # Shards learn their numbers one by one, each before its first write.
        for shard, store in enumerate(shards):
            if step == "restore":
                store.begin_history(context)
            if len(shards) > 1:
                store.adopt_shard_numbers(shard, len(shards), True, context)
            for key in random.choices(own := KEYS[shard :: len(shards)], k=random.randrange(1, 9)):
                state[key] = random.randbytes(4)
                notes.append((store.put(context, key, state[key]), dict(state), own))
                notes.append((merge_versions([each.store_version() for each in shards]), dict(state), []))
    for version, noted, own in notes:
        for key, store in zip(KEYS, shards, strict=True):
            unchanged = [IfVersion(key, "<", version + 1)]
            try:
                stored = store.get_as_of(key, version)
            except NotKept:
                assert key not in own
                with pytest.raises(Unsupported):
                    store.txn(context, unchanged)
            else:
                assert (stored and stored.value) == noted.get(key)
                assert store.txn(context, unchanged).succeeded == (noted.get(key) == state.get(key))


def test_versions_fit_json_and_sums_are_above_all_ranges():
    assert offset_of(1023, 1024) + 4 * NOW < 2**53
    assert merge_versions([offset_of(0, 2), 0]) > offset_of(1024, 1024)


def test_a_subclass_gets_a_range_only_if_its_snapshots_keep_it():
    class Extended(KeyValue):
        extra: int = 0

    class Forgetful(KeyValue):
        def capture(self):
            return super().capture()[:4]

        def write(self, view):
            return super().write(view)

        def restore(self, chunks, version):
            super().restore(chunks, version)

    for store, version in (Extended(), offset_of(1, 2)), (Forgetful(), 0):
        store.adopt_shard_numbers(1, 2, True, Context())
        assert store.store_version() == version


@pytest.mark.medium
@pytest.mark.parametrize("shards", [0, 2])
@cluster_test()
async def test_every_use_of_a_foreign_version_fails(world, shards):
    await add_placed(world, "kv", KeyValue, shards=shards)
    key = KEYS[1]
    async with client_of(world, "c") as client:
        assert (
            await client.call(KeyValue.put, key, b"first") == await client.call(KeyValue.store_version) == 1
        )
        await client.call_all_shards(KeyValue.keep_history, HistoryLimits())
        early = await client.call(KeyValue.put, key, b"early")
        if not shards:
            await split_machine(world, "kv", 2)
        foreign = [
            await client.call(KeyValue.store_version),
            await client.call(KeyValue.put, KEYS[0], b""),
            (await client.call(KeyValue.list_keys)).version,
        ]
        await client.call_many(KeyValue.put, [(key, b"late")] * 20)
        for version in foreign:
            for method in [
                "get_as_of",
                "list_as_of",
                "changes_since",
                "diff_keys",
                "diff_key",
                "roll_back_key",
                "roll_back_keys",
            ]:
                with pytest.raises(NotKept, match="other shards"):
                    await client.call(getattr(KeyValue, method), key, version)
            with pytest.raises(NotKept):
                await client.call(KeyValue.roll_back_page, key, early, version)
            with pytest.raises(NotKept):
                await client.call(KeyValue.key_history, key, before=version)
            with pytest.raises(NotKept):
                await anext(watch_since(client, key, version))
        async with LiveCopy(client, key) as copy:
            await client.call(KeyValue.roll_back_keys, key, early)
            await copy.wait_for(await client.call(KeyValue.store_version))
            assert copy[key] == b"early"
        table = client.machine("kv.0").options(machine=SHARD_IDENTITY)
        with pytest.raises(CallFailed, match="only a shard's leader"):
            await table.call(ShardIdentity.declare, 7, 8, True)
