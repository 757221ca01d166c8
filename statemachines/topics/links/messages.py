"""Encodes and decodes complete Kafka records, with keys, values and headers, for links and the console.

A link is a built-in connector that copies data between a topic and another state machine.

`Message` is a record's content, and `StoredRecord` adds its partition and offset. `encode_batch` and `decode_batch`
convert between records and Kafka's record batches. `partition_of` maps a key to a partition as Kafka's default
partitioner does.
"""

from collections.abc import Iterator, Sequence
from struct import unpack_from
from typing import NamedTuple

from statemachines.topics.partitions.batch import HEADER_BYTES, Batch, with_records
from statemachines.topics.partitions.compression import Unreadable, decompress
from statemachines.topics.partitions.records import Malformed, encode_varint, read_varint, records

RECORD_OVERHEAD = 32
"""An upper bound for the overhead of a record in bytes, apart from its key, value and headers."""
_MURMUR, _SEED, _BITS = 0x5BD1E995, 0x9747B28C, 0xFFFFFFFF


class Message(NamedTuple):
    """The content of a Kafka record, without an offset."""

    key: bytes | None
    value: bytes | None
    time: int
    """The record's timestamp in milliseconds."""
    headers: Sequence[tuple[bytes, bytes | None]] = ()
    destination: int | None = None
    """The partition to which a link appends the record, if that is not the partition of its key."""

    @property
    def size(self) -> int:
        """An upper bound for the record's encoded size in bytes."""
        headers = (
            sum(len(name) + len(value or b"") + 8 for name, value in self.headers) if self.headers else 0
        )
        return RECORD_OVERHEAD + len(self.key or b"") + len(self.value or b"") + headers


class StoredRecord(NamedTuple):
    """A record that was read from a topic, with its partition and offset."""

    partition: int
    offset: int
    message: Message
    damage: str = ""
    """The reason why the record is unusable, if any. An unreadable batch becomes the value of one such record."""


def encode_batch(messages: Sequence[Message]) -> bytes:
    """Encode records as an uncompressed batch without a producer id."""
    first, content = messages[0].time, bytearray()
    for number, (key, value, time, headers, _) in enumerate(messages):
        body = (
            b"\0"
            + encode_varint(time - first)
            + encode_varint(number)
            + _encode_sized(key)
            + _encode_sized(value)
        )
        body += encode_varint(len(headers)) + b"".join(
            _encode_sized(name) + _encode_sized(text) for name, text in headers
        )
        content += _encode_sized(body)
    latest, count = max(message.time for message in messages), len(messages)
    return with_records(
        Batch(0, 0, 0, count - 1, first, latest, -1, -1, -1, count), bytes(content), horizon=False
    )


def decode_batch(partition: int, data: bytes, batch: Batch) -> list[StoredRecord]:
    """Decode the records of a stored batch. An unreadable batch yields one record with `damage` set."""
    try:
        decoded = list(_decode(partition, decompress(batch.codec, data[HEADER_BYTES:]), batch))
    except (Unreadable, Malformed, IndexError) as error:
        message = Message(None, data, batch.base_timestamp)
        return [StoredRecord(partition, batch.end - 1, message, f"its batch cannot be read: {error}")]
    return decoded


def partition_of(key: bytes | None, partitions: int) -> int:
    """Return the partition that Kafka's default partitioner (murmur2) picks for a key.

    Records without a key all go to partition 0, which preserves their order.
    """
    if partitions == 1 or key is None:
        return 0
    whole, state = len(key) // 4, _SEED ^ len(key)
    for word in unpack_from(f"<{whole}I", key):
        word = word * _MURMUR & _BITS
        state = (state * _MURMUR ^ (word ^ word >> 24) * _MURMUR) & _BITS
    if rest := key[4 * whole :]:
        state = (state ^ int.from_bytes(rest, "little")) * _MURMUR & _BITS
    state = (state ^ state >> 13) * _MURMUR & _BITS
    return ((state ^ state >> 15) & 0x7FFFFFFF) % partitions


def _encode_sized(content: bytes | None) -> bytes:
    return b"\x01" if content is None else encode_varint(len(content)) + content


def _decode(partition: int, data: bytes, batch: Batch) -> Iterator[StoredRecord]:
    previous_delta = -1
    for record in records(data, batch.records):
        if not previous_delta < record.offset_delta <= batch.last_offset_delta:
            raise Malformed("its records are not numbered in order")
        previous_delta, at = record.offset_delta, read_varint(data, record.after_time)[1]
        key, at = _read_sized(data, at, record.end)
        value, at = _read_sized(data, at, record.end)
        count, at = read_varint(data, at)
        headers = []
        for _ in range(count):
            name, at = _read_sized(data, at, record.end)
            text, at = _read_sized(data, at, record.end)
            headers.append((name or b"", text))
        message = Message(key, value, batch.base_timestamp + record.time, headers)
        yield StoredRecord(partition, batch.offset + record.offset_delta, message)


def _read_sized(data: bytes, at: int, end: int) -> tuple[bytes | None, int]:
    """Decode length-prefixed, nullable bytes at position `at`. Return the bytes and the position after them."""
    size, at = read_varint(data, at)
    if at + max(size, 0) > end:
        raise Malformed("a record is shorter than its parts")
    return (None, at) if size < 0 else (data[at : at + size], at + size)
