"""One client for all machines of a cluster: each call reaches its own, whatever the client knew before."""

import asyncio

import pytest

from raftlog import CallFailed, Ok, SubscriptionRefused
from raftlog.machine.builtin.groups import Groups
from raftlog.machine.calls import encode_call
from raftlog.testing.client_link import SimDialer
from tests.integration.groups.machines import (
    Notes,
    Purse,
    Written,
    add_machine,
    leader_in,
    leaders,
    remove_machine,
)
from tests.support.cluster import (
    SimulatedCluster,
    client_of,
    cluster_test,
    leader_of,
    node_of,
    wait_for_equal_states,
)
from tests.support.polling import until
from tests.support.tally import Tally


@pytest.mark.medium
@cluster_test()
async def test_first_call_of_any_kind_finds_its_machine(world: SimulatedCluster) -> None:
    await add_machine(world, "purse", Purse)
    await add_machine(world, "notes", Notes)

    async def in_a_pipeline(client) -> list[int]:
        async with client.pipeline() as pipeline:
            return await asyncio.gather(*(pipeline.call(Purse.add, "x", 1) for _ in range(3)))

    for number, (first_call, answer) in enumerate(
        [
            (lambda client: client.call(Purse.add, "x", 1), 100),
            (lambda client: client.call(Purse.read, "x"), 100),
            (lambda client: client.outcome(Purse.add, "x", 1), Ok(200)),
            (lambda client: client.call_many(Purse.read, [("x",)] * 2), [Ok(200)] * 2),
            (in_a_pipeline, [300, 400, 500]),
            (lambda client: client.machine("Purse").call(Purse.read, "x"), 500),
            (lambda client: client.call(Tally.add, "x", 1), 1),
        ]
    ):
        async with client_of(world, f"c{number}") as client:
            assert await first_call(client) == answer
    async with client_of(world, "c", session=False) as client:
        lines, position = await client.call_with_position(Notes.all)
        await client.call(Notes.note, "a")
        assert (lines, await anext(client.subscribe(Written, start=position))) == ([], Written("a"))


@pytest.mark.medium
@cluster_test()
async def test_client_that_is_older_than_a_machine_finds_it_and_keeps_its_session(
    world: SimulatedCluster,
) -> None:
    async with client_of(world, "c") as client, client.pipeline() as pipeline:
        assert [await client.call(Tally.add, "x", 1), await pipeline.call(Tally.add, "x", 1)] == [1, 2]
        await add_machine(world, "purse", Purse)
        assert await asyncio.gather(*(pipeline.call(Tally.add, "x", 1) for _ in range(3))) == [3, 4, 5]
        assert await asyncio.gather(client.call(Purse.add, "x", 1), client.call(Tally.add, "x", 1)) == [
            100,
            6,
        ]
        await add_machine(world, "notes", Notes)
        assert await client.call(Notes.note, "a") == 1
        assert node_of(leader_of(world)).measures().groups[0].sessions == 2
        with pytest.raises(CallFailed, match="no order between state machines"):
            await pipeline.call(Purse.add, "x", 1)


@cluster_test()
async def test_second_machine_of_a_class_gets_only_calls_that_name_it(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    await add_machine(world, "archive", Notes)
    async with client_of(world, "c") as client, client_of(world, "d", machine="archive") as archive:
        await client.call(Notes.note, "new")
        await archive.call(Notes.note, "old")
        assert await client.machine("archive").call(Notes.all) == ["old"]
        assert await anext(client.subscribe(Written)) == Written("new")
        assert await anext(client.machine("archive").subscribe(Written)) == Written("old")
        await remove_machine(world, "notes")
        with pytest.raises(CallFailed, match="name one of archive"):
            await client.call(Notes.note, "not for the archive")
        with pytest.raises(
            CallFailed, match=r"no state machine 'nots'; it has: tally \(Tally\), archive \(Notes\)"
        ):
            await client.machine("nots").call(Notes.all)


@cluster_test()
async def test_machine_that_is_added_anew_is_empty_and_ends_old_subscriptions(
    world: SimulatedCluster,
) -> None:
    old = await add_machine(world, "notes", Notes)
    async with client_of(world, "c") as client:
        await client.call(Notes.note, "a")
        subscription = client.subscribe(Written)
        await anext(subscription)
        await remove_machine(world, "notes")
        assert await add_machine(world, "notes", Notes) > old
        assert await client.call(Notes.note, "b") == 1
        with pytest.raises(SubscriptionRefused, match="was removed"):
            await anext(subscription)


@pytest.mark.medium
@cluster_test()
async def test_client_has_one_stream_a_node_and_survives_the_loss_of_one(world: SimulatedCluster) -> None:
    groups = [await add_machine(world, f"purse{number}", Purse) for number in range(8)]
    await until(lambda: set(leaders(world).values()) == {3})
    async with client_of(world, "c") as client:

        async def add_to_all() -> list[int]:
            return await asyncio.gather(
                *(client.machine(f"purse{n}").call(Purse.add, "x", 1) for n in range(8))
            )

        assert [await add_to_all(), await add_to_all()] == [[100] * 8, [200] * 8]
        dialed, dialer = [], client._dialer
        dialer.dial = lambda address: dialed.append(address) or SimDialer.dial(dialer, address)
        assert len([each for each in client._router._links._streams.values() if each.end_reason is None]) == 3
        assert (await add_to_all(), dialed) == ([300] * 8, [])
        await leader_in(world, groups[0]).crash()
        client._deadline = 15.0
        assert await add_to_all() == [400] * 8


@pytest.mark.medium
@cluster_test()
async def test_node_that_has_not_heard_of_a_machine_yet_does_not_refuse_its_subscribers(
    world: SimulatedCluster,
) -> None:
    leader = leader_of(world)
    lagging = next(host for host in world.hosts if host is not leader)
    await wait_for_equal_states(world)
    world.network.slow(leader.name, lagging.name, 600_000)
    await node_of(leader).machines.add("notes", f"{Notes.__module__}:Notes", Notes)
    async with client_of(world, "c") as client, client_of(world, "d", [lagging], follow=False) as reader:
        subscriptions = reader.subscribe(Written), reader.machine("notes").subscribe(Written)
        *events, _ = await asyncio.gather(*map(anext, subscriptions), client.call(Notes.note, "a"))
        assert events == [Written("a")] * 2


@pytest.mark.medium
@cluster_test()
async def test_lagging_node_does_not_take_a_name_for_that_of_a_removed_machine(
    world: SimulatedCluster,
) -> None:
    await add_machine(world, "notes", Purse)
    leader = leader_of(world)
    lagging = next(host for host in world.hosts if host is not leader)
    await until(lambda: node_of(lagging).serves(1))
    world.network.slow(leader.name, lagging.name, 600_000)
    await node_of(leader).machines.remove("notes")
    await node_of(leader).machines.add("notes", f"{Notes.__module__}:Notes", Notes)
    async with client_of(world, "c") as client, client_of(world, "d", [lagging], follow=False) as reader:
        subscription = reader.machine("notes").subscribe(Written)
        event, _ = await asyncio.gather(anext(subscription), client.call(Notes.note, "a"))
        assert event == Written("a")


@cluster_test()
async def test_node_that_was_cut_off_before_a_machine_came_sends_its_subscribers_on(
    world: SimulatedCluster,
) -> None:
    await wait_for_equal_states(world)
    alone = next(host for host in world.hosts if host is not leader_of(world))
    world.network.partition([alone.name], [host.name for host in world.hosts if host is not alone])
    await node_of(leader_of(world)).machines.add("notes", f"{Notes.__module__}:Notes", Notes)
    async with client_of(world, "c") as client, client_of(world, "d", [alone]) as reader:
        await client.call(Notes.note, "a")
        assert await anext(reader.subscribe(Written)) == Written("a")


@cluster_test()
async def test_client_stops_asking_for_a_session_in_a_group_that_has_ended(world: SimulatedCluster) -> None:
    await add_machine(world, "notes", Notes)
    async with client_of(world, "c") as client:
        assert await client.call(Notes.all) == []
        await remove_machine(world, "notes")
        with pytest.raises(CallFailed, match="no state machine of the class Notes"):
            await client.call(Notes.note, "a")
        await asyncio.sleep(1.0)
        engines = [engine for engine, _ in client._router._engines.values()]
        assert not any(engine.has_calls() or engine.has_calls_in_flight for engine in engines)


@cluster_test()
async def test_clients_cannot_change_the_list(world: SimulatedCluster) -> None:
    group = await add_machine(world, "purse", Purse)
    async with client_of(world, "c") as client:
        with pytest.raises(CallFailed):
            await client.options(machine=2).execute(encode_call(Groups.remove, group))
    await asyncio.sleep(1)
    assert leader_in(world, group) is not None
