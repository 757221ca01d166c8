"""Nodes whose disks are full, slow or hanging, or fail a sync."""

import asyncio
from contextlib import suppress
from unittest.mock import patch

import msgspec
import pytest

from raftlog.admin import Refused
from raftlog.core.raft import Raft
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.node.snapshots.retention import Retention
from raftlog.storage import DiskError, DiskFull
from tests.raftlog.server.failing_disks import slow_down_syncs
from tests.support.cluster import (
    SEGMENT,
    Host,
    SimulatedCluster,
    additions,
    cluster_test,
    current_leader,
    follower_of,
    leader_of,
    node_of,
    read,
    run_cluster,
    submit,
    wait_for_equal_states,
)
from tests.support.polling import until


async def write(host: Host, size: int = 1) -> Result:
    """One command without a session, straight at the node."""
    [result] = await submit(node_of(host), additions(1, "x" * size)).wait()
    return result


async def refusal_of_read(host: Host) -> str:
    """Why a node refuses a linearizable read; empty if it answers."""
    result = await read(node_of(host))
    return "" if result.kind is Kind.OK else refusal_reason(result)


def refusal_reason(result: Result) -> str:
    assert result.kind is Kind.FAILED, result
    return msgspec.msgpack.decode(result.body, type=Refusal).reason


def count_log_lines(world: SimulatedCluster, host: Host, text: str) -> int:
    return sum(f" {host.name} {text}" in line for line in world.log)


async def fill_disk(host: Host) -> Result:
    """Write until the node refuses; the refusal."""
    for _ in range(200):
        result = await write(host, 4_000)
        if result.kind is not Kind.OK:
            return result
    raise AssertionError("the disk never filled up")


@cluster_test(seed=1)
async def test_leader_with_a_full_disk_transfers_leadership(world: SimulatedCluster) -> None:
    full = leader_of(world)
    full.disk.capacity = 0
    refused = await fill_disk(full)
    assert f"the disk of {full.name} is full: free some space there" in refusal_reason(refused)
    assert not await refusal_of_read(full), "reads continue"
    assert any("its disk is full" in each for each in node_of(full).impairments)
    await until(lambda: current_leader(world) not in (None, full))
    other = leader_of(world)
    assert (await write(other)).kind is Kind.OK
    assert "lacks what was committed since" in await refusal_of_read(full), "it would have waited for ever"
    await until(lambda: any(full.name in each for each in node_of(other).impairments))
    assert count_log_lines(world, full, "its disk is full") == 1
    full.disk.capacity = None
    await wait_for_equal_states(world)
    await until(lambda: not node_of(full).impairments + node_of(other).impairments)
    assert count_log_lines(world, full, "its disk has space again") == 1
    assert not await refusal_of_read(full)
    assert leader_of(world) is other, "nobody needed another change"


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(4))
def test_a_follower_keeps_the_rest_of_its_segment_though_appends_need_no_turn(seed: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        leader = leader_of(world)
        full, other = [host for host in world.hosts if host is not leader]
        await other.crash()
        full.disk.capacity = 0
        with suppress(TimeoutError):
            async with asyncio.timeout(1.5):
                while True:
                    await write(leader, 24_000)
                    await asyncio.sleep(0.0001)
        assert count_log_lines(world, full, "its disk is full") == 1
        assert not count_log_lines(world, full, "cannot write")

    run_cluster(scenario, seed=seed)


@cluster_test(seed=2)
async def test_follower_with_a_full_disk_catches_up_later(world: SimulatedCluster) -> None:
    leader = leader_of(world)
    full = follower_of(world)
    full.disk.capacity = 0
    for _ in range(60):
        assert (await write(leader, 4_000)).kind is Kind.OK
    stands = full.node.status().durable
    assert stands < node_of(leader).status().committed
    assert any(f"the disk of {full.name} is full" in each for each in node_of(leader).impairments)
    assert leader_of(world) is leader
    await asyncio.sleep(5)
    assert node_of(full).status().durable == stands
    full.disk.capacity = None
    await wait_for_equal_states(world)
    assert not node_of(leader).impairments


@pytest.mark.medium
@cluster_test(seed=3)
async def test_full_disks_refuse_writes_and_answer_reads(world: SimulatedCluster) -> None:
    leader = leader_of(world)
    term = node_of(leader).status().term
    for host in world.hosts:
        host.disk.capacity = 0
    refused = refusal_reason(await fill_disk(leader))
    assert "full" in refused
    await until(lambda: all(node_of(host).status().full for host in world.hosts))
    await asyncio.sleep(20)
    assert "disks of h1, h2, h3 are full" in refusal_reason(await write(leader_of(world)))
    for host in world.hosts:
        assert not await refusal_of_read(host), "reads go on where nothing is missing"
    assert node_of(leader_of(world)).status().term <= term + 1, "leadership wanders"
    for host in world.hosts:
        host.disk.capacity = None
    await until(lambda: not any(node_of(host).status().full for host in world.hosts))
    await asyncio.sleep(0.3)
    assert (await write(leader_of(world))).kind is Kind.OK
    await wait_for_equal_states(world)


@cluster_test(seed=4)
async def test_vote_is_written_ahead_of_entries_on_a_full_disk(world: SimulatedCluster) -> None:
    leader = leader_of(world)
    full, other = [host for host in world.hosts if host is not leader]
    full.disk.hold("allocate")  # it is not known yet that there is no space when the entries come
    full.disk.capacity = 0
    term = node_of(leader).status().term
    for _ in range(12):
        assert (await write(leader, 12_000)).kind is Kind.OK
    await asyncio.sleep(0.5)
    status = node_of(full).status()
    assert status.durable < status.last, "no batch waits: no test"
    full.disk.release("allocate")
    await until(lambda: count_log_lines(world, full, "cannot write") > 0)
    await leader.crash()
    await until(lambda: node_of(other).status().role == "leader")
    assert node_of(full).status().term > term
    assert node_of(full).status().vote == other.id
    assert node_of(full).status().durable == status.durable, "the batch found space: no test"
    full.disk.capacity = None
    await leader.start()
    await wait_for_equal_states(world)


@pytest.mark.medium
@cluster_test(seed=5, retention=Retention(entries=30, keep_entries=1_000, keep_bytes=1 << 30))
async def test_full_disk_frees_entries_kept_for_followers(world: SimulatedCluster) -> None:
    """Nobody frees anything: the window behind the snapshots goes, then a new snapshot lets go of the rest."""
    leader = leader_of(world)
    for _ in range(150):
        assert (await write(leader, 4_000)).kind is Kind.OK
    await asyncio.sleep(1)
    for host in world.hosts:
        assert node_of(host).status().first == 1, "the window is gone already: no test"
        files = host.disk.platter.names.values()
        host.disk.capacity = sum(len(inode.cache) for inode in files) + SEGMENT // 2
    kept = 0
    for _ in range(100):
        if current_leader(world):
            kept += (await write(leader_of(world), 4_000)).kind is Kind.OK
        await asyncio.sleep(0.1)
    assert kept > 60, "it did not help itself: there was space for fewer than twenty"
    for host in world.hosts:
        assert count_log_lines(world, host, "its disk is full") > 0, "it was never full: no test"
        assert count_log_lines(world, host, "its disk has space again") > 0
        assert node_of(host).status().first > 100


@cluster_test(seed=6)
async def test_node_with_a_hanging_disk_does_not_serve(world: SimulatedCluster) -> None:
    leader = leader_of(world)
    stuck = follower_of(world)
    stuck.disk.hold("sync")
    assert (await write(leader)).kind is Kind.OK
    await until(lambda: not node_of(stuck).serving)
    assert any("its disk hangs" in each for each in node_of(stuck).impairments)
    assert "hangs" in await refusal_of_read(stuck)
    stuck.disk.release("sync")
    await until(lambda: node_of(stuck).serving)
    assert (await write(leader)).kind is Kind.OK
    await until(lambda: not node_of(stuck).impairments)
    assert not await refusal_of_read(stuck)
    await until(lambda: count_log_lines(world, stuck, "its disk is back to normal speed") > 0)
    assert (
        count_log_lines(world, stuck, "its disk is too slow")
        == count_log_lines(world, stuck, "its disk is back to normal speed")
        == 1
    )


@pytest.mark.medium
@pytest.mark.parametrize("hangs_in", ["allocation", "write"])
@cluster_test(nodes=1)
async def test_a_full_disk_can_hang_too(world: SimulatedCluster, hangs_in: str) -> None:
    host = leader_of(world)
    node, capacity = node_of(host), host.disk.capacity
    host.disk.capacity = 0
    await fill_disk(host)
    await asyncio.sleep(15)
    assert (node.wal.full, node.disk.hangs) == (True, False)
    host.disk.hold("sync")
    try:
        if hangs_in == "allocation":
            host.disk.capacity = capacity
        else:
            _ = node.request(0, Raft.compare_states)  # an entry without commands fits into the reserved space
        await asyncio.sleep(15)
        assert (node.wal.full, node.disk.hangs, node.serving) == (True, True, False)
        assert any("its disk hangs" in each for each in node.impairments)
    finally:
        host.disk.release("sync")
    host.disk.capacity = capacity
    await until(lambda: node.serving and not node.wal.full)
    assert (await write(host)).kind is Kind.OK


@cluster_test(seed=2)
async def test_an_old_snapshot_is_no_success_while_the_log_has_no_space(world: SimulatedCluster) -> None:
    leader, full = leader_of(world), follower_of(world)
    operator, address = world.operator(), f"{full.name}:2"
    allocate = full.disk.allocate

    async def allocate_only_snapshots(name, *args, **options):
        if ".seg" in name:
            raise DiskFull("no space")
        return await allocate(name, *args, **options)

    async def snapshot_twice() -> None:
        await operator.snapshot(address, 0)
        await asyncio.sleep(2)
        assert (await operator.snapshot(address, 0)).newest is not None

    with patch.object(full.disk, "allocate", allocate_only_snapshots):
        for _ in range(60):
            assert (await write(leader, 4_000)).kind is Kind.OK
        assert node_of(full).applied(0) < node_of(leader).applied(0)
        with pytest.raises(Refused, match="may lack later writes: its disk is full"):
            await snapshot_twice()
    await wait_for_equal_states(world)
    await snapshot_twice()


async def write_for(world: SimulatedCluster, seconds: float) -> int:
    """Commands one after the other at whoever leads; how many were committed."""
    loop, done = asyncio.get_running_loop(), 0
    until = loop.time() + seconds
    while loop.time() < until:
        if current_leader(world):
            done += (await write(leader_of(world))).kind is Kind.OK
        await asyncio.sleep(0.05)
    return done


@pytest.mark.slow
@cluster_test(seed=7)
async def test_leader_with_a_slow_disk_steps_down_once(world: SimulatedCluster) -> None:
    slow = leader_of(world)
    term = node_of(slow).status().term
    slow_down_syncs(slow, 0.4)
    await write_for(world, 30)
    assert leader_of(world) is not slow
    assert node_of(slow).status().term <= term + 2, "leadership flaps"
    assert any("its disk is too slow" in each for each in node_of(slow).impairments)
    assert await write_for(world, 5) > 50
    slow_down_syncs(slow, 0.001)
    await write_for(world, 2)
    assert not node_of(slow).impairments
    await wait_for_equal_states(world)


@pytest.mark.slow
@cluster_test(seed=8)
async def test_slow_disks_everywhere_keep_the_leader(world: SimulatedCluster) -> None:
    await wait_for_equal_states(world)
    leader = leader_of(world)
    term = node_of(leader).status().term
    for host in world.hosts:
        slow_down_syncs(host, 0.4)
    assert await write_for(world, 60) > 50
    assert leader_of(world) is leader
    assert node_of(leader).status().term == term


@cluster_test(seed=2)
async def test_failed_sync_stops_the_node(world: SimulatedCluster) -> None:
    broken = leader_of(world)
    assert (await write(broken)).kind is Kind.OK
    broken.disk.fail_once("sync")
    result = await write(broken)
    assert result.kind is not Kind.OK
    with pytest.raises(ExceptionGroup) as failure:
        await broken.stop()
    assert failure.group_contains(DiskError)
    await asyncio.sleep(5)
    broken.forget()
    other = leader_of(world)
    assert other is not broken
    result = await write(other)
    assert result.kind is Kind.OK
    assert result.body >= b"\x02", "the acknowledged addition is gone"


@cluster_test(seed=3)
async def test_leader_with_a_hanging_disk_steps_down(world: SimulatedCluster) -> None:
    stuck = leader_of(world)
    stuck.disk.hold("sync")
    waiting = asyncio.get_running_loop().create_task(write(stuck))
    await asyncio.sleep(3 * world.settings.election_timeout / 1e6 + 0.1)
    assert leader_of(world) is not stuck
    assert (await waiting).kind is Kind.UNKNOWN
    assert (await write(leader_of(world))).kind is Kind.OK
    stuck.disk.release("sync")
    await asyncio.sleep(3)
