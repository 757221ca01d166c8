"""`Applier` applies long entries in time slices, so that the event loop goes on: same results, and reports of slow
commands."""

import pytest

from raftlog.core.entry import NEW_HISTORY
from raftlog.core.ids import NOTHING
from raftlog.core.versions import HOLDS_RESTORED_TIMERS
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import SlowCommand
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.method import command
from raftlog.machine.result import Kind, Result
from statemachines.kv import KeyValue, Put
from tests.raftlog.machine.applying.support import ADD, Till
from tests.raftlog.machine.timer_machines import Alarms
from tests.support.logs import Log, Replica, numbered, open_session, sessionless


class Ticks:
    """A clock that moves by itself at every reading."""

    def __init__(self, step: int) -> None:
        self.now = 0
        self.step = step

    def __call__(self) -> int:
        self.now += self.step
        return self.now


def machine_with_slow_command(ticks: Ticks, micros: int) -> type[Till]:
    """A machine that has a command which takes that long."""

    class Slow(Till):
        @command
        def crawl(self) -> None:
            self.total += 1
            ticks.now += micros

    return Slow


def test_slices_end_at_the_deadline_and_give_the_same_results() -> None:
    ticks = Ticks(0)
    slow = machine_with_slow_command(ticks, 100)
    log = Log()
    entry = log.entry(*(sessionless(encode_call(slow.crawl)) for _ in range(132)))
    whole = Applier(slow)
    sliced = Applier(slow, clock=ticks)
    sliced.begin(entry)
    parts = 0
    while (results := sliced.advance(ticks.now + 1000)) is None:
        parts += 1
        assert sliced.applied == NOTHING  # not before the last effect is visible
        # The first 32 were held to be quick, then the clock is read after each millisecond of them.
        assert decode_result(Till.read, sliced.query(encode_call(Till.read))) == 22 + 10 * parts
        with pytest.raises(AssertionError, match="half applied"):
            sliced.capture()
        with pytest.raises(AssertionError, match="half applied"):
            sliced.begin(entry)
    assert parts == 10
    assert results == whole.apply(entry)
    assert (sliced.applied, sliced.digest) == (whole.applied, whole.digest)


def test_a_slice_runs_one_command_at_least() -> None:
    ticks, log = Ticks(1000), Log()
    applier = Applier(Till, clock=ticks)
    applier.apply(log.entry(sessionless(ADD)))
    applier.begin(log.entry(sessionless(ADD), sessionless(ADD)))
    assert applier.advance(0) is None
    results = applier.advance(0)
    assert len(results) == 2


def test_answers_from_the_session_table_count_towards_the_slice() -> None:
    log, ticks = Log(), Ticks(10)
    applier = Applier(Till, clock=ticks)
    session = open_session(log, applier)
    again = [numbered(session, 1, ADD) for _ in range(10_000)]
    applier.begin(log.entry(*again))
    assert applier.advance(ticks.now + 1000) is None


def test_slow_commands_are_reported_by_name() -> None:
    seen: list[SlowCommand] = []
    log, ticks = Log(), Ticks(1)
    slow = machine_with_slow_command(ticks, 50_000)
    applier = Applier(slow, clock=ticks, slow_after=20_000, on_slow=seen.append)
    crawl = sessionless(encode_call(slow.crawl))
    add = sessionless(ADD)
    applier.apply(log.entry(add, crawl, add))
    assert seen == [SlowCommand(1, 0, "Slow.add or Slow.crawl", 50_001, 3)]
    applier.apply(log.entry(*[add] * 50, crawl, *[add] * 100))
    assert seen[1:] == [SlowCommand(2, 50, "Slow.crawl", 50_001)]  # timed alone after the first
    applier.apply(log.entry(*[add] * 50, crawl))
    # Many were quick in between.
    assert seen[2:] == [SlowCommand(3, 32, "Slow.add or Slow.crawl", 50_001, 19)]


def test_a_slice_ends_soon_after_quick_commands_become_slow() -> None:
    """Quick ones are admitted by hundreds; what was held to be quick and takes 20 ms each overruns by 32 of them."""
    log, ticks = Log(), Ticks(0)
    slow = machine_with_slow_command(ticks, 20_000)
    applier = Applier(slow, clock=ticks)
    session = open_session(log, applier)
    crawl = encode_call(slow.crawl)
    applier.apply(log.entry(*(numbered(session, n, ADD) for n in range(1, 1001))))
    applier.begin(log.entry(*(numbered(session, n, crawl) for n in range(1001, 2001))))
    held = []
    while True:
        before = ticks.now
        done = applier.advance(before + 4_000)
        held.append(ticks.now - before)
        if done is not None:
            break
    assert held == [32 * 20_000] + [20_000] * 968
    again = applier.apply(log.entry(numbered(session, 1, ADD), numbered(session, 2000, crawl)))
    assert again == [Result(Kind.OK, b"\x01"), done[-1]]


@pytest.mark.parametrize("level", [HOLDS_RESTORED_TIMERS - 1, HOLDS_RESTORED_TIMERS])
def test_a_new_history_changes_the_timer_table_only_from_its_level_on(level: int) -> None:
    """A member of an earlier release computes the table without the change, and cannot read held timers."""
    replica = Replica(Alarms, level=level)
    replica.call(Alarms.set, "tea", 1_000_000)
    timers = replica.applier.timers
    before = list(timers.write(timers.capture()))
    replica.applier.apply(replica.log.no_op(NEW_HISTORY))
    holds = level >= HOLDS_RESTORED_TIMERS
    assert timers.held_count == holds
    assert (list(timers.write(timers.capture())) != before) == holds


def test_a_command_sees_that_an_earlier_command_of_its_entry_has_replaced_a_held_timer() -> None:
    """Otherwise the result would depend on where a replica ends its time slice."""
    replica = Replica(KeyValue, level=HOLDS_RESTORED_TIMERS)
    renewed, waiting = (
        decode_result(KeyValue.grant_lease, replica.call(KeyValue.grant_lease, "10s")) for _ in range(2)
    )
    replica.applier.apply(replica.log.no_op(NEW_HISTORY))
    first, second = (
        encode_call(KeyValue.put_many, [Put("k", b"", lease=each)]) for each in (renewed, waiting)
    )
    calls = first, encode_call(KeyValue.renew_lease, renewed), first, second
    results = replica.applier.apply(replica.log.entry(*map(sessionless, calls)))
    assert [result.kind is Kind.OK for result in results] == [False, True, True, False]
