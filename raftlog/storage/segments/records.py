"""The records inside a batch of the log: their types, encoding and decoding. `format` specifies the bytes.

A node collects one `GroupWrite` per group and passes them to `Wal.append`. `encode_writes` turns them into a
`BatchBody` before their place on disk is known, and `SegmentWriter` frames that body as a batch.
"""

import struct
from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Final, TypeAlias

import msgspec

from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import META_GROUP, NOTHING, EntryId, GroupId, Index, Micros, NodeId, Term
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.storage.errors import StorageRefused
from raftlog.storage.segments.format import RECORD_HEADER

_HEAD = struct.Struct("<B3xIQ")
_ENTRY = struct.Struct("<B3xIQQQQQB7x")
_HARD_STATE = struct.Struct("<QQQB7x")
_POINT = struct.Struct("<QQQ")
_GROUP_LIST = struct.Struct("<Q")

_ENTRY_KINDS = {int(kind): kind for kind in EntryKind}

ENTRY_OVERHEAD: Final = _ENTRY.size
"""The size of an entry record without its payload: 56 bytes."""
POINT_SIZE: Final = _POINT.size


class RecordKind(IntEnum):
    """The type code in a record's header. Zero is never a valid code."""

    STANDING = 1
    ENTRY = 2
    HARD_STATE = 3
    TRUNCATION = 4
    INDEX = 5
    MARK = 6
    CLOSE = 7
    IMPAIRMENT = 8
    FENCE = 9
    GROUP_LIST = 10


class GroupCheckpoint(msgspec.Struct, frozen=True):
    """A checkpoint of one group: its persistent state, except the entries, when a segment or the group starts.

    `raftlog log` shows this record as "standing". It is unrelated to the checkpoints of digests and of backups.
    """

    group: GroupId
    hard_state: HardState
    base: SnapshotMeta
    memberships: tuple[MembershipAt, ...] = ()
    last: EntryId = NOTHING
    last_log_time: Micros = 0


class EntryRecord(msgspec.Struct, frozen=True):
    """A decoded log entry with the offset of its record."""

    entry: Entry
    offset: int
    """Offset of the record in the bytes that it was decoded from."""

    @property
    def length(self) -> int:
        """The record's size in bytes."""
        return ENTRY_OVERHEAD + len(self.entry.payload)


class HardStateRecord(msgspec.Struct, frozen=True):
    """A group's new hard state."""

    group: GroupId
    hard_state: HardState


class Truncation(msgspec.Struct, frozen=True):
    """A record saying that a snapshot now replaces a group's log up to `base`."""

    group: GroupId
    base: SnapshotMeta


class Impairment(msgspec.Struct, frozen=True):
    """A record saying that a group may have lost acknowledged entries, or that it has recovered them."""

    group: GroupId
    reason: str
    """An explanation for operators. An empty reason ends the impairment."""
    base: SnapshotMeta | None = None
    """If set, the whole log was discarded and restarts after this base."""


class FenceRecord(msgspec.Struct, frozen=True):
    """A record saying that a group's state must not be served to clients, or that it may be served again."""

    group: GroupId
    reason: str
    """An explanation for operators. An empty reason lifts the fence."""


class IndexPoint(msgspec.Struct, frozen=True, array_like=True):
    """A point of the sparse index: an entry's index and term, and the offset of its record in the segment."""

    index: Index
    term: Term
    offset: int


class SparseIndex(msgspec.Struct, frozen=True):
    """A record in a segment's closing batch that locates some of one group's entries in that segment."""

    group: GroupId
    points: tuple[IndexPoint, ...]


class SyncMark(msgspec.Struct, frozen=True):
    """An empty record, written so that its batch's `synced_to` proves the previous batch durable."""


class GroupListRecord(msgspec.Struct, frozen=True):
    """A record saying that reading the log requires a file `groups` with at least `changes` changes."""

    changes: int


class Close(msgspec.Struct, frozen=True):
    """The last record of a closed segment."""


Record: TypeAlias = (
    GroupCheckpoint
    | EntryRecord
    | HardStateRecord
    | Truncation
    | Impairment
    | FenceRecord
    | SparseIndex
    | GroupListRecord
    | SyncMark
    | Close
)

_pack = msgspec.msgpack.Encoder().encode
_read_checkpoint = msgspec.msgpack.Decoder(GroupCheckpoint).decode
_read_impairment = msgspec.msgpack.Decoder(Impairment).decode
_read_fence = msgspec.msgpack.Decoder(FenceRecord).decode
_read_base = msgspec.msgpack.Decoder(SnapshotMeta).decode


def encode_entry(entry: Entry) -> tuple[bytes, bytes]:
    """Encode an entry record as two pieces: the header, and the payload, which is not copied."""
    payload = entry.payload
    head = _ENTRY.pack(
        RecordKind.ENTRY,
        ENTRY_OVERHEAD - RECORD_HEADER + len(payload),
        entry.group,
        entry.index,
        entry.term,
        entry.log_time,
        entry.checksum,
        entry.kind,
    )
    return head, payload


def encode_hard_state(group: GroupId, hard_state: HardState) -> bytes:
    vote = hard_state.vote
    body = _HARD_STATE.pack(hard_state.term, vote or 0, hard_state.commit, vote is not None)
    return _record(RecordKind.HARD_STATE, group, body)


def encode_checkpoint(checkpoint: GroupCheckpoint) -> bytes:
    return _record(RecordKind.STANDING, checkpoint.group, _pack(checkpoint))


def encode_truncation(group: GroupId, base: SnapshotMeta) -> bytes:
    return _record(RecordKind.TRUNCATION, group, _pack(base))


def encode_impairment(impairment: Impairment) -> bytes:
    return _record(RecordKind.IMPAIRMENT, impairment.group, _pack(impairment))


def encode_fence(group: GroupId, reason: str) -> bytes:
    return _record(RecordKind.FENCE, group, _pack(FenceRecord(group, reason)))


def encode_index(group: GroupId, points: Sequence[IndexPoint]) -> bytes:
    body = b"".join(_POINT.pack(point.index, point.term, point.offset) for point in points)
    return _record(RecordKind.INDEX, group, body)


def encode_group_list(changes: int) -> bytes:
    return _record(RecordKind.GROUP_LIST, META_GROUP, _GROUP_LIST.pack(changes))


def _record(kind: RecordKind, group: GroupId, body: bytes) -> bytes:
    return _HEAD.pack(kind, len(body), group) + body


MARK: Final = _HEAD.pack(RecordKind.MARK, 0, 0)
CLOSE: Final = _HEAD.pack(RecordKind.CLOSE, 0, 0)


def decode_records(content: bytes, *, start: int, end: int, count: int) -> Iterator[Record]:
    """Yield the records of the batch whose body is `content[start:end]`. Offsets are relative to `content`.

    Raises:
        ValueError: the body is not `count` records followed by zeros.
        StorageRefused: a record has a kind that only a later version knows.
    """
    at = start
    for _ in range(count):
        if at < end and content[at] == RecordKind.ENTRY:  # most records by far
            entry = decode_entry(content, at)
            record: Record = EntryRecord(entry, at)
            at += ENTRY_OVERHEAD + len(entry.payload)
            if at > end:
                raise ValueError(f"the entry record before byte {at} is longer than its batch")
        else:
            record, at = _decode(content, at, end)
        yield record
    if content.count(0, at, end) != end - at:
        raise ValueError(f"something follows the last of {count} records, at byte {at}")


def decode_entry(content: bytes, at: int) -> Entry:
    """Decode the entry record at offset `at`, without verifying the entry's checksum.

    Raises:
        ValueError: no complete entry record starts there.
    """
    if at + ENTRY_OVERHEAD > len(content):
        raise ValueError(f"the entry record at byte {at} is cut off")
    kind, length, group, index, term, log_time, checksum, entry_kind = _ENTRY.unpack_from(content, at)
    end = at + RECORD_HEADER + length
    if kind != RecordKind.ENTRY or end < at + ENTRY_OVERHEAD or end > len(content):
        raise ValueError(f"there is no entry record at byte {at}")
    payload = content[at + ENTRY_OVERHEAD : end]
    if (decoded_kind := _ENTRY_KINDS.get(entry_kind)) is None:
        raise ValueError(f"the entry record at byte {at} has the unknown kind {entry_kind}")
    return Entry(GroupId(group), index, term, decoded_kind, log_time, checksum, payload)


def _decode(content: bytes, at: int, end: int) -> tuple[Record, int]:
    if at + RECORD_HEADER > end:
        raise ValueError(f"the batch ends within the record at byte {at}")
    code, length, group = _HEAD.unpack_from(content, at)
    record_end = at + RECORD_HEADER + length
    if record_end > end:
        raise ValueError(f"the record at byte {at} is longer than its batch")
    try:
        return _decode_small(code, GroupId(group), content[at + RECORD_HEADER : record_end], at), record_end
    except RecursionError:
        raise ValueError(f"the record at byte {at} nests too deeply") from None


def _decode_small(code: int, group: GroupId, body: bytes, at: int) -> Record:
    try:
        kind = RecordKind(code)
    except ValueError:
        raise StorageRefused(
            f"the log holds a record of kind {code} at byte {at}, which this version does not know: "
            "use the version that wrote it"
        ) from None
    match kind:
        case RecordKind.HARD_STATE:
            term, vote, commit, voted = _unpack_exactly(_HARD_STATE, body)
            return HardStateRecord(group, HardState(term, NodeId(vote) if voted else None, commit))
        case RecordKind.STANDING:
            return _read_checkpoint(body)
        case RecordKind.TRUNCATION:
            return Truncation(group, _read_base(body))
        case RecordKind.IMPAIRMENT:
            return _read_impairment(body)
        case RecordKind.FENCE:
            return _read_fence(body)
        case RecordKind.INDEX:
            return SparseIndex(group, tuple(IndexPoint(*fields) for fields in _POINT.iter_unpack(body)))
        case RecordKind.GROUP_LIST:
            return GroupListRecord(*_unpack_exactly(_GROUP_LIST, body))
        case RecordKind.MARK:
            return SyncMark()
        case RecordKind.CLOSE:
            return Close()
        case RecordKind.ENTRY:
            raise AssertionError("entries are decoded by decode_entry")


def _unpack_exactly(layout: struct.Struct, body: bytes) -> tuple[int, ...]:
    if len(body) != layout.size:
        raise ValueError(f"a record body of {len(body)} bytes where {layout.size} belong")
    return layout.unpack(body)


class LogReset(msgspec.Struct, frozen=True):
    """The discarding of a group's whole log because its snapshot is lost. The log restarts after `base`."""

    base: SnapshotMeta
    reason: str
    """An explanation for operators."""


class GroupWrite(msgspec.Struct, frozen=True):
    """The changes that one group makes to the log in one append.

    The fields take effect in this order:

    - `loss` discards the log. Only `Wal.open` sets it.
    - `base` makes the log begin after that entry. A log that does not contain the entry is discarded.
    - `entries` replace the log from `entries[0].index` on.
    - `hard_state` is the new term, vote and commit index.
    - `impaired` says why acknowledged entries may be missing, and `healed` ends the impairment.
    - `fenced` says why the group's state must not be served, and "" lifts the fence.
    """

    group: GroupId
    hard_state: HardState | None = None
    entries: tuple[Entry, ...] = ()
    base: SnapshotMeta | None = None
    healed: bool = False
    fenced: str | None = None
    loss: LogReset | None = None
    impaired: str = ""


class BatchBody:
    """The encoded records of one batch, as a list of pieces so that payloads are not copied."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []
        self.count = 0
        self.length = 0

    def add_record(self, *pieces: bytes) -> int:
        """Append one record and return its offset in the body."""
        start = self.length
        self.pieces.extend(pieces)
        self.length += sum(map(len, pieces))
        self.count += 1
        return start

    def append_body(self, other: BatchBody) -> int:
        """Append all records of `other` and return the offset at which they start."""
        start = self.length
        self.pieces += other.pieces
        self.length += other.length
        self.count += other.count
        return start


def encode_writes(writes: Sequence[GroupWrite]) -> tuple[BatchBody, list[int]]:
    """Encode writes as a batch body, and return the body with the offset of each entry's record in it."""
    body, offsets = BatchBody(), list[int]()
    for write in writes:
        group = write.group
        if write.loss is not None:
            body.add_record(encode_impairment(Impairment(group, write.loss.reason, write.loss.base)))
        if write.base is not None:
            body.add_record(encode_truncation(group, write.base))
        pieces, offset = body.pieces, body.length
        for entry in write.entries:  # hot path: `add_record` is inlined
            offsets.append(offset)
            pieces += encode_entry(entry)
            offset += ENTRY_OVERHEAD + len(entry.payload)
        body.count += len(write.entries)
        body.length = offset
        if write.hard_state is not None:
            body.add_record(encode_hard_state(group, write.hard_state))
        if write.impaired:
            body.add_record(encode_impairment(Impairment(group, write.impaired)))
        if write.healed:
            body.add_record(encode_impairment(Impairment(group, "")))
        if write.fenced is not None:
            body.add_record(encode_fence(group, write.fenced))
    return body, offsets
