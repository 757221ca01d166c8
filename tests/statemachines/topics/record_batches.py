"""Kafka's record batches, encoded and decoded as a client does it."""

from struct import pack

from crc32c import crc32c

from statemachines.topics.partitions.batch import HEADER_BYTES, batches
from statemachines.topics.partitions.compression import compress, decompress
from statemachines.topics.partitions.records import records


def batch(*values, **options):
    """One batch of records without keys."""
    return keyed(*((None, value) for value in values), **options)


def keyed(*pairs, producer=-1, epoch=0, sequence=0, times=None, attributes=0, latest=None):
    """One batch of keys and values; a value of None deletes its key. `times` has a millisecond for each."""
    times = times or [1000] * len(pairs)
    content = b"".join(_record(at, *pair, times[at] - times[0]) for at, pair in enumerate(pairs))
    latest = max(times) if latest is None else latest
    head = pack(">hiqqqhi", attributes, len(pairs) - 1, times[0], latest, producer, epoch, sequence)
    body = head + pack(">i", len(pairs)) + compress(attributes & 7, content)
    return pack(">qiibI", 0, len(body) + 9, 0, 2, crc32c(body)) + body


def read_records(data):
    """What a client reads of stored batches: offset, time, key and whether it is a deletion, of each record."""
    found = []
    for at, each in batches(data):
        whole = data[at : at + each.size]
        assert crc32c(whole[21:]) == int.from_bytes(whole[17:21], "big"), "a client checks it"
        content = decompress(each.codec, whole[HEADER_BYTES:])
        found += [
            (
                each.offset + record.offset_delta,
                each.base_timestamp + record.time,
                record.key,
                record.is_tombstone,
            )
            for record in records(content, each.records)
        ]
    return found


def _record(at, key, value, delta):
    content = b"\0" + _varint(delta) + _varint(at) + _field(key) + _field(value) + _varint(0)
    return _varint(len(content)) + content


def _field(value):
    return _varint(-1) if value is None else _varint(len(value)) + value


def _varint(number):
    number = (number << 1) ^ (number >> 63)
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes([*out, number])
