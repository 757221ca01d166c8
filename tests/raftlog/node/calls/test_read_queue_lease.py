"""Reads on a whole node: the clock is read after the read has arrived, and the answer names the last index that it
shows."""

import asyncio
from typing import Any

import pytest

from raftlog.core.ids import META_GROUP, Micros
from raftlog.machine.result import Result
from raftlog.transport.client.consistency import Level
from tests.support.cluster import (
    SimulatedCluster,
    SteppedTally,
    additions,
    cluster_test,
    node_of,
    sim_loop,
    submit,
    wait_for_leader,
)
from tests.support.polling import until


@cluster_test()
async def test_lease_is_checked_after_the_read_arrives(world: SimulatedCluster) -> None:
    """It comes in the middle of a turn, in which the process stood still: by now others may have elected a leader."""

    node, loop = node_of(await wait_for_leader(world)), sim_loop()
    replica = node.replicas[META_GROUP]
    propose, ask = replica.proposals.propose, replica.raft.read_index
    came: list[Micros] = []
    checked: list[Micros] = []
    answers: list[Result | None] = []

    def propose_after_a_pause(now: Micros) -> None:
        propose(now)
        if not came:
            loop.spend(2_000)
            came.append(node.clock.monotonic())
            node.read(META_GROUP, Level.LEASE, answers.append)

    def record_read_index(id: Any, now: Micros, *, lease: bool) -> None:
        checked.append(now)
        ask(id, now, lease=lease)

    replica.proposals.propose, replica.raft.read_index = propose_after_a_pause, record_read_index  # type: ignore[method-assign,assignment]
    node.schedule_full_run()
    await asyncio.sleep(0.5)
    assert answers == [None], "the read was not answered"
    assert checked[0] >= came[0], f"a read that came at {came[0]} was measured with {checked[0]}"


@pytest.mark.medium
@cluster_test(machine=lambda: SteppedTally(lambda: sim_loop().spend(3_000)))
async def test_reflected_index_covers_a_half_applied_entry(world: SimulatedCluster) -> None:
    """Entries are applied in slices: a query may see the first commands of one, and is to see them again elsewhere."""

    node = node_of(await wait_for_leader(world))
    answers = submit(node, additions(800))
    await until(lambda: node.status_frame(META_GROUP).begun, timeout=None, interval=0.001)
    assert node.status_frame(META_GROUP).reflected == node.applied(META_GROUP) + 1
    await answers.wait()
