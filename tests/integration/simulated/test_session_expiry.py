"""The leader ends expired sessions by one entry, and an idle cluster writes none."""

import asyncio

import pytest

from raftlog.core.ids import META_GROUP, Micros
from raftlog.machine.builtin.sessions import Sessions
from raftlog.machine.calls import encode_call
from raftlog.machine.result import Kind
from raftlog.node.membership.leadership_transfer import NewLeader
from tests.integration.simulated.support import TTL, open_session, session_call, session_table
from tests.support.cluster import Host, SimulatedCluster, cluster_test, node_of, submit, wait_for_leader


def log_time(host: Host) -> Micros:
    """The time of the last entry that a node has applied."""
    return node_of(host).replicas[META_GROUP].applier.log_time


def last_indexes(world: SimulatedCluster) -> set[int]:
    """The last log index of each running node."""
    return {node_of(host).status().last for host in world.hosts if host.node is not None}


@pytest.mark.slow
@cluster_test()
async def test_sessions_expire_by_one_entry_and_an_idle_cluster_writes_none(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    for _ in range(3):
        await open_session(leader)
    await asyncio.sleep(1)
    [end] = last_indexes(world)
    await asyncio.sleep(TTL - 1.1)
    assert {session_table(host).count() for host in world.hosts} == {3}, "ended before its time"
    await asyncio.sleep(2)
    assert {session_table(host).count() for host in world.hosts} == {0}
    assert last_indexes(world) == {end + 1}
    await asyncio.sleep(600)
    assert last_indexes(world) == {end + 3}, "one mark and its record follow the last command"


@cluster_test()
async def test_a_session_outlives_its_leader_and_expires_under_the_next(world: SimulatedCluster) -> None:
    """What passed without a leader is not counted, and no longer than the rest of its time is waited."""

    leader = await wait_for_leader(world)
    await open_session(leader)
    await asyncio.sleep(TTL - 1)
    await leader.crash()
    others = [host for host in world.hosts if host is not leader]
    await wait_for_leader(world, among=others)
    assert {session_table(host).count() for host in others} == {1}
    await asyncio.sleep(TTL + 1.5)
    assert {session_table(host).count() for host in others} == {0}


@pytest.mark.medium
@cluster_test()
async def test_sessions_expire_after_a_leadership_transfer(world: SimulatedCluster) -> None:
    """As in every restart of all nodes, one by one. The target must read the wall clock anew: it may have been set."""

    old = await wait_for_leader(world)
    target = next(host for host in world.hosts if host is not old)
    await target.crash()
    await target.start()
    await asyncio.sleep(60)
    world.clock.skew_wall(3_600_000_000)
    assert isinstance(await node_of(old).transfer(META_GROUP, target.id), NewLeader)
    await open_session(target)
    behind = node_of(target).clock.wall() - log_time(target)
    assert abs(behind) < 1_000_000, f"its log is {behind / 1e6:g} s behind its clock"
    await asyncio.sleep(TTL + 2)
    assert {session_table(host).count() for host in world.hosts} == {0}


@cluster_test()
async def test_c6_an_isolated_leader_ends_no_session(world: SimulatedCluster) -> None:
    """It may propose that: the entry is never committed, and the client has gone on renewing at the next leader."""

    old = await wait_for_leader(world)
    session = await open_session(old)
    await asyncio.sleep(TTL - 0.3)
    others = [host for host in world.hosts if host is not old]
    world.network.partition([old.name], [host.name for host in others])
    replica = node_of(old).replicas[META_GROUP]
    replica.proposals.submit([session_call(encode_call(Sessions.expire))], lambda results: None)
    node_of(old).schedule_full_run()
    new = await wait_for_leader(world, among=others)
    assert node_of(old).status().last > node_of(old).status().committed, "it proposed nothing"
    for _ in range(10):
        [result] = await submit(node_of(new), [session_call(encode_call(Sessions.renew, session))]).wait()
        assert result.kind is Kind.OK
        assert result.body == b"\xc3", "the session is gone"
        await asyncio.sleep(1)
    world.network.heal()
    await asyncio.sleep(2)
    assert {session_table(host).count() for host in world.hosts} == {1}
