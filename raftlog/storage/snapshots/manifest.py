"""The on-disk format of snapshots, formats 1 and 2: part files, and a manifest that lists them.

A snapshot of one group is a byte stream (see `machine.saving.stream_format`), split into part files of equal
length, except for a shorter last part. The manifest lists the length and checksum of each part. It is written last
and atomically, after all parts and their names are synced. A part without a manifest is a leftover, which the next
start removes. A damaged snapshot is quarantined: its files are renamed to `*.bad` (or `*.bad2`, ... if that name is
taken), the manifest last, and are left to the operator.

    0000000000000042-0000000000000007-0123456789abcdef.snap     manifest: index, term, snapshot id
    0123456789abcdef.0001.part                                  parts: snapshot id, number from 1
    ba7816bf...f20015ad.shared                                  shared parts: SHA-256 of the content
    ba7816bf...f20015ad.spare                                   a second copy of a shared part, if no other node has one

Shared parts are immutable files of the state machine, to which the stream refers. The manifest lists them after the
stream's parts. Each is stored once, however many snapshots list it, and is removed with the last of them. A
manifest has format 2 if it lists shared parts, and format 1 otherwise.

The manifest is a checksummed file (see `checksummed_file`) with the magic "RAFTLSNP" that holds a `Manifest`.

Nothing in a snapshot depends on the node that holds it. Manifests and parts are copied between nodes unchanged, and
a transfer that began from one node can resume from any node that has the same snapshot id.
"""

import hashlib
import re
from collections.abc import Iterable
from typing import Final

import msgspec
import xxhash

from raftlog.core.ids import ClusterId, EntryId, GroupId
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.storage.checksummed_file import decode_checksummed, encode_checksummed
from raftlog.storage.errors import Damage, LogDamaged

FORMAT: Final = 1
WITH_SHARED: Final = 2
SUFFIX: Final = ".snap"
PART_SUFFIX: Final = ".part"
SHARED_SUFFIX: Final = ".shared"
SPARE_SUFFIX: Final = ".spare"

_MANIFEST_NAME = re.compile("[0-9]{16,}-[0-9]{16,}-[0-9a-f]{16}" + re.escape(SUFFIX))
_PART_NAME = re.compile(r"[0-9a-f]{16}\.[0-9]{4,}" + re.escape(PART_SUFFIX))
_SHARED_NAME = re.compile("[0-9a-f]{64}" + re.escape(SHARED_SUFFIX))
_SPARE_NAME = re.compile("[0-9a-f]{64}" + re.escape(SPARE_SUFFIX))
_MAGIC = b"RAFTLSNP"
_SHA_256 = 32


class SnapshotPart(msgspec.Struct, frozen=True, array_like=True):
    """The length in bytes and the checksum of one part file of a snapshot."""

    length: int
    checksum: int | bytes
    """The xxh3-64 of the content, or the SHA-256 for a shared part, so that users cannot forge a collision."""

    @property
    def is_shared(self) -> bool:
        """Whether other snapshots may list this part too."""
        return isinstance(self.checksum, bytes)

    def matches(self, content: bytes) -> bool:
        """Return whether `content` matches the part's length and checksum. Takes about 10 ms for 8 shared MiB."""
        if len(content) != self.length:
            return False
        if isinstance(self.checksum, bytes):
            return hashlib.sha256(content).digest() == self.checksum
        return xxhash.xxh3_64_intdigest(content) == self.checksum


class SnapshotId(msgspec.Struct, frozen=True, order=True):
    """A random u64 that identifies a snapshot. Two nodes' snapshots of the same state have different ids."""

    value: int

    def __str__(self) -> str:
        return f"{self.value:016x}"


class Manifest(msgspec.Struct, frozen=True, kw_only=True):
    """The description of a snapshot: its group, its position in the log, and its parts.

    Invariants: all lengths are positive; shared parts come last; the other parts have equal length, except that the
    last of them may be shorter.
    """

    id: SnapshotId
    cluster: ClusterId
    group: GroupId
    meta: SnapshotMeta
    digest: int
    """The state machine's running digest at `meta.last`."""
    parts: tuple[SnapshotPart, ...]

    def __str__(self) -> str:
        return f"snapshot {self.id} at {self.meta.last}"

    @property
    def name(self) -> str:
        """The manifest's file name."""
        return manifest_name(self.meta.last, self.id)

    @property
    def size(self) -> int:
        """The total size of all parts in bytes."""
        return sum(part.length for part in self.parts)

    @property
    def shared(self) -> tuple[SnapshotPart, ...]:
        return tuple(part for part in self.parts if part.is_shared)

    @property
    def own(self) -> tuple[SnapshotPart, ...]:
        """The parts of the snapshot's byte stream, which no other snapshot shares."""
        return tuple(part for part in self.parts if not part.is_shared)

    def part_name(self, number: int) -> str:
        """Return the file name of a part, numbered from 1."""
        checksum = self.parts[number - 1].checksum if 1 <= number <= len(self.parts) else 0
        return shared_name(checksum) if isinstance(checksum, bytes) else part_name(self.id, number)

    @property
    def part_names(self) -> tuple[str, ...]:
        """The file names of all parts."""
        return tuple(self.part_name(number) for number in range(1, len(self.parts) + 1))

    @property
    def files(self) -> Iterable[tuple[str, SnapshotPart]]:
        """Pairs of file name and part, for all parts."""
        return zip(self.part_names, self.parts, strict=True)

    @property
    def own_names(self) -> tuple[str, ...]:
        """The file names of the parts that are not shared."""
        return self.part_names[: len(self.own)]


def manifest_name(last: EntryId, id: SnapshotId) -> str:
    """Return the file name of the manifest of a snapshot that ends at entry `last`."""
    return f"{last.index:016d}-{last.term:016d}-{id}{SUFFIX}"


def part_name(id: SnapshotId, number: int) -> str:
    """Return the file name of a snapshot's unshared part, numbered from 1."""
    return f"{id}.{number:04d}{PART_SUFFIX}"


def shared_name(checksum: bytes) -> str:
    """Return the file name of the shared part with the given SHA-256."""
    return checksum.hex() + SHARED_SUFFIX


def parse_snapshot_id(name: str) -> str | None:
    """Return the hexadecimal snapshot id in the name of a manifest or part, or None for any other file."""
    if is_manifest(name):
        return name.removesuffix(SUFFIX).rpartition("-")[2]
    return name.partition(".")[0] if is_part(name) else None


def is_manifest(name: str) -> bool:
    """Return whether a file name belongs to a snapshot manifest."""
    return _MANIFEST_NAME.fullmatch(name) is not None


def is_part(name: str) -> bool:
    """Return whether a file name belongs to an unshared snapshot part."""
    return _PART_NAME.fullmatch(name) is not None


def is_shared(name: str) -> bool:
    """Return whether a file name belongs to a shared snapshot part."""
    return _SHARED_NAME.fullmatch(name) is not None


def is_spare(name: str) -> bool:
    """Return whether a file name belongs to the second copy of a shared part."""
    return _SPARE_NAME.fullmatch(name) is not None


def encode_manifest(manifest: Manifest) -> bytes:
    """Encode the content of a manifest file."""
    return encode_checksummed(_MAGIC, WITH_SHARED if manifest.shared else FORMAT, manifest)


def decode_manifest(content: bytes, name: str) -> Manifest:
    """Decode and validate a manifest file. `name` is only used in error messages.

    Raises:
        LogDamaged: the manifest is corrupt or lists impossible parts.
        StorageRefused: the manifest has an unsupported format version.
    """
    if content[:8] != _MAGIC:
        raise LogDamaged(Damage(name, 0, "this is not a snapshot manifest"))
    manifest = decode_checksummed(content, name, _MAGIC, Manifest, FORMAT, WITH_SHARED)
    _check(manifest, name)
    return manifest


def _check(manifest: Manifest, name: str) -> None:
    lengths = [part.length for part in manifest.own]
    if not lengths or min(lengths) <= 0 or any(length != lengths[0] for length in lengths[:-1]):
        raise LogDamaged(Damage(name, 0, f"the manifest has parts of {lengths[:3]} bytes"))
    if lengths[-1] > lengths[0]:
        raise LogDamaged(Damage(name, 0, "the last part is longer than the first"))
    shared = manifest.parts[len(lengths) :]
    have_sha_256 = all(isinstance(part.checksum, bytes) and len(part.checksum) == _SHA_256 for part in shared)
    if not have_sha_256 or any(part.length <= 0 for part in shared):
        raise LogDamaged(Damage(name, 0, "the manifest has shared parts with an invalid length or checksum"))
