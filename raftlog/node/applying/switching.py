"""Runs the state machine on the event loop's own thread, and switches between the two while a command takes long.

Handing work to another thread and back takes 20 µs, and milliseconds on a busy computer, where each thread waits for a
processor. A switch between greenlets takes one. So commands run in a greenlet; a timer interrupts those that take long,
as it could interrupt a thread, and then the loop and the command take turns until the command has ended.

Imports and thread locals take all greenlets of a thread for one. So nothing is switched within an import, and each
greenlet gets its thread locals back with its turn. Threads would be no better: their stacks differ in depth, they
cannot be interrupted while they wait, and the system may refuse them.
"""

import asyncio
import atexit
import signal
import time
from collections.abc import Callable
from types import FrameType
from typing import Final

from greenlet import getcurrent, greenlet

from raftlog.machine.applying.interruption import CallInterrupted
from raftlog.machine.applying.isolation import ThreadLocals
from raftlog.node.applying.runner import INTERRUPT_SECONDS

TURN_SECONDS: Final = 0.01
"""Seconds after which the other one goes on."""


class _Ticker:
    """The timer of the process, for all its runners."""

    def __init__(self) -> None:
        self.running: dict[greenlet, None] = {}
        """The greenlets whose work has not ended; the one that has waited for longest first."""
        self.began = 0.0
        """When the one that runs now did, or the loop."""
        self.ticks = False
        """It goes on after quick work, since to set it costs as much as a command, and ends with a tick at which there
        is none. Python may miss a single tick."""
        self._is_choosing = False
        """Another tick may come on any line of one."""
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
        """Let another one go on, if this one has had its turn."""
        if self._is_choosing:
            return
        self._is_choosing = True
        try:
            following, kept = self._following(frame), ThreadLocals()
        except RecursionError:  # not for a command that still has room itself
            return
        finally:
            self._is_choosing = False
        if following is not None:
            following.switch()
            kept.restore()

    def _following(self, frame: FrameType | None) -> greenlet | None:
        """A loop that does not come to the end of its turn may wait for a lock that a command holds."""
        if not self.running:
            self.stop()
            return None
        now = time.monotonic()
        if now - self.began < TURN_SECONDS / 2 or _is_importing(frame):
            return None
        self.began = now
        current, waiting = getcurrent(), next(iter(self.running))
        if current in self.running:
            return current.parent
        if current is not waiting.parent:
            return None
        self.running[waiting] = self.running.pop(waiting)
        return waiting


def _is_importing(frame: FrameType | None) -> bool:
    while frame is not None and frame.f_code.co_filename != "<frozen importlib._bootstrap>":
        frame = frame.f_back
    return frame is not None


_ticker = _Ticker()


class SwitchingRunner:
    """A `Runner` on the event loop's own thread; each group has one.

    It must be made and used on the main thread, of a process whose SIGALRM nobody else needs.

    Python runs the handler of a signal between two steps of the interpreter, and in C code that asks for it. Buffered
    files do while they are locked: the loop must not write to one that commands use.
    """

    def __init__(self) -> None:
        self._work: Callable[[], object] | None = None
        """What was begun and has not ended."""
        self.processor_seconds = 0.0
        """See `Runner.processor_seconds`."""
        self._machine = greenlet(self._serve)
        self._next: asyncio.Handle | None = None
        self._closed = False
        signal.signal(signal.SIGALRM, _ticker.tick)

    def run(self, work: Callable[[], object], on_late: Callable[[], object]) -> bool:
        """See `Runner.run`."""
        assert self._has_ended(), "the work before has not ended"
        _ticker.began = time.monotonic()
        self._work = work
        self._machine.switch()
        if self._has_ended():
            return True
        self.processor_seconds = 0.0
        self._next = asyncio.get_running_loop().call_soon(self._go_on, on_late)
        return False

    def _has_ended(self) -> bool:
        return self._work is None

    def _go_on(self, on_late: Callable[[], object]) -> None:
        """Give the work another turn, after everything that was ready."""
        if not self._has_ended():
            _ticker.began, before = time.monotonic(), time.thread_time()
            self._machine.switch()
            self.processor_seconds += time.thread_time() - before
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
                    _ticker.running[self._machine] = None
                    if not _ticker.ticks:
                        _ticker.start()
                    self._work()
                    _ticker.running.pop(self._machine, None)  # up to here it may be switched out
                except CallInterrupted:
                    pass  # just before the work, or just after it
                finally:
                    _ticker.running.pop(self._machine, None)
                self._work = None
            loop.switch()

    def interrupt(self) -> bool:
        """See `Runner.interrupt`."""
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
        _ticker.running.pop(self._machine, None)
        if not _ticker.running:
            _ticker.stop()
