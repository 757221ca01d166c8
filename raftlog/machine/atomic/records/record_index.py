"""The records of one table in their files: `Index` says where each record is, and `Records` adds and moves them.

The index stays in memory and in snapshots, with each record's checksum. A checksum in the file could not reveal a lost
write. Files are append-only, so a replaced record stays there, *dead*, until the live records have moved to a new file.

Each write also moves some records out of the emptiest file.
"""

import struct
import weakref
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, TypeAlias

from xxhash import xxh3_64_intdigest, xxh32_intdigest

from raftlog.machine.atomic.records.index_base import SLOT_BYTES, IndexBase
from raftlog.machine.atomic.records.record_file import RecordFile, TableFiles
from raftlog.machine.local_failure import LocalFailure, Shortage
from raftlog.machine.saving import scratch_space
from raftlog.util.files import free_space

MAX_FILE_BYTES = 8 << 20
MIN_FILE_BYTES = 256 << 10
"""The range of the size at which a file is full. Within that range, a table has eight files."""
MAX_SPACE: Final = 1.5
"""The multiple of the live bytes above which each write also moves records out of the emptiest file."""
_MOVED_FACTOR: Final = 4
"""The max bytes that a write moves, for each byte that it has written or made dead."""
_FREE_PER_DEAD_BYTE: Final = 4
_LIVE_PER_DEAD_BYTE: Final = 64
"""A table is short of space if its dead bytes exceed these shares of the free space and of its live bytes together.

The second share bounds how much is moved for each write on a full disk.
"""
_SLOT: Final = struct.Struct("<IIIQ")
"""A record's file, offset, length and checksum."""
assert _SLOT.size == SLOT_BYTES
_ID: Final = struct.Struct("<I")
_COMPARED_SLOTS: Final = 16

Stored: TypeAlias = tuple[bytes, bytes]
"""The start key and the body of a record."""


@dataclass(eq=False)
class Index:
    """The start key and the slot of each record, in the order of the keys. An index with `readers` never changes."""

    starts: list[bytes] = field(default_factory=list)
    slots: bytearray = field(default_factory=bytearray)
    files: dict[int, RecordFile] = field(default_factory=dict)
    live: dict[int, int] = field(default_factory=dict)
    """The bytes of each file that the slots refer to."""
    bases: list[IndexBase] = field(default_factory=list)
    """At most one base. Copies share the list, so that the table finds a base that was written for a view."""
    readers: weakref.WeakSet[object] = field(default_factory=weakref.WeakSet)

    def copy(self) -> Index:
        return Index(self.starts.copy(), self.slots.copy(), self.files.copy(), self.live.copy(), self.bases)

    def find(self, key: bytes, owner: TableFiles, *, before: bool = False) -> bytes:
        """Return the body of the last record that starts at or `before` a key. Raises LocalFailure."""
        return self.body((bisect_left if before else bisect_right)(self.starts, key) - 1, owner)

    def body(self, at: int, owner: TableFiles) -> bytes:
        """Return the body of the record at a position, provided that it is what was written. Raises LocalFailure."""
        try:
            id, offset, length, checksum = _SLOT.unpack_from(self.slots, at * _SLOT.size)
            body = self.files[id].read(offset, length)
        except (OSError, KeyError, struct.error) as error:
            raise owner.fail_read(error) from error
        if xxh3_64_intdigest(body) != checksum:
            raise owner.fail("a record is missing or damaged")
        return body

    def positions_not_in(self, earlier: Index) -> Iterator[int]:
        """Yield the positions of the records that another index lacks, or has with another body."""
        ours, theirs, size = bytes(self.slots), bytes(earlier.slots), _SLOT.size
        at = other = 0
        while at < len(self.starts):
            run = ours[at * size : (at + _COMPARED_SLOTS) * size]
            if theirs.startswith(run, other * size):
                at, other = at + _COMPARED_SLOTS, other + _COMPARED_SLOTS
                continue
            other = bisect_left(earlier.starts, self.starts[at])
            # A record that was only moved has the same length and checksum.
            if theirs.startswith(run[8:size], other * size + 8):
                other += 1
            else:
                yield at
            at += 1


class Records:
    """Changes the index of a table, and its files. The methods raise LocalFailure.

    Invariant: each file in the index has live records.
    """

    def __init__(self, owner: TableFiles) -> None:
        self._owner = owner
        self.index = Index()
        self._earlier = weakref.WeakSet[Index]()
        """The indexes that views have kept."""
        self.clear()

    def clear(self) -> None:
        if not self.index.readers:
            self.index.files.clear()  # the frames of an exception may keep the index
            self.index.bases.clear()
        self.index = Index()
        self._open = 0
        """The id of the last file that got records."""
        self._emptied = self._cursor = 0
        """The id of the file that is being emptied, if any, and the byte of the slots at which that goes on."""
        self._linked: set[int] = set()
        """The ids of the files that were found linked since the last new file."""

    def adopt(self, index: Index) -> None:
        """Replace all records with those of another index, whose files are shared and not copied."""
        index = index.copy()
        try:
            index.files = {id: file.in_folder(self._owner.folder) for id, file in index.files.items()}
            index.bases = [base.in_folder(self._owner.folder) for base in index.bases.copy()]
        except OSError as error:
            raise self._owner.fail(error) from error
        self.clear()
        self.index = index

    def write(self, records: Sequence[Stored], removed: Iterable[bytes] = (), *, syncs: bool = False) -> None:
        """Remove the records with some start keys, and then store others.

        A bulk load `syncs` each full file, or its dirty pages would delay the Raft log.
        """
        if self._owner.failure:
            raise LocalFailure(self._owner.failure)
        if self.index.readers:
            self._earlier.add(self.index)
            self.index = self.index.copy()
        index = self.index
        before = sum(index.live.values()) + (written := sum(len(body) for _, body in records))
        for start in removed:
            if (at := self._release(start)) is not None:
                del index.starts[at], index.slots[at * _SLOT.size : (at + 1) * _SLOT.size]
        limit = min(MAX_FILE_BYTES, max(MIN_FILE_BYTES, before // 8))
        try:
            self._append(records, limit, syncs=syncs)
            live = sum(index.live.values())
            # Each snapshot seals a file, so a quiet table would collect small files if only their bytes counted.
            used = sum(max(file.size, limit // 4) for file in index.files.values())
            dead = sum(file.size for file in index.files.values()) - live
            allowed = min(MAX_FILE_BYTES, max(MIN_FILE_BYTES, live // _LIVE_PER_DEAD_BYTE))
            free = self._free_bytes() if dead > allowed else None
            allowed = dead if free is None else allowed + free // _FREE_PER_DEAD_BYTE
            # These moves free nothing until the next snapshot, which must still fit.
            has_space = free is None or free >= MAX_FILE_BYTES
            if has_space and (self._emptied or used > MAX_SPACE * live + 2 * limit or dead > allowed):
                budget = _MOVED_FACTOR * max(written, before - live)
                self._append(list(self._records_to_move(budget)), limit, syncs=syncs)
            if dead > allowed:
                self._free_dead_space(allowed, limit)
        except Shortage:
            pass  # the records are stored, and a later write moves the others
        except OSError as error:
            raise self._owner.fail(error) from error

    def _free_bytes(self) -> int | None:
        if (folder := self._owner.folder) is None:
            return None
        # Overflow also reveals a quota, which the free space hides.
        return 0 if scratch_space.overflow_bytes(folder) else free_space.free_bytes(folder)

    def _free_dead_space(self, allowed: int, limit: int) -> None:
        """Empty whole files, until those whose removal frees space at once have at most `allowed` dead bytes."""
        index = self.index
        dead = {id: file.size - index.live[id] for id, file in index.files.items() if id not in self._linked}
        if sum(dead.values()) <= allowed:
            return
        # To empty a file that a snapshot or a view keeps would only take more space.
        self._linked.update(id for id in dead if index.files[id].is_linked)
        kept = self._linked.union(*(each.files for each in self._earlier if each.readers))
        ids = sorted(dead.keys() - kept, key=lambda id: (index.live[id] / index.files[id].size, id))
        total = sum(dead[id] for id in ids)
        for id in ids:
            if total <= allowed:
                return
            index.files[id].seal()
            self._emptied, self._cursor = id, 0
            while id in index.live:
                self._append(list(self._records_to_move(min(limit // 4, index.live[id]))), limit, syncs=False)
            self._emptied, total = 0, total - dead[id]
            scratch_space.store_overflow(self._owner.folder)

    def _release(self, start: bytes) -> int | None:
        """Count the record with a start key as dead, and return its position; None if there is no such record."""
        index = self.index
        if (at := bisect_left(index.starts, start)) == len(index.starts) or index.starts[at] != start:
            return None
        id, _, length, _ = _SLOT.unpack_from(index.slots, at * _SLOT.size)
        index.live[id] -= length
        if not index.live[id]:
            del index.live[id], index.files[id]
        return at

    def _append(self, records: Sequence[Stored], limit: int, *, syncs: bool) -> None:
        if not records:
            return
        index, data = self.index, b"".join([body for _, body in records])
        file = index.files.get(self._open)
        if file is None or file.size >= limit or (offset := file.append_if_possible(data)) is None:
            if syncs and file is not None:
                file.sync()
            offset = 0
            self._add_file(RecordFile.begin(self._owner.folder, data))
        id, starts, slots, size = self._open, index.starts, index.slots, _SLOT.size
        index.live[id] += len(data)
        self._owner.written += len(data)
        for start, body in records:
            slot = _SLOT.pack(id, offset, len(body), xxh3_64_intdigest(body))
            offset += len(body)
            if (at := self._release(start)) is not None:
                slots[at * size : (at + 1) * size] = slot
            else:
                starts.insert(at := bisect_left(starts, start), start)
                slots[at * size : at * size] = slot

    def _add_file(self, file: RecordFile) -> None:
        """Give a file an id that looks random, so that a search of the slots rarely takes another field for it."""
        id, index = self._open, self.index
        while id in index.files or id in (0, self._open, self._emptied):
            id = xxh32_intdigest(_ID.pack(id), len(index.starts) & 0xFFFFFFFF)
        self._open, index.files[id], index.live[id] = id, file, 0
        self._linked.clear()  # their snapshots may be gone

    def _records_to_move(self, budget: int) -> Iterator[Stored]:
        """Yield about `budget` bytes of the live records of the emptiest file."""
        index = self.index
        if self._emptied not in index.live:
            others = (id for id in index.live if id != self._open)
            self._emptied, self._cursor = min(others, key=index.live.__getitem__, default=0), 0
        while self._emptied and budget > 0:
            if (place := index.slots.find(_ID.pack(self._emptied), self._cursor)) < 0:
                self._emptied = 0  # the next search finds any record that has slipped behind the cursor
                return
            self._cursor = place + 1
            if not place % _SLOT.size:
                body = index.body(at := place // _SLOT.size, self._owner)
                budget -= len(body)
                yield index.starts[at], body
