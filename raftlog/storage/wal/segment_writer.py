"""`SegmentWriter`, which appends batches to the log and rolls over to a new segment when one is full.

`NextSegment` allocates that segment in advance, so that appends do not wait for it and a full disk is noticed
early. Each `Wal` has one instance of both.

A segment is filled with zeros before use. Syncing such a file is much faster than syncing a file that grows or is
merely allocated.
"""

import asyncio
from collections.abc import Callable
from typing import Final, Literal, TypeAlias

from raftlog.storage.disk import SECTOR, Disk, DiskError, DiskFull
from raftlog.storage.failpoints import at_step, reach
from raftlog.storage.segments.format import (
    BATCH_HEADER,
    MAX_SEGMENT,
    LogPosition,
    SegmentHeader,
    batch_length,
    encode_batch,
    pad_to_sector,
)
from raftlog.storage.segments.records import (
    BatchBody,
    Impairment,
    encode_checkpoint,
    encode_fence,
    encode_group_list,
    encode_impairment,
)
from raftlog.storage.segments.segment import SparseIndexBuilder, create_segment
from raftlog.storage.wal.recovery import ExaminedLog

_RESERVED_ROOM: Final = 64 << 10
"""The max number of bytes at the end of the last segment that commands must leave free."""

BatchKind: TypeAlias = Literal["append", "truncate", "seal", "roll", "mark"]
"""The purpose of a batch, which selects the failpoints `wal.<kind>.*`."""


class SegmentWriter:
    """Appends batches to the current segment, and rolls over to the next segment when needed.

    After a failed write or sync, the writer rejects all further batches.

    Invariants:
    - `_synced`, which every batch carries as `synced_to`, never exceeds what a completed sync covers;
    - a batch is written to a single segment, after everything before it was synced;
    - a segment always has room for its closing batch.
    """

    def __init__(self, disk: Disk, examined: ExaminedLog, next_segment: NextSegment) -> None:
        """Continue the log at the end that recovery found."""
        self._disk = disk
        self._groups = examined.groups
        self.listed = examined.listed
        """The list of groups that the file `groups` holds."""
        self._next_segment = next_segment
        self._sizes = examined.sizes
        self.current = examined.current
        self._closed = examined.closed
        self.index_builder = examined.points
        self._synced = examined.end
        self.busy = False
        """Whether a batch is being written."""
        self.failed: BaseException | None = None
        """The error after which the writer rejects all batches, or None."""

    @property
    def end(self) -> LogPosition:
        """The position of the next batch, unless that needs a new segment. Everything before it is durable."""
        return self._synced

    @property
    def size(self) -> int:
        """The size of the log in bytes, from its first segment to its end."""
        earlier = sum(size for sequence, size in self._sizes.items() if sequence != self.current.sequence)
        return earlier + self._synced.offset

    def forget_segments_before(self, sequence: int) -> None:
        """Stop counting the segments before `sequence`, which are being removed."""
        self._sizes = {number: size for number, size in self._sizes.items() if number >= sequence}

    @property
    def room(self) -> int:
        """The number of bytes of commands that still fit into the current segment."""
        if self._closed:
            return 0
        started = self._synced.segment == self.current.sequence
        used = self._synced.offset if started else SECTOR
        left = (
            self.current.size
            - used
            - self.index_builder.max_closing_size(len(self._groups))
            - self._reserved_room
        )
        return max(0, left)

    @property
    def _reserved_room(self) -> int:
        return min(_RESERVED_ROOM, self.current.size // 8)

    async def write_batch(
        self, body: BatchBody, kind: BatchKind, *, keeps_room: bool, groups: int
    ) -> tuple[int, int]:
        """Write and sync a batch. Return the offset of the body's first record and the segment's sequence number.

        Args:
            keeps_room: do not use the space that is reserved for terms, votes and memberships on a full disk.
            groups: the max number of groups in the batch that the segment's sparse index does not have yet.

        Raises:
            DiskFull: there is no space for a new segment. Nothing was written.
            DiskError: the write or its sync failed.
        """
        if self.failed is not None:
            raise DiskError(f"the log takes no more writes since: {self.failed}; reopen it") from self.failed
        self.busy = True
        try:
            if not self._fits(body, keeps_room=keeps_room, groups=groups):
                return await self._roll_over(body, groups)
            start = self._synced.offset
            await self._write(body, kind)
            return start + BATCH_HEADER, self.current.sequence
        finally:
            self.busy = False

    def _fits(self, body: BatchBody, *, keeps_room: bool, groups: int) -> bool:
        if self._closed:
            return False
        # Without a spare segment, the last space is reserved for terms, votes and memberships. A node that cannot
        # write those has to stop responding.
        reserved = self._reserved_room if keeps_room and not self._next_segment.ready else 0
        room = (
            self.current.size - self._synced.offset - self.index_builder.max_closing_size(groups) - reserved
        )
        return batch_length(body.length) <= room

    async def _roll_over(self, body: BatchBody, groups: int) -> tuple[int, int]:
        """Close the current segment, and write `body` in the first batch of the next segment."""
        # Start with a checkpoint of every group, so that earlier segments can be removed later.
        opening = BatchBody()
        if self.listed.changes:
            opening.add_record(encode_group_list(self.listed.changes))
        for _, log in sorted(self._groups.items()):
            opening.add_record(encode_checkpoint(log.checkpoint()))
            if log.impairment:
                opening.add_record(encode_impairment(Impairment(log.group, log.impairment)))
            if log.fenced:
                opening.add_record(encode_fence(log.group, log.fenced))
        body_offset = opening.append_body(body)
        needed = SECTOR + batch_length(opening.length)
        await reach(self._disk, "wal.roll.before_segment")
        # The next segment must exist before this segment is closed: recovery treats a closed last segment as
        # damage.
        await self._next_segment.ensure(
            self.current, needed + SparseIndexBuilder(needed).max_closing_size(groups)
        )
        if not self._closed:
            await self._close_segment()
        self._begin_next()
        await self._write(opening, "roll")
        for log in self._groups.values():
            log.open_segment(self.current.sequence)
        self._next_segment.begin(self.current)
        return SECTOR + BATCH_HEADER + body_offset, self.current.sequence

    async def _close_segment(self) -> None:
        closing = BatchBody()
        count, records = self.index_builder.closing_records()
        closing.add_record(*records)
        closing.count = count
        assert self._synced.offset + batch_length(closing.length) <= self.current.size, (
            "no room was left to close"
        )
        await self._write(closing, "seal")
        self._closed = True

    def _begin_next(self) -> None:
        self.current = self._next_segment.pop()
        self._sizes[self.current.sequence] = self.current.size
        self.index_builder = SparseIndexBuilder(self.current.size)
        self._closed = False

    async def _write(self, body: BatchBody, kind: BatchKind) -> None:
        """Write and sync one batch at the end of the current segment. Every append goes through this method."""
        synced = self._synced
        offset = synced.offset if synced.segment == self.current.sequence else SECTOR
        pieces = encode_batch(
            segment_id=self.current.id, offset=offset, synced_to=synced, count=body.count, pieces=body.pieces
        )
        end = offset + batch_length(body.length)
        assert end <= self.current.size, f"a batch would end at {end}, the segment at {self.current.size}"
        try:
            await at_step(self._disk, f"wal.{kind}").write_and_sync(self.current.name, offset, pieces)
        except BaseException as error:  # a cancelled write, too, may or may not have happened
            self.failed = error
            raise
        self._synced = LogPosition(self.current.sequence, end)


class NextSegment:
    """Preallocates the segment after the current segment, in the background if possible.

    So a whole segment is left when the disk fills up. That space serves entries in flight, votes, memberships and
    the first entry of a term. Once even the room reserved for votes is used, the node is silent until there is space.

    Invariants: a spare segment exists durably under its final name, and only one allocation runs at a time.
    """

    def __init__(
        self,
        disk: Disk,
        spares: list[SegmentHeader],
        *,
        size: int,
        entropy: Callable[[], int],
    ) -> None:
        """Start from the empty segments that recovery found. New ones have `size` bytes, or what one batch needs."""
        self._disk = disk
        self._spares = spares
        self._size = size
        self._entropy = entropy
        self._lock = asyncio.Lock()
        self._task: asyncio.Task[None] | None = None
        self._allocation_error: DiskError | None = None
        self.why_reserved: Callable[[], str] = lambda: ""
        """Returns why the free space is needed for something else than a spare segment, or ""."""

    @property
    def ready(self) -> bool:
        """Whether a spare segment exists."""
        return bool(self._spares)

    @property
    def allocation_error(self) -> DiskError | None:
        """The disk error that prevented the allocation, or None if a spare segment exists or no attempt failed."""
        return None if self._spares else self._allocation_error

    def begin(self, current: SegmentHeader) -> None:
        """Start allocating the segment after `current` in the background, unless a spare segment exists."""
        if not self._spares:
            self._task = asyncio.get_running_loop().create_task(
                self.try_allocate(current), name="wal: the next segment"
            )

    async def wait_for_allocation(self) -> None:
        """Wait for the background allocation to end. Cancelling the caller does not cancel the allocation.

        Raises:
            BaseException: the task raised something other than DiskError. Nothing else would report such a bug.
        """
        if self._task is not None:
            await asyncio.wait([self._task])
            if not self._task.cancelled():
                self._task.result()

    async def try_allocate(self, current: SegmentHeader) -> None:
        """Allocate a spare segment if there is none. A DiskError is stored instead of raised."""
        if not self._spares and (reason := self.why_reserved()):
            self._allocation_error = DiskFull(reason)
            return
        try:
            await self._ensure(current, 0)
        except DiskError:
            assert self._allocation_error is not None, "the disk error was not recorded"

    async def ensure(self, current: SegmentHeader, needed: int) -> None:
        """Ensure that a spare segment of at least `needed` bytes exists, replacing a smaller one if necessary.

        Raises:
            DiskFull: there is no space. A smaller spare segment is kept.
            DiskError: a disk operation failed.
        """
        await self.wait_for_allocation()
        await self._ensure(current, needed)

    def forget(self, error: DiskError) -> bool:
        """Behave as if the spare segment's allocation had failed. Return False while an allocation runs."""
        if self._lock.locked() or len(self._spares) > 1:
            return False
        self._spares, self._allocation_error = [], error
        return True

    def pop(self) -> SegmentHeader:
        """Remove and return the spare segment, which becomes the current segment."""
        return self._spares.pop(0)

    async def _ensure(self, current: SegmentHeader, needed: int) -> None:
        assert needed < MAX_SEGMENT, f"a segment cannot have {needed} bytes: the batch is too large"
        async with self._lock:
            if not self._spares or self._spares[0].size < needed:
                await self._allocate(current, max(pad_to_sector(needed), self._size))

    async def _allocate(self, current: SegmentHeader, size: int) -> None:
        # Forget the smaller spare segment first: after a failed rename, it is unknown which file has the name.
        forgotten, self._spares = self._spares, []
        sequence = current.sequence + 1
        header = SegmentHeader(self._entropy(), sequence, current.id, size, current.cluster, current.node)
        try:
            for extra_spare in forgotten[1:]:
                await self._disk.remove(extra_spare.name)
            await create_segment(at_step(self._disk, "ahead"), header)
            await reach(self._disk, "ahead.before_ready")
        except DiskFull as error:
            self._spares, self._allocation_error = forgotten[:1], error  # refused before anything was renamed
            raise
        except DiskError as error:
            self._allocation_error = error
            raise
        self._spares, self._allocation_error = [header], None
