"""Where a subscription begins (`start=NOW`) and ends (`until=`)."""

import asyncio
import gc

import pytest

from raftlog import NOW, CallFailed, Level
from tests.integration.groups.machines import Notes, Written, add_machine, remove_machine
from tests.integration.simulated.support import Said, next_words, say, scenario_test, words
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of


@scenario_test(seed=1)
async def test_now_skips_all_that_was_answered_also_through_a_follower_that_lags(world, client):
    await say(client, 1, 3)
    lagging = follower_of(world)
    async with client_of(world, "reader", [lagging], follow=False, level=Level.LOCAL) as reader:
        world.network.slow(leader_of(world).name, lagging.name, 600_000)
        await say(client, 4, 6)
        async with reader.subscribe(Said, start=NOW) as said:
            await say(client, 7, 9)
            assert await next_words(said, 3) == words(7, 9)


@pytest.mark.medium
@scenario_test(seed=2)
async def test_now_is_fixed_on_entering_whichever_nodes_fail_before_the_first_wait(world, client):
    for turn in range(1, 7):
        await say(client, 0, 0)
        before = leader_of(world)
        await before.crash()
        async with client.subscribe(Said, start=NOW) as said:
            saved = said.position
            await before.start()
            await say(client, turn, turn)
            after = leader_of(world)
            await after.crash()
            assert await next_words(said, 1) == words(turn, turn)
            assert await next_words(client.subscribe(Said, start=saved), 1) == words(turn, turn)
            await after.start()


@scenario_test(seed=3)
async def test_a_leader_that_was_cut_off_does_not_say_when_now_is(world, client):
    await say(client, 1, 1)
    alone = leader_of(world)
    async with client_of(world, "reader", [alone], follow=False, deadline=3.0) as reader:
        world.network.partition([alone.name], [host.name for host in world.hosts if host is not alone])
        said = reader.subscribe(Said, start=NOW, until=asyncio.sleep(99))
        with pytest.raises(CallFailed, match="start=NOW"):
            await said.__aenter__()
        with pytest.raises(RuntimeError, match="once it is entered"):
            _ = said.position


@cluster_test()
async def test_now_is_that_of_the_machine_that_emits(world):
    async def check(calls):
        await calls.call(Notes.note, "before")
        async with calls.subscribe(Written, start=NOW) as written:
            await calls.call(Notes.note, "after")
            assert await anext(written) == Written("after")

    async with client_of(world, "early") as early:
        await add_machine(world, "notes", Notes)
        await add_machine(world, "archive", Notes)
        async with early.subscribe(Written, start=NOW) as written:  # its first request of all
            await early.call(Notes.note, "first")
            assert await anext(written) == Written("first")
        await check(early.machine("archive"))
        await remove_machine(world, "notes")
        await add_machine(world, "notes", Notes)
        notes = early.machine("notes")
        async with notes.subscribe(Written, start=NOW) as written:  # by a directory that is out of date
            await notes.call(Notes.note, "anew")
            assert await anext(written) == Written("anew")
        with pytest.raises(CallFailed, match="no state machine that emits Said"):
            await anext(early.subscribe(Said, start=NOW))


@scenario_test(seed=1)
async def test_until_ends_a_wait_also_while_no_node_answers(world, client):
    await say(client, 1, 2)
    assert [each.word async for each in client.subscribe(Said, until=asyncio.sleep(30))] == words(1, 2)
    await world.crash()
    async with asyncio.timeout(6):
        assert [each async for each in client.subscribe(Said, until=asyncio.sleep(1))] == []
    await world.start_again()


@scenario_test(seed=1)
async def test_the_subscriber_gets_the_error_of_until_and_the_client_goes_on(world, client):
    async def breaks():
        raise LookupError("of the socket")

    with pytest.raises(LookupError, match="of the socket"):
        await anext(client.subscribe(Said, until=breaks()))
    with pytest.raises(TypeError, match="something to await"):
        client.subscribe(Said, until=breaks)
    await say(client, 1, 1)


@scenario_test(seed=1)
async def test_a_subscription_that_ends_first_cancels_its_coroutine_and_no_shared_future(world, client):
    ended = []

    async def waits(name):
        try:
            await asyncio.sleep(999)
        finally:
            ended.append(name)

    await say(client, 1, 1)
    async with client.subscribe(Said, until=waits("closed")) as said:
        await anext(said)
    assert ended == ["closed"]
    await anext(client.subscribe(Said, until=waits("dropped")))
    gc.collect()
    await asyncio.sleep(1)
    assert ended == ["closed", "dropped"]

    shared = asyncio.get_running_loop().create_future()
    first, second = (client.subscribe(Said, until=shared) for _ in range(2))
    assert await anext(first) == await anext(second)
    await first.close()
    assert shared.cancel(), "it was still pending"
    assert [each async for each in second] == []
