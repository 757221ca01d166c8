"""`EventRing`: the files of one group's event stream, of which the oldest is removed to make room."""

from bisect import bisect_right
from collections.abc import Callable

import msgspec

from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.event import Position
from raftlog.storage.disk import SECTOR, Disk, DiskError
from raftlog.storage.events.format import (
    EventFileHead,
    EventPortion,
    Frame,
    decode_frame,
    decode_head,
    encode_head,
    encode_portion,
    file_name,
    frame_length,
    frame_pieces,
    frames_in,
    parse_group,
    parse_number,
)
from raftlog.storage.failpoints import at_step, reach

FILE_COUNT = 8
"""The number of files in a full ring, so an eighth of the events is removed at a time."""
MIN_FILE_SIZE = 4 << 10
"""The min size of an event file in bytes."""


class _File(msgspec.Struct):
    """One file of the event ring."""

    head: EventFileHead
    name: str
    size: int
    end: int
    """The offset at which the next frame is written."""


class EventRing:
    """Keeps the newest events of a group on disk, up to a size limit.

    One task writes, and reads may run concurrently. Appends are not durable until `sync`. A crash may lose the
    unsynced end, which replaying the log restores as long as the log has those entries.

    Invariant: there is no gap from `first` to `end`. Appending events that do not start at `end` restarts the
    stream.
    """

    def __init__(
        self,
        disk: Disk,
        cluster: ClusterId,
        group: GroupId,
        *,
        max_bytes: int,
        entropy: Callable[[], int],
    ) -> None:
        """Create a ring whose files total at most `max_bytes` bytes, plus one appended range of events."""
        self._disk = at_step(disk, "events")
        self._cluster = cluster
        self._group = group
        self.max_bytes = max_bytes
        self._entropy = entropy
        self._files: list[_File] = []
        self._frames: list[Frame] = []
        self._number = 0
        self._unsynced = self._unsynced_names = False

    @property
    def used_bytes(self) -> int:
        return sum(file.end for file in self._files)

    @property
    def first(self) -> Position | None:
        """The oldest retained position, or None if the ring is empty."""
        return self._frames[0].start if self._frames else self.end

    @property
    def end(self) -> Position | None:
        """The position at which the stream continues, or None if the ring is empty."""
        if self._frames:
            return self._frames[-1].end
        return self._files[-1].head.start if self._files else None

    async def open(self) -> None:
        """Load the newest run of contiguous event files, and remove the group's other event files.

        Raises:
            DiskError: a disk operation failed.
        """
        names = [name for name in await self._disk.names() if parse_group(name) == self._group]
        self._number = max(map(parse_number, names), default=0)
        for name in names:
            await self._add_file(name)
        self._unsynced = self._unsynced_names = bool(names)
        await self._remove([name for name in names if name not in {file.name for file in self._files}])

    async def _add_file(self, name: str) -> None:
        content = await self._disk.read(name, 0, await self._disk.size(name))
        head = decode_head(content[:SECTOR])
        if head is None or (head.cluster, head.group) != (self._cluster, self._group):
            return
        last = self._files[-1] if self._files else None
        if last is None or head.previous != last.head.id or head.start != self.end:
            # This file does not continue the previous file, so the stream restarts here.
            self._files, self._frames = [], []
        frames = list(frames_in(name, content, head))
        end = frames[-1].offset + frames[-1].length if frames else SECTOR
        self._files.append(_File(head, name, len(content), end))
        self._frames += frames

    # -- writing

    async def append(self, portion: EventPortion) -> None:
        """Append a range of events without syncing. A range that does not start at `end` restarts the stream.

        Raises:
            DiskFull: there is no space for another file. Nothing was changed.
            DiskError: a disk operation failed.
        """
        if self._files and self.end != portion.start:
            await self.clear()
        encoded = encode_portion(portion)
        length = frame_length(encoded)
        file = self._files[-1] if self._files else None
        if file is None or file.end + length > file.size:
            file = await self._begin_file(portion.start, length)
        self._unsynced = True
        await self._disk.write(file.name, file.end, frame_pieces(encoded, file.head.id))
        self._frames.append(Frame(portion.start, portion.end, file.name, file.end, length))
        file.end += length

    async def _begin_file(self, start: Position, room: int) -> _File:
        """Start the next file, syncing the previous file first so that a crash cannot leave a gap between them."""
        await self.sync()
        previous = self._files[-1].head.id if self._files else 0
        number = self._number + 1
        head = EventFileHead(self._entropy(), previous, self._cluster, self._group, number, start)
        name = file_name(self._group, number)
        size = max(self.max_bytes // FILE_COUNT, MIN_FILE_SIZE, SECTOR + room)
        self._number = number
        await self._disk.allocate(name, size, rarely_synced=True)
        self._unsynced_names = True
        await reach(self._disk, "events.before_head")
        await at_step(self._disk, "events.head").write(name, 0, [encode_head(head)])
        file = _File(head, name, size, SECTOR)
        self._files.append(file)
        await self._remove_oldest(self.max_bytes)
        return file

    async def _remove_oldest(self, max_bytes: int) -> None:
        stale: list[str] = []
        while len(self._files) > 1 and sum(file.size for file in self._files) > max_bytes:
            stale.append(self._files.pop(0).name)
        self._frames = [frame for frame in self._frames if frame.file not in stale]
        await self._remove(stale)

    async def sync(self) -> None:
        """Make all appended events durable.

        Raises:
            DiskError: the sync failed, and the newest file can no longer be trusted.
        """
        if self._unsynced and self._files:
            await self._disk.sync(self._files[-1].name)
            self._unsynced = False
        if self._unsynced_names:
            await self._disk.sync_names()
            self._unsynced_names = False

    async def clear(self) -> None:
        """Durably remove all events, so that a crash cannot bring any back.

        Raises:
            DiskError: a disk operation failed. The next start loads the files that remain.
        """
        stale = [name for name in await self._disk.names() if parse_group(name) == self._group]
        self._files, self._frames = [], []
        await self._remove(stale)
        if stale or self._unsynced_names:
            await at_step(self._disk, "events.clear").sync_names()
        self._unsynced = self._unsynced_names = False

    async def truncate(self, end: Position) -> None:
        """Durably remove the newest files until no event at or after `end` remains.

        Raises:
            DiskError: a disk operation failed.
        """
        while (last := self.end) is not None and last > end:
            name = self._files.pop().name
            self._frames = [frame for frame in self._frames if frame.file != name]
            if not self._frames:
                await self.clear()
                return
            await self._remove([name])
        await self.sync()

    async def _remove(self, names: list[str]) -> None:
        for name in names:
            self._unsynced_names = True
            await self._disk.remove(name)

    # -- reading

    async def read(self, at: Position) -> EventPortion | None:
        """Read the range of events that contains position `at`. Return None if it was removed or is corrupt.

        Raises:
            DiskError: the file cannot be read.
        """
        frame = self._frame_of(at)
        if frame is None:
            return None
        try:
            content = await self._disk.read(frame.file, frame.offset, frame.length)
        except DiskError:
            # The error is expected if the writer removed the file during the read.
            if frame is self._frame_of(at):
                raise
            return await self.read(at)
        file = next((file for file in self._files if file.name == frame.file), None)
        if file is None:
            return await self.read(at)  # after `truncate`, another file may have the position
        portion = decode_frame(content, file.head.id)
        if portion is None:
            self._drop_through(frame)
        return portion

    def _drop_through(self, damaged: Frame) -> None:
        """Drop a damaged frame and all frames before it, so that the stream has no gap."""
        # Keep the files even if no frame remains. An append may be in flight, and otherwise the next append
        # restarts the stream.
        if damaged in self._frames:
            self._frames = self._frames[self._frames.index(damaged) + 1 :]

    def _frame_of(self, at: Position) -> Frame | None:
        number = bisect_right(self._frames, at, key=lambda frame: frame.start) - 1
        if number < 0 or at >= self._frames[number].end:
            return None
        return self._frames[number]
