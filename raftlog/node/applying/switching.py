"""Runs the state machine on the event loop's own thread, and switches between the two while a command takes long.

Handing work to another thread and back takes 20 µs, and milliseconds on a busy computer, where each thread waits for a
processor. A switch between greenlets takes one. So commands run in a greenlet; a timer interrupts those that take long,
as it could interrupt a thread, and then the loop and the command take turns until the command has ended.

Thread locals and re-entrant locks, such as those of imports, take all greenlets of a thread for one. So only one
command at a time is in a greenlet, other groups meanwhile use threads, and nothing is switched within an import.
"""

import asyncio
import atexit
import signal
import time
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType
from typing import Final

from greenlet import getcurrent, greenlet

from raftlog.machine.applying.interruption import CallInterrupted
from raftlog.node.applying.runner import INTERRUPT_SECONDS, Runner, ThreadRunner

TURN_SECONDS: Final = 0.01
"""Seconds after which the other one goes on."""


class _Ticker:
    """The timer of the process, for all its runners."""

    def __init__(self) -> None:
        self.running: greenlet | None = None
        """The greenlet whose work has not ended."""
        self.began = 0.0
        """When the turn began, its or the loop's."""
        self.ticks = False
        """It goes on after quick work, since to set it costs as much as a command, and ends with a tick at which there
        is none. Python may miss a single tick."""
        # Python gives up its handlers at its end, and a tick would then end the process.
        atexit.register(self.stop)

    def start(self) -> None:
        """Tick from now on."""
        self.ticks = True
        signal.setitimer(signal.ITIMER_REAL, TURN_SECONDS, TURN_SECONDS)

    def stop(self) -> None:
        """Tick no more."""
        if self.ticks:
            self.ticks = False
            signal.setitimer(signal.ITIMER_REAL, 0)

    def tick(self, number: int, frame: FrameType | None) -> None:
        """Let the other one go on, if this one has had its turn. Another tick may come on any line.

        A loop that does not come to the end of its turn may wait for a lock that a command holds.
        """
        if (machine := self.running) is None:
            self.stop()
            return
        now = time.monotonic()
        if now - self.began < TURN_SECONDS / 2 or _is_importing(frame):
            return
        self.began = now
        current, loop = getcurrent(), machine.parent
        if current is machine and loop is not None:
            loop.switch()
        elif current is loop:
            machine.switch()


def _is_importing(frame: FrameType | None) -> bool:
    return any(each.f_code.co_filename == "<frozen importlib._bootstrap>" for each, _ in walk_stack(frame))


_ticker = _Ticker()


class SwitchingRunner:
    """A `Runner` on the event loop's own thread; each group has one.

    It must be made and used on the main thread, of a process whose SIGALRM nobody else needs.

    Python runs the handler of a signal between two steps of the interpreter, and in C code that asks for it. Buffered
    files do while they are locked: the loop must not write to one that commands use.
    """

    def __init__(self) -> None:
        self._work: Callable[[], object] | None = None
        """What was begun in the greenlet and has not ended."""
        self._seconds = 0.0
        self._machine = greenlet(self._serve)
        self._thread = ThreadRunner()
        self._is_in_thread = False
        """Where the newest work runs."""
        self._next: asyncio.Handle | None = None
        self._closed = False
        signal.signal(signal.SIGALRM, _ticker.tick)

    @property
    def processor_seconds(self) -> float:
        """See `Runner.processor_seconds`."""
        return self._thread.processor_seconds if self._is_in_thread else self._seconds

    def in_own_thread(self) -> Runner:
        """See `Runner.in_own_thread`."""
        return self._thread

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        """See `Runner.run`."""
        assert self._has_ended(), "the work before has not ended"
        self._is_in_thread = _ticker.running is not None
        if self._is_in_thread:
            return self._thread.run(work, on_late)
        _ticker.began = time.monotonic()
        self._work = work
        self._machine.switch()
        if self._has_ended():
            return True
        self._seconds = 0.0
        self._next = asyncio.get_running_loop().call_soon(self._go_on, on_late)
        return False

    def _has_ended(self) -> bool:
        return self._work is None

    def _go_on(self, on_late: Callable[[], object]) -> None:
        """Give the work another turn, after everything that was ready."""
        if not self._has_ended():
            _ticker.began, before = time.monotonic(), time.thread_time()
            self._machine.switch()
            self._seconds += time.thread_time() - before
        if self._has_ended():
            on_late()
        else:
            self._next = asyncio.get_running_loop().call_soon(self._go_on, on_late)

    def _serve(self) -> None:
        loop = self._machine.parent
        assert loop is not None, "the loop's greenlet has begun this one"
        while not self._closed:
            if self._work is not None:
                try:
                    _ticker.running = self._machine
                    if not _ticker.ticks:
                        _ticker.start()
                    self._work()
                    _ticker.running = None  # up to here it may be switched out, and interrupted
                except CallInterrupted:
                    pass  # just before the work, or just after it
                finally:
                    _ticker.running = None
                self._work = None
            loop.switch()

    def interrupt(self) -> bool:
        """See `Runner.interrupt`."""
        if self._is_in_thread:
            return self._thread.interrupt()
        if self._next is not None:
            self._next.cancel()
        end = time.monotonic() + INTERRUPT_SECONDS
        if not self._has_ended():
            self._machine.throw(CallInterrupted)
        while not self._has_ended() and time.monotonic() < end:
            self._machine.switch()
        return self._has_ended()

    def close(self) -> None:
        """See `Runner.close`."""
        self._closed = True
        if self.interrupt():
            self._machine.switch()  # it ends: a greenlet that waits is never collected
        self._thread.close()
        if _ticker.running in (None, self._machine):
            _ticker.running = None
            _ticker.stop()
