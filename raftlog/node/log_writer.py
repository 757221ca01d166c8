"""`LogWriter`: a node's group commit. One task writes the queued Readies, up to a size limit, with one sync.

A `Ready` is the Raft core's output after an input: the entries and hard state to write, and the messages to send.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from typing import Protocol

import msgspec

from raftlog.core.ids import GroupId
from raftlog.core.ready import Ready
from raftlog.core.state.disk_health import ENTRY_OVERHEAD, disk_space_for
from raftlog.node.reporting.histogram import Histogram
from raftlog.storage import DiskError, DiskFull, GroupWrite, Wal
from raftlog.transport.peer.connection_log import OnEvent
from raftlog.util.event_loop import LazyTimer, Wakeup
from raftlog.util.failpoints import INERT, Failpoints

IDLE_BEFORE_MARK = 0.1
"""Seconds without a write after which the log's end is marked as synced (see `Wal.mark_synced`)."""


FULL_RETRY = 0.5
"""Seconds between attempts to find space on a full disk."""

_TIMER_TOLERANCE = 0.005
"""Seconds by which a timer may fire too early."""


class DurabilityListener(Protocol):
    """A replica, as notified when a `Ready` and all earlier Readies are durable. Calls run on the event loop."""

    group: GroupId

    def on_durable(self, ready: Ready) -> None:
        """Send the messages that waited for the sync, and report the write to the core."""
        ...

    def on_hard_state_durable(self, ready: Ready) -> None:
        """Send the messages that waited for the term and vote, while the entries still wait for disk space.

        `on_durable` is called later for the same `Ready`, without those messages.
        """
        ...


class _Job(msgspec.Struct, eq=False):
    """A `Ready` that waits to be written."""

    replica: DurabilityListener
    ready: Ready
    disk_bytes: int
    """An upper bound on the bytes that the `Ready` takes on disk."""
    hard_state_written: bool = False
    """Whether everything except the entries has been written already."""


class LogWriter:
    """Writes each group's Readies in order, many per sync. One task calls `run`.

    A failed write ends that task, and so the node: nothing later may be acknowledged, and a retry could falsely
    succeed on pages that the kernel has dropped. A full disk is different, because nothing was written. Entries
    then wait for space, while the term, the vote and the log's base are written ahead of them into reserved space.
    """

    def __init__(
        self,
        wal: Wal,
        *,
        max_bytes: int,
        on_event: OnEvent,
        failpoints: Failpoints = INERT,
    ) -> None:
        self._wal = wal
        self._failpoints = failpoints
        self._on_event = on_event
        self._max_bytes = max_bytes
        self._queue: deque[_Job] = deque()
        self.unwritten_bytes = 0
        """An upper bound on the disk space that queued and in-flight writes need."""
        self.syncs = Histogram()
        """The durations of writes, including their syncs."""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._attempted_at = 0.0
        self._wake = Wakeup()
        self._closing = False
        self._unwritten: Counter[GroupId] = Counter()
        """The number of queued or in-flight Readies per group."""
        self._side_jobs: deque[tuple[Callable[[], Awaitable[None]], asyncio.Future[DiskFull | None]]] = (
            deque()
        )

    @property
    def seconds_since_attempt(self) -> float:
        """The time since the last write began. A write that waits for space begins again every `FULL_RETRY`."""
        return 0.0 if self._loop is None else self._loop.time() - self._attempted_at

    def is_writing(self, group: GroupId) -> bool:
        """Return whether the group has a queued or in-flight write, whose end will be reported to its replica."""
        return self._unwritten[group] > 0

    def submit(self, replica: DurabilityListener, ready: Ready) -> None:
        """Queue a Ready behind all earlier ones."""
        disk_bytes = sum(map(disk_space_for, ready.entries)) + ENTRY_OVERHEAD
        self._queue.append(_Job(replica, ready, disk_bytes))
        self.unwritten_bytes += disk_bytes
        self._unwritten[replica.group] += 1
        self._wake.set()

    def discard(self, group: GroupId) -> None:
        """Drop the queued writes of a removed group. A write in flight still completes."""
        for job in [job for job in self._queue if job.replica.group == group]:
            self._queue.remove(job)
            self._mark_done(job)

    def between_writes(self, work: Callable[[], Awaitable[None]]) -> asyncio.Future[DiskFull | None]:
        """Run other work on the log when no write is in flight.

        The future's result is None, or the `DiskFull` that the work raised. Any other error ends the writer.
        """
        done: asyncio.Future[DiskFull | None] = asyncio.get_running_loop().create_future()
        self._side_jobs.append((work, done))
        self._wake.set()
        return done

    def close(self) -> None:
        """Let `run` end once the queue is empty."""
        self._closing = True
        self._wake.set()

    async def run(self) -> None:
        """Write until the writer is closed and its queue is empty. When idle, mark the end of the log as synced.

        If the writer is closed while the disk is full, some Readies stay unwritten; their entries were not
        acknowledged.
        """
        self._loop = asyncio.get_running_loop()
        with closing(LazyTimer(IDLE_BEFORE_MARK, self._wake.set)) as pause:
            await self._run(pause)

    async def _run(self, pause: LazyTimer) -> None:
        while True:
            while self._queue or self._side_jobs:
                if self._side_jobs:
                    await self._run_side_job()
                    continue
                if not await self._write():
                    return
            if self._closing:
                return
            self._wake.clear()
            pause.restart()
            await self._wake.wait()
            pause.stop()
            # No work has arrived, so the idle timer ended the wait.
            if not (self._queue or self._side_jobs or self._closing):
                self._wake.clear()
                await self._wal.mark_synced()
                await self._wake.wait()

    async def _run_side_job(self) -> None:
        work, done = self._side_jobs.popleft()
        full: DiskFull | None = None
        try:
            await work()
        except DiskFull as error:
            full = error
        if not done.done():
            done.set_result(full)

    async def _wait_for_work(self, seconds: float) -> None:
        """Wait for new work, for at most `seconds`."""
        timer = asyncio.get_running_loop().call_later(seconds, self._wake.set)
        await self._wake.wait()
        timer.cancel()

    async def _write(self) -> bool:
        """Write one batch and notify its replicas. Return False if the writer was closed while the disk was full."""
        batch = self._next_jobs()
        if self._failpoints.armed:
            await self._failpoints.hit("writer.before_append", DiskError)
        if not await self._append(batch):
            return False
        if self._failpoints.armed:
            await self._failpoints.hit("writer.after_append", DiskError)
        purges = False
        for job in batch:
            if self._failpoints.armed:
                self._failpoints.hit_now("writer.before_deliver")
            self._mark_done(job)
            purges |= job.ready.base is not None
            unsent = (
                job.ready
                if not job.hard_state_written
                else msgspec.structs.replace(job.ready, messages_after_sync=())
            )
            job.replica.on_durable(unsent)
        if purges:
            await self._wal.purge()
        return True

    def _mark_done(self, job: _Job) -> None:
        self.unwritten_bytes -= job.disk_bytes
        self._unwritten[job.replica.group] -= 1

    async def _append(self, batch: Sequence[_Job]) -> bool:
        """Append a batch. On a full disk, wait for space and retry, which is safe because nothing was written.

        No entry is acknowledged meanwhile. Return False if there is still no space when the writer is closed.
        """
        reported = False
        time = asyncio.get_running_loop().time
        while writes := self._writes(batch):
            try:
                self._attempted_at = time()
                await self._wal.append(writes)
                self.syncs.observe(time() - self._attempted_at)
                return True
            except DiskFull as full:
                if self._closing:
                    return False
                if not reported:
                    self._on_event(
                        f"cannot write: {full}; waiting for space", {"retry_in_seconds": FULL_RETRY}
                    )
                    reported = True
            await self._wait_for_space(batch)
        return True

    def _writes(self, batch: Sequence[_Job]) -> list[GroupWrite]:
        """Return the parts of a batch that are not on disk yet."""
        writes = []
        for job in batch:
            ready, group = job.ready, job.replica.group
            write = GroupWrite(
                group,
                None if job.hard_state_written else ready.hard_state,
                ready.entries,
                ready.base,
                ready.healed,
                ready.fenced,
                impaired=ready.impaired,
            )
            if job.hard_state_written:
                write = self._wal.without_past_base(write)
            if write.entries or write != GroupWrite(group):
                writes.append(write)
        return writes

    async def _wait_for_space(self, batch: Sequence[_Job]) -> None:
        """Wait until the next check for free space, writing terms and votes into reserved space meanwhile."""
        loop = asyncio.get_running_loop()
        until = loop.time() + FULL_RETRY
        while not self._closing and until - loop.time() > _TIMER_TOLERANCE:
            self._wake.clear()
            await self._write_ahead_of_entries(batch)
            await self._wait_for_work(until - loop.time())
        await self._wal.make_room()

    async def _write_ahead_of_entries(self, batch: Sequence[_Job]) -> None:
        """Write the term, vote and log base of waiting Readies into reserved space, and notify the replicas.

        This is safe for the term and vote, which promise nothing about entries: the candidate was compared with a
        log at least as long as a crash would leave. It is safe for a base within the log on disk: everything up to
        the base is durable, and no waiting entry replaces a committed entry.
        """
        jobs = [job for job in (*batch, *self._queue) if not job.hard_state_written]
        if not jobs:
            return
        writes = [
            GroupWrite(
                job.replica.group,
                hard_state=job.ready.hard_state,
                base=job.ready.base,
                impaired=job.ready.impaired,
            )
            for job in jobs
        ]
        try:
            if reserved_writes := self._wal.ahead_of_entries(writes):
                await self._wal.append(reserved_writes)
        except DiskFull:
            return  # the reserved space is used up too
        for job in jobs:
            job.hard_state_written = True
            job.replica.on_hard_state_durable(job.ready)
        if any(write.base is not None for write in reserved_writes):
            await self._wal.purge()

    def _next_jobs(self) -> list[_Job]:
        """Dequeue the jobs for one write.

        Beyond `max_bytes`, each other group may still add one job, so that a busy group does not delay the others.
        """
        queue = self._queue
        jobs = [queue.popleft()]
        if not queue:
            return jobs
        size = jobs[0].disk_bytes
        while queue and size < self._max_bytes:
            jobs.append(queue.popleft())
            size += jobs[-1].disk_bytes
        groups = {job.replica.group for job in jobs}
        for job in tuple(queue):
            if job.replica.group not in groups and size < 2 * self._max_bytes:
                groups.add(job.replica.group)
                queue.remove(job)
                jobs.append(job)
                size += job.disk_bytes
        return jobs
