"""Background writers that keep a cluster under load while a benchmark kills nodes or takes snapshots."""

import asyncio
import time
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from itertools import count, pairwise
from types import TracebackType
from typing import NamedTuple, Self

from raftlog.machine.call_errors import CallError, CallFailed, CallUnknown


class Acknowledgement(NamedTuple):
    """The monotonic time at which a write was acknowledged, and its latency, in seconds."""

    at: float
    waited: float


class Writers:
    """Concurrent callers that each await one write at a time for the duration of an `async with` block.

    Leaving the block waits for pending calls, or cancels them if the block raised.
    """

    def __init__(
        self, write: Callable[[int], Awaitable[object]], callers: int, *, may_fail: bool = False
    ) -> None:
        """Prepare callers that pass `write` distinct numbers from 0. Unless `may_fail`, a failed call raises on
        exit.
        """
        self._write = write
        self._callers = callers
        self._may_fail = may_fail
        self._stopping = False
        self._outcome_event = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []
        self.answers: list[Acknowledgement] = []
        """The acknowledged writes, oldest first."""
        self.failures: list[CallError] = []
        """The errors of calls that were not acknowledged."""

    async def __aenter__(self) -> Self:
        self._tasks = [asyncio.create_task(self._write_loop(number)) for number in range(self._callers)]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()
        if kind is not None:
            self.cancel()
        ends = await asyncio.gather(*self._tasks, return_exceptions=True)
        for end in ends if kind is None else ():
            if isinstance(end, Exception):
                raise end

    def stop(self) -> None:
        """Stop starting new calls."""
        self._stopping = True

    def cancel(self) -> None:
        """Cancel all pending calls."""
        for task in self._tasks:
            task.cancel()

    async def _write_loop(self, first: int) -> None:
        for number in count(first, self._callers):
            if self._stopping:
                return
            began = time.monotonic()
            try:
                await self._write(number)
            except (CallFailed, CallUnknown) as error:
                if not self._may_fail:
                    raise
                self.failures.append(error)
                await asyncio.sleep(0.01)
            else:
                now = time.monotonic()
                self.answers.append(Acknowledgement(now, now - began))
            self._outcome_event.set()

    @property
    def calls(self) -> int:
        """The number of calls that have an outcome."""
        return len(self.answers) + len(self.failures)

    async def until(self, holds: Callable[[], bool]) -> None:
        """Wait until `holds` returns true, checking after each call completes."""
        while not holds():
            self._outcome_event.clear()
            await self._outcome_event.wait()

    async def first_answer_after(self, moment: float) -> float:
        """Wait for the first acknowledgement after `moment`, and return its time."""
        await self.until(lambda: bool(self.answers) and self.answers[-1].at > moment)
        return self.answers[bisect_left(self.answers, (moment,))].at

    def latencies(self, begin: float) -> list[float]:
        """Return the sorted latencies of the writes acknowledged since `begin`."""
        return sorted(answer.waited for answer in self.answers[bisect_left(self.answers, (begin,)) :])

    def longest_gap(self, begin: float, end: float) -> float:
        """Return the longest time without an acknowledgement between `begin` and `end`."""
        first, last = (bisect_left(self.answers, (moment,)) for moment in (begin, end))
        around = self.answers[max(first - 1, 0) : last + 1]
        return max((after.at - before.at for before, after in pairwise(around)), default=end - begin)
