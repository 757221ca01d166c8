"""The leader runs timers on time, in parts, and also after restarts and idle days."""

import asyncio
import re
from unittest.mock import patch

import pytest

from raftlog import Context, Kind, Machine, Table, command, encode_call
from raftlog.core.ids import META_GROUP
from raftlog.core.versions import HOLDS_FAILED_TIMERS, LEVEL
from raftlog.machine.builtin.timer_table import Timers
from raftlog.machine.state_machine import TIMERS
from raftlog.node.calls.scheduled_commands import MAX_TIMERS_PER_ENTRY
from raftlog.node.reporting.conditions import Notice, Problem
from raftlog.node.snapshots.retention import Retention
from raftlog.node.state import table_space
from tests.raftlog.machine.timer_machines import Alarms, Refused, Ticker
from tests.support.cluster import (
    SimulatedCluster,
    call,
    cluster_test,
    leader_of,
    machine_of,
    node_of,
    submit,
    wait_for_equal_states,
    wait_for_leader,
    wait_for_log_line,
)
from tests.support.logs import sessionless
from tests.support.polling import until

SECOND = 1_000_000


async def seconds_until_rung(world: SimulatedCluster, name: str, most: float = 30.0) -> float:
    began = world.loop.time()
    await until(lambda: any(host.node and name in machine_of(host).rung for host in world.hosts), most)
    return world.loop.time() - began


@cluster_test(machine=Alarms)
async def test_a_timer_runs_on_time_and_then_nothing_more_is_written(world: SimulatedCluster) -> None:
    await call(world, encode_call(Alarms.set, "tea", 730_000))
    leader = node_of(leader_of(world))
    assert leader.measures().groups[0].timers == 1
    assert 0.68 < await seconds_until_rung(world, "tea") < 0.78
    last = leader.status().last
    await asyncio.sleep(5)
    assert leader.status().last == last
    assert [machine_of(host).rung for host in world.hosts] == [["tea"]] * 3


@pytest.mark.slow
@cluster_test(machine=Alarms)
async def test_a_new_leader_does_not_count_an_idle_time_anew(world: SimulatedCluster) -> None:
    """Durations leave out the time between two leaders' entries, so the first must write some."""
    await call(world, encode_call(Alarms.set, "tea", 40 * SECOND))
    old = leader_of(world)
    first = node_of(old).status().last
    await asyncio.sleep(30)
    assert node_of(old).status().last - first < 20
    await old.crash()
    assert 10 <= await seconds_until_rung(world, "tea", 50) < 15


@pytest.mark.medium
@cluster_test(machine=Alarms, retention=Retention(entries=5, keep_entries=2))
async def test_timers_outlast_a_power_failure_and_a_clock_that_jumps_ahead(world: SimulatedCluster) -> None:
    await call(world, encode_call(Alarms.set_for, "tea", 3 * SECOND))
    for _ in range(10):
        await call(world, encode_call(Alarms.cancel, "none"))
    await until(lambda: all(node_of(host).status().snapshot > 2 for host in world.hosts))
    await world.crash()
    world.clock.skew_wall(86_400 * SECOND)
    await world.start_again()
    await wait_for_leader(world)
    assert 2 < await seconds_until_rung(world, "tea") < 3.1


@cluster_test(machine=Alarms)
async def test_an_isolated_leader_runs_no_timer_that_the_next_has_cancelled(world: SimulatedCluster) -> None:
    await call(world, encode_call(Alarms.set, "tea", 200_000))
    old = leader_of(world)
    others = [host for host in world.hosts if host is not old]
    world.network.partition([old.name], [host.name for host in others])
    new = await wait_for_leader(world, among=others)
    await submit(node_of(new), [sessionless(encode_call(Alarms.cancel, "tea"))]).wait()
    assert node_of(old).status().last > node_of(old).status().committed, "it proposed nothing"
    world.network.heal()
    await wait_for_equal_states(world)
    assert [machine_of(host).rung for host in world.hosts] == [[]] * 3


@pytest.mark.medium
@cluster_test(machine=Alarms)
async def test_commands_of_clients_come_between_timers_that_are_due_together(world: SimulatedCluster) -> None:
    leader = leader_of(world)
    await call(world, encode_call(Alarms.set_many, 10 * MAX_TIMERS_PER_ENTRY, 0))
    [result] = await submit(node_of(leader), [sessionless(encode_call(Alarms.ring, "client"))]).wait()
    assert result.kind is Kind.OK
    assert node_of(leader).measures().groups[0].timers_overdue > 0
    await until(lambda: not node_of(leader).replicas[META_GROUP].applier.timers)
    rung = machine_of(leader).rung
    assert rung.index("client") <= MAX_TIMERS_PER_ENTRY
    assert [name for name in rung if name != "client"] == [str(n) for n in range(10 * MAX_TIMERS_PER_ENTRY)]


@cluster_test(machine=Alarms)
async def test_a_timer_that_fails_is_logged(world: SimulatedCluster) -> None:
    await call(world, encode_call(Alarms.set, "broken", 0))
    await wait_for_log_line(
        world, "the timer 'broken' has failed, and is not run again: Alarms.ring raised KeyError"
    )


@cluster_test(machine=Ticker, level=HOLDS_FAILED_TIMERS - 1)
async def test_a_timer_that_an_upgrade_breaks_is_held_until_it_is_resumed(world: SimulatedCluster) -> None:
    def conditions():
        return list(node_of(leader_of(world)).replica(META_GROUP).timer_schedule.conditions())

    await call(world, encode_call(Ticker.tick))
    world.level = LEVEL
    await world.crash()
    await world.start_again()
    await wait_for_log_line(world, "the timer 'tick' has failed, and is held: Ticker.tick raised TypeError")
    await wait_for_log_line(world, "needs a unit: write timedelta(microseconds=1000000)")
    await world.crash()
    await world.start_again()
    await wait_for_leader(world)
    await call(world, encode_call(Ticker.correct))
    [condition] = conditions()
    assert condition.name is Problem.TIMERS_HELD
    assert re.search(
        r"held: 1\. The command tick may break .* deploy it, and run `raftlog timers resume`",
        condition.sentence,
    )
    ticks = machine_of(leader_of(world)).ticks
    await submit(node_of(leader_of(world)), [sessionless(encode_call(Timers.resume), machine=TIMERS)]).wait()
    await until(lambda: all(machine_of(host).ticks > ticks + 1 for host in world.hosts), 10)
    assert not conditions()


class Jobs(Machine):
    rows: Table[str, int]

    @command
    def begin(self, context: Context, key_bytes: int) -> None:
        context.call_after(0, self.work, key_bytes, name="job")

    @command(errors=[Refused])
    def work(self, key_bytes: int) -> None:
        self.rows["k" * key_bytes] = 1
        raise Refused


@cluster_test(machine=Jobs)
async def test_a_timer_that_returns_an_error_is_reported(world: SimulatedCluster) -> None:
    queue = node_of(leader_of(world)).replica(META_GROUP).apply_queue
    await call(world, encode_call(Jobs.begin, 1))
    await wait_for_log_line(world, "is not run again: Jobs.work raised Refused")
    assert not list(queue.conditions())
    await call(world, encode_call(Jobs.begin, 5000))
    await wait_for_log_line(world, "is not run again: Jobs.work raised TableLimitExceeded")
    [condition] = queue.conditions()
    assert condition.name is Notice.TIMER_FAILED
    # Every role may read the sentence, so it has neither the timer's name nor the error's message.
    assert re.fullmatch(
        r"a timer has failed, and is not run again: Jobs\.work raised TableLimitExceeded at entry \d+\. "
        r"See the node's log, and set the timer again",
        condition.sentence,
    )
    with patch("raftlog.node.state.apply_queue.NOTICE_SPAN", SECOND):
        await until(lambda: not list(queue.conditions()), 2)


class Reports(Machine):
    pages: Table[int, bytes]
    rendered: list[int]

    def __init__(self) -> None:
        self.rendered = []

    @command
    def plan(self, context: Context, numbers: list[int], size: int) -> None:
        for number in numbers:
            context.call_after(0, self.render, number, size, name=str(number))

    @command
    def render(self, number: int, size: int) -> None:
        self.rendered.append(number)
        self.pages[number] = bytes(size)

    @command
    def give_up(self, context: Context, number: int) -> None:
        context.cancel_timer(str(number))
        context.call_after(0, self.remove_all)

    @command
    def remove_all(self) -> None:
        self.pages.clear()


@cluster_test(machine=Reports)
async def test_timers_wait_for_space_quietly_and_then_run_once_in_order(world: SimulatedCluster) -> None:
    with patch.object(table_space, "MIN_LIMIT", 10_500):
        for host in world.hosts:
            host.free_bytes = 1000
        await asyncio.sleep(3)
        await call(world, encode_call(Reports.plan, list(range(300)), 1000))
        await asyncio.sleep(1)
        old = leader_of(world)
        first = node_of(old).status().last
        await asyncio.sleep(10)
        assert node_of(old).status().last - first <= 11
        assert machine_of(old).rendered == list(range(10))

        # The waiting timers survive in a snapshot, and a new leader takes them over.
        node_of(old).replica(META_GROUP).snapshot_schedule.request()
        await asyncio.sleep(1)
        await old.crash()
        await asyncio.sleep(3)
        await old.start()
        await call(world, encode_call(Reports.give_up, 10))
        await until(lambda: len(machine_of(old).rendered) == 20)
        assert len(machine_of(old).pages) == 10

        for host in world.hosts:
            host.free_bytes = 100 << 30
        await until(lambda: not node_of(old).replica(META_GROUP).applier.timers.since, 5)
    await wait_for_equal_states(world)
    assert machine_of(old).rendered == [number for number in range(300) if number != 10]
