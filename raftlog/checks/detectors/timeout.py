"""Interrupts a command that runs for too long, so that a check can skip the command or name the line.

A *step* is one executed line of the user's code. Step limits decide what a check explores, because steps count the
same on every computer. Time limits only catch what steps cannot see, such as a loop in C. A check that reaches a
time limit fails or says that it stopped early.
"""

import signal
import sys
import threading
import time
import warnings
from collections import Counter
from collections.abc import Callable, Iterable
from types import FrameType
from typing import Any, Final, TypeVar

from raftlog.checks.detectors.divergence import Place
from raftlog.checks.detectors.tracing import is_user_code, location_of, traced
from raftlog.machine.applying.faults import CallInterrupted

T = TypeVar("T")

TIMEOUT_SECONDS: Final = 10.0
"""The time limit for a command, in processor seconds. Nodes allow 3, but traced commands run several times slower."""
SLOW_ADVICE: Final = "it holds up every other caller: do less at once"
"""The advice for a slow command."""


class CommandTimeout(Exception):
    """A command was interrupted at a limit on executed lines or time, and may have left the state partly changed."""


class TooManySteps(CommandTimeout):
    """A command was interrupted at a limit on executed lines, which the command reaches on any computer."""


class StepLimitReached(CallInterrupted):
    """Raised by a trace function inside a command. `run_limited` turns it into `TooManySteps`."""


class IncompleteCheckWarning(UserWarning):
    """A check reached a time limit and skipped some calls, so it may have missed a bug."""


class StepCounter:
    """Counts and limits steps: the lines that the user's own code executes."""

    def __init__(self, on_call: Callable[[FrameType], None] = lambda frame: None) -> None:
        """Start at zero steps. `on_call` is called with each new frame of the user's code."""
        self.steps = 0
        """The total number of steps of all runs."""
        self._limit = 0
        self._on_call = on_call

    def run(self, work: Callable[[], T], max_steps: int, seconds: float = TIMEOUT_SECONDS) -> T:
        """Call `work` through `run_limited`, and raise `TooManySteps` if it executes more than `max_steps` lines."""
        self._limit = self.steps + max_steps

        def trace_call(frame: FrameType, event: str, arg: Any) -> Any:
            if not is_user_code(frame):
                return None
            self._on_call(frame)
            return trace_line

        def trace_line(frame: FrameType, event: str, arg: Any) -> Any:
            if event == "line":
                self.steps += 1
                if self.steps > self._limit:
                    raise StepLimitReached
            return trace_line

        def run_traced() -> T:
            with traced(trace_call):
                return work()

        return run_limited(run_traced, seconds)


def warn_stopped_early(reasons: Iterable[str], stacklevel: int = 3) -> None:
    """Issue one `IncompleteCheckWarning` that lists the reasons, if there are any."""
    if text := "; ".join(dict.fromkeys(reasons)):
        warnings.warn(
            f"the check stopped early, and may have missed a bug: {text}", IncompleteCheckWarning, stacklevel
        )


def run_limited[T](work: Callable[[], T], seconds: float = TIMEOUT_SECONDS) -> T:
    """Call `work` with a limit on processor time. The limit applies only in the main thread.

    Raises:
        CommandTimeout: the work exceeded the limit. The message names the line that was running.
    """
    if threading.current_thread() is not threading.main_thread():
        return work()
    interruption: CallInterrupted | None = None

    def interrupt(number: int, frame: FrameType | None) -> None:
        nonlocal interruption
        interruption = CallInterrupted()
        raise interruption

    previous_handler = signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, seconds)
    try:
        try:
            return work()
        finally:
            # The work may have swallowed the exception: SQLite turns one in a callback into an error of the statement.
            # That result would look like a divergence from the replicas that were not interrupted.
            if interruption is not None:
                raise interruption
    except StepLimitReached:
        raise TooManySteps("reached the step limit") from None
    except CallInterrupted as interrupted:
        place = location_of(interrupted)
        raise CommandTimeout(f"computed for {seconds:g} s and had not ended, in {place}") from None
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous_handler)


def location_of_work(run: Callable[[], object]) -> str:
    """Profile `run` by sampling, and return the line of user code that takes the most time, or ""."""
    if threading.current_thread() is not threading.main_thread():
        run()
        return ""
    nanos_by_line: Counter[Place] = Counter()
    sampled_at, own_frame = time.thread_time_ns(), sys._getframe()

    def sample(number: int, frame: FrameType | None) -> None:
        nonlocal sampled_at
        # A commit runs below no line of the command, and the test that has called the check is not to blame.
        while frame is not None and not is_user_code(frame):
            frame = None if frame is own_frame else frame.f_back
        since, sampled_at = sampled_at, time.thread_time_ns()  # a long call of C code gets one sample
        if frame is not None and frame.f_lineno:
            function = frame.f_code.co_qualname.partition(".<locals>.<")[0]  # a lambda counts for its line
            nanos_by_line[Place(function, frame.f_code.co_filename, frame.f_lineno)] += sampled_at - since

    previous_handler = signal.signal(signal.SIGPROF, sample)
    signal.setitimer(signal.ITIMER_PROF, 0.001, 0.001)
    try:
        run()
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)
        signal.signal(signal.SIGPROF, previous_handler)
    return "".join(str(place) for place, _ in nanos_by_line.most_common(1))
