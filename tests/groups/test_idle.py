"""Idle groups cost few packets and turns, and behave as busy ones do."""

import asyncio
import gc
import weakref

import pytest

from raftlog import Level
from raftlog.node.replica import Replica
from raftlog.testing.transport import SimTransport
from tests.groups.machines import Notes, Purse, add_machine, leader_in, leaders, remove_machine
from tests.simulation.cluster import add, client_of, cluster_test, node_of, until
from tests.simulation.world import World


async def with_idle_groups(world: World, count: int) -> None:
    for number in range(1, count):
        await add_machine(world, f"purse{number}", Purse)
    await until(lambda: len(leaders(world)) == 3)
    await asyncio.sleep(1)


@cluster_test()
async def test_six_idle_groups_need_fewer_packets_than_one(
    world: World, monkeypatch: pytest.MonkeyPatch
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

    monkeypatch.setattr(SimTransport, "send", counted)
    with_one = await packets_a_second()
    await with_idle_groups(world, 6)
    assert await packets_a_second() <= 0.7 * with_one


@cluster_test()
async def test_busy_group_causes_no_turns_of_others(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    await with_idle_groups(world, 3)
    turns, take_turn = [], Replica.take_turn
    monkeypatch.setattr(
        Replica, "take_turn", lambda self, *a, **k: turns.append(self.group) or take_turn(self, *a, **k)
    )
    begun = world.loop.time()
    await add(world, 300)
    beats = (world.loop.time() - begun) * 1e6 / world.settings.idle_heartbeat + 1
    assert turns.count(1) <= 5 * beats < 300 < turns.count(0)


@cluster_test()
async def test_idle_leader_keeps_its_lease_and_tells_of_a_commit_promptly(world: World) -> None:
    await with_idle_groups(world, 3)
    leader = node_of(leader_in(world, 1))
    for _ in range(50):
        await asyncio.sleep(0.037)
        raft = leader._replicas[1].raft
        raft.state.now = world.clock.monotonic()
        assert raft.role.has_lease
    async with client_of(world, "c", machine="purse1") as client:
        for _ in range(5):
            await asyncio.sleep(1.06)
            await client.call(Purse.add, "x", 1)
            await until(lambda: len({host.node.applied(1) for host in world.hosts}) == 1, seconds=0.15)
            await asyncio.sleep(1)
            begun = world.loop.time()
            await client.at(Level.LINEARIZABLE).call(Purse.read, "x")
            assert world.loop.time() - begun < 0.05


@cluster_test()
async def test_state_of_a_removed_machine_is_freed_without_the_collector(world: World) -> None:
    group = await add_machine(world, "notes", Notes)
    async with client_of(world, "c") as client:
        await client.call(Notes.note, "large")
    state = weakref.ref(node_of(leader_in(world, group))._replicas[group].applier.machine)
    gc.disable()
    try:
        await remove_machine(world, "notes")
        assert state() is None
    finally:
        gc.enable()
