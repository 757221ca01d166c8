"""What takes all greenlets of a thread for one: imports, thread locals, buffered files, and the timer's own handler."""

import asyncio
import signal
import sys
import threading
import time
from importlib import import_module

import msgspec
import pytest

from raftlog import Client, LocalCluster, Machine, command, encode_call, query
from raftlog.clock import SystemClock
from raftlog.machine.applying.applier import Applier
from raftlog.machine.contract import MACHINE
from raftlog.node.applying import switching
from raftlog.node.applying.queries import Queries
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


@pytest.mark.parametrize("first", ["loop", "command", "another command"])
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
    if first == "another command":
        await begin(runners[1], use)
    else:
        use()
    await ended
    del sys.modules["slow_to_import"]
    assert found == [True, True]


def room():
    try:
        return room() + 1
    except RecursionError:
        return 0


class Remembers(Machine):
    @query
    def remember(self, value: str, seconds: float) -> tuple[str | None, int]:
        CURRENT.value, before = value, room()
        compute(seconds)
        return vars(CURRENT).get("value"), round((room() - before) / 3)  # a tick may take the last frame


async def test_calls_that_overlap_keep_their_thread_locals_and_their_room_for_recursion(runners):
    first, second = (Queries(Applier(Remembers), each, SystemClock(), lambda: None) for each in runners)
    answers = (
        first.ask(MACHINE, encode_call(Remembers.remember, "a", 0.1)),
        second.ask(MACHINE, encode_call(Remembers.remember, "b", 0.2)),
    )
    results = [await each if isinstance(each, asyncio.Future) else each for each in answers]
    assert [msgspec.msgpack.decode(each.body) for each in results] == [["a", 0], ["b", 0]]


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
