"""Long queries run in a thread beside the event loop, and endless ones are interrupted."""

import asyncio
import time
from functools import partial
from types import SimpleNamespace

import msgspec
import pytest

from raftlog import Machine, encode_call, query
from raftlog.core.ids import META_GROUP
from raftlog.extend import AnswerLater
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.result import Kind, Refusal, Result
from raftlog.machine.state_machine import MACHINE
from raftlog.node.applying import queries
from raftlog.node.applying.machine_thread import Runner
from raftlog.node.applying.queries import Queries
from raftlog.node.state import apply_queue
from raftlog.util.clock import SystemClock

NAPS: list[int] = []
TIMEOUTS: list[bool] = []


class SlowQueries(Machine):
    @query
    def wait(self) -> None:
        raise AnswerLater(lambda ready: None, 60.0, lambda: None)

    @query
    def wait_briefly(self) -> None:
        raise AnswerLater(lambda ready: None, 0.01, lambda: TIMEOUTS.append(True))

    @query
    def search(self) -> None:
        while True:
            pass

    @query
    def nap(self) -> int:
        time.sleep(0.05)
        NAPS.append(50_000)
        return 1

    @query
    def quick(self) -> int:
        return 0


async def test_endless_query_is_interrupted(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "MAX_PROCESSOR_SECONDS", 0.05)
    clock, ended = SystemClock(), asyncio.Event()
    asked = Queries(Applier(SlowQueries), runner, clock, ended.set)
    answer = asked.ask(MACHINE, encode_call(SlowQueries.search))
    assert isinstance(answer, asyncio.Future)
    assert asked.running is not None
    while not ended.is_set():
        asked.end_overdue(clock.monotonic())
        await asyncio.sleep(0)
    assert (await answer) == FAULT
    assert asked.running is None
    late = asked.ask(MACHINE, encode_call(SlowQueries.nap))
    assert isinstance(late, asyncio.Future)
    assert (await late).kind is Kind.OK


class LateRunner:
    """A runner whose work ends late; the caller says when the loop hears of it."""

    processor_seconds = 0.0

    def __init__(self) -> None:
        self.late = []

    def run(self, work, on_late) -> bool:
        work()
        self.late.append(on_late)
        return False

    def interrupt(self) -> bool:
        return True


async def test_a_query_that_is_interrupted_outside_the_machine_is_answered(monkeypatch) -> None:
    """The exception reaches a thread at any place: before the method begins, or just after it."""
    held = LateRunner()
    asked = Queries(Applier(SlowQueries), held, SystemClock(), lambda: None)
    monkeypatch.setattr(asked, "_answer", lambda query: None)
    answer = asked.ask(MACHINE, encode_call(SlowQueries.nap))
    asked.interrupt()
    assert answer.result().kind is Kind.FAULT


async def test_late_end_of_an_interrupted_query_is_ignored() -> None:
    held = LateRunner()
    asked = Queries(Applier(SlowQueries), held, SystemClock(), lambda: None)
    first = asked.ask(MACHINE, encode_call(SlowQueries.nap))
    asked.interrupt()
    second = asked.ask(MACHINE, encode_call(SlowQueries.nap))
    held.late[0]()
    assert first.done()
    assert not second.done()
    assert asked.running is not None, "commands could change the state beside the second query"


async def test_no_advice_to_skip_a_query(runner: Runner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(apply_queue, "OVERRUN_TIMEOUT", 0)
    state = apply_queue.ApplyQueue(SlowQueries, META_GROUP, SystemClock(), lambda text, fields: None, runner)
    state.queries.ask(MACHINE, encode_call(SlowQueries.search))
    assert state.problem == "query SlowQueries.search is still running, and everything waits for it"
    state.close()


async def test_a_client_asks_again_what_a_node_has_lost() -> None:
    asked = Queries(Applier(SlowQueries), LateRunner(), SystemClock(), lambda: None)
    answer = asked.ask(MACHINE, encode_call(SlowQueries.wait))
    assert isinstance(answer, asyncio.Future)
    asked._end(asked.running)
    asked.reject_waiting()
    refused = msgspec.msgpack.decode((await answer).body, type=Refusal)
    assert refused.retry_after, "or a program would get the refusal"


async def test_the_end_of_a_wait_changes_no_machine_while_something_runs() -> None:
    held, timed_out = LateRunner(), asyncio.Event()
    asked = Queries(Applier(SlowQueries), held, SystemClock(), timed_out.set)
    asked.ask(MACHINE, encode_call(SlowQueries.wait_briefly))
    held.late.pop()()
    timed_out.clear()
    asked.waiting.append(
        queries.WaitingQuery(partial(asked.ask, MACHINE, encode_call(SlowQueries.quick)), list)
    )
    await timed_out.wait()
    asked.run_waiting()
    assert asked.running is not None
    assert not TIMEOUTS
    held.late.pop()()
    asked.run_waiting()
    assert TIMEOUTS.pop()


async def test_a_slow_one_among_many_ends_their_slice(runner: Runner) -> None:
    asked = Queries(Applier(SlowQueries), runner, SimpleNamespace(monotonic=lambda: sum(NAPS)), lambda: None)
    quick, nap, wait = (
        (MACHINE, encode_call(each)) for each in (SlowQueries.quick, SlowQueries.nap, SlowQueries.wait)
    )
    answers = await asked.ask_many([quick, nap, quick], asked.ask)
    assert [msgspec.msgpack.decode(each.body) for each in answers] == [0, 1]

    answers = asked.ask_many([quick, wait, quick], lambda *call: Result(Kind.OK, call[1]))
    _, postponed = answers if isinstance(answers, list) else await answers
    asked.waiting, asked._postponed = asked._postponed, []
    asked.run_waiting()
    assert (await postponed).body == wait[1], "the one that waited is asked again"


async def test_a_cancelled_query_delivers_nothing_and_raises_nothing() -> None:
    loop, seen = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda loop, context: seen.append(context))
    answer = loop.create_future()
    queries.deliver_answer(answer, seen.append)
    answer.cancel()
    await asyncio.sleep(0)
    assert seen == []


def test_waiting_for_a_processor_does_not_use_up_the_slice() -> None:
    clock = SimpleNamespace(monotonic=lambda: 0)

    def run_after_a_wait(work, on_late) -> bool:
        clock.monotonic = lambda: 5_000
        work()
        return True

    asked = Queries(Applier(SlowQueries), SimpleNamespace(run=run_after_a_wait), clock, lambda: None)
    assert len(asked.ask_many([(MACHINE, encode_call(SlowQueries.quick))] * 100, asked.ask)) == 100
