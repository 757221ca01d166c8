"""Leadership transfers between whole nodes: under load, to dead or unreachable targets, and when a leader stops."""

import asyncio
from itertools import pairwise
from unittest.mock import patch

import pytest

from raftlog.core.ids import META_GROUP, NodeId
from raftlog.core.message import TimeoutNow
from raftlog.core.settings import Settings
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.result import Kind
from raftlog.node.membership.leadership_transfer import AskLeader, NewLeader, TransferFailed, TransferOutcome
from raftlog.node.snapshots.retention import Retention
from raftlog.node.state.restorer import StateRestorer
from raftlog.transport.limits import Lane
from raftlog.transport.peer.codec import encode_frame
from tests.support.cluster import (
    Answers,
    Host,
    SimulatedCluster,
    additions,
    cluster_test,
    current_leader,
    kinds,
    node_of,
    read,
    submit,
    value,
    wait_for_equal_counters,
    wait_for_equal_states,
    wait_for_leader,
)

TIMEOUT = Settings().election_timeout / 1e6


async def transfer_leadership(host: Host, target: Host | None = None) -> TransferOutcome:
    return await node_of(host).transfer(META_GROUP, None if target is None else target.id)


def other_host(world: SimulatedCluster, host: Host) -> Host:
    return next(each for each in world.hosts if each is not host)


@pytest.mark.medium
@cluster_test()
async def test_t2_commands_wait_during_a_transfer(world: SimulatedCluster) -> None:
    """Without a session, so that nothing but the node sees to it."""

    given: list[Answers] = []

    async def load() -> None:
        while True:
            given.append(submit(node_of(current_leader(world) or world.hosts[0]), additions()))
            await asyncio.sleep(0.002)

    loading = asyncio.get_running_loop().create_task(load())
    for _ in range(12):
        old = await wait_for_leader(world)
        end = await transfer_leadership(old)
        assert isinstance(end, NewLeader), end
        assert end.leader != old.id
        await asyncio.sleep(0.1)
    loading.cancel()
    for answers in given:
        assert kinds(await answers.wait()) == {Kind.OK}
    times = sorted(answers.at for answers in given if answers.at is not None)
    gap = max(after - before for before, after in pairwise(times))
    assert gap < TIMEOUT / 3, f"nothing was acknowledged for {gap:.3f} s"
    await wait_for_equal_counters(world, len(given))


@pytest.mark.medium
@cluster_test()
async def test_reads_wait_during_a_transfer(world: SimulatedCluster) -> None:
    old = await wait_for_leader(world)
    assert kinds(await submit(node_of(old), additions()).wait()) == {Kind.OK}
    handing = asyncio.get_running_loop().create_task(transfer_leadership(old))
    for _ in range(40):
        answers = await asyncio.gather(*(read(node_of(host)) for host in world.hosts))
        assert [value(answer) for answer in answers] == [1, 1, 1]
    assert isinstance(await handing, NewLeader)


@cluster_test()
async def test_t3_transfer_to_a_dead_node_times_out(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    target = other_host(world, leader)
    world.network.isolate(target.name, [host.name for host in world.hosts if host is not target])
    begun = world.loop.time()
    handing = asyncio.get_running_loop().create_task(transfer_leadership(leader, target))
    await asyncio.sleep(0.01)
    answers = submit(node_of(leader), additions())
    end = await handing
    assert isinstance(end, TransferFailed)
    assert "timed out" in end.explanation or "cannot reach" in end.explanation
    assert kinds(await answers.wait()) == {Kind.OK}
    assert answers.at is not None
    assert answers.at - begun < TIMEOUT + 0.1
    assert node_of(leader).status().role == "leader"
    world.network.heal()


@cluster_test()
async def test_t3_transfer_to_an_unreachable_node_ends_at_once(world: SimulatedCluster) -> None:
    """There is no way to it any more: nobody waits for an election timeout to find out."""

    leader = await wait_for_leader(world)
    target = other_host(world, leader)
    await wait_for_equal_states(world)
    await target.crash()
    await asyncio.sleep(0.05)
    begun = world.loop.time()
    end = await transfer_leadership(leader, target)
    assert isinstance(end, TransferFailed)
    assert "cannot reach" in end.explanation
    assert world.loop.time() - begun < TIMEOUT / 5
    end = await transfer_leadership(leader)
    assert isinstance(end, NewLeader)
    assert end.leader not in (leader.id, target.id)
    await target.start()


@pytest.mark.medium
@cluster_test()
async def test_t4_late_timeout_now_starts_no_election(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    target = other_host(world, leader)
    status = node_of(leader).status()
    await asyncio.sleep(10 * TIMEOUT)
    late = TimeoutNow(group=META_GROUP, sender=leader.id, to=target.id, term=status.term, round=1)
    node_of(target).peers.receive(leader.id, Lane.URGENT, encode_frame(late))
    await asyncio.sleep(3 * TIMEOUT)
    assert node_of(leader).status().term == status.term
    assert node_of(leader).status().role == "leader"


@cluster_test()
async def test_t5_transfer_takes_a_few_messages(world: SimulatedCluster) -> None:
    leader = await wait_for_leader(world)
    target = other_host(world, leader)
    term = node_of(leader).status().term
    begun = world.loop.time()
    assert await transfer_leadership(leader, target) == NewLeader(target.id, term + 1)
    assert world.loop.time() - begun < TIMEOUT / 5
    assert await transfer_leadership(target, target) == NewLeader(target.id, term + 1), (
        "who leads already has nothing to do"
    )


@pytest.mark.medium
@cluster_test()
async def test_t6_transfer_is_answered_when_the_leader_is_isolated(world: SimulatedCluster) -> None:
    told: list[Kind] = []
    for delay in (0.0, 0.0005, 0.001, 0.002, 0.005, 0.01, 0.02):
        leader = await wait_for_leader(world)
        others = [host for host in world.hosts if host is not leader]
        handing = asyncio.get_running_loop().create_task(transfer_leadership(leader, others[0]))
        answers = submit(node_of(leader), additions(1, "t6"))
        await asyncio.sleep(delay)
        world.network.isolate(leader.name, [host.name for host in others])
        await wait_for_leader(world, among=others)
        world.network.heal()
        assert isinstance(await handing, NewLeader | TransferFailed)
        told += kinds(await answers.wait())
    assert set(told) <= {Kind.OK, Kind.FAILED, Kind.UNKNOWN}
    counted = value(await read(node_of(await wait_for_leader(world)), "t6"))
    assert told.count(Kind.OK) <= counted <= len(told) - told.count(Kind.FAILED)


@pytest.mark.medium
@cluster_test(retention=Retention(entries=50))
async def test_no_transfer_to_a_node_that_restores_its_state(world: SimulatedCluster) -> None:
    """A large one takes long after a restart, and nothing could be answered meanwhile."""

    old = await wait_for_leader(world)
    for _ in range(130):
        assert kinds(await submit(node_of(old), additions()).wait()) == {Kind.OK}
    busy, ready = sorted((host for host in world.hosts if host is not old), key=lambda host: host.id)
    there = asyncio.Event()
    rebuild = StateRestorer._rebuild

    async def takes_long(restoring: StateRestorer, *arguments: object) -> RestoredState | None:
        await there.wait()
        return await rebuild(restoring, *arguments)

    with patch.object(StateRestorer, "_rebuild", takes_long):
        await busy.crash()
        await busy.start()
        await asyncio.sleep(4 * TIMEOUT)
        assert node_of(busy).status().committed == node_of(old).status().committed
        assert await transfer_leadership(old) == NewLeader(ready.id, node_of(ready).status().term)
        there.set()
        await asyncio.sleep(TIMEOUT)
    assert isinstance(await transfer_leadership(ready, busy), NewLeader)


@pytest.mark.medium
@cluster_test()
async def test_transfer_requests_are_answered_by_followers_and_stopping_nodes(
    world: SimulatedCluster,
) -> None:
    leader = await wait_for_leader(world)
    follower = other_host(world, leader)
    assert await transfer_leadership(follower) == AskLeader(leader.id)
    assert isinstance(await transfer_leadership(leader, None), NewLeader)
    refused = await node_of(await wait_for_leader(world)).transfer(META_GROUP, NodeId(99))
    assert isinstance(refused, TransferFailed)
    assert f"no vote of node {99:016x}" in refused.explanation


@pytest.mark.medium
@cluster_test()
async def test_stopping_leader_transfers_leadership(world: SimulatedCluster) -> None:
    """Its calls are answered, what comes later is told where to go, and nobody waits for an election timeout."""

    old = await wait_for_leader(world)
    node, begun = node_of(old), world.loop.time()
    answers = [submit(node, additions()) for _ in range(20)]
    draining = asyncio.get_running_loop().create_task(node.drain(5.0))
    while node.status().role == "leader":
        assert world.loop.time() - begun < TIMEOUT / 3, "it keeps the office"
        answers.append(submit(node, additions()))
        await asyncio.sleep(0.0005)
    await draining
    assert world.loop.time() - begun < TIMEOUT / 3
    for each in answers:
        assert kinds(await each.wait()) == {Kind.OK}
    late = await submit(node, additions()).wait()
    assert kinds(late) == {Kind.FAILED}
    new = await wait_for_leader(world)
    assert new is not old
    assert f"{new.name}:2".encode() in late[0].body
    assert value(await read(node_of(new))) == len(answers)
