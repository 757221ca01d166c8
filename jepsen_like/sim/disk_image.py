"""An in-memory model of one node's disk (log, hard state and snapshot), for simulated disks and invariant checks."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

import msgspec

from raftlog.core.digests import UNKNOWN_ORIGIN, Origin
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import EntryId, Index
from raftlog.core.membership import MembershipAt, decode_membership
from raftlog.core.message import Message
from raftlog.core.persistent_state import HardState, Recovered, SnapshotMeta, TermRun
from raftlog.core.ready import Ready


class Write(msgspec.Struct, frozen=True):
    """One batch of writes; the messages in `after` wait for its sync."""

    hard_state: HardState | None
    entries: tuple[Entry, ...]
    after: tuple[Message, ...] = ()
    base: SnapshotMeta | None = None
    """The point up to which the log is compacted before the entries are written."""
    impaired: bool = False
    """Whether the write marks the node as possibly lacking entries that it has acknowledged."""

    @staticmethod
    def from_ready(ready: Ready) -> Write:
        """Return the write that a `Ready` requests."""
        return Write(
            ready.hard_state, ready.entries, ready.messages_after_sync, ready.base, bool(ready.impaired)
        )

    @property
    def changes_disk(self) -> bool:
        """Whether the batch writes anything. An empty batch only holds its messages behind earlier writes."""
        return self.hard_state is not None or bool(self.entries) or self.base is not None

    @property
    def last(self) -> EntryId | None:
        """The id of the last entry in the batch, or None without entries."""
        return self.entries[-1].id if self.entries else None


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A complete snapshot: a log position, an immutable state and the digest of that state."""

    meta: SnapshotMeta
    digest: int
    state: Any = None
    origin: Origin = UNKNOWN_ORIGIN
    """The identity of the state machine code that produced the state."""


@dataclass(slots=True)
class DiskImage:
    """The contents of one node's disk.

    `base` describes the last compacted entry, after which the log begins. `entries` are consecutive from
    `base.last.index + 1`.
    """

    base: SnapshotMeta
    hard_state: HardState
    entries: list[Entry] = field(default_factory=list)
    snapshot: Snapshot | None = None
    """The newest snapshot. Without a snapshot, the log begins at index 1."""
    impaired: bool = False
    """Whether the disk has lost entries that the node may have acknowledged."""
    fenced: str = ""
    """The reason why the node is fenced (stops serving) for a wrong state, or an empty string."""
    memberships: list[MembershipAt] = field(init=False)
    """The memberships in `entries`, oldest first."""

    def __post_init__(self) -> None:
        self.memberships = _memberships(self.entries)

    @property
    def last(self) -> EntryId:
        """The id of the last entry, or of the last compacted entry if the log is empty."""
        return self.entries[-1].id if self.entries else self.base.last

    @property
    def membership(self) -> MembershipAt:
        """The newest membership on the disk, which a restarted node would use."""
        return self.memberships[-1] if self.memberships else self.base.membership

    @property
    def snapshot_index(self) -> Index:
        """The last index in the newest snapshot; 0 without one."""
        return 0 if self.snapshot is None else self.snapshot.meta.last.index

    def entry_at(self, index: Index) -> Entry | None:
        """Return the entry at `index`, or None if the log does not have that index."""
        at = index - self.base.last.index - 1
        return self.entries[at] if 0 <= at < len(self.entries) else None

    def holds(self, position: EntryId) -> bool:
        """Return whether the log contains the entry, or compaction or a snapshot covers its index."""
        if position.index <= self.base.last.index or position.index <= self.snapshot_index:
            return True
        entry = self.entry_at(position.index)
        return entry is not None and entry.term == position.term

    def apply_write(self, write: Write) -> None:
        """Apply a write. The written entries replace all entries from their first index on."""
        if write.base is not None:
            self.compact_to(write.base)
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        self.impaired |= write.impaired
        if write.entries:
            first = write.entries[0].index
            keep = first - self.base.last.index - 1
            assert 0 <= keep <= len(self.entries), f"a write from {write.entries[0].id} after {self.last}"
            del self.entries[keep:]
            while self.memberships and self.memberships[-1].index >= first:
                self.memberships.pop()
            self.entries.extend(write.entries)
            for entry in write.entries:
                if entry.kind is EntryKind.MEMBERSHIP:
                    self.memberships.append(MembershipAt(entry.index, decode_membership(entry.payload)))

    def compact_to(self, base: SnapshotMeta) -> None:
        """Compact the log up to `base`; a log that does not contain that entry is dropped completely."""
        index = base.last.index
        assert index >= self.base.last.index, f"cannot move the base back from {self.base.last} to {index}"
        entry = self.entry_at(index)
        contains = base.last == self.base.last or (entry is not None and entry.id == base.last)
        keep = index - self.base.last.index if contains else len(self.entries)
        del self.entries[:keep]
        self.memberships = [at for at in self.memberships if at.index > index] if contains else []
        self.base = base

    def store_snapshot(self, snapshot: Snapshot) -> None:
        """Store a durable snapshot, unless the disk already has one that is at least as new."""
        if snapshot.meta.last.index > self.snapshot_index:
            self.snapshot = snapshot

    def recover(self) -> Recovered:
        """Finish an interrupted snapshot installation, and return the state that a restarting node recovers.

        A fetched snapshot may reach beyond the log after a crash. Installing the snapshot is safe, because it is
        durable and contains only committed entries.
        """
        if self.snapshot is not None and not self._reaches(self.snapshot.meta.last):
            self.compact_to(self.snapshot.meta)
        return self.recovered()

    def _reaches(self, position: EntryId) -> bool:
        entry = self.entry_at(position.index)
        return position.index <= self.base.last.index or (entry is not None and entry.id == position)

    def recovered(self) -> Recovered:
        """Return the state that a core would recover from the disk, without repairing the disk."""
        runs: list[TermRun] = []
        for entry in self.entries:
            if not runs or runs[-1].term != entry.term:
                runs.append(TermRun(entry.index, entry.term))
        return Recovered(
            hard_state=self.hard_state,
            base=self.base,
            runs=tuple(runs),
            last=self.last.index,
            memberships=tuple(self.memberships),
            last_log_time=self.entries[-1].log_time if self.entries else self.base.log_time,
            snapshot=None if self.snapshot is None else self.snapshot.meta.last,
            impaired=self.impaired,
            fenced=self.fenced,
        )

    def meta_at(self, index: Index) -> SnapshotMeta:
        """Return the metadata of a snapshot at `index`, which is also the base of a log compacted up to `index`."""
        entry = self.entry_at(index)
        assert entry is not None, f"no entry {index}: the log is {self.base.last} to {self.last}"
        before = (at for at in self.memberships if at.index <= index)
        membership = max(before, key=lambda at: at.index, default=self.base.membership)
        return SnapshotMeta(entry.id, membership, entry.log_time)

    def damage(self, index: Index) -> None:
        """Drop all entries from `index` on, and record that acknowledged entries may be lost. The snapshot survives."""
        assert index > self.base.last.index, f"the log begins after {self.base.last}"
        del self.entries[index - self.base.last.index - 1 :]
        self.memberships = [at for at in self.memberships if at.index < index]
        hard = self.hard_state
        self.hard_state = HardState(hard.term, hard.vote, min(hard.commit, self.last.index))
        self.impaired = True

    def copy(self) -> DiskImage:
        return DiskImage(
            self.base, self.hard_state, list(self.entries), self.snapshot, self.impaired, self.fenced
        )


def _memberships(entries: Sequence[Entry]) -> list[MembershipAt]:
    return [
        MembershipAt(entry.index, decode_membership(entry.payload))
        for entry in entries
        if entry.kind is EntryKind.MEMBERSHIP
    ]
