"""The segments of a Kafka partition: append-only runs of record batches, each with a sparse offset and time index."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from raftlog import SharedFile
from raftlog.extend import LocalFailure
from statemachines.topics.partitions.append_buffer import AppendBuffer, RecordFolder, file_start
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, batches, encode_padding
from statemachines.topics.partitions.compression import Unreadable
from statemachines.topics.partitions.records import Malformed, max_time_from, without_records_before

_INDEX_STEP = 32 << 10
"""The minimum number of bytes between two index entries."""


class Extent(msgspec.Struct, frozen=True):
    """The size of a segment at one moment, so that a snapshot can ignore later appends."""

    size: int
    index_entries: int
    """The number of index entries."""
    latest: int
    complete: bool
    """Whether the segment is closed, so that nothing more will be appended."""


class Index(msgspec.Struct, frozen=True, array_like=True):
    """The index of a segment in a snapshot."""

    latest: int
    offsets: list[int]
    places: list[int]
    times: list[int]


class Segment:
    """A run of batches with increasing offsets, indexed by offset and timestamp.

    The files are deleted only when nothing refers to the segment, so a snapshot or a reader in another thread can
    keep using a dropped segment. Appended bytes never change, so a thread can read up to a `size` noted earlier
    while appends continue.
    """

    def __init__(self, base: int, folder: RecordFolder | None) -> None:
        """Create an empty segment that starts at offset `base`. The segment lives in memory if `folder` is None."""
        self.base = base
        self.max_timestamp = -1
        """The highest record timestamp in milliseconds, or -1. That record may have been erased."""
        self.begun = 0
        """The log time of the first append in microseconds, or 0 if unknown."""
        self.written = 0
        """The log time of the last append in microseconds."""
        self.is_remnant = False
        """Whether the segment holds only the rest of a partly deleted batch.

        The bytes depend on the node's compression libraries, so replicas neither compare a remnant nor append to it.
        """
        self._folder = folder
        self._offsets = array("q", [base])
        self._positions = array("q", [0])
        self._times = array("q")
        """For each index entry except the first, the highest timestamp before that entry."""
        self._content = AppendBuffer(folder)

    @property
    def size(self) -> int:
        """The total size of the batches in bytes."""
        return self._content.size

    def append(self, parts: Sequence[bytes | memoryview], batch: Batch) -> None:
        """Append a batch whose offset is already set. The bytes come in `parts` to save a copy.

        Raises:
            LocalFailure: a file could not be created or written.
        """
        self._add_to_index(batch, self.size)
        self._content.append(parts)

    def fill(self, pieces: Iterable[bytes | SharedFile]) -> None:
        """Fill an empty segment with encoded batches, and build the index by scanning them."""
        self._content.restore(pieces)
        for place, batch in self._batches(0):
            self._add_to_index(batch, place)

    def read(self, offset: int, max_bytes: int, before: int, *, nonblocking: bool) -> tuple[bytes, int]:
        """Return whole batches from `offset` on, and the offset that follows them.

        Reading stops at the offset `before` or after about `max_bytes` bytes, but an oversized first batch is still
        returned.

        Raises:
            BlockingIOError: `nonblocking` is set, and the data is not in the page cache.
        """
        # Scan from the nearest index entry to the first batch that ends after `offset`.
        stored = self._batches(self._position_before(offset), nonblocking=nonblocking)
        place, last = next((entry for entry in stored if entry[1].end > offset), (0, None))
        if last is None or last.offset >= before:
            return b"", offset
        # Read in one call, then cut the data after the last whole batch.
        data, whole = self._content.read(place, max(max_bytes, last.size), nonblocking=nonblocking), 0
        for at, batch in batches(data):
            if at + batch.size > len(data) or batch.offset >= before:
                break
            whole, last = at + batch.size, batch
        return data[:whole], last.end

    def batches_since(self, time: int) -> Iterator[tuple[bytes, Batch]]:
        """Yield the bytes and header of each batch that has a timestamp at or after `time`."""
        for place, batch in self._batches(self._positions[bisect_left(self._times, time)]):
            if batch.max_timestamp >= time and not batch.is_marker:
                yield self._content.read(place, batch.size), batch

    def max_timestamp_from(self, offset: int) -> int:
        """Return the highest timestamp of the records from `offset` on, or -1 if there is no such record."""
        return max(
            (
                batch.max_timestamp
                if batch.offset >= offset
                else max_time_from(self._content.read(place, batch.size), batch, offset)
                for place, batch in self._batches(self._position_before(offset))
                if batch.end > offset and not batch.is_marker
            ),
            default=-1,
        )

    def erased_before(self, offset: int) -> list[Segment]:
        """Return the segments that replace this segment, and that have no bytes of the records before `offset`.

        A batch that cannot be decoded stays whole, in a remnant whose `base` is before `offset`.

        Raises:
            LocalFailure: a file could not be read or written.
        """
        try:
            stored = self._batches(self._position_before(offset))
            place, first = next((entry for entry in stored if entry[1].end > offset), (0, None))
            if first is None:  # compaction has removed the later records
                return [self._remnant(b"", offset)]
            if first.offset >= offset:
                return [self._suffix(place, offset) if place else self]
            remnant, end = self._remnant(self._content.read(place, first.size), offset), place + first.size
            return [remnant, self._suffix(end, first.end)] if end < self.size else [remnant]
        except OSError as error:
            raise LocalFailure(f"deleted records cannot be erased: {error}") from error

    def extent(self, *, complete: bool) -> Extent:
        """Return the current extent. `complete` promises that nothing more will be appended."""
        return Extent(self.size, len(self._positions), self.max_timestamp, complete)

    def pieces(self, extent: Extent) -> Iterator[bytes]:
        """Yield the segment's bytes up to `extent` in chunks. Safe to call from another thread."""
        return self._content.pieces(0, extent.size)

    def index(self, extent: Extent) -> bytes:
        """Encode the index up to `extent`, for `restore`."""
        entry_count = extent.index_entries
        offsets, places, times = (
            self._offsets[:entry_count],
            self._positions[:entry_count],
            self._times[: entry_count - 1],
        )
        return msgspec.msgpack.encode(Index(extent.latest, list(offsets), list(places), list(times)))

    def shared(self, extent: Extent) -> Iterator[bytes | SharedFile]:
        """Yield the content up to `extent` for `restore`, with immutable files as `SharedFile` instead of bytes."""
        return self._content.shared(extent.size, complete=extent.complete)

    def restore(self, index: bytes, pieces: Iterable[bytes | SharedFile]) -> None:
        """Load the output of `index` and `shared`, without scanning the records."""
        saved = msgspec.msgpack.decode(index, type=Index)
        self.max_timestamp = saved.latest
        self._offsets, self._positions = array("q", saved.offsets), array("q", saved.places)
        self._times = array("q", saved.times)
        self._content.restore(pieces)

    def _remnant(self, data: bytes, offset: int) -> Segment:
        """Return a segment with a batch's records from `offset` on."""
        try:
            data = data and without_records_before(data, Batch.read(data), offset)
        except Unreadable, Malformed:
            offset = Batch.read(data).offset
        remnant = Segment(offset, self._folder)
        remnant.fill([data] if data else [])
        remnant.written, remnant.is_remnant = self.written, True
        return remnant

    def _suffix(self, place: int, base: int) -> Segment:
        """Return a segment with the batches from position `place` on. Padding keeps them in their files."""
        dropped = file_start(place - HEADER_BYTES)
        suffix, kept = Segment(base, self._folder), bisect_right(self._positions, place)
        suffix._content = self._content.with_head(encode_padding(place - dropped), place)
        suffix._offsets += self._offsets[kept:]
        suffix._positions.extend(position - dropped for position in self._positions[kept:])
        suffix._times = self._times[kept - 1 :]
        suffix.max_timestamp, suffix.begun, suffix.written = self.max_timestamp, self.begun, self.written
        return suffix

    def _add_to_index(self, batch: Batch, place: int) -> None:
        if place - self._positions[-1] >= _INDEX_STEP:
            self._offsets.append(batch.offset)
            self._positions.append(place)
            self._times.append(self.max_timestamp)
        if not batch.is_marker:
            self.max_timestamp = max(self.max_timestamp, batch.max_timestamp)

    def _position_before(self, offset: int) -> int:
        """Return the position of the last index entry at or before the batch that contains `offset`."""
        return self._positions[max(bisect_right(self._offsets, offset) - 1, 0)]

    def _batches(self, place: int, *, nonblocking: bool = False) -> Iterator[tuple[int, Batch]]:
        """Yield the position and header of each batch, starting with the batch at position `place`."""
        while place < self.size:
            start = place
            for at, batch in batches(self._content.read(start, _INDEX_STEP, nonblocking=nonblocking)):
                yield start + at, batch
                place = start + at + batch.size
