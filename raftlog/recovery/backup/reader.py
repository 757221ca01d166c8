"""Reads and verifies backup files.

`BackupReader` streams a file and checks every checksum, for restores and exports. `check_backup` also decodes the
framing of each state, stops at the first damage, and lists the contents. It runs for `raftlog backup verify`,
before each restore, and before rotation removes an old backup.
"""

from collections.abc import Callable, Iterator
from itertools import chain, islice
from pathlib import Path
from typing import BinaryIO

import msgspec
import xxhash

from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Micros
from raftlog.core.versions import LEVEL, Versions
from raftlog.machine.builtin.outbox import has_unhandled_events
from raftlog.machine.builtin.secret_table import hash_seed_in
from raftlog.machine.builtin.timer_table import is_chunk_of_timers
from raftlog.machine.routing.naming import group_label
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused, StreamReader
from raftlog.machine.seal import Seal
from raftlog.recovery.backup.format import (
    BLOCK_HEAD,
    CHECKSUM,
    FORMAT,
    HEADER_PREFIX,
    MAGIC,
    MAX_HEADER,
    BackupDamaged,
    BackupRefused,
    BlockHead,
    BlockKind,
    Header,
    decode_block_head,
)
from raftlog.recovery.backup.splits import has_lost_keys, required_entry
from raftlog.storage.errors import LogDamaged, StorageRefused
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import decode_manifest

_ANY_VERSION = 1 << 32
"""A command version that accepts every backup. The real version is checked when a node starts with the state."""


class BackupReader:
    """A streaming reader of a backup file, which holds one part in memory at a time.

    Invariant: `_checksum` is the checksum of the bytes before `offset`, unless `manifests` has skipped some.
    """

    def __init__(self, source: BinaryIO, name: str) -> None:
        """Read the file's header. `name` identifies the file in error messages.

        Raises:
            BackupRefused: the file is not a backup, or has a later format.
            BackupDamaged: the header is corrupt.
        """
        self._source = source
        self._name = name
        self._checksum = xxhash.xxh3_64()
        self.offset = 0
        """The number of bytes read so far."""
        self.header = self._header()

    def groups(self) -> Iterator[tuple[Manifest, Iterator[bytes]]]:
        """Yield each group's manifest and an iterator of its parts, which must be exhausted before the next group.

        Raises:
            BackupDamaged: the file is corrupt. The data yielded so far is intact, but incomplete.
            BackupRefused: a manifest has a later format.
        """
        for group in self.header.groups:
            manifest = self._manifest(group)
            parts = self._parts(manifest)
            yield manifest, parts
            assert next(parts, None) is None, f"parts of group {group} were left unread"
        self._end()

    def manifests(self) -> Iterator[Manifest]:
        """Yield only the manifests, seeking past the snapshots' contents.

        Use either this method or `groups`; both raise the same errors.
        """
        for group in self.header.groups:
            manifest = self._manifest(group)
            yield manifest
            self.offset = self._source.seek(
                self.offset + sum(BLOCK_HEAD + part.length for part in manifest.parts)
            )

    def parts_after(self, manifest: Manifest) -> Iterator[bytes]:
        """Yield the parts of the manifest that `manifests` has just yielded. `manifests` cannot continue afterwards."""
        return self._parts(manifest)

    def _header(self) -> Header:
        fixed = self._source.read(HEADER_PREFIX.size)
        if fixed[:8] != MAGIC[: len(fixed)] or not fixed:
            raise BackupRefused(f"{self._name} is not a raftlog backup")
        if len(fixed) < HEADER_PREFIX.size:
            raise self._truncated("the header", len(fixed))
        _, version, length = HEADER_PREFIX.unpack(fixed)
        if not 1 <= version <= FORMAT:
            raise BackupRefused(
                f"the backup {self._name} has format version {version}, this program reads 1 and "
                f"{FORMAT}: use the release that wrote it, or a later one"
            )
        if length > MAX_HEADER:
            raise self._damaged("the header", f"cannot have {length} bytes")
        rest = self._source.read(length + CHECKSUM.size)
        if len(rest) < length + CHECKSUM.size:
            raise self._truncated("the header", len(fixed) + len(rest))
        if CHECKSUM.unpack_from(rest, length)[0] != xxhash.xxh3_64_intdigest(fixed + rest[:length]):
            raise self._damaged("the header", "does not match its checksum")
        self._advance(fixed + rest)
        try:
            return msgspec.msgpack.decode(rest[:length], type=Header)
        except (ValueError, RecursionError) as error:
            raise self._damaged("the header", f"cannot be read: {error}") from None

    def _manifest(self, group: GroupId) -> Manifest:
        place, start = f"the manifest of group {group}", self.offset
        content = self._block(BlockKind.MANIFEST, place, group=group)
        try:
            manifest = decode_manifest(content, f"{place} in {self._name}")
        except LogDamaged as error:
            raise BackupDamaged(self._name, place, start, error.damage.reason) from None
        except StorageRefused as error:
            raise BackupRefused(str(error)) from None
        if (manifest.group, manifest.cluster) != (group, self.header.cluster):
            reason = f"is of group {manifest.group} of cluster {manifest.cluster:016x}"
            raise BackupDamaged(self._name, place, start, reason)
        if unsupported := Versions(LEVEL, _ANY_VERSION).why_unsupported(
            manifest.meta.membership.membership.versions
        ):
            raise BackupRefused(f"the backup {self._name} is of a later release: {unsupported}")
        return manifest

    def _parts(self, manifest: Manifest) -> Iterator[bytes]:
        for number, part in enumerate(manifest.parts, start=1):
            place, start = f"part {number} of group {manifest.group}", self.offset
            content = self._block(BlockKind.PART, place, group=manifest.group, number=number)
            if not part.matches(content):
                raise BackupDamaged(self._name, place, start, "does not match the manifest")
            yield content

    def _end(self) -> None:
        start, expected = self.offset, self._checksum.intdigest()
        content = self._block(BlockKind.END, "the end")
        if content != CHECKSUM.pack(expected):
            raise BackupDamaged(self._name, "the end", start, "does not match the checksum of the whole file")
        if self._source.read(1):
            raise self._damaged("the end", "is followed by extra data")

    def _block(self, kind: BlockKind, place: str, *, group: GroupId = META_GROUP, number: int = 0) -> bytes:
        raw = self._source.read(BLOCK_HEAD)
        if len(raw) < BLOCK_HEAD:
            raise self._truncated(place, self.offset + len(raw))
        head = decode_block_head(raw)
        if head is None:
            raise self._damaged(place, "has a header that does not match its checksum")
        if (head.kind, head.group, head.number) != (kind, group, number):
            raise self._damaged(place, f"is missing: {_describe_block(head)} is in its place")
        content = self._source.read(head.length)
        if len(content) < head.length:
            raise self._truncated(place, self.offset + len(raw) + len(content))
        if not head.matches(content):
            raise self._damaged(place, "does not match its checksum")
        self._advance(raw)
        self._advance(content)
        return content

    def _advance(self, content: bytes) -> None:
        self._checksum.update(content)
        self.offset += len(content)

    def _damaged(self, place: str, reason: str) -> BackupDamaged:
        return BackupDamaged(self._name, place, self.offset, reason)

    def _truncated(self, place: str, size: int) -> BackupDamaged:
        return self._damaged(place, f"is cut off: the file ends after {size} bytes")


class GroupState(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of one group's state in a backup."""

    group: GroupId
    last: EntryId
    """The last entry that was applied to the state."""
    log_time: Micros
    size: int
    """The size of the snapshot stream in bytes."""
    machines: tuple[tuple[str, int], ...]
    """The name and version of each state machine in the snapshot. The session table comes first."""
    has_timers: bool = False
    """Whether the state has pending timers, which a restored cluster keeps on hold."""
    has_unhandled_events: bool = False
    """Whether the state has events for handlers, which a restored cluster keeps on hold too."""
    listed: GroupList = NO_GROUPS
    """The cluster's additional groups. Set only for group 0."""
    seal: Seal | None = None
    hash_seed: int = 0
    """The cluster's hash seed, which is secret; 0 if the state names none."""

    def fits(self, listed: GroupList) -> bool:
        """Return whether the state is neither too old nor too new for the splits in a group list."""
        return self.last.index >= required_entry(listed, self.group).index and not has_lost_keys(
            listed, self.group, self.seal
        )

    @property
    def machine(self) -> str:
        """The name of the user's state machine."""
        return self.machines[-1][0]


class BackupContents(msgspec.Struct, frozen=True):
    """The contents of an undamaged backup."""

    header: Header
    groups: tuple[GroupState, ...]
    size: int
    """The size of the file in bytes."""

    @property
    def listed(self) -> GroupList:
        """The cluster's list of groups, with the names of their state machines."""
        return next((state.listed for state in self.groups if state.group == META_GROUP), NO_GROUPS)

    def lines(self) -> Iterator[str]:
        """Yield a human-readable line for each group."""
        for state in self.groups:
            label = group_label(state.group, self.listed.name_of(state.group))
            yield f"{label}: {state.machine} at {state.last}, {state.size} bytes"


def check_backup(file: Path, on_read: Callable[[int], None] = lambda offset: None) -> BackupContents:
    """Verify a whole backup, including the framing of each state, and return its contents.

    `on_read` is called with the number of bytes read so far.

    Raises:
        BackupRefused: the file is not a backup, has a later format, lacks a state machine, or cannot be opened.
        BackupDamaged: the file is corrupt. The error names the first damaged place.
    """
    try:
        with file.open("rb") as source:
            reader = BackupReader(source, str(file))
            groups = tuple(
                _check_state(file, reader, manifest, parts, on_read) for manifest, parts in reader.groups()
            )
    except OSError as error:
        raise BackupRefused(f"{file} cannot be read: {error.strerror}") from None
    contents = BackupContents(reader.header, groups, reader.offset)
    _check_groups(file, contents)
    return contents


def _check_groups(file: Path, contents: BackupContents) -> None:
    """Check that a backup has exactly the groups that group 0 lists.

    A stored backup may have the groups that were running instead, which can differ.
    """
    listed, held = contents.listed, list(contents.header.groups)
    expected = [META_GROUP, *(group.id for group in listed.groups)]
    if listed.changes and held != expected:
        raise BackupRefused(
            f"the backup {file} holds the groups {held}, and its cluster had {expected} "
            f"({', '.join(map(listed.name_of, expected))}): take another one, with the release that the cluster runs"
        )
    if unfit := [listed.name_of(state.group) for state in contents.groups if not state.fits(listed)]:
        raise BackupRefused(
            f"the backup {file} has {unfit[0]} from another stage of a split than its other state machines: take "
            "another one, with the release that the cluster runs"
        )


def _check_state(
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
        head, has_timers, has_events, hash_seed = _read_stream(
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
        has_unhandled_events=has_events,
        listed=head.groups or NO_GROUPS,
        seal=head.seal,
        hash_seed=hash_seed,
    )


def _shared_files(manifest: Manifest) -> Iterator[SharedFile]:
    """Yield a placeholder without content for each shared part. The stream may refer only to these parts."""
    for part in manifest.shared:
        assert isinstance(part.checksum, bytes), "shared parts have long checksums"
        yield SharedFile(b"", part.length, part.checksum)


def _read_stream(stream: StreamReader) -> tuple[SnapshotHead, bool, bool, int]:
    """Read a snapshot stream to its end. Return its head, whether it has timers and unhandled events, and its seed."""
    head, has_timers, has_events, hash_seed = stream.head(), False, False, 0
    for number, _ in enumerate(head.machines):
        for chunk in stream.parts_and_files():
            if number == 0 and isinstance(chunk, bytes):
                has_timers |= is_chunk_of_timers(chunk)
                has_events = has_events or has_unhandled_events(chunk)
                hash_seed = hash_seed or hash_seed_in(chunk)
    stream.end()
    return head, has_timers, has_events, hash_seed


def _describe_block(head: BlockHead) -> str:
    match head.kind:
        case BlockKind.MANIFEST:
            return f"the manifest of group {head.group}"
        case BlockKind.PART:
            return f"part {head.number} of group {head.group}"
        case BlockKind.END:
            return "the end"
        case _:
            return f"a block of kind {head.kind}"
