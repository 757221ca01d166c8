"""`ThreadRunner` runs each piece of work once, and never blocks the event loop for long."""

import asyncio
import sys
import threading
import time
from functools import partial
from importlib import import_module
from random import Random

from raftlog.machine.applying.faults import CallInterrupted
from raftlog.node.applying import machine_thread as runner_module
from raftlog.node.applying.machine_thread import Runner


async def run_to_end(runner, work):
    late = asyncio.Event()
    if not runner.run(work, late.set):
        await late.wait()


def wait_until_at_line(function, offset):
    place = function.__code__, function.__code__.co_firstlineno + offset
    while all((frame.f_code, frame.f_lineno) != place for frame in sys._current_frames().values()):
        time.sleep(0.001)


async def test_runner_runs_each_work_once(runner: Runner) -> None:
    done = []
    for number in range(1000):
        await run_to_end(runner, partial(done.append, number))
    assert done == list(range(1000))


async def test_event_loop_runs_concurrently_with_long_work(runner: Runner) -> None:
    done = []

    def work(may_end):
        while not may_end.is_set():
            pass
        done.append(True)

    for _ in range(3):
        may_end, late = threading.Event(), asyncio.Event()
        assert not runner.run(partial(work, may_end), late.set)
        assert not late.is_set()
        may_end.set()
        await late.wait()
    assert len(done) == 3


async def test_interrupted_work_ends_and_its_thread_is_reused(runner: Runner) -> None:
    threads, began, ended = [], threading.Event(), asyncio.Event()

    def work():
        try:
            began.set()
            while True:
                pass
        except CallInterrupted:
            threads.append(threading.current_thread())

    assert not runner.run(work, ended.set)
    began.wait()
    assert not runner.interrupt()
    await ended.wait()
    await run_to_end(runner, lambda: threads.append(threading.current_thread()))
    first, second = threads
    assert first is second


async def test_work_that_waits_in_c_is_abandoned_and_gets_the_exception_later(runner: Runner) -> None:
    log, lock, ended = [], threading.Lock(), asyncio.Event()
    threads = []

    def work():
        threads.append(threading.current_thread())
        try:
            with lock:
                pass
        except CallInterrupted:
            log.append("interrupted")

    lock.acquire()
    assert not runner.run(work, ended.set)
    wait_until_at_line(work, 3)
    assert not runner.interrupt()
    sys.setprofile(
        lambda *_: None
    )  # on 3.11, traced calls hang while the interpreter is flagged for an exception
    try:
        await run_to_end(runner, lambda: log.append("next"))
    finally:
        sys.setprofile(None)
    lock.release()
    await ended.wait()
    threads[0].join()
    assert sorted(log) == ["interrupted", "next"]


async def test_an_interruption_never_reaches_the_next_work(runner: Runner, monkeypatch) -> None:
    monkeypatch.setattr(runner_module, "LOOP_WAIT_SECONDS", 0)
    random, done = Random(1), []

    def count_to(end):
        for _ in range(end):
            pass

    for number in range(300):
        ended = asyncio.Event()
        if not runner.run(partial(count_to, random.randrange(3000)), ended.set):
            count_to(random.randrange(3000))
            if not runner.interrupt():
                await ended.wait()
        await run_to_end(runner, lambda number=number: (count_to(100), done.append(number)))
    assert done == list(range(300))


async def test_an_interruption_leaks_no_lock_that_is_acquired_before_a_try(runner: Runner) -> None:
    lock, ended = threading.Lock(), asyncio.Event()

    def work():
        lock.acquire()
        try:
            while True:
                pass
        finally:
            lock.release()

    with lock:
        assert not runner.run(work, ended.set)
        wait_until_at_line(work, 1)
        runner.interrupt()
    await ended.wait()
    assert not lock.locked()


async def test_an_interruption_waits_for_an_import(runner: Runner, tmp_path, monkeypatch) -> None:
    (tmp_path / "slow_import.py").write_text("MAY_END = []\nwhile not MAY_END:\n    pass\nIS_WHOLE = True")
    monkeypatch.syspath_prepend(tmp_path)
    ended = asyncio.Event()

    def work():
        import_module("slow_import")
        while True:
            pass

    assert not runner.run(work, ended.set)
    while not hasattr(module := sys.modules.get("slow_import"), "MAY_END"):  # noqa: ASYNC110 - no event
        await asyncio.sleep(0.001)
    runner.interrupt()
    module.MAY_END.append(True)
    await ended.wait()
    assert sys.modules.pop("slow_import").IS_WHOLE


async def test_work_waits_while_the_host_refuses_threads(runner: Runner, monkeypatch) -> None:
    def refuse(thread):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(runner_module, "_START_RETRY_SECONDS", 0)
    done, ended = [], asyncio.Event()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        assert not runner.run(lambda: done.append(True), ended.set)
    await ended.wait()
    assert done == [True]
