"""The format of small, checksummed files that are always replaced as a whole.

Snapshot manifests and the files that offline commands leave in a data directory have this layout (sizes in bytes):

    8  magic     4  format version     4  length of the body
    body, in MessagePack
    8  xxh3-64 of all preceding bytes              zeros up to a multiple of 512
"""

import struct

import msgspec
import xxhash

from raftlog.storage.atomic_write import write_file
from raftlog.storage.disk import Disk
from raftlog.storage.errors import Damage, LogDamaged, StorageRefused
from raftlog.storage.segments.format import pad_to_sector

_HEAD = struct.Struct("<8sII")
_CHECKSUM = struct.Struct("<Q")


def encode_checksummed(magic: bytes, version: int, value: msgspec.Struct) -> bytes:
    """Encode `value` as the content of a checksummed file."""
    body = msgspec.msgpack.encode(value)
    head = _HEAD.pack(magic, version, len(body)) + body
    sealed = head + _CHECKSUM.pack(xxhash.xxh3_64_intdigest(head))
    return sealed + bytes(pad_to_sector(len(sealed)) - len(sealed))


async def save_checksummed(
    disk: Disk, file: str, magic: bytes, version: int, value: msgspec.Struct | None
) -> None:
    """Atomically replace a checksummed file with `value`, or remove the file if `value` is None.

    Raises:
        DiskError: a disk operation failed.
    """
    if value is not None:
        await write_file(disk, file, [encode_checksummed(magic, version, value)])
        return
    if file in await disk.names():
        await disk.remove(file)
    await disk.sync_names()


async def load_checksummed[T](disk: Disk, file: str, magic: bytes, type: type[T], *versions: int) -> T | None:
    """Read and decode a checksummed file. Return None if the file does not exist.

    Raises:
        LogDamaged: the file is corrupt.
        StorageRefused: the file's format version is not among `versions`.
        DiskError: the file cannot be read.
    """
    if file not in await disk.names():
        return None
    return decode_checksummed(await disk.read(file, 0, await disk.size(file)), file, magic, type, *versions)


def decode_checksummed[T](content: bytes, file: str, magic: bytes, type: type[T], *versions: int) -> T:
    """Verify and decode the content of a checksummed file.

    Raises:
        LogDamaged: the content is truncated, fails its checksum or cannot be decoded.
        StorageRefused: the format version is not among `versions`.
    """
    if len(content) < _HEAD.size or content[:8] != magic:
        raise LogDamaged(Damage(file, 0, "it does not begin with the expected magic bytes"))
    _, version, length = _HEAD.unpack_from(content)
    end = _HEAD.size + length
    if len(content) < end + _CHECKSUM.size:
        raise LogDamaged(Damage(file, len(content), f"it is cut off: its body should have {length} bytes"))
    if _CHECKSUM.unpack_from(content, end)[0] != xxhash.xxh3_64_intdigest(content[:end]):
        raise LogDamaged(Damage(file, 0, "it does not match its checksum"))
    if version not in versions:
        supported = " and ".join(map(str, versions))
        raise StorageRefused(
            f"{file} has format version {version}, this program reads {supported}: use the release that "
            "wrote it"
        )
    try:
        return msgspec.msgpack.decode(content[_HEAD.size : end], type=type)
    except (ValueError, RecursionError) as error:
        raise LogDamaged(Damage(file, _HEAD.size, f"it cannot be read: {error}")) from error
