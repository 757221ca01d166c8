"""`LogFeeder`: supplies committed entries to the apply queue, and loads old entries for lagging followers.

Each replica has one `LogFeeder`. Its `LogReader` reads from disk, and retries after disk errors.
"""

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TypeAlias

from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.core.raft import Raft
from raftlog.core.ready import IndexRange, LoadEntries, Missing
from raftlog.node.context import GroupContext
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.node.state.restorer import StateRestorer
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.transport.peer.connection_log import OnEvent

_BACKOFF = (0.05, 0.2, 0.5, 1.0)
"""The backoff, in seconds, between attempts to read after a disk error."""
_RETRY_INTERVAL = 5.0
"""Seconds between background attempts to read, after `_BACKOFF` is exhausted."""
ReadEntries: TypeAlias = Callable[[], Coroutine[object, object, tuple[Entry, ...]]]


class LogFeeder:
    """Supplies log entries from the core's memory if they are recent, and otherwise from disk.

    An unreadable entry stops applying on this node and is reported to the core. The node then does not lead, and
    acknowledges nothing from that index on, until the entry is readable or has been replaced.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        apply_queue: ApplyQueue,
        restorer: StateRestorer,
        max_bytes: int,
        on_event: OnEvent,
    ) -> None:
        """`max_bytes` limits how much is read at a time for the apply queue."""
        self._context = context
        self._failpoints = context.failpoints
        self._group = group
        self._raft = raft
        self._apply_queue = apply_queue
        self._restorer = restorer
        self._max_bytes = max_bytes
        self._on_event = on_event
        self._log_reader = LogReader(context, group, on_event, self._readable_again)
        self._reading = False

    def feed_apply_queue(self) -> None:
        """Refill the apply queue if it is empty: immediately from memory, or by starting a disk read."""
        queue = self._apply_queue
        if not queue.needs_entries or self._reading:
            return
        needed = IndexRange(queue.next, queue.target_index)
        entries = self._raft.state.log.recent(needed.first, needed.last, self._max_bytes)
        if entries is not None:
            queue.add_entries(entries)
        else:
            self._reading = True
            self._context.start_background(self._read_to_apply(needed))

    async def _read_to_apply(self, want: IndexRange) -> None:
        queue, first = self._apply_queue, want.first
        entries = await self._log_reader.read(first, partial(self._entries_to_apply, want))
        self._reading = False
        if queue.needs_entries and queue.next == first:  # the state was not replaced during the read
            match entries:
                case Missing.DAMAGED:
                    self._on_event(
                        f"cannot continue applying: entry {first} cannot be read", {"group": self._group}
                    )
                    queue.on_entry_lost(first)
                    self._raft.entry_damaged(first, self._context.clock.monotonic())
                case Missing.COMPACTED:
                    self._restorer.begin()
                case _:
                    queue.add_entries(entries)
        self._context.schedule_full_run()

    async def _entries_to_apply(self, want: IndexRange) -> tuple[Entry, ...]:
        points, wal = self._failpoints, self._context.wal
        if points.armed:
            await points.hit("applying.before_read", DiskError)
        entries = await wal.read(self._group, want.first, want.last, max_bytes=self._max_bytes)
        if points.armed:
            await points.hit("applying.before_feed", DiskError)
        return entries

    async def load(self, load: LoadEntries) -> None:
        """Read entries for a lagging follower, and pass them to the core."""
        entries = await self._log_reader.read(load.first, partial(self._entries_for, load))
        self._raft.entries_loaded(load.peer, load.first, entries, self._context.clock.monotonic())
        hole = self._raft.state.hole
        if hole is not None and self._apply_queue.unreadable_index is None:
            self._apply_queue.on_entry_lost(hole)  # applying stops, so callers must get errors
        self._context.schedule_run()

    async def _entries_for(self, load: LoadEntries) -> tuple[Entry, ...]:
        points, wal = self._failpoints, self._context.wal
        if points.armed:
            await points.hit("loads.before_read", DiskError)
        entries = await wal.read(self._group, load.first, load.last, max_bytes=load.max_bytes)
        if points.armed:
            await points.hit("loads.before_answer", DiskError)
        return entries

    def _readable_again(self, index: Index) -> None:
        self._raft.entry_readable(index, self._context.clock.monotonic())
        self._apply_queue.on_entry_readable(index)
        self._context.schedule_full_run()


class LogReader:
    """Reads one group's log from disk. Disk errors are retried; a damaged entry stays damaged until a restart."""

    def __init__(
        self, context: GroupContext, group: GroupId, on_event: OnEvent, on_found: Callable[[Index], None]
    ) -> None:
        """`on_found` is called with the index of an unreadable entry once the entry is readable again."""
        self._context = context
        self._group = group
        self._on_event = on_event
        self._watched: Index | None = None
        self._on_found = on_found

    async def read(self, first: Index, read: ReadEntries) -> tuple[Entry, ...] | Missing:
        """Call `read`, which reads entries from the index `first` on, and retry after disk errors.

        Return the entries, or the reason why they are missing. Persistent disk errors are reported as
        `Missing.DAMAGED`.
        """
        group = self._group
        for pause in (*_BACKOFF, None):
            try:
                return await read()
            except CompactedLog:
                return Missing.COMPACTED
            except LogDamaged as damage:
                self._on_event(f"cannot read the log: {damage}", {"group": group, "index": first})
                return Missing.DAMAGED
            except DiskError as problem:
                self._on_event(
                    f"cannot read the log: {problem}",
                    {"group": group, "index": first, "retry_in_seconds": pause},
                )
            if pause is not None:
                await asyncio.sleep(pause)
        self._watch(first)
        return Missing.DAMAGED

    def _watch(self, index: Index) -> None:
        if self._watched is None or index < self._watched:
            self._watched = index
            self._context.start_background(self._retry_until_readable(index))

    async def _retry_until_readable(self, index: Index) -> None:
        while self._watched == index:
            await asyncio.sleep(_RETRY_INTERVAL)
            try:
                await self._context.wal.read(self._group, index, index, max_bytes=1)
            except DiskError:
                continue
            except CompactedLog, LogDamaged:
                pass  # stop retrying: a compacted entry is not needed, and damage is permanent
            else:
                self._on_event("the log can be read again", {"group": self._group, "index": index})
                self._on_found(index)
            self._watched = None
