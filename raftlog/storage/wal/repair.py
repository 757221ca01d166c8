"""Repair of a damaged log: cut it before the damage, and keep the node from voting until it has caught up.

`scan_damage` finds the readable and unreadable ranges of the log. It holds one segment in memory at a time and
keeps only the records that a repair needs, because a log may be larger than memory. Backups of stopped nodes also
use the scan, to read a log up to the damage.

`plan_repair` decides how to repair the log, or why a repair is unsafe, and `repair_log` carries out the plan. The
repair is one new segment whose header gives the cut point (see `segments.format`). A crash before that segment is
renamed leaves the damage as it was. After the rename, the log is valid, shorter and impaired. Nothing is
overwritten: discarded segments are renamed to `*.bad`, and so is the cut segment once its valid part is no longer
needed.

A repair may lose acknowledged entries. That is safe because an impaired node neither votes nor campaigns until a
leader has confirmed what is committed, so its copies count as lost, like those of a dead node (see `raftlog.core`).
But a repair must not lose or invent three things:

*Term and vote.* Suppose the damaged batch recorded a vote for A in term 7, and only entries follow it. The newest
readable hard state says term 6. The node would then accept entries from the leader of term 6 and help to commit
them, while A leads term 7 with the forgotten vote and without those entries. Not voting does not prevent this. So a
log is repaired only if every group has a readable hard state after all unreadable data, in a later batch or in the
checkpoint of a later segment. Otherwise the node does not start. The rule covers every group in the file `groups`,
even a group whose records were all in the damaged part. So that an idle group does not block a repair, a log with
several groups repeats their hard states periodically.

*The commit index.* The newest recorded commit index may lie beyond the cut, but it must not be capped to the last
remaining entry. Suppose the log holds 8@1 to 10@1, the damaged batch replaced them with 8@2 to 10@2, and then 10
was committed. A capped commit index would declare 10@1 committed, and the node would apply it. The commit index
recorded before the cut is safe, because entries committed there are never replaced.

*Entries that no other node has.* The only voter of a group cannot recover lost entries from a peer, so it does not
start.

If the log can be replayed from a segment after the damage, nothing is lost: the earlier segments are quarantined,
and the node is not impaired.
"""

import struct
from collections.abc import Callable, Iterator, Sequence

import msgspec

from raftlog.core.ids import META_GROUP, NOTHING, GroupId, NodeId
from raftlog.core.membership import Membership, MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta
from raftlog.storage.directory.group_list import load_group_list
from raftlog.storage.directory.identity import DirectoryIdentity
from raftlog.storage.disk import SECTOR, Disk
from raftlog.storage.errors import Damage, LogDamaged, quarantine_name
from raftlog.storage.failpoints import at_step, reach
from raftlog.storage.segments.format import (
    BATCH_HEADER,
    BatchHeader,
    LogPosition,
    SegmentHeader,
    batch_header_at,
    batch_is_intact,
    batch_segment_at,
    segment_name,
)
from raftlog.storage.segments.group_index import GroupLog
from raftlog.storage.segments.records import (
    BatchBody,
    Close,
    GroupCheckpoint,
    HardStateRecord,
    Impairment,
    Record,
    decode_records,
    encode_checkpoint,
    encode_group_list,
    encode_impairment,
)
from raftlog.storage.segments.segment import SegmentLink, create_first_segment, read_header, segment_sequences
from raftlog.storage.wal.recovery import BatchReader, check_owner, examine_after, search


class RepairPlan(msgspec.Struct, frozen=True):
    """A plan to repair a log, either by discarding unneeded segments or by cutting the log with a repair segment."""

    damage: Damage
    to_quarantine: tuple[int, ...]
    """The sequence numbers of the segments to quarantine."""
    header: SegmentHeader | None = None
    """The repair segment's header without id and size, or None if nothing is lost and no cut is needed."""
    checkpoints: tuple[GroupCheckpoint, ...] = ()
    reason: str = ""
    """The explanation, recorded for every group, of why acknowledged entries may be missing."""

    def __str__(self) -> str:
        if self.header is None:
            return f"no needed data is lost: {_names(self.to_quarantine)} can be set aside"
        ends = ", ".join(
            f"group {checkpoint.group} would end at {checkpoint.last}" for checkpoint in self.checkpoints
        )
        return f"the log can be cut before it ({ends}), and other nodes have the rest"


class ScannedRange(msgspec.Struct):
    """A range of a scanned log: either consecutive intact batches, or bytes that are not a batch."""

    start: LogPosition
    readable: bool = False
    records: dict[tuple[type, GroupId | None], Record] = {}
    """The newest hard state and checkpoint of each group in the range, and any closing record, in log order."""
    lost: bool = False
    """Whether the range is unreadable and may have held synced data."""

    def keep(self, record: Record) -> None:
        """Store a record if a repair needs it, replacing the group's older record of the same type."""
        if isinstance(record, HardStateRecord | GroupCheckpoint | Close):
            key = type(record), None if isinstance(record, Close) else record.group
            self.records.pop(key, None)
            self.records[key] = record


class ScannedSegment(msgspec.Struct):
    """A segment file found by the scan. `header` is None if the header is corrupt."""

    sequence: int
    header: SegmentHeader | None
    id: int
    """The segment's id, or 0 if it cannot be determined."""
    end: int | None
    """The cut point given by a later repair segment, if any."""


async def plan_repair(disk: Disk, identity: DirectoryIdentity, damaged: LogDamaged) -> RepairPlan:
    """Plan the repair of a log that `examine` found damaged, without changing anything.

    Raises:
        LogDamaged: a repair is unsafe. The message says why and what to do.
        StorageRefused: a segment belongs to another node.
        DiskError: a file cannot be read.
    """
    ranges, links = await scan_damage(disk)
    for link in links:
        check_owner(link.header, link.header, identity)
    # Treat missing first segments as a lost range before the first remaining segment.
    if links and await _first_segments_missing(disk, links, ranges):
        ranges.insert(0, ScannedRange(LogPosition(links[0].header.sequence - 1, 0), lost=True))
    gap = next((part for part in ranges if part.lost), None)
    # Nothing is lost if the log can be replayed from a segment after the first lost range.
    later = None if gap is None else await examine_after(disk, identity, gap.start.segment)
    if later is not None:
        return RepairPlan(
            damaged.damage,
            tuple(sequence for sequence in await segment_sequences(disk) if sequence < later.first),
        )
    if gap is None:
        return _plan_spare_removal(damaged, ranges)
    return await _plan_cut(disk, identity, damaged, gap, ranges, links)


async def repair_log(
    disk: Disk,
    plan: RepairPlan,
    *,
    segment_size: int,
    entropy: Callable[[], int],
) -> None:
    """Carry out a repair plan. A crash leaves the log either as damaged as before or repaired.

    Raises:
        DiskFull: there is no space for the repair segment.
        DiskError: a disk operation failed.
    """
    if plan.header is not None:
        await _write_repair_segment(disk, plan, plan.header, segment_size, entropy)
    await quarantine_segments(disk, plan.to_quarantine)


async def quarantine_segments(disk: Disk, sequences: Sequence[int]) -> None:
    """Rename segments to `*.bad`. The newest goes first and durably, for the reason given in `Wal.purge`.

    Raises:
        DiskError: a rename failed. The next start renames the rest.
    """
    names = await disk.names()
    segment_names = sorted(segment_name(sequence) for sequence in sequences)
    for part in (segment_names[-1:], segment_names[:-1]):
        for name in part:
            await reach(disk, "quarantine.before_set_aside")
            await disk.rename(name, quarantine_name(name, names))
        if part:
            await reach(disk, "quarantine.before_set_aside_sync")
            await disk.sync_names()


# -- scanning


async def scan_damage(disk: Disk) -> tuple[list[ScannedRange], list[SegmentLink]]:
    """Scan a damaged log without changing it. Return its ranges in order, and the segments with a valid header.

    The scan follows the chain like `linked_segments`, but continues past a corrupt header. The batches of such a
    segment are recognised by the id that its successor names as the previous segment.

    Raises:
        LogDamaged: a segment names a different predecessor.
        StorageRefused: a segment has an unsupported format version.
        DiskError: a file cannot be read.
    """
    segments = await _scan_segments(disk)
    ranges_by_segment: list[list[ScannedRange]] = []
    synced = LogPosition(0, 0)
    for segment in segments:
        content = await _content(disk, segment.sequence, segment.end)
        ranges_by_segment.append(_parts_of(segment, content))
        synced = max([synced, *(batch.synced_to for batch in search(content, segment.id, SECTOR))])
    _mark_lost(ranges_by_segment, segments)
    parts = [part for ranges in ranges_by_segment for part in ranges]
    for part in parts:
        part.lost = part.lost or (not part.readable and part.start < synced)
    if parts and _is_closed(parts[-1]):
        parts.append(
            ScannedRange(LogPosition(segments[-1].sequence + 1, 0), lost=True)
        )  # the successor is missing
    return parts, _links(segments)


async def readable_links(disk: Disk) -> list[SegmentLink]:
    """Return the segments of a damaged log that have a valid header. Raises the same errors as `scan_damage`."""
    return _links(await _scan_segments(disk))


def _links(segments: list[ScannedSegment]) -> list[SegmentLink]:
    return [SegmentLink(segment.header, segment.end) for segment in segments if segment.header is not None]


async def _content(disk: Disk, sequence: int, end: int | None) -> bytes:
    name = segment_name(sequence)
    return await disk.read(name, 0, await disk.size(name) if end is None else end)


async def _scan_segments(disk: Disk) -> list[ScannedSegment]:
    existing = set(await segment_sequences(disk))
    segments: list[ScannedSegment] = []
    sequence, end, expected = max(existing, default=0), None, 0
    while sequence in existing:
        segment = await _scan_segment(disk, sequence, end, expected)
        segments.append(segment)
        header = segment.header
        expected = header.previous if header else 0
        end = header.cut_point.offset if header and header.cut_point else None
        sequence = header.previous_sequence if header else sequence - 1
    known = {segment.header.id for segment in segments if segment.header is not None}
    for segment in segments:
        if segment.header is None and segment.id in known:
            segment.id = 0  # another segment's content under this one's name
    return segments[::-1]


async def _scan_segment(disk: Disk, sequence: int, end: int | None, expected: int) -> ScannedSegment:
    try:
        header = await read_header(disk, sequence)
    except LogDamaged:
        id = expected or _id_in(await _content(disk, sequence, end))
        return ScannedSegment(sequence, None, id, end)
    if expected not in (0, header.id):
        reason = "the segment after it does not follow it: one of them was replaced"
        raise LogDamaged(Damage(header.name, 0, reason))
    return ScannedSegment(sequence, header, header.id, end)


def _id_in(content: bytes) -> int:
    """Return the segment id that all batches in `content` share, or 0 if there is not exactly one."""
    sectors = range(SECTOR, len(content), SECTOR)
    ids = {id for at in sectors if (id := batch_segment_at(content, at)) is not None}
    return ids.pop() if len(ids) == 1 else 0


def _parts_of(segment: ScannedSegment, content: bytes) -> list[ScannedRange]:
    parts = [] if segment.header is not None else [ScannedRange(LogPosition(segment.sequence, 0))]
    at = SECTOR
    while segment.id and at < len(content):
        batch = batch_header_at(content, at, segment.id)
        if batch is None or not batch_is_intact(content, batch):
            parts.append(ScannedRange(LogPosition(segment.sequence, at)))
            at = next(
                (later_batch.offset for later_batch in search(content, segment.id, at + SECTOR)), len(content)
            )
            continue
        if not parts or not parts[-1].readable:
            parts.append(ScannedRange(LogPosition(segment.sequence, at), readable=True))
        for record in _records(segment, content, batch):
            parts[-1].keep(record)
        if _is_closed(parts[-1]):
            break
        at = batch.end
    return parts


def _records(segment: ScannedSegment, content: bytes, batch: BatchHeader) -> Iterator[Record]:
    start = batch.offset + BATCH_HEADER
    try:
        yield from decode_records(content, start=start, end=batch.end, count=batch.count)
    except (ValueError, struct.error) as error:
        reason = f"the batch is intact but invalid: {error}"
        raise LogDamaged(Damage(segment_name(segment.sequence), batch.offset, reason)) from error


def _is_closed(part: ScannedRange) -> bool:
    return (Close, None) in part.records


def _has_batches(parts: list[ScannedRange]) -> bool:
    return any(part.readable for part in parts)


def _mark_lost(ranges_by_segment: list[list[ScannedRange]], segments: list[ScannedSegment]) -> None:
    """Mark the unreadable ranges that must have been synced, even if no later `synced_to` proves it."""
    for number, (segment, parts) in enumerate(zip(segments, ranges_by_segment, strict=True)):
        first = number == 0
        if segment.header is None:
            # A corrupt header is harmless only in an unused spare segment: its predecessor is not closed, and
            # neither it nor any later segment has batches.
            previous_is_open = (
                not first
                and ranges_by_segment[number - 1]
                and not _is_closed(ranges_by_segment[number - 1][-1])
            )
            parts[0].lost = not (previous_is_open and not any(map(_has_batches, ranges_by_segment[number:])))
        elif (first or segment.header.cut_point is not None) and not _has_batches(parts[:1]) and parts:
            # This first batch was synced before the file got its name, or before earlier segments were removed.
            parts[0].lost = True


# -- planning and writing the cut


async def _first_segments_missing(
    disk: Disk, links: list[SegmentLink], parts: Sequence[ScannedRange]
) -> bool:
    """Return whether the remaining segments are intact but need earlier segments that are missing."""
    if any(part.lost for part in parts):
        return False
    reader = BatchReader(links, await load_group_list(disk))
    for link in links:
        if reader.stopped is None:
            content = await disk.read(link.header.name, 0, link.header.size if link.end is None else link.end)
            reader.follow(link.header, content, link.end)
    return any(log.missing_range is not None for log in reader.groups.values())


def _plan_spare_removal(damaged: LogDamaged, parts: Sequence[ScannedRange]) -> RepairPlan:
    """Plan the repair of a log in which only unused spare segments are corrupt: quarantine those."""
    unreadable = tuple(part.start.segment for part in parts if not part.readable and part.start.offset == 0)
    if not unreadable:
        raise damaged  # intact batches contradict each other, which no disk fault explains
    return RepairPlan(damaged.damage, unreadable)


async def _plan_cut(
    disk: Disk,
    identity: DirectoryIdentity,
    damaged: LogDamaged,
    gap: ScannedRange,
    parts: Sequence[ScannedRange],
    links: list[SegmentLink],
) -> RepairPlan:
    """Plan a cut before the lost range `gap`. Raises LogDamaged if the cut could lose a vote or the only copy."""
    groups, end = await _replay_until(disk, gap, links)
    hard_states = _newest_hard_states(parts)
    memberships = {group: log.membership for group, log in groups.items()} | _memberships(parts)
    if not memberships:
        raise LogDamaged(damaged.damage, "no readable record says which groups there are")
    if META_GROUP not in memberships:  # only the creation of another group can be read
        raise LogDamaged(damaged.damage, "no readable record says which members group 0 has")
    listed = await load_group_list(disk)
    memberships = {entry.id: entry.membership for entry in listed.groups} | memberships
    checkpoints = []
    for group, membership in sorted(memberships.items()):
        if not listed.is_on(group, identity.node):
            continue
        _reject_if_only_voter(damaged, identity.node, group, membership)
        if (hard_state := hard_states.get(group)) is None:
            reason = f"the unreadable part may have held the newest vote of group {group}"
            raise LogDamaged(damaged.damage, reason)
        checkpoints.append(_repair_checkpoint(group, groups.get(group), hard_state, membership))
    sequences = await segment_sequences(disk)
    previous = next((link.header.id for link in links if link.header.sequence == end.segment), 0)
    assert identity.cluster is not None, "a log belongs to a member of a cluster"
    return RepairPlan(
        damage=damaged.damage,
        to_quarantine=tuple(sequence for sequence in sequences if sequence > end.segment),
        header=SegmentHeader(0, sequences[-1] + 1, previous, 0, identity.cluster, identity.node, end),
        checkpoints=tuple(checkpoints),
        reason=str(damaged.damage),
    )


async def _replay_until(
    disk: Disk, gap: ScannedRange, links: list[SegmentLink]
) -> tuple[dict[GroupId, GroupLog], LogPosition]:
    """Replay the log up to `gap`, and return the groups and the cut point.

    If no valid segment precedes the gap, there are no groups and the cut point is 0.
    """
    if not links or links[0].header.sequence > gap.start.segment:
        return {}, LogPosition(0, 0)
    reader = BatchReader(links, await load_group_list(disk))
    for link in links:
        header, until = link.header, link.end
        if header.sequence == gap.start.segment:
            until = gap.start.offset
        if header.sequence <= gap.start.segment:
            content = await disk.read(header.name, 0, header.size if until is None else until)
            reader.follow(header, content, until)
    return reader.groups, reader.end


def _repair_checkpoint(
    group: GroupId, log: GroupLog | None, hard_state: HardState, membership: Membership
) -> GroupCheckpoint:
    """Return a group's checkpoint for the repair segment: the newest term and vote, and the old commit index."""
    if log is None or log.missing_range is not None:
        # The group's first entries are gone, or its base was recorded after the damage: start an empty log.
        base = SnapshotMeta(NOTHING, MembershipAt(0, membership))
        return GroupCheckpoint(group, HardState(hard_state.term, hard_state.vote, 0), base)
    newest = HardState(hard_state.term, hard_state.vote, log.hard_state.commit)
    return msgspec.structs.replace(log.checkpoint(), hard_state=newest)


def _newest_hard_states(parts: Sequence[ScannedRange]) -> dict[GroupId, HardState]:
    """Return the newest hard state of each group that has one after the last lost range."""
    hard_states: dict[GroupId, HardState] = {}
    for part in parts:
        if part.lost:
            hard_states.clear()
        for record in part.records.values():
            if isinstance(record, HardStateRecord | GroupCheckpoint):
                hard_states[record.group] = record.hard_state
    return hard_states


def _memberships(parts: Sequence[ScannedRange]) -> dict[GroupId, Membership]:
    checkpoints = [
        record for part in parts for record in part.records.values() if isinstance(record, GroupCheckpoint)
    ]
    return {
        checkpoint.group: (
            checkpoint.memberships[-1] if checkpoint.memberships else checkpoint.base.membership
        ).membership
        for checkpoint in checkpoints
    }


def only_voter_reason(node: NodeId, group: GroupId, membership: Membership) -> str | None:
    """Return a message if no other voter of the group could resend lost entries, or None otherwise."""
    if any(voter != node for voter in (*membership.voters, *membership.outgoing)):
        return None
    return f"this node is the only voter of group {group}, and no other node has what is lost"


def _reject_if_only_voter(damaged: LogDamaged, node: NodeId, group: GroupId, membership: Membership) -> None:
    if (reason := only_voter_reason(node, group, membership)) is not None:
        raise LogDamaged(damaged.damage, reason)


async def _write_repair_segment(
    disk: Disk,
    plan: RepairPlan,
    draft: SegmentHeader,
    segment_size: int,
    entropy: Callable[[], int],
) -> None:
    """Write the repair segment: for each group, a checkpoint and a record that entries may be missing."""
    body = BatchBody()
    if changes := (await load_group_list(disk)).changes:
        body.add_record(encode_group_list(changes))
    for checkpoint in plan.checkpoints:
        body.add_record(encode_checkpoint(checkpoint))
        body.add_record(encode_impairment(Impairment(checkpoint.group, plan.reason)))
    await create_first_segment(
        at_step(disk, "quarantine"),
        draft,
        body,
        groups=len(plan.checkpoints),
        segment_size=segment_size,
        entropy=entropy,
    )


def _names(sequences: Sequence[int]) -> str:
    return ", ".join(map(segment_name, sequences)) or "nothing"
