"""Removes expired and forgotten history from an archive. The functions block, and need no key.

`plan_retention` turns `KeepRule`s into the moments to keep, and `apply_retention` removes the files that those
moments do not need. `forget` removes a time range on request. `dry_run_of` previews either.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple, Self

import msgspec

from raftlog.core.ids import GroupId, Micros
from raftlog.core.topology import machine_name_in
from raftlog.recovery.archive.errors import ArchiveDamaged
from raftlog.recovery.archive.files.archive_files import ArchiveFiles
from raftlog.recovery.archive.files.catalog import GroupCatalog, Span
from raftlog.recovery.archive.files.format import (
    EntriesFile,
    ForgottenRange,
    GroupMark,
    Mark,
    SnapshotFile,
    SnapshotInfo,
)
from raftlog.recovery.archive.files.store import Store, total_size
from raftlog.recovery.archive.files.verifier import Verifier
from raftlog.recovery.archive.moments import parse_micros, time_text
from raftlog.util.units import format_duration

MAX_MOMENTS = 10_000
"""The maximum number of moments that one rule may keep."""
_MIN_SPAN: Micros = 60_000_000
_DAY: Micros = 86_400_000_000


class KeepRule(NamedTuple):
    """A retention rule: keep every moment, or one moment per `step`, for the duration `span`."""

    span: Micros
    step: Micros = 0
    """The interval between kept moments, aligned to 1970 in UTC. 0 keeps every moment."""

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse `7d`, or `90d/1d`. Raises ValueError."""
        try:
            rule = cls(*map(parse_micros, text.split("/", 1)))
        except ValueError as error:
            raise ValueError(
                f"{text!r} is not a retention rule: {error}. 7d keeps every moment for a week, 90d/1d one a "
                "day for 90 days"
            ) from None
        if count := re.fullmatch(
            r"\s*([\d.]+)\s*m\s*(/.*)?", text
        ):  # the mistake would delete months of history
            raise ValueError(
                f"{text!r} is not a retention rule: write {count[1]}mo for months, or {count[1]}min for minutes"
            )
        if rule.span < rule.step:
            span, step = text.split("/")
            raise ValueError(
                f"{text!r} is not a retention rule: write {step}/{span} to keep a moment every {span} for "
                f"{step}"
            )
        if rule.span < _MIN_SPAN:
            raise ValueError(f"{text!r} is not a retention rule: keep moments for a minute at least")
        if "/" in text and rule.span > MAX_MOMENTS * rule.step:
            raise ValueError(
                f"{text!r} is not a retention rule: keep 1 to {MAX_MOMENTS:,} moments, with a longer step"
            )
        return rule

    def __str__(self) -> str:
        span = format_duration(self.span / 1e6)
        if not self.step:
            return f"every moment of the last {span}"
        aligned = "at midnight UTC" if self.step % _DAY == 0 else "counted in UTC"
        return f"one moment every {format_duration(self.step / 1e6)} ({aligned}) for {span}"


class LostRange(NamedTuple):
    """A time range of a state machine that was restorable before a removal, and no longer is."""

    machine: str
    start: Micros
    end: Micros


class Removal(msgspec.Struct, frozen=True, kw_only=True):
    """What was removed from an archive. Removals can be added up."""

    files: int = 0
    size: int = 0
    """The stored size of the removed files in bytes."""
    entries: int = 0
    lost: tuple[LostRange, ...] = ()
    emptied: tuple[str, ...] = ()
    """The state machines of which no moment is left."""

    def __add__(self, other: Removal) -> Removal:
        return Removal(
            files=self.files + other.files,
            size=self.size + other.size,
            entries=self.entries + other.entries,
            lost=self.lost + other.lost,
            emptied=self.emptied + other.emptied,
        )


class RetentionPlan(NamedTuple):
    """A retention plan: the moments that an archive keeps."""

    until: Micros
    """Every moment after this time is kept."""
    kept: tuple[Micros, ...]
    """The individual earlier moments that are kept."""
    missed: tuple[Micros, ...] = ()
    """The start of each step of a rule in which no moment could be kept."""

    def record_in(self, mark: Mark) -> Mark:
        """Return a copy of `mark` that has this plan."""
        return msgspec.structs.replace(mark, thinned_until=self.until, kept=self.kept, missed=self.missed)


def plan_retention(
    rules: Collection[KeepRule], now: Micros, mark: Mark, groups: Sequence[GroupCatalog]
) -> RetentionPlan:
    """Choose the moments to keep, which are the same for all groups so that restores are consistent.

    `groups` must start with group 0.
    """
    until = max(now - max((rule.span for rule in rules if not rule.step), default=0), mark.thinned_until)
    candidates = sorted({until, *mark.kept, *(span.start for group in groups for span in group.spans())})
    was_kept, was_missed = set(mark.kept), set(mark.missed)

    def is_available(moment: Micros) -> bool:
        return mark.thinned_until < moment <= until or moment in was_kept or moment in was_missed

    def can_keep(moment: Micros, group: GroupCatalog) -> bool:
        return (
            is_available(moment) and groups[0].chain(moment) is not None and group.chain(moment) is not None
        )

    missed: set[Micros] = set()
    kept: set[Micros] = set()
    for rule in (rule for rule in rules if rule.step):
        for start in range(until // rule.step * rule.step, max(now - rule.span - 1, 0), -rule.step):
            # A gap at midnight must not cost the whole day: the first moment after the gap stands in.
            later = candidates[
                bisect_right(candidates, start) : bisect_right(candidates, start + rule.step - 1)
            ]
            chosen: set[Micros] = set()
            for group in groups:
                chosen.update(islice((moment for moment in (start, *later) if can_keep(moment, group)), 1))
            # A step without a restorable moment stays in the plan. Otherwise `find_gaps` would take the step for
            # expired, and the other groups would lose their files for that step as well.
            chosen = chosen or {
                moment for moment in (start, *later) if moment in was_kept and moment >= mark.since
            }
            if not chosen and 0 < mark.since <= start and is_available(start):
                missed.add(start)
            kept |= chosen
    return RetentionPlan(until, tuple(sorted(kept)), tuple(sorted(missed)))


def apply_retention(
    files: ArchiveFiles,
    catalog: GroupCatalog,
    plan: RetentionPlan,
    infos: dict[str, SnapshotInfo] | None = None,
    verifier: Verifier | None = None,
) -> Removal:
    """Remove what no kept moment needs. The newest moment of a state machine that the cluster has stays in any case.

    A file displaces its older alternatives only once `verifier` has read it and found it intact. `infos` caches the
    snapshots' descriptions between calls.
    """
    infos = {} if infos is None else infos
    verifier = verifier or Verifier(files).refresh()
    needed = _needed_files(catalog, plan)
    # A restore skips a broken snapshot for an earlier one, so a broken snapshot must not displace that one.
    broken = [
        snapshot for snapshot in catalog.snapshots if not _has_all_parts(files, catalog, snapshot, infos)
    ]
    reliable = _without(files, catalog, broken, ())
    while True:
        needed |= _needed_files(reliable, plan)
        snapshots = [snapshot for snapshot in catalog.snapshots if snapshot not in needed]
        entries = {file for file in catalog.all_entries if file.last_time < plan.until and file not in needed}
        failed = _unproven_successors(files, reliable, snapshots, entries, infos, verifier)
        if not any(failed):
            return _remove(files, catalog, catalog.mark.name, snapshots, entries)
        reliable = _without(files, reliable, *failed)


def forget(
    files: ArchiveFiles, catalog: GroupCatalog, name: str, forgotten: Sequence[ForgottenRange]
) -> Removal:
    """Remove a state machine's snapshots and files of entries that hold data from the forgotten time ranges."""
    snapshots = {
        file
        for file in catalog.snapshots
        if any(time_range.covers_snapshot(name, file) for time_range in forgotten)
    }
    entries = {
        file
        for file in catalog.all_entries
        if any(time_range.overlaps(name, file.first_time, file.last_time) for time_range in forgotten)
    }
    if (first := catalog.file_with(1)) is not None and first not in entries:
        # The state before the first entry is dated 1970 and holds no data, but the entries that stay build on it.
        snapshots = {snapshot for snapshot in snapshots if snapshot.last}
    return _remove(files, catalog, name, snapshots, entries)


def forget_in(
    files: ArchiveFiles, machines: Mapping[GroupId, tuple[str, GroupMark]], forgotten: ForgottenRange
) -> Removal:
    """Record in the archive what to forget, and remove it. `machines` has the name and the mark of each group.

    Raises:
        ArchiveDamaged: a damaged snapshot remains, so the parts of the removed snapshots had to stay as well.
    """
    files.store.create(forgotten.file, b"")
    removal, damage = Removal(), None
    for group, (name, mark) in machines.items():
        if forgotten.applies_to(name):
            removal += forget(files, GroupCatalog.load(files, group, mark), name, [forgotten])
            try:
                removal += _forget_parts(files, group, mark)
            except ArchiveDamaged as error:
                damage = error
    if damage is not None:
        raise ArchiveDamaged(
            f"{damage}. Parts of the snapshots to forget stay in the archive, because they may belong to that "
            "snapshot: delete the damaged file, and repeat this command"
        )
    return removal


def describe_suspension(
    forgotten: Collection[ForgottenRange], machines: Collection[str], time: Micros
) -> str:
    """Describe which state machines are not being archived because `time` is in a forgotten range. Empty if none."""
    suspended = [
        (name, time_range)
        for name in machines
        for time_range in forgotten
        if time_range.overlaps(name, time, time)
    ]
    if not suspended:
        return ""
    names = dict.fromkeys(time_range.machine or machine_name_in(name) for name, time_range in suspended)
    last = max((time_range for _, time_range in suspended), key=lambda time_range: time_range.end)
    return (
        f"writes to {', '.join(names)} are not archived until {time_text(last.end)}, because that time is "
        f"forgotten; remove {last.file} from the archive to resume"
    )


def remove_orphaned_parts(
    files: ArchiveFiles, catalog: GroupCatalog, infos: dict[str, SnapshotInfo]
) -> Removal:
    """Remove the parts of snapshots that are gone or were never finished. `infos` caches their descriptions."""
    try:
        unnamed = _orphaned_parts(files, catalog, infos)
    except ArchiveDamaged:
        return Removal()  # any part may belong to the damaged snapshot
    return _remove_files(files, unnamed)


def preview_retention(files: ArchiveFiles, rules: Collection[KeepRule], now: Micros) -> Removal:
    """Return what an archiver that is up to date at `now` would remove by these rules, and change nothing."""
    files, removal = dry_run_of(files), Removal()
    mark = files.newest_mark()[1]
    groups = [
        GroupCatalog.load(files, group, group_mark) for group, group_mark in sorted(mark.groups.items())
    ]
    if rules and groups:
        plan, infos = plan_retention(rules, now, mark, groups), dict[str, SnapshotInfo]()
        verifier = Verifier(files).refresh()
        for catalog in groups:
            removal += apply_retention(files, catalog, plan, infos, verifier)
            removal += remove_orphaned_parts(
                files, GroupCatalog.load(files, catalog.group, catalog.mark), infos
            )
    return removal


def dry_run_of(files: ArchiveFiles) -> ArchiveFiles:
    """Return a view of an archive in which the functions of this module work, but change nothing in the store."""
    return ArchiveFiles(_DryRunStore(files.store), files.identity, files.keys)


class _DryRunStore:
    """A `Store` that ignores writes, and only hides removed files from its listings."""

    def __init__(self, store: Store) -> None:
        self.place = store.place
        self._store = store
        self._removed: set[str] = set()

    def create(self, name: str, content: bytes) -> bool:
        return True

    def read(self, name: str) -> bytes:
        return self._store.read(name)

    def names(self, folder: str) -> list[str]:
        return [name for name in self._store.names(folder) if name not in self._removed]

    def total_size(self, names: Sequence[str]) -> int:
        return total_size(self._store, names)

    def remove(self, names: Sequence[str]) -> None:
        self._removed.update(names)


def _forget_parts(files: ArchiveFiles, group: GroupId, mark: GroupMark) -> Removal:
    """Remove the parts that no snapshot names, while an archiver may be writing. Raises ArchiveDamaged."""
    before = GroupCatalog.load(files, group, mark)
    removal = _remove_files(files, _orphaned_parts(files, before, {}))
    # The archiver names its snapshot and then looks for the parts. We remove parts and then look for new snapshots,
    # so one of us notices a snapshot that has lost a part.
    after = GroupCatalog.load(files, group, mark)
    new = [snapshot for snapshot in after.snapshots if snapshot not in before.snapshots]
    broken = [
        snapshot for snapshot in new if _parts_of(files, group, snapshot, {}) & (before.parts - after.parts)
    ]
    return removal + _remove_files(files, _names(files, group, broken, ()))


def _needed_files(catalog: GroupCatalog, plan: RetentionPlan) -> set[SnapshotFile | EntriesFile]:
    """Return the snapshots and files of entries that a retention plan's moments need."""
    needed: set[SnapshotFile | EntriesFile] = {
        snapshot for snapshot in catalog.snapshots if max(snapshot.time, snapshot.taken) >= plan.until
    }
    for moment in (plan.until, *plan.kept, *plan.missed):
        if (chain := catalog.chain(moment)) is not None:
            needed.update((chain.snapshot, *chain.entries))
    # Keep the snapshot that the recent entries are replayed from, the newest snapshot, and the entries after both.
    recent = [file for file in catalog.entries if file.last_time >= plan.until]
    bases = [base for first in recent[:1] for base in islice(catalog.base_snapshots(first.first - 1), 1)]
    for base in bases + ([] if catalog.mark.ended or catalog.mark.left_out else catalog.snapshots[-1:]):
        needed.update((base, *(file for file in catalog.entries if file.last > base.last)))
    if not (catalog.snapshots or catalog.mark.ended or catalog.mark.left_out) and catalog.file_with(
        catalog.mark.birth + 1
    ):
        # The first state of a new group is still to come, and these entries follow it.
        needed.update(catalog.entries)
    return needed


def _unproven_successors(
    files: ArchiveFiles,
    catalog: GroupCatalog,
    snapshots: Collection[SnapshotFile],
    entries: Collection[EntriesFile],
    infos: Mapping[str, SnapshotInfo],
    verifier: Verifier,
) -> tuple[list[SnapshotFile], list[EntriesFile]]:
    """Verify the files that take the place of these expired snapshots and entries, and return those that fail."""
    group = catalog.group

    def needs(snapshot: SnapshotFile) -> set[str]:
        name = files.snapshot_name(group, snapshot)
        return {name, *files.files_of(group, infos[name])}

    # A file that all expired snapshots need too has no alternative among them. That spares reading most of a topic.
    expired = [needs(snapshot) for snapshot in catalog.snapshots if snapshot in snapshots]
    common = set.intersection(*expired) if expired else set()
    kept = [snapshot for snapshot in catalog.snapshots if snapshot not in snapshots]
    ends = {snapshot.last for snapshot in snapshots} | {file.last for file in entries}
    positions = {bisect_left(kept, end, key=lambda snapshot: snapshot.last) for end in ends}
    successors = [snapshot for position, snapshot in enumerate(kept) if position in positions]
    merged = {
        larger for file in entries if (larger := catalog.file_with(file.last)) and larger not in entries
    }
    return (
        [snapshot for snapshot in successors if not verifier.verify_all(needs(snapshot) - common)],
        [file for file in sorted(merged) if not verifier.verify_all([files.entries_name(group, file)])],
    )


def _parts_of(
    files: ArchiveFiles, group: GroupId, snapshot: SnapshotFile, infos: dict[str, SnapshotInfo]
) -> set[str]:
    name = files.snapshot_name(group, snapshot)
    infos[name] = infos.get(name) or files.read_json(name, SnapshotInfo)
    return {files.part_name(group, part) for part in infos[name].parts}


def _has_all_parts(
    files: ArchiveFiles, catalog: GroupCatalog, snapshot: SnapshotFile, infos: dict[str, SnapshotInfo]
) -> bool:
    try:
        return _parts_of(files, catalog.group, snapshot, infos) <= catalog.parts
    except ArchiveDamaged:
        return False


def _orphaned_parts(files: ArchiveFiles, catalog: GroupCatalog, infos: dict[str, SnapshotInfo]) -> list[str]:
    return sorted(
        catalog.parts.difference(
            *(_parts_of(files, catalog.group, snapshot, infos) for snapshot in catalog.snapshots)
        )
    )


def _names(
    files: ArchiveFiles, group: GroupId, snapshots: Collection[SnapshotFile], entries: Collection[EntriesFile]
) -> list[str]:
    # Snapshots go first, so that a crash leaves no snapshot whose entries are half gone.
    names = [files.snapshot_name(group, snapshot) for snapshot in sorted(snapshots)]
    return names + [files.entries_name(group, file) for file in sorted(entries)]


def _without(
    files: ArchiveFiles,
    catalog: GroupCatalog,
    snapshots: Collection[SnapshotFile],
    entries: Collection[EntriesFile],
) -> GroupCatalog:
    """Return the catalog of a group's snapshots and entries, except these."""
    remaining = _names(
        files, catalog.group, {*catalog.snapshots} - {*snapshots}, {*catalog.all_entries} - {*entries}
    )
    return GroupCatalog(catalog.group, catalog.mark, remaining)


def _remove(
    files: ArchiveFiles,
    catalog: GroupCatalog,
    machine: str,
    snapshots: Collection[SnapshotFile],
    entries: Collection[EntriesFile],
) -> Removal:
    if not (snapshots or entries):
        return Removal()
    remaining = _without(files, catalog, snapshots, entries)
    return _remove_files(files, _names(files, catalog.group, snapshots, entries)) + Removal(
        entries=sum(file.last - file.first + 1 for file in catalog.entries if file in entries),
        lost=tuple(
            LostRange(machine, *time_range) for time_range in _subtract(catalog.spans(), remaining.spans())
        ),
        emptied=(machine,) if catalog.snapshots and not remaining.snapshots else (),
    )


def _remove_files(files: ArchiveFiles, names: Sequence[str]) -> Removal:
    if not names:
        return Removal()
    size = total_size(files.store, names)
    files.store.remove(names)
    return Removal(files=len(names), size=size)


def _subtract(before: Sequence[Span], after: Sequence[Span]) -> Iterator[tuple[Micros, Micros]]:
    """Yield the ranges of time that `before` covers and `after` does not."""
    for span in before:
        start, remaining = (
            span.start,
            [kept_span for kept_span in after if span.first <= kept_span.first <= span.last],
        )
        for each in remaining:
            if start < each.start:
                yield start, each.start
            start = max(start, each.end)
        if start < span.end or not remaining:
            yield start, span.end
