"""`Snapshots`: finds, reads, adds and removes the snapshots in a data directory.

`Wal.open` opens the store along with the log. The node uses it to take, send and receive snapshots.

A snapshot's *own* parts hold its byte stream. A *shared part* is an immutable file of the state machine, which several
snapshots may list. A *spare* is the second copy of a shared part, which a group's only node keeps against damage.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Self

from raftlog.core.ids import ClusterId, GroupId, Micros
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.storage.atomic_write import TEMPORARY, remove_files
from raftlog.storage.disk import Disk, DiskError
from raftlog.storage.errors import Damage, LogDamaged, quarantine_name
from raftlog.storage.failpoints import at_step
from raftlog.storage.snapshots.manifest import (
    Manifest,
    SnapshotId,
    decode_manifest,
    is_manifest,
    is_part,
    is_shared,
    is_spare,
    parse_snapshot_id,
)
from raftlog.storage.snapshots.shared_parts import SharedParts
from raftlog.storage.snapshots.spares import Spares
from raftlog.storage.snapshots.writer import (
    SnapshotReceiver,
    SnapshotWriter,
    commit_snapshot,
    discard_snapshot,
)

PART_SIZE = 8 << 20
"""The default size of a snapshot part in bytes. A writer buffers this much, and a broken transfer loses this much."""


HOLD_TIME: Micros = 60_000_000
"""How long a snapshot is kept after a piece of it was sent to another node."""
MAX_HELD = 4
"""The max number of older snapshots per group that are kept because other nodes are fetching them."""


class SnapshotDamaged(LogDamaged):
    """A snapshot's synced data is missing or corrupt, so the state must come from elsewhere."""


class Snapshots:
    """The complete snapshots of all groups in one data directory.

    One task per group writes at a time. Reads may run concurrently, even while a snapshot is being dropped.

    An *export* is a snapshot for backups and archives only. Its manifest is never written, so no release starts
    from an export, and the next start removes its parts as leftovers.

    Invariants:
    - the snapshot that `newest` returns is durable, and stays until a newer snapshot of its group is durable;
    - a manifest is removed before its parts, so no manifest on disk names a removed file;
    - shared parts stay while there is no snapshot, because the next snapshot will come from another node and
      probably lists them. A node that is short of space removes them anyway.
    """

    def __init__(
        self,
        disk: Disk,
        cluster: ClusterId,
        *,
        entropy: Callable[[], int],
        part_size: int,
    ) -> None:
        self._disk = disk
        self._cluster = cluster
        self._entropy = entropy
        self._part_size = part_size
        self._shared = SharedParts(disk)
        self._spares = Spares(disk, ())
        self._groups: dict[GroupId, list[Manifest]] = {}
        self._exports: list[Manifest] = []
        self._damage: list[Damage] = []
        self._damage_in_place: list[Damage] = []
        """The damage in files that have not been quarantined yet."""
        self._read_errors: dict[str, DiskError] = {}
        self._half_removed: dict[SnapshotId, Manifest] = {}
        """Dropped snapshots whose manifests may still be on disk, where the next start would find them."""
        self._failed_removals: dict[SnapshotId, Manifest] = {}
        """The half-removed snapshots whose removal `keep_newest` retries."""
        self._sent_at: dict[SnapshotId, Micros] = {}
        """When a piece of each snapshot was last sent to another node."""

    @classmethod
    async def open(
        cls,
        disk: Disk,
        cluster: ClusterId,
        *,
        entropy: Callable[[], int],
        part_size: int = PART_SIZE,
    ) -> Self:
        """Load the directory's snapshots, quarantine the damaged ones, and remove leftover files.

        Checks each manifest and that its parts exist. A part's content is checked when it is read. A manifest whose
        read fails with an I/O error is left in place and reported by `read_error`.

        Raises:
            StorageRefused: a manifest has a later format version.
            DiskError: a disk operation failed.
        """
        store = cls(disk, cluster, entropy=entropy, part_size=part_size)
        names = await disk.names()
        store._shared.add_existing(names)
        store._spares = Spares(disk, names)
        for name in names:
            if is_manifest(name):
                await store._open_manifest(name, names)
        await store._remove_leftovers()
        return store

    async def _open_manifest(self, name: str, names: list[str]) -> None:
        try:
            manifest = await read_manifest(self._disk, self._cluster, name)
        except LogDamaged as error:
            self._add_damage(error.damage)
            if await self.repair():
                await self._open_manifest(name, names)
                return
            await self._quarantine_files((*_parts_of(name, names), *self._damaged_shared), name)
        except DiskError as error:
            self._read_errors[name] = error
        else:
            self.add(manifest)

    @property
    def read_error(self) -> DiskError | None:
        """The I/O error of a manifest that `open` could not read, or None if all manifests were read."""
        return next(iter(self._read_errors.values()), None)

    async def quarantine_unreadable(self) -> None:
        """Quarantine the snapshots whose manifests `open` could not read. Raises DiskError if that fails too."""
        for name, error in self._read_errors.items():
            self._damage.append(Damage(name, 0, str(error)))
            await self._quarantine_files(_parts_of(name, await self._disk.names()), name)
        self._read_errors.clear()

    async def _remove_leftovers(self) -> None:
        names, listed = await self._disk.names(), self._listed
        temporary = {name: name.removesuffix(TEMPORARY) for name in names if name.endswith(TEMPORARY)}
        unfinished = [
            name
            for name, final_name in temporary.items()
            if is_manifest(final_name) or is_shared(final_name) or is_spare(final_name)
        ]
        unreadable_ids = {parse_snapshot_id(name) for name in self._read_errors}
        parts = [name for name in names if is_part(name) and name not in listed]
        leftovers = [name for name in parts if parse_snapshot_id(name) not in unreadable_ids] + unfinished
        await remove_files(at_step(self._disk, "snapshot.leftovers"), leftovers)
        await self.remove_unlisted()

    async def remove_unlisted(self, *, even_without_snapshots: bool = False) -> None:
        """Remove the shared parts that no snapshot lists, unless an unreadable manifest might list them.

        A directory with no snapshot keeps its shared parts, unless `even_without_snapshots` is set. Raises DiskError.
        """
        if (even_without_snapshots or any(self._groups.values())) and not self._read_errors:
            half_removed_parts = {
                name for manifest in self._half_removed.values() for name in manifest.part_names
            }
            await self._shared.remove_all_except(self._listed | half_removed_parts)
            await self._spares.remove(lambda part: part not in self._shared)

    # -- queries

    @property
    def _all_manifests(self) -> list[Manifest]:
        return [manifest for manifests in self._groups.values() for manifest in manifests]

    @property
    def _listed(self) -> set[str]:
        """The file names of the parts of all snapshots and exports."""
        return {name for manifest in (*self._all_manifests, *self._exports) for name in manifest.part_names}

    @property
    def _damaged_shared(self) -> list[str]:
        """The file names of damaged shared parts that have not been quarantined yet."""
        return sorted({damage.file for damage in self._damage_in_place if damage.file in self._shared})

    def newest(self, group: GroupId) -> Manifest | None:
        """Return a group's newest snapshot, or None if it has none."""
        manifests = self._groups.get(group)
        return manifests[-1] if manifests else None

    def all(self, group: GroupId) -> tuple[Manifest, ...]:
        """Return all snapshots of a group, newest last."""
        return tuple(self._groups.get(group, ()))

    def find(self, id: SnapshotId) -> Manifest | None:
        """Return the snapshot with the given id, or None if the directory does not have it."""
        return next((manifest for manifest in self._all_manifests if manifest.id == id), None)

    def exports(self, group: GroupId) -> tuple[Manifest, ...]:
        """Return the exports of a group, newest last."""
        return tuple(manifest for manifest in self._exports if manifest.group == group)

    @property
    def damage(self) -> tuple[Damage, ...]:
        """The damage found in snapshots since the directory was opened."""
        return tuple(self._damage)

    @property
    def listed_damage(self) -> tuple[Damage, ...]:
        """The damage in files that snapshots still list."""
        listed = self._listed
        return tuple(damage for damage in self._damage_in_place if damage.file in listed)

    @property
    def size(self) -> int:
        """The total size of all snapshots on disk in bytes, without manifests. Shared parts count once."""
        files = {name: part.length for manifest in self._all_manifests for name, part in manifest.files}
        return sum(files.values())

    def size_of(self, group: GroupId) -> int:
        """Return the bytes of a group's snapshots, exports and second copies."""
        manifests = (*self.all(group), *self.exports(group))
        files = {name: part.length for manifest in manifests for name, part in manifest.files}
        return sum(length * (1 + (name in self._spares)) for name, length in files.items())

    # -- reading

    async def part(self, manifest: Manifest, number: int) -> bytes:
        """Read and verify a snapshot part, numbered from 1.

        Raises:
            SnapshotDamaged: the part is missing or fails its checksum.
            DiskError: the read failed, or the snapshot was dropped.
        """
        part = manifest.parts[number - 1]
        content = await self._read(manifest, number, lambda name: self._disk.read(name, 0, part.length))
        if not part.matches(content):
            raise self._damaged(manifest, number, "the part does not match its checksum")
        return content

    async def check(self, manifest: Manifest, number: int) -> None:
        """Verify the checksum of a snapshot part, numbered from 1.

        Raises:
            SnapshotDamaged: the part is missing or corrupt, or is a shared part that exists but fails two reads.
            DiskError: the read failed, or the snapshot was dropped.
        """
        part, name = manifest.parts[number - 1], manifest.part_name(number)
        if not part.is_shared:
            await self.part(manifest, number)
            return
        try:
            try:
                checksum = await self._read(manifest, number, self._disk.checksum)
            except DiskError:  # a passing error must not cost the node all snapshots that share the file
                checksum = await self._read(manifest, number, self._disk.checksum)
        except DiskError as error:
            if name not in await self._disk.names():
                raise
            raise self._damaged(manifest, number, f"the file cannot be read: {error}") from None
        if checksum != part.checksum:
            raise self._damaged(manifest, number, "the file does not match its checksum")

    async def _read(self, manifest: Manifest, number: int, read: Callable[[str], Awaitable[bytes]]) -> bytes:
        name = manifest.part_name(number)
        try:
            return await read(name)
        except DiskError:
            if manifest in self.all(manifest.group) and name not in await self._disk.names():
                raise self._damaged(manifest, number, "the file is missing") from None
            raise

    def _damaged(self, manifest: Manifest, number: int, reason: str) -> SnapshotDamaged:
        damage = Damage(manifest.part_name(number), 0, reason, f"group {manifest.group}: {manifest}")
        if damage not in self._damage_in_place:
            self._add_damage(damage)
        return SnapshotDamaged(damage)

    def _add_damage(self, damage: Damage) -> None:
        self._damage.append(damage)
        self._damage_in_place.append(damage)

    async def verify(self, manifest: Manifest, *, shared: bool = True) -> None:
        """Verify all parts of a snapshot, or only the unshared parts. Raises SnapshotDamaged or DiskError."""
        for number in range(1, len(manifest.parts if shared else manifest.own) + 1):
            await self.check(manifest, number)

    async def piece(self, manifest: Manifest, number: int, offset: int, length: int) -> bytes:
        """Read a byte range of a snapshot part without verifying it. The receiver verifies the complete part.

        Raises:
            DiskError: the read failed, or the snapshot was dropped.
        """
        # The offset comes from a request. No file is this long, and the system call takes a signed number.
        return await self._disk.read(manifest.part_name(number), min(offset, 1 << 62), length)

    async def stream(self, manifest: Manifest) -> AsyncIterator[bytes | SharedFile]:
        """Yield a snapshot's shared parts as files, and then its byte stream, one verified part at a time.

        Shared parts that the state machine can link are neither read nor verified: call `check` for those. Raises
        SnapshotDamaged or DiskError like `part`.
        """
        first = len(manifest.own) + 1
        for number, part in enumerate(manifest.shared, start=first):
            assert isinstance(part.checksum, bytes), "shared parts have long checksums"
            source = self._disk.path(manifest.part_name(number)) or await self.part(manifest, number)
            yield SharedFile(source, part.length, part.checksum)
        for number in range(1, first):
            yield await self.part(manifest, number)

    # -- spares: second copies of shared parts

    def has_spare(self, part: str) -> bool:
        """Return whether the shared part with this file name has a second copy."""
        return part in self._spares

    async def find_damage(self, manifest: Manifest, spares: Spares) -> tuple[list[Damage], bool]:
        """Return the damage in a stopped node's snapshot, and whether a start can use it with the second copies."""
        found = []
        for number in range(1, len(manifest.parts) + 1):
            try:
                await self.check(manifest, number)
            except SnapshotDamaged as error:
                found.append(error.damage)
                if not await spares.is_intact(error.damage.file):
                    return found, False
        return found, True

    async def add_spares(self, manifest: Manifest) -> None:
        """Give each shared part of a snapshot a second copy. Raises SnapshotDamaged or DiskError."""
        for number in range(len(manifest.own) + 1, len(manifest.parts) + 1):
            if not await self._spares.add(manifest.part_name(number)):
                await self.check(manifest, number)

    async def remove_spares(self, manifest: Manifest) -> None:
        """Remove the second copies of a snapshot's shared parts, each once its part has proved intact.

        Raises:
            SnapshotDamaged, DiskError: a part is damaged or unreadable, and keeps its copy.
        """
        for number, name in enumerate(manifest.part_names, start=1):
            if name in self._spares:
                await self.check(manifest, number)
                await self._spares.remove(name.__eq__)

    async def remove_old_spares(self) -> None:
        """Remove the second copies of the parts that no group's newest snapshot lists. Raises DiskError."""
        needed = {
            name for manifests in self._groups.values() if manifests for name in manifests[-1].part_names
        }
        await self._spares.remove(lambda part: part not in needed)

    async def renew_spare(self, part: str) -> bool:
        """Verify the second copy of a shared part, if it has one, and return whether it had to be made again."""
        if not await self._spares.is_damaged(part):
            return False
        await self._spares.remove(part.__eq__)
        return await self._spares.add(part)

    async def repair(self) -> bool:
        """Replace the damaged shared parts with their second copies, and return whether any was. Raises DiskError."""
        damaged = sorted({damage.file for damage in self._damage_in_place})
        repaired = [name for name in damaged if name in self._spares and await self._spares.restore(name)]
        self._shared.remember(repaired)
        self._damage_in_place = [damage for damage in self._damage_in_place if damage.file not in repaired]
        return bool(repaired)

    # -- writing

    def new_id(self) -> SnapshotId:
        """Generate the id for a new snapshot."""
        return SnapshotId(self._entropy())

    @property
    def cluster(self) -> ClusterId:
        """The cluster that the snapshots belong to."""
        return self._cluster

    @property
    def part_size(self) -> int:
        """The part size of new snapshots, in bytes."""
        return self._part_size

    def begin(self, group: GroupId, meta: SnapshotMeta, id: SnapshotId | None = None) -> SnapshotWriter:
        """Start writing a snapshot of this node's own state."""
        return SnapshotWriter(
            self._disk,
            self.add,
            id=id or self.new_id(),
            cluster=self._cluster,
            group=group,
            meta=meta,
            part_size=self._part_size,
            shared=self._shared,
        )

    def receive(self, manifest: Manifest) -> SnapshotReceiver:
        """Start receiving a snapshot from another node. The directory must not have that snapshot yet (see `find`).

        Raises:
            LogDamaged: the snapshot belongs to another cluster.
        """
        if manifest.cluster != self._cluster:
            raise LogDamaged(Damage(manifest.name, 0, f"a snapshot of cluster {manifest.cluster:016x}"))
        assert self.find(manifest.id) is None, (
            f"{manifest} is here: to receive it again would remove it first"
        )
        # A retry would remove the new files, which have the same names.
        self._failed_removals.pop(manifest.id, None)
        return SnapshotReceiver(self._disk, self.add, manifest, self._shared)

    async def adopt(self, manifest: Manifest) -> None:
        """Commit a snapshot whose parts another process has written and synced here, under an id from `new_id`.

        Raises:
            LogDamaged: parts are missing or have the wrong length. Nothing was changed.
            DiskFull, DiskError: the snapshot may not be durable. Clean up with `remove_attempt`.
        """
        assert manifest.cluster == self._cluster, f"{manifest} is of cluster {manifest.cluster:016x}"
        await check_parts(self._disk, manifest)
        await commit_snapshot(self._disk, manifest)
        self.add(manifest)

    async def remove_attempt(self, id: SnapshotId) -> None:
        """Remove all files of a snapshot that was never completed.

        Raises:
            DiskError: a removal failed. The next start removes the rest.
        """
        assert self.find(id) is None, f"snapshot {id} is in use"
        self._shared.unfinished.discard(id)
        names = [
            name
            for name in await self._disk.names()
            if parse_snapshot_id(name.removesuffix(TEMPORARY)) == str(id)
        ]
        manifests = [name for name in names if not is_part(name)]
        await remove_files(self._disk, manifests)
        await remove_files(self._disk, [name for name in names if is_part(name)])
        await self.remove_unlisted()  # its links would keep replaced files on a full disk

    def add(self, manifest: Manifest) -> None:
        """Register a snapshot that has become durable."""
        manifests = self._groups.setdefault(manifest.group, [])
        manifests.append(manifest)
        manifests.sort(key=lambda snapshot: (snapshot.meta.last.index, snapshot.id))

    def add_export(self, manifest: Manifest) -> None:
        """Register a snapshot whose parts are written as an export, instead of committing it."""
        self._exports.append(manifest)
        self._shared.unfinished.discard(manifest.id)

    # -- removal

    async def remove_exports(self, group: GroupId, *, now: Micros | None = None) -> None:
        """Remove a group's exports. If `now` is given, those that are being read stay, as in `keep_newest`.

        Raises:
            DiskError: a removal failed. The next start removes the rest.
        """
        held = () if now is None else self._held(self.exports(group), now)
        expired = [manifest for manifest in self.exports(group) if manifest not in held]
        self._exports = [manifest for manifest in self._exports if manifest not in expired]
        for manifest in expired:
            self._sent_at.pop(manifest.id, None)
            await self.remove_attempt(manifest.id)
        if expired:
            await self.remove_unlisted(even_without_snapshots=True)

    def record_sent(self, manifest: Manifest, now: Micros) -> None:
        """Record that data of a snapshot was sent to a peer, so that `keep_newest` retains the snapshot for a while."""
        self._sent_at[manifest.id] = now

    async def keep_newest(
        self, group: GroupId, count: int = 1, *, now: Micros | None = None, also: Manifest | None = None
    ) -> None:
        """Remove all except the newest `count` snapshots of a group, and the snapshot `also`.

        If `now` is given, snapshots that were sent to a peer within the last `HOLD_TIME` are kept too, up to the
        `MAX_HELD` sent most recently. Otherwise a transfer that outlasts the snapshot interval would never finish.

        Raises:
            DiskError: a removal failed. The next call removes the leftovers.
        """
        assert count >= 1, "the newest snapshot is what the log relies on"
        await self.remove_exports(group, now=now)
        older = [manifest for manifest in self.all(group)[:-count] if manifest != also]
        held = () if now is None else self._held(older, now)
        for manifest in older:
            if manifest in held:
                continue
            self._sent_at.pop(manifest.id, None)
            await self._discard(manifest)
        while failed := [manifest for manifest in self._failed_removals.values() if manifest.group == group]:
            await self._discard(failed[0])
        await self.remove_unlisted()

    def _held(self, older: Iterable[Manifest], now: Micros) -> list[Manifest]:
        recent = [
            manifest
            for manifest in older
            if manifest.id in self._sent_at and now < self._sent_at[manifest.id] + HOLD_TIME
        ]
        return sorted(recent, key=lambda manifest: self._sent_at[manifest.id])[-MAX_HELD:]

    async def drop(self, manifest: Manifest) -> None:
        """Remove a snapshot that is no longer needed, even if it is the newest.

        Raises:
            DiskError: a removal failed. The snapshot is out of use, but the next start may find it again.
        """
        if manifest in self._groups.get(manifest.group, []):
            await self._discard(manifest)
            await self.remove_unlisted()

    async def remove_groups(self, has_ended: Callable[[GroupId], bool]) -> None:
        """Remove all snapshots of the groups that have ended.

        Raises:
            DiskError: a removal failed. The next call removes the rest.
        """
        for group in filter(has_ended, sorted({manifest.group for manifest in self._exports})):
            await self.remove_exports(group)
        ended = [
            manifest
            for manifest in (*self._half_removed.values(), *self._all_manifests)
            if has_ended(manifest.group)
        ]
        for manifest in ended:
            await self._discard(manifest)
        if ended:
            await self.remove_unlisted(even_without_snapshots=True)

    async def _discard(self, manifest: Manifest) -> None:
        if manifest in self._groups[manifest.group]:
            self._groups[manifest.group].remove(manifest)
        self._half_removed[manifest.id] = manifest
        self._failed_removals.pop(manifest.id, None)
        try:
            await discard_snapshot(self._disk, manifest.name, manifest.own_names)
        except DiskError:
            self._failed_removals[manifest.id] = manifest
            raise
        self._half_removed.pop(manifest.id, None)

    async def quarantine(self, manifest: Manifest, reason: str = "") -> None:
        """Take a damaged snapshot out of use, and rename its files to `*.bad` for the operator. Idempotent.

        A damaged shared part takes every snapshot that lists it out of use. Intact shared parts stay for the other
        snapshots. Pass `reason` if the damage was not found by a read through this store.

        Raises:
            DiskError: a rename failed. The snapshot is out of use, but the next start finds it again.
        """
        shared = self._damaged_shared
        affected = [
            snapshot
            for snapshot in self._all_manifests
            if snapshot == manifest or not set(shared).isdisjoint(snapshot.part_names)
        ]
        for damaged in affected:
            self._groups[damaged.group].remove(damaged)
            if reason:
                self._damage.append(Damage(damaged.name, 0, reason, f"group {damaged.group}: {damaged}"))
        for damaged in affected:
            await self._quarantine_files((*damaged.own_names, *shared), damaged.name)
            shared = []

    async def _quarantine_files(self, parts: Iterable[str], manifest: str) -> None:
        """Rename a snapshot's files to `*.bad`, the manifest last: a start would remove parts without a manifest."""
        disk, names = at_step(self._disk, "snapshot.quarantine"), await self._disk.names()
        for name in (*parts, manifest):
            if name in names:
                if name == manifest:
                    await self._disk.sync_names()
                await disk.rename(name, quarantine_name(name, names))
            self._shared.forget(name)
        await disk.sync_names()
        remaining = await self._disk.names()  # another node may send a file again that has the same name
        self._damage_in_place = [damage for damage in self._damage_in_place if damage.file in remaining]


def _parts_of(manifest: str, names: list[str]) -> list[str]:
    return [
        name for name in names if is_part(name) and parse_snapshot_id(name) == parse_snapshot_id(manifest)
    ]


async def read_manifest(disk: Disk, cluster: ClusterId | None, name: str) -> Manifest:
    """Read a manifest and check that its parts exist. If `cluster` is given, the snapshot must belong to it.

    Raises:
        LogDamaged: the manifest is corrupt or misplaced, or a part is missing or has the wrong length.
        StorageRefused: the manifest has a later format version.
        DiskError: a read failed.
    """
    manifest = decode_manifest(await disk.read(name, 0, await disk.size(name)), name)
    if manifest.name != name or cluster not in (None, manifest.cluster):
        reason = f"it holds {manifest.name} of cluster {manifest.cluster:016x}"
        raise LogDamaged(Damage(name, 0, reason, f"group {manifest.group}: {manifest}"))
    await check_parts(disk, manifest)
    return manifest


async def check_parts(disk: Disk, manifest: Manifest) -> None:
    """Check that all parts of a snapshot exist with the right length, without reading them.

    Raises:
        LogDamaged: a part is missing or has the wrong length.
        DiskError: a disk operation failed.
    """
    names = await disk.names()
    for part, file in zip(manifest.parts, manifest.part_names, strict=True):
        size = await disk.size(file) if file in names else None
        if size != part.length:
            reason = "the file is missing" if size is None else f"it has {size} bytes and had {part.length}"
            raise LogDamaged(Damage(file, size or 0, reason, f"group {manifest.group}: {manifest}"))
