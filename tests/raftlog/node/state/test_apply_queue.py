"""A command or query that cannot be interrupted ends no node, and never shares its state with later commands."""

import asyncio
import threading
from queue import SimpleQueue

import msgspec
import pytest

from raftlog import Machine, MachineError, SqlMachine, command, encode_call, query
from raftlog.core.ids import META_GROUP
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.command_runner import FAULT
from raftlog.machine.applying.faults import CallInterrupted
from raftlog.machine.result import Kind, Refusal
from raftlog.machine.state_machine import MACHINE
from raftlog.node.applying import queries
from raftlog.node.state.apply_queue import ApplyQueue
from tests.support.logs import Log, sessionless
from tests.support.polling import until


class Gate:
    """Blocks threads in C code until it opens."""

    def __init__(self):
        self._lock, self.arrivals = threading.Lock(), SimpleQueue()

    def close(self):
        self._lock.acquire()

    def open(self):
        if self._lock.locked():
            self._lock.release()

    def wait(self):
        try:
            self.arrivals.put(None)
        finally:  # also if the interruption comes this early
            with self._lock:
                pass


GATE = Gate()


class NotAuthorized(MachineError):
    pass


class Counter(Machine):
    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value

    @command
    def block_and_add(self, amount: int) -> None:
        try:
            GATE.wait()
        finally:
            self.value += amount

    @query
    def block(self) -> None:
        GATE.wait()

    @command
    def block_in_callback(self) -> None:
        try:
            GATE.wait()
        except CallInterrupted:  # as when SQLite calls the authorizer
            raise RuntimeError("not authorized") from None

    @query(errors=[NotAuthorized])
    def read_in_callback(self) -> None:
        try:
            GATE.wait()
        except CallInterrupted:
            raise NotAuthorized from None

    @query
    def get(self) -> int:
        return self.value


class SqlCounter(SqlMachine):
    migrations = ("create table amounts (amount integer)",)

    @command
    def add(self, amount: int) -> int:
        self.db.execute("insert into amounts values (?)", (amount,))
        return self.db.execute("select sum(amount) from amounts").fetchone()[0]

    @query
    def block(self) -> None:
        GATE.wait()


class ManualClock:
    now = 0

    def monotonic(self):
        return self.now

    wall = monotonic


class Driver:
    """Does for an `ApplyQueue` what its replica does."""

    def __init__(self, machine, runner, folder=None):
        self.clock, self.events, self._woken = ManualClock(), [], asyncio.Event()
        self.queue = ApplyQueue(
            machine, META_GROUP, self.clock, lambda text, _: self.events.append(text), runner, folder=folder
        )
        self.queue.on_late = self._woken.set

    async def until(self, condition):
        while not condition():
            await self._woken.wait()
            self._woken.clear()

    def start(self, entry):
        self.queue.add_entries([entry])
        return self.queue.step(1 << 60, lambda entry: None)

    async def apply(self, entry):
        if not (done := self.start(entry)):
            await self.until(lambda: self.queue.busy)
            done = self.queue.step(1 << 60, lambda entry: None)
        return msgspec.msgpack.decode(done[0].results[0].body)

    async def ask(self, method):
        answer = self.queue.queries.ask(MACHINE, encode_call(method))
        return await answer if isinstance(answer, asyncio.Future) else answer

    def abandon(self, method):
        answer = self.queue.queries.ask(MACHINE, encode_call(method))
        GATE.arrivals.get()
        for _ in range(2):  # interrupted, then abandoned
            assert not answer.done()
            self.clock.now += queries.QUERY_TIMEOUT
            self.queue.queries.end_overdue(self.clock.now)
        return answer.result()


def is_retried(result):
    return result.kind is Kind.FAILED and msgspec.msgpack.decode(result.body, type=Refusal).retry_after > 0


@pytest.fixture(autouse=True)
def _closed_gate():
    GATE.__init__()
    GATE.close()
    yield
    GATE.open()


async def test_commands_and_queries_continue_after_a_stuck_query(runner):
    driver, log = Driver(Counter, runner), Log()
    assert driver.abandon(Counter.block) == FAULT
    assert driver.queue.applier.running is None
    assert await driver.apply(log.entry(sessionless(encode_call(Counter.add, 2)))) == 2
    assert msgspec.msgpack.decode((await driver.ask(Counter.get)).body) == 2
    assert "query Counter.block is stuck" in driver.events[0]
    assert "(1, in Counter.block)" in driver.queue.queries.problem


async def test_a_stuck_method_is_rejected_while_too_many_threads_are_abandoned(runner):
    driver = Driver(Counter, runner)
    for _ in range(queries.MAX_ABANDONED):
        assert driver.abandon(Counter.block) == FAULT
    rejected = await driver.ask(Counter.block)
    assert rejected.kind is Kind.FAILED
    assert "Counter.block" in str(msgspec.msgpack.decode(rejected.body, type=Refusal))
    assert (await driver.ask(Counter.get)).kind is Kind.OK

    GATE.open()
    await until(lambda: not driver.queue.queries.problem, timeout=None, interval=0)
    assert (await driver.ask(Counter.block)).kind is Kind.OK


async def test_a_database_that_an_abandoned_query_holds_is_rebuilt(runner, tmp_path):
    driver = Driver(SqlCounter, runner, tmp_path)
    entry = Log().entry(sessionless(encode_call(SqlCounter.add, 2)))
    assert driver.abandon(SqlCounter.block) == FAULT
    assert driver.queue.stopped
    assert driver.queue.retry(driver.clock.now)
    assert await driver.apply(entry) == 2


async def test_a_snapshot_waits_for_a_command_that_cannot_be_interrupted(runner):
    driver, log, source = Driver(Counter, runner), Log(), Applier(Counter)
    entry = log.entry(sessionless(encode_call(Counter.block_and_add, 5)))
    GATE.open()
    source.apply(entry)
    GATE.arrivals.get()
    GATE.close()

    assert not driver.start(entry)
    GATE.arrivals.get()
    driver.queue.await_state(entry.index)
    assert driver.queue.running
    GATE.open()
    await driver.queue.wait_until_idle()
    assert driver.queue.install_state(
        entry.index, driver.queue.applier.rebuild(source.write(source.capture()))
    )
    assert await driver.apply(log.entry(sessionless(encode_call(Counter.add, 1)))) == 6


async def test_closing_answers_a_stuck_query(runner):
    driver = Driver(Counter, runner)
    answer = driver.queue.queries.ask(MACHINE, encode_call(Counter.block))
    driver.queue.close()
    assert is_retried(answer.result())


async def test_a_command_that_a_snapshot_interrupts_reports_no_fault(runner):
    driver = Driver(Counter, runner)
    assert not driver.start(Log().entry(sessionless(encode_call(Counter.block_in_callback))))
    GATE.arrivals.get()
    driver.queue.await_state(5)
    GATE.open()
    await driver.queue.wait_until_idle()
    assert not [event for event in driver.events if "not authorized" in event]


@pytest.mark.parametrize("method", [Counter.block, Counter.read_in_callback])
async def test_a_query_that_a_snapshot_interrupts_is_retried(runner, method):
    driver = Driver(Counter, runner)
    answer = driver.queue.queries.ask(MACHINE, encode_call(method))
    GATE.arrivals.get()
    driver.queue.await_state(5)
    GATE.open()
    assert is_retried(await answer)


async def test_commands_wait_for_a_running_query(runner):
    driver = Driver(Counter, runner)
    answer = driver.queue.queries.ask(MACHINE, encode_call(Counter.block))
    GATE.arrivals.get()
    driver.queue.add_entries([Log().entry(sessionless(encode_call(Counter.add, 2)))])
    assert not driver.queue.busy
    GATE.open()
    assert (await answer).kind is Kind.OK
    assert driver.queue.busy


async def test_a_rebuild_waits_for_a_command_that_cannot_be_interrupted(runner):
    driver = Driver(Counter, runner)
    assert not driver.start(Log().entry(sessionless(encode_call(Counter.block_and_add, 5))))
    GATE.arrivals.get()
    driver.queue.request_rebuild("the test asks for it")
    assert not driver.queue.retry(driver.clock.now)
    GATE.open()
    await driver.queue.wait_until_idle()
    assert driver.queue.retry(driver.clock.now)
    assert await driver.apply(Log().entry(sessionless(encode_call(Counter.add, 1)))) == 1
