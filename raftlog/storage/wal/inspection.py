"""Read-only inspection of a stopped node's log and snapshots, for `raftlog log`.

`dump` lists all records, and `verify` checks all checksums and returns a report.
"""

import struct
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import TypeAlias

import msgspec

from raftlog.core.group_list import NO_GROUPS, GroupList
from raftlog.core.ids import NOTHING, EntryId, GroupId, NodeId
from raftlog.storage.directory.group_list import FILE as LIST_FILE
from raftlog.storage.directory.group_list import load_group_list
from raftlog.storage.directory.identity import DirectoryIdentity, load_identity
from raftlog.storage.disk import SECTOR, Disk
from raftlog.storage.errors import QUARANTINE_SUFFIX, Damage, LogDamaged, StorageRefused
from raftlog.storage.segments.format import (
    BATCH_HEADER,
    BatchHeader,
    LogPosition,
    SegmentHeader,
    batch_header_at,
    batch_is_intact,
    decode_segment_header,
    segment_sequence,
)
from raftlog.storage.segments.records import EntryRecord, GroupListRecord, Record, decode_records
from raftlog.storage.segments.segment import segment_sequences
from raftlog.storage.snapshots import Manifest, Snapshots
from raftlog.storage.snapshots.manifest import decode_manifest, is_manifest, is_shared
from raftlog.storage.snapshots.spares import Spares, spare_of
from raftlog.storage.snapshots.store import read_manifest
from raftlog.storage.wal.recovery import ExaminedLog, examine, length_without_zeros, search
from raftlog.storage.wal.repair import only_voter_reason, plan_repair


class SegmentRow(msgspec.Struct, frozen=True, tag="segment"):
    """The header of a segment, in a dump of the log."""

    file: str
    header: SegmentHeader


class BatchRow(msgspec.Struct, frozen=True, tag="batch"):
    """An intact batch in a dump of the log, including a batch found after unreadable bytes."""

    file: str
    batch: BatchHeader
    records: tuple[Record, ...]


class UnreadableRow(msgspec.Struct, frozen=True, tag="unreadable"):
    """Unreadable bytes in a dump of the log: a torn tail or damage, which `verify` distinguishes."""

    file: str
    offset: int
    length: int
    reason: str


class SnapshotRow(msgspec.Struct, frozen=True, tag="snapshot"):
    """A snapshot's manifest, in a dump of the log. Only `verify` checks the snapshot's parts."""

    file: str
    manifest: Manifest


class ListRow(msgspec.Struct, frozen=True, tag="list"):
    """The node's copy of the cluster's list of groups."""

    file: str
    listed: GroupList


LogRow: TypeAlias = ListRow | SegmentRow | BatchRow | UnreadableRow | SnapshotRow


class DumpPosition:
    """Follows a dump, to distinguish the records of a node's current replicas from those of its deleted replicas."""

    def __init__(self) -> None:
        self.listed = NO_GROUPS
        self._node: NodeId | None = None
        self._list_changes = 0

    def advance(self, item: LogRow | Record) -> None:
        """Move past a row, or past one record of a batch."""
        match item:
            case ListRow():
                self.listed = item.listed
            case SegmentRow():
                self._node = item.header.node
            case GroupListRecord():
                self._list_changes = item.changes
            case _:
                pass

    def is_obsolete(self, group: GroupId) -> bool:
        """Return whether a start ignores the group's records at this position."""
        assert self._node is not None, "records follow the header of their segment"
        since = self.listed.stored_since(group, self._node)
        return since is None or since > self._list_changes


class GroupReport(msgspec.Struct, frozen=True):
    """The state of one group in an undamaged log."""

    group: GroupId
    term: int
    vote: int | None
    commit: int
    first: int
    last: int
    base: EntryId
    """The last entry before the log begins."""
    impairment: str
    """Why acknowledged entries are missing until other nodes resend them, or "" if none are."""
    fenced: str = ""
    """Why the group's state must not be served, or "" if it may be."""


class SnapshotReport(msgspec.Struct, frozen=True):
    """The result of verifying one snapshot."""

    file: str
    group: GroupId
    at: EntryId
    bytes: int
    parts: int
    problem: str
    """A description of the damage, or "" if the snapshot is intact."""
    has_second_copy: bool = False
    """Whether a start can repair all that damage from the second copies of the files."""


class LogReport(msgspec.Struct, frozen=True):
    """The result of verifying a data directory. The directory is intact if `problems` is empty."""

    identity: DirectoryIdentity | None
    segments: int
    end: LogPosition | None
    """The end of the log, or None if the log is damaged or absent."""
    groups: tuple[GroupReport, ...]
    torn: tuple[Damage, ...]
    """Torn writes that no sync covered. They hold nothing acknowledged, and the next start cuts them off."""
    problems: tuple[str, ...]
    """One sentence for each piece of synced data that cannot be read, with file, offset and reason."""
    snapshots: tuple[SnapshotReport, ...] = ()
    aside: tuple[str, ...] = ()
    """The files that earlier starts have quarantined. The operator may remove them."""
    way_to_start: str = ""
    """How a start would repair the damage, or why it must not. Empty if there is no damage or no known repair."""
    listed: GroupList = NO_GROUPS
    """The list of groups. Deleted replicas are not verified, and the next start removes their snapshots."""

    @property
    def sound(self) -> bool:
        """Whether everything that was synced can be read."""
        return not self.problems


async def dump(disk: Disk) -> AsyncIterator[LogRow]:
    """Yield the list of groups and then every readable manifest, segment and batch, even of a damaged log.

    Raises:
        DiskError: a file cannot be read at all.
    """
    if LIST_FILE in await disk.names():
        yield await _list_row(disk)
    for name in await disk.names():
        if is_manifest(name):
            yield await _snapshot_row(disk, name)
        if segment_sequence(name) is None:
            continue
        content = await disk.read(name, 0, await disk.size(name))
        try:
            header = decode_segment_header(content[:SECTOR], name, len(content))
        except LogDamaged as error:
            yield UnreadableRow(name, error.damage.offset, len(content), error.damage.reason)
        except StorageRefused as error:
            yield UnreadableRow(name, 0, len(content), str(error))
        else:
            yield SegmentRow(name, header)
            for row in _rows(content, header):
                yield row


async def _list_row(disk: Disk) -> ListRow | UnreadableRow:
    try:
        return ListRow(LIST_FILE, await load_group_list(disk))
    except (LogDamaged, StorageRefused) as error:
        reason = error.damage.reason if isinstance(error, LogDamaged) else str(error)
        return UnreadableRow(LIST_FILE, 0, await disk.size(LIST_FILE), reason)


async def _snapshot_row(disk: Disk, name: str) -> SnapshotRow | UnreadableRow:
    content = await disk.read(name, 0, await disk.size(name))
    try:
        return SnapshotRow(name, decode_manifest(content, name))
    except LogDamaged as error:
        return UnreadableRow(name, error.damage.offset, len(content), error.damage.reason)
    except StorageRefused as error:
        return UnreadableRow(name, 0, len(content), str(error))


async def verify(disk: Disk) -> LogReport:
    """Verify the whole log, including each entry's checksum, and every snapshot, without changing anything.

    Damage is reported in the result and never raised.

    Raises:
        DiskError: a file cannot be read at all.
    """
    problems: list[str] = []
    identity: DirectoryIdentity | None = None
    examined: ExaminedLog | None = None
    way_to_start = ""
    try:
        identity = await load_identity(disk)
        # An uninitialised node has no log, unless it crashed between writing its first segment and its identity.
        if identity is None or identity.cluster is not None or await segment_sequences(disk):
            examined = await examine(disk, identity if identity and identity.cluster else None)
    except LogDamaged as error:
        problems.append(str(error.damage))
        way_to_start = await _describe_repair(disk, identity, error)
    except StorageRefused as error:
        problems.append(str(error))
    # Check the snapshots and the entries' own checksums, even if the log could not be replayed.
    names = await disk.names()
    row = await _list_row(disk)
    listed = row.listed if isinstance(row, ListRow) else NO_GROUPS
    reports = [await _snapshot_report(disk, name, Spares(disk, names)) for name in names if is_manifest(name)]
    snapshots = tuple(report for report in reports if not listed.was_removed(report.group))
    if identity is not None:
        snapshots = tuple(report for report in snapshots if listed.is_on(report.group, identity.node))
    problems += [f"{report.file}: {report.problem}" for report in snapshots if report.problem]
    problems += _missing_snapshots(examined, snapshots)
    problems += [problem async for problem in _bad_entries(disk)]
    spares = Spares(disk, names)
    bad_spares = [spare_of(name) for name in names if is_shared(name) and await spares.is_damaged(name)]
    if bad_spares and not problems:
        way_to_start = (
            "a start does not need the damaged second copies: remove them, and the node makes them again"
        )
    problems += [f"{name}: the second copy does not match its checksum" for name in bad_spares]
    segments = sum(segment_sequence(name) is not None for name in names)
    quarantined = tuple(name for name in names if QUARANTINE_SUFFIX in name)
    if identity is None and segments and not problems:
        problems.append("there is a log but no identity file: put it back, or go on without this node")
    if examined is None:
        return LogReport(
            identity, segments, None, (), (), tuple(problems), snapshots, quarantined, way_to_start, listed
        )
    if identity is not None and any(report.problem for report in snapshots):
        way_to_start = _describe_snapshot_recovery(identity, examined, snapshots)
    torn = tuple(Damage(name, at, f"{to - at} bytes of an unsynced write") for name, at, to in examined.torn)
    groups = _group_reports(examined)
    return LogReport(
        identity,
        segments,
        examined.end,
        groups,
        torn,
        tuple(problems),
        snapshots,
        quarantined,
        way_to_start,
        listed,
    )


async def _describe_repair(disk: Disk, identity: DirectoryIdentity | None, damaged: LogDamaged) -> str:
    if identity is None or identity.cluster is None:
        return ""
    try:
        return str(await plan_repair(disk, identity, damaged))
    except (LogDamaged, StorageRefused) as error:
        return str(error)


def _describe_snapshot_recovery(
    identity: DirectoryIdentity, examined: ExaminedLog, snapshots: Sequence[SnapshotReport]
) -> str:
    if all(report.has_second_copy for report in snapshots if report.problem):
        return "a start restores the damaged files from their second copies"
    missing = _groups_without_snapshot(examined, snapshots)
    if any(only_voter_reason(identity.node, group, examined.groups[group].membership) for group in missing):
        return ""
    return "a start sets damaged snapshots aside and recovers from an older snapshot and the log, or from another node"


async def _snapshot_report(disk: Disk, name: str, spares: Spares) -> SnapshotReport:
    try:
        manifest = decode_manifest(await disk.read(name, 0, await disk.size(name)), name)
    except (LogDamaged, StorageRefused) as error:
        reason = error.damage.reason if isinstance(error, LogDamaged) else str(error)
        return SnapshotReport(name, GroupId(0), NOTHING, 0, 0, reason)
    (reader := Snapshots(disk, manifest.cluster, entropy=lambda: 0, part_size=1)).add(manifest)
    try:
        await read_manifest(disk, manifest.cluster, name)
    except LogDamaged as error:
        found, is_usable = [error.damage], error.damage.file in spares
        is_usable = is_usable and (await reader.find_damage(manifest, spares))[1]
    else:
        found, is_usable = await reader.find_damage(manifest, spares)
    problem = f"{found[0].file}: {found[0].reason}" if found else ""
    at, parts = manifest.meta.last, len(manifest.parts)
    return SnapshotReport(name, manifest.group, at, manifest.size, parts, problem, is_usable and bool(found))


def _groups_without_snapshot(examined: ExaminedLog, snapshots: Sequence[SnapshotReport]) -> Iterator[GroupId]:
    usable = [report for report in snapshots if not report.problem or report.has_second_copy]
    for group, log in sorted(examined.groups.items()):
        newest = max((report.at.index for report in usable if report.group == group), default=0)
        if log.base.last != NOTHING and log.base.last.index > newest:
            yield group


def _missing_snapshots(examined: ExaminedLog | None, snapshots: Sequence[SnapshotReport]) -> Iterator[str]:
    if examined is not None:
        for group in _groups_without_snapshot(examined, snapshots):
            base = examined.groups[group].base.last
            yield f"group {group} begins after a snapshot at {base}, and there is no such snapshot here"


def _group_reports(examined: ExaminedLog) -> tuple[GroupReport, ...]:
    return tuple(
        GroupReport(
            group=group,
            term=log.hard_state.term,
            vote=log.hard_state.vote,
            commit=log.hard_state.commit,
            first=log.base.last.index + 1,
            last=log.last.index,
            base=log.base.last,
            impairment=log.impairment,
            fenced=log.fenced,
        )
        for group, log in sorted(examined.groups.items())
    )


async def _bad_entries(disk: Disk) -> AsyncIterator[str]:
    """Yield a message for each entry that fails its checksum inside an intact batch: it was corrupt when written."""
    position = DumpPosition()
    async for row in dump(disk):
        position.advance(row)
        if isinstance(row, BatchRow):
            for record in row.records:
                position.advance(record)
                if isinstance(record, EntryRecord) and not record.entry.intact():
                    entry = record.entry
                    reason = f"group {entry.group}: entry {entry.id} does not match its own checksum"
                    if not position.is_obsolete(entry.group):
                        yield str(Damage(row.file, record.offset, reason))


def _rows(content: bytes, header: SegmentHeader) -> list[LogRow]:
    rows: list[LogRow] = []
    at = SECTOR
    while at < len(content):
        batch = batch_header_at(content, at, header.id)
        if batch is not None and batch_is_intact(content, batch):
            rows.append(_batch_row(content, header, batch))
            at = batch.end
            continue
        next_batch = next(
            (later_batch.offset for later_batch in search(content, header.id, at + SECTOR)), len(content)
        )
        used = length_without_zeros(content[at:next_batch])
        if used or next_batch < len(content):
            reason = "no batch begins here" if batch is None else "the batch does not match its checksum"
            rows.append(
                UnreadableRow(header.name, at, next_batch - at if next_batch < len(content) else used, reason)
            )
        at = next_batch
    return rows


def _batch_row(content: bytes, header: SegmentHeader, batch: BatchHeader) -> LogRow:
    start = batch.offset + BATCH_HEADER
    try:
        records = tuple(decode_records(content, start=start, end=batch.end, count=batch.count))
    except (ValueError, StorageRefused, struct.error) as error:
        return UnreadableRow(header.name, batch.offset, batch.length, str(error))
    return BatchRow(header.name, batch, records)
