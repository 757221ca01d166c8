"""Reads the log and snapshots on a simulated disk with the node's own recovery code, in zero virtual time.

The checks therefore see exactly what a node would recover if it started now.
"""

from collections.abc import Coroutine, Mapping
from typing import Any, NamedTuple, cast

import msgspec
import xxhash

from jepsen_like.sim.disk_image import DiskImage, Snapshot
from raftlog.core.entry import Entry
from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, GroupId
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import StreamReader
from raftlog.storage.disk import Disk
from raftlog.storage.errors import LogDamaged, StorageRefused
from raftlog.storage.segments.format import segment_name
from raftlog.storage.segments.group_index import GroupLog
from raftlog.storage.segments.records import decode_entry
from raftlog.storage.snapshots.manifest import Manifest, is_manifest
from raftlog.storage.snapshots.store import read_manifest
from raftlog.storage.wal.recovery import ExaminedLog, examine
from raftlog.testing.disk_contents import DiskContents


class ReadOnlyDisk:
    """The read methods of `Disk`, implemented without any waiting."""

    def __init__(self, platter: DiskContents) -> None:
        self._files = platter.names

    async def names(self) -> list[str]:
        return sorted(self._files)

    async def size(self, name: str) -> int:
        return len(self._files[name].cache)

    async def read(self, name: str, offset: int, length: int) -> bytes:
        return self._files[name].read(offset, length)


def _disk(platter: DiskContents) -> Disk:
    return cast(Disk, ReadOnlyDisk(platter))


def examine_platter(platter: DiskContents) -> ExaminedLog:
    """Return the log that recovery would find on a disk.

    Raises:
        LogDamaged, StorageRefused: recovery would reject the disk.
    """
    return run_without_waiting(examine(_disk(platter)))


def image_of(platter: DiskContents, group: GroupId = META_GROUP) -> DiskImage:
    """Return the log and newest intact snapshot that recovery would find for one group.

    Raises:
        LogDamaged, StorageRefused: recovery would reject the disk.
    """
    return content_of(platter).images[group]


class DiskContent(NamedTuple):
    """The group list and the per-group images that a node would recover from a disk."""

    listed: GroupList
    images: Mapping[GroupId, DiskImage]
    """The log and snapshot of each group that was created on this disk and has not been removed."""


def content_of(platter: DiskContents) -> DiskContent:
    """Return the group list on a disk, and each group's log and newest intact snapshot.

    Raises:
        LogDamaged, StorageRefused: recovery would reject the disk.
    """
    recovered = examine_platter(platter)
    newest = {stored.manifest.group: stored.snapshot for stored in snapshots_on(platter)}
    images = {}
    for group, log in sorted(recovered.groups.items()):
        entries = _entries(platter, log, log.base.last.index + 1)
        images[group] = DiskImage(log.base, log.hard_state, entries, newest.get(group), bool(log.impairment))
    return DiskContent(recovered.listed, images)


class StoredSnapshot(msgspec.Struct, frozen=True):
    """A snapshot on a disk whose checksums have all been verified."""

    manifest: Manifest
    snapshot: Snapshot
    """The checker's view. Its `state` hashes the whole stream, so equal states at one index have equal hashes."""


def snapshots_on(platter: DiskContents) -> list[StoredSnapshot]:
    """Return the intact snapshots on a disk, oldest first."""
    intact = [
        stored
        for name in sorted(platter.names)
        if is_manifest(name) and (stored := _read_snapshot(platter, name))
    ]
    return sorted(intact, key=lambda stored: (stored.snapshot.meta.last.index, stored.manifest.id))


def pieces_of(platter: DiskContents, manifest: Manifest) -> list[bytes | SharedFile]:
    """Return an intact snapshot as `Applier.restore` takes it: the shared files, and then the stream."""
    parts = [(name.endswith(".shared"), bytes(platter.names[name].cache)) for name in manifest.part_names]
    files = [SharedFile(content, len(content)) for is_shared, content in parts if is_shared]
    return [*files, *(content for is_shared, content in parts if not is_shared)]


def _read_snapshot(platter: DiskContents, name: str) -> StoredSnapshot | None:
    try:
        manifest = run_without_waiting(read_manifest(_disk(platter), None, name))
    except LogDamaged, StorageRefused:
        return None
    stream = xxhash.xxh3_64()
    contents = []
    for part, file in zip(manifest.parts, manifest.part_names, strict=True):
        content = bytes(platter.names[file].cache)
        if not part.matches(content):
            return None
        stream.update(content)
        contents.append(content)
    origin = StreamReader(contents).head().origin
    return StoredSnapshot(manifest, Snapshot(manifest.meta, manifest.digest, stream.intdigest(), origin))


def _entries(platter: DiskContents, log: GroupLog, first: int) -> list[Entry]:
    contents: dict[int, bytes] = {}
    entries = []
    for index in range(first, log.last.index + 1):
        place = log.location_of(index)
        if place.segment not in contents:
            contents[place.segment] = bytes(platter.names[segment_name(place.segment)].cache)
        entries.append(decode_entry(contents[place.segment], place.offset))
    return entries


def synced_content(platter: DiskContents) -> DiskContents:
    """Return the disk as the worst power failure would leave it, with only synced data."""
    return platter.worst_crash()


def run_without_waiting[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never suspends, and return its result."""
    try:
        work.send(None)
    except StopIteration as done:
        return done.value  # type: ignore[no-any-return]
    raise AssertionError(f"{work} waits for something")
