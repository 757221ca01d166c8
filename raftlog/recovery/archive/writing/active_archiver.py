"""`ActiveArchiver`: the work of an archiver from the time it is chosen until another archiver takes over.

The active archiver follows the cluster's list of groups, with an `EntryArchiver` and a `SnapshotArchiver` for each
group. It also records its progress, applies retention, and checks that the archive can be restored.

Terms:

- *mark*: a numbered file that records the archiver's progress. A new one is written every few seconds.
- *review*: a periodic pass that lists all files, applies retention, and checks that the rest is restorable.
- *base snapshot*: an archived snapshot that the newest entries follow without a gap. A restore needs one.
- *witness*: a node that has saved the number of a mark. A cloned or rolled-back node has an older number, which
  reveals that its cluster did not write the archive.
- *forgotten range*: a time range that an operator has ordered to be erased (`raftlog archive forget`).
- *left out*: a state machine that an operator has excluded from the archive (`--leave-out`).
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from raftlog.admin import Refused
from raftlog.admin.values import ArchiveGap, ArchiveHealth, LogRequest
from raftlog.core.ids import META_GROUP, GroupId, Micros
from raftlog.core.topology import Topology, machine_name_in
from raftlog.recovery.archive.errors import ArchiveDamaged, StoreFailed
from raftlog.recovery.archive.files.catalog import GroupCatalog
from raftlog.recovery.archive.files.format import (
    CODE,
    FOREVER,
    IDENTITY,
    MARKS,
    PLACED_FORMAT,
    SPLIT_FORMAT,
    GroupMark,
    Mark,
    SnapshotInfo,
    highest_mark,
    mark_name,
)
from raftlog.recovery.archive.files.verifier import ADD_CHECKSUMS
from raftlog.recovery.archive.moments import time_text
from raftlog.recovery.archive.writing import retention
from raftlog.recovery.archive.writing.context import NODE_ERRORS, ArchiverContext, now
from raftlog.recovery.archive.writing.entries import EntryArchiver
from raftlog.recovery.archive.writing.integrity import (
    Scrubber,
    check_witnesses,
    find_gaps,
    names_of,
    usable_files,
)
from raftlog.recovery.archive.writing.snapshots import SnapshotArchiver

DAMAGED_SNAPSHOTS = "files of snapshots are damaged: `raftlog archive verify` names them"
MARK_SECONDS = 5.0
REVIEW_SECONDS = 600.0
"""The longest pause between two reviews, which list all files, prune them and check the rest."""
_REVIEWED_FILES = 10_000
"""An archive with more files is reviewed less often, because a bucket lists 1,000 files per request."""
_LIVE_MARK: Micros = 15_000_000
"""If the newest mark is younger than this, the archiver that wrote it may still be running."""
_FULL_REVIEW_SECONDS = 10.0
_POLL_SECONDS = 0.2
_RETRY_SECONDS = 2.0


@dataclass(frozen=True, slots=True)
class _GroupArchivers:
    """The two archivers of one group, and the task that copies its entries."""

    entries: EntryArchiver
    snapshots: SnapshotArchiver
    task: asyncio.Task[None]


class ActiveArchiver:
    """Copies all groups into the archive, records the progress and checks the files, while this archiver is chosen.

    Each group's entries are copied by a task of their own. Snapshots and removals share one task, so that a
    snapshot file that is being written is never mistaken for a leftover.
    """

    def __init__(
        self,
        context: ArchiverContext,
        id: int,
        groups: Callable[[], Collection[GroupId]],
        wall: Callable[[], Micros],
    ) -> None:
        """Set up the state. `id` is the archiver's id, and `groups` returns the cluster's current groups."""
        self._context = context
        self._id = id
        self._cluster_groups = groups
        self._wall = wall

        # The groups.
        self._groups: dict[GroupId, _GroupArchivers] = {}
        self._inactive: dict[GroupId, GroupMark] = {}
        """The progress of the groups that are not being copied: removed, excluded, or not started yet."""
        self._groups_with_files: set[GroupId] = set()
        """The groups with files in the archive, if its marks are lost."""

        # Progress marks.
        self._highest_number = 0
        """The highest mark number known to be in use. The next mark gets the following number."""
        self.mark = Mark()
        """The progress record that was written or read last."""
        self.mark_number = 0
        """The number of the last mark that this object has written."""
        self._mark_lock = asyncio.Lock()

        # Scheduling of reviews, and retention.
        self._reviewed_inputs: tuple[object, frozenset[GroupId]] = None, frozenset()
        """The forgotten ranges, the request count and the followed groups at the time of the last review."""
        self._reviewed_at = -math.inf
        self._review_requests = 0
        """The number of calls of `request_review`."""
        self._is_finishing = False
        self._retention_plan: retention.RetentionPlan | None = None
        """The last retention plan that was carried out."""

        # The findings of reviews.
        self._scrubber = Scrubber(context.verifier)
        self._file_count = 0
        self._since: Micros = 0
        """The time at which the archive first had all groups, or 0."""
        self._gaps: dict[GroupId, list[ArchiveGap]] | None = None
        """The time ranges that cannot be restored, by group. None before the first review."""
        self._confirmed_at: float | None = None
        """The event loop time at which a review last found the latest moment restorable."""
        self.damage = ""
        """A sentence that names the state machines whose latest moment the last review found lost; empty if none."""

    @property
    def health(self) -> ArchiveHealth | None:
        """The result of the last periodic check of the archive's files, or None before the first check."""
        if self._gaps is None:
            return None
        return ArchiveHealth(
            confirmed_seconds=None if self._confirmed_at is None else now() - self._confirmed_at,
            since=self._since,
            gaps=tuple(gap for group_gaps in self._gaps.values() for gap in group_gaps),
        )

    @property
    def complete_since(self) -> float | None:
        """The event loop time before which every acknowledged write is restorable, or None if unknown."""
        times = [
            group.entries.complete_since for group in self._groups.values() if not group.entries.is_set_aside
        ]
        if not self._has_all_base_snapshots or None in times or self._unseen_groups():
            return None
        return min(time for time in times if time is not None)

    @property
    def _has_all_base_snapshots(self) -> bool:
        """Whether archiving has begun for all selected Raft groups, each with a snapshot from which to replay."""
        left_out = {id for id, mark in self._inactive.items() if mark.left_out}
        waiting = set(self._cluster_groups()) - set(self._groups) - left_out
        return bool(self._groups) and not waiting and all(map(self._has_base_snapshot, self._groups.values()))

    def _has_base_snapshot(self, group: _GroupArchivers) -> bool:
        return (
            group.snapshots.has_base_snapshot
            or group.entries.is_set_aside
            or self._is_forgotten_now(group.entries.name)
        )

    @property
    def suspension(self) -> str:
        """A message that names the state machines that are not archived now, by an order to forget. Empty if none."""
        names = [group.entries.name for group in self._groups.values()]
        return retention.describe_suspension(self._context.forgotten, names, self._wall())

    @property
    def warning(self) -> str:
        """A message about damaged or unverifiable files, which hold back retention, or about lost entries, or ""."""
        verifier = self._context.verifier
        # Damaged entries are reported as gaps. Copy the set first, because another thread adds to it.
        if any("/entries/" not in name for name in verifier.damaged.copy()):
            return DAMAGED_SNAPSHOTS
        for entries in (group.entries for group in self._groups.values()):
            if entries.is_set_aside and entries.index and entries.missing_before_split:
                return entries.missing_before_split
        return self._unverifiable_warning if verifier.unverifiable else ""

    @property
    def _unverifiable_warning(self) -> str:
        return (
            f"{len(self._context.verifier.unverifiable):,} encrypted files have no checksum, so they are not "
            f"verified, and retention keeps older files: run {ADD_CHECKSUMS}"
        )

    @property
    def has_due_snapshot(self) -> bool:
        """Whether any group's snapshot is due or is being copied."""
        return any(group.snapshots.due_reason() for group in self._groups.values())

    async def run(self) -> None:
        """Archive the cluster until cancelled. Raises HistoryRewritten."""
        while not await self._attempt("the archive", self._open):  # noqa: ASYNC110 - no event tells of a store
            await asyncio.sleep(_RETRY_SECONDS)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write_marks())
            tasks.create_task(self._run_snapshots_and_reviews())
            while True:
                await self._attempt("the list of state machines", lambda: self._follow_list(tasks))
                await asyncio.sleep(_POLL_SECONDS)

    async def _attempt(self, activity: str, work: Callable[[], Awaitable[None]]) -> bool:
        """Run one piece of work, record or clear its error under the label `activity`, and return whether it
        succeeded."""
        try:
            await work()
        except (*NODE_ERRORS, StoreFailed) as error:
            self._context.record_outcome(activity, error)
            return False
        self._context.record_outcome(activity, None)
        return True

    # -- groups

    async def _follow_list(self, tasks: asyncio.TaskGroup) -> None:
        """Start and stop the archivers of groups to match the cluster's current list."""
        await self._follow_splits()
        for group in self._unseen_groups():
            self._inactive[group] = await self._mark_from_files(group)
        listed = self._cluster_groups()
        # A group that was removed while no archiver ran may still have entries on the nodes: drain it.
        for group, mark in list(self._inactive.items()):
            if listed and group not in listed and not mark.ended:
                if self._is_left_out(group, mark.name):
                    self._inactive[group] = replace(mark, ended=True, left_out=True)
                else:
                    self._start(group, mark, tasks)
        # Tell the archivers of newly removed groups to drain, and retire those that have finished.
        for group, archivers in list(self._groups.items()):
            if group not in listed and archivers.entries.removed_since is None:
                archivers.entries.removed_since = now()
            if archivers.task.done():
                self._stop(group, ended=True, ended_at=archivers.entries.ended_at or self._wall())
        for group in [
            group
            for group, archivers in self._groups.items()
            if self._is_left_out(group, archivers.entries.name)
        ]:
            self._stop(group, left_out=True)
        # Start the listed groups that are not being copied yet, unless they are left out.
        for group in sorted(group for group in listed if group not in self._groups):
            mark = self._inactive.get(group) or await self._mark_from_files(group)
            name = mark.name
            if self._is_left_out(group, name):
                self._inactive[group] = replace(mark, left_out=True, since=FOREVER)
                continue
            self._start(group, mark, tasks)

    async def _follow_splits(self) -> None:
        """Adopt the names that splits have given, and record new splits at once: readers need them to find keys."""
        topology = self._context.topology
        for group, name in ((each.id, each.name) for each in topology.groups):
            if group in self._inactive:
                self._inactive[group] = replace(self._inactive[group], name=name)
            elif group in self._groups and (entries := self._groups[group].entries).name != name:
                self._clear_errors(entries.name)
                entries.name = name
        if self.mark.groups and topology.splits != self.mark.splits:
            await self.try_write_mark()

    def _unseen_groups(self) -> list[GroupId]:
        """Return the removed groups that no progress mark lists: most were added and removed while no archiver ran."""
        last, listed = self.mark.last_group, self._cluster_groups()
        added = () if last is None else map(GroupId, range(last + 1, self._context.last_group + 1))
        return (
            sorted(
                {*added, *self._groups_with_files}
                - {*listed, *self._groups, *self._inactive, *self._context.unused_groups}
            )
            if listed
            else []
        )

    def _start(self, group: GroupId, mark: GroupMark, tasks: asyncio.TaskGroup) -> None:
        entries = EntryArchiver(self._context, group, mark.name, self._inactive.pop(group, mark))
        self._groups[group] = _GroupArchivers(
            entries, SnapshotArchiver(self._context, entries), tasks.create_task(entries.run())
        )

    def _stop(self, group: GroupId, **why: int) -> None:
        self._inactive[group] = replace(self._mark_of(self._groups[group]), **why)
        self._groups.pop(group).task.cancel()
        self._clear_errors(self._inactive[group].name)

    def _clear_errors(self, name: str) -> None:
        for kind in ("entries", "snapshot"):
            self._context.errors.pop(f"{kind} of {name}", None)

    async def _mark_from_files(self, group: GroupId) -> GroupMark:
        """Derive a group's progress from its files, for a new group or one whose archiver died before recording it."""
        catalog = await self._context.offload(GroupCatalog.load, self._context.files, group, GroupMark())
        index, time = next(((file.last, file.last_time) for file in catalog.entries[-1:]), (0, 0))
        is_new = self.mark.last_group is not None and group > self.mark.last_group
        since = self.mark.groups[META_GROUP].complete_until if is_new else 0
        names = (each.name for each in self._context.topology.groups if each.id == group)
        name = next(names, "") or await (
            self._name_of(group) if group in self._cluster_groups() else self._name_of_removed(catalog)
        )
        birth = self._context.topology.birth_of(group).index
        return GroupMark(
            name=name, index=index or (birth if is_new else 0), time=time, since=since, birth=birth
        )

    async def _name_of(self, group: GroupId) -> str:
        if group in self._context.locations:
            return self._context.locations[group].name
        *others, last = self._context.members
        for address in others:
            with suppress(*NODE_ERRORS):
                return (await self._context.nodes.read_class(address, group)).name
        return (await self._context.nodes.read_class(last, group)).name

    async def _name_of_removed(self, catalog: GroupCatalog) -> str:
        """Find a removed group's name in its last snapshot, or on the nodes, which remember it until they restart."""
        context, files = self._context, self._context.files
        for snapshot in catalog.snapshots[-1:]:
            with suppress(ArchiveDamaged):
                name = files.snapshot_name(catalog.group, snapshot)
                return str((await context.offload(files.read_json, name, SnapshotInfo)).name)
        request = LogRequest(files.identity.cluster_id, catalog.group, first=1, linearizable=False)
        for address in context.sources(catalog.group):
            with suppress(*NODE_ERRORS):
                if name := (await context.nodes.read_log(address, request, _RETRY_SECONDS)).name:
                    return name
        return f"group-{catalog.group}"

    def _is_left_out(self, group: GroupId, name: str) -> bool:
        """Return whether a group is excluded from the archive: by `--leave-out`, or forgotten with no end time."""
        has_open_ended_range = any(forgotten.leaves_out(name) for forgotten in self._context.forgotten)
        return group != META_GROUP and (
            machine_name_in(name) in self._context.options.leave_out
            or (has_open_ended_range and self._is_forgotten_now(name))
        )

    def _is_forgotten_now(self, name: str) -> bool:
        """Return whether the current time is in a range that the archive must not keep for a state machine."""
        return any(
            forgotten.overlaps(name, self._wall(), self._wall()) for forgotten in self._context.forgotten
        )

    # -- marks

    async def _open(self) -> None:
        """Read the newest progress mark, and verify that this cluster is the one that wrote the archive."""
        context, awaited_number = self._context, 0
        while True:
            await self._read_mark()
            if not self._cluster_groups():
                raise Refused("no node has sent the list of state machines yet")
            compared = await self._verify(self.mark)
            context.witnesses = dict(self.mark.witnesses)
            await context.report()
            check_witnesses(context, compared=compared)
            # A clone that has just started looks like the original. But the original's archiver goes on writing marks.
            reported_number = max((response.heard_mark for response in context.responses), default=0)
            written_at = max((mark.complete_until for mark in self.mark.groups.values()), default=0)
            is_live = (
                self.mark.witnesses and not self.mark.single_run and self._wall() - written_at < _LIVE_MARK
            )
            nodes_know_mark = reported_number and reported_number >= self._highest_number - 1
            if not is_live or awaited_number == self._highest_number or nodes_know_mark:
                break
            awaited_number = self._highest_number
            await asyncio.sleep(MARK_SECONDS + _RETRY_SECONDS)
        self._record_witnesses()
        context.verifier.damaged, self._scrubber.last = set(self.mark.damaged), self.mark.scrubbed
        # The nodes remember an archive whose marks are lost.
        self._highest_number = max([self._highest_number, reported_number, *context.witnesses.values()])
        self._since = min(
            filter(None, (self.mark.since, *(response.since for response in context.responses))), default=0
        )

    def _record_witnesses(self) -> None:
        """Note the number of the progress mark that each node has saved, according to its last response."""
        context = self._context
        context.witnesses = {
            response.node: response.saved_mark for response in context.responses if response.saved_mark
        }

    async def _verify(self, mark: Mark) -> bool:
        """Compare each group's newest archived entry with the cluster's. Return whether all could be compared."""
        context, compared = self._context, True
        for group in sorted(self._cluster_groups()):
            last = mark.groups.get(group, GroupMark(name=f"group {group}"))
            catalog = await context.offload(GroupCatalog.load, context.files, group, last)
            # The files may be ahead of the mark: compare the newest entry that either has.
            later = [(file.last, file.last_time) for file in catalog.entries[-1:]]
            later += [(snapshot.last, snapshot.time) for snapshot in catalog.snapshots[-1:]]
            if (newest := max(later, default=(0, 0)))[0] > last.index:
                last = replace(last, index=newest[0], time=newest[1], checksum=0)
            try:
                compared &= (
                    last.index <= last.birth or await EntryArchiver(context, group, last.name, last).verify()
                )
            except NODE_ERRORS:
                if group == META_GROUP:  # any other group is compared again before its entries are copied
                    raise
        return compared

    async def _read_mark(self) -> None:
        files, offload = self._context.files, self._context.offload
        self._context.forgotten = await offload(files.forgotten)
        try:
            self._highest_number, self.mark = await offload(files.newest_mark)
        except ArchiveDamaged as error:
            self._context.on_event(str(error))
            self._highest_number = highest_mark(await offload(files.names, MARKS))
        self._context.topology = Topology.of_archive((*self.mark.splits, *self._context.topology.splits))
        if not self.mark.groups:
            folders = {name.split("/")[1] for name in await offload(files.names, "groups/")}
            self._groups_with_files = {GroupId(int(folder)) for folder in folders if folder.isdecimal()}
        self._inactive = {group: replace(mark, left_out=False) for group, mark in self.mark.groups.items()}

    def _mark_of(self, group: _GroupArchivers) -> GroupMark:
        previous = self.mark.groups.get(group.entries.group, GroupMark())
        return replace(group.entries.mark, snapshot=group.snapshots.newest_name or previous.snapshot)

    async def _write_marks(self) -> None:
        while True:
            await asyncio.sleep(MARK_SECONDS if self.mark.groups else 1.0)
            await self.try_write_mark()

    async def try_write_mark(self) -> bool:
        """Write a progress mark, and return whether that succeeded. A failure is reported instead of raised."""
        return await self._attempt("the mark", self.write_mark)

    async def write_mark(self) -> None:
        """Record the progress in a new mark file, delete the older ones, and reload the time ranges to forget.

        Raises StoreFailed.
        """
        files, offload = self._context.files, self._context.offload
        async with self._mark_lock:
            has_identity = await offload(files.has_identity)
            groups = self._inactive | {id: self._mark_of(group) for id, group in self._groups.items()}
            context = self._context
            if check_witnesses(context, compared=True) and context.responses:
                self._record_witnesses()
            needed = SPLIT_FORMAT if context.uses_splits else PLACED_FORMAT if context.uses_placement else 0
            identity = replace(files.identity, format=max(files.identity.format, needed))
            mark = replace(
                self.mark,
                groups=groups,
                witnesses=context.witnesses,
                single_run=context.options.once,
                since=self._since,
                identity=identity,
                scrubbed=self._scrubber.last,
                damaged=tuple(sorted(context.verifier.damaged)),
                splits=context.topology.splits,
            )
            # Record the highest group id only once every group up to it is in the mark.
            if groups.keys() >= {META_GROUP, *self._cluster_groups(), *self._unseen_groups()}:
                mark = replace(mark, last_group=self._context.last_group)
            if self._retention_plan is not None:
                mark = self._retention_plan.record_in(mark)
            # Write the new mark before deleting the older ones, so that the archive always has one.
            if mark != self.mark or not has_identity:
                self._highest_number += 1
                name = mark_name(self._highest_number, f"{self._id:016x}")
                await offload(files.write_json, name, mark)
                self.mark, self.mark_number = mark, self._highest_number
                names = await offload(files.names, MARKS)
                self._highest_number = highest_mark([name, *names])
                await offload(files.store.remove, [stored for stored in names if stored < name])
            if not has_identity:
                # Only now: the mark fails in a directory that is gone, whereas the identity file would create it.
                for forgotten in context.forgotten:
                    await offload(files.store.create, forgotten.file, b"")
                await offload(files.restore_identity)
                context.on_event(f"{files.store.place}/{IDENTITY} was lost or damaged, and is written again")
                self.request_review()
            if identity.format > files.identity.format:
                await offload(files.replace_identity, identity)
            self._context.forgotten = await offload(files.forgotten)

    # -- snapshots and removals

    def finish(self) -> None:
        """Start no further snapshot or check: the end of a single run would interrupt it, and leave stray files."""
        self._is_finishing = True

    async def _run_snapshots_and_reviews(self) -> None:
        """Run reviews and copy due snapshots, one at a time, until `finish` is called."""
        while not self._is_finishing:
            succeeded = True
            if self._is_review_due:
                succeeded = await self._attempt("the review of all files", self._review)
            for group in list(self._groups.values()) if succeeded else ():
                if group.entries.group in self._reviewed_inputs[1] and (
                    reason := group.snapshots.due_reason()
                ):
                    name = group.entries.name
                    succeeded &= await self._attempt(
                        f"snapshot of {name}", partial(self._copy, group, reason)
                    )
                    if name != group.entries.name:  # a split has renamed the group meanwhile
                        self._clear_errors(name)
                if not group.snapshots.due_reason():  # also if the group was removed during the attempt
                    self._context.record_outcome(f"snapshot of {group.entries.name}", None)
            await asyncio.sleep(_POLL_SECONDS if succeeded else _RETRY_SECONDS)

    @property
    def _review_inputs(self) -> tuple[object, frozenset[GroupId]]:
        return (self._context.forgotten, self._review_requests), frozenset(self._groups)

    @property
    def _is_review_due(self) -> bool:
        context = self._context
        may_be_full = context.options.keep and context.has_store_error
        pause = context.options.check_every / 1e6 * max(1, self._file_count / _REVIEWED_FILES)
        pause = min(pause, REVIEW_SECONDS, _FULL_REVIEW_SECONDS if may_be_full else math.inf)
        return now() >= self._reviewed_at + pause or not self.is_reviewed

    def request_review(self) -> None:
        """Request a check of all files that sees everything archived so far. `is_reviewed` says when it is done."""
        self._review_requests += 1

    @property
    def is_reviewed(self) -> bool:
        """Whether the last check of all files covered the current groups and every `request_review` call."""
        return self._reviewed_inputs == self._review_inputs

    async def _copy(self, group: _GroupArchivers, reason: str) -> None:
        had_base = group.snapshots.has_base_snapshot
        await group.snapshots.copy(reason)
        if not had_base:
            self.request_review()  # to confirm the archive, and to find where the gap ends
        await self.write_mark()

    async def _review(self) -> None:
        """Remove expired and forgotten history and orphaned snapshot files, and check the remaining files."""
        context, followed, begun = self._context, dict(self._groups), now()
        inputs = self._review_inputs
        marks = self._inactive | {id: group.entries.mark for id, group in followed.items()}

        async def load(group: GroupId) -> GroupCatalog:
            catalog: GroupCatalog = await context.offload(
                GroupCatalog.load, context.files, group, marks[group]
            )
            return catalog

        if not await context.offload(context.files.has_identity):
            with suppress(StoreFailed):
                await self.write_mark()
        catalogs = [await load(group) for group in sorted(marks)]
        if context.files.identity.encrypted:
            await self._review_checksums()
        # Record the plan in a mark before removing anything, so that readers can tell retention from damage.
        if (plan := self._plan_retention(catalogs)) is not None:
            self._retention_plan = plan
            with suppress(StoreFailed):  # a full store takes the mark only after the removal
                await self.write_mark()
        for position, catalog in enumerate(catalogs):
            if plan is not None:
                context.on_removed(
                    await context.offload(
                        retention.apply_retention,
                        context.files,
                        catalog,
                        plan,
                        context.infos,
                        context.verifier,
                    )
                )
            context.on_removed(
                await context.offload(
                    retention.forget, context.files, catalog, catalog.mark.name, context.forgotten
                )
            )
            if plan is not None or context.forgotten:
                catalogs[position] = await load(catalog.group)
            if context.is_alone:  # otherwise these parts may belong to a snapshot that is being written
                context.on_removed(
                    await context.offload(
                        retention.remove_orphaned_parts, context.files, catalogs[position], context.infos
                    )
                )
        if followed:
            await self._check(catalogs, followed, begun)
        self._reviewed_inputs, self._reviewed_at = inputs, now()

    async def _review_checksums(self) -> None:
        """Find the files without a checksum, and remove the checksums without a file."""
        context, was_reported = self._context, bool(self._context.verifier.unverifiable)
        await context.offload(context.verifier.refresh)
        if context.verifier.unverifiable and not was_reported:
            context.on_event(self._unverifiable_warning)
        if context.is_alone:
            await context.offload(context.files.remove_orphaned_checksums)

    async def _check(
        self, groups: list[GroupCatalog], followed: dict[GroupId, _GroupArchivers], begun: float
    ) -> None:
        """Find the gaps, make a snapshot due where the latest moment is lost, or else confirm the archive."""
        context, files, gaps = self._context, self._context.files, dict[GroupId, list[ArchiveGap]]()
        code = await context.offload(files.names, CODE)
        await self._scrub(sorted([*code, *(name for catalog in groups for name in names_of(files, catalog))]))
        promised, lost = replace(self._mark_with_plan, since=self._since), list[str]()

        async def inspect(catalog: GroupCatalog) -> GroupCatalog:
            usable: GroupCatalog = await context.offload(
                usable_files, files, catalog, code, set(context.verifier.damaged), context.infos
            )
            gaps[catalog.group] = find_gaps(
                usable, promised, context.forgotten, context.options.snapshot_every
            )
            return usable

        for listed in groups:
            catalog, usable = listed, await inspect(listed)
            known_gap_ends = {gap.end for gap in (self._gaps or {}).get(catalog.group, ())}
            if any(gap.end not in known_gap_ends for gap in gaps[catalog.group]):
                # A listing that races with a merge may have neither the old files nor the new file.
                catalog = await context.offload(GroupCatalog.load, files, catalog.group, catalog.mark)
                usable = await inspect(catalog)
            # Without a base snapshot the latest moment is lost. With one, note since when the group is restorable.
            if (group := followed.get(catalog.group)) is not None:
                # An unverifiable file is no gap, but the latest moment must not depend on such a file.
                proven = usable
                if context.verifier.unverifiable:
                    proven = await context.offload(
                        usable_files, files, catalog, code, context.verifier.suspects, context.infos
                    )
                group.snapshots.review(catalog, proven)
                if not self._has_base_snapshot(group):
                    if self._mark_of(group).snapshot or (self._since and not catalog.mark.since):
                        lost.append(catalog.mark.name)
                    else:
                        gaps[catalog.group] = []  # a new group waits for its first snapshot
                elif group.entries.since == FOREVER and usable.snapshots:
                    group.entries.since = usable.spans()[-1].start
                elif not (self._since or group.entries.since) and usable.snapshots:
                    group.entries.since = usable.spans()[0].start
            for gap in (gap for gap in gaps[catalog.group] if gap.end not in known_gap_ends):
                context.on_event(
                    f"{gap.machine} cannot be restored from {time_text(gap.start)} to {time_text(gap.end)}"
                )

        self._gaps = gaps
        self.damage = f"the latest moment of {', '.join(lost)} needs a new snapshot" if lost else ""
        if self._has_all_base_snapshots and await context.offload(files.has_identity):
            if not self.suspension:
                self._confirmed_at = begun
            starts = (group.entries.since for group in followed.values())
            self._since = self._since or max((start for start in starts if start != FOREVER), default=0)

    async def _scrub(self, names: list[str]) -> None:
        """Verify the content of the next few files, and update the set of damaged files."""
        context, existing = self._context, set(names)
        self._file_count = len(names)
        context.verifier.damaged &= existing
        context.infos = {name: info for name, info in context.infos.items() if name in existing}
        await context.offload(self._scrubber.scrub, names)

    @property
    def _mark_with_plan(self) -> Mark:
        """The last mark, updated with the last retention plan, which a full store may not have accepted yet."""
        if self._retention_plan is None:
            return self.mark
        return self._retention_plan.record_in(self.mark)

    def _plan_retention(self, groups: list[GroupCatalog]) -> retention.RetentionPlan | None:
        """Plan which moments to keep, or return None if there are no rules or no groups yet.

        The plan uses the earliest of all clocks, so that a fast clock removes nothing early.
        """
        followed = [
            catalog
            for catalog in groups
            if catalog.group in self._groups
            and catalog.mark.complete_until
            and not self._groups[catalog.group].entries.is_set_aside
        ]
        if not (self._context.options.keep and followed):
            return None
        # While the store is full the archive does not advance, but its files go on aging.
        clocks = (
            max(catalog.mark.complete_until, self._groups[catalog.group].entries.node_time)
            for catalog in followed
        )
        last = self._mark_with_plan
        plan = retention.plan_retention(self._context.options.keep, min(self._wall(), *clocks), last, groups)
        archived = min(catalog.mark.complete_until for catalog in followed)
        return plan._replace(until=max(min(plan.until, archived), last.thinned_until))
