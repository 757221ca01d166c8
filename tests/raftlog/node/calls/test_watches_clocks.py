"""`Watches` and time: a query that has read a clock is rerun as time passes, and no other query is."""

import asyncio
import time
from datetime import UTC, datetime, timedelta

import pytest

from raftlog import Machine, Table, encode_call, query
from raftlog.core.ids import META_GROUP
from raftlog.extend import AnswerBeside, LogClock
from raftlog.machine.result import Kind, Result
from raftlog.machine.sandbox.queries import QueryScope, in_query_scope, query_time
from raftlog.node.calls import watches
from raftlog.transport.client import watching
from statemachines.kv import KeyValue
from tests.support.cluster import client_of, cluster_test, follower_of, leader_of
from tests.support.stock import lone_poll


class Clocks:
    @query
    def microseconds(self, source: str) -> int:
        match source:
            case "wall":
                return time.time_ns() // 1000
            case "monotonic":
                return time.monotonic_ns() // 1000
            case "datetime":
                return round(datetime.now(UTC).timestamp() * 1e6)
            case "raftlog":
                return query_time().log_time
        return 0


class Plain(Clocks, Machine):
    count: int = 0


class OnTables(Clocks, Machine):
    counts: Table[str, int]


class Extended(Clocks, KeyValue):
    pass


async def check_clock_watches(world, source):
    method = world.machine_class.microseconds
    await asyncio.sleep(1)  # the feature level rises
    for host in (leader_of(world), follower_of(world)):
        counts = host.node.replica(META_GROUP).counts
        async with client_of(world, f"at {host.id}", [host], follow=False) as client:
            # Results advance on a quiet log, and a new watcher is never behind a call.
            async with client.watch(method, source) as early:
                results = [await early.get(1) for _ in range(5)]
                assert results == sorted(results)
                for pause in (0.001, 0.1, 0.24, 7):
                    await asyncio.sleep(pause)
                    called = await client.call(method, source)
                    async with client.watch(method, source) as late:
                        assert await late.get(0.05) >= called
            await asyncio.sleep(3 * watching.POLL_SECONDS)

            # Watchers share the reruns, although each run has another result. Other queries are not rerun.
            async def follow(source):
                async for _ in client.watch(method, source):
                    pass

            for watched, min_runs, max_runs in ((source, 35, 45), ("none", 0, 0)):
                tasks = [asyncio.create_task(follow(watched)) for _ in range(5)]
                await asyncio.sleep(1)
                runs = counts.watch_runs
                await asyncio.sleep(10)
                assert min_runs <= counts.watch_runs - runs <= max_runs
                for task in tasks:
                    task.cancel()
                await asyncio.sleep(2 * watching.POLL_SECONDS)


@pytest.mark.parametrize("source", ["wall", "monotonic", "datetime", "raftlog"])
@cluster_test(machine=Plain)
async def test_a_plain_class(world, source):
    await check_clock_watches(world, source)


@cluster_test(machine=OnTables)
async def test_a_class_on_tables(world):
    await check_clock_watches(world, "wall")


@cluster_test(machine=Extended)
async def test_a_subclass_of_a_ready_made_class(world):
    await check_clock_watches(world, "wall")


@cluster_test(machine=KeyValue)
async def test_the_remaining_ttl_of_a_key_falls_on_a_quiet_log(world):
    async with client_of(world, "c") as client:
        await client.call(KeyValue.put_with_ttl, "key", b"", timedelta(hours=1))
        async with client.watch(KeyValue.get_entry, "key") as entries:
            first = await entries.get()
            assert (await entries.get(1)).ttl < first.ttl
        await asyncio.sleep(20)
        later = await client.call(KeyValue.get_entry, "key")
        assert 20_000 < first.ttl - later.ttl < 21_000
        assert later.expires_at == first.expires_at


@cluster_test(machine=Plain)
async def test_a_background_run_that_reads_a_clock_does_not_answer_a_later_poll(world):
    def ask(machine, body):
        raise AnswerBeside(in_query_scope(lambda: Result(Kind.OK, b"%d" % query_time().log_time)))

    def run_in_background(calls, caller):
        with pytest.raises(AnswerBeside) as beside:
            QueryScope(frozenset(), lambda: LogClock(len(runs))).run(caller.observe(ask), *calls[0])
        runs.append((world.loop.create_future(), beside.value.work))
        return [runs[-1][0]]

    async def poll(done):
        assert held.refresh()
        held.add_polls([lone_poll(encode_call(Plain.microseconds, ""), watching.NOTHING, done)])
        await asyncio.sleep(0.01)

    async def finish_run():
        future, work = runs[-1]
        future.set_result(work())
        await asyncio.sleep(0.06)

    await asyncio.sleep(1)
    runs, early, late = [], [], []
    replica = leader_of(world).node.replica(META_GROUP)
    held = watches.Watches(
        replica.state, replica.counts, replica.watch_budget, run_in_background, lambda: True, lambda: None
    )
    await poll(early.append)
    await poll(late.append)
    await finish_run()
    assert (early, late) == ([Result(Kind.OK, b"1")], [])
    await finish_run()
    assert late == [Result(Kind.OK, b"2")]
    held.end()
