"""Reads of the past against a model that copies the whole store after every command."""

import asyncio
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from random import Random

import msgspec
import pytest

from raftlog import Context, Position
from raftlog.machine.code.fingerprint import sources
from statemachines import kv
from statemachines.kv import HistoryLimits, KeyValue, NoHistory, NotKept, Put
from statemachines.kv.state import past
from statemachines.kv.watch import Watch
from tests.statemachines.kv.support import Replica, random_key, random_operation
from tests.support.cluster import client_of, cluster_test


def date_of(micros):
    return datetime.fromtimestamp(0, UTC) + timedelta(microseconds=micros)


def contents(replica):
    return {item.key: kv.Versioned(item.value, item.version) for item in replica.call(KeyValue.scan).items}


def under(state, prefix):
    return {key: stored for key, stored in state.items() if key.startswith(prefix)}


def pages(replica, method, *arguments, **options):
    yield (page := replica.call(method, *arguments, **options))
    while page.after is not None:
        yield (page := replica.call(method, *arguments, after=page.after, **options))


def change_randomly(replica, random, leases):
    key = random_key(random)
    match random.randrange(12):
        case 0:
            replica.fire_timers(random.choice((10, 600_000)))
        case 1:
            replica.restart()
        case 2:
            replica.end_session()
        case 3 if leases:
            replica.call(KeyValue.revoke_lease, leases.pop())
        case 3:
            leases.append(replica.call(KeyValue.grant_lease, "1000s"))
        case 4:
            replica.call(KeyValue.put, key, random.randbytes(random.randrange(3)))
        case 5:
            replica.call(KeyValue.put_with_ttl, key, b"5", "500ms")
        case _:
            with suppress(kv.NotANumber):
                replica.call(KeyValue.txn, [], [random_operation(random, leases) for _ in range(5)])


def check_reads(replica, random, at, then, now):
    prefix, limit, reverse = random_key(random, 1), random.randint(1, 6), random.random() < 0.5
    key = random_key(random)
    assert replica.call(KeyValue.get_as_of, key, at) == then.get(key)
    then, now = under(then, prefix), under(now, prefix)

    listed = [*pages(replica, KeyValue.list_as_of, prefix, at, separator="/", limit=limit, reverse=reverse)]
    folders = {key[: key.index("/", len(prefix)) + 1] for key in then if "/" in key[len(prefix) :]}
    assert [name for page in listed for name in page.folders] == sorted(folders, reverse=reverse)
    assert [
        (each.key, kv.Versioned(each.value, each.version)) for page in listed for each in page.entries
    ] == [(key, then[key]) for key in sorted(then, reverse=reverse) if "/" not in key[len(prefix) :]]

    sides = [(key, then.get(key), now.get(key)) for key in sorted(then | now)]
    found = pages(replica, KeyValue.diff_keys, prefix, at, limit=limit)
    assert [(each.key, each.old, each.new) for page in found for each in page.differences] == [
        (key, old, new) for key, old, new in sides if (old and old.value) != (new and new.value)
    ]

    changes, page = [], kv.ChangePage((), at, None, True)
    while page.has_more:
        page = replica.call(KeyValue.changes_since, prefix, page.version, after=page.after, limit=limit)
        changes += page.changes
    for change in changes:
        assert then.pop(change.key, None) == change.previous
        if change.value is not None:
            then[change.key] = kv.Versioned(change.value, change.version)
    assert then == now

    before = None
    for change in reversed([each for each in changes if each.key == changes[0].key]):
        history = replica.call(KeyValue.key_history, change.key, before=before, limit=1)
        assert history.changes == (change,)
        before = history.before


@pytest.mark.parametrize("seed", range(12))
def test_the_past_equals_a_model(seed, monkeypatch):
    monkeypatch.setattr(past, "MAX_STEPS", 7)
    monkeypatch.setattr("statemachines.kv.state.history._LONG_CHAIN", 2)
    random, replica, leases, states = Random(seed), Replica(), [], []
    limits = [
        HistoryLimits(),
        HistoryLimits(versions=40),
        HistoryLimits(bytes=9000),
        HistoryLimits(age="700ms"),
    ][seed % 4]
    for _ in range(10):
        change_randomly(replica, random, leases)
    replica.call(KeyValue.keep_history, limits)
    for _ in range(120):
        states.append((replica.call(KeyValue.store_version), replica.applier.log_time, contents(replica)))
        change_randomly(replica, random, leases)
        version, time, then = random.choice(states[-25:])
        if version < (oldest := replica.call(KeyValue.store_usage).history.oldest):
            assert limits != HistoryLimits()
            for at in version, date_of(time):
                with pytest.raises(NotKept, match=f"oldest version is {oldest},"):
                    replica.call(KeyValue.get_as_of, "a", at)
        else:
            check_reads(replica, random, random.choice((version, date_of(time))), then, contents(replica))
    while replica.fire_timers(2_000_000):
        pass
    usage = replica.call(KeyValue.store_usage)
    assert usage.history.versions <= (0 if limits.age == 700 else limits.versions)
    assert usage.history.bytes <= limits.bytes
    replica.call(KeyValue.set_store_quota, None)  # counts the bytes again
    replica.restart()
    assert replica.call(KeyValue.store_usage) == usage


@pytest.mark.parametrize("seed", range(6))
def test_an_erasure_leaves_no_value_and_changes_no_other_key(seed):
    random, replica, states = Random(seed), Replica(), {}
    replica.call(KeyValue.keep_history, HistoryLimits())
    for _ in range(20):
        replica.call(KeyValue.put, "a/name", b"secret")
        change_randomly(replica, random, [])
        states[replica.call(KeyValue.store_version)] = contents(replica)
    replica.call(KeyValue.put, "a/name", b"public")
    if seed % 2:
        replica.call(KeyValue.delete, "a/name")
    while replica.fire_timers():
        pass
    view = replica.applier.machine.capture()
    before = replica.state()
    assert replica.call(KeyValue.erase_history, "a/name") == 20 + seed % 2
    assert list(replica.applier.machine.write(view)) == before
    assert b"secret" not in b"".join(replica.state())
    usage = replica.call(KeyValue.store_usage)
    replica.restart()
    assert replica.call(KeyValue.store_usage) == usage
    for version, then in states.items():
        listed = {entry.key for entry in replica.call(KeyValue.list_as_of, "", version).entries}
        assert listed == then.keys() - {"a/name"}
    values = [each.value for each in replica.call(KeyValue.changes_since, "a/name", 0).changes]
    assert (set(values[:-1]) - {None}, values[-1]) == (set(), None if seed % 2 else b"public")
    with pytest.raises(NotKept, match="erased"):
        replica.call(KeyValue.get_as_of, "a/name", 1)
    assert replica.call(KeyValue.roll_back_keys, "a/name", 1).skipped == 1
    assert replica.call(KeyValue.roll_back_keys, "a/name", 0).deleted == 1 - seed % 2


@pytest.mark.parametrize("is_finished", [True, False])
def test_steps_keep_their_target_and_respect_later_writes_and_erasures(is_finished):
    replica, keys = Replica(KeyValue), [f"{number:04}" for number in range(1200)]
    good = replica.call(KeyValue.put_many, [Put(key, b"old") for key in keys])
    replica.call(KeyValue.keep_history, HistoryLimits(versions=1200))
    replica.call(KeyValue.delete_prefix, "")
    steps = pages(replica, KeyValue.roll_back_page, "", good, good + 1)
    assert next(steps).written == 500
    replica.restart()
    if is_finished:
        replica.call(KeyValue.erase_history, "0600")
        replica.call(KeyValue.put, "0601", b"new")
        assert [(step.written, step.skipped, step.conflicts) for step in steps] == [(498, 1, 1), (200, 0, 0)]
    else:
        replica.fire_timers(3600 * 10**6)
    assert replica.call(KeyValue.store_usage).history.versions <= 1200


@cluster_test(machine=KeyValue)
async def test_subscribers_get_no_erased_value(world):
    async with client_of(world, "c") as client:
        await asyncio.sleep(1)
        await client.call(KeyValue.keep_history, HistoryLimits())
        await client.call(KeyValue.put_many, [Put("a", b"secret"), Put("b", b"1"), Put("a", b"2")])
        await client.call(KeyValue.erase_history, "a")
        await asyncio.sleep(1)  # a follower may serve the watch
        watch = Watch(client, start=Position(1))
        assert [(await anext(watch)).value for _ in "ab"] == [b"1", b"2"]
        await watch.close()


def test_a_rollback_skips_temporary_keys_and_can_be_undone():
    replica = Replica()
    replica.call(KeyValue.keep_history, HistoryLimits())
    puts = [Put(key, b"old") for key in ("changed", "d/1", "d/2", "given ttl")]
    good = replica.call(
        KeyValue.put_many, [*puts, Put("d/lock", b"", session=True), Put("ttl", b"", ttl="9s")]
    )
    replica.call(
        KeyValue.put_many, [Put("changed", b""), Put("new", b""), Put("new lock", b"", session=True)]
    )
    replica.call(KeyValue.put_with_ttl, "given ttl", b"", "9s")
    replica.call(KeyValue.put, "ttl", b"permanent")
    replica.call(KeyValue.delete_prefix, "d/")
    result = replica.call(KeyValue.roll_back_keys, "", good)
    assert (result.written, result.deleted, result.skipped) == (3, 1, 4)
    assert {key: stored.value for key, stored in contents(replica).items()} == {
        **{put.key: b"old" for put in puts},
        "given ttl": b"",
        "new lock": b"",
        "ttl": b"permanent",
    }
    replica.call(KeyValue.roll_back_keys, "", result.before)
    assert [*contents(replica)] == ["changed", "given ttl", "new", "new lock", "ttl"]


def test_a_rollback_of_one_key_leaves_longer_keys_alone():
    replica = Replica()
    replica.call(KeyValue.keep_history, HistoryLimits())
    good = replica.call(KeyValue.put_many, [Put("a", b"old"), Put("ab", b"old")])
    replica.call(
        KeyValue.put_many, [Put("a", b"new"), Put("ab", b"new"), Put("b", b""), Put("c", b"", ttl="9s")]
    )
    difference = replica.call(KeyValue.diff_key, "a", good)
    assert (difference.old.value, difference.new.value) == (b"old", b"new")
    results = [replica.call(KeyValue.roll_back_key, key, good) for key in "abcd"]
    counts = [(each.written, each.deleted, each.skipped) for each in results]
    assert counts == [(1, 0, 0), (0, 1, 0), (0, 0, 1), (0, 0, 0)]
    assert {key: stored.value for key, stored in contents(replica).items()} == {
        "a": b"old",
        "ab": b"new",
        "c": b"",
    }
    assert replica.call(KeyValue.diff_key, "a", good) is None


def test_the_versions_of_a_lost_history_are_not_kept():
    store = KeyValue()
    with pytest.raises(NoHistory):
        store.get_as_of("a", 0)
    store.keep_history(Context(), HistoryLimits())
    store.put(Context(), "a", b"backed up")
    store.begin_history(Context(log_time=1000))
    assert store.get_as_of("a", 1) == store.get_as_of("a", 1000) == kv.Versioned(b"backed up", 1)
    assert store.get_as_of("a", date_of(0)) == store.get_as_of("a", date_of(1000)) == store.get("a")
    for version in 2, 999, 1001, date_of(1), date_of(999):
        with pytest.raises(NotKept):
            store.changes_since("", version)


def test_the_records_of_a_snapshot_stay_the_same():
    store, context = KeyValue(), Context(log_time=9, left_out=2)
    store.keep_history(context, HistoryLimits(5, None, 7000))
    store.put_many(context, [Put("a", b"1"), Put("a", b"2")])
    *_, chunk = store.write(store.capture())
    assert msgspec.msgpack.decode(msgspec.msgpack.decode(chunk)) == [
        ["quota", [16 << 30, True], 202],
        ["history", {"versions": 5, "age": None, "bytes": 7000}, 0, 9, [], None],
        ["write", 1, 9, 2, "a", b"1", None, False, False],
        ["write", 2, 9, 2, "a", b"2", [b"", 0], False, False],
    ]


def test_the_fingerprint_covers_the_history_but_no_imported_client_code():
    names = {module.__name__ for module, _ in sources(KeyValue)}
    assert past.__name__ in names
    assert Watch.__module__ not in names
