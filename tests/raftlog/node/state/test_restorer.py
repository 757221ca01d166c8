"""Nodes that restore their state from a snapshot: damaged snapshots, failing disks, and newer snapshots that arrive
meanwhile."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec
import pytest

from raftlog.core.entry import Entry
from raftlog.core.ids import META_GROUP, EntryId
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.ready import Missing
from raftlog.core.settings import Settings
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.node.replica import Replica
from raftlog.node.state.log_feeder import LogReader
from raftlog.storage import CompactedLog
from raftlog.storage.snapshots import Manifest, SnapshotId
from tests.support.cluster import (
    SMALL,
    Host,
    SimulatedCluster,
    add,
    follower_of,
    node_of,
    run_cluster,
    wait_for_equal_states,
)
from tests.support.scenarios import simulated
from tests.support.tally import Tally


def run_scenario(
    scenario: Callable[[SimulatedCluster], Awaitable[None]], *, count: int = 130, **options: Any
) -> None:
    """Run a scenario on nodes that have two snapshots each and logs that begin after the first entries."""

    async def restoring(world: SimulatedCluster) -> None:
        await add(world, count)
        await wait_for_equal_states(world)
        await scenario(world)

    run_cluster(restoring, retention=SMALL, **options)


restoring_test = simulated(run_scenario, provided=1)


def replica_of(host: Host) -> Replica:
    return node_of(host).replicas[META_GROUP]


def snapshots_of(host: Host) -> list[Manifest]:
    """Oldest first."""
    return list(node_of(host).wal.snapshots.all(META_GROUP))


def corrupt_snapshot(host: Host, manifest: Manifest) -> None:
    """A bit of the state changes on disk."""
    host.disk.platter.flip(manifest.part_names[0], manifest.parts[0].length * 4)


def read_counter(host: Host) -> int:
    """What the machine says was added."""
    answer = node_of(host).query(META_GROUP, 1, encode_call(Tally.read, "x"))
    assert answer.kind is Kind.OK, f"{host.name}: {answer}"
    return msgspec.msgpack.decode(answer.body, type=int)


def files_set_aside(host: Host) -> list[str]:
    return [name for name in host.disk.platter.names if name.endswith(".bad")]


@pytest.mark.medium
@restoring_test(seed=31)
async def test_damaged_snapshot_is_replaced_by_the_one_before(world: SimulatedCluster) -> None:
    host = follower_of(world)
    *_, before, newest = snapshots_of(host)
    await host.crash()
    corrupt_snapshot(host, newest)
    await host.start()
    assert replica_of(host).raft.state.snapshot.index == before.meta.last.index
    await wait_for_equal_states(world)
    assert read_counter(host) == 130
    assert files_set_aside(host)
    assert any(damage.file == newest.part_names[0] for damage in host.node.wal.damage), "nobody is told"
    assert not host.node.impairments, "it is mended"


@pytest.mark.slow
@pytest.mark.parametrize("seed", [32, 33])
@restoring_test(count=400)
async def test_node_without_a_sound_snapshot_fetches_one(world: SimulatedCluster, seed: int) -> None:
    host = follower_of(world)
    every = snapshots_of(host)
    assert replica_of(host).raft.state.log.first > 1, "the log alone gives the state: no test"
    await host.crash()
    for manifest in every:
        corrupt_snapshot(host, manifest)
    await host.start()
    assert host.node.status().impaired
    await wait_for_equal_states(world)
    assert read_counter(host) == 400


@pytest.mark.medium
@restoring_test(seed=34)
async def test_newer_snapshot_survives_the_restore_of_an_older_one(world: SimulatedCluster) -> None:
    """Both waited for the end of a snapshot in the making. The log may begin after the later one by then."""
    host = follower_of(world)
    replica, (before, newest) = replica_of(host), snapshots_of(host)
    replica.snapshot_schedule._idle.clear()
    replica.state._restorer.install(before)
    replica.state._restorer.install(newest)
    await asyncio.sleep(0.1)
    replica.snapshot_schedule._idle.set()
    await asyncio.sleep(0.5)
    assert newest in snapshots_of(host)
    assert read_counter(host) == 130


@pytest.mark.medium
@restoring_test(seed=35)
async def test_snapshot_of_a_replaced_state_is_not_used(world: SimulatedCluster) -> None:
    await add(world, 1)  # so that the newest snapshot is outdated
    await wait_for_equal_states(world)
    host = follower_of(world)
    replica, before = replica_of(host), snapshots_of(host)
    host.disk.hold("sync")
    host.node.snapshot_soon(META_GROUP, host.node.applied(META_GROUP))
    await asyncio.sleep(0.05)
    assert replica.snapshot_schedule.progress.writing
    replica.snapshot_schedule.abort()
    host.disk.release("sync")
    await asyncio.sleep(0.5)
    assert not replica.snapshot_schedule.progress.writing
    assert snapshots_of(host) == before
    assert files_set_aside(host) == [], "a node that has only fallen behind has no damaged files"


@pytest.mark.medium
@restoring_test(seed=34)
async def test_s11_failed_restore_shows_no_state(world: SimulatedCluster) -> None:
    """While the node runs: the newest is damaged, the one before it serves; nobody is given a state in between."""
    host = follower_of(world)
    corrupt_snapshot(host, snapshots_of(host)[-1])
    replica = replica_of(host)
    before = replica.applier.applied
    replica.state.rebuild()
    for _ in range(3):
        await asyncio.sleep(0)
        assert not replica.state.may.query
        assert node_of(host).query(0, 1, encode_call(Tally.read, "x")).kind is Kind.FAILED
        assert replica.applier.applied in (before, snapshots_of(host)[0].meta.last)
    await add(world, 2)
    await wait_for_equal_states(world)
    assert read_counter(host) == 132
    assert files_set_aside(host)


@pytest.mark.slow
@restoring_test(seed=35, count=400)
async def test_lost_state_is_fetched_from_the_leader(world: SimulatedCluster) -> None:
    """As after a fetched snapshot that is damaged when it is to be installed: another is fetched."""
    host = follower_of(world)
    for manifest in snapshots_of(host):
        corrupt_snapshot(host, manifest)
    replica_of(host).state.rebuild()
    told = False
    for _ in range(200):
        await asyncio.sleep(0.001)
        told |= any("the state cannot be restored" in line for line in host.node.impairments)
    assert told, "nobody is told"
    await add(world, 1)
    await wait_for_equal_states(world)
    assert read_counter(host) == 401
    assert not replica_of(host).raft.state.fence.wants_state


@pytest.mark.medium
@restoring_test(seed=36)
async def test_only_snapshots_known_to_the_core_are_restored(world: SimulatedCluster) -> None:
    """One that was fetched and not installed may lie beyond what is decided here."""
    host = follower_of(world)
    newest = snapshots_of(host)[-1]
    beyond = SnapshotMeta(EntryId(newest.meta.last.term, 10_000), newest.meta.membership)
    host.node.wal.snapshots.add(msgspec.structs.replace(newest, id=SnapshotId(77), meta=beyond, digest=1))
    replica_of(host).state.rebuild()
    await add(world, 1)
    await wait_for_equal_states(world)
    assert read_counter(host) == 131


@pytest.mark.medium
@restoring_test(seed=37)
async def test_failed_read_of_a_snapshot_is_retried(world: SimulatedCluster) -> None:
    host = follower_of(world)
    for _ in range(3):
        host.disk.fail_once("read")
    replica_of(host).state.rebuild()
    await asyncio.sleep(0.1)
    assert any("cannot be read" in line for line in host.node.impairments), "nobody is told"
    await asyncio.sleep(2)
    assert read_counter(host) == 130
    assert not host.node.impairments
    assert not files_set_aside(host)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40, 44))
@restoring_test(settings=Settings(max_recent=1))
async def test_a8_entries_under_way_are_not_applied_to_a_new_state(
    world: SimulatedCluster, seed: int
) -> None:
    """Restored again and again in the middle of replaying, the state is in the end what the log makes of it."""
    host = follower_of(world)
    for _ in range(25):
        replica_of(host).state.rebuild()
        for _ in range(world.random.randrange(12)):
            await asyncio.sleep(0)
        await asyncio.sleep(world.random.choice((0, 0.0001, 0.001)))
    await add(world, 3)
    await wait_for_equal_states(world)
    await asyncio.sleep(0.5)
    appliers = [replica_of(each).applier for each in world.hosts]
    assert len({(applier.applied, applier.digest) for applier in appliers}) == 1
    assert read_counter(host) == 133


@pytest.mark.medium
@restoring_test(seed=45)
async def test_compacted_entry_is_not_damage(world: SimulatedCluster) -> None:
    host = follower_of(world)
    assert host.node is not None
    reading = LogReader(host.node, META_GROUP, lambda text, fields: None, lambda index: None)

    async def compacted() -> tuple[Entry, ...]:
        raise CompactedLog(7)

    assert await reading.read(5, compacted) is Missing.COMPACTED


@pytest.mark.medium
@restoring_test(seed=46, settings=Settings(max_recent=1))
async def test_no_snapshot_or_compaction_beyond_an_unreadable_entry(world: SimulatedCluster) -> None:
    """Damage in the log keeps its node from applying: no snapshot and no later beginning of the log covers it up."""
    host = follower_of(world)
    replica = replica_of(host)
    newest = snapshots_of(host)[-1].meta.last.index
    for name in [name for name in host.disk.platter.names if name.endswith(".seg")]:
        used = len(bytes(host.disk.platter.names[name].cache).rstrip(b"\0"))
        for byte in range(512, used, 100):
            host.disk.platter.flip(name, byte * 8)
    replica.state.rebuild()  # and then the log from there on
    await add(world, 150)
    assert any("has a hole" in line for line in host.node.impairments)
    assert replica.apply_queue.problem is not None
    assert (snapshots_of(host)[-1].meta.last.index, replica.raft.state.snapshot.index) == (newest, newest)
    assert replica.raft.state.log.first <= newest
    assert host.node.status().role == "follower"
