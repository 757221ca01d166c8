"""A call never runs in the first machine because its client, or its node, has not heard of the others yet."""

import asyncio
from contextlib import AsyncExitStack, suppress

import pytest

from raftlog import CallFailed, CallUnknown, Machine, command
from statemachines.held import LockLost, held
from statemachines.lock import Locks
from tests.integration.groups.machines import Notes, Purse, add_machine, remove_machine
from tests.support.cluster import SimulatedCluster, client_of, cluster_test, follower_of, leader_of, node_of
from tests.support.polling import until
from tests.support.tally import Tally


@cluster_test()
async def test_command_whose_link_was_lost_is_not_repeated_in_the_first_machine(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "c", deadline=15.0) as client:
        await client.call(Tally.add, "x", 1)
        await add_machine(world, "purse", Purse)
        gone = next(host for host in world.hosts if client._router.first.address == f"{host.name}:2")
        world.network.cut("c", gone.name)
        purse, tally = await asyncio.gather(client.outcome(Purse.add, "x", 1), client.call(Tally.add, "y", 1))
        assert (await client.call(Tally.read, "x"), tally) == (1, 1)
        assert isinstance(purse, CallUnknown)


@pytest.mark.medium
@pytest.mark.parametrize("method, arguments, answer", [(Purse.read, ("x",), 0), (Purse.add, ("x", 1), 100)])
@cluster_test()
async def test_node_that_lags_runs_no_call_in_the_first_machine(
    world: SimulatedCluster, method, arguments: tuple, answer: int
) -> None:
    lagging = follower_of(world)
    async with client_of(world, "c", [lagging], follow=False) as client:
        await client.call(Tally.add, "x", 1)
        await asyncio.sleep(1)
        world.network.slow(leader_of(world).name, lagging.name, 300_000)
        await node_of(leader_of(world)).machines.add("purse", f"{Purse.__module__}:Purse", Purse)
        assert not node_of(lagging).machines.listed.changes
        assert await client.call(method, *arguments) == answer
        assert await client.call(Tally.read, "x") == 1


@cluster_test()
async def test_directory_that_a_pipeline_has_got_binds_the_client_to_its_cluster(
    world: SimulatedCluster,
) -> None:
    """A cluster that is restored from a backup may give the same number to another machine."""
    await add_machine(world, "purse", Purse)
    await until(lambda: all(host.node.serves(1) for host in world.hosts))
    async with client_of(world, "c") as client:
        async with client.pipeline() as pipeline:
            await pipeline.call(Purse.add, "x", 1)
        assert client._router.options.cluster_id == node_of(world.hosts[0]).cluster_id


@cluster_test()
async def test_named_machine_rejects_the_method_of_another_machines_class(world: SimulatedCluster) -> None:
    await add_machine(world, "purse", Purse)
    async with client_of(world, "c") as client:
        assert await client.machine("purse").call(Purse.read, "x") == 0
        with pytest.raises(CallFailed, match="purse has the class Purse, and the method belongs to Tally"):
            await client.machine("purse").call(Tally.add, "x", 1)
        with pytest.raises(CallFailed, match="belongs to Tally"):
            async with client.machine("purse").pipeline() as pipeline:
                await pipeline.call(Tally.add, "x", 1)
        assert await client.call(Purse.read, "x") == 0


class Greets:
    @command
    def greet(self) -> str:
        return type(self).__name__


class Host(Greets, Machine):
    pass


class Guest(Greets, Machine):
    pass


class Stub(Machine):
    @command
    def greet(self) -> str:
        raise AssertionError("only clients have this class")


@cluster_test()
async def test_named_machine_takes_a_shared_method_and_a_clients_own_class(world: SimulatedCluster) -> None:
    await add_machine(world, "host", Host)
    await add_machine(world, "guest", Guest)
    async with client_of(world, "c") as client:
        assert await client.machine("guest").call(Guest.greet) == "Guest"
        assert await client.machine("guest").call(Stub.greet) == "Guest"


class Diary(Notes):
    """It has the methods of `Notes`."""


@cluster_test()
async def test_machine_with_a_name_of_its_own_takes_no_calls_from_a_subclass(world: SimulatedCluster) -> None:
    await add_machine(world, "diary", Diary)
    async with client_of(world, "c") as client:
        await client.call(Diary.note, "kept")
    await add_machine(world, "archive", Notes)
    async with client_of(world, "d") as client:
        with pytest.raises(CallFailed, match="name one of diary, archive"):
            await client.call(Diary.all)
        assert await client.machine("diary").call(Diary.all) == ["kept"]


@pytest.mark.medium
@cluster_test()
async def test_lock_of_a_removed_machine_is_lost_although_a_new_one_has_its_name(
    world: SimulatedCluster,
) -> None:
    await add_machine(world, "locks", Locks)
    async with client_of(world, "c") as client, AsyncExitStack() as block:
        old = await block.enter_async_context(held(client, "a", ttl=60, interrupt=False))
        await remove_machine(world, "locks")
        await add_machine(world, "locks", Locks)
        new = await client.call(Locks.acquire, "a", "another", "1min")
        assert new.token > old.token
        await until(lambda: old.lost)
        with suppress(LockLost):
            await block.aclose()
        assert (await client.call(Locks.holding, "a")).lease.holder == "another"
