"""A restored cluster holds the timers of its backup until it is told to run them, and runs all others."""

import asyncio
from datetime import timedelta
from pathlib import Path
from random import Random

import pytest

from raftlog import encode_call
from raftlog.core.ids import META_GROUP, ClusterId
from raftlog.core.membership_change import Demote
from raftlog.core.versions import HOLDS_RESTORED_TIMERS, LEVEL
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.state_machine import TIMERS
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.testing.network import NetworkConditions
from statemachines.kv import HistoryLimits, KeyValue, Put, Unsupported
from statemachines.lock import Locks
from statemachines.queue import Queue
from tests.raftlog.machine.timer_machines import Alarms
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import (
    SimulatedCluster,
    call,
    client_of,
    cluster_test,
    leader_of,
    machine_of,
    node_of,
    submit,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.logs import sessionless
from tests.support.polling import until

SECOND = 1_000_000
DAY = 86_400 * SECOND


async def restored_a_week_later(old: SimulatedCluster, file: Path) -> SimulatedCluster:
    await back_up_to(SimNodes(old), file)
    await old.stop()
    new = SimulatedCluster(
        2,
        machine=old.machine,
        weather=NetworkConditions(),
        cluster=ClusterId(old.cluster + 1),
        retention=old.retention,
    )
    new.clock.skew_wall(old.clock.wall() + 7 * DAY - new.clock.wall())
    await restore(file, check_backup(file), [host.disk for host in new.hosts], clock=new.clock)
    await new.start()
    await wait_for_leader(new)
    return new


async def resume(world: SimulatedCluster) -> None:
    await submit(node_of(leader_of(world)), [sessionless(encode_call(Timers.resume), machine=TIMERS)]).wait()


def are_held(world: SimulatedCluster) -> bool:
    node = node_of(leader_of(world))
    held = node.measures().problems["timers_held"]
    assert held == any("raftlog timers resume" in each for each in node.impairments)
    return held


@pytest.mark.medium
@cluster_test(machine=Alarms)
async def test_timers_of_a_backup_wait_for_resume_and_keep_their_time(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    await call(old, encode_call(Alarms.set_for, "date", 10 * SECOND, True))
    await call(old, encode_call(Alarms.set, "duration", 15 * SECOND))
    new = await restored_a_week_later(old, tmp_path / "first")
    began, first = new.loop.time(), leader_of(new)
    raft = node_of(first).replicas[META_GROUP].raft
    await asyncio.sleep(0.5)
    raft.propose_membership([Demote(first.id)], new.clock.monotonic())
    await asyncio.sleep(5)
    leader = leader_of(new)
    assert leader is not first
    assert are_held(new), "also under another membership and leader"
    assert machine_of(leader).rung == []
    await resume(new)
    await until(lambda: machine_of(leader).rung == ["date"], 0.5)
    assert not are_held(new)
    await until(lambda: machine_of(leader).rung == ["date", "duration"])
    assert new.loop.time() - began > 13
    await new.stop()


@pytest.mark.medium
@cluster_test(machine=Alarms)
async def test_timers_are_held_after_each_restore_of_a_backup_that_has_some(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    new = await restored_a_week_later(old, tmp_path / "first")
    await call(new, encode_call(Alarms.set, "later", 60 * SECOND))
    assert not are_held(new)
    await resume(new)
    again = await restored_a_week_later(new, tmp_path / "second")
    assert are_held(again)
    await again.stop()


@pytest.mark.medium
@pytest.mark.parametrize("first_level", [HOLDS_RESTORED_TIMERS - 1, LEVEL])
@pytest.mark.parametrize("seed", range(3))
@cluster_test(machine=Alarms, retention=Retention(entries=8), level=HOLDS_RESTORED_TIMERS - 1)
async def test_held_timers_follow_a_model_through_restores_and_restarts(
    world: SimulatedCluster, tmp_path: Path, seed: int, first_level: int
) -> None:
    async def restart(level: int) -> None:
        await (world.crash() if random.random() < 0.5 else world.stop())
        world.level = level
        await world.start_again()
        await wait_for_leader(world)
        await asyncio.sleep(1)

    random, rung = Random(seed), list[str]()
    pending = {"a": True, "b": True}  # whether each timer is held
    await restart(first_level)
    for name in pending:
        await call(world, encode_call(Alarms.set_for, name, DAY, True))
    is_due = dict.fromkeys(pending, True)
    world = await restored_a_week_later(world, tmp_path / "first")
    await asyncio.sleep(1)
    for step in range(30):
        name = random.choice("abcdef")
        match random.choice(
            ["soon", "soon", "later", "later", "later", "cancel", "restart", "restore", "resume"]
        ):
            case "soon" | "later" as delay:
                await call(world, encode_call(Alarms.set_for, name, 0 if delay == "soon" else DAY, True))
                pending[name], is_due[name] = False, delay == "soon"
            case "cancel":
                await call(world, encode_call(Alarms.cancel, name))
                pending.pop(name, None)
            case "restart":
                await restart(LEVEL)
            case "restore":
                world = await restored_a_week_later(world, tmp_path / str(step))
                pending, is_due = dict.fromkeys(pending, True), dict.fromkeys(pending, True)
            case "resume":
                await resume(world)
                pending = dict.fromkeys(pending, False)
        await asyncio.sleep(1)
        rung += [name for name, is_held in pending.items() if is_due[name] and not is_held]
        pending = {name: is_held for name, is_held in pending.items() if is_held or not is_due[name]}
        await wait_for_equal_states(world)
        for host in world.hosts:
            timers = node_of(host).replica(META_GROUP).applier.timers
            assert {timer.name: timer.is_held for timer in timers.pending()[1]} == pending, step
            assert sorted(machine_of(host).rung) == sorted(rung), step
        assert are_held(world) == any(pending.values())
    await world.stop()


@pytest.mark.medium
@cluster_test(machine=KeyValue)
async def test_new_keys_leases_and_versions_expire(old: SimulatedCluster, tmp_path: Path) -> None:
    ttl = timedelta(seconds=20)
    async with client_of(old, "c") as client:
        await client.call(KeyValue.keep_history, HistoryLimits(age=ttl))
        shared, idle = [await client.call(KeyValue.grant_lease, ttl) for _ in range(2)]
        await client.call(KeyValue.txn, [], [Put("old leased", b"", lease=idle)])
        for key in ("old", "rewritten"):
            await client.call(KeyValue.put_with_ttl, key, b"", ttl)
    new = await restored_a_week_later(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        own = await client.call(KeyValue.grant_lease, ttl)
        await client.call(KeyValue.renew_lease, shared)
        await client.call(KeyValue.txn, [], [Put("own", b"", lease=own), Put("shared", b"", lease=shared)])
        for key in ("new", "rewritten"):
            await client.call(KeyValue.put_with_ttl, key, b"", ttl)
        await asyncio.sleep(60)
        assert [item.key for item in (await client.call(KeyValue.scan)).items] == ["old", "old leased"]
        assert (await client.call(KeyValue.store_usage)).history.versions == 0
        await resume(new)
        await asyncio.sleep(1)
        assert not (await client.call(KeyValue.scan)).items
    await new.stop()


@pytest.mark.medium
@cluster_test(machine=KeyValue)
async def test_a_waiting_lease_rejects_keys_until_it_runs(old: SimulatedCluster, tmp_path: Path) -> None:
    async def keys() -> list[str]:
        await asyncio.sleep(60)
        return [item.key for item in (await client.call(KeyValue.scan)).items]

    async with client_of(old, "c") as client:
        lease = await client.call(KeyValue.grant_lease, "20s")
        await client.call(KeyValue.put_many, [Put("old", b"", lease=lease)])
    new = await restored_a_week_later(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        for key in ("new", "old"):
            puts = [Put("plain", b""), Put(key, b"", lease=lease)]
            for method, arguments in (KeyValue.put_many, [puts]), (KeyValue.txn, [[], puts]):
                with pytest.raises(Unsupported, match=r"new lease, renew this lease, or .* timers resume"):
                    await client.call(method, *arguments)
        await client.call(KeyValue.increment, "count")
        await client.call(KeyValue.compare_and_set, "old", b"", b"changed")
        assert await keys() == ["count", "old"]
        await client.call(KeyValue.renew_lease, lease)
    again = await restored_a_week_later(new, tmp_path / "second")
    async with client_of(again, "c") as client:
        with pytest.raises(Unsupported):
            await client.call(KeyValue.put_many, [Put("new", b"", lease=lease)])
        await resume(again)
        await client.call(KeyValue.put_many, [Put("new", b"", lease=lease)])
        assert await keys() == ["count"]
    await again.stop()


@pytest.mark.medium
@cluster_test(machine=Locks)
async def test_new_locks_expire_and_new_waiters_get_an_old_lock(
    old: SimulatedCluster, tmp_path: Path
) -> None:
    ttl = timedelta(seconds=20)
    async with client_of(old, "c") as client:
        for name in ("old", "wanted"):
            await client.call(Locks.acquire, name, "ann", ttl)
    new = await restored_a_week_later(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        await client.call(Locks.acquire, "new", "bob", ttl)
        await client.call(Locks.acquire, "wanted", "bob", timedelta(hours=1), wait=True)
        await asyncio.sleep(30)
        holders = {name: lease.holder for name, lease, _ in await client.call(Locks.held_locks)}
        assert holders == {"old": "ann", "wanted": "bob"}
    await new.stop()


@pytest.mark.medium
@cluster_test(machine=Queue)
async def test_new_delays_and_claims_end(old: SimulatedCluster, tmp_path: Path) -> None:
    async with client_of(old, "c") as client:
        await client.call(Queue.enqueue_later, b"old", timedelta(hours=1))
    new = await restored_a_week_later(old, tmp_path / "backup")
    async with client_of(new, "c") as client:
        await client.call(Queue.enqueue, b"claimed")
        await client.call(Queue.claim, timedelta(seconds=5))
        await client.call(Queue.enqueue_later, b"delayed", timedelta(seconds=10))
        await asyncio.sleep(11)
        assert [item.value for item in await client.call(Queue.first_items)] == [b"claimed", b"delayed"]
    await new.stop()
