"""The on-disk format of the log, format 1: the specification, and the framing of segments and batches.

A log is a chain of segment files. A segment is allocated in full, filled with zeros and synced before it gets its
name, so an append never changes a file's length and never runs into a full disk.

    0000000000000007.seg            <sequence number>.seg; a file being prepared is called *.new
    +----------------+------------------------+-----------------+---- - - ----+--------------+-----------+
    | segment header | batch                  | batch           |    ...      | closing batch| zeros ... |
    | 512 bytes      | opens with every       | records, padded |             | sparse index |           |
    |                | group's checkpoint     | to the sector   |             | per group    |           |
    +----------------+------------------------+-----------------+---- - - ----+--------------+-----------+

All integers are little-endian and unsigned, and sizes are in bytes. Checksums are xxh3-64. Zeros are never a valid
header, batch or record.

The segment header is one sector. Its first 16 and last 8 bytes keep their meaning in every later format.

    8  magic "RAFTLSEG"     4  format version      4  zero
    8  segment id           random and unique
    8  sequence number      8  id of the previous segment (0: none)    8  length of the file
    8  cluster id           8  node id
    8  1: repair segment    8  cut point: sequence number              8  cut point: offset
    zeros                   8  checksum of the preceding 504 bytes

A batch starts on a sector boundary. One append is one batch, and is atomic.

    8  magic "RAFTLBAT"     8  segment id          8  offset of this batch in the file
    4  length of the batch, including header and padding; a multiple of 512
    4  number of records
    8  synced_to: sequence number                  8  synced_to: offset
    8  checksum of everything after this header    8  checksum of the preceding 56 bytes
    the records, then zeros up to the length

The segment id and the offset invalidate a batch that was read from or written to the wrong place. `synced_to` is
where the log ended when the last sync before this batch completed. Everything below that position was durable, so
unreadable bytes below the highest `synced_to` in the log are damage. Unreadable bytes at or above it are a torn
tail: a write that no sync covered and no response relied on. Recovery overwrites a torn tail with zeros before the
first new batch. After an idle period and on a clean close, a batch with a mark record is written, so that a
`synced_to` covers the last real batch too.

A record has a 16-byte header (kind 1, zero 3, length of the body 4, group id 8) and a body:

    1  standing     A checkpoint of one group, in MessagePack: hard state, base, membership entries, and the last
                    entry's id and log time. The first batch of a segment begins with one per group, so that earlier
                    segments can be removed. Anywhere else, the record creates a group.
    2  entry        index 8, term 8, log time 8, checksum 8, kind 1, zero 7, payload. Replaces the group's entry at
                    that index and all later entries. The checksum is the leader's and also covers the group id.
    3  hard state   term 8, vote 8, commit 8, has a vote 1, zero 7
    4  truncation   MessagePack: the new base, up to which a snapshot replaces the log. If the base is not an entry
                    of this log, the whole log is discarded (the snapshot came from a leader whose log differs).
    5  index        (index 8, term 8, offset 8) of entry records in this segment, in the order of writing: one point
                    per group, and about one more per 64 KiB. Of two points for one index, the later one is valid.
    6  mark         empty
    7  close        empty; the last record of a segment that has a successor
    8  impairment   MessagePack: why acknowledged entries were lost, or "" once other nodes have resent them. With a
                    base, the whole log is discarded and restarts after that base, even if it is an earlier one.
                    Repeated after the checkpoint of an impaired group in the first batch of each segment.
    9  fence        MessagePack: why the group's state must not be served, or "" once it may be served again
    10 group list   changes 8: the list in the file `groups` has at least this many changes. Records of groups that
                    have ended in that list are ignored. In the first batch of each segment, once there is a list.
    others          written by a later version; this version rejects the log and names the kind

Order of writes: a segment's header is synced under its *.new name before the rename, so a `.seg` file without a
valid header is always damage. A segment is closed only after the next segment durably exists under its name, and
its closing batch is synced before the next segment gets its first batch.

A damaged log is repaired by a repair segment, whose header gives a cut point (see `wal.repair`). The log continues
from that byte of that segment, whose id is the "id of the previous segment". The bytes after the cut point and the
segments in between are no longer part of the log; sequence number 0 discards everything. The repair segment's first
batch has an impairment and a checkpoint for each group. The checkpoint ends at the last entry before the cut, or
starts an empty log if the group has no usable one. Discarded segments are renamed to `*.bad` and left to the
operator.

Snapshots are specified in `snapshots.manifest`, and the identity file in `directory.identity`.

Not detected: corruption of the very last batch before its mark is written looks like a torn tail, and an older copy
of all files looks like a valid log of that time.
"""

import struct
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec
import xxhash

from raftlog.core.ids import ClusterId, NodeId
from raftlog.storage.disk import SECTOR
from raftlog.storage.errors import Damage, LogDamaged, StorageRefused

FORMAT: Final = 1
BATCH_HEADER: Final = 64
RECORD_HEADER: Final = 16
BATCH_MAGIC: Final = b"RAFTLBAT"
MAX_SEGMENT: Final = 1 << 32
"""The exclusive limit of a segment's size, because the in-memory index stores offsets in 32 bits."""
MIN_SEGMENT: Final = 8 * SECTOR
SEGMENT_SIZE: Final = 16 << 20
"""The default size of a segment in bytes. A segment is larger if a single batch needs more."""

_SEGMENT_MAGIC = b"RAFTLSEG"
_SEGMENT = struct.Struct("<8sIIQQQQQQQQQ")
_BATCH = struct.Struct("<8sQQIIQQQ")
_U64 = struct.Struct("<Q")
_SUFFIX = ".seg"
_MAX_COPIED_BYTES = 1 << 16
_ZEROS = bytes(SECTOR)


class LogPosition(msgspec.Struct, frozen=True, order=True, array_like=True):
    """A byte position in the log: a segment's sequence number and an offset in that segment."""

    segment: int
    offset: int

    def __str__(self) -> str:
        return f"{segment_name(self.segment)}:{self.offset}"


@lru_cache
def segment_name(sequence: int) -> str:
    """Return the file name of the segment with the given sequence number."""
    return f"{sequence:016d}{_SUFFIX}"


def segment_sequence(name: str) -> int | None:
    """Return the sequence number in a segment's file name, or None for any other file."""
    stem = name.removesuffix(_SUFFIX)
    return int(stem) if len(name) == 16 + len(_SUFFIX) and name != stem and stem.isdecimal() else None


def pad_to_sector(length: int) -> int:
    """Round a length up to a multiple of the sector size."""
    return -(-length // SECTOR) * SECTOR


class SegmentHeader(msgspec.Struct, frozen=True):
    """The first sector of a segment."""

    id: int
    sequence: int
    previous: int
    """The id of the previous segment, or 0 if there is none."""
    size: int
    cluster: ClusterId
    node: NodeId
    cut_point: LogPosition | None = None
    """In a repair segment, the cut point from which the log continues here; otherwise None.

    A cut point with sequence number 0 discards all earlier segments.
    """

    @property
    def previous_sequence(self) -> int:
        """The sequence number of the previous segment in the log, or 0 if there is none."""
        return self.sequence - 1 if self.cut_point is None else self.cut_point.segment

    @property
    def name(self) -> str:
        """The segment's file name."""
        return segment_name(self.sequence)

    def encode(self) -> bytes:
        """Encode the segment header as one sector."""
        head = _SEGMENT.pack(
            _SEGMENT_MAGIC,
            FORMAT,
            0,
            self.id,
            self.sequence,
            self.previous,
            self.size,
            self.cluster,
            self.node,
            self.cut_point is not None,
            *((self.cut_point.segment, self.cut_point.offset) if self.cut_point else (0, 0)),
        )
        body = head + bytes(SECTOR - 8 - len(head))
        return body + _U64.pack(xxhash.xxh3_64_intdigest(body))


def decode_segment_header(sector: bytes, name: str, size: int) -> SegmentHeader:
    """Decode and validate the first sector of the segment file `name`, which is `size` bytes long.

    Raises:
        LogDamaged: the header is corrupt, or does not match the file's name or length.
        StorageRefused: the file has an unsupported format version.
    """
    if len(sector) < SECTOR:
        raise LogDamaged(
            Damage(name, len(sector), f"the file is cut off after {size} bytes, within its header")
        )
    (checksum,) = _U64.unpack_from(sector, SECTOR - 8)
    if sector[:8] != _SEGMENT_MAGIC or checksum != xxhash.xxh3_64_intdigest(sector[: SECTOR - 8]):
        raise LogDamaged(Damage(name, 0, "the segment header is unreadable"))
    _, version, _, segment, sequence, previous, length, cluster, node, is_repair, *cut_point = (
        _SEGMENT.unpack_from(sector)
    )
    if version != FORMAT:
        raise StorageRefused(
            f"{name} has format version {version}, this program reads {FORMAT}: use the release that wrote it"
        )
    if segment_name(sequence) != name:
        raise LogDamaged(Damage(name, 0, f"the file holds segment {sequence}, not what its name says"))
    if length != size:
        raise LogDamaged(Damage(name, size, f"the file has {size} bytes, its header says {length}"))
    return SegmentHeader(
        segment,
        sequence,
        previous,
        length,
        ClusterId(cluster),
        NodeId(node),
        LogPosition(*cut_point) if is_repair else None,
    )


class BatchHeader(msgspec.Struct, frozen=True):
    """The header of a batch, before its records."""

    offset: int
    length: int
    """The batch's size in bytes, including header and padding."""
    count: int
    synced_to: LogPosition
    checksum: int
    """Checksum of everything after the header."""

    @property
    def end(self) -> int:
        """The offset at which the next batch begins."""
        return self.offset + self.length


def batch_length(body: int) -> int:
    """Return the size on disk of a batch whose records total `body` bytes."""
    return pad_to_sector(BATCH_HEADER + body)


def encode_batch(
    *, segment_id: int, offset: int, synced_to: LogPosition, count: int, pieces: Sequence[bytes]
) -> list[bytes]:
    """Frame records as a batch, and return the pieces to write at `offset` of the segment.

    The records of a small batch are joined into one piece. The payloads of a large batch are not copied.
    """
    length = sum(map(len, pieces))
    padded_length = batch_length(length)
    pad = _ZEROS[: padded_length - BATCH_HEADER - length]
    if length <= _MAX_COPIED_BYTES:
        pieces = (b"".join((*pieces, pad)),)
        checksum = xxhash.xxh3_64_intdigest(pieces[0])
    else:
        pieces = (*pieces, pad)
        running = xxhash.xxh3_64()
        for piece in pieces:
            running.update(piece)
        checksum = running.intdigest()
    assert offset % SECTOR == 0, f"a batch would start at {offset}, inside a sector"
    assert 0 < padded_length < MAX_SEGMENT, f"a batch of {padded_length} bytes has no length on disk"
    head = _BATCH.pack(
        BATCH_MAGIC, segment_id, offset, padded_length, count, synced_to.segment, synced_to.offset, checksum
    )
    return [head + _U64.pack(xxhash.xxh3_64_intdigest(head)), *pieces]


def batch_header_at(content: bytes, offset: int, segment_id: int) -> BatchHeader | None:
    """Return the valid batch header at `offset` of a segment's content, or None. The records are not checked."""
    head = content[offset : offset + BATCH_HEADER]
    if len(head) < BATCH_HEADER or head[:8] != BATCH_MAGIC:
        return None
    if _U64.unpack_from(head, 56)[0] != xxhash.xxh3_64_intdigest(head[:56]):
        return None
    _, segment, start, length, count, synced, synced_offset, checksum = _BATCH.unpack_from(head)
    fits = length % SECTOR == 0 and length > BATCH_HEADER and offset + length <= len(content)
    if segment != segment_id or start != offset or not fits:
        return None
    return BatchHeader(offset, length, count, LogPosition(synced, synced_offset), checksum)


def batch_segment_at(content: bytes, offset: int) -> int | None:
    """Return the segment id in the batch header at `offset`, or None if there is no valid header there."""
    head = content[offset : offset + BATCH_HEADER]
    if len(head) < BATCH_HEADER or head[:8] != BATCH_MAGIC:
        return None
    segment = int.from_bytes(head[8:16], "little")
    return segment if batch_header_at(content, offset, segment) is not None else None


def batch_is_intact(content: bytes, header: BatchHeader) -> bool:
    """Return whether a batch's records match the checksum in its header."""
    body = memoryview(content)[header.offset + BATCH_HEADER : header.end]
    return header.checksum == xxhash.xxh3_64_intdigest(body)
