"""Running nodes step log time forward after their clocks are corrected, and no duration ends early."""

import asyncio

from raftlog import Level, encode_call
from raftlog.core.ids import META_GROUP
from tests.integration.simulated.support import TTL, open_session, session_table
from tests.raftlog.machine.timer_machines import Alarms
from tests.support.cluster import (
    SimulatedCluster,
    call,
    cluster_test,
    leader_of,
    machine_of,
    node_of,
    wait_for_leader,
)

SECOND = 1_000_000
DAY = 86_400 * SECOND


def lag_of_log_time(world: SimulatedCluster) -> int:
    role = node_of(leader_of(world)).replicas[META_GROUP].raft.role
    log_time = role.log_time_at(world.clock.monotonic())
    assert log_time is not None
    return world.clock.wall() - log_time


@cluster_test(machine=Alarms)
async def test_a_step_runs_calendar_timers_and_shortens_no_timer_or_session(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    await call(world, encode_call(Alarms.set, "duration", 8 * SECOND))
    await call(world, encode_call(Alarms.set_for, "date", DAY // 2, True))
    world.clock.skew_wall(DAY)
    await asyncio.sleep(2.5)
    await open_session(leader)
    assert lag_of_log_time(world) == DAY
    await asyncio.sleep(TTL - 0.1)
    assert lag_of_log_time(world) == 0
    assert (machine_of(leader).rung, session_table(leader).count()) == (["date"], 1)
    await asyncio.sleep(5)
    assert (machine_of(leader).rung, session_table(leader).count()) == (["date", "duration"], 0)


@cluster_test()
async def test_a_leader_that_serves_reads_without_a_pause_notices_a_corrected_clock(
    world: SimulatedCluster,
) -> None:
    leader = await wait_for_leader(world)
    await asyncio.sleep(1)
    world.clock.skew_wall(DAY)
    for _ in range(120):
        node_of(leader).replicas[META_GROUP].reads.read(Level.LINEARIZABLE, lambda _: None)
        await asyncio.sleep(0.05)
    assert lag_of_log_time(world) == 0
