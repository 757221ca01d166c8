"""Kafka's record batch format (magic 2): parsing, validating and rewriting batch headers.

Partitions store batches as producers sent them, and return the same bytes to consumers. `records` parses the
records inside a batch.
"""

from collections.abc import Iterator
from struct import Struct, error
from typing import NamedTuple, Self

from crc32c import crc32c

from statemachines.topics.errors import Code, TopicsError

_HEADER = Struct(">qiibIhiqqqhii")
_UNCOVERED, _COVERED = Struct(">qiibI"), Struct(">hiqqqhii")
"""The two halves of the header. The checksum ends the first half and covers everything after itself."""
HEADER_BYTES = _HEADER.size
_BASE_OFFSET = Struct(">q")
_LENGTH_FROM = 12
"""The position from which the header's length field counts."""
_EPOCH = slice(12, 16)
_CRC_FROM = 21
_NO_EPOCH = b"\xff" * 4
_CODEC, _APPEND_TIME, _TRANSACTIONAL, _CONTROL, _HAS_HORIZON = 0x07, 0x08, 0x10, 0x20, 0x40
_MAGIC = 2
_MARKER = Struct(">BbbbBhhBhib")
"""The record in a transaction marker: length, attributes, timestamp delta, offset delta, key (version and type),
value (version and coordinator epoch), and header count.
"""


class Batch(NamedTuple):
    """The parsed header of a Kafka record batch."""

    offset: int
    """The offset of the first record (Kafka's `baseOffset`)."""
    size: int
    """The size of the batch in bytes, including the header."""
    attributes: int
    last_offset_delta: int
    """The offset delta of the last record, unchanged by compaction (Kafka's `lastOffsetDelta`)."""
    base_timestamp: int
    """The timestamp in milliseconds to which the records' timestamp deltas are added."""
    max_timestamp: int
    """The highest record timestamp (Kafka's `maxTimestamp`)."""
    producer: int
    """The producer id, or -1 if the producer is not idempotent."""
    epoch: int
    sequence: int
    """The sequence number of the first record."""
    records: int

    @property
    def end(self) -> int:
        """The offset after the batch's last record, even if compaction has removed that record."""
        return self.offset + self.last_offset_delta + 1

    @property
    def codec(self) -> int:
        """The id of the compression codec, or 0 for an uncompressed batch."""
        return self.attributes & _CODEC

    @property
    def has_append_time(self) -> bool:
        """Whether consumers take `max_timestamp` as the timestamp of every record (Kafka's `LogAppendTime`)."""
        return bool(self.attributes & _APPEND_TIME)

    @property
    def is_transactional(self) -> bool:
        return bool(self.attributes & _TRANSACTIONAL)

    @property
    def is_marker(self) -> bool:
        """Whether the batch is a control batch that ends a transaction. Consumers hide its record."""
        return bool(self.attributes & _CONTROL)

    @property
    def delete_horizon(self) -> int | None:
        """The delete horizon: the time in milliseconds from which the batch's tombstones may be removed.

        None if the batch has no tombstones, or compaction has not set the horizon yet.
        """
        return self.base_timestamp if self.attributes & _HAS_HORIZON else None

    @classmethod
    def read(cls, data: bytes, at: int = 0) -> Self:
        """Parse the header of the batch that starts at position `at`, without validating it."""
        offset, length, _, _, _, *rest = _HEADER.unpack_from(data, at)
        return cls(offset, length + _LENGTH_FROM, *rest)


def check_batch(data: bytes, *, transactions: bool = True) -> Batch:
    """Validate a producer's batch and return its header.

    Raises:
        TopicsError: the batch is corrupt, has an old format, is a control batch, or is transactional while
            `transactions` is false.
    """
    try:
        _, length, _, magic, crc, attributes, last, *_, records = _HEADER.unpack_from(data)
    except error:
        raise TopicsError(Code.CORRUPT_MESSAGE, f"{len(data)} bytes are too few for a record batch") from None
    if magic != _MAGIC:
        reason = f"the records have format {magic}, and only 2 is stored: use a client of Kafka 0.11 or later"
        raise TopicsError(Code.UNSUPPORTED_FOR_MESSAGE_FORMAT, reason)
    if length + _LENGTH_FROM != len(data):
        raise TopicsError(Code.INVALID_RECORD, "a request holds one record batch for each partition")
    if crc32c(memoryview(data)[_CRC_FROM:]) != crc:
        raise TopicsError(Code.CORRUPT_MESSAGE, "the checksum of the record batch does not fit its bytes")
    if records < 1 or last != records - 1:
        reason = f"the batch counts {records} records, the last being number {last}"
        raise TopicsError(Code.INVALID_RECORD, reason)
    if attributes & (_TRANSACTIONAL | _CONTROL) and not transactions:
        reason = "transactions are not supported: produce without transactional.id"
        raise TopicsError(Code.INVALID_RECORD, reason)
    if attributes & _CONTROL:
        raise TopicsError(Code.INVALID_RECORD, "a producer sends no control batch: it ends its transaction")
    return Batch.read(data)


def encode_marker(producer: int, epoch: int, time: int, *, commit: bool) -> bytes:
    """Build the control batch that ends a transaction in a partition. `time` is in milliseconds."""
    # The lengths of the record, its key and its value are doubled, which is their zigzag encoding.
    record = _MARKER.pack(2 * (_MARKER.size - 1), 0, 0, 0, 2 * 4, 0, commit, 2 * 6, 0, 0, 0)
    head = Batch(0, 0, _TRANSACTIONAL | _CONTROL, 0, time, time, producer, epoch, -1, 1)
    return with_records(head, record, horizon=False)


def encode_padding(size: int) -> bytes:
    """Build `size` bytes that stand for erased batches: a control batch before offset 0, which no read returns."""
    head = Batch(-1, 0, _CONTROL, 0, -1, -1, -1, -1, -1, 0)
    return with_records(head, bytes(size - HEADER_BYTES), horizon=False)


def with_records(batch: Batch, content: bytes, *, horizon: bool) -> bytes:
    """Encode a batch from a header and its records, with a new length and checksum.

    `content` must already be compressed with the batch's codec. `horizon` marks `base_timestamp` as the delete horizon.
    """
    attributes = batch.attributes & ~_HAS_HORIZON | (_HAS_HORIZON if horizon else 0)
    size = HEADER_BYTES + len(content) - _LENGTH_FROM
    _, _, _, last, base_time, latest, producer, epoch, sequence, records = batch
    covered = _COVERED.pack(attributes, last, base_time, latest, producer, epoch, sequence, records) + content
    return _UNCOVERED.pack(batch.offset, size, -1, _MAGIC, crc32c(covered)) + covered


def with_offset(data: bytes, offset: int) -> tuple[bytes, memoryview]:
    """Set a batch's base offset and clear its leader epoch. The checksum covers neither field.

    The result comes in two parts, so that the records are not copied.
    """
    head = _BASE_OFFSET.pack(offset) + data[_BASE_OFFSET.size : _EPOCH.start] + _NO_EPOCH
    return head, memoryview(data)[_EPOCH.stop :]


def batches(data: bytes) -> Iterator[tuple[int, Batch]]:
    """Yield the position and header of each batch in `data`. The last batch's records may be truncated."""
    at = 0
    while at + HEADER_BYTES <= len(data):
        batch = Batch.read(data, at)
        yield at, batch
        at += batch.size
