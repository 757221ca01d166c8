"""Snapshots that share files with earlier ones: a node fetches only the files that it lacks."""

import asyncio
from functools import partial

import pytest

from raftlog.core.ids import META_GROUP
from raftlog.extend import LocalFailure
from raftlog.machine.calls import encode_call
from raftlog.node.snapshots.retention import Retention
from raftlog.storage.snapshots import Snapshots
from raftlog.storage.snapshots.manifest import is_shared
from tests.raftlog.node.snapshots.support import Journal
from tests.support.cluster import (
    SMALL,
    SimulatedCluster,
    add,
    follower_of,
    machine_of,
    run_cluster,
    wait_for_equal_states,
)
from tests.support.scenarios import simulated
from tests.support.tally import Tally

journal_test = simulated(partial(run_cluster, machine=Journal, retention=SMALL), provided=1)


def notes(host):
    return machine_of(host)._notes


def newest(host):
    return host.node.newest_snapshot(META_GROUP)


@pytest.mark.medium
@journal_test(seed=3)
async def test_node_fetches_only_missing_shared_files(world: SimulatedCluster, monkeypatch):
    sent = []
    piece = Snapshots.piece

    async def watched(self, manifest, number, offset, length):
        sent.append(manifest.part_name(number))
        return await piece(self, manifest, number, offset, length)

    monkeypatch.setattr(Snapshots, "piece", watched)
    away = follower_of(world)
    await add(world, 200)
    await wait_for_equal_states(world)
    had = {name for name in newest(away).part_names if is_shared(name)}
    await away.crash()
    await add(world, 400)
    await away.start()
    await wait_for_equal_states(world)
    assert any("needs entry" in line for line in world.log), "it got the whole log: no test"
    fetched = {name for name in sent if is_shared(name)}
    assert len(had) > 2
    assert fetched
    assert fetched.isdisjoint(had)
    assert len(sent) == len(set(sent)) == len(fetched) + 1
    assert {notes(host) for host in world.hosts} == {notes(away)}
    await world.crash()
    await world.start_again()
    await wait_for_equal_states(world)
    assert len(notes(away)) == 600 * 8


@pytest.mark.medium
@journal_test(seed=4, level=2)
async def test_files_are_shared_from_the_feature_level_on(world: SimulatedCluster):
    await add(world, 120)
    await wait_for_equal_states(world)
    assert not any(newest(host).shared for host in world.hosts)
    world.level = 3
    for host in world.hosts:
        await host.stop()
        await host.start()
        await asyncio.sleep(2)
    await add(world, 200)
    await wait_for_equal_states(world)
    assert all(newest(host).shared for host in world.hosts)
    assert {len(notes(host)) for host in world.hosts} == {320 * 8}


@journal_test(seed=5, nodes=1, retention=Retention(entries=10_000, bytes=10_000))
async def test_dropped_files_make_a_snapshot_due(world: SimulatedCluster, monkeypatch):
    (host,) = world.hosts
    snapshots = host.node.wal.snapshots
    await add(world, 5)
    await asyncio.sleep(70)
    assert snapshots.all(META_GROUP) == ()
    monkeypatch.setattr(Journal, "dropped_bytes", 10_000)
    await asyncio.sleep(60)
    assert len(snapshots.all(META_GROUP)) == 2
    before = snapshots.all(META_GROUP)
    await asyncio.sleep(60)
    assert snapshots.all(META_GROUP) == before
    assert host.node.query(META_GROUP, 1, encode_call(Tally.read, "x")).body


@journal_test(seed=6, nodes=1)
async def test_failed_capture_costs_one_snapshot(world: SimulatedCluster, monkeypatch):
    (host,) = world.hosts

    def full(*_):
        raise LocalFailure("No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(Journal, "restore_shared", full)
        await add(world, 120)
        await asyncio.sleep(5)
        assert newest(host) is None
        assert "No space left" in host.node.replicas[META_GROUP].snapshot_schedule.progress.trouble
    await asyncio.sleep(15)
    assert newest(host).shared
