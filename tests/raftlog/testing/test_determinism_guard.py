"""Code in a simulation that uses real clocks, entropy or threads gets an error that names the caller."""
# ruff: noqa: PLW0108 - each lambda looks its function up when it is called, as the code that must be caught does

import logging
import os
import random
import secrets
import threading
import time
import uuid
from collections.abc import Callable
from random import Random
from random import choice as choose  # noqa: TID251 - this is what must be refused
from time import perf_counter as stopwatch

import pytest

from raftlog.testing.determinism_guard import Unsealed, outside, sealed
from raftlog.testing.loop import run
from raftlog.util.clock import SystemClock

ESCAPES: dict[str, Callable[[], object]] = {
    "time": lambda: time.time(),
    "by name": lambda: stopwatch(),
    "monotonic": lambda: time.monotonic_ns(),
    "sleep": lambda: time.sleep(0),
    "system clock": lambda: SystemClock().monotonic(),
    "system entropy": lambda: SystemClock().entropy(),
    "urandom": lambda: os.urandom(1),
    "module functions": lambda: random.random(),  # noqa: TID251 - this is what must be refused
    "module function by name": lambda: choose("ab"),
    "an unseeded generator": lambda: Random(),
    "secrets": lambda: secrets.token_bytes(1),
    "uuid": lambda: uuid.uuid4(),
    "a thread": lambda: threading.Thread(target=int).start(),
}


async def _do(escape: Callable[[], object]) -> object:
    return escape()


@pytest.mark.parametrize("name", sorted(ESCAPES))
def test_real_clocks_entropy_and_threads_are_refused_and_the_caller_is_named(name: str) -> None:
    with pytest.raises(Unsealed, match=r"inside a simulation: no two runs would be alike") as refused:
        run(_do(ESCAPES[name]))
    assert "test_determinism_guard.py" in str(refused.value) or "clock.py" in str(refused.value)


def test_real_clocks_are_restored_after_a_simulation_even_a_failed_one() -> None:
    before = (time.time, os.urandom, random.random, threading.Thread.start, Random.seed, stopwatch)  # noqa: TID251
    with pytest.raises(Unsealed, match=r"time\.time"):
        run(_do(lambda: time.time()))
    after = (time.time, os.urandom, random.random, threading.Thread.start, Random.seed, stopwatch)  # noqa: TID251
    assert before == after
    assert Random().random() < 1, "an unseeded generator is nobody's business out here"


def test_seeded_random_generators_are_allowed() -> None:
    assert run(_do(lambda: Random(7).random())) == Random(7).random()


def test_log_records_may_carry_the_time() -> None:
    record = run(_do(lambda: logging.makeLogRecord({})))
    assert isinstance(record, logging.LogRecord)


def test_observers_and_other_threads_may_use_real_clocks() -> None:
    seen: list[float] = []
    go, done = threading.Event(), threading.Event()

    def elsewhere() -> None:
        go.wait()
        seen.append(time.monotonic())
        done.set()

    thread = threading.Thread(target=elsewhere)
    thread.start()
    with sealed():
        go.set()
        done.wait()
        with outside():
            seen.append(time.monotonic())
        with pytest.raises(Unsealed):
            time.monotonic()
    thread.join()
    assert len(seen) == 2


def test_a_simulation_inside_a_simulation_keeps_the_seal() -> None:
    with sealed():
        with sealed():
            pass
        with pytest.raises(Unsealed):
            time.time()


def test_a_clock_that_was_imported_in_a_simulation_works_afterwards() -> None:
    with sealed():
        clock = time.time
    assert clock() > 0
