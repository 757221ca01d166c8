"""Idle groups cost few packets and turns, and behave as busy ones do."""

import asyncio
import gc
import weakref

import pytest

from raftlog import Level
from raftlog.node.replica import Replica
from raftlog.testing.transport import SimTransport
from tests.integration.groups.machines import (
    Notes,
    Purse,
    add_machine,
    leader_in,
    remove_machine,
    with_idle_groups,
)
from tests.raftlog.server.failing_disks import slow_down_syncs
from tests.support.cluster import (
    SimulatedCluster,
    add,
    client_of,
    cluster_test,
    leader_of,
    node_of,
    wait_for_equal_states,
)
from tests.support.polling import until


async def use_lease(world: SimulatedCluster, group: int) -> None:
    released = world.loop.create_future()
    node_of(leader_in(world, group)).read(group, Level.LEASE, released.set_result)
    assert await released is None


@pytest.mark.medium
@cluster_test(seed=1)  # the count depends on which messages share a millisecond, and varies by a tenth
async def test_six_idle_groups_need_less_than_twice_the_packets_of_one(
    world: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    packets: set[tuple[str, int, int]] = set()
    send = SimTransport.send

    def counted(transport: SimTransport, peer: int, lane: object, frame: bytes) -> bool:
        packets.add(
            (transport.address, peer, round(world.loop.time() * 1000))
        )  # a packet takes what is queued
        return send(transport, peer, lane, frame)

    async def packets_a_second() -> float:
        packets.clear()
        await asyncio.sleep(3)
        return len(packets) / 3

    await wait_for_equal_states(world)
    monkeypatch.setattr(SimTransport, "send", counted)
    assert (with_one := await packets_a_second()) <= 16, "four beats to two followers, and the answers"
    await with_idle_groups(world, 6)
    await asyncio.sleep(3)  # followers introduce themselves to a new leader
    assert await packets_a_second() <= 1.7 * with_one


@pytest.mark.medium
@cluster_test()
async def test_busy_group_causes_no_turns_of_others(
    world: SimulatedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await with_idle_groups(world, 3)
    turns, take_turn = [], Replica.run_once
    monkeypatch.setattr(
        Replica, "run_once", lambda self, *a, **k: turns.append(self.group) or take_turn(self, *a, **k)
    )
    begun = world.loop.time()
    await add(world, 300)
    beats = (world.loop.time() - begun) * 1e6 / world.settings.idle_heartbeat + 1
    assert turns.count(1) <= 5 * beats < 300 < turns.count(0)


@pytest.mark.medium
@cluster_test()
async def test_idle_leader_keeps_its_lease_and_tells_of_a_commit_promptly(world: SimulatedCluster) -> None:
    await with_idle_groups(world, 3)
    leader = node_of(leader_in(world, 1))
    await use_lease(world, 1)
    for _ in range(50):
        await asyncio.sleep(0.037)
        raft = leader.replicas[1].raft
        raft.state.now = world.clock.monotonic()
        assert raft.role.has_lease
    async with client_of(world, "c", machine="purse1") as client:
        for _ in range(5):
            await asyncio.sleep(1.06)
            await client.call(Purse.add, "x", 1)
            await until(lambda: len({host.node.applied(1) for host in world.hosts}) == 1, timeout=0.15)
            await asyncio.sleep(1)
            begun = world.loop.time()
            await client.at(Level.LINEARIZABLE).call(Purse.read, "x")
            assert world.loop.time() - begun < 0.05


@pytest.mark.medium
@cluster_test()
async def test_group_whose_leader_gives_up_is_missed_although_its_node_beats_for_others(
    world: SimulatedCluster,
) -> None:
    await with_idle_groups(world, 6)
    old = leader_in(world, 1)
    await node_of(old).request(1, lambda raft, now: raft.allow_leading(False, "it is told to", now))
    await until(lambda: leader_in(world, 1) is not None, timeout=2)
    assert leader_in(world, 4) is old is not leader_in(world, 1)


@pytest.mark.medium
@pytest.mark.parametrize("delay", [0.0, 0.6, 1.2])
@cluster_test()
async def test_idle_leader_that_is_cut_off_has_no_lease_once_another_leads(
    world: SimulatedCluster, delay: float
) -> None:
    await with_idle_groups(world, 3)
    await use_lease(world, 1)
    await asyncio.sleep(delay)
    old = leader_in(world, 1)
    raft = node_of(old).replicas[1].raft
    leading = raft.role
    world.network.isolate(old.name, [host.name for host in world.hosts if host is not old])
    await until(lambda: leader_in(world, 1) not in (old, None), timeout=3)
    raft.state.now = world.clock.monotonic()
    assert not leading.has_lease
    await until(lambda: not raft.leads, timeout=0.5)


@cluster_test()
async def test_responses_of_an_earlier_term_extend_no_lease(world: SimulatedCluster) -> None:
    """Rounds are counted anew in each term, so a late response can name a round of the present term."""
    await use_lease(world, 0)
    leader = leader_of(world)
    raft, others = node_of(leader).replicas[0].raft, [host for host in world.hosts if host is not leader]
    world.network.isolate(leader.name, [host.name for host in others])
    leading, term = raft.role, raft.state.term
    async with asyncio.timeout(5):
        while raft.leads and leader_of(world) is leader:
            for host in others:
                raft.coalesced_heartbeat_acked(host.id, term - 1, leading._round, world.clock.monotonic())
            await asyncio.sleep(0.05)
    assert not leading.has_lease


@pytest.mark.medium
@cluster_test()
async def test_restarted_follower_asks_for_a_whole_heartbeat(world: SimulatedCluster) -> None:
    await with_idle_groups(world, 3)
    host = next(host for host in world.hosts if host is not leader_in(world, 1))
    for _ in range(3):
        await host.stop()
        await host.start()
        await until(lambda: host.node.leader_id(1) is not None, timeout=1)
        await asyncio.sleep(1.3)


@cluster_test()
async def test_state_of_a_removed_machine_is_freed_without_the_collector(world: SimulatedCluster) -> None:
    group = await add_machine(world, "notes", Notes)
    async with client_of(world, "c") as client:
        await client.call(Notes.note, "large")
    state = weakref.ref(node_of(leader_in(world, group)).replicas[group].applier.machine)
    gc.disable()
    try:
        await remove_machine(world, "notes")
        assert state() is None
    finally:
        gc.enable()


@pytest.mark.medium
@cluster_test()
async def test_elections_that_outlast_their_timeouts_are_given_more_time(world: SimulatedCluster) -> None:
    """As when hundreds of groups elect at once on a busy processor; a slow disk has the same effect."""
    await with_idle_groups(world, 3)
    await world.crash()
    for host in world.hosts:
        await host.start()
        slow_down_syncs(host, 2.1)
    elected = set()
    async with asyncio.timeout(200):  # half a minute for most seeds
        while len(elected) < 3:
            await asyncio.sleep(0.05)
            elected.update(group for group in range(3) if leader_in(world, group))
