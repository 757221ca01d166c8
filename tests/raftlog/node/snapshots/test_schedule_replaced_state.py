"""Snapshots and compaction give way while a node replaces its state."""

import asyncio
from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest

from raftlog.core.ids import META_GROUP
from tests.raftlog.node.snapshots.support import ControlledBuilder, controlled_builder_test
from tests.support.cluster import (
    SMALL,
    Host,
    SimulatedCluster,
    SteppedTally,
    add,
    cluster_test,
    follower_of,
    leader_of,
    machine_of,
    node_of,
    wait_for_equal_counters,
)
from tests.support.polling import until


@cluster_test(nodes=1, machine=SteppedTally)
async def test_an_aborted_capture_stops_serializing(world: SimulatedCluster) -> None:
    """The new state waits for the snapshot of the old state to end, and the node serves no read meanwhile."""
    host = leader_of(world)
    schedule = node_of(host).replica(META_GROUP).snapshot_schedule
    serialized = []

    def abort_and_write(view: Any) -> Iterator[bytes]:
        schedule.abort()
        for number in range(10):
            serialized.append(number)
            yield bytes(100)

    machine_of(host).write = abort_and_write
    schedule.request()
    await add(world, 1)
    await until(lambda: serialized)
    await schedule.wait_until_idle()
    assert serialized == [0]


@controlled_builder_test()
async def test_an_aborted_replay_is_cancelled(
    world: SimulatedCluster, host: Host, builder: ControlledBuilder
) -> None:
    with patch("raftlog.node.snapshots.schedule.SMALL_STATE", 0):
        await add(world, 60)
        await until(lambda: builder.asked)
    node_of(host).replica(META_GROUP).snapshot_schedule.abort()
    await asyncio.sleep(0.1)
    assert builder.ended == 1


@pytest.mark.medium
@cluster_test(retention=SMALL)
async def test_no_entry_is_dropped_while_a_snapshot_is_installed(world: SimulatedCluster) -> None:
    """The log on disk ends before the fetched snapshot until the installation is durable."""
    away = follower_of(world)
    await add(world, 60)
    await until(lambda: node_of(away).status().snapshot)
    await away.stop()
    for _ in range(3):
        await add(world, 60)
        await asyncio.sleep(1)
    await away.start()
    node = node_of(away)
    replica, resume = node.replica(META_GROUP), asyncio.Event()
    await until(lambda: replica.raft.state.fetching, interval=0.000_1)
    node.writer.between_writes(resume.wait)
    try:
        await until(lambda: replica.raft.state.installing)
        await replica.snapshot_schedule.compact(or_take_snapshot=True)
    finally:
        resume.set()
    await wait_for_equal_counters(world, 240)
