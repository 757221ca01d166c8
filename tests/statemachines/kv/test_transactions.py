"""Transactions, folders, leases and bulk deletion against a plain dict, their limits, and released subclasses."""

import operator
from collections.abc import Iterable, Iterator
from random import Random
from typing import Any

import msgspec
import pytest

from raftlog import Context, Machine, MachineError, check_machine, command, encode_call
from statemachines import kv
from statemachines.counter import Counter
from statemachines.kv import DeletePrefix, Get, IfValue, IfVersion, Increment, KeyValue, Put, Scan
from statemachines.lists import Lists
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.statemachines.kv.support import (
    Model,
    Replica,
    SmallSlices,
    random_key,
    random_operation,
    random_put,
    run_on_model,
)

COMPARE = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


def without_versions(result: kv.OperationResult) -> object:
    if isinstance(result, kv.Scanned):
        return [(item.key, item.value) for item in result.items]
    return getattr(result, "count", getattr(result, "value", None))


def transact(replica: Replica, model: Model, random: Random, leases: list[int]) -> Model:
    key, op = random_key(random, 1), random.choice(list(COMPARE))
    then, otherwise = ([random_operation(random, leases) for _ in range(random.randrange(7))] for _ in "ab")
    holds = COMPARE[op](model[key][0], b"1") if key in model else op == "!="
    arguments = [IfValue(key, op, b"1")], then, otherwise  # type: ignore[arg-type]
    changed, before = dict(model), replica.state()
    try:
        expected = [run_on_model(changed, operation, key) for operation in (then if holds else otherwise)]
    except ValueError:
        with pytest.raises(kv.NotANumber):
            replica.call(KeyValue.txn, *arguments)
        assert replica.state() == before
        return model
    result = replica.call(KeyValue.txn, *arguments)
    assert (result.succeeded, [*map(without_versions, result.results)]) == (holds, expected)
    return changed


def check_listing(replica: Replica, model: Model, random: Random) -> None:
    prefix, separator, reverse = random_key(random, 1), random.choice(("", "/", "a/")), random.random() < 0.5
    rests = [key[len(prefix) :] for key in model if key.startswith(prefix)]
    expected = {prefix + ("".join(rest.partition(separator)[:2]) if separator else rest) for rest in rests}
    names: list[str] = []
    after = None
    while True:
        page = replica.call(
            KeyValue.list_keys, prefix, separator=separator, after=after, limit=2, reverse=reverse
        )
        names += sorted([*page.folders, *(entry.key for entry in page.entries)], reverse=reverse)
        if (after := page.after) is None:
            break
    assert names == sorted(expected, reverse=reverse)
    assert replica.call(KeyValue.count, prefix) == len(rests)


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(6))
def test_the_store_equals_a_dict_with_restarts_between_any_two_commands(seed: int) -> None:
    random, replica, model, leases = Random(seed), Replica(), Model(), list[int]()
    for _ in range(200):
        ended: object = "nothing"
        match random.randrange(14):
            case 0 if len(leases) < 3:
                leases.append(replica.call(KeyValue.grant_lease, "1000000s"))
            case 1 if leases:
                ended = leases.pop(random.randrange(len(leases)))
                keys = tuple(sorted(key for key in model if model[key][1] == ended))
                assert replica.call(KeyValue.lease_info, ended).keys == keys
                assert replica.call(KeyValue.revoke_lease, ended) == len(keys)
            case 2:
                replica.end_session()
                ended = "session"
            case 3:
                replica.fire_timers(1_000_000)
                ended = "ttl"
            case 4 | 5:
                replica.fire_timers()
            case 6 | 7:
                puts = [random_put(random, leases) for _ in range(8)]
                replica.call(KeyValue.put_many, puts)
                for put in puts:
                    run_on_model(model, put)
            case 8:
                replica.call(KeyValue.put, key := random_key(random), b"5")
                model[key] = b"5", None
            case 9:
                replica.call(KeyValue.put_with_ttl, key := random_key(random), b"6", "1s")
                model[key] = b"6", "ttl"
            case 10 if model:
                key = random.choice(sorted(model))
                stored = replica.call(KeyValue.get, key)
                if random.random() < 0.5:
                    replica.call(KeyValue.compare_and_set, key, stored.value, b"7")
                else:
                    replica.call(KeyValue.set_if_version, key, stored.version, b"7")
                model[key] = b"7", model[key][1]
            case _:
                model = transact(replica, model, random, leases)
        model = {key: held for key, held in model.items() if held[1] != ended}
        if seed % 2 or random.random() < 0.1:
            replica.restart()
        assert model == {
            entry.key: (entry.value, entry.lease or ("session" if entry.session else entry.ttl and "ttl"))
            for entry in replica.call(KeyValue.list_keys).entries
        }
        check_listing(replica, model, random)
    while replica.fire_timers():
        pass
    assert replica.subscriber == {key: value for key, (value, _) in model.items()}
    assert [key for key in model if replica.call(KeyValue.get, key) is None] == []


def test_a_lease_ends_unless_renewed_and_reports_its_remaining_time() -> None:
    replica = Replica()
    lease = replica.call(KeyValue.grant_lease, "1s")
    replica.call(KeyValue.put_many, [Put(key, b"", lease=lease) for key in "abcde"])
    replica.fire_timers(600_000)
    replica.restart()
    assert replica.call(KeyValue.get_entry, "a").ttl == replica.call(KeyValue.lease_info, lease).ttl == 400
    assert replica.call(KeyValue.renew_lease, lease) == 1000
    replica.fire_timers(600_000)
    assert replica.call(KeyValue.count) == 5
    replica.fire_timers(600_000)
    assert (replica.call(KeyValue.count), replica.call(KeyValue.lease_info, lease)) == (0, None)
    with pytest.raises(kv.NoSuchLease):
        replica.call(KeyValue.renew_lease, lease)


def test_a_key_that_is_written_before_it_is_reclaimed_is_first_reported_as_deleted() -> None:
    replica = Replica()
    replica.call(KeyValue.put_many, [Put(key, b"old") for key in "abc"])
    replica.call(KeyValue.delete_prefix, "")
    replica.call(KeyValue.put, "c", b"new")
    while replica.fire_timers():
        pass
    assert [change.value for change in replica.changes if change.key == "c"] == [b"old", None, b"new"]


@pytest.mark.parametrize(
    "operations, error",
    [
        ([Put("k" * 1025, b"")], kv.KeyTooLong),
        ([Put("k", b"", lease=99)], kv.NoSuchLease),
        ([Put("k", b"", session=True)], kv.NoSession),
        ([Put("k", b"", ttl="1ms", session=True)], kv.ConflictingExpiry),
        ([Put("k", b"1_0"), Increment("k")], kv.NotANumber),
        ([Increment("k", 2**63 - 1), Increment("k")], kv.Overflow),
        ([Put("k", bytes(900_000)), *[Get("k")] * 10], kv.TooLarge),
        ([Put("k", bytes(900_000)), *[Scan()] * 10], kv.TooLarge),
        ([Put("k", bytes(900_000))] * 5, kv.TooLarge),
    ],
)
def test_an_error_changes_nothing(operations: list[kv.Operation], error: type[MachineError]) -> None:
    store, context = KeyValue(), Context()
    with pytest.raises(error):
        store.txn(context, then=[Put("first", b""), *operations])
    assert (store.store_version(), context.emitted) == (0, [])


@pytest.mark.medium
def test_deletions_of_long_keys_stay_within_the_limits_for_events() -> None:
    replica = Replica(KeyValue)
    for folder in range(20):
        replica.call(KeyValue.put_many, [Put(f"{folder:02}/{n:01000}", b"") for n in range(900)])
    deletions = [DeletePrefix(f"{folder:02}/") for folder in range(20)]
    result = replica.call(KeyValue.txn, then=[*deletions, Put("last", bytes(900_000))])
    assert result.results[:20] == (kv.Deleted(900),) * 20
    while replica.fire_timers():
        pass
    assert list(replica.subscriber) == ["last"]


def test_new_commands_wait_for_the_feature_level() -> None:
    with pytest.raises(kv.Unsupported, match="upgrade"):
        KeyValue().increment(Context(level=6), "k")


def test_a_snapshot_without_new_features_has_the_released_layout() -> None:
    store = KeyValue()
    store.put_with_ttl(Context(level=7), "k", b"v", 1)
    assert [*map(msgspec.msgpack.decode, store.write(store.capture()))] == [
        1,
        [["k", b"v", 1]],
        {"k": [1000, 1000]},
    ]


@pytest.mark.medium
def test_replicas_agree() -> None:
    puts = encode_call(KeyValue.put_many, [Put(key, b"1", ttl="5ms") for key in "abcde"])
    txn = encode_call(KeyValue.txn, [IfVersion("a", ">", 0)], [DeletePrefix(""), Increment("b"), Scan()])
    check_machine(SmallSlices, [puts, txn, encode_call(KeyValue.grant_lease, "5ms"), puts])


class Visits(Machine):
    visits: int = 0
    ended: int = 0

    @command
    def increment(self) -> int:
        self.visits += 1
        return self.visits

    def session_ended(self, session: int, context: Context) -> bool | None:
        self.ended += 1
        return super().session_ended(session, context)


@pytest.mark.parametrize("bases", [(KeyValue, Visits, Lists), (Visits, KeyValue, Locks, Queue, Counter)])
def test_another_base_keeps_its_names_and_its_hook(bases: tuple[type, ...]) -> None:
    replica = Replica(type("Child", (type("Both", bases, {}),), {}))
    assert replica.call(Visits.increment) == 1
    replica.call(KeyValue.put_many, [Put("k", b"", session=True)])
    replica.end_session()
    assert (replica.call(KeyValue.count), vars(replica.applier.machine)["ended"]) == (0, 1)


class Released(SmallSlices):
    """A subclass that uses the private members, has an alias with a new name, and wraps the snapshot."""

    version = 2

    @command(aliases=["increment"])
    def size(self) -> int:
        return len(self._items) + len(self._keys) + ("a" in self._items)

    def capture(self) -> object:
        return super().capture()

    def write(self, view: Any) -> Iterator[bytes]:
        yield from super().write(view)
        yield b"trailer"

    def restore(self, chunks: Iterable[bytes], version: int) -> None:
        super().restore(list(chunks)[:-1], version)


def test_a_subclass_never_sees_deleted_keys() -> None:
    replica = Replica(Released)
    replica.call(KeyValue.put_many, [Put(key, b"") for key in "abcde"])
    replica.call(KeyValue.delete_prefix, "")
    replica.restart()
    assert replica.call(Released.size) == 0


def test_an_overridden_put_is_not_bypassed_without_consent() -> None:
    class Validating(KeyValue):
        @command
        def put(self, context: Context, key: str, value: bytes) -> int:
            return super().put(context, key, value.strip())

    class Consenting(Validating):
        allow_bypass = True

    with pytest.raises(kv.Unsupported, match="own put"):
        Validating().put_many(Context(), [Put("k", b" ")])
    assert Validating().delete_prefix(Context(), "") == 0
    assert Consenting().increment(Context(), "k") == 1
