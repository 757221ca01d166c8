"""`python -m bench.harness.watched FILE MODULE ARGUMENT...` runs a module and records its event loop's stalls in FILE.

`RaftlogNodes(watched=True)` starts its nodes through this module.
"""

import asyncio
import os
import pathlib
import runpy
import sys
import threading
import time

import msgspec
import uvloop

_TICK = 0.005
_MIN_STALL = 0.01
"""Stalls shorter than this many seconds are not recorded."""


class LoopStall(msgspec.Struct, frozen=True, array_like=True):
    """One stall of the event loop. Durations are in milliseconds."""

    ended: float
    """Unix time at which the stall ended."""
    length: float
    own: float
    """Processor time of the loop's thread: the node's own work."""
    queued: float
    """Time for which the loop's thread was runnable but waited for a CPU."""

    @property
    def blocked(self) -> float:
        """Time for which the loop's thread waited for the disk or a lock."""
        return max(0.0, self.length - self.own - self.queued)


class StallMonitor:
    """Measures the gaps of one event loop with a timer that runs in it."""

    def __init__(self, loop: asyncio.AbstractEventLoop, file: pathlib.Path) -> None:
        self._loop = loop
        self._file = file.open("ab", buffering=0)
        self._schedule = os.open(f"/proc/self/task/{threading.get_native_id()}/schedstat", os.O_RDONLY)
        self._before = self._read_clock()
        loop.call_later(_TICK, self._check_loop)

    def _read_clock(self) -> tuple[float, float, float]:
        """Return the monotonic time, the thread's CPU time and the thread's run queue time, in seconds."""
        own, queued, _ = map(int, os.pread(self._schedule, 100, 0).split())
        return time.monotonic(), own / 1e9, queued / 1e9

    def _check_loop(self) -> None:
        now = self._read_clock()
        passed, own, queued = (after - before for before, after in zip(self._before, now, strict=True))
        if passed - _TICK > _MIN_STALL:
            gap = LoopStall(time.time(), 1000 * (passed - _TICK), 1000 * own, 1000 * queued)
            self._file.write(msgspec.json.encode(gap) + b"\n")
        self._before = now
        self._loop.call_later(_TICK, self._check_loop)


def read_gaps(file: pathlib.Path) -> list[LoopStall]:
    """Return the stalls recorded in a file."""
    return [msgspec.json.decode(line, type=LoopStall) for line in file.read_bytes().splitlines()]


if __name__ == "__main__":
    where, module = sys.argv[1:3]
    del sys.argv[1:3]
    make = uvloop.new_event_loop

    def watched() -> uvloop.Loop:
        """Create a uvloop event loop that records its stalls."""
        loop = make()
        loop.call_soon(StallMonitor, loop, pathlib.Path(where))
        return loop

    uvloop.new_event_loop = watched
    runpy.run_module(module, run_name="__main__", alter_sys=True)
