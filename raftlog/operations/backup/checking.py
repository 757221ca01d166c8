"""Verifies a backup file by reading all of it, and lists its contents; stops at the first damage.

`raftlog backup verify` does so, each restore before it writes, and a folder of backups before it removes an old one.
"""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from pathlib import Path

import msgspec

from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Micros
from raftlog.machine.naming import group_label
from raftlog.machine.saving.shared import SharedFile
from raftlog.machine.saving.snapshot import SnapshotHead, SnapshotRefused, StreamReader
from raftlog.machine.timer_table import is_chunk_of_timers
from raftlog.operations.backup.format import BackupDamaged, BackupRefused, Header
from raftlog.operations.backup.reading import BackupReader
from raftlog.storage.snapshots import Manifest


class GroupState(msgspec.Struct, frozen=True, kw_only=True):
    """One group in a backup."""

    group: GroupId
    last: EntryId
    """The last entry whose effect is in it."""
    log_time: Micros
    size: int
    """Bytes of its stream."""
    machines: tuple[tuple[str, int], ...]
    """Name and version of each machine; the session table is the first."""
    has_timers: bool = False
    """Whether timers are pending, which a restored cluster holds."""
    listed: GroupList = NO_GROUPS
    """Of group 0: the further groups of the cluster."""

    @property
    def machine(self) -> str:
        """Name of the user's machine."""
        return self.machines[-1][0]


class Contents(msgspec.Struct, frozen=True):
    """The contents of an undamaged backup."""

    header: Header
    groups: tuple[GroupState, ...]
    size: int
    """Bytes of the file."""

    @property
    def listed(self) -> GroupList:
        """The cluster's list of groups, with the names of their machines."""
        return next((each.listed for each in self.groups if each.group == META_GROUP), NO_GROUPS)

    def lines(self) -> Iterator[str]:
        """A line for each group, for people."""
        for each in self.groups:
            label = group_label(each.group, self.listed.name_of(each.group))
            yield f"{label}: {each.machine} at {each.last}, {each.size} bytes"


def check_backup(file: Path, on_read: Callable[[int], None] = lambda offset: None) -> Contents:
    """Read it all, down to the frames of the states; `on_read` is called with the bytes read so far.

    Raises:
        BackupRefused: it is no backup, of a later format, lacks a machine, or cannot be opened.
        BackupDamaged: it is not what was written; names the first damaged place.
    """
    try:
        with file.open("rb") as source:
            reader = BackupReader(source, str(file))
            groups = tuple(
                _state(file, reader, manifest, parts, on_read) for manifest, parts in reader.groups()
            )
    except OSError as error:
        raise BackupRefused(f"{file} cannot be read: {error.strerror}") from None
    contents = Contents(reader.header, groups, reader.offset)
    _check_groups(file, contents)
    return contents


def _check_groups(file: Path, contents: Contents) -> None:
    """An earlier release goes by the groups that nodes run, and not by the list."""
    listed, held = contents.listed, list(contents.header.groups)
    wanted = [META_GROUP, *(each.id for each in listed.groups)]
    if listed.changes and held != wanted:
        raise BackupRefused(
            f"the backup {file} holds the groups {held}, and its cluster had {wanted} "
            f"({', '.join(map(listed.name_of, wanted))}): take another one, with the release that the cluster runs"
        )


def _state(
    file: Path,
    reader: BackupReader,
    manifest: Manifest,
    parts: Iterator[bytes],
    on_read: Callable[[int], None],
) -> GroupState:
    def parts_with_progress() -> Iterator[bytes]:
        for part in parts:
            on_read(reader.offset)
            yield part

    content = parts_with_progress()
    try:
        head, has_timers = _read_stream(
            StreamReader(chain(_shared_files(manifest), islice(content, len(manifest.own))))
        )
    except SnapshotRefused as error:
        place = f"the state of group {manifest.group}"
        raise BackupDamaged(str(file), place, reader.offset, f"cannot be read: {error}") from None
    if (head.group, head.at, head.digest) != (manifest.group, manifest.meta.last, manifest.digest):
        reason = f"stands for {head.at} of group {head.group}, its manifest for {manifest.meta.last}"
        raise BackupDamaged(str(file), f"the state of group {manifest.group}", reader.offset, reason)
    for _ in content:
        pass  # the shared parts: reading them has checked them
    return GroupState(
        group=manifest.group,
        last=head.at,
        log_time=head.log_time,
        size=manifest.size,
        machines=head.machines,
        has_timers=has_timers,
        listed=head.groups or NO_GROUPS,
    )


def _shared_files(manifest: Manifest) -> Iterator[SharedFile]:
    """The shared parts, without their content: the stream may name no others."""
    for part in manifest.shared:
        assert isinstance(part.checksum, bytes), "shared parts have long checksums"
        yield SharedFile(b"", part.length, part.checksum)


def _read_stream(stream: StreamReader) -> tuple[SnapshotHead, bool]:
    """Its head, and whether it has timers."""
    head, has_timers = stream.head(), False
    for number, _ in enumerate(head.machines):
        for chunk in stream.parts_and_files():
            has_timers |= number == 0 and isinstance(chunk, bytes) and is_chunk_of_timers(chunk)
    stream.end()
    return head, has_timers
