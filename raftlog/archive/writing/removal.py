"""Removes from an archive what the rules no longer keep, and what is to be forgotten. It needs no key, and blocks."""

from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, Self

from raftlog.archive.errors import ArchiveDamaged
from raftlog.archive.moments import span_of
from raftlog.archive.stored.catalog import GroupFiles
from raftlog.archive.stored.files import ArchiveFiles
from raftlog.archive.stored.format import EntriesFile, Forgotten, GroupMark, Mark, SnapshotFile, SnapshotInfo
from raftlog.core.ids import GroupId, Micros

MOST_MOMENTS = 10_000
"""That one rule keeps."""
_SHORTEST: Micros = 60_000_000


class KeepRule(NamedTuple):
    """For how long moments are kept."""

    span: Micros
    step: Micros = 0
    """One moment is kept of each step, counted from 1970 in UTC; 0: all are."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Read `7d`, or `90d/1d`. Raises ValueError."""
        try:
            rule = cls(*map(span_of, text.split("/", 1)))
        except ValueError:
            raise ValueError(
                f"{text!r} is no rule: 7d keeps every moment for a week, 90d/1d one a day for 90 days"
            ) from None
        if rule.span < max(rule.step, _SHORTEST) or ("/" in text and rule.span > MOST_MOMENTS * rule.step):
            raise ValueError(
                f"{text!r} is no rule: keep 1 to {MOST_MOMENTS:,} moments, for a minute at least"
            )
        return rule


class Thinning(NamedTuple):
    """What stays of an archive."""

    until: Micros
    """Every moment after this."""
    kept: tuple[Micros, ...]
    """And these."""


def plan_thinning(
    rules: Collection[KeepRule], now: Micros, mark: Mark, groups: Sequence[GroupFiles]
) -> Thinning:
    """Kept moments are the same for all groups, so that they fit together. The first group is group 0."""
    until = max(now - max((each.span for each in rules if not each.step), default=0), mark.thinned_until)
    candidates = sorted({until, *mark.kept, *(each.start for group in groups for each in group.spans())})

    def can_keep(moment: Micros, group: GroupFiles) -> bool:
        is_there = mark.thinned_until < moment <= until or moment in mark.kept
        return is_there and groups[0].chain(moment) is not None and group.chain(moment) is not None

    kept: set[Micros] = set()
    for rule in (each for each in rules if each.step):
        for start in range(until // rule.step * rule.step, max(now - rule.span - 1, 0), -rule.step):
            # A gap at midnight must not cost the whole day: the first moment after the gap stands in.
            later = candidates[
                bisect_right(candidates, start) : bisect_right(candidates, start + rule.step - 1)
            ]
            for group in groups:
                kept.update(islice((each for each in (start, *later) if can_keep(each, group)), 1))
    return Thinning(until, tuple(sorted(kept)))


def thin(files: ArchiveFiles, found: GroupFiles, thinning: Thinning) -> None:
    """Remove what no moment that stays needs. The newest moment of a machine that the cluster has stays in any case."""
    chains = [chain for each in (thinning.until, *thinning.kept) if (chain := found.chain(each)) is not None]
    snapshots = {each.snapshot for each in chains}
    snapshots |= {each for each in found.snapshots if max(each.time, each.taken) >= thinning.until}
    entries = {file for each in chains for file in each.entries}
    recent = [each for each in found.entries if each.last_time >= thinning.until]
    bases = [base for first in recent[:1] for base in islice(found.bases(first.first - 1), 1)]
    for base in bases + ([] if found.mark.ended or found.mark.left_out else found.snapshots[-1:]):
        snapshots.add(base)
        entries |= {each for each in found.entries if each.last > base.last}
    old = {each for each in found.all_entries if each.last_time < thinning.until}
    _remove(files, found, set(found.snapshots) - snapshots, old - entries)


def forget(files: ArchiveFiles, found: GroupFiles, name: str, forgotten: Sequence[Forgotten]) -> int:
    """Remove the files of a machine that have anything of those times; returns how many entries were in them."""
    snapshots = {file for file in found.snapshots if any(each.has(name, file) for each in forgotten)}
    entries = {
        file
        for file in found.all_entries
        if any(each.touches(name, file.first_time, file.last_time) for each in forgotten)
    }
    _remove(files, found, snapshots, entries)
    return sum(each.last - each.first + 1 for each in entries.intersection(found.entries))


def forget_in(
    files: ArchiveFiles, machines: Mapping[GroupId, tuple[str, GroupMark]], forgotten: Forgotten
) -> int:
    """Note in the archive what to forget, and remove it; returns how many entries went. `machines` has names."""
    files.store.create(forgotten.file, b"")
    count = 0
    for group, (name, mark) in machines.items():
        if forgotten.machine in ("", name):
            count += forget(files, GroupFiles.load(files, group, mark), name, [forgotten])
            remove_unnamed_parts(files, GroupFiles.load(files, group, mark), {})
    return count


def remove_unnamed_parts(files: ArchiveFiles, found: GroupFiles, known: dict[str, SnapshotInfo]) -> None:
    """Remove the parts of snapshots that are gone or were never finished. `known` caches what was read."""
    named: set[str] = set()
    for name in (files.snapshot_name(found.group, each) for each in found.snapshots):
        try:
            known[name] = known.get(name) or files.read_json(name, SnapshotInfo)
        except ArchiveDamaged:
            return  # any part may be one of its own
        named.update(files.part_name(found.group, part) for part in known[name].parts)
    if unnamed := sorted(found.parts - named):
        files.store.remove(unnamed)


def _remove(
    files: ArchiveFiles,
    found: GroupFiles,
    snapshots: Collection[SnapshotFile],
    entries: Collection[EntriesFile],
) -> None:
    names = [files.snapshot_name(found.group, each) for each in sorted(snapshots)]
    if names := names + [files.entries_name(found.group, each) for each in sorted(entries)]:
        files.store.remove(names)
