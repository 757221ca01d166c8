"""`Wal`, a node's write-ahead log: each append writes for many groups with a single sync.

`check_writes` validates an append against the in-memory index (`GroupLog`), `SegmentWriter` makes it durable, and
only then is the index updated. `EntryReader` reads entries back and verifies them, for lagging followers and for
replay.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import reduce
from typing import Final

import msgspec

from raftlog.core.entry import Entry, EntryKind
from raftlog.core.group_list import GroupList, ListedGroup
from raftlog.core.ids import GroupId, Index, Term
from raftlog.core.persistent_state import HardState, Recovered, empty_log
from raftlog.storage.atomic_write import remove_files
from raftlog.storage.directory.group_list import save_group_list
from raftlog.storage.directory.identity import DirectoryIdentity
from raftlog.storage.disk import Disk, DiskError, DiskFull
from raftlog.storage.errors import CompactedLog, Damage, LogDamaged
from raftlog.storage.events import EventRing
from raftlog.storage.events.format import parse_group
from raftlog.storage.failpoints import at_step, reach, with_failpoints
from raftlog.storage.result_log import ResultLog
from raftlog.storage.segments.format import (
    SEGMENT_SIZE,
    LogPosition,
    segment_name,
    segment_sequence,
)
from raftlog.storage.segments.group_index import (
    GroupLog,
    RecordLocation,
    Stretch,
    hard_state_violation,
    record_length,
)
from raftlog.storage.segments.records import (
    ENTRY_OVERHEAD,
    MARK,
    BatchBody,
    GroupCheckpoint,
    GroupWrite,
    decode_entry,
    encode_checkpoint,
    encode_group_list,
    encode_hard_state,
    encode_writes,
)
from raftlog.storage.snapshots import PART_SIZE, Snapshots
from raftlog.storage.snapshots.manifest import Manifest
from raftlog.storage.wal.opening import bootstrap, install_writes, prepare_log, random_id, reset_writes
from raftlog.storage.wal.recovery import ExaminedLog, OnRead
from raftlog.storage.wal.repair import quarantine_segments
from raftlog.storage.wal.segment_writer import BatchKind, NextSegment, SegmentWriter
from raftlog.util.failpoints import INERT, Failpoints

_REPEAT_EVERY = 128
"""The number of appends after which the hard states of all groups are written again."""


_MAX_READ_GAP: Final = 64 << 10
"""The max number of bytes between two records that one read spans. One larger read is faster than two reads."""


class Wal:
    """The write-ahead log of all groups of a node.

    One task appends, and reads may run concurrently. An append becomes visible to `read` and `recovered` when it
    returns, never earlier. After a failed write or sync, the log rejects all writes: reopen it, and recovery
    determines what was written.

    Invariant: everything in the in-memory index `_groups` is durable.
    """

    def __init__(
        self,
        disk: Disk,
        identity: DirectoryIdentity,
        examined: ExaminedLog,
        snapshots: Snapshots,
        *,
        segment_size: int,
        entropy: Callable[[], int],
    ) -> None:
        self._disk = disk
        self._identity = identity
        self._groups = examined.groups
        self._first = examined.first
        self._cut_segments = examined.cut_segments
        self.snapshots = snapshots
        """The durable snapshots of this directory, those taken here and those received."""
        self.results = ResultLog(getattr(disk, "journal", None), identity)
        """The recorded results of applied entries, against which a replay is checked."""
        self._marked = examined.marked
        self._next_segment = NextSegment(disk, examined.spare_segments, size=segment_size, entropy=entropy)
        self._writer = SegmentWriter(disk, examined, self._next_segment)
        self._entropy = entropy
        self._reader = EntryReader(disk)
        self._damage: list[Damage] = []
        self._appends = 0

    # ------------------------------------------------------------------------------------------- opening

    bootstrap = staticmethod(bootstrap)

    @classmethod
    async def open(
        cls,
        disk: Disk,
        *,
        identity: DirectoryIdentity,
        segment_size: int = SEGMENT_SIZE,
        entropy: Callable[[], int] = random_id,
        failpoints: Failpoints = INERT,
        part_size: int = PART_SIZE,
        repair: bool = False,
        on_read: OnRead | None = None,
    ) -> Wal:
        """Recover and open the log. A torn tail is cut off, and damage is either reported or repaired.

        Args:
            disk: the node's directory. The caller closes it after closing the log.
            identity: the result of `load_or_create`.
            segment_size: the size of new segments in bytes.
            entropy: returns a random nonzero u64, for the ids of new segments and snapshots.
            failpoints: the failpoints of this process.
            part_size: the part size of new snapshots in bytes.
            repair: where safe, cut a damaged log and mark its groups as impaired (see `wal.repair`). `damage` then
                lists what was found.
            on_read: a progress callback, see `OnRead`.

        Raises:
            LogDamaged: synced data is missing or corrupt, and `repair` is off or unsafe. Names file, offset and
                reason.
            StorageRefused: there is no log, or the log belongs to another node.
            DiskError: a disk operation failed.
        """
        disk = with_failpoints(disk, failpoints)
        opened = await prepare_log(
            disk,
            identity,
            segment_size=segment_size,
            entropy=entropy,
            part_size=part_size,
            repair=repair,
            on_read=on_read,
        )
        wal = cls(
            disk, identity, opened.examined, opened.snapshots, segment_size=segment_size, entropy=entropy
        )
        wal._damage += opened.damage
        await wal.results.load()
        # Align each log with its snapshots, which may have been lost, or received just before a crash.
        await wal.append(reset_writes(wal._groups, wal.snapshots))
        await wal.append(install_writes(wal._groups, wal.snapshots))
        await wal.purge()
        # Start the background task last: only `close` waits for it, and a log that failed to open is never closed.
        wal._next_segment.begin(wal._writer.current)
        return wal

    # ------------------------------------------------------------------------------------------- queries

    def groups(self) -> tuple[GroupId, ...]:
        """Return the ids of all groups, sorted."""
        return tuple(sorted(self._groups))

    @property
    def listed(self) -> GroupList:
        """The cluster's list of groups, as stored durably on this node."""
        return self._writer.listed

    def is_obsolete(self, group: GroupId, listed: GroupList) -> bool:
        """Return whether a newer list ends the replica that this log has of a group."""
        node = self._identity.node
        return listed.stored_since(group, node) != self.listed.stored_since(group, node)

    def recovered(self, group: GroupId) -> Recovered:
        """Return the persistent state from which a group's Raft core starts, including all appends so far."""
        state, snapshot = self._groups[group].recovered(), self.snapshots.newest(group)
        if (listed := self.listed.find(group)) is not None and listed.placement is not None:
            first_term = 0 if listed.birth is None else listed.birth.seal.term
            state = msgspec.structs.replace(state, floor=listed.placement.floor, first_term=first_term)
        if snapshot is None:
            return state
        return msgspec.structs.replace(state, snapshot=snapshot.meta.last)

    def oldest_state(self, group: GroupId) -> Index | None:
        """Return the index of the oldest state from which a group may replay, or None if there is no such group."""
        if (log := self._groups.get(group)) is None:
            return None
        return max(
            [log.base.last.index, *(older.meta.last.index for older in self.snapshots.all(group)[-2:-1])]
        )

    def count(self, group: GroupId) -> int:
        """Return the number of entries that the log holds for a group."""
        return self._groups[group].count

    def entries_within(self, group: GroupId, last: Index, size: int) -> int:
        """Return how many of a group's entries, counting back from `last`, fit into `size` bytes on disk."""
        return self._groups[group].entries_within(last, size)

    def ring(self, group: GroupId, max_bytes: int) -> EventRing:
        """Return a ring that retains up to `max_bytes` bytes of a group's events, in files separate from the log."""
        assert self._identity.cluster is not None, "a log belongs to a member of a cluster"
        return EventRing(
            self._disk, self._identity.cluster, group, max_bytes=max_bytes, entropy=self._entropy
        )

    @property
    def size(self) -> int:
        """The size of the log in bytes, from its first segment to its end."""
        return self._writer.size

    @property
    def groups_in_oldest_segment(self) -> tuple[GroupId, ...]:
        """The groups that prevent removal of the oldest segment. An idle group releases it once its log is empty."""
        oldest = {group: max(log.replay_starts, default=self._first) for group, log in self._groups.items()}
        return tuple(sorted(group for group, first in oldest.items() if first == min(oldest.values())))

    @property
    def full(self) -> bool:
        """Whether the next segment could not be allocated. The current segment still accepts writes.

        `make_room` retries the allocation.
        """
        return self._next_segment.allocation_error is not None

    @property
    def allocation_error(self) -> DiskError | None:
        """The disk error that prevented allocation of the next segment, or None unless `full`."""
        return self._next_segment.allocation_error

    @property
    def short_of_files(self) -> bool:
        """Whether writes are delayed by a lack of file descriptors. Always False on a simulated disk."""
        return bool(getattr(self._disk, "short_of_files", False))

    @property
    def room(self) -> int:
        """The number of bytes of commands that still fit into the current segment while the log is `full`."""
        return self._writer.room

    def ahead_of_entries(self, writes: Sequence[GroupWrite]) -> list[GroupWrite]:
        """Return the parts of `writes` that can be appended before their entries.

        For each group these are the newest term and vote, and a base that the log already contains. The commit
        index is capped at the end of the log.
        """
        early_writes = []
        for group in sorted({write.group for write in writes}):
            log = self._groups[group]
            group_writes = [write for write in writes if write.group == group]
            # The term and vote do not depend on the entries, but the commit index does.
            states = [write.hard_state for write in group_writes if write.hard_state is not None]
            newest = reduce(HardState.later_of, states, log.hard_state)
            is_vote_stored = (newest.term, newest.vote) == (log.hard_state.term, log.hard_state.vote)
            state = HardState(newest.term, newest.vote, min(newest.commit, log.last.index))
            bases = [write.base for write in group_writes if write.base is not None]
            base = max(filter(log.may_begin_after, bases), key=lambda meta: meta.last, default=None)
            impaired = next((write.impaired for write in reversed(group_writes) if write.impaired), "")
            if not is_vote_stored or base is not None:
                early_writes.append(
                    GroupWrite(group, None if is_vote_stored else state, base=base, impaired=impaired)
                )
        return early_writes

    def without_past_base(self, write: GroupWrite) -> GroupWrite:
        """Return the write without its new log start (`base`) if the log already begins there or later."""
        if write.base is None or write.base.last.index > self._groups[write.group].base.last.index:
            return write
        return msgspec.structs.replace(write, base=None)

    @property
    def damage(self) -> tuple[Damage, ...]:
        """The damage found since the log was opened, by recovery and by reads."""
        return (*self._damage, *self._reader.damage, *self.snapshots.damage)

    @property
    def live_damage(self) -> tuple[Damage, ...]:
        """The damage in files that are still in use. For the effect of quarantined files, see `impairment`."""
        first = segment_name(self._first)
        return (
            *(damage for damage in self._reader.damage if damage.file >= first),
            *self.snapshots.listed_damage,
        )

    def impairment(self, group: GroupId) -> str:
        """Return why a group may be missing acknowledged entries, or "" if it is not impaired."""
        return self._groups[group].impairment

    @property
    def end(self) -> LogPosition:
        """The position of the next batch, unless that needs a new segment. Everything before it is durable."""
        return self._writer.end

    async def read(self, group: GroupId, first: Index, last: Index, *, max_bytes: int) -> tuple[Entry, ...]:
        """Read entries `first` to `last`, limited to `max_bytes` by `Entry.size`. Return at least one entry.

        Raises:
            CompactedLog: `first` is at or below the base.
            LogDamaged: an entry is corrupt. The place is added to `damage`.
            DiskError: the read failed.
        """
        return await self._reader.read(self._groups[group], first, last, max_bytes)

    def stretches(self, group: GroupId, first: Index, last: Index) -> tuple[Stretch, ...]:
        """Return the locations on disk of entries `first` to `last`, for another process to read.

        The locations stay valid until the log's base moves past them.

        Raises:
            CompactedLog: `first` is at or below the base.
        """
        return self._groups[group].stretches(first, last)

    # ----------------------------------------------------------------------------------------- appending

    async def append(self, writes: Sequence[GroupWrite]) -> None:
        """Make the writes durable, atomically and with one sync, unless a new segment has to be started.

        The writes of one group take effect in order.

        Raises:
            DiskFull: there is no space for a new segment. Nothing was written, and the log remains usable.
            DiskError: the write or its sync failed, and may or may not be durable. The log rejects further writes.
        """
        assert not self._writer.busy, "two tasks append at once"
        check_writes(self._groups, self.snapshots, writes)
        body, offsets = encode_writes(writes)
        if body.count == 0:
            return
        self._appends += 1
        if self._appends % _REPEAT_EVERY == 0:
            self._repeat_hard_states(body, exclude={write.group for write in writes})
        kind: BatchKind = "append" if all(write.base is None for write in writes) else "truncate"
        start, segment = await self._writer.write_batch(
            body, kind, keeps_room=_has_commands(writes), groups=len(writes)
        )
        # Update the index only now that the batch is durable.
        self._update_index(writes, [start + offset for offset in offsets], segment)
        self._marked = False

    async def adopt_list(self, listed: GroupList) -> None:
        """Switch to a group list that is at least as new as the current list: create new groups, drop ended ones.

        Must not run concurrently with an append. After a crash or an error, calling it again completes the change.

        Raises:
            DiskFull: there is no space. The log remains usable.
            DiskError: a write or sync failed, as in `append`.
        """
        assert not self._writer.busy, "groups change while another task appends"
        assert listed.changes >= self.listed.changes, f"{listed} would follow {self.listed}"
        obsolete = [group for group in self._groups if self.is_obsolete(group, listed)]
        # The file `groups` must be durable before the log has any record of a new group.
        if listed.changes > self.listed.changes:
            await save_group_list(self._disk, listed)
            self._writer.listed = listed
        for group in obsolete:
            del self._groups[group]
        await self.purge()
        new_groups = [
            self._first_checkpoint(entry)
            for entry in listed.groups
            if entry.id not in self._groups and listed.is_on(entry.id, self._identity.node)
        ]
        # A new replica must not inherit the files of a deleted replica of its group.
        empty = (new.group for new in new_groups if not new.base.last.index)
        if placed := {group for group in empty if listed.placement_of(group) is not None}:
            await self._remove_files(placed.__contains__)
        body = BatchBody()
        for record in (encode_group_list(listed.changes), *map(encode_checkpoint, new_groups)):
            body.add_record(record)
        _, segment = await self._writer.write_batch(body, "append", keeps_room=False, groups=len(new_groups))
        self._marked = False
        for checkpoint in new_groups:
            log = self._groups[checkpoint.group] = GroupLog(checkpoint)
            log.created_after(range(self._first, segment + 1))

    def first_snapshot(self, group: GroupId) -> Manifest | None:
        """Return the snapshot with which a split has started a group, if this node has that snapshot."""
        if (listed := self.listed.find(group)) is None or (birth := listed.birth) is None:
            return None
        snapshots = self.snapshots.all(group)
        return next(
            (each for each in snapshots if (each.meta.last, each.digest) == (birth.seal, birth.digest)), None
        )

    def _first_checkpoint(self, listed: ListedGroup) -> GroupCheckpoint:
        """Return the start of a new replica's log: a child's agreed first snapshot if this node has it, or nothing."""
        birth, built = listed.birth, self.snapshots.newest(listed.id)
        if birth and built and (built.meta.last, built.digest) == (birth.seal, birth.digest):
            return GroupCheckpoint(listed.id, HardState(birth.seal.term, None, birth.seal.index), built.meta)
        return GroupCheckpoint(listed.id, HardState(), empty_log(listed.membership).base)

    async def remove_ended_files(self) -> None:
        """Remove the snapshots and events of ended replicas. After a DiskError, the next call removes the rest."""
        await self._remove_files(lambda group: not self.listed.is_on(group, self._identity.node))

    async def _remove_files(self, has_ended: Callable[[GroupId], bool]) -> None:
        await self.snapshots.remove_groups(has_ended)
        groups = {name: parse_group(name) for name in await self._disk.names()}
        ended = [name for name, group in groups.items() if group is not None and has_ended(group)]
        await remove_files(self._disk, ended)

    def _repeat_hard_states(self, body: BatchBody, exclude: Collection[GroupId] = ()) -> None:
        """Add the hard state of each group not in `exclude` to a batch, even if that state is unchanged.

        To repair a damaged log, each group's term and vote must be found after the damage, and idle groups would
        not write them again. Does nothing in a cluster that has only ever had group 0.
        """
        for group, log in self._groups.items() if self.listed.changes else ():
            if group not in exclude:
                body.add_record(encode_hard_state(group, log.hard_state))

    async def mark_synced(self) -> None:
        """Append a record that proves the last batch durable, so that damage to it is not taken for a torn tail.

        Meant for idle moments (100 ms without a write). Does nothing if the log is already marked or has no room.

        Raises:
            DiskError: the write or its sync failed. The log rejects further writes.
        """
        assert not self._writer.busy, "a mark while another task appends"
        if self._marked:
            return
        body = BatchBody()
        body.add_record(MARK)
        self._repeat_hard_states(body)
        try:
            await self._writer.write_batch(body, "mark", keeps_room=True, groups=0)
        except DiskFull:
            return
        self._marked = True

    async def purge(self) -> int:
        """Remove the segments that no group needs any more, and return their number. Damaged ones are quarantined.

        May run concurrently with an append, but not with another purge.

        Raises:
            DiskError: a removal failed. The next start tries again.
        """
        needed = self._first_needed_segment()
        self._first = max(self._first, needed)
        self._writer.forget_segments_before(needed)
        for log in self._groups.values():
            log.forget_segments_before(needed)
        sequences = [segment_sequence(name) for name in await self._disk.names()]
        stale = sorted(sequence for sequence in sequences if sequence is not None and sequence < needed)
        # Durably remove the newest stale segment first. Any segment that a crash brings back then precedes a gap
        # and is ignored. In the opposite order, a revived segment could adjoin the live ones, and recovery would
        # start from it although entries that it refers to may have been replaced since.
        for part in (stale[-1:], stale[:-1]):
            await quarantine_segments(
                self._disk, [sequence for sequence in part if sequence in self._cut_segments]
            )
            intact = [segment_name(sequence) for sequence in part if sequence not in self._cut_segments]
            await remove_files(at_step(self._disk, "purge"), intact)
        return len(stale)

    def _first_needed_segment(self) -> int:
        """Return the newest segment from which every group can be replayed."""
        beginnings = frozenset.intersection(*(log.replay_starts for log in self._groups.values()))
        return max(beginnings, default=self._first)

    def forget_spare_segment(self) -> bool:
        """For tests: mark the log as full until it allocates a segment. Return False if the log is busy."""
        return not self._writer.busy and self._next_segment.forget(DiskFull("No space left on device"))

    def yield_space(self, why: Callable[[], str]) -> None:
        """Count the disk as full, instead of allocating the next segment, whenever `why` returns a reason."""
        self._next_segment.why_reserved = why

    async def make_room(self) -> bool:
        """Retry allocating the next segment, and return whether it now exists. May run concurrently with an append."""
        await self._next_segment.wait_for_allocation()
        await self._next_segment.try_allocate(self._writer.current)
        return self._next_segment.ready

    async def close(self) -> None:
        """Write a final sync mark and reject further writes. The caller still has to close the disk."""
        assert not self._writer.busy, "closed while a task appends"
        try:
            await self.results.sync()
            await reach(self._disk, "wal.shutdown.before_mark")
            if self._writer.failed is None:
                await self.mark_synced()
            await reach(self._disk, "wal.shutdown.after_mark")
        finally:
            self._writer.failed = self._writer.failed or DiskError("the log is closed")
            await self._next_segment.wait_for_allocation()

    def _update_index(self, writes: Sequence[GroupWrite], offsets: Sequence[int], segment: int) -> None:
        """Apply durable writes to the in-memory index. `offsets` locates each entry's record in `segment`."""
        start = 0
        for write in writes:
            log = self._groups[write.group]
            if write.loss is not None:
                log.reset(write.loss)
            if write.base is not None:
                log.truncate(write.base)
            if entries := write.entries:
                entry_offsets = offsets[start : start + len(entries)]
                log.record_entries(entries, segment, entry_offsets)
                span = entry_offsets[-1] + record_length(entries[-1]) - entry_offsets[0]
                self._writer.index_builder.add_records(
                    write.group, entries[0].index, entries[0].term, entry_offsets[0], span
                )
                start += len(entries)
            if write.hard_state is not None:
                log.set_hard_state(write.hard_state)
            if write.impaired:
                log.impairment = write.impaired
            if write.healed:
                log.impairment = ""
            if write.fenced is not None:
                log.fenced = write.fenced


def _has_commands(writes: Sequence[GroupWrite]) -> bool:
    return any(entry.kind == EntryKind.COMMANDS for write in writes for entry in write.entries)


def check_writes(
    logs: Mapping[GroupId, GroupLog], snapshots: Snapshots, writes: Sequence[GroupWrite]
) -> None:
    """Assert that the writes are consistent with the logs, and that a snapshot covers what they truncate."""
    by_group: dict[GroupId, list[GroupWrite]] = {}
    for write in writes:
        by_group.setdefault(write.group, []).append(write)
    for group, group_writes in by_group.items():
        assert group in logs, f"group {group} was never created here"
        newest = snapshots.newest(group)
        for write in group_writes:
            assert write.base is None or (newest and newest.meta.last.index >= write.base.last.index), (
                f"group {group} would begin after {write.base}, and the newest snapshot is {newest}"
            )
        reason = write_violation(logs[group], group_writes)
        assert reason is None, f"group {group}: {reason}"


def write_violation(log: GroupLog, writes: Sequence[GroupWrite]) -> str | None:
    """Return why one group's writes, applied in order, would corrupt its log, or None if they are valid."""
    # Simulate the writes without changing the log. `written` holds the terms of entries that only earlier writes in
    # this list have added.
    hard_state, last, base = log.hard_state, log.last, log.base.last
    written: dict[Index, Term] = {}
    for write in writes:
        if write.loss is not None:
            last = base = write.loss.base.last
            written = {base.index: base.term}
            hard_state = HardState(hard_state.term, hard_state.vote, min(hard_state.commit, base.index))
        if write.base is not None:
            if write.base.last.index < base.index:
                return f"a base at {write.base.last} after one at {base}"
            base = write.base.last
            term = written[base.index] if base.index in written else log.term_of(base.index)
            # A base that is not an entry of this log discards the log, which must not lose committed entries.
            if term != base.term or base.index > last.index:
                if base.index <= hard_state.commit:
                    return f"{base} is no entry of this log, and {hard_state.commit} is committed"
                last, written = base, {}
            written[base.index] = base.term
        if write.entries:
            first = write.entries[0].index
            committed = max(hard_state.commit, base.index)
            if not committed < first <= last.index + 1:
                return f"entry {first} does not continue a log committed to {committed} that ends at {last}"
            previous_term = written[first - 1] if first - 1 in written else log.term_at(first - 1)
            if write.entries[0].term < previous_term:
                return f"{write.entries[0].id} goes back in term after {first - 1}@{previous_term}"
            if (
                not written
                and write.base is None
                and first == log.last.index + 1
                and write.entries[0].log_time < log.last_log_time
            ):
                return f"{write.entries[0].id} goes back in log time from {log.last_log_time}"
            if reason := _entries_violation(log.group, write.entries):
                return reason
            if len(writes) > 1:
                written.update((entry.index, entry.term) for entry in write.entries)
            last = write.entries[-1].id
        if write.hard_state is not None:
            if reason := hard_state_violation(hard_state, write.hard_state, last.index):
                return reason
            hard_state = write.hard_state
        if last.term > hard_state.term and last != base:
            return (
                f"the log ends at {last}, in a term that the hard state ({hard_state.term}) has not reached"
            )
    return None


def _entries_violation(group: GroupId, entries: Sequence[Entry]) -> str | None:
    previous = entries[0]
    for offset, entry in enumerate(entries):
        if entry.index != entries[0].index + offset or entry.group != group:
            return f"entry {entry.index} of group {entry.group} at place {offset} after {entries[0].index} of {group}"
        if entry.term < previous.term or entry.log_time < previous.log_time:
            return f"{entry.id} at {entry.log_time} goes back after {previous.id} at {previous.log_time}"
        if not entry.intact():
            return f"{entry.id} does not match its checksum"
        previous = entry
    return None


class EntryReader:
    """Reads and verifies entries for `Wal.read`, concurrently with appends and purges, and records any damage."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._damage: list[Damage] = []

    @property
    def damage(self) -> tuple[Damage, ...]:
        """The damage that reads have found, without duplicates."""
        return tuple(self._damage)

    async def read(self, log: GroupLog, first: Index, last: Index, max_bytes: int) -> tuple[Entry, ...]:
        assert first <= last, f"nothing to read from {first} to {last}"
        wanted = _locations_within(log, first, last, max_bytes)
        await reach(self._disk, "wal.read.before_read")
        entries: list[Entry] = []
        try:
            for places in _spans(wanted):
                entries += await self._read_span(log.group, first + len(entries), places)
        except DiskError:
            if first <= log.base.last.index:  # a concurrent purge removed the segment
                raise CompactedLog(log.base.last.index + 1) from None
            raise
        await reach(self._disk, "wal.read.before_answer")
        return tuple(entries)

    async def _read_span(self, group: GroupId, first: Index, places: Sequence[RecordLocation]) -> list[Entry]:
        start = places[0].offset
        name = segment_name(places[0].segment)
        content = await self._disk.read(name, start, places[-1].offset + places[-1].length - start)
        return [
            self._verified(content, place.offset - start, group, first + n, name, place.offset)
            for n, place in enumerate(places)
        ]

    def _verified(
        self, content: bytes, at: int, group: GroupId, index: Index, name: str, offset: int
    ) -> Entry:
        try:
            entry = decode_entry(content, at)
        except ValueError as error:
            reason = str(error)
        else:
            if (entry.group, entry.index) == (group, index) and entry.intact():
                return entry
            reason = "the entry there does not match its checksum or its place"
        damage = Damage(name, offset, reason, f"group {group}: entry {index}")
        if damage not in self._damage:
            self._damage.append(damage)
        raise LogDamaged(damage)


def _locations_within(log: GroupLog, first: Index, last: Index, max_bytes: int) -> list[RecordLocation]:
    places = [log.location_of(first)]
    size = _entry_size(places[0])
    for index in range(first + 1, last + 1):
        place = log.location_of(index)
        size += _entry_size(place)
        if size > max_bytes:
            break
        places.append(place)
    return places


def _entry_size(place: RecordLocation) -> int:
    """Return the `Entry.size` of the entry stored at `place`."""
    return place.length - ENTRY_OVERHEAD + 64


def _spans(places: Sequence[RecordLocation]) -> list[list[RecordLocation]]:
    """Group record locations into spans of one read each, splitting at segment boundaries and wide gaps."""
    spans = [[places[0]]]
    for place in places[1:]:
        previous = spans[-1][-1]
        if (
            place.segment == previous.segment
            and place.offset - previous.offset - previous.length <= _MAX_READ_GAP
        ):
            spans[-1].append(place)
        else:
            spans.append([place])
    return spans
