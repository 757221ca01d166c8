"""Interrupts a command that computes for long or for ever, so that a check can name the line."""

import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from types import FrameType
from typing import Final, TypeVar

from raftlog.machine.applying.interruption import CallInterrupted
from raftlog.machine.checking.effects import is_users
from raftlog.machine.checking.exceptions import location_of
from raftlog.machine.checking.first_unlike import Place

T = TypeVar("T")

LONGEST: Final = 10.0
"""Seconds of processor time. Nodes wait for 3, but a command that is watched takes several times as long."""
HOLDS_UP: Final = "it holds up every other caller: do less at once"
"""What is wrong with it."""


class Endless(Exception):
    """A command was ended. The state is half changed."""


def run_limited(work: Callable[[], T], seconds: float = LONGEST) -> T:
    """Do the work, which may take so much processor time. Only the main thread can be interrupted.

    Raises:
        Endless: it took longer; the sentence has the line where it was.
    """
    if threading.current_thread() is not threading.main_thread():
        return work()
    before = signal.signal(signal.SIGPROF, _interrupt)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        return work()
    except CallInterrupted as interrupted:
        place = location_of(interrupted)
        raise Endless(f"computed for {seconds:g} s and had not ended, in {place}") from None
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)


def location_of_work(run: Callable[[], object]) -> str:
    """The line of the user's code in which `run` spends most of its time, by samples; may be empty."""
    if threading.current_thread() is not threading.main_thread():
        run()
        return ""
    spent: Counter[Place] = Counter()
    sampled_at = time.thread_time_ns()

    def sample(number: int, frame: FrameType | None) -> None:
        nonlocal sampled_at
        while frame is not None and not is_users(frame):
            frame = frame.f_back
        since, sampled_at = sampled_at, time.thread_time_ns()  # a long call of C code gets one sample
        if frame is not None and frame.f_lineno:
            function = frame.f_code.co_qualname.partition(".<locals>.<")[0]  # a lambda counts for its line
            spent[Place(function, frame.f_code.co_filename, frame.f_lineno)] += sampled_at - since

    before = signal.signal(signal.SIGPROF, sample)
    signal.setitimer(signal.ITIMER_PROF, 0.001, 0.001)
    try:
        run()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, before)
    return "".join(str(place) for place, _ in spent.most_common(1))


def _interrupt(number: int, frame: FrameType | None) -> None:
    raise CallInterrupted
