"""Processor pressure: the share of a time span in which some process was ready to run and had no processor.

It tells whether clients waited long because of the cluster, or because the machine was busy.
"""

import asyncio
from bisect import bisect_right
from pathlib import Path
from time import monotonic_ns

SOURCE = Path("/proc/pressure/cpu")
"""Only Linux has it. Elsewhere reports leave the pressure out."""
_PERIOD = 0.1


class CpuPressure:
    """Samples the kernel's pressure counter. The run itself adds to it: starting three nodes fills two processors."""

    def __init__(self, source: Path = SOURCE) -> None:
        self._source = source
        self._times: list[float] = []
        self._waited: list[float] = []

    async def run(self, began: int) -> None:
        """Sample until cancelled. `began`: the start of the run, in nanoseconds of the monotonic clock."""
        while (waited := self._read()) is not None:
            self.add_sample((monotonic_ns() - began) / 1e9, waited)
            await asyncio.sleep(_PERIOD)

    def add_sample(self, time: float, waited: float) -> None:
        """Add the counter's value at a time; both in seconds."""
        self._times.append(time)
        self._waited.append(waited)

    def share(self, began: float, ended: float) -> float | None:
        """The share of this time span; None if it was not sampled, or if the kernel has no such counter."""
        first = bisect_right(self._times, began) - 1
        last = min(bisect_right(self._times, ended), len(self._times) - 1)
        if first < 0 or last <= first:
            return None
        span = self._times[last] - self._times[first]
        return min((self._waited[last] - self._waited[first]) / span, 1.0)

    def _read(self) -> float | None:
        """Seconds since the machine started; None if the kernel does not count them."""
        try:
            some = self._source.read_text(encoding="ascii").splitlines()[0]
        except OSError:
            return None
        return int(some.rpartition("total=")[2]) / 1e6
