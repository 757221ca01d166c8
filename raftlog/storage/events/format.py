"""The file format of a group's event stream, format 1: a sequence of files, each with a header and frames.

    0000000000000000-0000000000000007.events     group and number of the file, in hexadecimal

Files have their full length from the beginning; the unwritten rest is zeros. All integers are little-endian:

    header    8  magic "RAFTLEVT"     4  format version     4  length of the body
              body                    MessagePack of `EventFileHead`
              8  xxh3-64 of everything before it            zeros up to byte 512
    frame     4  length of the body; 0: nothing was written here
              8  xxh3-64 of what follows, seeded with the file's id
              16 where it begins: 8 index, 4 ordinal, 4 n   16 where the next one does
              body                    MessagePack: array of [index, ordinal, n, kind, key, event]

Frames follow one another without a gap, in bytes as in positions. What they hold is given by the log: the same entries
give the same events, so a frame that a crash left behind and whose checksum fits is valid.
"""

import re
import struct
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import xxhash

from raftlog.core.ids import ClusterId, GroupId
from raftlog.machine.event import Emitted, Position
from raftlog.storage.disk import SECTOR

FORMAT: Final = 1
SUFFIX: Final = ".events"

_MAGIC = b"RAFTLEVT"
_HEAD = struct.Struct("<8sII")
_CHECKSUM = struct.Struct("<Q")
_FRAME = struct.Struct("<IQ")
_SPAN = struct.Struct("<QIIQII")
FRAME_HEADER: Final = _FRAME.size + _SPAN.size
"""Bytes of a frame before its body."""

_encode = msgspec.msgpack.Encoder().encode
_rows = msgspec.msgpack.Decoder(list[Emitted])


class EventFileHead(msgspec.Struct, frozen=True, array_like=True):
    """How a file begins."""

    id: int
    """Random."""
    previous: int
    """The id of the file before, if this one goes on where that ends; 0: the stream begins anew here."""
    cluster: ClusterId
    group: GroupId
    number: int
    start: Position


class EventPortion(msgspec.Struct, frozen=True):
    """Everything that was emitted at or after `start` and before `end`."""

    start: Position
    end: Position
    rows: Sequence[Emitted]


class Frame(msgspec.Struct, frozen=True):
    """Where a portion lies."""

    start: Position
    end: Position
    file: str
    offset: int
    length: int


def file_name(group: GroupId, number: int) -> str:
    """The name of a file."""
    return f"{group:016x}-{number:016x}{SUFFIX}"


def group_in(name: str) -> GroupId | None:
    """The group whose stream a file belongs to; None: it is another kind of file."""
    found = re.fullmatch(f"([0-9a-f]{{16}})-[0-9a-f]{{16}}{re.escape(SUFFIX)}", name)
    return None if found is None else GroupId(int(found[1], 16))


def number_in(name: str) -> int:
    """The number of the file of that name."""
    return int(name.removesuffix(SUFFIX).partition("-")[2], 16)


def encode_head(head: EventFileHead) -> bytes:
    """The first sector of a file."""
    body = msgspec.msgpack.encode(head)
    encoded = _HEAD.pack(_MAGIC, FORMAT, len(body)) + body
    return (encoded + _CHECKSUM.pack(xxhash.xxh3_64_intdigest(encoded))).ljust(SECTOR, b"\0")


def decode_head(sector: bytes) -> EventFileHead | None:
    """How a file begins, or None if it is none of this format: why does not matter, the log gives the events again."""
    if len(sector) < SECTOR:
        return None
    magic, version, length = _HEAD.unpack_from(sector)
    end = _HEAD.size + length
    if (magic, version) != (_MAGIC, FORMAT) or end + _CHECKSUM.size > SECTOR:
        return None
    if _CHECKSUM.unpack_from(sector, end)[0] != xxhash.xxh3_64_intdigest(sector[:end]):
        return None
    with suppress(ValueError, RecursionError):
        return msgspec.msgpack.decode(sector[_HEAD.size : end], type=EventFileHead)
    return None


def encode_portion(portion: EventPortion) -> bytes:
    """A portion as it stands in any file: a frame without its length and checksum."""
    start, end = portion.start, portion.end
    span = _SPAN.pack(start.index, start.ordinal, start.n, end.index, end.ordinal, end.n)
    return span + _encode(portion.rows)


def frame_length(encoded: bytes) -> int:
    """Bytes that the frame of an encoded portion takes."""
    return _FRAME.size + len(encoded)


def seal_frame(encoded: bytes, file: int) -> tuple[bytes, bytes]:
    """The pieces of a frame in the file of that id."""
    checksum = xxhash.xxh3_64_intdigest(encoded, file)
    return _FRAME.pack(len(encoded) - _SPAN.size, checksum), encoded


def decode_frame(frame: bytes, file: int) -> EventPortion | None:
    """The portion in a frame, or None if it is not what was written."""
    if len(frame) < FRAME_HEADER or not _is_whole(frame, 0, file):
        return None
    start, end = _span(frame, 0)
    with suppress(ValueError, RecursionError):
        return EventPortion(start, end, _rows.decode(frame[FRAME_HEADER:]))
    return None


def frames_in(name: str, content: bytes, head: EventFileHead) -> Iterator[Frame]:
    """The frames of a file, up to the first that is torn or does not go on where the last one ended."""
    at, expected = SECTOR, head.start
    while at + FRAME_HEADER <= len(content) and _is_whole(content, at, head.id):
        start, end = _span(content, at)
        if start != expected:
            return
        length = FRAME_HEADER + _FRAME.unpack_from(content, at)[0]
        yield Frame(start, end, name, at, length)
        at, expected = at + length, end


def _is_whole(content: bytes, at: int, file: int) -> bool:
    length, checksum = _FRAME.unpack_from(content, at)
    end = at + FRAME_HEADER + length
    if length == 0 or end > len(content):
        return False
    return bool(xxhash.xxh3_64_intdigest(content[at + _FRAME.size : end], file) == checksum)


def _span(content: bytes, at: int) -> tuple[Position, Position]:
    fields = _SPAN.unpack_from(content, at + _FRAME.size)
    return Position(*fields[:3]), Position(*fields[3:])
