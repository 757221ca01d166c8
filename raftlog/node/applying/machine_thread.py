"""Runs a state machine's commands and queries on a dedicated thread.

The event loop waits a few milliseconds for each piece of work, so that quick work needs no callback. After that the
event loop continues concurrently with the work. `Watchdog` reports slow commands and queries while they still run.
"""

import asyncio
import ctypes
import dis
import os
import re
import select
import sys
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from types import FrameType, TracebackType
from typing import Final, Protocol, Self

from raftlog.core.ids import GroupId
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.faults import CallInterrupted, Running
from raftlog.util.process.resource_errors import describe_shortage

LOOP_WAIT_SECONDS: Final = 0.008
"""How long the event loop waits for work: twice a time slice, so that only a single long command outlasts the wait."""
INTERRUPT_SECONDS: Final = 1.0
"""How long interrupted work gets to end before its owner continues without it."""
_START_RETRY_SECONDS: Final = 0.5
_FIRST_RETRY_SECONDS, _LAST_RETRY_SECONDS = 0.001, 0.1
"""The backoff between attempts to interrupt a thread that is importing or handling a lock."""
_LOCK_FUNCTIONS = re.compile(r"_?(acquire|release)(Lock|_restore|_save)?|__enter__|__exit__")


class Runner(Protocol):
    """Runs one piece of work at a time. All methods are called on the event loop."""

    @property
    def processor_seconds(self) -> float:
        """Processor time that the current work has used since the event loop stopped waiting for it."""
        ...

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        """Start `work`, which must not raise, and return whether it has ended.

        If the work has not ended, `on_late` is called on the event loop when it does. The previous work must have
        ended or been interrupted. Interrupted work that still runs is abandoned: it continues concurrently.
        """
        ...

    def interrupt(self) -> bool:
        """Raise `CallInterrupted` in the current work, once, and return whether the work has ended. Never blocks.

        The exception waits for C code to return, and for an import or a lock operation to finish. If the work has not
        ended, `on_late` is called when it does. Otherwise `on_late` may or may not be called.
        """
        ...

    def close(self) -> None:
        """Interrupt the current work and accept no more."""
        ...


class ThreadRunner:
    """A `Runner` with one thread, which is replaced only when its work is abandoned."""

    def __init__(self) -> None:
        self._worker: _Worker | None = None
        self._start_retry: asyncio.TimerHandle | None = None
        """Set while work waits because the host has refused a new thread."""

    @property
    def processor_seconds(self) -> float:
        return 0.0 if self._worker is None else self._worker.processor_seconds

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        if self._worker is not None and self._worker.is_busy:
            self._worker.stop()
            self._worker = None
        if self._worker is None:
            try:
                self._worker = _Worker()
            except (RuntimeError, OSError) as error:
                if describe_shortage(error) is None:
                    raise
                loop = asyncio.get_running_loop()
                self._start_retry = loop.call_later(_START_RETRY_SECONDS, self._retry, work, on_late)
                return False
        return self._worker.run(work, on_late)

    def interrupt(self) -> bool:
        if self._start_retry is not None:
            self._start_retry.cancel()
            self._start_retry = None
        return self._worker is None or self._worker.interrupt()

    def close(self) -> None:
        has_ended = self.interrupt()
        if self._worker is not None:
            self._worker.stop()
        if has_ended:
            self._worker = None

    def _retry(self, work: Callable[[], object], on_late: Callable[[], object]) -> None:
        self._start_retry = None
        if self.run(work, on_late):
            on_late()


class _Worker:
    """A daemon thread, and the handover of work between the event loop and that thread.

    Invariants: the end of each piece of work is reported once, by `_done` or by `_on_late`; `CallInterrupted` is raised
    at most once per piece of work, and never reaches the next piece.
    """

    def __init__(self) -> None:
        self._started, self._done = _Wakeup(), _Wakeup()
        self._lock = threading.Lock()
        """Guards the following five fields while there is work."""
        self._work: Callable[[], object] | None = None
        self._on_late: Callable[[], object] | None = None
        """Set once the event loop has stopped waiting for the work."""
        self._is_interruptible = False
        self._is_interrupted = False
        self._is_stopping = False
        self._processor_time_when_late = 0.0
        self._loop: asyncio.AbstractEventLoop | None = None
        self._interrupt_retry: asyncio.TimerHandle | None = None
        self._thread = threading.Thread(target=self._serve, name="state machine", daemon=True)
        self._thread.start()

    @property
    def is_busy(self) -> bool:
        return self._work is not None

    @property
    def processor_seconds(self) -> float:
        with self._lock:  # a thread that has exited has no clock
            return self._processor_time() - self._processor_time_when_late if self.is_busy else 0.0

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        assert not self._is_stopping, "a stopped worker was given work"
        if self._interrupt_retry is not None:
            self._interrupt_retry.cancel()
            self._interrupt_retry = None
        self._work, self._on_late = work, None
        self._is_interruptible = self._is_interrupted = False
        self._started.set()
        if self._done.wait(LOOP_WAIT_SECONDS):
            return True
        with self._lock:
            if self.is_busy:
                self._loop = asyncio.get_running_loop()
                self._on_late = partial(self._loop.call_soon_threadsafe, on_late)
                self._processor_time_when_late = self._processor_time()
                return False
        return self._done.wait()  # the work ended just after the timeout

    def interrupt(self) -> bool:
        with self._lock:
            is_first, self._is_interrupted = not self._is_interrupted, True
            has_ended = not self.is_busy
        if is_first and not has_ended:
            self._raise_at_safe_point(_FIRST_RETRY_SECONDS)
        return has_ended

    def stop(self) -> None:
        """Let the thread exit once its work, which must have been interrupted, has ended."""
        with self._lock:
            assert self._is_interrupted, "work is abandoned that was never interrupted"
            self._is_stopping = True
        self._started.set()

    def _raise_at_safe_point(self, retry_seconds: float) -> None:
        with self._lock:
            if not self._is_interruptible:
                return
            if _is_at_safe_point(self._thread):
                interrupt(self._thread)
                return
        if self._loop is not None and not self._loop.is_closed():
            backoff = min(1.1 * retry_seconds, _LAST_RETRY_SECONDS)
            self._interrupt_retry = self._loop.call_later(retry_seconds, self._raise_at_safe_point, backoff)

    def _serve(self) -> None:
        while self._started.wait() and self.is_busy:
            try:  # noqa: SIM105 - the exception could hit the Python code of `suppress`
                self._run_interruptibly()
            except CallInterrupted:
                pass
            with self._lock:
                self._work, on_late, is_stopping = None, self._on_late, self._is_stopping
            if on_late is None:
                self._done.set()
            else:
                with suppress(RuntimeError):  # the event loop is closed
                    on_late()
            if is_stopping:
                return

    def _run_interruptibly(self) -> None:
        with self._lock:
            if self._is_interrupted:
                return
            self._is_interruptible = True
        assert self._work is not None
        try:
            self._work()
        finally:
            with self._lock:  # an exception that is still pending arrives at the end of this block
                self._is_interruptible = False

    def _processor_time(self) -> float:
        """Return the thread's processor time in seconds; always 0 except on Linux."""
        if sys.platform != "linux" or self._thread.ident is None:
            return 0.0
        return time.clock_gettime(time.pthread_getcpuclockid(self._thread.ident))


class _Wakeup:
    """An event that resets when a wait returns, made of an eventfd or a pipe.

    A lock would wake the other thread while this thread still holds the GIL, which costs six context switches per
    handover on a busy host. `os.write` releases the GIL first, and costs two.
    """

    _ONE: Final = (1).to_bytes(8, sys.byteorder)

    def __init__(self) -> None:
        if sys.platform == "linux":
            self._reader = self._writer = os.eventfd(0)
        else:
            self._reader, self._writer = os.pipe()
        for descriptor in {self._reader, self._writer}:
            weakref.finalize(self, os.close, descriptor).atexit = False
        self._poll = select.poll()
        self._poll.register(self._reader, select.POLLIN)

    def set(self) -> None:
        os.write(self._writer, self._ONE)

    def wait(self, seconds: float | None = None) -> bool:
        """Wait until the event is set, and return False after a timeout."""
        if seconds is not None and not self._poll.poll(seconds * 1000):
            return False
        os.read(self._reader, len(self._ONE))
        return True


def interrupt(thread: threading.Thread) -> None:
    """Raise `CallInterrupted` in a thread as soon as the thread runs Python code."""
    _raise_in_thread(thread, CallInterrupted)


def _is_at_safe_point(thread: threading.Thread) -> bool:
    """Return whether an exception in the thread would now leave no module half imported and no lock held.

    `with lock:` is safe, but `logging` and others call `acquire()` just before a `try`. Other state machines would
    wait for such a lock forever.
    """
    top = sys._current_frames().get(thread.ident or 0)
    if top is None:
        return True
    position, line = top.f_lasti, top.f_lineno
    if _LOCK_FUNCTIONS.fullmatch(top.f_code.co_name):
        return False
    if "acquire" in top.f_code.co_names and any(
        instruction.argval == "acquire" and instruction.positions and instruction.positions.lineno == line
        for instruction in dis.get_instructions(top.f_code)
    ):
        return False
    frame: FrameType | None = top
    while frame is not None:
        if frame.f_code.co_filename == "<frozen importlib._bootstrap>":
            return False
        frame = frame.f_back
    # The thread may have had the GIL meanwhile.
    return sys._current_frames().get(thread.ident or 0) is top and top.f_lasti == position


def _raise_in_thread(thread: threading.Thread, error: type[BaseException]) -> None:
    ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), ctypes.py_object(error))


CHECK_INTERVAL: Final = 0.5
"""Seconds between two checks by the watchdog."""
CHECKS_BEFORE_REPORT: Final = 2
"""The number of checks after which a running call is reported. The report repeats whenever its time doubles."""


class Watchdog:
    """Reports slow commands and queries from a separate thread, so that it works while the event loop is blocked."""

    def __init__(
        self, appliers: Callable[[], Sequence[Applier]], on_slow: Callable[[str, float], None]
    ) -> None:
        """Both callbacks run in the watchdog's thread. `on_slow` gets a description of the call and its seconds."""
        self._appliers = appliers
        self._on_slow = on_slow
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._watch, name="watchdog", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
        self._thread.join()

    def _watch(self) -> None:
        current_checks: Counter[tuple[GroupId, Running]] = Counter()
        while not self._ended.wait(CHECK_INTERVAL):
            previous_checks, current_checks = current_checks, Counter()
            for applier in self._appliers():
                if (running := applier.running) is None:
                    continue
                checks = previous_checks[applier.group, running]
                current_checks[applier.group, running] = checks + 1
                if checks >= CHECKS_BEFORE_REPORT and checks & (checks - 1) == 0:
                    self._on_slow(applier.running_text, checks * CHECK_INTERVAL)
