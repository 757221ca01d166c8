"""`QueryWatch` on simulated clusters, and its blocking version on a real node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest.mock import patch

import pytest

from raftlog import BlockingClient, CallFailed, MachineFault
from raftlog.core.ids import META_GROUP
from raftlog.node.client_requests import ClientRequests
from raftlog.transport.client.frames import MAX_FRAME_CALLS
from raftlog.transport.client.watching import POLL_SECONDS
from statemachines.kv import KeyValue
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of, wait_for_leader
from tests.support.placement import add_placed, split_machine
from tests.support.polling import wait_until
from tests.support.processes import serving_node, succeed
from tests.support.stock import NoSuchItem, Stock


async def assert_quiet(watch, seconds=3 * POLL_SECONDS):
    with pytest.raises(TimeoutError):
        await watch.get(seconds)


async def follow_until(watch, last):
    results = [await watch.get(15)]
    while results[-1] != last:
        results.append(await watch.get(15))
    return results


@cluster_test(machine=Stock)
async def test_a_watch_yields_each_different_result_and_declared_errors(world):
    async with client_of(world, "c") as client, client.watch(Stock.count, item="tea") as watch:
        missing = await watch.get()
        assert (type(missing), missing.item) == (NoSuchItem, "tea")
        await client.call(Stock.put, "tea", 1)
        assert await watch.get(0.1) == 1
        await client.call(Stock.put, "tea", 1)
        await client.call(Stock.put, "milk", 2)
        await assert_quiet(watch)
        await client.call(Stock.put, "tea", None)
        assert isinstance(await watch.get(0.1), NoSuchItem)
        with pytest.raises(TypeError, match="only a query"):
            client.watch(Stock.put, "tea", 1)


@cluster_test(machine=Stock)
async def test_a_slow_watcher_skips_results_and_gets_the_last(world):
    async with client_of(world, "c") as client:
        watch = client.watch(Stock.total)
        assert await watch.get() == 0
        await assert_quiet(watch, 0.1)
        for count in range(1, 20):
            await client.call(Stock.put, "tea", count)
        held, last = await follow_until(watch, 19)  # the node may run the query after any of the writes
        assert 0 < held < last


@pytest.mark.medium
@cluster_test(machine=Stock)
async def test_a_client_starts_more_watches_at_once_than_fit_into_a_frame(world):
    async with client_of(world, "c") as client:
        watches = [client.watch(Stock.count, "tea") for _ in range(MAX_FRAME_CALLS + 1)]
        await client.call(Stock.put, "tea", 1)
        assert set(await asyncio.gather(*(watch.get() for watch in watches))) == {1}


@cluster_test(machine=Stock)
async def test_a_watch_goes_on_after_a_fault_of_its_query(world):
    async with client_of(world, "c") as client:
        watch = client.watch(Stock.share, "tea")
        assert await watch.get() == 1
        await client.call(Stock.put, "tea", 0)
        with pytest.raises(MachineFault):
            await watch.get()
        await assert_quiet(watch)
        await client.call(Stock.put, "tea", 2)
        assert await watch.get(0.1) == 0.5


@pytest.mark.parametrize("fault", ["crash", "stop", "isolate", "hang"])
@cluster_test(machine=Stock)
async def test_a_watch_follows_a_failover(world, fault):
    async with client_of(world, "c") as client:
        watch, old = client.watch(Stock.total), leader_of(world)
        others = [host for host in world.hosts if host is not old]
        assert await watch.get() == 0
        await assert_quiet(watch, 1)
        match fault:
            case "crash" | "stop":
                await getattr(old, fault)()
            case "isolate":
                world.network.isolate(old.name, [host.name for host in others])
            case _:
                world.network.hang(old.name)
        await wait_for_leader(world, among=others)
        async with client_of(world, "writer", others) as writer:
            await writer.call(Stock.put, "tea", 1)
        assert await watch.get(POLL_SECONDS + 2) == 1
        world.network.heal()
        if fault == "hang":
            world.network.resume(old.name)


@cluster_test(machine=Stock)
async def test_timeouts_of_get_do_not_renew_the_deadline_for_finding_the_groups(world):
    async with client_of(world, "c", deadline=2) as client:
        world.network.isolate("c", [host.name for host in world.hosts])
        watch = client.machine("stock").watch(Stock.total)

        async def wait_in_short_steps():
            for _ in range(2 + 2 * round(POLL_SECONDS)):
                await assert_quiet(watch, 1)

        with pytest.raises(CallFailed):
            await wait_in_short_steps()
        world.network.heal()


@pytest.mark.parametrize("is_client_cut", [False, True])
@pytest.mark.parametrize("pause", [0.1, POLL_SECONDS - 0.2])
@cluster_test(machine=Stock)
async def test_a_watcher_learns_in_time_that_it_is_cut_off(world, is_client_cut, pause):
    node = follower_of(world)
    async with client_of(world, "c", [node], follow=False, deadline=2) as client:
        watch = client.watch(Stock.total)
        assert await watch.get() == 0
        await assert_quiet(watch, pause)
        cut = "c" if is_client_cut else node.name
        world.network.isolate(cut, [host.name for host in world.hosts if host.name != cut])
        with pytest.raises(CallFailed):
            await watch.get(2 + 2 * POLL_SECONDS)
        world.network.heal()
        await asyncio.sleep(5)
        assert await watch.get(5) == 0
        await client.call(Stock.put, "tea", 1)
        assert await watch.get(5) == 1


@cluster_test()
async def test_watches_of_a_key_and_of_all_shards_go_through_splits(world):
    await add_placed(world, "stock", Stock)
    async with client_of(world, "c", deadline=15) as client:
        await client.call(Stock.put, "tea", 0)
        watches = client.watch(Stock.count, "tea"), client.watch(Stock.total)
        count = 0
        for shards in (2, 4):
            readers = [asyncio.create_task(follow_until(watch, 1000 * shards)) for watch in watches]
            split = asyncio.create_task(split_machine(world, "stock", shards))
            while not split.done():
                await client.call(Stock.put, "tea", count := count + 1)
                await asyncio.sleep(0.1)
            await client.call(Stock.put, "tea", count := 1000 * shards)
            for results in await asyncio.gather(*readers):
                assert len(results) > 2
                assert results == sorted(set(results))
        for number, item in enumerate("abcdefgh", 1):
            await client.call(Stock.put, item, 1)
            assert await watches[1].get(1) == count + number


@cluster_test(machine=Stock)
async def test_a_watch_polls_a_node_that_holds_no_poll_a_few_times_a_second(world):
    with patch.object(ClientRequests, "hold_polls", side_effect=lambda group, polls: polls) as poll:
        for host in world.hosts:
            host.node.hold_polls = poll
        async with client_of(world, "c") as client:
            watch = client.watch(Stock.total)
            assert await watch.get() == 0
            await assert_quiet(watch, 5)
            await client.call(Stock.put, "tea", 1)
            assert await watch.get(0.5) == 1
    assert 10 < poll.call_count < 30


@cluster_test(machine=Stock)
async def test_short_timeouts_of_get_do_not_renew_the_pause_after_repeated_results(world):
    async with client_of(world, "c") as client:
        watch = client.watch(Stock.total)
        assert await watch.get() == 0
        await assert_quiet(watch, POLL_SECONDS + 1)
        for _ in range(2):
            await assert_quiet(watch, 0.1)
            leader_of(world).node.replica(META_GROUP).watches.end()  # the retry gets the same result
        await assert_quiet(watch, 0.1)
        await client.call(Stock.put, "tea", 1)
        results = []
        for _ in range(10):
            with suppress(TimeoutError):
                results.append(await watch.get(0.1))
        assert results == [1]


@cluster_test(machine=Stock)
async def test_closing_a_watch_or_its_client_ends_the_loop_at_once(world):
    async def collect(watch):
        return [result async for result in watch]

    async with client_of(world, "c") as client:
        watches = client.watch(Stock.total), client.watch(Stock.total)
        loops = [asyncio.create_task(collect(watch)) for watch in watches]
        await asyncio.sleep(1)
        began = world.loop.time()
        await watches[0].close()
        assert await loops[0] == [0]
    assert await loops[1] == [0]
    assert world.loop.time() - began < 0.5
    with pytest.raises(EOFError):
        await watches[1].get()


@pytest.mark.real
@pytest.mark.medium
def test_a_blocking_watch_times_out_and_another_thread_stops_it(tmp_path):
    with serving_node(tmp_path / "n1") as address:
        succeed("init", address)
        with BlockingClient(address, deadline="1min") as client, ThreadPoolExecutor() as threads:
            watch = client.watch(KeyValue.get, "greeting")
            assert watch.get() is None
            with pytest.raises(TimeoutError):
                watch.get("20ms")
            client.call(KeyValue.put, "greeting", "hello")
            assert watch.get().text == "hello"
            loop = threads.submit(list, watch)
            wait_until(loop.running)
            watch.close()
            assert loop.result(60) == []
