"""Functions that create and find segment files, and the builder of a segment's sparse index."""

from collections.abc import Callable, Sequence

import msgspec

from raftlog.core.ids import GroupId, Index, Term
from raftlog.storage.atomic_write import TEMPORARY, write_file
from raftlog.storage.disk import SECTOR, Disk
from raftlog.storage.errors import Damage, LogDamaged
from raftlog.storage.failpoints import at_step
from raftlog.storage.segments.format import (
    MAX_SEGMENT,
    MIN_SEGMENT,
    RECORD_HEADER,
    LogPosition,
    SegmentHeader,
    batch_length,
    decode_segment_header,
    encode_batch,
    pad_to_sector,
    segment_name,
    segment_sequence,
)
from raftlog.storage.segments.records import CLOSE, POINT_SIZE, BatchBody, IndexPoint, encode_index

_BYTES_BETWEEN_POINTS = 1 << 16


async def create_segment(disk: Disk, header: SegmentHeader, first_batch: Sequence[bytes] = ()) -> None:
    """Create a segment file atomically, replacing any file of the same name.

    Raises:
        DiskFull: there is no space. Nothing remains of the segment.
        DiskError: a disk operation failed. The next attempt or start removes any leftovers.
    """
    await write_file(disk, header.name, [header.encode(), *first_batch], size=header.size)


async def create_first_segment(
    disk: Disk,
    draft: SegmentHeader,
    body: BatchBody,
    *,
    groups: int,
    segment_size: int,
    entropy: Callable[[], int],
) -> None:
    """Create the first segment of a new or repaired log, with the groups' checkpoints in `body` as its first batch.

    `draft` is the segment's header without id and size. Raises DiskFull or DiskError like `create_segment`.
    """
    needed = SECTOR + batch_length(body.length) + SparseIndexBuilder(segment_size).max_closing_size(groups)
    size = max(segment_size, MIN_SEGMENT, pad_to_sector(needed))
    assert size < MAX_SEGMENT, f"a segment cannot have {size} bytes"
    header = msgspec.structs.replace(draft, id=entropy(), size=size)
    start = LogPosition(header.sequence, SECTOR)
    batch = encode_batch(
        segment_id=header.id, offset=SECTOR, synced_to=start, count=body.count, pieces=body.pieces
    )
    await create_segment(disk, header, batch)


async def remove_unfinished(disk: Disk) -> None:
    """Remove the files that a crash left under temporary names, but no stray file such as `ca.pem.new`."""
    disk = at_step(disk, "leftovers")
    for name in (names := await disk.names()):
        final = name.removesuffix(TEMPORARY)
        # The node's small files have no extension. The first write of such a file removes its own leftover.
        if final != name and (segment_sequence(final) is not None or (final in names and final.isalpha())):
            await disk.remove(name)
    # Sync even if nothing was removed: a name that is visible now may still be lost in a power failure.
    await disk.sync_names()


async def segment_sequences(disk: Disk) -> list[int]:
    """Return the sequence numbers of all segment files, sorted."""
    sequences = map(segment_sequence, await disk.names())
    return sorted(sequence for sequence in sequences if sequence is not None)


async def read_header(disk: Disk, sequence: int) -> SegmentHeader:
    """Read and validate a segment's header.

    Raises:
        LogDamaged: the header is corrupt, or the file has the wrong length.
        StorageRefused: the file has an unsupported format version.
    """
    name = segment_name(sequence)
    return decode_segment_header(await disk.read(name, 0, SECTOR), name, await disk.size(name))


class SegmentLink(msgspec.Struct, frozen=True):
    """A segment in the log's chain, with the offset at which a repair cut it, if any."""

    header: SegmentHeader
    end: int | None = None
    """The cut point given by a later repair segment, or None if all of the segment's batches are valid."""


async def linked_segments(disk: Disk, *, first: int = 0) -> list[SegmentLink]:
    """Return the segments of the log in order, found by following the headers back from the newest segment.

    Two kinds of files are ignored: a removed segment that a crash brought back, which precedes a gap in the
    sequence numbers, and segments that a repair discarded, which lie between two links.

    Args:
        first: the lowest sequence number to consider.

    Raises:
        LogDamaged: a header in the chain is corrupt, or names a different predecessor.
        StorageRefused: a segment has an unsupported format version.
    """
    existing = set(await segment_sequences(disk))
    links: list[SegmentLink] = []
    sequence, end = max(existing, default=0), None
    while sequence in existing and sequence >= first:
        header = await read_header(disk, sequence)
        if links and links[-1].header.previous != header.id:
            reason = f"it does not follow {header.name}: that file was replaced"
            raise LogDamaged(Damage(links[-1].header.name, 0, reason))
        links.append(SegmentLink(header, end))
        sequence, end = header.previous_sequence, header.cut_point.offset if header.cut_point else None
    return links[::-1]


class GroupPoints(msgspec.Struct):
    """One group's sparse index points in the segment being written."""

    points: list[IndexPoint]
    bytes_since_point: int
    """The number of bytes of the group's records since the last point."""


class SparseIndexBuilder:
    """Collects the sparse index of the segment being written, for the segment's closing batch.

    Invariant: at least 64 KiB of a group's records lie between two of its points, so the size of the closing batch
    has a bound that is known in advance.
    """

    def __init__(self, size: int) -> None:
        self._size = size
        self._groups: dict[GroupId, GroupPoints] = {}

    def add_records(self, group: GroupId, index: Index, term: Term, offset: int, length: int) -> None:
        """Count `length` bytes of entry records at `offset`, and add an index point for the first if one is due."""
        group_points = self._groups.get(group)
        if group_points is None:
            self._groups[group] = GroupPoints([IndexPoint(index, term, offset)], length)
        elif group_points.bytes_since_point >= _BYTES_BETWEEN_POINTS:
            group_points.points.append(IndexPoint(index, term, offset))
            group_points.bytes_since_point = length
        else:
            group_points.bytes_since_point += length

    def max_closing_size(self, more_groups: int = 0) -> int:
        """Return the max size of the closing batch in bytes, allowing for `more_groups` additional groups."""
        groups = len(self._groups) + more_groups
        points = groups + self._size // _BYTES_BETWEEN_POINTS
        return batch_length(groups * RECORD_HEADER + points * POINT_SIZE + len(CLOSE))

    def closing_records(self) -> tuple[int, list[bytes]]:
        """Return the number of records in the closing batch, and the encoded records."""
        records = [
            encode_index(group, group_points.points) for group, group_points in sorted(self._groups.items())
        ]
        return len(records) + 1, [*records, CLOSE]
