"""`IndexBase`: an earlier index of a large table, in files that snapshots share. A snapshot adds only the differences.

Otherwise each snapshot and each crossing would write the whole index, which is about a hundredth of the rows.
"""

import weakref
from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_128_digest

from raftlog.machine.atomic.records.record_file import RecordFile

SLOT_BYTES: Final = 20
MIN_RECORDS = 4096
"""A smaller index has no base."""
FILE_BYTES = 8 << 20
MAX_CHANGES = 1000
_MAX_CHANGED_SHARE: Final = 1 / 400
"""A new base is written once the changed records exceed both limits. Each costs a crossing about 10 µs."""


class Slots(msgspec.Struct, array_like=True, weakref=True):
    """The start keys and the slots of some records."""

    starts: list[bytes]
    slots: bytes


class Run(NamedTuple):
    """A number of changed records, and then the base's records from `first` up to `end`."""

    changed: int
    first: int
    end: int


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Slots).decode
_decoded: weakref.WeakValueDictionary[bytes, Slots] = weakref.WeakValueDictionary()
"""The decoded index bases that are in use, by checksum, so that a crossing reuses the base from its rehearsal."""


@dataclass(frozen=True, eq=False)
class IndexBase:
    """An immutable copy of an index, which any thread may use. An outdated base only makes the differences larger."""

    content: Slots
    checksum: bytes
    files: Sequence[RecordFile]

    @classmethod
    def write(cls, starts: list[bytes], slots: bytearray, folder: Path | None) -> IndexBase:
        """Store an index in new files. Raises OSError."""
        data, files = _encode(content := Slots(starts.copy(), bytes(slots))), []
        for offset in range(0, len(data), FILE_BYTES):
            files.append(file := RecordFile(folder))
            file.append(data[offset : offset + FILE_BYTES])
        return cls(content, xxh3_128_digest(data), files)

    @classmethod
    def read(cls, checksum: bytes, files: Sequence[RecordFile]) -> IndexBase:
        """Load the files of a snapshot. Raises OSError, also if they are damaged."""
        if (content := _decoded.get(checksum)) is None:
            data = b"".join([file.read(0, file.size) for file in files])
            if xxh3_128_digest(data) != checksum:
                raise OSError("the index is damaged")
            content = _decoded[checksum] = _decode(data)
        return cls(content, checksum, files)

    def in_folder(self, folder: Path | None) -> IndexBase:
        """Return this base with files that last as long as `folder`. Raises OSError."""
        return IndexBase(self.content, self.checksum, [file.in_folder(folder) for file in self.files])

    def differences(self, starts: list[bytes], slots: bytearray) -> tuple[Slots, list[Run]] | None:
        """Return the records of an index that the base lacks, and how to join both. None if they are too many."""
        base, ours, size = self.content, memoryview(slots), SLOT_BYTES
        changed, runs, at, pending = list[int](), list[Run](), 0, 0
        while at < len(starts):
            # A slot has the checksum of its record, so equal slots have equal start keys.
            first = end = bisect_left(base.starts, starts[at])
            step, factor = 1, 2.0
            while step := min(step, len(starts) - at):
                if base.slots.startswith(ours[at * size : (at + step) * size], end * size):
                    at, end = at + step, end + step
                else:
                    factor = 0.5
                step = int(step * factor)
            if end > first:
                runs.append(Run(pending, first, end))
                pending = 0
            else:
                changed.append(at)
                at, pending = at + 1, pending + 1
                if len(changed) > max(MAX_CHANGES, len(starts) * _MAX_CHANGED_SHARE):
                    return None
        if 2 * len(starts) < len(base.starts):  # most of the base is of no use
            return None
        own = b"".join([ours[each * size : (each + 1) * size] for each in changed])
        return Slots([starts[each] for each in changed], own), [*runs, Run(pending, 0, 0)]

    def join(self, changed: Slots, runs: Sequence[Run]) -> tuple[list[bytes], bytearray]:
        """Return the index that `differences` was given."""
        starts, slots, at, size = list[bytes](), list[bytes | memoryview](), 0, SLOT_BYTES
        kept = memoryview(self.content.slots)
        for count, first, end in runs:
            starts += changed.starts[at : at + count]
            starts += self.content.starts[first:end]
            slots += changed.slots[at * size : (at + count) * size], kept[first * size : end * size]
            at += count
        return starts, bytearray().join(slots)
