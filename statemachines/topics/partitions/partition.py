"""One partition of a Kafka topic: its segments, its open and aborted transactions, and its producer state.

`Partition` assigns offsets, drops duplicate batches of idempotent producers, and rolls and deletes segments.
`Topic` decides when retention and compaction apply. The structs here describe a partition in a snapshot.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from itertools import takewhile
from operator import attrgetter
from typing import NamedTuple

import msgspec

from raftlog import Context
from statemachines.topics.partitions.append_buffer import RecordFolder
from statemachines.topics.partitions.batch import Batch, with_offset
from statemachines.topics.partitions.isolation import Aborted
from statemachines.topics.partitions.producers import Producer, Producers, are_legacy
from statemachines.topics.partitions.records import offset_at
from statemachines.topics.partitions.segments import Extent, Segment

_REMNANT = -1


class SegmentState(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a segment in a snapshot."""

    base: int
    size: int
    written: int
    begun: int = 0
    """`Segment.begun`, or `_REMNANT`."""

    @property
    def is_remnant(self) -> bool:
        return self.begun == _REMNANT


class Compacted(msgspec.Struct, frozen=True, array_like=True):
    """One replica's compaction progress in a partition."""

    end: int = 0
    """The first dirty offset. Before this offset, each key has only one record."""
    horizon: int = 0
    """The `tombstone_time` at which all tombstones before `end` have expired, or 0 if there are none."""
    skipped_ms: int = 0
    """The sum of the gaps between terms. Delete horizons are stored in batches, where they cannot be shifted."""
    purged: int | None = None
    """The offset after the last tombstone that has expired, or None if no pass has recorded that offset."""

    @property
    def purged_end(self) -> int:
        """The offset from which every deleted key still has its tombstone. Passes of 0.6.0 leave `purged` unset."""
        return self.end if self.purged is None else self.purged

    def tombstone_time(self, now: int) -> int:
        """Convert a log time to the clock of this partition's delete horizons. Both are in milliseconds."""
        return now - self.skipped_ms


class CompactionFailure(NamedTuple):
    """When (log time in milliseconds) and why a replica could not compact a partition."""

    time: int
    reason: str


class PartitionState(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a partition in a snapshot: everything except the records."""

    start: int
    end: int
    known_after: int
    producers: dict[int, Producer]
    segments: list[SegmentState]
    compacted: Compacted | None = None
    open: dict[int, int] = {}
    aborted: list[Aborted] = []

    def common(self) -> PartitionState:
        """Return the state that is identical on all replicas, leaving out whatever compaction and codecs change."""
        segments = [
            SegmentState(self.start, 0, segment.written, _REMNANT) if segment.is_remnant else segment
            for segment in self.segments
        ]
        if self.compacted is None:
            return msgspec.structs.replace(self, segments=segments)
        last = segments[-1:]
        aborted = _ended_from(self.aborted, last[0].base if last else self.end)
        return msgspec.structs.replace(self, segments=last, compacted=Compacted(), aborted=aborted)

    def encodable(self) -> PartitionState:
        """Return the state without unused optional fields, since replicas and replays compare the bytes."""
        state = self
        if self.compacted is not None and self.compacted.purged is None:
            fields = msgspec.structs.astuple(self.compacted)[: 3 if self.compacted.skipped_ms else 2]
            state = msgspec.structs.replace(state, compacted=fields)
        if not are_legacy(self.producers):
            return state
        producers = {id: (producer.epoch, producer.sent) for id, producer in self.producers.items()}
        return msgspec.structs.replace(state, producers=producers)


class Partition:
    """An ordered log of record batches, stored in segments.

    Invariants:
    - The segments cover the offsets from `start` to `end` without gaps.
    - Only the last (active) segment is appended to.

    Each replica compacts on its own schedule. So once compaction is enabled, only the active segment is identical
    on all replicas, and no command may depend on the other segments or on `aborted`. No command may depend on the
    content of a remnant (`Segment.is_remnant`) either. Only the first segment can be a remnant.
    """

    def __init__(self, folder: RecordFolder | None, known_after: int) -> None:
        """Create an empty partition.

        Producer ids up to `known_after` may have written to a deleted topic of the same name.
        """
        self.start = 0
        """The log start offset: the first offset that is retained."""
        self.end = 0
        """The log end offset: the offset that the next record will get."""
        self.compacted: Compacted | None = None
        """The compaction progress, or None if compaction was never enabled for the topic."""
        self.aborted: list[Aborted] = []
        """The aborted transactions, in marker order. Readers share this list, so never remove items in place."""
        self.unreadable_before = 0
        """The end of this replica's last compaction if that pass kept a batch that it could not decode, or else 0."""
        self.compaction_failure: CompactionFailure | None = None
        self._open: dict[int, int] = {}
        """The first offset of each open transaction, by producer id, in offset order."""
        self._folder = folder
        self._segments: list[Segment] = []
        self._producers = Producers(known_after, {})

    @property
    def size(self) -> int:
        """The total size of the segments in bytes."""
        return sum(segment.size for segment in self._segments)

    @property
    def written(self) -> int:
        """The log time of the last append, or 0 if the partition is empty."""
        return self._segments[-1].written if self._segments else 0

    @property
    def stable(self) -> int:
        """The last stable offset: every transaction before this offset has ended."""
        return max(next(iter(self._open.values()), self.end), self.start)

    @property
    def max_producer_id(self) -> int:
        """An upper bound for the ids of all producers that have written to the partition."""
        return max(self._producers.known_after, *self._producers.by_id, 0)

    @property
    def has_unerased_batch(self) -> bool:
        """Whether this replica keeps deleted records, because it could not decode their batch."""
        return any(first.is_remnant and first.base < self.start for first in self._segments[:1])

    def open_since(self, producer: int) -> int | None:
        """Return the first offset of the producer's open transaction in this partition, or None."""
        return self._open.get(producer)

    def producers(self) -> dict[int, Producer]:
        """Return the state of the idempotent producers that have appended a batch, by producer id."""
        return {id: producer for id, producer in self._producers.by_id.items() if producer.sent}

    def produce(
        self, context: Context, data: bytes, batch: Batch, segment_bytes: int, segment_ms: int | None
    ) -> int:
        """Append a producer's batch and return its base offset. For a duplicate, return the original offset instead.

        Raises:
            TopicsError: the batch is out of sequence, or its producer is fenced.
        """
        if batch.producer >= 0:
            original_offset = self._producers.admit(batch, self.end, context.log_time, context.level)
            if original_offset is not None:
                return original_offset
            if batch.is_transactional:
                self._open.setdefault(batch.producer, self.end)
        return self.append(data, batch, context.log_time, segment_bytes, segment_ms)

    def append(
        self, data: bytes, batch: Batch, log_time: int, segment_bytes: int, segment_ms: int | None
    ) -> int:
        """Append a marker or an admitted batch, and return its base offset.

        A new segment is rolled when the active segment would exceed `segment_bytes`, or is older than `segment_ms`
        (None disables the age limit).
        """
        offset = self.end
        segment = self._segments[-1] if self._segments else None
        if (
            segment is None
            or segment.is_remnant
            or segment.size + batch.size > max(segment_bytes, batch.size)
            or (segment_ms is not None and 0 < segment.begun < log_time - segment_ms * 1000)
        ):
            segment = Segment(offset, self._folder)
            segment.begun = 0 if segment_ms is None else log_time
            self._segments.append(segment)
        segment.append(with_offset(data, offset), batch._replace(offset=offset))
        segment.written = log_time
        self.end = offset + batch.records
        return offset

    def end_transaction(self, producer: int, *, commit: bool) -> None:
        """Close a producer's transaction. Call this right after appending the transaction's marker."""
        if (first := self._open.pop(producer, None)) is not None and not commit:
            self.aborted.append(Aborted(producer, first, self.end - 1, self.stable))

    def segments_from(self, offset: int) -> list[Segment]:
        """Return the segment that covers `offset` and all later segments, or [] at the end of the partition.

        After compaction, the first of these segments may have no record at or after `offset`.
        """
        if offset >= self.end:
            return []
        return self._segments[max(bisect_right(self._segments, offset, key=attrgetter("base")) - 1, 0) :]

    def offset_for_time(self, time: int) -> tuple[int, int] | None:
        """Return the offset and timestamp of the first record at or after `time` (milliseconds), or None."""
        for segment in self._segments:
            if segment.max_timestamp >= time:
                for data, batch in segment.batches_since(time):
                    if offset_and_time := offset_at(data, batch, time, self.start):
                        return offset_and_time
        return None

    def offset_of_max_timestamp(self) -> tuple[int, int] | None:
        """Return the offset and timestamp of the first record with the highest timestamp, or None if empty."""
        if offset_and_time := self.offset_for_time(
            max((segment.max_timestamp for segment in self._segments), default=0)
        ):
            return offset_and_time
        # The record with that time was deleted. Only a remnant and the next segment can still count such a record.
        times = [segment.max_timestamp_from(self.start) for segment in self._segments[:2]]
        times += [segment.max_timestamp for segment in self._segments[2:]]
        return self.offset_for_time(max(times, default=0))

    def count_expired(self, before: int, max_bytes: int) -> int:
        """Return how many of the oldest segments exceed the retention time or the retention size.

        A segment is too old if its last append was before the log time `before`. The size limit never removes the
        active segment. Segments from the first open transaction on never expire.
        """
        size, count = self.size, 0
        for at, segment in enumerate(self._stable_segments()):
            size -= segment.size
            if segment.is_remnant and segment.written >= before:
                continue  # a remnant goes with the next segment, whose size may be mostly padding
            too_large = 0 <= max_bytes <= size and segment is not self._segments[-1]
            if segment.written >= before and not too_large:
                break
            count = at + 1
        return count

    def shift_times(self, gap: int) -> None:
        """Shift the segments' log times by `gap`, so that a new leader with a wrong clock cannot expire all records."""
        self._producers.shift_times(gap)
        for segment in self._segments:
            segment.written += gap
            segment.begun += gap if segment.begun else 0

    def delay_tombstones(self, gap: int) -> None:
        """Exclude `gap` microseconds of log time from the age of the tombstones."""
        if self.compacted is not None:
            skipped_ms = self.compacted.skipped_ms + gap // 1000
            self.compacted = msgspec.structs.replace(self.compacted, skipped_ms=skipped_ms)

    def has_aging_tombstones(self, now: int) -> bool:
        """Return whether a tombstone's delete horizon is after the log time `now` (milliseconds)."""
        return self.compacted is not None and self.compacted.horizon > self.compacted.tombstone_time(now)

    def offset_after(self, count: int) -> int:
        """Return the offset that follows the oldest `count` segments."""
        return self._segments[count].base if count < len(self._segments) else self.end

    def drop(self, count: int) -> None:
        """Delete the oldest `count` segments. Use this only for partitions that are not compacted."""
        del self._segments[:count]
        self.start = max(self.start, self.offset_after(0))
        self.aborted = _ended_from(self.aborted, self.start)

    def trim(self, before: int) -> None:
        """Advance the start offset to `before`, and delete the segments that lie entirely before that offset."""
        # Do not round to a segment boundary: boundaries differ between replicas after compaction.
        self.start = max(self.start, before)
        ends = [segment.base for segment in self._segments[1:]] + [self.end]
        del self._segments[: bisect_right(ends, self.start)]
        self.aborted = _ended_from(self.aborted, self.start)

    def erase_trimmed(self) -> None:
        """Remove the bytes of the records before the start offset, so that no later snapshot contains them."""
        if self._segments and self._segments[0].base < self.start:
            self._segments[:1] = self._segments[0].erased_before(self.start)

    def dirty_ratio(self, now: int, until: int | None = None) -> float:
        """Return the uncompacted fraction of the compactable bytes, or 1 if expired tombstones await removal."""
        assert self.compacted is not None, "the topic is not compacted"
        complete = self.compactable_segments(until)
        total = sum(segment.size for segment in complete)
        if not total:
            return 0
        if 0 < self.compacted.horizon <= self.compacted.tombstone_time(now):
            return 1
        at = bisect_right(self._segments, self.compacted.end, key=attrgetter("base"))
        return sum(segment.size for segment in complete[max(at - 1, 0) :]) / total

    def is_dirty_since(self, time: int) -> bool:
        """Return whether the first uncompacted segment began at or before the log time `time` (milliseconds)."""
        assert self.compacted is not None, "the topic is not compacted"
        at = bisect_right(self._segments, self.compacted.end, key=attrgetter("base"))
        first = self._segments[max(at - 1, 0)]
        return (first.begun or first.written) <= time * 1000

    def compactable_segments(self, until: int | None = None) -> list[Segment]:
        """Return the segments that can be compacted: closed segments whose transactions have all ended.

        The last segment before an open transaction is excluded, because a consumer needs its last batch to reach
        the last stable offset. The list also stops at the first segment that was written after the log time
        `until` (milliseconds).
        """
        complete = self._stable_segments()[:-1]
        return (
            complete
            if until is None
            else list(takewhile(lambda segment: segment.written <= until * 1000, complete))
        )

    def build_merged_segment(self, old: Sequence[Segment], pieces: Iterable[bytes]) -> Segment:
        """Build a segment from `pieces` to replace the adjacent segments `old`. Safe to call from another thread."""
        segment = Segment(old[0].base, self._folder)
        segment.fill(pieces)
        segment.is_remnant = old[-1].is_remnant
        return segment

    def replace(self, old: Sequence[Segment], new: Sequence[Segment], compacted: Compacted) -> None:
        """Replace the oldest segments `old` with the compacted `new`, unless any of `old` was deleted meanwhile."""
        assert self.compacted is not None, "the topic is not compacted"
        if self._segments[: len(old)] == old:
            self._segments[: len(old)] = new
            self.compacted = msgspec.structs.replace(compacted, skipped_ms=self.compacted.skipped_ms)
            self.aborted = _ended_from(self.aborted, compacted.end)

    def capture(self) -> tuple[PartitionState, list[tuple[Segment, Extent]]]:
        """Return the partition's metadata for a snapshot, and each segment with its current extent."""
        extents = [
            (segment, segment.extent(complete=segment is not self._segments[-1]))
            for segment in self._segments
        ]
        states = [
            SegmentState(
                segment.base, segment.size, segment.written, _REMNANT if segment.is_remnant else segment.begun
            )
            for segment in self._segments
        ]
        fields = self.start, self.end, self._producers.known_after, dict(self._producers.by_id)
        return PartitionState(*fields, states, self.compacted, dict(self._open), list(self.aborted)), extents

    def restore(self, state: PartitionState, fill: Callable[[Segment, int], None]) -> None:
        """Load a captured state. `fill(segment, size)` reads a segment's content from the snapshot."""
        self.start, self.end, self.compacted = state.start, state.end, state.compacted
        self._producers = Producers(state.known_after, state.producers)
        self._open, self.aborted = state.open, state.aborted
        for saved in state.segments:
            segment = Segment(saved.base, self._folder)
            fill(segment, saved.size)
            segment.written, segment.is_remnant = saved.written, saved.is_remnant
            segment.begun = 0 if saved.is_remnant else saved.begun
            self._segments.append(segment)

    def _stable_segments(self) -> list[Segment]:
        """Return the segments before the segment in which the first open transaction begins."""
        if self.stable == self.end:
            return self._segments
        return self._segments[: max(bisect_right(self._segments, self.stable, key=attrgetter("base")) - 1, 0)]


def _ended_from(aborted: list[Aborted], offset: int) -> list[Aborted]:
    """Return the aborted transactions whose marker is at or after `offset`."""
    return aborted[bisect_left(aborted, offset, key=attrgetter("marker")) :]
