"""Operators' snapshot requests, on whole nodes in virtual time."""

import asyncio
from datetime import timedelta
from functools import partial

import pytest

from raftlog.core.ids import META_GROUP
from raftlog.node.snapshots.retention import Retention
from raftlog.pb import admin_pb2 as pb
from raftlog.server.services import CallRefused, Code
from raftlog.storage.snapshots.manifest import decode_manifest
from raftlog.testing.disk import SimDisk
from tests.raftlog.server.services.admin_harness import call_operator_service, operator_service
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    add,
    follower_of,
    leader_of,
    run_cluster,
    wait_for_equal_states,
)
from tests.support.scenarios import simulated
from tests.support.tally import Tally

NO_SNAPSHOTS = Retention(entries=1 << 40, bytes=1 << 50, age=timedelta(days=1_000_000))


async def request_snapshot(host: Host, **fields: object) -> pb.SnapshotReply:
    return await call_operator_service(
        operator_service(host.node), "Snapshot", pb.SnapshotRequest(**fields), pb.SnapshotReply
    )


async def read_snapshot(host, **fields):
    """The manifest of the newest snapshot, or a piece."""
    request = pb.ReadSnapshotRequest(**fields)
    return (
        await call_operator_service(
            operator_service(host.node), "ReadSnapshot", request, pb.ReadSnapshotReply
        )
    ).content


async def take_snapshot(host: Host, **fields: object) -> pb.SnapshotReply:
    """Request a snapshot, and wait until it is there."""
    reply = await request_snapshot(host, **fields)
    for _ in range(400):
        if reply.done:
            return reply
        await asyncio.sleep(0.1)
        reply = await request_snapshot(host, covers=reply.covers)
    raise AssertionError(f"no snapshot: {reply}")


snapshot_test = simulated(partial(run_cluster, retention=NO_SNAPSHOTS), provided=1)
"""A test of three nodes that take no snapshot by themselves."""


@snapshot_test(seed=11)
async def test_a_requested_snapshot_is_written_only_if_there_are_new_entries(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await add(world, 7)
    await wait_for_equal_states(world)
    first = await take_snapshot(host)
    assert first.newest.index == host.node.status().applied == host.node.status().snapshot
    assert (await take_snapshot(host)).newest == first.newest, (
        "nothing is new: it should answer with the one it has"
    )
    await add(world, 1)
    await wait_for_equal_states(world)
    second = await take_snapshot(host)
    assert second.newest.index == first.newest.index + 1
    assert second.newest.id != first.newest.id


@pytest.mark.medium
@snapshot_test(seed=12)
async def test_a_linearizable_snapshot_holds_everything_acknowledged_before_the_call(
    world: SimulatedCluster,
) -> None:
    host = follower_of(world)
    for _ in range(5):
        await add(world, 3)
        acknowledged = leader_of(world).node
        committed = acknowledged.status().committed
        reply = await take_snapshot(host, linearizable=True)
        assert reply.newest.index >= reply.covers >= committed


@snapshot_test(seed=13)
async def test_without_a_leader_no_linearizable_snapshot_is_taken(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await add(world, 3)
    for other in world.hosts:
        if other is not host:
            await other.crash()
    await asyncio.sleep(10)
    with pytest.raises(CallRefused, match="no leader is known") as refused:
        await request_snapshot(host, linearizable=True)
    assert refused.value.code is Code.FAILED_PRECONDITION
    assert (await take_snapshot(host)).done, "its own state it can always write"


@pytest.mark.medium
@snapshot_test(seed=14)
async def test_a_failed_snapshot_is_reported_and_retried_without_new_entries(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await add(world, 3)
    await wait_for_equal_states(world)
    host.disk.fail_once("allocate")
    reply = await request_snapshot(host)
    while not reply.failures:
        await asyncio.sleep(0.01)
        reply = await request_snapshot(host, covers=reply.covers)
    assert "Input/output error" in reply.trouble
    assert not reply.done
    await asyncio.sleep(15)  # of virtual time; nobody asks
    assert host.node.status().snapshot == reply.covers


@snapshot_test(seed=15)
async def test_the_pieces_of_a_snapshot_make_up_the_whole(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await add(world, 3, size=2000)
    reply = await take_snapshot(host)
    manifest = decode_manifest(await read_snapshot(host), "the manifest")
    assert (manifest.id.value, manifest.meta.last.index) == (reply.newest.id, reply.newest.index)
    pieces = [
        await read_snapshot(host, snapshot=manifest.id.value, part=number, offset=at, length=1000)
        for number, part in enumerate(manifest.parts, start=1)
        for at in range(0, part.length, 1000)
    ]
    whole = b"".join([part async for part in host.node.wal.snapshots.stream(manifest)])
    assert b"".join(pieces) == whole
    assert await read_snapshot(host, snapshot=manifest.id.value, part=1, offset=2**64 - 1, length=1) == b""
    for fields, code in (
        ({"snapshot": 1, "part": 1, "length": 1}, Code.NOT_FOUND),
        ({"snapshot": manifest.id.value, "part": 99, "length": 1}, Code.NOT_FOUND),
        ({"snapshot": manifest.id.value, "part": 0, "length": 1}, Code.INVALID_ARGUMENT),
        ({"snapshot": manifest.id.value, "part": 1, "length": (1 << 20) + 1}, Code.INVALID_ARGUMENT),
        ({"group": 9}, Code.INVALID_ARGUMENT),
    ):
        with pytest.raises(CallRefused) as refused:
            await read_snapshot(host, **fields)
        assert refused.value.code is code


@snapshot_test(seed=16)
async def test_a_node_without_a_snapshot_refuses_to_give_one(world: SimulatedCluster) -> None:
    with pytest.raises(CallRefused, match="not here") as refused:
        await read_snapshot(world.hosts[0])
    assert refused.value.code is Code.NOT_FOUND
    with pytest.raises(CallRefused, match="not yet to"):
        await request_snapshot(world.hosts[0], covers=1 << 40)
    with pytest.raises(CallRefused, match=f"no group {META_GROUP + 3}"):
        await request_snapshot(world.hosts[0], group=META_GROUP + 3)


@snapshot_test(seed=17)
async def test_a_node_that_has_just_started_takes_a_snapshot_once_its_log_is_applied(
    world: SimulatedCluster,
) -> None:
    host = follower_of(world)
    await add(world, 7)
    await wait_for_equal_states(world)
    await host.stop()
    host.disk = SimDisk(world.random, platter=host.disk.platter, latency=lambda operation, size: 0.001)
    await host.start()
    assert not host.node.applied(META_GROUP)
    assert (await take_snapshot(host)).done


@snapshot_test(seed=11)
async def test_a_node_whose_disk_hangs_sends_the_caller_to_another_node(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await wait_for_equal_states(world)
    host.disk.hold("sync")
    await add(world, 1)
    assert not (await request_snapshot(host)).done
    await asyncio.sleep(21)
    try:
        with pytest.raises(CallRefused, match="use another node") as rejection:
            await request_snapshot(host)
    finally:
        host.disk.release()
    assert rejection.value.code == Code.UNAVAILABLE


@snapshot_test(seed=11)
async def test_a_hanging_write_of_another_group_sends_the_caller_away_too(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await asyncio.sleep(3)
    await leader_of(world).node.machines.add("idle", "tests.support.tally:Tally", Tally)
    await asyncio.sleep(10)
    host.disk.hold("sync")
    await add(world, 1)
    try:
        assert not (await request_snapshot(host, group=1)).done
        await asyncio.sleep(21)
        assert host.node.replica(1).raft.state.disk.writing_since is None
        with pytest.raises(CallRefused, match="use another node"):
            await request_snapshot(host, group=1)
    finally:
        host.disk.release()


@snapshot_test(seed=11)
async def test_a_disk_that_hangs_under_an_idle_log_sends_the_caller_away_too(world: SimulatedCluster) -> None:
    host = follower_of(world)
    await add(world, 1)
    await wait_for_equal_states(world)
    await asyncio.sleep(3)
    host.disk.hold("sync")
    try:
        assert host.node.replica(META_GROUP).raft.state.disk.writing_since is None
        with pytest.raises(CallRefused, match="use another node"):
            async with asyncio.timeout(40):
                await take_snapshot(host)
    finally:
        host.disk.release()
