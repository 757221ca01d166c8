"""`EntryArchiver`: copies the committed entries of one group from any of its nodes into the archive, once a second."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import takewhile
from typing import NamedTuple

import msgspec

from raftlog.admin import Refused, Unreachable
from raftlog.admin.snapshots import BadResponse
from raftlog.admin.values import LogRequest, LogResponse
from raftlog.core.deployment import Code, Switch, record_in
from raftlog.core.entry import CommandId, Entry
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.recovery.archive.errors import StoreFailed
from raftlog.recovery.archive.files.archive_files import compress
from raftlog.recovery.archive.files.format import (
    FOREVER,
    Batch,
    Checkpoint,
    EntriesFile,
    GroupMark,
    folder,
    numbered,
)
from raftlog.recovery.archive.writing.context import NODE_ERRORS, ArchiverContext, now
from raftlog.recovery.archive.writing.integrity import check_entry, check_witnesses

INTERVAL = 1.0
"""Seconds between the starts of two rounds of copying."""
_RETRY_SECONDS = 0.2
_TIMEOUTS = (1.0, 30.0)
"""The minimum and maximum timeout of a read in seconds. The timeout grows while all nodes are too slow."""
_GAP_SECONDS = 5.0
"""How long to wait for an unreachable node before recording a gap, if the others have compacted the next entry."""
_PLACED_GAP_SECONDS = 20.0
"""How long to wait for a placed group's unreachable old replica before recording a gap. Below `ONCE_SECONDS`."""
_OVERLAP_BYTES = 4096
"""A last entry up to this size is read again and compared in every round."""
_DRAIN_SECONDS = 5.0
"""How long the archiver waits for all nodes to close a removed group."""
_LEAVE_LEADER_SECONDS = 30.0
FILE_BYTES = 8 << 20
"""The uncompressed size at which a file of entries is full."""
SMALL_BYTES, MERGED_BYTES, MERGED_FILES = 1 << 20, 4 << 20, 300
"""Files below SMALL_BYTES are merged once they total MERGED_BYTES, or there are MERGED_FILES of them."""

_decode_entries = msgspec.msgpack.Decoder(list[Entry]).decode
_decode_skipped = msgspec.msgpack.Decoder(tuple[CommandId, ...]).decode


class ArchivedSwitch(NamedTuple):
    """A switch to a user's code, whose sources and snapshot the archive should get."""

    entry: Entry
    code: Code


@dataclass(slots=True)
class _EntryBuffer:
    """A buffer of consecutive entries that will become one file."""

    file: EntriesFile | None = None
    batches: list[bytes] = field(default_factory=list)
    size: int = 0
    last: Entry | None = None
    switches: list[ArchivedSwitch] = field(default_factory=list)


class EntryArchiver:
    """Copies one group's entries into the archive in rounds, and merges the resulting small files.

    Invariant: every entry up to `index` is archived, forgotten, or recorded as a gap.
    """

    def __init__(self, context: ArchiverContext, group: GroupId, name: str, mark: GroupMark) -> None:
        """Resume after `mark`. Entries that were archived after the mark was written are copied again."""
        self._context = context
        self.group = group
        self.name = name
        self.index, self.time = mark.index, mark.time
        self.resumed_at, self.since = mark.index, mark.since
        self.birth = mark.birth
        self._checksum, self._last_size = mark.checksum, 0
        self.complete_until: Micros = mark.complete_until
        self.complete_since: float | None = None
        """The equivalent of `complete_until` on the event loop's clock. None until a round has finished."""
        self.node_time: Micros = 0
        """The clock of the last node that was up to date, even if its entries could not be written."""
        self.run_start: Index = 0
        """The first index after the last gap or forgotten entry, or 0 if this process has met neither."""
        self.written = 0
        """The uncompressed bytes of entries that this object has archived."""
        self.newest: tuple[str, LogResponse] | None = None
        """The address and the last response of a node that was up to date."""
        self.switches: list[ArchivedSwitch] = []
        """The switches that this object has archived, oldest first, until `SnapshotArchiver` removes them."""
        self.removed_since: float | None = None
        """When the archiver learned that the group was removed. `run` then copies the last entries and returns."""
        self.ended_at: Micros = 0
        self.is_set_aside = False
        """Whether the group is a split's parent that no node provides. Copying is retried, but nothing waits for it."""
        self._reached_at = now()
        self._source_number: int = group
        """A counter that selects the member to read from, modulo the number of members."""
        self._address = ""
        """The node that is known to have the archive's last entry."""
        self._timeout = _TIMEOUTS[0]
        self._left_leader = now() - _LEAVE_LEADER_SECONDS
        self._compacted_since = 0.0
        self._small_files: list[tuple[EntriesFile, bytes]] = []
        """The small files written since the last merge, with their compressed content."""

    @property
    def mark(self) -> GroupMark:
        """The group's current progress, for the archiver's next progress record."""
        return GroupMark(
            name=self.name,
            index=self.index,
            time=self.time,
            complete_until=self.complete_until,
            checksum=self._checksum,
            since=self.since,
            birth=self.birth,
        )

    async def run(self) -> None:
        """Run until cancelled, or until a removed group is drained. Raises HistoryRewritten."""
        while True:
            begun, error = now(), None
            try:
                if self.removed_since is not None:
                    return await self._drain(self.removed_since + _DRAIN_SECONDS)
                await self._copy_from_any_node()
                await self._merge_when_due()
            except (*NODE_ERRORS, StoreFailed) as failed:
                error = failed
            if isinstance(error, NODE_ERRORS):
                self._set_aside_if_parent()
            else:
                self.is_set_aside, self._reached_at = False, now()
            error = None if self.is_set_aside else error
            self._context.record_outcome(f"entries of {self.name}", error)
            pause = _RETRY_SECONDS if isinstance(error, NODE_ERRORS) else begun + INTERVAL - now()
            await asyncio.sleep(max(pause, 0))

    @property
    def missing_before_split(self) -> str:
        """A sentence if the group is a parent whose last writes are not archived, or else an empty string."""
        if (seal := self._context.topology.seal_of(self.group)) is None or self.index >= seal.index:
            return ""
        return (
            f"no node provides the entries {self.index + 1} to {seal.index} of {self.name}, so those moments before "
            "its split cannot be restored; later moments can"
        )

    def _set_aside_if_parent(self) -> None:
        """Stop waiting for an unavailable parent. The moments after its seal need only its children."""
        if self.is_set_aside or self.group == META_GROUP or not self._context.topology.is_parent(self.group):
            return
        missing = self.missing_before_split
        if now() - self._reached_at >= (_PLACED_GAP_SECONDS if missing else _GAP_SECONDS):
            self.is_set_aside, self.newest = True, None
            self._context.errors.pop(f"entries of {self.name}", None)
            self._context.on_event(missing or f"{self.name} is unavailable, but its last write is archived")

    async def _drain(self, deadline: float) -> None:
        """Copy the end of a removed group's log from every node: any of them may have acknowledged the last entry."""
        members, ends = self._context.sources(self.group), dict[str, LogResponse]()
        while True:
            start = self.index
            for address in (member for member in members if member not in ends):
                with suppress(*NODE_ERRORS):
                    if (head := (await self._copy_entries(address))[0]).ended_at:
                        ends[address] = head
            # The last replicas of a placed group know its nodes, which may have changed since we last heard.
            newest = max(ends.values(), key=lambda head: head.epoch, default=None)
            holders = () if newest is None else newest.holders
            if holders or (newest is None and self.group in self._context.locations):
                members = self._context.addresses_of(holders) or self._context.members
            # Read a new replica again if an old replica has just provided the entries before its log.
            for address, head in list(ends.items()):
                if start + 1 < head.first <= self.index + 1 <= head.applied:
                    del ends[address]
                    deadline = max(deadline, now() + _RETRY_SECONDS)
            if (has_all := ends.keys() >= set(members)) or now() >= deadline:
                break
            await asyncio.sleep(_RETRY_SECONDS)
        times = [response.ended_at for response in ends.values()]
        if (
            has_all
            and len(members) >= len(holders)
            and all(response.applied <= self.index for response in ends.values())
        ):
            self.ended_at = self.complete_until = max(min(times), self.time, self.complete_until)
        else:
            self.ended_at = max(times, default=0)

    async def _copy_from_any_node(self) -> None:
        """Run one round of copying, from the first node that is up to date and still has the next entry."""
        errors: list[Exception] = []
        compacted: list[tuple[Index, int]] = []  # a node's first index, and its `_source_number`
        members, begun, start = self._context.sources(self.group), now(), self.index
        for _ in members:
            address = members[self._source_number % len(members)]
            try:
                if (first := await self._copy_from(address)) is None:
                    self._compacted_since = 0.0
                    return
                compacted.append((first, self._source_number))
            except NODE_ERRORS as error:
                errors.append(error)
                self._address = ""
            self._source_number += 1
        if compacted and self.index > start:
            # A node without a leader, such as the old replica of a move, has provided entries that the others lack.
            self._compacted_since = 0.0
            if min(compacted)[0] <= self.index + 1:
                return
        self._compacted_since = (self._compacted_since or now()) if compacted else 0.0
        may_have_moved = self.group in self._context.locations and (self.index or self.since)
        patience = _PLACED_GAP_SECONDS if may_have_moved else _GAP_SECONDS
        if compacted and (not errors or now() - self._compacted_since >= patience):
            # Go on with that node at once. While nodes that hang are asked, it could drop the next entries too.
            first, self._source_number = min(compacted)
            while first is not None:
                await self._skip_to(first)
                first = await self._copy_from(members[self._source_number % len(members)])
            return
        are_all_slow = not compacted and all(isinstance(error, Unreachable) for error in errors)
        if are_all_slow and now() - begun >= self._timeout:
            self._timeout = min(1.5 * self._timeout, _TIMEOUTS[1])
        raise Refused("; ".join(dict.fromkeys(map(str, errors))))

    async def _copy_from(self, address: str) -> Index | None:
        """Archive everything that a node has applied.

        If the node has compacted the next entry, return the first index of its log instead.
        """
        begun = now()
        head, first = await self._copy_entries(address)
        if first > self.index + 1 and not head.ended_at:
            return first
        if not head.current_at or self.index < head.applied:
            raise Refused(
                f"{address} knows no leader or is a standby, so it cannot tell what was acknowledged"
            )
        self.complete_until, self.complete_since, self.newest = head.current_at, begun, (address, head)
        if head.leads and begun - self._left_leader >= _LEAVE_LEADER_SECONDS:  # a follower has less to do
            self._source_number, self._left_leader = self._source_number + 1, begun
        return None

    async def _copy_entries(self, address: str) -> tuple[LogResponse, Index]:
        """Write the new entries of a node. Return its first response, and where its log begins."""
        # Read the last archived entry again, to verify that this node's log continues the archive.
        overlaps = bool(self.time) and (address != self._address or self._last_size <= _OVERLAP_BYTES)
        start = self.index if overlaps else self.index + 1
        head = response = await self._read(address, start, linearizable=True)
        entries = _decode_and_verify(address, response, self.group, start) if response.entries else []
        check_entry(self.mark, head, entries.pop(0) if overlaps and entries else None)
        if head.applied < self.index:
            return head, head.first
        if (
            head.first > start
            and not head.ended_at
            and (address != self._address or head.first > self.index + 1)
        ):
            # The node has compacted the entry to compare, so only the witnesses can rule out a clone.
            await self._context.report()
            check_witnesses(self._context, compared=False)
        self._address, self.node_time = address, head.current_at or self.node_time
        unwritten, index = _EntryBuffer(), self.index
        while True:
            if entries:
                index = await self._buffer(unwritten, response, entries)
            if index >= head.applied or not (response := await self._read(address, index + 1)).entries:
                break
            entries = _decode_and_verify(address, response, self.group, index + 1)
        await self._write(unwritten)
        return head, response.first

    async def _read(self, address: str, first: Index, *, linearizable: bool = False) -> LogResponse:
        request = LogRequest(self._context.files.identity.cluster_id, self.group, first, linearizable)
        begun = now()
        response = await self._context.nodes.read_log(address, request, self._timeout)
        self._timeout = min(max(_TIMEOUTS[0], 3 * (now() - begun), 0.8 * self._timeout), _TIMEOUTS[1])
        return response

    async def begins_with_switch(self, address: str) -> bool:
        """Return whether a node still has the group's first entry, and that entry names its code."""
        response = await self._read(address, 1)
        entries = _decode_and_verify(address, response, self.group, 1) if response.entries else []
        return bool(entries) and isinstance(record_in(entries[0]), Switch)

    async def verify(self) -> bool:
        """Compare the last archived entry with the cluster's. Return False if the nodes have compacted it.

        Raises:
            HistoryRewritten: the cluster has a different entry, or a shorter log.
            Refused: no responding node has applied the entry yet.
        """
        errors, is_dropped = list[str](), False
        for address in self._context.sources(self.group) if self.time else ():
            try:
                response = await self._read(address, self.index, linearizable=True)
                entry = (
                    _decode_and_verify(address, response, self.group, self.index)[0]
                    if response.entries
                    else None
                )
            except NODE_ERRORS as error:
                errors.append(str(error))
                self._timeout = min(1.5 * self._timeout, _TIMEOUTS[1])
                continue
            check_entry(self.mark, response, entry)
            if entry is not None:
                return True
            is_dropped |= response.first > self.index
        if self.time and not is_dropped:
            raise Refused("; ".join(errors) or f"no node has applied entry {self.index} of {self.name} yet")
        return False

    async def _buffer(self, unwritten: _EntryBuffer, response: LogResponse, entries: list[Entry]) -> Index:
        """Buffer entries for the next file, except for forgotten entries. Return the last index that was handled."""
        last, forgotten = entries[-1], self._context.forgotten
        if any(
            time_range.overlaps(self.name, entries[0].log_time, last.log_time) for time_range in forgotten
        ):
            kept = list(takewhile(lambda entry: not self._is_forgotten(entry), entries))
            dropped = list(takewhile(self._is_forgotten, entries[len(kept) :]))
            if dropped:
                if kept:
                    _append_batch(unwritten, msgspec.structs.replace(response, digest=0), kept)
                await self._write(unwritten)
                await self._merge()
                self.index, self.time = dropped[-1].index, dropped[-1].log_time
                self.run_start, self._checksum = self.index + 1, 0
                return self.index
        _append_batch(unwritten, response, entries)
        if unwritten.size >= FILE_BYTES:
            await self._write(unwritten)
        return last.index

    def _is_forgotten(self, entry: Entry) -> bool:
        return any(
            time_range.overlaps(self.name, entry.log_time, entry.log_time)
            for time_range in self._context.forgotten
        )

    async def _write(self, unwritten: _EntryBuffer) -> None:
        """Write the buffered entries as one file, and advance `index`."""
        if (file := unwritten.file) is None:
            return
        files, batches = self._context.files, unwritten.batches

        def write() -> bytes:
            frames = b"".join(map(compress, batches))
            files.write(files.entries_name(self.group, file), frames)
            return frames

        frames = await self._context.offload(write)
        assert unwritten.last is not None, "a buffer that has a file must have a last entry"
        self.index, self.time = file.last, file.last_time
        if file.first == 1 and self.since not in (0, FOREVER):
            self.since = file.first_time  # replaces an estimate from group 0's log time
        self._checksum, self._last_size = unwritten.last.checksum, unwritten.last.size
        self.written += unwritten.size
        self.switches += unwritten.switches
        unwritten.file, unwritten.batches, unwritten.size, unwritten.switches = None, [], 0, []
        if len(frames) < SMALL_BYTES:
            self._small_files.append((file, frames))
        else:
            await self._merge()

    async def _skip_to(self, first: Index) -> None:
        """Record a gap and continue at the index `first`, because no responding node has the entries before it."""
        await self._merge()
        if self.index:
            name = folder(self.group, "gaps") + numbered(self.index + 1, first - 1)
            await self._context.offload(self._context.files.store.create, name, b"")
            self._context.on_event(
                f"{self.name}: no node has the entries {self.index + 1} to {first - 1} any more; the moments from "
                "there to the next snapshot are lost"
            )
        self.index, self.time, self.run_start, self._compacted_since = first - 1, 0, first, 0.0

    async def _merge_when_due(self) -> None:
        if (
            len(self._small_files) >= MERGED_FILES
            or sum(len(frames) for _, frames in self._small_files) >= MERGED_BYTES
        ):
            await self._merge()

    async def _merge(self) -> None:
        """Replace the small files written since the last merge with a single file."""
        small, self._small_files, files = self._small_files, [], self._context.files
        if len(small) < 2:
            return
        first, last = small[0][0], small[-1][0]
        file = EntriesFile(first.first, last.last, first.first_time, last.last_time)

        def merge() -> None:
            if not any(
                time_range.overlaps(self.name, file.first_time, file.last_time)
                for time_range in files.forgotten()
            ):
                files.write(files.entries_name(self.group, file), b"".join(frames for _, frames in small))
                files.store.remove([files.entries_name(self.group, small_file) for small_file, _ in small])

        await self._context.offload(merge)


def _decode_and_verify(address: str, response: LogResponse, group: GroupId, first: Index) -> list[Entry]:
    """Decode the entries in a node's response, and verify their indexes, group and checksums. Raises BadResponse."""
    try:
        entries = _decode_entries(response.entries)
    except ValueError as error:
        raise BadResponse(f"{address} sent entries that cannot be read: {error}") from None
    for index, entry in enumerate(entries, first):
        if entry.index != index or entry.group != group or not entry.intact():
            raise BadResponse(f"{address} gave entry {index} of group {group} damaged")
    if not entries:
        raise BadResponse(f"{address} gave no entry {first} of group {group}")
    return entries


def _append_batch(unwritten: _EntryBuffer, response: LogResponse, entries: list[Entry]) -> None:
    first, last = entries[0], entries[-1]
    checkpoint = Checkpoint(response.digest, response.origin) if response.digest else None
    skipped = tuple(
        command
        for command in _decode_skipped(response.skipped)
        if first.index <= command.entry.index <= last.index
    )
    unwritten.batches.append(msgspec.msgpack.encode(Batch(entries, checkpoint, skipped)))
    unwritten.size += len(unwritten.batches[-1])
    unwritten.last = last
    unwritten.switches += [
        ArchivedSwitch(entry, record.code)
        for entry in entries
        if isinstance(record := record_in(entry), Switch) and record.code.id
    ]
    file = unwritten.file or EntriesFile(first.index, 0, first.log_time, 0)
    unwritten.file = file._replace(last=last.index, last_time=last.log_time)
