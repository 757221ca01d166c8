"""Writers for snapshots: `SnapshotWriter` for a node's own state, `SnapshotReceiver` for a peer's snapshot.

`Snapshots` creates both. Backups and the process that builds snapshots create their own writers. The functions here
write and remove snapshot files in a crash-safe order, and `raftlog restore` uses them too.
"""

from collections.abc import Callable, Iterable
from typing import TypeAlias

import xxhash

from raftlog.core.ids import ClusterId, GroupId
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.storage.atomic_write import TEMPORARY, remove_files, write_file
from raftlog.storage.disk import Disk
from raftlog.storage.errors import Damage, LogDamaged
from raftlog.storage.failpoints import at_step, reach
from raftlog.storage.snapshots.manifest import (
    Manifest,
    SnapshotId,
    SnapshotPart,
    encode_manifest,
    manifest_name,
    part_name,
)
from raftlog.storage.snapshots.shared_parts import SharedParts


async def write_snapshot_part(disk: Disk, name: str, content: bytes) -> None:
    """Write and sync a snapshot part. Its name is not durable until the directory is synced."""
    if name in await disk.names():
        await disk.remove(name)  # left by a failed attempt
    await at_step(disk, "snapshot.part").add(name, content)


async def commit_snapshot(disk: Disk, manifest: Manifest) -> None:
    """Commit a snapshot: sync the names of its parts, then write its manifest atomically."""
    await reach(disk, "snapshot.before_parts_sync")
    await disk.sync_names()
    await write_file(at_step(disk, "snapshot"), manifest.name, [encode_manifest(manifest)])


async def discard_snapshot(disk: Disk, manifest: str, parts: Iterable[str]) -> None:
    """Remove a complete or partial snapshot. The manifest is durably removed first, so it never lacks parts."""
    await reach(disk, "snapshot.drop.before_manifest")
    existing = set(await disk.names())
    await remove_files(disk, sorted(existing & {manifest, manifest + TEMPORARY}))
    await reach(disk, "snapshot.drop.before_parts")
    await remove_files(disk, sorted(existing & set(parts)))


OnDurable: TypeAlias = Callable[[Manifest], None]
"""A callback that receives a snapshot's manifest once the snapshot is durable."""


class SnapshotWriter:
    """Splits the byte stream of one snapshot into part files, buffering at most one part in memory.

    End with `commit` or `abandon`. A crash before `commit` returns leaves either the whole snapshot or leftovers
    that the next start removes.
    """

    def __init__(
        self,
        disk: Disk,
        on_durable: OnDurable,
        *,
        id: SnapshotId,
        cluster: ClusterId,
        group: GroupId,
        meta: SnapshotMeta,
        part_size: int,
        shared: SharedParts | None = None,
    ) -> None:
        """Start a snapshot. Omit `shared` only if the directory has no other snapshots."""
        self._disk = disk
        self._on_durable = on_durable
        self._id = id
        self._cluster = cluster
        self._group = group
        self._meta = meta
        self._part_size = part_size
        self._pieces: list[bytes] = []
        self._buffered_bytes = 0
        self._parts: list[SnapshotPart] = []
        self._shared = shared or SharedParts(disk)
        self._shared.unfinished.add(id)
        self._listed: dict[bytes, SnapshotPart] = {}
        """The shared parts, by checksum."""

    async def write(self, piece: bytes | SharedFile) -> None:
        """Append bytes to the snapshot's stream, or add a shared file to which the stream refers.

        Raises:
            DiskFull: there is no space for the next part.
            DiskError: a disk operation failed.
        """
        if isinstance(piece, SharedFile):
            if piece.checksum not in self._listed:
                self._listed[piece.checksum] = await self._shared.add(piece)
            return
        start = 0
        while start < len(piece):
            taken = min(len(piece) - start, self._part_size - self._buffered_bytes)
            self._pieces.append(piece[start : start + taken])
            self._buffered_bytes += taken
            start += taken
            if self._buffered_bytes == self._part_size:
                await self._flush()

    async def commit(self, digest: int) -> Manifest:
        """Make the snapshot durable atomically. `digest` is the state machine's digest at the last entry.

        Raises:
            DiskFull, DiskError: the snapshot may not be durable. Call `abandon`.
        """
        manifest = await self.finish(digest)
        await commit_snapshot(self._disk, manifest)
        self._on_durable(manifest)
        self._shared.unfinished.discard(self._id)
        return manifest

    async def finish(self, digest: int) -> Manifest:
        """Write the last part and return the manifest without storing it, for another process to commit.

        Raises:
            DiskFull, DiskError: the last part could not be written.
        """
        await self._flush()
        assert self._parts, "a snapshot cannot be empty"
        return Manifest(
            id=self._id,
            cluster=self._cluster,
            group=self._group,
            meta=self._meta,
            digest=digest,
            parts=(*self._parts, *self._listed.values()),
        )

    async def abandon(self) -> None:
        """Remove the files written so far. Must not be called after a successful `commit`.

        Raises:
            DiskError: a removal failed. The next start removes the leftovers, unless they are a complete snapshot.
        """
        parts = [part_name(self._id, number + 1) for number in range(len(self._parts) + 1)]
        self._shared.unfinished.discard(self._id)
        await discard_snapshot(self._disk, manifest_name(self._meta.last, self._id), parts)

    async def _flush(self) -> None:
        if not self._buffered_bytes:
            return
        content = b"".join(self._pieces)
        self._pieces, self._buffered_bytes = [], 0
        name = part_name(self._id, len(self._parts) + 1)
        await write_snapshot_part(self._disk, name, content)
        self._parts.append(SnapshotPart(len(content), xxhash.xxh3_64_intdigest(content)))


class SnapshotReceiver:
    """Verifies and stores the parts of another node's snapshot, in any order.

    A broken connection loses at most the part in transit, and `missing` lists the parts still needed. If the
    transfer is abandoned, shared parts stay until a snapshot is taken or received, which will probably list them.
    """

    def __init__(
        self,
        disk: Disk,
        on_durable: OnDurable,
        manifest: Manifest,
        shared: SharedParts,
    ) -> None:
        """Start a transfer. Shared parts that the directory already has count as received."""
        self._disk = disk
        self._on_durable = on_durable
        self.manifest = manifest
        self._shared = shared
        self._shared.unfinished.add(manifest.id)
        self._received = {
            number for number, name in enumerate(manifest.part_names, start=1) if name in shared
        }

    @property
    def missing(self) -> list[int]:
        """The numbers of the parts not yet received, in order."""
        return [number for number in range(1, len(self.manifest.parts) + 1) if number not in self._received]

    async def store_part(self, number: int, content: bytes) -> None:
        """Verify and store a received part, numbered from 1.

        Raises:
            LogDamaged: the content does not match the manifest. Nothing was written.
            DiskFull, DiskError: the part could not be written.
        """
        name = self.manifest.part_name(number)
        if not 1 <= number <= len(self.manifest.parts):
            raise LogDamaged(
                Damage(name, 0, f"a snapshot of {len(self.manifest.parts)} parts has no such part")
            )
        part = self.manifest.parts[number - 1]
        if part.is_shared:
            await self._shared.store(part, content)
            self._received.add(number)
            return
        if not part.matches(content):
            raise LogDamaged(Damage(name, 0, f"the {len(content)} bytes received do not match the manifest"))
        if number not in self._received:
            await write_snapshot_part(self._disk, name, content)
            self._received.add(number)

    async def commit(self) -> Manifest:
        """Make the received snapshot durable atomically.

        Raises:
            DiskFull, DiskError: the snapshot may not be durable. Call `abandon`.
        """
        assert not self.missing, f"parts {self.missing} have not been received"
        await commit_snapshot(self._disk, self.manifest)
        self._on_durable(self.manifest)
        self._shared.unfinished.discard(self.manifest.id)
        return self.manifest

    async def abandon(self) -> None:
        """Remove the unshared parts received so far, unless `commit` has succeeded. Raises DiskError on failure."""
        self._shared.unfinished.discard(self.manifest.id)
        await discard_snapshot(self._disk, self.manifest.name, self.manifest.own_names)
