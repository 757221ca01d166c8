"""Record batches as Kafka's clients send them (magic 2): the header is read, the records stay as they are.

Partitions store them so, and answer with the same bytes.
"""

from collections.abc import Iterator
from struct import Struct, error
from typing import NamedTuple, Self

from crc32c import crc32c

from statemachines.topics.errors import Code, TopicsError

_HEADER = Struct(">qiibIhiqqqhii")
_UNCOVERED, _COVERED = Struct(">qiibI"), Struct(">hiqqqhii")
"""The two parts of the header: the checksum covers what comes after it."""
HEADER_BYTES = _HEADER.size
_PLACE = Struct(">q")
_LENGTH_FROM = 12
"""The batch's length counts what comes after it."""
_EPOCH = slice(12, 16)
_CRC_FROM = 21
_NO_EPOCH = b"\xff" * 4
_CODEC, _APPEND_TIME, _TRANSACTIONAL, _CONTROL, _HAS_HORIZON = 0x07, 0x08, 0x10, 0x20, 0x40
_MAGIC = 2
_MARKER = Struct(">BbbbBhhBhib")
"""A marker's record: length, attributes, time, number; key of version and kind; value of version and epoch; headers."""


class Batch(NamedTuple):
    """The header of a batch."""

    offset: int
    """Of its first record."""
    size: int
    """Bytes with the header."""
    attributes: int
    last: int
    """How far its last record is behind its first, when it was appended."""
    base_time: int
    """From which its records count their times, in milliseconds."""
    latest: int
    """The latest time of a record."""
    producer: int
    """-1: it does not count its batches."""
    epoch: int
    sequence: int
    """Of the first record."""
    records: int

    @property
    def end(self) -> int:
        """The offset after its last record, also if that was removed."""
        return self.offset + self.last + 1

    @property
    def codec(self) -> int:
        """How its records are compressed; 0: not at all."""
        return self.attributes & _CODEC

    @property
    def has_append_time(self) -> bool:
        """Whether consumers take `latest` as the timestamp of every record (Kafka's `LogAppendTime`)."""
        return bool(self.attributes & _APPEND_TIME)

    @property
    def is_transactional(self) -> bool:
        """Whether it belongs to a transaction."""
        return bool(self.attributes & _TRANSACTIONAL)

    @property
    def is_marker(self) -> bool:
        """Whether it ends a transaction; clients do not show its record."""
        return bool(self.attributes & _CONTROL)

    @property
    def horizon(self) -> int | None:
        """When the deletions in it may be removed, in milliseconds; None: that is not known yet, or there are none."""
        return self.base_time if self.attributes & _HAS_HORIZON else None

    @classmethod
    def read(cls, data: bytes, at: int = 0) -> Self:
        """The header at a place where a stored batch begins."""
        offset, length, _, _, _, *rest = _HEADER.unpack_from(data, at)
        return cls(offset, length + _LENGTH_FROM, *rest)


def check_batch(data: bytes, *, transactions: bool = True) -> Batch:
    """The header of a batch that a client sent; `transactions`: it may belong to one.

    Raises:
        TopicsError: it is damaged, or of a kind that is not stored; the message says which.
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


def marker(producer: int, epoch: int, time: int, *, commit: bool) -> bytes:
    """The control batch that ends a transaction in a partition; `time` is in milliseconds."""
    record = _MARKER.pack(
        2 * (_MARKER.size - 1), 0, 0, 0, 2 * 4, 0, commit, 2 * 6, 0, 0, 0
    )  # lengths: zigzag
    head = Batch(0, 0, _TRANSACTIONAL | _CONTROL, 0, time, time, producer, epoch, -1, 1)
    return with_records(head, record, horizon=False)


def with_records(batch: Batch, content: bytes, *, horizon: bool) -> bytes:
    """The stored batch with other records, compressed as it says; `horizon`: `base_time` is one."""
    attributes = batch.attributes & ~_HAS_HORIZON | (_HAS_HORIZON if horizon else 0)
    size = HEADER_BYTES + len(content) - _LENGTH_FROM
    _, _, _, last, base_time, latest, producer, epoch, sequence, records = batch
    covered = _COVERED.pack(attributes, last, base_time, latest, producer, epoch, sequence, records) + content
    return _UNCOVERED.pack(batch.offset, size, -1, _MAGIC, crc32c(covered)) + covered


def with_offset(data: bytes, offset: int) -> tuple[bytes, memoryview]:
    """The batch with its first offset, and without the leader epoch, in two parts: its checksum covers neither."""
    head = _PLACE.pack(offset) + data[_PLACE.size : _EPOCH.start] + _NO_EPOCH
    return head, memoryview(data)[_EPOCH.stop :]


def batches(data: bytes) -> Iterator[tuple[int, Batch]]:
    """The stored batches whose headers lie in `data`, which begins with one, and where; the last may be cut off."""
    at = 0
    while at + HEADER_BYTES <= len(data):
        batch = Batch.read(data, at)
        yield at, batch
        at += batch.size
