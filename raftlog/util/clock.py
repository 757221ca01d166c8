"""The `Clock` protocol, a process's source of time and entropy. Nodes use `SystemClock`; tests simulate it."""

import os
import sys
import time
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:  # `import raftlog` loads this module, and `raftlog --help` needs neither
    import asyncio

    from raftlog.core.ids import Micros


class Clock(Protocol):
    """A source of monotonic time, wall-clock time and entropy."""

    def monotonic(self) -> "Micros":
        """Return the microseconds of a clock that never goes back and keeps running while the host is suspended."""
        ...

    def wall(self) -> "Micros":
        """Return the microseconds since the Unix epoch. The wall clock may jump in either direction."""
        ...

    def entropy(self) -> int:
        """Return an unpredictable, nonzero u64, for use as an id or seed."""
        ...


class SystemClock:
    """The host's real clocks.

    Monotonic time must include suspended time, so it uses CLOCK_BOOTTIME on Linux and CLOCK_MONOTONIC on macOS.
    """

    _source = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def monotonic(self) -> "Micros":
        return time.clock_gettime_ns(self._source) // 1000

    def wall(self) -> "Micros":
        return time.time_ns() // 1000

    def entropy(self) -> int:
        return int.from_bytes(os.urandom(8), "big") or 1


def monotonic_seconds() -> float:
    """Return the seconds of a monotonic clock that keeps running while a test freezes `time.monotonic`."""
    return time.clock_gettime(time.CLOCK_MONOTONIC)


def grpc_timeout(seconds: float) -> float:
    """Return the timeout with which a call lasts `seconds`. gRPC adds it to `time.time()`, which a test may freeze."""
    if (travel := getattr(sys.modules.get("time_machine"), "escape_hatch", None)) and travel.is_travelling():
        return seconds + float(travel.time.time()) - time.time()
    if "freezegun" in sys.modules:
        return seconds + time.clock_gettime(time.CLOCK_REALTIME) - time.time()
    return seconds


def keep_time_running(loop: "asyncio.AbstractEventLoop") -> None:
    """Keep the timers of asyncio's event loop working under freezegun, as its option `real_asyncio` does.

    The loop's clock continues from its present value. Any other loop, such as a simulation's, keeps its own clock.
    """
    import asyncio

    if "freezegun" in sys.modules and getattr(loop.time, "__func__", None) is asyncio.BaseEventLoop.time:
        offset = loop.time() - monotonic_seconds()
        loop.time = lambda: monotonic_seconds() + offset  # type: ignore[method-assign]
