"""Runs the state machine on a thread of its own, for which the event loop waits as long as most commands take.

Nodes within another program use it; `raftlog serve` has a `SwitchingRunner`.
"""

import asyncio
import ctypes
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Protocol

from raftlog.machine.applying.interruption import CallInterrupted

LOOP_WAIT_SECONDS: Final = 0.008
"""Seconds for which the loop waits: twice a slice, so that it goes on only beside single commands that take long."""
INTERRUPT_SECONDS: Final = 1.0
"""Seconds in which interrupted work has to end."""


class StuckError(Exception):
    """What never returns from C code keeps the state from being replaced, or shown."""


class Runner(Protocol):
    """Runs one piece of work after the other."""

    @property
    def processor_seconds(self) -> float:
        """Seconds of processor time that the present work has taken, if it takes long."""
        ...

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        """Begin work, which must not raise; returns whether it has ended. If not, `on_late` is called on the event loop
        once it has."""
        ...

    def interrupt(self) -> bool:
        """Raise `CallInterrupted` in work that has not ended; its `on_late` is never called.

        Returns whether it has ended: C code goes on.
        """
        ...

    def close(self) -> None:
        """Interrupt what still runs; there will be no more work."""
        ...


class ThreadRunner:
    """A `Runner` with a thread of its own. To hand work over and back takes some 20 µs."""

    def __init__(self) -> None:
        self._worker: _Worker | None = None

    @property
    def processor_seconds(self) -> float:
        """See `Runner.processor_seconds`."""
        return 0.0 if self._worker is None else self._worker.processor_seconds

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        """See `Runner.run`."""
        if self._worker is None:
            self._worker = _Worker()
        return self._worker.run(work, on_late)

    def interrupt(self) -> bool:
        """See `Runner.interrupt`. The exception may come late, so the thread gets no more work."""
        worker, self._worker = self._worker, None
        return worker is None or worker.interrupt()

    def close(self) -> None:
        """See `Runner.close`."""
        self.interrupt()


class _Worker:
    """The thread, and the locks with which it and the loop take turns."""

    def __init__(self) -> None:
        self._handed, self._done = threading.Lock(), threading.Lock()
        self._handed.acquire()
        self._done.acquire()
        self._work: Callable[[], object] | None = None
        self._deciding = threading.Lock()
        """Held while either side finds out whether the loop still waits."""
        self._ended = True
        self._before: float | None = None
        """The thread's processor time when the loop ceased to wait."""
        self._on_end: Callable[[], object] | None = None
        """How to tell the loop, which waits no longer."""
        self._thread = threading.Thread(target=self._serve, name="state machine", daemon=True)
        self._thread.start()

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        assert self._ended, "the work before has not ended"
        self._work, self._ended, self._on_end = work, False, None
        self._before = None
        self._handed.release()
        if self._done.acquire(timeout=LOOP_WAIT_SECONDS):
            return True
        with self._deciding:
            if not self._ended:
                self._on_end = partial(_call_on_loop, asyncio.get_running_loop(), on_late)
                self._before = self._processor_time()
                return False
        return self._done.acquire()

    @property
    def processor_seconds(self) -> float:
        return 0.0 if self._before is None else self._processor_time() - self._before

    def _processor_time(self) -> float:
        """That of the thread; always 0 on systems that do not tell."""
        if sys.platform != "linux" or self._thread.ident is None:
            return 0.0
        return time.clock_gettime(time.pthread_getcpuclockid(self._thread.ident))

    def interrupt(self) -> bool:
        with self._deciding:
            if not self._ended:
                self._on_end = _do_nothing
                interrupt(self._thread)
        self._work = None
        with suppress(RuntimeError):  # it has not even taken the work
            self._handed.release()
        self._thread.join(INTERRUPT_SECONDS)
        return not self._thread.is_alive()

    def _serve(self) -> None:
        try:
            while self._handed.acquire() and self._work is not None:
                self._work()
                with self._deciding:
                    self._ended = True
                if self._on_end is None:
                    self._done.release()
                else:
                    self._on_end()
        except CallInterrupted:
            return  # it came when the work had just ended


def _call_on_loop(loop: asyncio.AbstractEventLoop, on_late: Callable[[], object]) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(on_late)


def _do_nothing() -> None:
    """The loop has given it up."""


def interrupt(thread: threading.Thread) -> None:
    """Raise `CallInterrupted` in a thread that runs Python code; one that waits in C code gets it afterwards."""
    ctypes.pythonapi.PyThreadState_SetAsyncExc(
        ctypes.c_ulong(thread.ident or 0), ctypes.py_object(CallInterrupted)
    )
