"""What takes all greenlets of a thread for one: imports, thread locals, buffered files, and the timer's own handler."""

import asyncio
import signal
import sys
import threading
import time
from importlib import import_module

import pytest

from raftlog import Client, LocalCluster, Machine, command, encode_call, query
from raftlog.clock import SystemClock
from raftlog.core.ids import META_GROUP
from raftlog.machine.contract import MACHINE
from raftlog.node.applying import switching
from raftlog.node.applying.apply_queue import ApplyQueue
from raftlog.node.applying.switching import SwitchingRunner

CURRENT = threading.local()


@pytest.fixture
def runners():
    before = signal.getsignal(signal.SIGALRM)
    made = SwitchingRunner(), SwitchingRunner()
    yield made
    for each in made:
        each.close()
    signal.signal(signal.SIGALRM, before)


def compute(seconds):
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass


def begin(runner, work):
    ended = asyncio.Event()
    if runner.run(work, ended.set):
        ended.set()
    return ended.wait()


async def test_commands_of_two_groups_respect_each_others_reentrant_locks(runners):
    lock, has_lock, may_end, steps = threading.RLock(), asyncio.Event(), threading.Event(), []

    def first():
        with lock:
            has_lock.set()
            may_end.wait()
            steps.append("first")

    def second():
        with lock:
            steps.append("second")

    ends = [begin(runners[0], first)]
    await has_lock.wait()
    ends.append(begin(runners[1], second))
    may_end.set()
    await asyncio.gather(*ends)
    assert steps == ["first", "second"]


@pytest.mark.parametrize("first", ["loop", "command"])
async def test_nobody_gets_a_half_imported_module(runners, first, tmp_path, monkeypatch):
    (tmp_path / "slow_to_import.py").write_text("import time\ntime.sleep(0.1)\nWHOLE = True")
    monkeypatch.syspath_prepend(tmp_path)
    found = []

    def use():
        found.append(hasattr(import_module("slow_to_import"), "WHOLE"))

    def work():
        while first == "loop" and "slow_to_import" not in sys.modules:
            pass
        use()

    ended = begin(runners[0], work)
    use()
    await ended
    del sys.modules["slow_to_import"]
    assert found == [True, True]


class Remembers(Machine):
    @query
    def remember(self) -> bool:
        CURRENT.value = True
        compute(0.1)
        return hasattr(CURRENT, "value")


async def test_a_capture_on_the_loop_leaves_the_thread_locals_of_another_group_alone(runners):
    asked, captured = (
        ApplyQueue(Remembers, META_GROUP, SystemClock(), lambda text, fields: None, each) for each in runners
    )
    answer = asked.queries.ask(MACHINE, encode_call(Remembers.remember))
    while isinstance(answer, asyncio.Future) and not answer.done():
        captured.applier.capture()
        await asyncio.sleep(0)
    assert (answer.result() if isinstance(answer, asyncio.Future) else answer).body == b"\xc3"


async def test_work_may_end_in_a_tick_within_a_tick(runners, monkeypatch):
    ended, real = begin(runners[0], lambda: compute(0.03)), switching.getcurrent

    def held_up():
        if (current := real()).parent is None:
            monkeypatch.undo()
            time.sleep(0.1)
        return current

    monkeypatch.setattr(switching, "getcurrent", held_up)
    compute(0.05)
    await ended


class Talks(Machine):
    @command
    def is_buffered(self) -> bool:
        return hasattr(sys.stderr.buffer, "raw")


@pytest.mark.real
async def test_commands_log_to_no_buffer_that_a_tick_could_leave_locked(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    async with LocalCluster(tmp_path, nodes=1, machine=f"{__name__}:Talks") as cluster:
        await cluster.until_serving()
        async with Client(cluster.addresses, deadline=60) as client:
            assert not await client.call(Talks.is_buffered)
