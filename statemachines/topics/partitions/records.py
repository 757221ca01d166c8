"""Parses the individual records inside a decompressed batch, for compaction and for timestamp lookups."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import NamedTuple

from statemachines.topics.errors import Code, TopicsError
from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, check_batch, with_records
from statemachines.topics.partitions.compression import TooLarge, Unreadable, compress, decompress

_MAX_VARINT_SHIFT = 63
"""The bit shift of the last byte of a 64-bit varint."""
_MIN_RECORD_BYTES = 6
"""The minimum size of a record in bytes, not counting its length prefix."""


class Record(NamedTuple):
    """One record's key and its byte positions within a decompressed batch."""

    start: int
    end: int
    """The position at which the next record begins."""
    after_time: int
    """The position after the timestamp delta. The bytes from here on do not depend on the base timestamp."""
    time: int
    """The timestamp delta: milliseconds after the batch's `base_timestamp`."""
    offset_delta: int
    """The offset delta: the record's offset minus the batch's base offset."""
    key: bytes | None
    is_tombstone: bool
    """Whether the record is a tombstone, which has a null value."""


class Malformed(ValueError):
    """The content of a batch is not a valid sequence of records. Only broken clients send such batches."""


def records(data: bytes, count: int, at: int = 0) -> Iterator[Record]:
    """Yield `count` consecutive records from position `at` of a decompressed batch.

    Raises:
        Malformed: a record is truncated or has an invalid length.
    """
    try:
        for _ in range(count):
            length, body = read_varint(data, at)
            time, after_time = read_varint(data, body + 1)  # after the record's attributes
            number, after = read_varint(data, after_time)
            size, start = read_varint(data, after)
            key = None if size < 0 else data[start : start + size]
            value, headers = read_varint(data, start + max(size, 0))
            end = body + length
            if not headers <= end <= len(data):
                raise Malformed(f"a record cannot have {length} bytes there")
            yield Record(at, end, after_time, time, number, key, value < 0)
            at = end
    except IndexError:
        raise Malformed("the batch ends within a record") from None


def value_of(data: bytes, record: Record) -> bytes | None:
    """Return the value of a record that `records` has yielded, without parsing its headers."""
    key_size, at = read_varint(data, read_varint(data, record.after_time)[1])
    size, at = read_varint(data, at + max(key_size, 0))
    return None if size < 0 else data[at : min(at + size, record.end)]


def all_have_keys(data: bytes) -> bool:
    """Return whether every readable record has a key. This scan is four times as fast as `records`."""
    at, size = 0, len(data)
    with suppress(IndexError, Malformed):
        while at < size:
            length, at = (data[at] >> 1, at + 1) if data[at] < 0x80 else read_varint(data, at)
            if length < _MIN_RECORD_BYTES:
                break
            key = at + 1
            while data[key] >= 0x80:  # skip the timestamp delta
                key += 1
            key += 1
            while data[key] >= 0x80:  # skip the offset delta
                key += 1
            if data[key + 1] & 1:  # a negative length
                return False
            at += length
    return True


def prepare_batch(data: bytes, on_unchecked: Callable[[Exception], object]) -> bytes:
    """Check a producer's records, and return the batch with the true maximum timestamp, as Kafka's broker stores it.

    Some clients, such as sarama, leave that field at -1. Lookups by time and compaction lags rely on it. A batch
    that `check_batch` rejects is never corrected: a new checksum would hide the damage. `on_unchecked` receives the
    error if the records may be intact, but are too large to decompress.

    Raises:
        TopicsError: the batch has records that consumers could not read, and so could not get past.
    """
    if len(data) < HEADER_BYTES:
        return data
    batch = Batch.read(data)
    try:
        content = decompress(batch.codec, data[HEADER_BYTES:])
        latest = batch.base_timestamp + _max_time_delta(content, batch.records)
        _check_fields(content, next(records(content, 1)))
    except TooLarge as error:
        on_unchecked(error)
        latest = max(batch.max_timestamp, batch.base_timestamp)  # the first record has the base time
    except (Unreadable, Malformed, IndexError) as error:
        check_batch(data)
        reason = "the batch ends within a record" if isinstance(error, IndexError) else error
        raise TopicsError(Code.INVALID_RECORD, f"the records cannot be read: {reason}") from None
    if batch.has_append_time or latest == batch.max_timestamp or not -1 <= latest < 1 << 63:
        return data
    try:
        check_batch(data)
    except TopicsError:
        return data
    return with_records(
        batch._replace(max_timestamp=latest), data[HEADER_BYTES:], horizon=batch.delete_horizon is not None
    )


def _max_time_delta(data: bytes, count: int) -> int:
    """Return the highest `Record.time`. This runs for every produced record, so short varints are decoded inline."""
    at, deltas = 0, set[int]()
    for _ in range(count):
        if (length := data[at]) < 0x80:
            at += 1
        elif (second := data[at + 1]) < 0x80:
            length, at = length & 0x7F | second << 7, at + 2
        else:
            length, at = read_varint(data, at)
            length *= 2  # lengths stay in zigzag form
        if length < 2 * _MIN_RECORD_BYTES:
            raise Malformed("a record is too short")
        delta = data[at + 1]
        deltas.add((delta >> 1) ^ -(delta & 1) if delta < 0x80 else read_varint(data, at + 1)[0])
        at += length >> 1
    if at != len(data):
        raise Malformed(f"{count} records take {at} bytes, and the batch has {len(data)}")
    return max(deltas, default=0)


def _check_fields(data: bytes, record: Record) -> None:
    """Check that a record's key, value and headers fill it exactly.

    A broken encoder breaks all records alike, so one record stands for its batch. Checking each would triple the
    time for small records.
    """

    def skip_field(at: int) -> int:
        size, start = read_varint(data, at)
        if size < -1:
            raise Malformed(f"a field cannot have {size} bytes")
        return start + max(size, 0)

    count, at = read_varint(data, skip_field(skip_field(read_varint(data, record.after_time)[1])))
    while count > 0 and at < record.end:
        count, at = count - 1, skip_field(skip_field(at))
    if count or at != record.end:
        raise Malformed("a record's key, value and headers do not add up to its length")


def with_time(data: bytes, record: Record, time: int) -> bytes:
    """Return a record's bytes with its timestamp delta replaced by `time`."""
    body = read_varint(data, record.start)[1]
    content = data[body : body + 1] + encode_varint(time) + data[record.after_time : record.end]
    return encode_varint(len(content)) + content


def without_records_before(data: bytes, batch: Batch, start: int) -> bytes:
    """Return a batch with only its records from offset `start` on, or b"" if there is no such record.

    Raises:
        Unreadable, Malformed: the batch cannot be decoded.
    """
    content = decompress(batch.codec, data[HEADER_BYTES:])
    kept, count = bytearray(), 0
    for record in records(content, batch.records):
        if batch.offset + record.offset_delta >= start:
            kept += content[record.start : record.end]
            count += 1
    if not count:
        return b""
    return with_records(
        batch._replace(records=count),
        compress(batch.codec, bytes(kept)),
        horizon=batch.delete_horizon is not None,
    )


def offset_at(data: bytes, batch: Batch, time: int, start: int) -> tuple[int, int] | None:
    """Return the offset and timestamp of the first record at or after both offset `start` and `time`, or None.

    For a batch that cannot be decoded, return its first record, so that no record is missed.
    """
    if batch.end <= start:
        return None
    with suppress(Unreadable, Malformed):
        for record in records(decompress(batch.codec, data[HEADER_BYTES:]), batch.records):
            offset, timestamp = batch.offset + record.offset_delta, batch.base_timestamp + record.time
            if offset >= start and timestamp >= time:
                return offset, timestamp
        return None
    return max(batch.offset, start), min(batch.base_timestamp, batch.max_timestamp)


def max_time_from(data: bytes, batch: Batch, start: int) -> int:
    """Return the highest timestamp of the batch's records from offset `start` on, or -1 if there is no such record.

    For a batch that cannot be decoded, return the maximum in its header.
    """
    with suppress(Unreadable, Malformed):
        decoded = records(decompress(batch.codec, data[HEADER_BYTES:]), batch.records)
        return max(
            (
                batch.base_timestamp + record.time
                for record in decoded
                if batch.offset + record.offset_delta >= start
            ),
            default=-1,
        )
    return batch.max_timestamp


def read_varint(data: bytes, at: int) -> tuple[int, int]:
    """Decode the zigzag varint at position `at`. Return its value and the position after it."""
    value = data[at]
    at += 1
    if value >= 0x80:
        value &= 0x7F
        shift = 7
        while True:
            byte = data[at]
            at += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                break
            shift += 7
            if shift > _MAX_VARINT_SHIFT:
                raise Malformed("a number is longer than 64 bits")
    return (value >> 1) ^ -(value & 1), at


def encode_varint(number: int) -> bytes:
    """Encode a signed number of up to 64 bits as a zigzag varint."""
    value = (number << 1) ^ (number >> 63)
    out = bytearray()
    while value > 0x7F:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
