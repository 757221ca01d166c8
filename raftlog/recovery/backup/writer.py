"""Writes a backup file atomically: under a temporary name, which is renamed once everything is synced."""

import contextlib
import errno
import fcntl
import os
import shutil
from collections.abc import AsyncIterator, Iterable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from types import TracebackType
from typing import IO, Self

import msgspec
import xxhash

from raftlog.core.ids import META_GROUP, GroupId
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, with_head
from raftlog.recovery.backup.format import CHECKSUM, BlockKind, Header, block_head
from raftlog.storage import LocalDisk
from raftlog.storage.failpoints import with_failpoints
from raftlog.storage.local_disk import sync_directory
from raftlog.storage.snapshots import PART_SIZE, Manifest, SnapshotId
from raftlog.storage.snapshots.manifest import SnapshotPart, encode_manifest
from raftlog.storage.snapshots.writer import SnapshotWriter
from raftlog.util.failpoints import INERT, Failpoints
from raftlog.util.files.fsync import sync_file
from raftlog.util.files.private_files import FOLDER_MODE

PROVISIONAL_SUFFIX = ".new"


class CannotWrite(Exception):
    """A file cannot be written or made durable. The message says which file and why. No temporary file remains."""


class FilePosition(msgspec.Struct, frozen=True):
    """A position in the file that `rewind` can return to."""

    size: int
    checksum: xxhash.xxh3_64


class BackupWriter:
    """A context manager that writes one backup file. Exiting without `commit` leaves nothing behind.

    A crash leaves `FILE.new`, which the next backup to that name overwrites. It never leaves a partial `FILE`.

    Invariant: `_checksum` is the checksum of the `size` bytes written so far.
    """

    def __init__(
        self, file: Path, header: Header, *, replace: bool = False, failpoints: Failpoints = INERT
    ) -> None:
        """Store the settings; no file is opened before the `with` block.

        `replace` lets `commit` overwrite an existing file.
        """
        self.file = file
        self.header = header
        self._replace = replace
        self._failpoints = failpoints
        self._temporary = file.with_name(file.name + PROVISIONAL_SUFFIX)
        self._checksum = xxhash.xxh3_64()
        self.size = 0
        """The number of bytes written so far."""
        self._descriptor = -1

    def __enter__(self) -> Self:
        """Create and lock the temporary file, and write the header.

        Raises:
            CannotWrite: the file exists, another backup is writing it, or its directory is not writable.
        """
        with self._translating_errors():
            self._descriptor = self._open()
        try:
            self._refuse_existing()  # under the lock, so that no other backup can take the name
            with self._translating_errors():
                os.ftruncate(self._descriptor, 0)
                if self._failpoints.fails("backup.before_write"):
                    raise _failpoint_error()
            self._write(self.header.encode())
        except CannotWrite:
            self._discard()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._descriptor >= 0:
            self._discard()

    def _open(self) -> int:
        """Open the file under its provisional name, and lock it."""
        while True:
            descriptor = os.open(self._temporary, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                os.close(descriptor)
                raise CannotWrite(f"another backup is being written to {self.file}") from None
            with contextlib.suppress(FileNotFoundError):
                if os.path.samestat(os.fstat(descriptor), os.stat(self._temporary)):
                    return descriptor
            os.close(descriptor)  # another backup has just renamed or removed it

    def add_manifest(self, manifest: Manifest) -> None:
        """Start a group by appending its manifest. Raises CannotWrite."""
        self._write_block(BlockKind.MANIFEST, encode_manifest(manifest), manifest.group)

    def add_part(self, manifest: Manifest, number: int, content: bytes) -> None:
        """Append the next part of the current group. Raises CannotWrite."""
        assert manifest.parts[number - 1].matches(content), (
            f"part {number} of {manifest} does not fit its manifest"
        )
        self._write_block(BlockKind.PART, content, manifest.group, number)

    def add_group(self, manifest: Manifest, parts: Iterable[bytes]) -> None:
        """Append a whole group. Raises CannotWrite."""
        self.add_manifest(manifest)
        for number, part in enumerate(parts, start=1):
            self.add_part(manifest, number, part)

    async def add_with_head(
        self, manifest: Manifest, parts: AsyncIterator[bytes], head: SnapshotHead
    ) -> None:
        """Append a whole group, with another head in its stream. Raises CannotWrite.

        The stream passes through scratch files, because the manifest with its new checksums must precede it.
        """
        numbers = count(1)
        with (
            self._translating_errors(),
            scratch_folder(self.file) as folder,
            (folder / "old").open("w+b") as old,
            (folder / "new").open("w+b") as new,
        ):
            for _ in manifest.own:
                old.write(await anext(parts))
            new.writelines(with_head(_parts_of(old), lambda _: head))
            own = [SnapshotPart(len(part), xxhash.xxh3_64_intdigest(part)) for part in _parts_of(new)]
            id = SnapshotId(xxhash.xxh3_64_intdigest(msgspec.msgpack.encode(own), manifest.id.value) or 1)
            manifest = msgspec.structs.replace(manifest, id=id, parts=(*own, *manifest.shared))
            self.add_manifest(manifest)
            for part in _parts_of(new):
                self.add_part(manifest, next(numbers), part)
        async for part in parts:
            self.add_part(manifest, next(numbers), part)

    def restart(self, header: Header) -> None:
        """Truncate the file, and start again with this header. Raises CannotWrite."""
        self.rewind(FilePosition(0, xxhash.xxh3_64()))
        self.header = header
        self._write(header.encode())

    def position(self) -> FilePosition:
        """Return the current position in the file, for `rewind`."""
        return FilePosition(self.size, self._checksum.copy())

    def rewind(self, position: FilePosition) -> None:
        """Discard everything that was written after a position."""
        with self._translating_errors():
            os.ftruncate(self._descriptor, position.size)
            os.lseek(self._descriptor, position.size, os.SEEK_SET)
        self.size, self._checksum = position.size, position.checksum.copy()

    def commit(self) -> None:
        """Append the end block, sync the file and rename it. The backup is durable on return. Raises CannotWrite."""
        self._write_block(BlockKind.END, CHECKSUM.pack(self._checksum.intdigest()))
        with self._translating_errors():
            if self._failpoints.fails("backup.before_sync"):
                raise _failpoint_error()
            sync_file(self._descriptor)
            self._refuse_existing()  # another program may have created one by now
            if self._failpoints.fails("backup.before_rename"):
                raise _failpoint_error()
            os.replace(self._temporary, self.file)
        os.close(self._descriptor)
        self._descriptor = -1  # from now on, a file with the temporary name belongs to another backup
        try:
            if self._failpoints.fails("backup.before_names_sync"):
                raise _failpoint_error()
            sync_directory(self.file.parent)
            if self._failpoints.fails("backup.after_names_sync"):
                raise _failpoint_error()
        except OSError as error:
            raise CannotWrite(
                f"{self.file} is complete, but may not survive a power failure: its directory cannot be "
                f"synced ({error.strerror})"
            ) from error

    def _refuse_existing(self) -> None:
        if self.file.exists() and not self._replace:
            raise CannotWrite(f"{self.file} exists: give another name, or --replace")

    def _write_block(
        self, kind: BlockKind, content: bytes, group: GroupId = META_GROUP, number: int = 0
    ) -> None:
        self._write(block_head(kind, content, group=group, number=number).encode())
        self._write(content)

    def _write(self, content: bytes) -> None:
        left = memoryview(content)
        with self._translating_errors():
            while left:
                left = left[os.write(self._descriptor, left) :]
        self._checksum.update(content)
        self.size += len(content)

    def _discard(self) -> None:
        with contextlib.suppress(OSError):
            os.unlink(self._temporary)
        os.close(self._descriptor)
        self._descriptor = -1

    @contextlib.contextmanager
    def _translating_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise CannotWrite(f"{self.file} cannot be written: {error.strerror}") from error


def _parts_of(file: IO[bytes]) -> Iterator[bytes]:
    file.seek(0)
    return iter(partial(file.read, PART_SIZE), b"")


def _failpoint_error() -> OSError:
    return OSError(errno.EIO, "injected at a failpoint")


async def write_state(
    writer: BackupWriter,
    pieces: Iterable[bytes | SharedFile],
    digest: int,
    *,
    folder: Path,
    id: SnapshotId,
    group: GroupId,
    meta: SnapshotMeta,
    failpoints: Failpoints = INERT,
) -> Manifest:
    """Add a group to a backup from a serialized state, for which no node has a snapshot.

    The state is first written to `folder` as a snapshot, because the manifest must precede the parts in the backup.

    Raises:
        CannotWrite: the backup cannot be written.
        DiskError: `folder` cannot be written.
    """
    disk = LocalDisk(folder)
    try:
        snapshot = SnapshotWriter(
            with_failpoints(disk, failpoints),
            lambda manifest: None,
            id=id,
            cluster=writer.header.cluster,
            group=group,
            meta=meta,
            part_size=PART_SIZE,
        )
        for piece in pieces:
            await snapshot.write(piece)
        manifest = await snapshot.finish(digest)
        writer.add_manifest(manifest)
        for number, part in enumerate(manifest.parts, start=1):
            writer.add_part(manifest, number, await disk.read(manifest.part_name(number), 0, part.length))
        return manifest
    finally:
        await disk.close()


@contextlib.contextmanager
def scratch_folder(backup: Path) -> Iterator[Path]:
    """Create a temporary directory next to a backup that is being written.

    The lock on the backup keeps other processes out of the directory.
    """
    folder = backup.with_name(backup.name + ".state")
    shutil.rmtree(folder, ignore_errors=True)  # left by a process that was killed
    try:
        folder.mkdir(mode=FOLDER_MODE)  # as private as the backup
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
