"""A restored cluster holds its timers until it is told to run them."""

import asyncio
from pathlib import Path

import pytest

from raftlog import encode_call
from raftlog.admin.backup.reader import check_backup
from raftlog.admin.backup.restore import restore
from raftlog.core.ids import META_GROUP, ClusterId
from raftlog.core.membership_change import Demote
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.state_machine import TIMERS
from raftlog.testing.network import NetworkConditions
from tests.raftlog.admin.backup.sim_nodes import SimNodes, back_up_to
from tests.raftlog.machine.timer_machines import Alarms
from tests.support.cluster import (
    SimulatedCluster,
    call,
    cluster_test,
    leader_of,
    machine_of,
    node_of,
    submit,
    wait_for_leader,
)
from tests.support.logs import sessionless
from tests.support.polling import until

SECOND = 1_000_000


async def restored_a_week_later(old: SimulatedCluster, file: Path) -> SimulatedCluster:
    await back_up_to(SimNodes(old), file)
    await old.stop()
    new = SimulatedCluster(2, machine=Alarms, weather=NetworkConditions(), cluster=ClusterId(old.cluster + 1))
    new.clock.skew_wall(7 * 86_400 * SECOND)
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
    raft = node_of(first)._replicas[META_GROUP].raft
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
