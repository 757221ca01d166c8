"""Tracks the progress of a starting node, which reads its log and then replays the committed entries.

The server shows the progress, with an estimate of the time left, in its status and its log.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol

from raftlog.admin.values import StartProgress
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.util.clock import Clock

_YIELD_EVERY: Micros = 20_000
"""Max time for which reading the log may block the event loop."""
_YIELDS_PER_REQUEST = 10
"""Event loop iterations needed to answer one request. A timed sleep would cost more on a busy host."""
_REPORT_EVERY: Micros = 10_000_000
"""The interval between progress lines in the log."""
_REPORT_AFTER: Micros = 2_000_000
"""Startups shorter than this are not reported."""
_ESTIMATE_AFTER: Micros = 1_000_000
"""How long to measure the speed before estimating the time left."""
_SAMPLE_SECONDS = 1.0
_MAX_SAMPLES = 10


class ReplayingNode(Protocol):
    """The interface of `Node` that `StartupProgress` uses."""

    @property
    def serving(self) -> bool:
        """Whether the node is ready for clients."""
        ...

    def groups(self) -> tuple[GroupId, ...]:
        """Return the ids of all groups that the node runs."""
        ...

    def applied(self, group: GroupId) -> Index:
        """Return the index of the last entry that the group has applied."""
        ...

    def replays_to(self, group: GroupId) -> Index | None:
        """Return the index up to which the group must replay before it serves, or None once it has."""
        ...


class StartupProgress:
    """Tracks and logs the phases of a node's startup: reading the log, comparing changed classes, and replaying."""

    def __init__(self, clock: Clock, log: Callable[[str], None]) -> None:
        self._clock = clock
        self._log = log
        self._begun_at = self._yielded_at = self._report_at = clock.monotonic()
        self._bytes_read_and_total = 0, 0
        self.compared_entries: int | None = None
        """The number of entries in the running upgrade check; None while no check runs."""
        self.checked_groups = 0, 0
        """How many groups have passed the upgrade check on missed entries, and how many need that check."""
        self._samples: deque[tuple[Micros, Index]] = deque(maxlen=_MAX_SAMPLES)
        self._ends: dict[GroupId, Index] = {}
        """The index to which each group replays. Finished groups stay, so that the total never shrinks."""

    @property
    def is_long(self) -> bool:
        """Whether the startup has lasted long enough to be reported."""
        return self._clock.monotonic() - self._begun_at >= _REPORT_AFTER

    async def on_read(self, done: int, total: int) -> None:
        """Record that `done` of `total` bytes of the log have been read, and periodically yield to the event loop."""
        now = self._clock.monotonic()
        if not self._bytes_read_and_total[1]:
            self._bytes_read_and_total, self._begun_at, self._report_at = (
                (done, total),
                now,
                now + _REPORT_AFTER,
            )
        if now - self._yielded_at >= _YIELD_EVERY:
            self._bytes_read_and_total = done, total
            self._report(self.progress(None), now)
            for _ in range(_YIELDS_PER_REQUEST):
                await asyncio.sleep(0)
            self._yielded_at = self._clock.monotonic()

    async def report_replay(self, node: ReplayingNode) -> None:
        """Log the node's replay progress until the replay is complete."""
        while (progress := self.progress(node)) is not None:
            now = self._clock.monotonic()
            self._samples.append((now, progress.done))
            self._report(progress, now)
            await asyncio.sleep(_SAMPLE_SECONDS)

    def progress(self, node: ReplayingNode | None) -> StartProgress | None:
        """Return the startup's progress, or None once it is complete. Pass None for `node` until the log is read."""
        now = self._clock.monotonic()
        if self.compared_entries is not None:
            return StartProgress("comparing", 0, self.compared_entries, None)
        if node is None:
            done, total = self._bytes_read_and_total
            return StartProgress(
                "reading", done, total, _seconds_left(done, total - done, now - self._begun_at)
            )
        # Sum the indexes of all groups, and estimate the speed from the oldest sample.
        replaying = {group: end for group in node.groups() if (end := node.replays_to(group)) is not None}
        if not replaying:
            passed, total = self.checked_groups
            is_waiting = passed < total and not node.serving
            return StartProgress("checking", passed, total, None) if is_waiting else None
        self._ends |= replaying
        end = sum(self._ends.values())
        applied = end - sum(last - node.applied(group) for group, last in replaying.items())
        sampled_at, applied_at_sample = self._samples[0] if self._samples else (now, applied)
        return StartProgress(
            "applying",
            applied,
            end,
            _seconds_left(applied - applied_at_sample, end - applied, now - sampled_at),
        )

    def _report(self, progress: StartProgress | None, now: Micros) -> None:
        if now >= self._report_at:
            self._report_at = now + _REPORT_EVERY
            self._log(str(progress))


def _seconds_left(done: int, remaining: int, elapsed: Micros) -> float | None:
    return remaining * elapsed / done / 1e6 if done > 0 and elapsed > _ESTIMATE_AFTER else None
