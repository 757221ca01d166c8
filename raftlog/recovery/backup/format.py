"""The format of backup files: the state of every group of a cluster, each at one index.

    +--------+----------+--------+--------+- - -+----------+--------+- - -+-----+
    | header | manifest | part 1 | part 2 |     | manifest | part 1 |     | end |
    +--------+----------+--------+--------+- - -+----------+--------+- - -+-----+
               the first group                    the next group

All integers are little-endian and unsigned. Checksums are xxh3-64: they catch accidents, not attackers.

Header. Its first 16 bytes keep their meaning in every later format.

    8  magic "RAFTLBAK"     4  format version      4  length of the body
    body                    MessagePack of `Header`
    8  checksum of everything before it

Block: manifest, part or end.

    4  kind (1 manifest, 2 part, 3 end)            4  number: of a part, from 1; else 0
    8  group                                       8  length of the content
    8  checksum of the content                     8  checksum of the 32 bytes before it
    content

The groups come in the order in which the header lists them, each with its manifest and then its parts in order.

- A manifest block contains the source node's manifest file, with its own magic, version and checksum, as specified
  in `raftlog.storage.snapshots.manifest`.
- A part block contains the part file. So each part is verified three times: by its block, by its manifest, and by
  the stream that all parts of a group form together (`raftlog.machine.saving.stream_format`).
- The end block contains the checksum of every byte before that block. Nothing follows it. A file without an end
  block is not a backup, however much of it is intact.

Group 0 comes first. If its state has a list of groups, the file has exactly those groups. Each group is consistent by
itself, but different groups may have been copied at different times.

Format 1, which releases before 0.4.0 wrote, has the same layout.
"""

import struct
from enum import IntEnum
from typing import Final

import msgspec
import xxhash

from raftlog.core.ids import META_GROUP, ClusterId, GroupId, Micros
from raftlog.storage.errors import DataDamaged
from raftlog.util.picklable_error import Portable

FORMAT: Final = 2
MAGIC: Final = b"RAFTLBAK"
MAX_CONTENT: Final = 1 << 30
"""The maximum size of a block's content in bytes. A greater length means corruption."""

HEADER_PREFIX: Final = struct.Struct("<8sII")
CHECKSUM: Final = struct.Struct("<Q")
_BLOCK = struct.Struct("<IIQQQ")
BLOCK_HEAD: Final = _BLOCK.size + CHECKSUM.size
MAX_HEADER: Final = 1 << 20


class BackupRefused(Exception):
    """A file cannot be used as a backup, for example because it is another kind of file or has a later format."""


class BackupDamaged(Portable, DataDamaged):
    """A backup is corrupt, so none of it is usable. The message names the first damaged place."""

    def __init__(self, file: str, place: str, offset: int, reason: str) -> None:
        super().__init__(f"the backup {file} is damaged: {place}, at byte {offset}, {reason}")
        self.place = place
        self.offset = offset
        self.reason = reason


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """The header of a backup file: its source cluster, time, release and groups."""

    cluster: ClusterId
    """The id of the cluster that was backed up. A cluster restored from the backup gets a different id."""
    taken_at: Micros
    """When the backup began, in microseconds since the Unix epoch, by the clock of the host that wrote the file."""
    release: str
    """The release of raftlog that wrote the file."""
    groups: tuple[GroupId, ...]

    def encode(self) -> bytes:
        """Encode the header with its magic, format version and checksum."""
        body = msgspec.msgpack.encode(self)
        head = HEADER_PREFIX.pack(MAGIC, FORMAT, len(body)) + body
        return head + CHECKSUM.pack(xxhash.xxh3_64_intdigest(head))


class BlockKind(IntEnum):
    """The type of a block in a backup file."""

    MANIFEST = 1
    PART = 2
    END = 3


class BlockHead(msgspec.Struct, frozen=True):
    """The fixed-size header that precedes the content of each block."""

    kind: int
    number: int
    group: GroupId
    length: int
    checksum: int

    def encode(self) -> bytes:
        """Encode the block header, followed by its own checksum."""
        head = _BLOCK.pack(self.kind, self.number, self.group, self.length, self.checksum)
        return head + CHECKSUM.pack(xxhash.xxh3_64_intdigest(head))

    def matches(self, content: bytes) -> bool:
        """Return whether `content` matches this header's length and checksum."""
        return (len(content), xxhash.xxh3_64_intdigest(content)) == (self.length, self.checksum)


def block_head(kind: BlockKind, content: bytes, *, group: GroupId = META_GROUP, number: int = 0) -> BlockHead:
    """Return the header for a block with this content."""
    assert len(content) <= MAX_CONTENT, f"a block of {len(content)} bytes cannot be read back"
    return BlockHead(kind, number, group, len(content), xxhash.xxh3_64_intdigest(content))


def decode_block_head(head: bytes) -> BlockHead | None:
    """Decode a block header. Return None if it is truncated or corrupt."""
    if len(head) != BLOCK_HEAD:
        return None
    if CHECKSUM.unpack_from(head, _BLOCK.size)[0] != xxhash.xxh3_64_intdigest(head[: _BLOCK.size]):
        return None
    kind, number, group, length, checksum = _BLOCK.unpack_from(head)
    return BlockHead(kind, number, GroupId(group), length, checksum) if length <= MAX_CONTENT else None
