"""The files of one group's event stream: new events are appended, and the oldest file is removed when they are full."""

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
    frames_in,
    group_in,
    number_in,
    seal_frame,
)
from raftlog.storage.failpoints import at_step, reach

FILE_COUNT = 8
"""An eighth of the ring is removed at a time."""
SMALLEST_FILE = 4 << 10
"""Bytes of a file."""


class _File(msgspec.Struct):
    """A file of the ring."""

    head: EventFileHead
    name: str
    size: int
    end: int
    """Where the next frame goes."""


class EventRing:
    """Keeps the newest portions of the stream, without a gap, up to a number of bytes.

    One task writes; reading may run beside it. Nothing is synced but by `sync`: until then a crash may take the end,
    which the log gives again as long as it has those entries.

    Invariants: from `first` to `end` there is no gap; a portion that does not go on at `end` begins the stream anew.
    """

    def __init__(
        self,
        disk: Disk,
        cluster: ClusterId,
        group: GroupId,
        *,
        most: int,
        entropy: Callable[[], int],
    ) -> None:
        """`most`: bytes of all files, and one portion more."""
        self._disk = at_step(disk, "events")
        self._cluster = cluster
        self._group = group
        self.most = most
        self._entropy = entropy
        self._files: list[_File] = []
        self._frames: list[Frame] = []
        self._number = 0
        self._unsynced = self._unsynced_names = False

    @property
    def first(self) -> Position | None:
        """The first position that is still kept; None while there is nothing."""
        return self._frames[0].start if self._frames else self.end

    @property
    def end(self) -> Position | None:
        """The position where the stream goes on; None while there is nothing."""
        if self._frames:
            return self._frames[-1].end
        return self._files[-1].head.start if self._files else None

    async def open(self) -> None:
        """Find what is there: the last files that follow one another. Everything else is removed.

        Raises:
            DiskError: the disk refused.
        """
        names = [name for name in await self._disk.names() if group_in(name) == self._group]
        self._number = max(map(number_in, names), default=0)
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
            self._files, self._frames = [], []
        frames = list(frames_in(name, content, head))
        end = frames[-1].offset + frames[-1].length if frames else SECTOR
        self._files.append(_File(head, name, len(content), end))
        self._frames += frames

    # -- writing

    async def append(self, portion: EventPortion) -> None:
        """Write a portion; not durable yet. One that does not go on where the last one ended begins the stream anew.

        Raises:
            DiskFull: there is no space for another file; nothing was changed.
            DiskError: the disk refused.
        """
        if self._files and self.end != portion.start:
            await self.clear()
        encoded = encode_portion(portion)
        length = frame_length(encoded)
        file = self._files[-1] if self._files else None
        if file is None or file.end + length > file.size:
            file = await self._begin_file(portion.start, length)
        self._unsynced = True
        await self._disk.write(file.name, file.end, seal_frame(encoded, file.head.id))
        self._frames.append(Frame(portion.start, portion.end, file.name, file.end, length))
        file.end += length

    async def _begin_file(self, start: Position, room: int) -> _File:
        """The next file. What was written before is synced, so that a crash cannot leave a gap between the two."""
        await self.sync()
        previous = self._files[-1].head.id if self._files else 0
        number = self._number + 1
        head = EventFileHead(self._entropy(), previous, self._cluster, self._group, number, start)
        name = file_name(self._group, number)
        size = max(self.most // FILE_COUNT, SMALLEST_FILE, SECTOR + room)
        self._number = number
        await self._disk.allocate(name, size, rarely_synced=True)
        self._unsynced_names = True
        await reach(self._disk, "events.before_head")
        await at_step(self._disk, "events.head").write(name, 0, [encode_head(head)])
        file = _File(head, name, size, SECTOR)
        self._files.append(file)
        await self._remove_oldest(self.most)
        return file

    async def _remove_oldest(self, most: int) -> None:
        stale: list[str] = []
        while len(self._files) > 1 and sum(file.size for file in self._files) > most:
            stale.append(self._files.pop(0).name)
        self._frames = [frame for frame in self._frames if frame.file not in stale]
        await self._remove(stale)

    async def sync(self) -> None:
        """Have everything that was appended survive a crash.

        Raises:
            DiskError: the sync failed; nothing of the newest file counts any more.
        """
        if self._unsynced and self._files:
            await self._disk.sync(self._files[-1].name)
            self._unsynced = False
        if self._unsynced_names:
            await self._disk.sync_names()
            self._unsynced_names = False

    async def clear(self) -> None:
        """Give everything up, for good: a crash brings nothing of it back.

        Raises:
            DiskError: the disk refused; what is left on it counts at the next start.
        """
        stale = [name for name in await self._disk.names() if group_in(name) == self._group]
        self._files, self._frames = [], []
        await self._remove(stale)
        if stale or self._unsynced_names:
            await at_step(self._disk, "events.clear").sync_names()
        self._unsynced = self._unsynced_names = False

    async def _remove(self, names: list[str]) -> None:
        for name in names:
            self._unsynced_names = True
            await self._disk.remove(name)

    # -- reading

    async def read(self, at: Position) -> EventPortion | None:
        """The portion that holds a position; None if it is given up, which damage makes happen too.

        Raises:
            DiskError: the disk refused.
        """
        frame = self._frame_of(at)
        if frame is None:
            return None
        try:
            content = await self._disk.read(frame.file, frame.offset, frame.length)
        except DiskError:
            if frame is self._frame_of(at):
                raise
            return None
        file = next((file for file in self._files if file.name == frame.file), None)
        if file is None:
            return None
        portion = decode_frame(content, file.head.id)
        if portion is None:
            self._give_up_to(frame)
        return portion

    def _give_up_to(self, damaged: Frame) -> None:
        """What lies before damage does not follow on to what lies after it."""
        # The files stay, also without a frame: one may be under way, and otherwise the next portion begins anew.
        if damaged in self._frames:
            self._frames = self._frames[self._frames.index(damaged) + 1 :]

    def _frame_of(self, at: Position) -> Frame | None:
        number = bisect_right(self._frames, at, key=lambda frame: frame.start) - 1
        if number < 0 or at >= self._frames[number].end:
            return None
        return self._frames[number]
