"""`GroupCatalog`: the index of one group's archived files, which finds the files that a moment needs.

The catalog is built from file names alone, so it needs no key and reads no file.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple, Self

from raftlog.core.ids import GroupId, Index, Micros
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.format import (
    EntriesFile,
    Gap,
    GroupMark,
    SnapshotFile,
    folder,
    numbers_in,
)


class Span(NamedTuple):
    """A contiguous range of restorable moments, as log indexes and as times."""

    first: Index
    """The last index of the snapshot that the span starts from."""
    last: Index
    start: Micros
    end: Micros


class Chain(NamedTuple):
    """A snapshot, and the files of entries that lead from the snapshot to a moment."""

    snapshot: SnapshotFile
    entries: Sequence[EntriesFile]


class GroupCatalog:
    """The snapshots, files of entries and recorded gaps that an archive has for one group.

    Invariant: `entries` is sorted, and each file both starts and ends later than the previous file.
    """

    def __init__(
        self, group: GroupId, mark: GroupMark, names: Sequence[str], damaged: Collection[str] = ()
    ) -> None:
        """Index `names`, the files in the group's folder.

        The files must have been listed after the progress record `mark` was read. A file of entries that is in
        `damaged` is ignored if other files have all its entries.
        """
        if suspects := [name for name in damaged if name.startswith(folder(group, "entries"))]:
            intact = GroupCatalog(group, mark, [name for name in names if name not in suspects])
            ranges = {name: numbers_in(name) for name in suspects}
            redundant = {
                name
                for name, numbers in ranges.items()
                if intact.last_contiguous(numbers[0] - 1) >= numbers[1]
            }
            names = [name for name in names if name not in redundant]
        numbers_by_kind: dict[str, list[tuple[int, ...]]] = {"entries": [], "snapshots": [], "gaps": []}
        for name in names:
            numbers_by_kind.get(name.removeprefix(folder(group)).partition("/")[0], []).append(
                numbers_in(name)
            )
        self.group = group
        self.mark = mark
        self.parts = {name for name in names if name.startswith(folder(group, "parts"))}
        self.all_entries = [
            EntriesFile(*numbers) for numbers in numbers_by_kind["entries"] if len(numbers) == 4
        ]
        """All files of entries, including redundant files whose entries are all in another file."""
        self.snapshots = sorted(
            SnapshotFile(*numbers) for numbers in numbers_by_kind["snapshots"] if len(numbers) == 3
        )
        self.gaps = [Gap(*numbers) for numbers in numbers_by_kind["gaps"] if len(numbers) == 2]
        # Drop the files that a larger file contains, such as the small files of an unfinished merge.
        self.entries: list[EntriesFile] = []
        for file in sorted(self.all_entries, key=lambda file: (file.first, -file.last)):
            if not self.entries or file.last > self.entries[-1].last:
                self.entries.append(file)
        self._run_ends = [file.last for file in self.entries]
        """For each file in `entries`, the last index before the next hole."""
        for position in reversed(range(len(self.entries) - 1)):
            if self.entries[position + 1].first <= self.entries[position].last + 1:
                self._run_ends[position] = self._run_ends[position + 1]

    @classmethod
    def load(
        cls, files: ArchiveFiles, group: GroupId, mark: GroupMark, damaged: Collection[str] = ()
    ) -> Self:
        """List a group's files. Raises StoreFailed."""
        return cls(group, mark, files.names(folder(group)), damaged)

    @property
    def born_at(self) -> Micros:
        """The log time of a child's first snapshot, or 0 if the archive has no such snapshot."""
        return next((snapshot.time for snapshot in self.snapshots[:1] if snapshot.last == self.mark.birth), 0)

    def file_with(self, index: Index) -> EntriesFile | None:
        """Return the file that contains the entry at an index, or None."""
        position = self._file_position(index)
        return (
            self.entries[position]
            if position < len(self.entries) and self.entries[position].first <= index
            else None
        )

    def last_contiguous(self, after: Index) -> Index:
        """Return the last index that follows `after` without a hole, or `after` itself if the next entry is missing."""
        return after if self.file_with(after + 1) is None else self._run_ends[self._file_position(after + 1)]

    def base_snapshots(self, index: Index) -> Iterator[SnapshotFile]:
        """Return the snapshots from which the archived entries lead to an index, nearest first."""
        return (
            snapshot
            for snapshot in reversed(self.snapshots)
            if snapshot.last <= index <= self.last_contiguous(snapshot.last)
        )

    def bounds(self, time: Micros) -> tuple[Index, Index] | None:
        """Return the lowest and highest index that the last entry at or before a time can have, or None if unknown."""
        position = bisect_right(self.entries, time, key=lambda file: file.last_time)
        if position < len(self.entries) and self.entries[position].first_time <= time:
            return self.entries[position].first, self.entries[position].last - 1
        # The time is between files. The last known entry is the answer only if no missing entry can precede the
        # time.
        earlier = (snapshot.last for snapshot in self.snapshots if snapshot.time <= time)
        last = max((self.entries[position - 1].last if position else -1, *earlier))
        is_followed = position < len(self.entries) and self.entries[position].first <= last + 1
        is_newest = self.mark.index <= last and time <= self.mark.complete_until
        is_idle = any(snapshot.last == last and time <= snapshot.taken for snapshot in self.snapshots)
        # Whatever came after the last known entry, that entry's own time is a moment that the cluster had.
        is_exact = (
            position > 0
            and (self.entries[position - 1].last, self.entries[position - 1].last_time) == (last, time)
        ) or any((snapshot.last, snapshot.time) == (last, time) for snapshot in self.snapshots)
        return (last, last) if is_followed or is_newest or is_idle or is_exact else None

    def chain(self, time: Micros) -> Chain | None:
        """Return the files that rebuild the state at a time, or None if that state cannot be restored.

        The chain includes the following file of entries, which proves that no other entry precedes the time.
        """
        if (bounds := self.bounds(time)) is None:
            return None
        base = next((snapshot for snapshot in self.base_snapshots(bounds[1]) if snapshot.time <= time), None)
        if base is None:
            return None
        first, last = self._file_position(base.last + 1), self._file_position(bounds[1] + 1)
        return Chain(base, self.entries[first : last + 1])

    def spans(self) -> list[Span]:
        """Return the ranges of moments that can be restored, oldest first. `chain` finds every time in them."""
        found: list[Span] = []
        for snapshot in self.snapshots:
            # A snapshot inside the previous span adds no moments.
            if found and snapshot.last <= found[-1].last:
                continue
            last, following = self.last_contiguous(snapshot.last), self.file_with(snapshot.last + 1)
            start = snapshot.time or (following.first_time if following else snapshot.taken)
            # The span lasts beyond its last entry for as long as the group is known to have been idle.
            end = max(
                self.entries[self._file_position(last)].last_time if following else snapshot.time,
                self.mark.complete_until if self.mark.index <= last else 0,
                *(other.taken for other in self.snapshots if other.last == last),
            )
            # An entry gets its log time before it is acknowledged, so an entry behind a hole may be older than `end`.
            later = [file.first_time for file in self.entries[self._file_position(last + 1) :][:1]]
            later += [other.time for other in self.snapshots if other.last > last][:1]
            found.append(
                Span(snapshot.last, last, start, max(start, min([end, *(time - 1 for time in later)])))
            )
        return found

    def holes(self) -> Iterator[tuple[Gap, Micros, Micros]]:
        """Yield each range of missing entries, with the log times before and after the range.

        Entries before the start of the archive do not count as missing.
        """
        # Treat the oldest snapshot and the archiver's progress as files of one entry, to find holes at both ends.
        first = [
            EntriesFile(snapshot.last, snapshot.last, snapshot.time, snapshot.time)
            for snapshot in self.snapshots[:1]
        ]
        first = [file for file in first if not self.entries or file.last < self.entries[0].first]
        mark, known = self.mark, [*first, *self.entries]
        end = EntriesFile(mark.index + 1, mark.index + 1, mark.time, mark.time)
        for before, after in pairwise([*known, end]):
            if after.first > before.last + 1:
                yield Gap(before.last + 1, after.first - 1), before.last_time, after.first_time

    def _file_position(self, index: Index) -> int:
        return bisect_left(self.entries, index, key=lambda file: file.last)
