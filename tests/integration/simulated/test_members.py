"""Nodes join a running cluster, leave it, and learn that they were removed; clients find the others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import pytest

from raftlog.client import Client
from raftlog.core.ids import META_GROUP, Micros
from raftlog.core.membership_change import AddLearner, Change, Promote, Remove
from raftlog.core.raft import Raft
from raftlog.core.ready import ChangeProposal, Proposed
from raftlog.core.status import PeerStatus
from raftlog.machine.call_errors import CallFailed
from raftlog.node.membership.removal import STOPS_AFTER, Removed
from raftlog.node.snapshots.retention import Retention
from statemachines.kv import KeyValue
from tests.support import cluster
from tests.support.cluster import Host, SimulatedCluster, as_member, client_of, current_leader
from tests.support.polling import until
from tests.support.scenarios import simulated

Scenario = Callable[[SimulatedCluster], Awaitable[None]]


run_scenario = partial(cluster.run_cluster, machine=KeyValue)
scenario_test = simulated(run_scenario, provided=1)


async def change(world: SimulatedCluster, *changes: Change, force: bool = False) -> None:
    """Ask the leader for a change until one begins it, and wait until it is complete."""

    def propose(raft: Raft, now: Micros) -> ChangeProposal:
        return raft.propose_membership(changes, now, force=force)

    async with asyncio.timeout(20):
        while True:
            current = current_leader(world)
            if current is not None and current.node is not None:
                answer = await current.node.request(META_GROUP, propose)
                if isinstance(answer, Proposed):
                    break
            await asyncio.sleep(0.05)
    await until(lambda: _change_is_complete(world))


def _change_is_complete(world: SimulatedCluster) -> bool:
    current = current_leader(world)
    if current is None or current.node is None:
        return False
    status = current.node.status()
    return status.committed_membership_index == status.membership_index and not status.membership.joint


async def add_voter(world: SimulatedCluster, host: Host) -> None:
    """Add a learner, start its node, and promote it to a voter once it has caught up."""
    joins = AddLearner(as_member(host))
    await change(world, joins)
    await host.bootstrap(world.membership)
    await host.start()
    node = host.node
    assert node is not None
    await until(lambda: any(peer.id == host.id and peer.ready for peer in _peers(world)))
    await change(world, Promote(host.id))
    await until(lambda: not host.joins)


def _peers(world: SimulatedCluster) -> Sequence[PeerStatus]:
    current = current_leader(world)
    return () if current is None or current.node is None else current.node.status().peers


async def write_keys(client: Client, count: int, size: int = 10) -> None:
    for number in range(count):
        await client.call(KeyValue.put, f"key{number}", b"x" * size)


@pytest.mark.medium
def test_a_joining_node_is_found_by_a_leader_it_does_not_know() -> None:
    """All founding nodes are gone by then: the last joining node knows none of the members."""

    async def scenario(world: SimulatedCluster) -> None:
        async with client_of(world, "client", world.hosts[:2], deadline=8.0) as client:
            await write_keys(client, 20)
            await add_voter(world, world.hosts[1])
            await add_voter(world, world.hosts[2])
            await change(world, Remove(world.hosts[0].id))
            await until(lambda: current_leader(world) is not world.hosts[0])
            await world.hosts[0].stop()
            await add_voter(world, world.hosts[3])
            await write_keys(client, 5)
            for host in world.hosts[1:]:
                assert host.node is not None
                await until(
                    lambda: len({each.node.applied(META_GROUP) for each in world.hosts if each.node}) == 1
                )

    run_scenario(scenario, seed=1, nodes=1, non_members=3)
    run_scenario(scenario, seed=2, nodes=1, non_members=3, retention=Retention(entries=5, keep_entries=0))


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(2))
def test_a_voter_removed_while_isolated_learns_it_and_stops(seed: int) -> None:
    run_scenario(remove_while_isolated(learner=False), seed=seed, non_members=1)


def test_a_learner_removed_while_isolated_learns_it_and_stops() -> None:
    run_scenario(remove_while_isolated(learner=True), seed=1, non_members=1)


def remove_while_isolated(*, learner: bool) -> Scenario:
    """A learner never asks for votes, which is when a voter is told."""

    async def scenario(world: SimulatedCluster) -> None:
        lost = world.hosts[3]
        await change(world, AddLearner(as_member(lost)))
        await lost.bootstrap(world.membership)
        await lost.start()
        await until(lambda: not lost.joins)
        if not learner:
            await until(lambda: any(peer.id == lost.id and peer.ready for peer in _peers(world)))
            await change(world, Promote(lost.id))
        others = [host.name for host in world.hosts if host is not lost]
        world.network.partition([lost.name], others)
        await change(world, Remove(lost.id))
        await asyncio.sleep(3 * world.settings.election_timeout / 1e6)  # so the leader gives up telling it
        terms = {host.node.status().term for host in world.hosts[:3] if host.node}
        world.network.heal()
        assert lost.node is not None
        node = lost.node
        await until(lambda: not node.status().is_member)
        assert any("was removed from cluster" in text for text in node.impairments)
        async with client_of(world, "client", [lost], deadline=8.0) as client:
            await client.call(KeyValue.put, "moved", b"on")  # it names a node that knows better
        error = await lost.death()
        assert isinstance(error, BaseExceptionGroup)
        assert error.subgroup(Removed) is not None, error
        assert {host.node.status().term for host in world.hosts[:3] if host.node} == terms, (
            "it disturbed others"
        )

    return scenario


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_a_removed_leader_answers_its_clients_first(seed: int) -> None:
    async def scenario(world: SimulatedCluster) -> None:
        old = current_leader(world)
        async with client_of(world, "client", [old], deadline=8.0) as client:
            await client.call(KeyValue.put, "a", b"1")
            calls = [asyncio.create_task(client.outcome(KeyValue.put, f"k{n}", b"2")) for n in range(50)]
            await change(world, Remove(old.id))
            outcomes = await asyncio.gather(*calls)
            assert not [each for each in outcomes if isinstance(each, CallFailed)], outcomes
            await client.call(KeyValue.put, "b", b"3")
        error = await old.death()
        assert isinstance(error, BaseExceptionGroup)
        assert error.subgroup(Removed) is not None, error

    run_scenario(scenario, seed=seed)


@pytest.mark.medium
@scenario_test(seed=1, retention=Retention(entries=1, keep_entries=0))
async def test_a_removed_node_that_is_started_again_stops_again(world: SimulatedCluster) -> None:
    """Also when its log begins after the removal: it does not take itself for a joining node."""

    old = next(host for host in world.hosts if host is not current_leader(world))
    await change(world, Remove(old.id))
    for _ in range(2):
        before = world.loop.time()
        await old.death()
        assert world.loop.time() - before >= STOPS_AFTER * world.settings.election_timeout / 1e6 - 3
        await old.start()
    await old.death()


@scenario_test(seed=1, non_members=1)
async def test_a_joining_node_that_no_member_contacts_waits(world: SimulatedCluster) -> None:
    early = world.hosts[3]
    await early.bootstrap(world.membership)
    await early.start()
    await asyncio.sleep(5 * STOPS_AFTER)
    assert any("has yet to hear from a leader" in text for text in early.node.impairments)
    await change(world, AddLearner(as_member(early)))
    await until(lambda: not early.joins)
    assert not early.node.impairments
