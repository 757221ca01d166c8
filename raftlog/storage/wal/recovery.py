"""Crash recovery: replays the segments of a log at start, and distinguishes a torn tail from damage.

Recovery follows the chain of batches from the first segment. Where the chain stops, it searches all later sectors
and segments for batches of this log. The highest `synced_to` among them shows how far the log was durable. A stop
below that position is damage, and nothing is changed. A stop at or above it is a torn tail: a write that no sync
covered.

A repair segment (see `repair`) gives a cut point, and the log before it is replayed exactly up to that point.

`examine` only reads. `make_end_durable` then persists the end that `examine` found. It rewrites the last batch,
because a readable batch may exist only in the page cache: the process may have been killed before its sync, or a
failed sync may have left the pages marked clean. It also overwrites the torn tail with zeros.
"""

import struct
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import cache
from typing import TypeAlias

import msgspec

from raftlog.core.group_list import GroupList
from raftlog.core.ids import META_GROUP, EntryId, GroupId, Index
from raftlog.core.membership import Membership
from raftlog.storage.directory.group_list import FILE as LIST_FILE
from raftlog.storage.directory.group_list import load_group_list
from raftlog.storage.directory.identity import DirectoryIdentity
from raftlog.storage.disk import SECTOR, Disk
from raftlog.storage.errors import DAMAGE_ADVICE, Damage, LogDamaged, StorageRefused
from raftlog.storage.failpoints import reach
from raftlog.storage.segments.format import (
    BATCH_HEADER,
    BATCH_MAGIC,
    BatchHeader,
    LogPosition,
    SegmentHeader,
    batch_header_at,
    batch_is_intact,
    segment_name,
    segment_sequence,
)
from raftlog.storage.segments.group_index import GroupLog, InconsistentRecord, RecordLocation
from raftlog.storage.segments.records import (
    Close,
    EntryRecord,
    FenceRecord,
    GroupCheckpoint,
    GroupListRecord,
    HardStateRecord,
    Impairment,
    IndexPoint,
    LogReset,
    Record,
    SparseIndex,
    SyncMark,
    Truncation,
    decode_entry,
    decode_records,
)
from raftlog.storage.segments.segment import (
    SegmentLink,
    SparseIndexBuilder,
    linked_segments,
    segment_sequences,
)


class ExaminedLog(msgspec.Struct):
    """The result of reading an undamaged log. Its end is not durable until `make_end_durable` has run."""

    groups: dict[GroupId, GroupLog]
    """The index of each group, except groups that have ended."""
    listed: GroupList
    first: int
    """The sequence number of the log's first segment. Any earlier file is a removed segment that a crash revived."""
    current: SegmentHeader
    """The segment that holds the last batch."""
    last: BatchHeader
    closed: bool
    """Whether the current segment is closed and accepts no more batches."""
    marked: bool
    """Whether the last batch only proves earlier batches durable (a sync mark or a closing batch)."""
    spare_segments: list[SegmentHeader]
    """The preallocated segments after the current segment, which have no batch yet."""
    torn: list[tuple[str, int, int]]
    """The byte ranges of torn writes, as (file, start, end)."""
    points: SparseIndexBuilder
    """The sparse index of the current segment so far."""
    cut_segments: frozenset[int]
    """The segments that a repair has cut, of which only the first part is valid."""
    sizes: dict[int, int]
    """The size in bytes of each segment up to the current one, by sequence number."""
    discarded: list[int]
    """The segments that a repair has discarded but that have not been renamed to `*.bad` yet."""

    @property
    def end(self) -> LogPosition:
        """The position after the log's last batch."""
        return LogPosition(self.current.sequence, self.last.end)


OnRead: TypeAlias = Callable[[int, int], Awaitable[None]]
"""A progress callback for recovery, which can take minutes. Awaited after each batch with (bytes read, total bytes)."""


async def examine(
    disk: Disk, identity: DirectoryIdentity | None = None, *, first: int = 0, on_read: OnRead | None = None
) -> ExaminedLog:
    """Replay a log without changing it, ignoring segments before sequence number `first`.

    Raises:
        LogDamaged: synced data is missing or corrupt.
        StorageRefused: there is no log, the log belongs to another node or cluster, or a later version wrote it.
        DiskError: a file cannot be read.
    """
    reader = await _read(disk, identity, first, on_read)
    return reader.result(await _abandoned_segments(disk, reader.links))


async def examine_after(disk: Disk, identity: DirectoryIdentity, after: int) -> ExaminedLog | None:
    """Replay the log from the first segment after `after` that needs no earlier segment. Return None if none does.

    Each failed attempt shows which segments can be skipped, so the log is read about three times, however many
    segments it has.

    Raises:
        StorageRefused: the log belongs to another node or cluster, or a later version wrote it.
        DiskError: a file cannot be read.
    """
    for first in (sequences := await segment_sequences(disk)):
        if first <= after:
            continue
        try:
            reader = await _read(disk, identity, first, to_damage=True)
            if (beginning := reader.replay_start) == reader.links[0].header.sequence:
                return reader.result(await _abandoned_segments(disk, reader.links))
            after = sequences[-1] if beginning is None else beginning - 1
        except LogDamaged as error:
            damaged_sequence = segment_sequence(error.damage.file) or 0
            after = damaged_sequence - 1  # the damaged segment may only contradict earlier ones
    return None


async def _read(
    disk: Disk,
    identity: DirectoryIdentity | None,
    first: int,
    on_read: OnRead | None = None,
    *,
    to_damage: bool = False,
) -> BatchReader:
    """Replay a log's segments. With `to_damage`, stop as soon as the log is known to be damaged."""
    links = await linked_segments(disk, first=first)
    if not links:
        joined = identity is not None and identity.cluster is not None
        advice = f", and its node is a member of a cluster: {DAMAGE_ADVICE}" if joined else ""
        raise StorageRefused(f"there is no log in this directory{advice}")
    for link in links:
        check_owner(link.header, links[-1].header, identity)
    reader = BatchReader(links, await load_group_list(disk))
    done, total = 0, sum(link.header.size if link.end is None else link.end for link in links)
    for link in links:
        header, end = link.header, link.end
        content = await disk.read(header.name, 0, header.size if end is None else end)
        # Replay until the chain of batches stops. After that, only search for proof of later syncs.
        if reader.stopped is None:
            for at in reader.replay_batches(header, content, end):
                if on_read is not None:
                    await on_read(done + at, total)
        else:
            reader.search(header, content, SECTOR)
        done += len(content)
        if to_damage and reader.is_damaged:
            break
    return reader


async def _abandoned_segments(disk: Disk, links: list[SegmentLink]) -> list[int]:
    cuts = [
        (link.header.previous_sequence, link.header.sequence)
        for link in links
        if link.header.cut_point is not None
    ]
    return [
        sequence
        for sequence in await segment_sequences(disk)
        if any(low < sequence < high for low, high in cuts)
    ]


async def make_end_durable(disk: Disk, examined: ExaminedLog) -> None:
    """Rewrite and sync the last batch of an examined log, and zero its torn tail. Idempotent.

    Raises:
        DiskError: a disk operation failed. The log's content is unchanged.
    """
    synced = examined.last.synced_to
    start = synced.offset if synced.segment == examined.current.sequence else SECTOR
    last_batches = await disk.read(examined.current.name, start, examined.last.end - start)
    pieces = [
        last_batches,
        *(bytes(to - at) for name, at, to in examined.torn if name == examined.current.name),
    ]
    await reach(disk, "recovery.before_rewrite")
    await disk.write_and_sync(examined.current.name, start, pieces)
    for name, at, to in examined.torn:
        if name != examined.current.name:
            await reach(disk, "recovery.before_zeros")
            await disk.write_and_sync(name, at, [bytes(to - at)])


def check_owner(header: SegmentHeader, newest: SegmentHeader, identity: DirectoryIdentity | None) -> None:
    """Raise StorageRefused if a segment belongs to another node or cluster than `identity`, or else `newest`."""
    node, cluster = (identity.node, identity.cluster) if identity else (newest.node, newest.cluster)
    if header.node != node:
        raise StorageRefused(
            f"{header.name} belongs to node {header.node:016x}, this directory to node {node:016x}"
        )
    if header.cluster != cluster:
        owner = "no cluster yet" if cluster is None else f"cluster {cluster:016x}"
        raise StorageRefused(
            f"{header.name} belongs to cluster {header.cluster:016x}, this directory to {owner}"
        )


def batches(content: bytes, header: SegmentHeader, start: int = SECTOR) -> Iterator[BatchHeader]:
    """Yield a segment's consecutive intact batches from offset `start`, up to the first place without one."""
    at = start
    while (batch := batch_header_at(content, at, header.id)) is not None and batch_is_intact(content, batch):
        yield batch
        at = batch.end


def search(content: bytes, segment_id: int, start: int) -> Iterator[BatchHeader]:
    """Yield every valid batch header of a segment at or after `start`, skipping garbage. Records are not checked."""
    at = start
    while (at := content.find(BATCH_MAGIC, at)) >= 0:
        if at % SECTOR == 0 and (batch := batch_header_at(content, at, segment_id)) is not None:
            yield batch
        at += 1


def length_without_zeros(content: bytes) -> int:
    """Return the length of `content` without trailing zeros. A plain `rstrip` takes 0.1 s for an empty segment."""
    end, zeros = len(content), bytes(1 << 16)
    while content.endswith(zeros, 0, end):
        end -= len(zeros)
    start = max(end - len(zeros), 0)
    return start + len(content[start:end].rstrip(b"\0"))


class BatchReader:
    """Replays a log's batches into one index per group, then searches beyond their end for signs of damage."""

    def __init__(self, links: list[SegmentLink], listed: GroupList) -> None:
        """Prepare a replay that ignores replicas that have ended in `listed`, whose earlier records may be gone."""
        self.links = links
        self._listed = listed
        self._stored_since = cache(lambda group: listed.stored_since(group, links[0].header.node))
        self._list_changes = 0
        """The `GroupList.changes` under which the records being replayed were written."""
        self.groups: dict[GroupId, GroupLog] = {}
        self._current = links[0].header
        self._last: BatchHeader | None = None
        self._closed = False
        self._marked = False
        self._points = SparseIndexBuilder(self._current.size)
        self._synced = LogPosition(0, 0)
        self._torn: list[tuple[str, int, int]] = []
        self._first_index_after_gap: dict[GroupId, Index] = {}
        self.stopped: LogPosition | None = None
        """The position at which the chain of batches stops. None while all segments read were closed or cut."""

    def follow(self, header: SegmentHeader, content: bytes, end: int | None = None) -> None:
        """Replay the batches of the next segment, exactly up to `end` if given, and record where they stop.

        Raises:
            LogDamaged: an intact batch contradicts earlier batches, or the batches stop before `end`.
        """
        for _ in self.replay_batches(header, content, end):
            pass

    def replay_batches(self, header: SegmentHeader, content: bytes, end: int | None = None) -> Iterator[int]:
        """Replay the next segment like `follow`, and yield the offset after each batch."""
        at = SECTOR
        for batch in batches(content, header):
            if batch.offset == SECTOR:
                self._begin(header)
            self._replay(header, content, batch)
            at = batch.end
            yield at
        if header.cut_point is not None and at == SECTOR != end:
            raise LogDamaged(Damage(header.name, SECTOR, "its first batch is unreadable", "every group"))
        if end is not None and at < end:
            reason = f"no batch begins here, and the log was intact up to byte {end} when it was repaired"
            raise LogDamaged(Damage(header.name, at, reason, self._affected()))
        if end is not None or (self._closed and self._current is header):
            return  # what follows the end, or the last record of a closed segment, is never read
        self.stopped = LogPosition(header.sequence, at)
        self.search(header, content, at)

    @property
    def end(self) -> LogPosition:
        """The position after the last replayed batch, or offset 0 of segment 0 before the first batch."""
        return LogPosition(self._current.sequence, self._last.end) if self._last else LogPosition(0, 0)

    @property
    def is_damaged(self) -> bool:
        """Whether some batch proves that the log was durable beyond the position where the chain stops."""
        return self.stopped is not None and self.stopped < self._synced

    @property
    def replay_start(self) -> int | None:
        """The first segment from which the log can be replayed, or None if no segment read so far qualifies."""
        first = self.links[0].header.sequence
        if self.is_damaged or all(log.missing_range is None for log in self.groups.values()):
            return first
        return min(frozenset.intersection(*(log.replay_starts for log in self.groups.values())), default=None)

    def search(self, header: SegmentHeader, content: bytes, start: int) -> None:
        """Search a segment beyond the log's end for proof of later syncs, and record any torn bytes."""
        for batch in search(content, header.id, start):
            self._synced = max(self._synced, batch.synced_to)
            if batch_is_intact(content, batch):
                self._record_later_entries(content, batch)
        end = length_without_zeros(content)
        if end > start:
            self._torn.append((header.name, start, -(-end // SECTOR) * SECTOR))

    def result(self, discarded: list[int]) -> ExaminedLog:
        """Return the replayed log. `discarded` lists the segments that a repair has discarded.

        Raises:
            LogDamaged: synced batches or segments are missing.
        """
        stopped, last = self.stopped, self._last
        if last is None:
            first = self.links[0].header
            reason = (
                "its first batch is unreadable"
                if first.previous == 0
                else "the segments before this one are missing"
            )
            raise LogDamaged(Damage(first.name, SECTOR, reason, "every group"))
        if stopped is not None and stopped < self._synced:
            reason = f"no batch begins here, and the log was durable up to {self._synced}"
            raise LogDamaged(Damage(segment_name(stopped.segment), stopped.offset, reason, self._affected()))
        if stopped is None:
            reason = "this segment was closed, but the next segment is missing"
            raise LogDamaged(Damage(self._current.name, last.offset, reason, self._affected()))
        for group, log in sorted(self.groups.items()):
            if log.missing_range is not None:
                file = self.links[0].header.name
                reason = "the segments before this one are missing"
                raise LogDamaged(
                    Damage(
                        file,
                        0,
                        reason,
                        f"group {group}: entries {log.missing_range[0]} to {log.missing_range[1]}",
                    )
                )
        return ExaminedLog(
            groups=self.groups,
            listed=self._listed,
            first=self.links[0].header.sequence,
            current=self._current,
            last=last,
            closed=self._closed,
            marked=self._marked,
            spare_segments=[
                link.header for link in self.links if link.header.sequence > self._current.sequence
            ],
            torn=self._torn,
            points=self._points,
            cut_segments=frozenset(link.header.sequence for link in self.links if link.end is not None),
            sizes={
                link.header.sequence: link.header.size
                for link in self.links
                if link.header.sequence <= self._current.sequence
            },
            discarded=discarded,
        )

    def _begin(self, header: SegmentHeader) -> None:
        self._current, self._closed = header, False
        self._points = SparseIndexBuilder(header.size)

    def _replay(self, header: SegmentHeader, content: bytes, batch: BatchHeader) -> None:
        try:
            if self._closed:
                raise InconsistentRecord("a batch follows the last record of the segment")
            if LogPosition(header.sequence, batch.offset) < batch.synced_to:
                raise InconsistentRecord(
                    f"the batch claims that {batch.synced_to}, beyond itself, was synced before it"
                )
            self._replay_records(header, content, batch)
            self._check(batch)
        except (ValueError, InconsistentRecord, struct.error) as error:
            reason = f"the batch is intact but invalid: {error}"
            raise LogDamaged(Damage(header.name, batch.offset, reason)) from error
        self._last = batch

    def _replay_records(self, header: SegmentHeader, content: bytes, batch: BatchHeader) -> None:
        self._marked = True
        start = batch.offset + BATCH_HEADER
        records = decode_records(content, start=start, end=batch.end, count=batch.count)
        for record in filter(self._is_relevant, records) if self._listed.changes else records:
            match record:
                case EntryRecord(entry=entry, offset=offset, length=length):
                    self._log(entry.group).record_entry(
                        entry, RecordLocation(header.sequence, offset, length)
                    )
                    self._points.add_records(entry.group, entry.index, entry.term, offset, length)
                    self._marked = False
                case HardStateRecord(group=group, hard_state=hard_state):
                    self._log(group).set_hard_state(hard_state)
                    self._marked = False
                case Truncation(group=group, base=base):
                    self._log(group).truncate(base)
                    self._marked = False
                case Impairment():
                    self._impair(record)
                    self._marked = False
                case FenceRecord(group=group, reason=reason):
                    self._log(group).fenced = reason
                    self._marked = False
                case GroupCheckpoint():
                    self._replay_checkpoint(record, header, first=batch.offset == SECTOR)
                    self._marked = False
                case SparseIndex(group=group, points=points):
                    _check_points(content, group, points)
                case Close():
                    self._closed = True
                case GroupListRecord(changes=changes):
                    self._require_list(changes)
                    self._list_changes = changes
                case SyncMark():
                    pass

    def _is_relevant(self, record: Record) -> bool:
        """Return whether a record must be replayed, which is the case unless its replica has ended."""
        subject = record.entry if isinstance(record, EntryRecord) else record
        since = self._stored_since(getattr(subject, "group", META_GROUP))
        return since is not None and since <= self._list_changes

    def _require_list(self, changes: int) -> None:
        if changes > self._listed.changes:
            raise StorageRefused(
                f"the file '{LIST_FILE}' is missing, or older than the log, so groups and their votes may be "
                f"forgotten: {DAMAGE_ADVICE}"
            )

    def _replay_checkpoint(self, checkpoint: GroupCheckpoint, header: SegmentHeader, *, first: bool) -> None:
        """Apply a checkpoint record. `first` says whether the record is in the first batch of its segment."""
        log = self.groups.get(checkpoint.group)
        # A checkpoint creates an unknown group. For a known group, it must match the state replayed so far, except
        # in a repair segment.
        if log is None:
            log = self.groups[checkpoint.group] = GroupLog(checkpoint)
            begun = header.sequence - first
            log.created_after(link.header.sequence for link in self.links if link.header.sequence <= begun)
        elif not first:
            raise InconsistentRecord(f"group {checkpoint.group} is created a second time")
        elif header.cut_point is not None and checkpoint.last == checkpoint.base.last != log.last:
            log = self.groups[checkpoint.group] = GroupLog(checkpoint)  # the repair starts an empty log
        elif header.cut_point is not None:
            log.apply_repair(checkpoint)
        elif log.checkpoint() != checkpoint:
            raise InconsistentRecord(
                f"the segment opens with {checkpoint}, the segments before end with {log.checkpoint()}"
            )
        if first:
            log.open_segment(header.sequence)
            log.impairment = ""  # unless this batch says otherwise
            if header.cut_point is None:
                log.fenced = ""  # unless this batch sets the fence; a repair keeps the fence

    def _impair(self, record: Impairment) -> None:
        log = self._log(record.group)
        if record.base is not None:
            log.reset(LogReset(record.base, record.reason))
        else:
            log.impairment = record.reason

    def _log(self, group: GroupId) -> GroupLog:
        if (log := self.groups.get(group)) is None:
            raise InconsistentRecord(f"a record of group {group}, which does not exist")
        return log

    def _check(self, batch: BatchHeader) -> None:
        if not self.groups:
            raise InconsistentRecord("the log does not begin with the standing of a group")
        for group, log in self.groups.items():
            if log.last.term > log.hard_state.term and log.last != log.base.last:
                raise InconsistentRecord(
                    f"group {group} ends at {log.last} in term {log.hard_state.term}, at {batch.offset}"
                )

    def _record_later_entries(self, content: bytes, batch: BatchHeader) -> None:
        try:
            for record in decode_records(
                content, start=batch.offset + BATCH_HEADER, end=batch.end, count=batch.count
            ):
                if isinstance(record, EntryRecord):
                    entry = record.entry
                    self._first_index_after_gap[entry.group] = min(
                        entry.index, self._first_index_after_gap.get(entry.group, entry.index)
                    )
        except ValueError, StorageRefused, struct.error:
            return  # this only costs a detail of the error message

    def _affected(self) -> str:
        """Describe, for an error message, which entries of each group may be lost."""
        ranges = []
        for group, log in sorted(self.groups.items()):
            next_readable = self._first_index_after_gap.get(group)
            until = (
                f" to {next_readable - 1}"
                if next_readable is not None and next_readable > log.last.index + 1
                else " on"
            )
            ranges.append(f"group {group}: entries {log.last.index + 1}{until}")
        return ", ".join(ranges)


def _check_points(content: bytes, group: GroupId, points: tuple[IndexPoint, ...]) -> None:
    for point in points:
        entry = decode_entry(content, point.offset)
        if (entry.group, entry.id) != (group, EntryId(point.term, point.index)):
            raise InconsistentRecord(
                f"the sparse index names {point} of group {group}, where {entry.id} lies"
            )


async def memberships(disk: Disk, identity: DirectoryIdentity) -> Sequence[Membership]:
    """Return the memberships of group 0 in a stopped node's log, newest last, without changing the log.

    Raises:
        LogDamaged, StorageRefused, DiskError: the log cannot be read.
    """
    recovered = (await examine(disk, identity)).groups[META_GROUP].recovered()
    return [change.membership for change in (recovered.base.membership, *recovered.memberships)]
