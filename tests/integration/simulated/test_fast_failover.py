"""Elections that lost connections cause, or must not cause, on whole nodes in virtual time."""

import asyncio

import pytest

from raftlog import Level
from tests.integration.groups.machines import leader_in, with_idle_groups
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of, node_of, read, run_cluster
from tests.support.polling import until
from tests.support.tally import Tally


def core_of(host, group=0):
    return node_of(host).replica(group).raft


def has_lease(world, role):
    role.state.now = world.clock.monotonic()
    return role.has_lease


async def pause_after_a_crash(world):
    """Crash the leader under load, and return the longest time that a write took."""
    waits = []

    async def write(client, end):
        while (begun := world.loop.time()) < end:
            await client.call(Tally.add, "x", 1)
            waits.append(world.loop.time() - begun)

    await asyncio.sleep(2)
    async with client_of(world, "c") as client, asyncio.TaskGroup() as tasks:
        tasks.create_task(write(client, world.loop.time() + 0.3))
        await asyncio.sleep(0.2 + world.random.random() / 20)
        await leader_of(world).crash()
    return max(waits)


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", range(10))
def test_writes_resume_long_before_an_election_timeout(seed, nodes):
    assert run_cluster(pause_after_a_crash, seed=seed, nodes=nodes) < 0.2


@pytest.mark.medium
@pytest.mark.parametrize("nodes", [3, 5])
def test_many_groups_split_no_vote(nodes):
    async def scenario(world):
        await with_idle_groups(world, 20)
        old = leader_in(world, 1)
        terms = {group: core_of(old, group).state.term for group in range(20) if core_of(old, group).leads}
        await old.crash()
        await until(lambda: all(leader_in(world, group) for group in terms), timeout=0.2)
        assert {core_of(leader_in(world, group), group).state.term - terms[group] for group in terms} == {1}
        assert len({leader_in(world, group) for group in terms}) > 1

    run_cluster(scenario, nodes=nodes)


@pytest.mark.medium
@cluster_test()
async def test_ten_minutes_of_single_resets_cause_no_election(world):
    term, end = core_of(leader_of(world)).state.term, world.loop.time() + 600
    while world.loop.time() < end:
        await asyncio.sleep(world.random.expovariate(5))
        world.random.choice(world.network._connections).sever("reset")
    assert {core_of(host).state.term for host in world.hosts} == {term}


@pytest.mark.parametrize("is_shared", [False, True], ids=["one follower", "a proxy for all"])
@cluster_test()
async def test_refused_connections_without_a_connected_majority_cause_no_election(world, is_shared):
    world.network.resets = "crashes and cuts"
    leader = leader_of(world)
    term = core_of(leader).state.term
    for _ in range(10):
        await asyncio.sleep(2 + world.random.random())
        world.network.partition(
            *([host.name] for host in (world.hosts if is_shared else (leader, follower_of(world))))
        )
        await asyncio.sleep(world.random.random() / 4)
        world.network.heal()
    assert {core_of(host).state.term for host in world.hosts} == {term}


@cluster_test()
async def test_a_leader_has_a_lease_only_while_lease_reads_are_in_use(world):
    leader = leader_of(world)
    await asyncio.sleep(3)
    assert not has_lease(world, core_of(leader).role)
    await read(node_of(leader), level=Level.LEASE)
    await asyncio.sleep(9)
    assert has_lease(world, core_of(leader).role)
    await asyncio.sleep(2)
    assert not has_lease(world, core_of(leader).role)


@cluster_test()
async def test_a_lease_outlasts_refused_connections(world):
    world.network.resets = "crashes and cuts"
    await asyncio.sleep(3)
    old = leader_of(world)
    role, others = core_of(old).role, [host for host in world.hosts if host is not old]
    await read(node_of(old), level=Level.LEASE)
    assert has_lease(world, role)
    world.network.isolate(old.name, [host.name for host in others])
    await until(lambda: any(core_of(host).leads for host in others), timeout=1.15)
    assert not has_lease(world, role)


@cluster_test()
async def test_a_forward_that_a_reset_has_lost_is_repeated_promptly(world):
    leader, follower = leader_of(world), follower_of(world)
    async with client_of(world, "c", [follower], follow=False) as client:
        await client.call(Tally.add, "x", 1)
        for total in range(2, 22):
            await asyncio.sleep(0.5)
            write = asyncio.create_task(client.options(deadline=0.5).call(Tally.add, "x", 1))
            await asyncio.sleep(world.random.random() / 300)
            world.random.choice([*world.network._across(leader.name, follower.name)]).sever("reset")
            assert await write == total


@cluster_test()
async def test_a_client_does_not_return_to_a_dead_leader_whose_address_is_silent(world):
    await asyncio.sleep(2)
    async with client_of(world, "c") as client:
        for _ in range(3):
            await client.call(Tally.add, "x", 1)
        old = leader_of(world)
        await old.crash()
        world.network.hang(old.name)
        await client.options(deadline=0.6).call(Tally.add, "x", 1)
