"""How the nodes of a simulated cluster agree on one hash seed, and take turns to restart with it."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftlog import Machine, command
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import LEVEL, LOGS_SECRETS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import OtherHashSeed
from raftlog.machine.builtin.secret_table import declaration_of
from statemachines.kv import KeyValue
from tests.integration.groups.machines import Purse, add_machine
from tests.support.cluster import client_of, leader_of, node_of, run_cluster, wait_for_leader
from tests.support.logs import Log, sessionless
from tests.support.polling import until

START_SECONDS = 3


class Tips(Machine):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


@asynccontextmanager
async def restartable(world, *, have_seeds=True):
    """Start the nodes again as `raftlog serve` runs them. Yield how many nodes were down at each restart."""
    down, restarts = set(), []

    async def supervise(host):
        while True:
            seed = await until(lambda: host.wanted_hash_seed, timeout=None)
            down.add(host)
            restarts.append(len(down))
            await host.stop()
            await asyncio.sleep(START_SECONDS)
            host.hash_seed = seed
            await host.start()
            down.remove(host)

    await world.stop()
    world.level = LEVEL
    for host in world.hosts:
        host.hash_seed = (100 + host.id) * have_seeds
    await world.start_again()
    async with asyncio.TaskGroup() as tasks:
        supervisors = [tasks.create_task(supervise(host)) for host in world.hosts]
        yield restarts
        for supervisor in supervisors:
            supervisor.cancel()


async def common_seed(world, hosts=()):
    """Wait until all nodes serve with one seed, and return that seed."""
    hosts = hosts or world.hosts
    await until(lambda: len({host.hash_seed for host in hosts}) == 1 and hosts[0].hash_seed, timeout=120)
    await until(lambda: all(host.node and host.node.serving for host in hosts))
    return hosts[0].hash_seed


def logged_seeds(world, group):
    return {node_of(host).replica(group).applier.tables.secrets.hash_seed for host in world.hosts}


def test_an_applier_stops_before_an_entry_of_another_seed():
    log, applier = Log(), Applier(Tips)
    applier.hash_seed = 4
    applier.apply(log.entry(declaration_of(b"secret", 5)))
    with pytest.raises(OtherHashSeed):
        applier.apply(entry := log.entry(sessionless(Tips.add.call.encode())))
    applier.hash_seed = 5
    applier.apply(entry)
    assert applier.machine.total == 1


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("nodes", [3, 5])
def test_after_an_upgrade_the_followers_restart_in_turn_and_no_write_waits_for_them(seed, nodes):
    async def scenario(world):
        async with restartable(world) as restarts, client_of(world, "client", deadline=2.5) as client:
            leader, count = await wait_for_leader(world), 0
            converging = asyncio.create_task(common_seed(world))
            while not converging.done():
                assert await client.call(Tips.add) == (count := count + 1)
                await asyncio.sleep(0.1)
            assert logged_seeds(world, META_GROUP) == {converging.result()} == {100 + leader.id}
        assert restarts == [1] * (nodes - 1)

    run_cluster(scenario, seed=seed, machine=Tips, nodes=nodes, level=LOGS_SECRETS - 1)


def test_one_of_two_voters_restarts_without_waiting_for_a_turn():
    async def scenario(world):
        async with restartable(world):
            follower = await until(
                lambda: next((host for host in world.hosts if node_of(host).hash_seeds.awaits_restart), None),
                interval=0.001,
            )
            await until(lambda: follower.wanted_hash_seed, timeout=0.02, interval=0.001)
            await common_seed(world)

    run_cluster(scenario, machine=Tips, nodes=2, level=LOGS_SECRETS - 1)


def test_a_leader_without_a_seed_generates_one():
    async def scenario(world):
        async with restartable(world, have_seeds=False):
            assert await common_seed(world) in logged_seeds(world, META_GROUP)

    run_cluster(scenario, machine=Tips, level=LOGS_SECRETS - 1)


def test_a_dead_voter_delays_a_restart_but_does_not_prevent_it():
    async def scenario(world):
        async with restartable(world):
            await until(lambda: any(node_of(host).hash_seeds.awaits_restart for host in world.hosts))
            dead = next(host for host in world.hosts if host is not leader_of(world))
            await dead.crash()
            await common_seed(world, [host for host in world.hosts if host is not dead])

    run_cluster(scenario, machine=Tips, level=LOGS_SECRETS - 1)


@pytest.mark.parametrize("seed", range(4))
def test_a_ready_made_cluster_gets_its_seed_with_the_first_class_of_a_user(seed):
    async def scenario(world):
        async with restartable(world) as restarts, client_of(world, "client", deadline=30) as client:
            await wait_for_leader(world)
            await asyncio.sleep(5)
            assert (restarts, logged_seeds(world, META_GROUP)) == ([], {0})
            group = await add_machine(world, "purse", Purse)
            assert await client.machine("purse").call(Purse.add, "a", 1) == 100
            # The first command has run under the cluster's seed.
            assert any(
                host.node and host.node.replica(group).applier.tables.secrets.hash_seed
                for host in world.hosts
            )
            chosen = await common_seed(world)
            assert logged_seeds(world, META_GROUP) == logged_seeds(world, group) == {chosen}
        assert restarts == [1, 1]

    run_cluster(scenario, seed=seed, machine=KeyValue, first_level=LEVEL)


@pytest.mark.parametrize("seed", range(4))
def test_an_upgraded_group_goes_on_until_its_leader_has_the_seed(seed):
    async def scenario(world):
        group = await add_machine(world, "purse", Purse)
        async with restartable(world) as restarts, client_of(world, "client", deadline=2.9) as client:
            await until(lambda: all(host.node.serving for host in world.hosts))
            converging, count = asyncio.create_task(common_seed(world)), 0
            while not converging.done():
                assert await client.machine("purse").call(Purse.add, "a", 1) == (count := count + 100)
                await asyncio.sleep(0.1)
            await until(lambda: logged_seeds(world, group) == {converging.result()})
        assert restarts == [1, 1]

    run_cluster(scenario, seed=seed, machine=KeyValue, level=LOGS_SECRETS - 1)


def test_an_embedded_node_goes_on_under_its_own_seed_and_warns():
    async def scenario(world):
        await world.stop()
        world.level, (first, *others) = LEVEL, world.hosts
        for host in others:
            host.hash_seed = 7
        await world.start_again()
        await asyncio.sleep(10)
        if leader_of(world) is first:
            await node_of(first).transfer(META_GROUP, None)
        await until(lambda: logged_seeds(world, META_GROUP) == {7})
        async with client_of(world, "client") as client:
            await client.call(Tips.add)
        await until(lambda: node_of(first).replica(META_GROUP).applier.machine.total == 1)
        assert not first.wanted_hash_seed
        assert sum("another hash seed" in line for line in world.log) == 1

    run_cluster(scenario, machine=Tips, level=LOGS_SECRETS - 1)
