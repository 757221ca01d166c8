"""`ArchiveFiles`: reads and writes the files of one archive, with compression, encryption and verification."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Self, TypeVar

import msgspec
import zstandard

from raftlog.core.ids import ClusterId, GroupId
from raftlog.recovery.archive.errors import ArchiveDamaged, ArchiveError, FileMissing, StoreFailed
from raftlog.recovery.archive.files.encryption import Keys, WrongKey
from raftlog.recovery.archive.files.format import (
    CHECKSUMS,
    CODE,
    FORGOTTEN,
    FORMAT,
    IDENTITY,
    MARKS,
    PLACED_FORMAT,
    SPLIT_FORMAT,
    Batch,
    EntriesFile,
    ForgottenRange,
    Identity,
    Mark,
    SnapshotFile,
    SnapshotInfo,
    checksum_name,
    checksummed_file,
    folder,
    is_archive_file,
    is_encrypted,
    mark_name,
    numbered,
    numbers_in,
)
from raftlog.recovery.archive.files.store import Store
from raftlog.storage.errors import LogDamaged, StorageRefused
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import decode_manifest
from raftlog.util.files.stray_files import is_stray

T = TypeVar("T")

_COMPRESSION_LEVEL = 1
"""The Zstandard compression level. Higher levels take twice as long to save a tenth of the size."""
_FEED_BYTES = 1 << 16
"""The bytes fed to a decompressor at a time. Kept small, because it copies all input after the end of its frame."""
_MARK_READ_ATTEMPTS = 3
_FOLDERS = (MARKS, FORGOTTEN, CODE, CHECKSUMS, "groups/")
_decode_batch = msgspec.msgpack.Decoder(Batch).decode


def compress(content: bytes) -> bytes:
    """Compress bytes into one Zstandard frame with a checksum."""
    return zstandard.ZstdCompressor(_COMPRESSION_LEVEL, write_checksum=True).compress(content)


class ArchiveFiles:
    """Typed access to the files of one archive in a `Store`. Create it with `open` or `open_to_write`.

    Methods that access the store block, and may raise StoreFailed. Reads may also raise ArchiveDamaged and WrongKey.
    """

    def __init__(self, store: Store, identity: Identity, keys: Keys) -> None:
        self.store = store
        self.identity = identity
        self.keys = keys
        self._suffix = ".zst.age" if identity.encrypted else ".zst"
        self._pending_checksums: set[str] = set()
        """The checksums whose files are being written."""

    @classmethod
    def open(cls, store: Store, keys: Keys) -> Self:
        """Open an existing archive. Raises ArchiveError."""
        try:
            content = store.read(IDENTITY)
        except FileMissing:
            if any(map(is_archive_file, store.names(MARKS))):
                # An archiver removes the file for a moment when it raises the format, and may die in that moment.
                unknown = cls(store, Identity(format=FORMAT, id="", cluster="", encrypted=False), keys)
                with suppress(ArchiveDamaged):
                    if (identity := unknown.newest_mark()[1].identity) and identity.format in (
                        PLACED_FORMAT,
                        SPLIT_FORMAT,
                    ):
                        return cls(store, identity, keys)
                raise
            raise ArchiveError(f"{store.place} is not an archive: it has no {IDENTITY}") from None
        return cls(store, cls._parse_identity(store, content), keys)

    @staticmethod
    def _parse_identity(store: Store, content: bytes) -> Identity:
        try:
            if (version := msgspec.json.decode(content)["format"]) not in (
                FORMAT,
                PLACED_FORMAT,
                SPLIT_FORMAT,
            ):
                raise ArchiveError(
                    f"{store.place} has format version {version}, this program reads {SPLIT_FORMAT}: upgrade it"
                )
            identity = msgspec.json.decode(content, type=Identity)
            int(identity.id + identity.cluster, 16)
        except (ValueError, KeyError, TypeError) as error:
            raise ArchiveDamaged(f"{store.place}/{IDENTITY} is damaged: {error}") from None
        return identity

    @classmethod
    def open_to_write(
        cls, store: Store, keys: Keys, cluster: ClusterId, id: int, *, is_known: bool = False
    ) -> Self:
        """Open the archive of a cluster, or create an archive with this id if the place is empty.

        A lost identity file is restored from the newest progress mark or, if the cluster knows an archive at this
        place (`is_known`), from the arguments.

        Raises:
            ArchiveError: the place has other files, or another cluster's archive.
        """
        try:
            store.read(IDENTITY)
        except FileMissing:
            others = [name for name in store.names("") if not any(map(is_stray, name.split("/")))]
            new_identity = Identity(
                format=FORMAT, id=f"{id:016x}", cluster=f"{cluster:016x}", encrypted=keys.can_write
            )
            if IDENTITY not in others:
                cls(
                    store, cls(store, new_identity, keys)._lost_identity(others, is_known), keys
                )._write_identity()
        files = cls.open(store, keys)
        if files.identity.cluster_id != cluster:
            raise ArchiveError(
                f"{store.place} is the archive of cluster {files.identity.cluster}, and this is {cluster:016x}: "
                "each cluster needs a place of its own, also one that was restored"
            )
        if files.identity.encrypted != keys.can_write:
            advice = (
                "give its public key"
                if files.identity.encrypted
                else "an encrypted archive needs a new place"
            )
            raise ArchiveError(
                f"{store.place} is {'' if files.identity.encrypted else 'not '}encrypted: {advice}"
            )
        return files

    def has_identity(self) -> bool:
        """Return whether the identity file is still there and intact.

        Raises:
            ArchiveError: the place now has the archive of another cluster.
        """
        try:
            identity = self._parse_identity(self.store, self.store.read(IDENTITY))
        except ArchiveDamaged:
            return False
        if (identity.cluster, identity.encrypted) != (self.identity.cluster, self.identity.encrypted):
            raise ArchiveError(
                f"{self.store.place} now has another archive, of cluster {identity.cluster}: check what is mounted "
                "there, and start the archiver again"
            )
        self.identity = identity  # another archiver may have found the place empty, and have chosen a new id
        return True

    def restore_identity(self) -> None:
        """Replace a lost or damaged identity file."""
        if not self.has_identity():
            self.store.remove([IDENTITY])
            self._write_identity()

    def change_id(self, id: int) -> None:
        """Give a copy of an archive a new id, which makes it an independent archive."""
        number, mark = self.newest_mark()
        identity = msgspec.structs.replace(self.identity, id=f"{id:016x}")
        # The mark numbers that the nodes have saved (`witnesses`) belong to the old id. Write the mark first: it
        # restores the identity file after a crash.
        mark = msgspec.structs.replace(mark, identity=identity, witnesses={})
        self.write_json(mark_name(number + 1, identity.id), mark)
        self.replace_identity(identity)

    def replace_identity(self, identity: Identity) -> None:
        """Replace the identity file. The newest mark must have the new identity already."""
        self.store.remove([IDENTITY])
        self.identity = identity
        self._write_identity()

    def _write_identity(self) -> None:
        self.store.create(IDENTITY, msgspec.json.format(msgspec.json.encode(self.identity)) + b"\n")

    def _lost_identity(self, names: Sequence[str], is_known: bool) -> Identity:
        """Return the identity for a place that has these files but no identity file."""
        with suppress(ArchiveDamaged):
            if (identity := self.newest_mark()[1].identity) is not None:
                return identity
        if others := [name for name in names if not (is_known and name.startswith(_FOLDERS))]:
            raise ArchiveError(
                f"{self.store.place} has other files ({others[0]}): name a place that is empty"
            )
        contents = [name for name in self.names("groups/") if "/entries/" in name or "/parts/" in name]
        encrypted = is_encrypted(contents[0]) if contents else self.identity.encrypted
        return msgspec.structs.replace(self.identity, encrypted=encrypted)

    # -- names

    def names(self, folder: str) -> list[str]:
        """Return the sorted names of the archive's files under a folder, without the files of other programs."""
        return list(filter(is_archive_file, self.store.names(folder)))

    def entries_name(self, group: GroupId, file: EntriesFile) -> str:
        """Return the name in the store of a group's file of entries."""
        return folder(group, "entries") + numbered(*file) + self._suffix

    def snapshot_name(self, group: GroupId, file: SnapshotFile) -> str:
        """Return the name in the store of a snapshot's `SnapshotInfo`."""
        return f"{folder(group, 'snapshots')}{numbered(*file)}.json.zst"

    def part_name(self, group: GroupId, part: str) -> str:
        """Return the name in the store of a snapshot's part or manifest."""
        return folder(group, "parts") + part + self._suffix

    def code_name(self, sources: str) -> str:
        """Return the name in the store of the class sources with this fingerprint."""
        return CODE + sources + self._suffix

    def files_of(self, group: GroupId, info: SnapshotInfo) -> list[str]:
        """Return the names in the store of a snapshot's manifest, parts and class sources."""
        parts = [self.part_name(group, part) for part in info.parts]
        return [*parts, self.code_name(info.sources)] if info.sources else parts

    # -- writing

    def write(self, name: str, frames: bytes) -> bool:
        """Write compressed frames, and read them back.

        Return False if an intact file of that name exists. That file stays, whatever its content.
        """
        if not is_encrypted(name):
            return self._create(name, frames)
        content = self.keys.encrypt(frames)
        checksum = checksum_name(name, content)
        self._pending_checksums.add(checksum)
        try:
            self.store.create(checksum, b"")
            return self._create(name, content)
        finally:
            self._pending_checksums.discard(checksum)

    def _create(self, name: str, content: bytes) -> bool:
        is_new = self.store.create(name, content)
        if not is_new:
            with suppress(FileMissing):
                if self.is_intact(name, existing := self.store.read(name)):
                    if is_encrypted(name) and existing != content:
                        self.store.remove([checksum_name(name, content)])
                    return False  # from another archiver, or from a write whose response was lost
                self.store.remove([name])
            is_new = self.store.create(name, content)
        with suppress(FileMissing):
            if self.store.read(name) == content:
                return True
            if is_new:
                self.store.remove([name])
        raise StoreFailed(f"{self.store.place}/{name} did not read back as it was written")

    def write_json(self, name: str, value: msgspec.Struct) -> bool:
        """Write a value as compressed JSON, with the result of `write`. JSON files are never encrypted."""
        return self.write(name, compress(msgspec.json.encode(value)))

    # -- reading

    def read(self, name: str) -> bytes:
        """Return the decrypted and decompressed content of a file."""
        return b"".join(self._frames(name, self.store.read(name)))

    def read_json(self, name: str, kind: type[T]) -> T:
        """Read a compressed JSON file, and decode it as `kind`."""
        try:
            return msgspec.json.decode(self.read(name), type=kind)
        except ValueError as error:
            raise self.damaged(name, str(error)) from None

    def read_manifest(self, name: str) -> Manifest:
        """Read and decode a snapshot's manifest."""
        try:
            return decode_manifest(self.read(name), name)
        except (LogDamaged, StorageRefused) as error:
            raise self.damaged(name, str(error)) from None

    def batches(self, group: GroupId, file: EntriesFile) -> Iterator[Batch]:
        """Yield the batches in a file of entries, verifying each entry's checksum, group and index."""
        name, index = self.entries_name(group, file), file.first
        for frame in self._frames(name, self.store.read(name)):
            try:
                batch = _decode_batch(frame)
            except ValueError as error:
                raise self.damaged(name, str(error)) from None
            for entry in batch.entries:
                if (entry.index, entry.group) != (index, group) or not entry.intact():
                    raise self.damaged(name, f"entry {index} is not as it was written")
                index += 1
            yield batch
        if index != file.last + 1:
            raise self.damaged(name, f"it ends with entry {index - 1}")

    def newest_mark(self) -> tuple[int, Mark]:
        """Return the number and content of the archiver's newest progress record, or 0 and an empty `Mark`."""
        for tries_left in reversed(range(_MARK_READ_ATTEMPTS)):
            if not (names := self.names(MARKS)):
                break
            try:
                return numbers_in(names[-1])[0], self.read_json(names[-1], Mark)
            except FileMissing:  # the archiver has just written the next one
                if not tries_left:
                    raise
        return 0, Mark()

    def forgotten(self) -> tuple[ForgottenRange, ...]:
        """Return the time ranges that the archive must not keep."""
        return tuple(filter(None, map(ForgottenRange.of_file, self.names(FORGOTTEN))))

    def damaged(self, name: str, reason: str) -> ArchiveDamaged:
        """Return an ArchiveDamaged error that names a file and the reason."""
        return ArchiveDamaged(f"{self.store.place}/{name} is damaged: {reason}")

    def _frames(self, name: str, content: bytes) -> Iterator[bytes]:
        try:
            yield from _decompress(self.keys.decrypt(content) if is_encrypted(name) else content)
        except (ValueError, zstandard.ZstdError) as error:
            raise self.damaged(name, str(error)) from None
        except WrongKey as error:
            raise (WrongKey(f"{self.store.place}/{name} {error}") if self.keys.secrets else error) from None

    # -- verifying without a key

    def is_intact(self, name: str, content: bytes) -> bool:
        """Return whether a file's stored content is proven intact. An `unverifiable` file never is."""
        try:
            if is_encrypted(name):
                self.store.read(checksum_name(name, content))
            else:
                for _ in _decompress(content):
                    pass
        except FileMissing, ValueError, zstandard.ZstdError:
            return False
        return True

    def unverifiable(self) -> set[str]:
        """Return the names of the encrypted files that have no checksum, so that only a secret key can verify them."""
        if not self.identity.encrypted:
            return set()
        names = self._encrypted_names() - set(map(checksummed_file, self.names(CHECKSUMS)))
        # A file and its checksum may have been removed between the two listings.
        return names and names & self._encrypted_names()

    def add_checksums(self) -> int:
        """Record the checksum of each `unverifiable` file that the secret keys prove intact. Return their number."""
        count = 0
        for name in sorted(self.unverifiable()):
            with suppress(ArchiveDamaged, WrongKey):  # the file stays unverifiable
                content = self.store.read(name)
                for _ in self._frames(name, content):
                    pass
                count += self.store.create(checksum_name(name, content), b"")
        return count

    def remove_orphaned_checksums(self) -> None:
        """Remove the checksums of files that are gone or were never written. No other process may be writing."""
        if not self.identity.encrypted:
            return
        # The order matters: the file of a listed checksum is still being written, or is in the later listing.
        checksums = set(self.names(CHECKSUMS)) - self._pending_checksums
        existing = self._encrypted_names()
        if orphans := sorted(name for name in checksums if checksummed_file(name) not in existing):
            self.store.remove(orphans)

    def _encrypted_names(self) -> set[str]:
        return set(filter(is_encrypted, (*self.names(CODE), *self.names("groups/"))))


def _decompress(content: bytes) -> Iterator[bytes]:
    """Yield the content of each Zstandard frame. Raises ValueError or ZstdError."""
    decompressor, offset = zstandard.ZstdDecompressor(), 0
    while True:
        frame, pieces = decompressor.decompressobj(), list[bytes]()
        while not frame.eof:
            if not (chunk := content[offset : offset + _FEED_BYTES]):
                raise ValueError("it is cut off")
            pieces.append(frame.decompress(chunk))
            offset += len(chunk)
        offset -= len(frame.unused_data)
        yield b"".join(pieces)
        if offset == len(content):
            return
