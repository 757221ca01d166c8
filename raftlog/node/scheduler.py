"""`Scheduler`: tracks which groups of a node need to run, now or at a deadline."""

import asyncio
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush

from raftlog.core.ids import GroupId, Micros
from raftlog.util.event_loop import Wakeup


class Scheduler:
    """A FIFO run queue of groups, and a heap of their deadlines.

    A run is *full* if it also does time-based work, such as timeouts. Full runs happen at a deadline, on request,
    and once per `full_every` while the group keeps running.

    Invariants: a group is queued at most once; the heap holds each group's deadline, plus outdated deadlines that
    are skipped; the timer is set for the earliest deadline.
    """

    def __init__(self, clock: Callable[[], Micros], full_every: Micros) -> None:
        self._clock = clock
        self._full_every = full_every
        self.queue: dict[GroupId, None] = {}
        """The groups that wait to run, in order. Read-only outside this class."""
        self._full_from: dict[GroupId, Micros] = {}
        """The time from which each group's next run is full. A missing group's next run is always full."""
        self._deadlines: dict[GroupId, Micros] = {}
        self._heap: list[tuple[Micros, GroupId]] = []
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at: Micros = 0
        self._later: set[GroupId] = set()
        """The groups that wait for the timer of `schedule_at`."""
        self.has_work = Wakeup()
        """Set while any group is in `queue` or `due`."""
        self.due: deque[GroupId] = deque()
        """The groups whose deadline has passed. Each gets a full run, unless a coalesced heartbeat is enough."""

    def schedule(self, group: GroupId) -> None:
        """Queue a run of the group, unless one is queued already."""
        if not self.queue:
            self.has_work.set()
        self.queue[group] = None

    def schedule_at(self, group: GroupId, due: Micros, now: Micros) -> None:
        """Queue an ordinary run at about `due`, unless an earlier call is still pending."""
        if group not in self._later:
            self._later.add(group)
            # One millisecond more, because uvloop may fire that much too early.
            asyncio.get_running_loop().call_later((due - now + 1000) / 1e6, self._schedule_later, group)

    def _schedule_later(self, group: GroupId) -> None:
        self._later.remove(group)
        self.schedule(group)

    def schedule_full(self, group: GroupId) -> None:
        """Queue a full run of the group."""
        self._full_from.pop(group, None)
        self.schedule(group)

    def schedule_full_at(self, group: GroupId, due: Micros, now: Micros) -> None:
        """Schedule a full run no later than `due`. An earlier deadline stays, since an early run is harmless."""
        if not now < self._deadlines.get(group, now) <= due:
            self.set_deadline(group, due, now)

    def set_deadline(self, group: GroupId, due: Micros, now: Micros) -> None:
        """Replace the group's deadline, even with a later one, as a follower does on each heartbeat."""
        if now < due == self._deadlines.get(group):
            return
        due = self._deadlines[group] = max(due, now)
        heappush(self._heap, (due, group))
        if self._timer is None or not now < self._timer_at <= due:
            self._set_timer(now)

    def pop(self, now: Micros) -> tuple[GroupId, bool]:
        """Remove the group that has waited longest, and return the group and whether its run is full."""
        group = next(iter(self.queue))
        del self.queue[group]
        if now < self._full_from.get(group, now):
            return group, False
        self._full_from[group] = now + self._full_every
        return group, True

    def close(self) -> None:
        """Cancel the deadline timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _set_timer(self, now: Micros, at_least: Micros = 0) -> None:
        self.close()
        self._timer, heap = None, self._heap
        while heap and self._deadlines.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        if heap:
            self._timer_at = max(heap[0][0], now + at_least)
            self._timer = asyncio.get_running_loop().call_later((self._timer_at - now) / 1e6, self._on_timer)

    def _on_timer(self) -> None:
        self._timer, heap, now = None, self._heap, self._clock()
        while heap and heap[0][0] <= now:
            due, group = heappop(heap)
            if self._deadlines.get(group) == due:
                del self._deadlines[group]
                self.due.append(group)
                self.has_work.set()
        # uvloop counts in milliseconds: it may fire a little early, and would spin for the rest.
        self._set_timer(now, at_least=1000 if now < self._timer_at else 0)
