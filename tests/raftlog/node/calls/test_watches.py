"""`Watches`: what watchers cost a node, its limits, and roles."""

import asyncio
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from msgspec.msgpack import decode, encode

from raftlog import CallFailed, encode_call
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.atomic.read_tracker import TableReadTracker
from raftlog.machine.result import Kind, Result
from raftlog.node.applying import watch_memory
from raftlog.node.calls import watch_budget, watches
from raftlog.server.services import Service
from raftlog.transport.client import watching
from raftlog.transport.client.frames import PROTOCOL_VERSION, ClientFrame, encode_client_frame
from raftlog.transport.client.link import LinkBroken
from statemachines.kv import KeyValue
from statemachines.topics import Topics
from tests.raftlog.server.access import support as access
from tests.raftlog.server.services.memory_link import MemoryConnection
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of
from tests.support.polling import until
from tests.support.stock import Stock, lone_poll, poll_frame


def counts_of(host):
    return host.node.replica(META_GROUP).counts


async def follow(watch, last):
    while await watch.get() != last:
        pass


@pytest.mark.parametrize("keeps_results", [True, False])
@cluster_test(machine=Stock)
async def test_equal_watches_share_a_run_on_a_follower_and_other_rows_cause_none(
    world, keeps_results, monkeypatch
):
    if not keeps_results:
        monkeypatch.setattr(watch_memory.WatchMemory, "room_for_result", lambda _: 0)
    node = follower_of(world)
    async with client_of(world, "c", [node], follow=False) as client:
        await client.call(Stock.put, "tea", 0)
        await client.watch(Stock.count, "tea").get()
        watchers = [asyncio.create_task(follow(client.watch(Stock.count, "tea"), 1)) for _ in range(50)]
        await asyncio.sleep(1)
        runs = counts_of(node).watch_runs
        assert (runs == 1) == keeps_results
        for count in range(100):
            await client.call(Stock.put, "milk", count)
            await asyncio.sleep(0.1)
        assert (counts_of(node).watch_runs, counts_of(node).watches) == (runs, 50)
        await client.call(Stock.put, "tea", 1)
        async with asyncio.timeout(0.2):
            await asyncio.gather(*watchers)
        assert (counts_of(node).watch_runs, counts_of(leader_of(world)).watch_runs) == (runs + 1, 0)
    await asyncio.sleep(4 * watching.POLL_SECONDS)
    assert node.node.replica(META_GROUP).watches is None


@cluster_test(machine=Stock)
async def test_costly_watches_leave_time_for_writers_and_cheap_watches(world):
    async def count_writes():
        ends, count = world.loop.time() + 3, 0
        while world.loop.time() < ends:
            await client.call(Stock.put, "tea", count := count + 1)
        return count

    async with client_of(world, "c", deadline=60) as client:
        alone = await count_writes()
        costly = [asyncio.create_task(follow(client.watch(Stock.total, 0.05, n), -1)) for n in range(40)]
        await asyncio.sleep(6)
        assert await count_writes() > 0.75 * alone
        cheap = client.watch(Stock.count, "tea")
        await cheap.get(0.2)
        await client.call(Stock.put, "tea", -1)
        assert await cheap.get(0.2) == -1
        async with asyncio.timeout(8):
            await asyncio.gather(*costly)


@cluster_test(machine=Stock)
async def test_many_results_share_the_checks_of_the_state_and_of_the_memory(world):
    def counted(owner, name):
        return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))

    items = [f"item-{number}" for number in range(400)]
    async with client_of(world, "c") as client:
        opened = [client.watch(Stock.count, item) for item in items]
        await asyncio.gather(*map(anext, opened))
        await client.call_many(Stock.put, [(item, count) for count, item in enumerate(items)])
        with counted(watches.Watches, "refresh") as refresh, counted(watch_memory.Outbox, "hold") as hold:
            assert await asyncio.gather(*map(anext, opened)) == list(range(len(items)))
    assert 0 < hold.call_count <= refresh.call_count < len(items) / 10


@cluster_test(machine=Stock)
async def test_results_of_one_frame_reach_their_watchers_in_any_order(world):
    random, items = Random(1), [f"item-{number}" for number in range(40)]
    async with client_of(world, "c") as client:
        opened = [client.watch(Stock.count, item) for item in items]
        await asyncio.gather(*map(anext, opened))
        waiting = asyncio.gather(*map(anext, opened))
        await asyncio.sleep(0.1)
        changes = random.sample([(item, count) for count, item in enumerate(items)], len(items))
        await client.call_many(Stock.put, changes)
        assert await waiting == list(range(len(items)))


@cluster_test(machine=Stock)
async def test_a_nearly_full_node_holds_a_part_of_a_frame(world, monkeypatch):
    monkeypatch.setattr(watching, "MAX_WATCHES", 3)
    async with client_of(world, "c") as client:
        opened = [client.watch(Stock.share, item) for item in "abcde"]
        results = await asyncio.gather(*map(anext, opened), return_exceptions=True)
    assert results[:3] == [1, 1, 1]
    assert [type(result) for result in results[3:]] == [CallFailed, CallFailed]


@pytest.mark.parametrize("is_costly, share", [(False, 1 / 3), (True, 1 / 8)])
def test_a_lane_gets_its_share_of_the_time_during_writes(is_costly, share):
    budget, spent = watch_budget.WatchBudget(watch_memory.WatchMemory(lambda: 0)), 0
    for now in range(0, 10_000_000, 1_000):
        budget.changed_at = now
        if budget.opens_at(is_costly) <= now:
            budget.pay(is_costly, 1_000, now + 1_000)
            spent += 1_000
    assert spent / now == pytest.approx(share, abs=0.01)


@cluster_test(machine=Stock)
async def test_a_background_run_does_not_answer_a_poll_that_came_after_a_write(world):
    def run_in_background(calls, caller):
        runs.append(world.loop.create_future())
        return runs[-1:]

    async def poll(done):
        assert held.refresh()
        held.add_polls([lone_poll(encode_call(Stock.total), watching.NOTHING, done)])
        await asyncio.sleep(0.01)

    runs, early, late = [], [], []
    old, new = Result(Kind.OK, b"\0"), Result(Kind.OK, b"\1")
    replica = leader_of(world).node.replica(META_GROUP)
    held = watches.Watches(
        replica.state, replica.counts, replica.watch_budget, run_in_background, lambda: True, lambda: None
    )
    async with client_of(world, "c") as client:
        await poll(early.append)
        await client.call(Stock.put, "tea", 1)
        await poll(late.append)
        runs[0].set_result(old)
        await asyncio.sleep(1)
        assert (early, late) == ([old], [])
        runs[1].set_result(new)
        await asyncio.sleep(0.01)
        assert late == [new]
    held.end()


@pytest.mark.parametrize("seen, rerun", [(None, 2), (2, 2), (1, 1)], ids=["new", "ahead", "same result"])
@pytest.mark.parametrize("comes_after_write", [True, False])
@cluster_test(machine=Stock, nodes=1)
async def test_a_poll_that_comes_during_a_rerun_gets_no_old_result_and_misses_no_write(
    world, seen, rerun, comes_after_write
):
    """The total is 1 in the first run, `rerun` in the second, and 3 after a write during the second."""

    def run_in_background(calls, caller):
        (result,) = replica.apply_queue.queries.ask_many(calls, None, caller)
        runs.append((future := world.loop.create_future(), result))
        return [future]

    async def poll(total, answers):
        digest = watching.NOTHING if total is None else watching.digest_of(Result(Kind.OK, encode(total)))
        assert held.refresh()
        held.add_polls(
            [lone_poll(encode_call(Stock.total), digest, lambda it: answers.append(decode(it.body)))]
        )
        await asyncio.sleep(0.001)

    async def finish_run():
        future, result = runs.pop(0)
        future.set_result(result)
        await asyncio.sleep(0.5)  # until the budget allows another run

    runs, early, late = [], [], []
    replica = leader_of(world).node.replica(META_GROUP)
    held = watches.Watches(
        replica.state, replica.counts, replica.watch_budget, run_in_background, lambda: True, lambda: None
    )
    async with client_of(world, "c") as client:
        await client.call(Stock.put, "tea", 1)
        await poll(None, early)
        await finish_run()
        await client.call(Stock.put, "milk", rerun - 1)
        await poll(1, early)
        assert len(runs) == 1
        if comes_after_write:
            await client.call(Stock.put, "milk", 2)
        await poll(seen, late)
        if not comes_after_write:
            await client.call(Stock.put, "milk", 2)
        await finish_run()
        assert (early, late) == ([1, 2][:rerun], [])
        await finish_run()
        assert late == [3]
    held.end()


@cluster_test(machine=Stock)
async def test_a_runaway_query_waits_for_its_share_even_if_it_has_ended_the_watches(world):
    def begin():
        return watches.Watches(
            replica.state, replica.counts, replica.watch_budget, run, lambda: True, lambda: None
        )

    def run(calls, caller):
        runs.append(body := calls[0][1])
        if body == cheap:
            return [Result(Kind.OK, b"\0")]
        caller.observe(lambda *_: world.loop.spend(1_100_000))(*calls[0])
        caller.end()
        return [FAULT]

    runaway, cheap = encode_call(Stock.total, 9), encode_call(Stock.total)
    runs, answers, replica = [], [], leader_of(world).node.replica(META_GROUP)
    begin().add_polls([lone_poll(runaway, watching.NOTHING, answers.append)])
    await asyncio.sleep(2)
    for seen in (watching.NOTHING, watching.digest_of(FAULT)):
        begin().add_polls([lone_poll(runaway, seen, answers.append)])
    begin().add_polls([lone_poll(cheap, watching.NOTHING, answers.append)])
    await asyncio.sleep(2)
    assert [answer.kind for answer in answers] == [Kind.FAILED, Kind.FAULT, Kind.OK]
    assert runs == [runaway, cheap]


@pytest.mark.parametrize("has_changed", [True, False])
@cluster_test(machine=Stock)
async def test_a_poll_waits_for_a_run_that_outlasts_it(world, has_changed):
    run, answers, result = world.loop.create_future(), [], Result(Kind.OK, b"\0")
    replica = leader_of(world).node.replica(META_GROUP)
    held = watches.Watches(
        replica.state, replica.counts, replica.watch_budget, lambda *_: [run], lambda: True, lambda: None
    )
    seen = watching.NOTHING if has_changed else watching.digest_of(result)
    held.add_polls([lone_poll(encode_call(Stock.total), seen, answers.append)])
    await asyncio.sleep(2.5 * watching.POLL_SECONDS)
    run.set_result(result)
    await asyncio.sleep(0.01)
    assert answers == [result if has_changed else watching.UNCHANGED]
    held.end()


@cluster_test(machine=Stock)
async def test_a_full_node_rejects_new_watches_and_keeps_the_others(world, monkeypatch):
    monkeypatch.setattr(watching, "MAX_WATCHES", 3)
    async with client_of(world, "c") as client:
        watchers = [asyncio.create_task(follow(client.watch(Stock.total), 1)) for _ in range(3)]
        await asyncio.sleep(1)
        late = client.watch(Stock.total)
        with pytest.raises(CallFailed, match="already has 3 watches"):
            await late.get(0.5)
        await asyncio.sleep(2 * watching.POLL_SECONDS)
        await client.call(Stock.put, "tea", 1)
        await asyncio.gather(*watchers)
        assert await late.get() == 1


@cluster_test(machine=Stock)
async def test_watches_that_come_and_go_do_not_fill_a_node(world, monkeypatch):
    monkeypatch.setattr(watching, "MAX_WATCHES", 3)
    for _ in range(10):
        async with client_of(world, "c") as client, client.watch(Stock.total) as watch:
            assert await watch.get() == 0
            with suppress(TimeoutError):
                await watch.get(0.05)


@cluster_test(machine=Stock)
async def test_large_arguments_fill_the_memory_until_their_watchers_leave(world, monkeypatch):
    monkeypatch.setattr(watch_memory, "MAX_BYTES", 80_000)
    items = [letter * 10_000 for letter in "abcdefghij"]
    async with client_of(world, "c") as client:
        watchers = [asyncio.create_task(follow(client.watch(Stock.share, item), -1)) for item in items[:3]]
        await asyncio.sleep(1)
        with pytest.raises(CallFailed, match="memory for watches is full"):
            await client.watch(Stock.share, items[3]).get(0.5)
        await asyncio.sleep(2 * watching.POLL_SECONDS)
        assert not any(watcher.done() for watcher in watchers)
        for watcher in watchers:
            watcher.cancel()
    await asyncio.sleep(0.5)
    for item in items:
        async with client_of(world, "c") as client, client.watch(Stock.share, item) as watch:
            assert await watch.get() == 1


@cluster_test(machine=Stock)
async def test_a_stalled_stream_is_ended_when_another_watcher_needs_its_memory(world, monkeypatch):
    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", 100_000)
    node, stalled = leader_of(world).node, MemoryConnection(1)
    serving = asyncio.create_task(Service(node).serve_link(stalled.node))
    await stalled.client.send(
        encode_client_frame(ClientFrame(protocol_version=PROTOCOL_VERSION))
    )  # fills the link
    await stalled.client.send(poll_frame(10_000, range(20)))
    await asyncio.sleep(10)
    assert 90_000 < node.watch_memory.unsent <= 100_000
    assert not serving.done()
    async with (
        client_of(world, "c", [leader_of(world)]) as client,
        client.watch(Stock.label, "tea", 10_000) as watch,
    ):
        assert int(await watch.get()) == 0
    with pytest.raises(LinkBroken, match="stopped reading"):
        await serving
    assert node.watch_memory.unsent == 0


@cluster_test(machine=Stock)
async def test_results_that_do_not_fit_together_all_arrive(world, monkeypatch):
    async def record(reader):
        async for label in client.watch(Stock.label, "tea", 10_000, reader % 2):
            seen[reader] = int(label)

    monkeypatch.setattr(watch_memory, "MAX_UNSENT_BYTES", 100_000)
    seen = {}
    async with client_of(world, "c", [leader_of(world)]) as client:
        watchers = [asyncio.create_task(record(reader)) for reader in range(12)]
        for count in range(3):
            await client.call(Stock.put, "tea", count)
            await until(
                lambda count=count: seen == dict.fromkeys(range(12), count), timeout=10, interval=0.05
            )
        assert leader_of(world).node.watch_memory.unsent == 0
        for watcher in watchers:
            watcher.cancel()


@pytest.mark.parametrize("lacks", ["nothing", "memory", "time"])
@cluster_test(machine=Stock)
async def test_watches_stay_within_the_memory_and_follow_a_model(world, lacks, monkeypatch):
    def expected():
        return {items: sum(model.get(item, 0) for item in items) for items in baskets}

    async def record(items):
        async for total in client.watch(Stock.sum_of, list(items)):
            seen[items] = total
            assert memory.used <= watch_memory.MAX_BYTES * 1.05

    if lacks == "memory":
        monkeypatch.setattr(watch_memory, "MAX_BYTES", 40_000)
        monkeypatch.setattr(watch_memory, "_GENEROUS_BYTES", 0)
    if lacks == "time":
        monkeypatch.setattr(watch_budget.WatchBudget, "may_match", lambda *_: False)
    random, names, model, seen = Random(1), [f"item-{n}" for n in range(60)], {}, {}
    baskets = [tuple(random.sample(names, random.choice((1, 5, 30)))) for _ in range(16)]
    memory = leader_of(world).node.watch_memory
    async with client_of(world, "c") as client:
        watchers = [asyncio.create_task(record(items)) for items in baskets]
        for count in range(1, 30):
            model[item := random.choice(names)] = count
            await client.call(Stock.put, item, count)
            await until(lambda: seen == expected(), timeout=2, interval=0.02)
        assert not any(watcher.done() for watcher in watchers)
        for watcher in watchers:
            watcher.cancel()
    await asyncio.sleep(4 * watching.POLL_SECONDS)
    assert memory.used == 0


@cluster_test(machine=Stock)
async def test_costly_matching_makes_watches_coarse_until_it_is_paid_for(world, monkeypatch):
    def pop_slowly(tracker, *, matches_keys, real=TableReadTracker.pop_outdated):
        nonlocal spent
        spent += 500_000 * matches_keys
        return real(tracker, matches_keys=matches_keys)

    async def runs_for_other_rows(writes):
        before = replica.counts.watch_runs
        for count in range(writes):
            await client.call(Stock.put, "milk", count)
            await asyncio.sleep(0.01)
        return replica.counts.watch_runs - before

    leader, spent = leader_of(world), 0
    replica = leader.node.replica(META_GROUP)
    async with client_of(world, "c", [leader], follow=False) as client:
        await client.call(Stock.put, "milk", -1)
        watcher = asyncio.create_task(follow(client.watch(Stock.count, "tea"), -1))
        await asyncio.sleep(1)
        clock = replica.watches._clock
        replica.watches._clock = SimpleNamespace(monotonic=lambda: clock.monotonic() + spent)
        with monkeypatch.context() as patched:
            patched.setattr(TableReadTracker, "pop_outdated", pop_slowly)
            assert await runs_for_other_rows(10) > 0
        assert spent == 500_000
        await asyncio.sleep(2)
        assert await runs_for_other_rows(10) == 0
        watcher.cancel()


def test_matching_stops_beyond_its_share_of_the_time_and_resumes():
    budget, now = watch_budget.WatchBudget(watch_memory.WatchMemory(lambda: 0)), 0
    for _ in range(100):
        budget.pay_matching(10_000, now := now + 100_000)
        assert budget.may_match(now)
    for _ in range(100):
        budget.pay_matching(50_000, now := now + 100_000)
    assert not budget.may_match(now)
    assert budget.may_match(now + 1_000_000)


@pytest.mark.real
@pytest.mark.medium
async def test_a_watcher_who_loses_the_role_gets_no_further_result(tmp_path):
    async with (
        access.guarded(tmp_path) as server,
        access.client_of(server, tmp_path, "admin") as admin,
        access.client_of(server, tmp_path, "reader") as reader,
        access.client_of(server, tmp_path, "broker") as broker,
        access.http_of(server, tmp_path, "reader") as http,
    ):
        with pytest.raises(CallFailed, match="needs the role"):
            await broker.watch(KeyValue.get, "secret").get()
        watch, stream = reader.watch(KeyValue.get, "secret"), await http.get("/v1/watch/get?key=secret")
        assert await watch.get() is None
        waiting = asyncio.create_task(watch.get())
        await until(lambda: server.node.replica(META_GROUP).counts.watches == 2, timeout=60)
        access.change_list(server, tmp_path, reader=["read:notes"])
        await admin.call(KeyValue.put, "secret", "hidden")
        with pytest.raises(CallFailed, match="needs the role"):
            await waiting
        text = await stream.text()
        assert (text.count('"result"'), "event: failed" in text, "forbidden" in text) == (1, True, True), text


@pytest.mark.real
@pytest.mark.medium
async def test_each_result_of_a_batch_needs_its_own_role(tmp_path):
    names, allowed = "abcdef", "ade"
    async with (
        access.guarded(tmp_path) as server,
        access.client_of(server, tmp_path, "admin") as admin,
        access.client_of(server, tmp_path, "broker") as broker,
    ):
        opened = [broker.machine("topics").watch(Topics.topics, [name]) for name in names]
        await asyncio.gather(*map(anext, opened))
        waiting = asyncio.gather(*map(anext, opened), return_exceptions=True)
        await until(lambda: sum(each.counts.watches for each in server.node.replicas.values()) == len(names))
        access.change_list(server, tmp_path, broker=[f"read:topics/{name}" for name in allowed])
        await admin.machine("topics").call_many(Topics.create, [(name, 1, {}) for name in names])
        for name, result in zip(names, await waiting, strict=True):
            if name in allowed:
                assert not isinstance(result, Exception), result
            else:
                assert "needs the role" in str(result), (name, result)
