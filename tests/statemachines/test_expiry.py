"""Leases, claims and keys end by timers, without a further command; not so before all members have timers."""

import asyncio
from datetime import timedelta

import pytest

from raftlog import CallFailed, Context, Kind, check_machine, encode_call
from raftlog.core.versions import Versions
from raftlog.machine.applying.applier import Applier
from raftlog.past.levels import RELEASE_0_2
from statemachines.kv import Changed, IfValue, KeyValue, Mismatch, Put
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.support.cluster import SimulatedCluster, client_of, cluster_test, leader_of, machine_of, node_of
from tests.support.logs import Log, sessionless
from tests.support.polling import until

DAY = 24 * 3_600_000


class All(KeyValue, Locks, Queue):
    pass


def pending_timers(world: SimulatedCluster) -> int:
    return node_of(leader_of(world)).measures().groups[0].timers


@cluster_test(machine=Locks)
async def test_each_waiting_client_gets_the_lock_when_the_lease_before_it_ends(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "client") as client:
        lease = await client.call(Locks.acquire, "job", "ann", "500ms")
        for holder in ("bob", "eve"):
            await client.call(Locks.acquire, "job", holder, "500ms", wait=True)
        await client.call(Locks.renew, "job", lease.token, "1s")
        holders = []
        await asyncio.sleep(0.25)
        for _ in range(4):
            await asyncio.sleep(0.5)
            lease = (await client.call(Locks.look, "job")).lease
            holders.append(lease and lease.holder)
    assert holders == ["ann", "bob", "eve", None]
    assert (machine_of(leader_of(world)).locks, pending_timers(world)) == ({}, 0)


@cluster_test(machine=Locks)
async def test_all_locks_of_an_ended_session_are_removed_without_further_commands(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "client") as client:
        await client.call_many(
            Locks.acquire,
            [(f"lock {n}", "ann", timedelta(milliseconds=DAY), False, True) for n in range(600)],
        )
        assert pending_timers(world) == 600
    await until(lambda: not machine_of(leader_of(world)).locks and not pending_timers(world), 2)


@cluster_test(machine=Queue)
async def test_claims_and_delays_end_on_time(world: SimulatedCluster) -> None:
    async with client_of(world, "client") as client:
        await client.call(Queue.enqueue_later, b"later", "1s")
        await client.call_many(Queue.enqueue, [(b"lost",), (b"done",)])
        assert (await client.call(Queue.claim, "500ms")).value == b"lost"
        await client.call(Queue.done, (await client.call(Queue.claim, timedelta(milliseconds=DAY))).claim)
        counts = []
        for seconds in (0.1, 0.5, 0.5):
            await asyncio.sleep(seconds)
            counts.append((await client.call(Queue.claimed), await client.call(Queue.delayed)))
        assert counts == [(1, 1), (0, 1), (0, 0)]
        assert pending_timers(world) == 0
        assert (await client.call(Queue.dequeue)).value == b"later"


@cluster_test(machine=KeyValue)
async def test_watchers_see_a_key_expire_unless_it_was_replaced(world: SimulatedCluster) -> None:
    async with client_of(world, "client") as client:
        keys = ("put", "swapped", "deleted", "kept", "prolonged", "expires")
        await client.call_many(KeyValue.put_with_ttl, [(key, b"", "500ms") for key in keys])
        await client.call(KeyValue.put, "put", b"")
        await client.call(KeyValue.compare_and_set, "swapped", b"", b"")
        await client.call(KeyValue.delete, "deleted")
        await client.call(KeyValue.put, "deleted", b"")
        await client.call(KeyValue.set_ttl, "kept", None)
        await client.call(KeyValue.set_ttl, "prolonged", "1s")
        with pytest.raises(CallFailed, match="is internal"):
            await client.call(KeyValue.remove_expired_key, "expires")
        assert pending_timers(world) == 3
        async with client.subscribe(Changed) as changes:
            seen = aiter(changes)
            assert [await anext(seen) for _ in range(13)][10:] == [
                Changed("swapped", None, 11),
                Changed("expires", None, 12),
                Changed("prolonged", None, 13),
            ]
        assert await client.call(KeyValue.count) == 3


@pytest.mark.parametrize("level, ttl", [(11, None), (12, 60_000)])
def test_a_conditional_write_keeps_the_ttl_except_in_old_entries(level: int, ttl: int | None) -> None:
    store, context = KeyValue(), Context(level=level)
    store.put_many(context, [Put(key, b"old", "1min") for key in "abc"])
    store.compare_and_set(context, "a", b"old", b"new")
    store.set_if_version(context, "b", 2, b"new")
    store.txn(context, [IfValue("c", "==", b"old")], [Put("c", b"new")])
    assert [(entry.value, entry.ttl) for entry in store.list_keys().entries] == [(b"new", ttl)] * 3


def test_a_key_is_put_with_a_ttl_only_at_the_expected_version() -> None:
    store, context = KeyValue(), Context(log_time=7_000, left_out=5_000)
    assert store.put_with_ttl(context, "leader", b"ann", "3ms", if_version=0) == 1
    with pytest.raises(Mismatch):
        store.put_with_ttl(context, "leader", b"bob", "9ms", if_version=0)
    assert (store.expires_at("leader"), store.expires_at("other")) == (10_000, None)
    assert not store.set_ttl(context, "other", "1ms")


@pytest.mark.medium
def test_the_ready_made_machines_keep_their_timers_apart_and_in_snapshots() -> None:
    commands = [
        encode_call(All.put_with_ttl, "1", b"", "3ms"),
        encode_call(All.put_with_ttl, "0", b"", "9ms"),
        encode_call(All.enqueue_later, b"", "1ms"),
        encode_call(All.acquire, "1", "ann", "3ms"),
        encode_call(All.claim, "3ms"),
    ]
    left: list[tuple[int, ...]] = []
    check_machine(
        All,
        commands,
        times=[0, 0, 0, 2_000, 2_000],
        hash_seeds=(),
        invariant=lambda found: left.append((found[0].count(), len(found[0].locks), found[0].claimed())),
    )
    assert (max(left), left[-1]) == ((2, 1, 1), (0, 0, 0))


def test_before_all_members_have_timers_none_is_set_and_what_needs_one_changes_nothing() -> None:
    log, applier = Log(), Applier(All, versions=Versions(RELEASE_0_2 - 1))
    usual = [
        encode_call(All.acquire, "job", "ann", "1ms"),
        encode_call(All.enqueue, b""),
        encode_call(All.claim, "9ms"),
    ]
    results = applier.apply(log.entry(*map(sessionless, [*usual, encode_call(All.put, "key", b"")])))
    assert ({result.kind for result in results}, len(applier.timers)) == ({Kind.OK}, 0)
    before = list(applier.machine.write(applier.machine.capture()))
    new = [
        encode_call(All.put_with_ttl, "other", b"", "1ms"),
        encode_call(All.set_ttl, "key", "1ms"),
        encode_call(All.enqueue_later, b"", "1ms"),
        encode_call(All.put_back_later, 1, "1ms"),
    ]
    assert {result.kind for result in applier.apply(log.entry(*map(sessionless, new)))} == {Kind.FAULT}
    assert list(applier.machine.write(applier.machine.capture())) == before
