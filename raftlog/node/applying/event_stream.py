"""`EventStream`: one group's emitted events on this node, with the newest in memory and the rest in a ring of files.

The apply queue adds the events that the state machine emits, and the server reads them for subscribers.
"""

import asyncio
from bisect import bisect_left
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec

from raftlog.core.ids import GroupId, Index
from raftlog.machine.event import BEGINNING, Emitted, Position
from raftlog.storage import DiskError
from raftlog.storage.events import EventPortion, EventRing
from raftlog.transport.peer.connection_log import OnEvent

BATCH_BYTES = 256 << 10
"""The bytes of events that are written together. Unwritten events are safe: replaying the log emits them again."""
RECENT_BATCHES = 4
"""The number of batches kept in memory after they are written, for subscribers that keep up."""
_MIN_SHARE = 64
"""Even on a nearly full disk, the ring keeps one part in this many of its events."""
RING_SHARE = 32
"""A batch is at most the ring's size divided by this number, so that a small ring gets small batches."""
DISK_RETRY_SECONDS = 10.0
"""Seconds to wait after a disk error before writing again."""


class EventsGone(msgspec.Struct, frozen=True):
    """The result of a read whose events are no longer retained on this node."""

    first: Position
    """The position from which all events are retained."""


class EventFilter(msgspec.Struct, frozen=True):
    """The events that a subscriber asks for."""

    prefix: str = ""
    """The required prefix of an event's key."""
    kinds: tuple[str, ...] = ()
    """The class names of the wanted events; empty for all classes."""
    prefix_kinds: tuple[str, ...] = ()
    """The class names of the events whose key is itself a prefix. Those also match if `prefix` starts with the key."""

    def select(self, rows: Sequence[Emitted]) -> Sequence[Emitted]:
        """Return the events that match the filter."""
        if self.prefix:
            prefix, wide = self.prefix, self.prefix_kinds
            rows = [
                row
                for row in rows
                if row.key.startswith(prefix) or (row.kind in wide and prefix.startswith(row.key))
            ]
        return [row for row in rows if row.kind in self.kinds] if self.kinds else rows


ALL_EVENTS = EventFilter()


class EventWait(msgspec.Struct, frozen=True):
    """A reader's wait for events from `at` on."""

    woken: asyncio.Future[Position | None]
    """Completes when matching events may exist."""
    at: Position
    prefix: str
    has_withheld_events: bool
    """Whether unconfirmed events follow `at`. Those were never checked against the filter."""


class _StoredBatch(msgspec.Struct, eq=False):
    """A batch of events in memory, and whether the batch is on disk too."""

    portion: EventPortion
    size: int
    written: bool = False


class EventStream:
    """Stores emitted events without ever blocking the state machine, and serves subscribers at their own pace.

    The log alone determines the stream. After a crash, replay emits the events after the newest snapshot again, and
    duplicates are recognized by position. `flush` makes earlier events durable before a snapshot is taken.

    Invariants: the stream has no gap from `first` to the last applied entry; only events of applied entries are
    served; memory holds at most `max_bytes` of unwritten events, plus a few written batches. If the disk falls
    behind, the oldest events are dropped and `first` advances.
    """

    def __init__(
        self,
        ring: EventRing,
        *,
        group: GroupId,
        max_bytes: int,
        on_event: OnEvent,
        first_unconfirmed: Callable[[], Index | None] = lambda: None,
    ) -> None:
        """`first_unconfirmed` returns the first index whose events may be wrong. Those wait in memory."""
        self._first_unconfirmed = first_unconfirmed
        self._first_distrusted: Index | None = None
        self._ring = ring
        self._batch_size = min(BATCH_BYTES, ring.max_bytes // RING_SHARE)
        self._group = group
        self._max_bytes = max_bytes
        self._max_ring_bytes = ring.max_bytes
        self._on_event = on_event
        self._batches: deque[_StoredBatch] = deque()
        """The closed batches in memory. Each batch starts where the previous batch ends."""
        self._unwritten = 0
        """The bytes of closed batches that are not on disk."""
        self._open_rows: list[Emitted] = []
        self._size = 0
        self._from = self._end = Position(0)
        """The start and end positions of the open batch, which is still growing."""
        self._has_state = False
        """Whether a state is installed, so that the stream's end position is known."""
        self._imported_to = BEGINNING
        """The position up to which the ring was filled with peers' events, unless own events were added since."""
        self._opened = asyncio.Event()
        self._work = asyncio.Event()
        self._writing = asyncio.Lock()
        self._flushes: list[asyncio.Future[None]] = []
        self._readers: dict[str, dict[asyncio.Future[Position | None], EventFilter]] = {}
        """The waiting readers by key prefix, so that an event costs nothing for readers of other prefixes."""
        self._lengths: dict[int, int] = {}
        """The number of prefixes in `_readers` of each length."""
        self._prefix_kinds: set[str] = set()
        """The `EventFilter.prefix_kinds` of all readers so far."""
        self.disk_error = ""
        """The disk error that currently prevents writing; empty if there is none."""

    # -- adding events; these methods never block

    def reset_to(self, index: Index) -> None:
        """Restart the stream after `index`, where a new state was installed, unless the stream is further already.

        The old state's unconfirmed events are dropped, so that those of the new state take their place.
        """
        self._drop_from(self._visible_end)
        self._first_distrusted = None
        if not self._has_state or self._end.index <= index:
            self._batches.clear()
            self._unwritten = 0
            self._open_rows, self._size = [], 0
            self._from = self._end = Position(index + 1)
            self._has_state = True
            self.wake_readers()

    def distrust(self, first: Index) -> None:
        """Withhold the events from an index on until their state is replaced, because nobody will confirm them."""
        self._first_distrusted = min(first, self._first_distrusted or first)

    def _drop_from(self, end: Position) -> None:
        """Remove the events from a position on, which are only in memory."""
        if end >= self._end:
            return
        kept = EventPortion(self._from, self._end, self._open_rows)
        while self._batches and end < kept.start:
            kept = (batch := self._batches.pop()).portion
            self._unwritten -= 0 if batch.written else batch.size
        self._open_rows = [row for row in kept.rows if row.position < end]
        self._size = sum(len(row.body) for row in self._open_rows)
        self._from, self._end = min(kept.start, end), end

    def add_events(self, index: Index, rows: Sequence[Emitted], size: int) -> None:
        """Add the events, of about `size` bytes, that the entry at `index` emitted. Replayed entries are ignored."""
        if not self._has_state or index < self._end.index:
            return
        assert index == self._end.index, f"entry {index} emits where {self._end} is next"
        if rows:
            self._add_rows(rows, size)
            self._wake_for(rows)
        self._end = Position(index + 1)

    def _add_rows(self, rows: Sequence[Emitted], size: int) -> None:
        if self._size + size <= 2 * self._batch_size:
            self._open_rows += rows
            self._size += size
        else:
            for row in rows:
                if self._size >= self._batch_size and row.n == 0:  # never split one command's events
                    self._close_batch(row.position)
                self._open_rows.append(row)
                self._size += len(row.body)
        if self._size >= self._batch_size:
            self._close_batch(Position(rows[-1].index + 1))

    def _close_batch(self, end: Position) -> None:
        """Close the open batch at `end`, and queue the batch for writing."""
        self._batches.append(_StoredBatch(EventPortion(self._from, end, self._open_rows), self._size))
        self._unwritten += self._size
        self._from, self._open_rows, self._size = end, [], 0
        while self._unwritten > self._max_bytes and len(self._batches) > 1:
            self._drop_oldest()
        self._work.set()

    def _drop_oldest(self) -> None:
        oldest = self._batches.popleft()
        if not oldest.written:
            self._unwritten -= oldest.size

    # -- reading events

    @property
    def first(self) -> Position:
        """The position from which on all events are kept."""
        in_memory = self._batches[0].portion.start if self._batches else self._from
        on_disk, end = self._ring.first, self._ring.end
        return (
            on_disk if on_disk is not None and end is not None and end >= in_memory > on_disk else in_memory
        )

    @property
    def end(self) -> Position:
        """The position after the last applied entry."""
        return self._end

    async def read(self, at: Position) -> EventPortion | EventsGone | None:
        """Return the next batch of events from `at` on, or None if there are none yet.

        Return `EventsGone` if those events were dropped.

        Raises:
            DiskError: reading from disk failed.
        """
        await self._opened.wait()
        while self._has_state and at < self._visible_end:
            if (recent := self._batch_in_memory(at)) is not None:
                return _rows_before(recent, self._visible_end)
            if at < self.first:
                return EventsGone(self.first)
            if (portion := await self._ring.read(at)) is None:
                assert at < self.first, (
                    f"no events on disk at {at}, although all from {self.first} on are retained"
                )
            elif at < self._visible_end:
                return _rows_before(_rows_from(portion, at), self._visible_end)
        return None

    @property
    def _visible_end(self) -> Position:
        first_unconfirmed = self._first_distrusted or self._first_unconfirmed()
        return self._end if first_unconfirmed is None else min(self._end, Position(first_unconfirmed))

    def _batch_in_memory(self, at: Position) -> EventPortion | None:
        if at >= self._from:
            return _rows_from(EventPortion(self._from, self._end, self._open_rows), at)
        for batch in reversed(self._batches):
            if at >= batch.portion.start:
                return _rows_from(batch.portion, at)
        return None

    async def wait_for_events(
        self, at: Position, wanted: EventFilter = ALL_EVENTS, timeout: float | None = None
    ) -> Position:
        """Wait until matching events may exist, or for `timeout` seconds, and return the position to read from.

        No matching event lies between `at` and that position. Call this right after `read(at)` has returned None.
        """
        wait = self.begin_wait(at, wanted)
        loop = asyncio.get_running_loop()
        timer = None if timeout is None else loop.call_later(timeout, self._time_out, wait.woken)
        try:
            await wait.woken
            return self.position_after(wait)
        finally:
            if timer is not None:
                timer.cancel()
            self.end_wait(wait)

    def begin_wait(self, at: Position, wanted: EventFilter) -> EventWait:
        """Begin a wait that needs no task and no timer, for readers of many streams. `end_wait` must follow.

        Call this right after `read(at)` has returned None.
        """
        reader: asyncio.Future[Position | None] = asyncio.get_running_loop().create_future()
        if wanted.prefix not in self._readers:
            self._readers[wanted.prefix] = {}
            self._lengths[len(wanted.prefix)] = self._lengths.get(len(wanted.prefix), 0) + 1
        self._readers[wanted.prefix][reader] = wanted
        self._prefix_kinds.update(wanted.prefix_kinds)
        return EventWait(reader, at, wanted.prefix, has_withheld_events=at < self._end)

    def position_after(self, wait: EventWait) -> Position:
        """Return the position up to which no event has matched since a wait began."""
        position = wait.woken.result() if wait.woken.done() else self._position_if_certain(self._end)
        return wait.at if position is None or wait.has_withheld_events else max(wait.at, position)

    def end_wait(self, wait: EventWait) -> None:
        """Stop checking new events for this wait. Its position is not valid afterwards."""
        self._remove_reader(wait.woken, wait.prefix)

    def _remove_reader(self, reader: asyncio.Future[Position | None], prefix: str) -> None:
        prefix_readers = self._readers.get(prefix, {})
        if prefix_readers.pop(reader, None) is not None and not prefix_readers:
            del self._readers[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def _time_out(self, reader: asyncio.Future[Position | None]) -> None:
        if not reader.done():
            reader.set_result(self._position_if_certain(self._end))

    def _position_if_certain(self, position: Position) -> Position | None:
        """Return `position`, or None if the events before it may still change and must not be skipped."""
        return position if self._has_state and self._first_unconfirmed() is None else None

    def _wake_for(self, rows: Sequence[Emitted]) -> None:
        """Wake the readers whose filter matches one of these new events."""
        for row in rows:
            if not self._readers:
                return
            prefixes = dict.fromkeys(row.key[:length] for length in self._lengths)
            if row.kind in self._prefix_kinds:
                prefixes |= dict.fromkeys(prefix for prefix in self._readers if prefix.startswith(row.key))
            for prefix in prefixes:
                for reader, wanted in list(self._readers.get(prefix, {}).items()):
                    if not wanted.kinds or row.kind in wanted.kinds:
                        self._remove_reader(reader, prefix)
                        if not reader.done():
                            reader.set_result(self._position_if_certain(Position(row.index)))

    def wake_readers(self) -> None:
        """Wake all readers, because the readable events may have changed."""
        if self._unwritten:
            self._work.set()
        readers, self._readers = self._readers, {}
        self._lengths.clear()
        for prefix_readers in readers.values():
            for reader in prefix_readers:
                if not reader.done():
                    reader.set_result(None)

    # -- copying events between replicas

    async def export_events(self, at: Position, *, confirmed: Position) -> EventPortion | None:
        """Return the earliest retained batch from `at` on that subscribers may see, or None.

        The events before `confirmed`, which a snapshot covers, are available even while the state is being restored.

        Raises:
            DiskError: reading from disk failed.
        """
        while isinstance(portion := await self.read(at), EventsGone):
            at = portion.first
        if portion is not None:
            return portion
        at = max(at, self._ring.first or at)
        stored = await self._ring.read(at) if at < confirmed else None
        return None if stored is None else _rows_before(_rows_from(stored, at), confirmed)

    async def import_events(
        self,
        fetch: Callable[[Position], Awaitable[EventPortion | None]],
        *,
        confirmed: Position,
        end: Position,
    ) -> None:
        """Durably extend the ring to `end` with the batches that `fetch` gets from a peer's `export_events`.

        The events are served once the state has reached them. This replica's own events from `confirmed` on are
        replaced: the state that emitted them is about to be replaced too, so no quorum will ever confirm them.

        Raises:
            DiskError: the events could not be stored.
        """
        await self._opened.wait()
        if self._has_state and self._visible_end >= end:  # the replica has emitted them itself
            await self.flush()
            return
        async with self._writing:
            if self._has_state and self._visible_end >= end:
                return
            try:
                if self._ring.end != self._imported_to:
                    await self._ring.truncate(confirmed)
                at = self._ring.end or BEGINNING
                while at < end and (portion := await fetch(at)) is not None and portion.start < end:
                    await self._ring.append(_rows_before(portion, end))
                    at = self._imported_to = min(portion.end, end)
                await self._ring.sync()
            except DiskError:
                await self._ring.clear()
                raise

    # -- the disk

    async def flush(self) -> None:
        """Wait until all events emitted so far are on disk or dropped.

        Call this before a snapshot: the entries that it covers are never replayed, so their events are not emitted
        again.
        """
        if self.disk_error:
            return
        if self._from < self._end:
            self._close_batch(self._end)
        flushed = asyncio.get_running_loop().create_future()
        self._flushes.append(flushed)
        self._work.set()
        await flushed

    async def drop_retained(self) -> None:
        """For tests: drop all events so far, as newer events would. Raises DiskError."""
        async with self._writing:
            self._batches.clear()
            self._from, self._open_rows, self._size, self._unwritten = self._end, [], 0, 0
            await self._ring.clear()

    async def take_back(self, first: Index) -> None:
        """Remove the events of the entries from `first` on, and the earlier ones that share a file with them."""
        await self.flush()
        async with self._writing:
            self._batches.clear()
            self._open_rows, self._size, self._unwritten = [], 0, 0
            self._from = self._end = min(self._end, Position(first))
            try:
                await self._ring.truncate(self._end)
            except DiskError:
                with suppress(DiskError):
                    await self._ring.clear()

    async def discard(self) -> None:
        """Discard all events, because the state that emitted them was wrong.

        Raises:
            DiskError: the files could not be removed; the caller should retry.
        """
        self._has_state = False
        self._batches.clear()
        self._unwritten = 0
        async with self._writing:
            await self._ring.clear()

    @property
    def stored_bytes(self) -> int:
        return self._ring.used_bytes

    async def run(self) -> None:
        """Write events to disk until cancelled."""
        with suppress(DiskError):
            await self._ring.open()
        self._opened.set()
        while True:
            await self._work.wait()
            self._work.clear()
            try:
                async with self._writing:
                    await self._write()
            except DiskError as problem:
                await self._clear_disk(problem)

    async def _write(self) -> None:
        flushes, self._flushes = self._flushes, []
        try:
            while (
                batch := next((stored for stored in self._batches if not stored.written), None)
            ) is not None:
                # A restart could not tell unconfirmed events on disk from those that its replay gives.
                if (end := self._visible_end) <= batch.portion.start:
                    break
                portion = self._missing_on_disk(_rows_before(batch.portion, end))
                if portion is not None:
                    self._imported_to = BEGINNING
                    await self._ring.append(portion)
                if end < batch.portion.end:
                    break
                self._note_written(batch)
            if flushes:
                await self._ring.sync()
        finally:
            for flushed in flushes:
                if not flushed.done():
                    flushed.set_result(None)

    def _missing_on_disk(self, portion: EventPortion) -> EventPortion | None:
        """Return the part of a batch that is not on disk, or None. After a restart, many events are duplicates."""
        end = self._ring.end
        if end is None or not portion.start < end:
            return portion
        return _rows_from(portion, end) if end < portion.end else None

    def _note_written(self, batch: _StoredBatch) -> None:
        if not batch.written and batch in self._batches:
            batch.written = True
            self._unwritten -= batch.size
        size = sum(stored.size for stored in self._batches)
        while self._batches and self._batches[0].written and size > RECENT_BATCHES * self._batch_size:
            size -= self._batches[0].size
            self._drop_oldest()

    def save_space(self, spare_bytes: int | None) -> None:
        """Limit the events on disk to half of the space that the log and the snapshots can spare, if that is known."""
        limit = self._max_ring_bytes
        self._ring.max_bytes = (
            limit if spare_bytes is None else min(limit, max(limit // _MIN_SHARE, spare_bytes // 2))
        )

    async def _clear_disk(self, problem: DiskError) -> None:
        """Handle a disk error: delete the events on disk, which may free space for the log, and retry after a delay."""
        self.disk_error = str(problem)
        self._on_event(
            f"events are kept in memory only: {problem}",
            {"group": self._group, "retry_in_seconds": DISK_RETRY_SECONDS},
        )
        async with self._writing:
            with suppress(DiskError):
                await self._ring.clear()
        for batch in self._batches:
            if batch.written:
                batch.written = False
                self._unwritten += batch.size
        await asyncio.sleep(DISK_RETRY_SECONDS)
        self.disk_error = ""
        self._work.set()


def _rows_from(portion: EventPortion, at: Position) -> EventPortion:
    """Return the events from `at` on, in a new list, because the open batch's list keeps growing."""
    rows = portion.rows[bisect_left(portion.rows, at, key=lambda row: row.position) :]
    return EventPortion(at, portion.end, rows)


def _rows_before(portion: EventPortion, end: Position) -> EventPortion:
    if portion.end <= end:
        return portion
    rows = portion.rows[: bisect_left(portion.rows, end, key=lambda row: row.position)]
    return EventPortion(portion.start, end, rows)
