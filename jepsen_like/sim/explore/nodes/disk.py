"""The disk of an explored node as an immutable value.

A snapshot is stored as the entries that it covers, and a compacted log still keeps its entries. So logs can always
be compared from index 1. The core is never given compacted entries.
"""

from collections.abc import Sequence
from itertools import groupby

import msgspec

from jepsen_like.sim.disk_image import Write
from jepsen_like.sim.invariants import safety
from raftlog.core.entry import Entry, EntryKind
from raftlog.core.ids import NOTHING, Index
from raftlog.core.membership import MembershipAt, decode_membership
from raftlog.core.persistent_state import HardState, Recovered, SnapshotMeta, TermRun, empty_log


class ExploredDisk(msgspec.Struct, frozen=True):
    """An immutable disk with a hard state, a log and a snapshot.

    Invariants: `entries` are consecutive from index 1; `base <= len(entries)`.
    """

    hard: HardState = HardState()
    entries: tuple[Entry, ...] = ()
    base: Index = 0
    """The index up to which the log counts as compacted."""
    snapshot: tuple[Entry, ...] = ()
    """The entries that the newest snapshot covers."""

    def with_write(self, write: Write) -> ExploredDisk:
        """Return the disk after a write. The written entries replace all entries from their first index on."""
        hard = self.hard if write.hard_state is None else write.hard_state
        entries, base = self.entries, self.base
        if write.base is not None:
            base = write.base.last.index
            safety.log_begins_within_snapshot(None, write.base.last, len(self.snapshot))
            entries = _log_after_install(entries, self.snapshot[:base])
        if write.entries:
            keep = write.entries[0].index - 1
            safety.write_leaves_no_gap(None, keep + 1, len(entries))
            entries = entries[:keep] + write.entries
        return ExploredDisk(hard, entries, base, self.snapshot)

    def with_snapshot(self, snapshot: tuple[Entry, ...]) -> ExploredDisk:
        """Return the disk with `snapshot` stored, unless the existing snapshot is at least as new."""
        newer = len(snapshot) > len(self.snapshot)
        return msgspec.structs.replace(self, snapshot=snapshot) if newer else self

    def opened(self) -> ExploredDisk:
        """Return the disk after a restart, which completes an interrupted snapshot installation."""
        entries = _log_after_install(self.entries, self.snapshot)
        if entries == self.entries:
            return self
        return ExploredDisk(self.hard, entries, len(self.snapshot), self.snapshot)

    def recovered(self, first: MembershipAt) -> Recovered:
        """Return the state that a core recovers from the disk. `first` is the group's initial membership."""
        if not self.entries and self.hard.term == 0:
            return empty_log(first.membership)
        base, log = meta_at(self.entries, self.base, first), self.entries[self.base :]
        return Recovered(
            hard_state=self.hard,
            base=base,
            runs=tuple(
                TermRun(next(run).index, term) for term, run in groupby(log, key=lambda entry: entry.term)
            ),
            last=len(self.entries),
            memberships=tuple(_membership(entry) for entry in log if entry.kind is EntryKind.MEMBERSHIP),
            last_log_time=log[-1].log_time if log else base.log_time,
            snapshot=self.snapshot[-1].id if self.snapshot else None,
        )


def meta_at(entries: Sequence[Entry], index: Index, first: MembershipAt) -> SnapshotMeta:
    """Return the metadata of a snapshot of the first `index` entries. `first` is the group's initial membership."""
    if not index:
        return SnapshotMeta(NOTHING, first)
    changes = (entry for entry in reversed(entries[:index]) if entry.kind is EntryKind.MEMBERSHIP)
    change, last = next(changes, None), entries[index - 1]
    return SnapshotMeta(last.id, first if change is None else _membership(change), last.log_time)


def _log_after_install(entries: tuple[Entry, ...], snapshot: tuple[Entry, ...]) -> tuple[Entry, ...]:
    """Return the log after installing a snapshot.

    A log that contains the snapshot's last entry is kept. Any other log is replaced by the snapshot's entries.
    """
    return entries if not snapshot or snapshot[-1] in entries[len(snapshot) - 1 :][:1] else snapshot


def _membership(entry: Entry) -> MembershipAt:
    return MembershipAt(entry.index, decode_membership(entry.payload))
