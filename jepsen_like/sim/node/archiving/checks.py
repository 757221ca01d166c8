"""Validates copies of a run's archive with the real reader, against the committed logs.

1. Every moment that the archive claims to cover restores to the cluster's state at that time, and yields a valid
backup.
2. Every moment within the retention rules is covered, or `status` reports a gap.
3. Files that the retention rules exclude are deleted.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from operator import itemgetter

from jepsen_like import faults
from jepsen_like.sim.node.archiving.record import ArchiveCopy, ArchiveRecord
from jepsen_like.sim.node.disks.snapshot_states import EncodedState, encoded_state
from jepsen_like.sim.node.group import SimGroup
from jepsen_like.sim.node.world import World
from jepsen_like.sim.swarm.archives import UNLIMITED_LOG
from jepsen_like.sim.verdict import Violation
from raftlog.archive import Archive
from raftlog.core.deployment import Switch, record_in
from raftlog.core.entry import Entry, EntryKind, decode_commands
from raftlog.core.ids import META_GROUP, GroupId, Index, Micros
from raftlog.machine.event import Position
from raftlog.machine.state_machine import GROUPS, ApplyStopped, StateMachine
from raftlog.recovery.archive.errors import ArchiveError, NotArchived
from raftlog.recovery.archive.files.format import SnapshotFile
from raftlog.recovery.archive.moments import LATEST, Moment
from raftlog.recovery.archive.reading.history import MachineHistory
from raftlog.recovery.archive.reading.inspection import find_problems
from raftlog.recovery.backup.format import BackupDamaged, BackupRefused
from raftlog.recovery.backup.reader import check_backup
from raftlog.testing.memory_store import MemoryStore

_MOMENTS_PER_SPAN = 8
"""The number of random moments to locate in each archived time span.

Only one moment per group and copy is also replayed, because a replay costs far more.
"""
_SLACK: Micros = 3_000_000
"""How far the archiver's view of the present may lag when it applies the retention rules."""


def check_archive(world: World, record: ArchiveRecord) -> None:
    """Run all archive checks. Call this after the simulation ends: readers use real files and threads.

    Raises:
        Violation: the archive restores a wrong state, lacks a required moment, or keeps expired files.
    """
    checker = _Checker(world, record)
    for copy in record.during_faults.values():
        checker.check_claims(copy)
    if record.settled is not None:
        checker.check_coverage(record.settled)
    assert record.pruned is not None, "`Archivers.finish` must run first"
    checker.check_claims(record.pruned)
    checker.check_coverage(record.pruned)
    checker.check_freed(record.pruned)
    checker.check_newest_key(record.pruned)
    checker.check_restore_without_removal(record.pruned)
    checker.compare_states()


def open_final_archive(world: World, record: ArchiveRecord) -> Archive:
    """Return a reader of the archive as `Archivers.finish` has left it."""
    assert record.pruned is not None, "`Archivers.finish` must run first"
    return _Checker(world, record)._open(record.pruned)


class _Checker:
    """The checks of all archive copies of one run.

    A *moment* is a point in time that can be restored. A *gap* is a time range that the archive reports as missing.
    """

    def __init__(self, world: World, record: ArchiveRecord) -> None:
        assert world.plan.archive is not None, "the plan has no archive"
        assert world.files is not None, "a run with an archive needs a temporary folder"
        self._world = world
        self._options = world.plan.archive
        self._folder = world.files
        self._record = record
        self._random = world.random_for("checks of the archive")
        self._logs = {id: group.log_with_ancestors() for id, group in world.groups.items()}
        self._restored: defaultdict[GroupId, dict[Index, EncodedState]] = defaultdict(dict)
        """The restored states by group and index, which `compare_states` compares with a replay of each log."""
        self._has_correct_clocks = not any(
            isinstance(fault, faults.WallJump | faults.Drift) for fault in world.plan.faults
        )

    # -- 1. what the archive claims

    def check_claims(self, copy: ArchiveCopy) -> None:
        """Check that the moments that an archive copy claims to cover restore correctly.

        After the store has lost data, a reader may fail, but must still never return a wrong state.
        """
        try:
            archive = self._open(copy)
            for machine in archive.history.machines.values():
                self._compare_entries(machine)
                located = [self._locate(machine, time) for time in self._sample_claimed_times(machine)]
                if located:
                    self._restore(archive, machine, self._random.choice(located))
            first = archive.history.machines.get(META_GROUP)
            times = list(self._sample_claimed_times(first)) if first else []
            if times:
                self._back_up(archive, Moment(self._random.choice(times)), may_be_absent=True)
        except ArchiveError as error:
            if not copy.has_losses:
                raise self._violation(copy, f"a moment that it claims cannot be read: {error}") from error

    def _sample_claimed_times(self, machine: MachineHistory) -> Iterator[Micros]:
        for span in machine.catalog.spans():
            yield from (span.start, span.end)
            yield from (self._random.randint(span.start, span.end) for _ in range(_MOMENTS_PER_SPAN))

    def _compare_entries(self, machine: MachineHistory) -> None:
        log = self._logs[machine.group]
        for file in machine.catalog.all_entries:
            for batch in machine.files.batches(machine.group, file):
                if tuple(batch.entries) != log[batch.entries[0].index - 1 : batch.entries[-1].index]:
                    raise Violation(
                        "archive", f"{file} of {machine.name} has entries that were not committed"
                    )

    def _locate(self, machine: MachineHistory, time: Micros) -> Position:
        """Return the log position that the archive restores for `time`, after checking its bounds.

        The restored state must include every entry committed by that time, and no entry with a later log time.
        """
        position = machine.locate(Moment(time))
        newest = _last_index_at(self._logs[machine.group], time)
        oldest = (
            min(newest, self._record.committed_by(machine.group, time)) if self._has_correct_clocks else 0
        )
        if not oldest <= position.index - 1 <= newest:
            raise Violation(
                "archive",
                f"for the time {time}, {machine.name} is restored up to entry {position.index - 1}, and the cluster "
                f"was at an entry from {oldest} to {newest}",
            )
        return position

    def _restore(self, archive: Archive, machine: MachineHistory, position: Position) -> None:
        group = self._world.groups[machine.group]
        with archive.open(machine, position, _class_at(group, position)) as past:
            state = encoded_state(past.applier)
        # Up to its switch, an archive replays with the code in the log, even if other code has stood in for that.
        if (
            self._is_comparable(group)
            and position.index - 1 not in group.machines.stand_ins
            and self._restored[group.id].setdefault(position.index - 1, state) != state
        ):
            raise Violation("archive", f"{machine.name} is restored to two states at {position}")
        self._count("moment-restored")

    def _back_up(
        self, archive: Archive, moment: Moment, *, may_be_absent: bool, without: Sequence[str] = ()
    ) -> None:
        file = self._folder / "restored.backup"
        try:
            archive.write_backup(file, moment, without=without, replace=True, accept_torn=True)
        except NotArchived:
            if may_be_absent:
                return  # another state machine lacks the moment
            raise
        try:
            check_backup(file)
        except (BackupRefused, BackupDamaged) as error:
            if not self._world.uses_next_release:
                raise Violation("archive", f"the backup of {moment} is not valid: {error}") from error
        self._count("backup-from-archive")

    def check_restore_without_removal(self, copy: ArchiveCopy) -> None:
        """Check that a restore that omits the last change of the group list yields a valid backup or an error."""
        archive = self._open(copy)
        changes = [
            f"{archive.history.machines[META_GROUP].name}:{entry.index}.{ordinal}"
            for entry in self._logs[META_GROUP]
            if entry.kind is EntryKind.COMMANDS
            for ordinal, command in enumerate(decode_commands(entry.payload))
            if command.machine == GROUPS
        ]
        try:
            if changes:
                self._back_up(archive, LATEST, may_be_absent=False, without=changes[-1:])
        except ArchiveError:
            self._count("restore-without-rejected")

    def compare_states(self) -> None:
        """Replay each committed log once, and compare the resulting states with the restored states."""
        for id, states in self._restored.items():
            applier = self._world.groups[id].new_applier()
            try:
                for entry in self._logs[id][applier.applied.index : max(states)]:
                    applier.apply(entry)
                    if entry.index in states and encoded_state(applier) != states[entry.index]:
                        raise Violation(
                            "archive", f"group {id} is restored to a wrong state at entry {entry.index}"
                        )
            except ApplyStopped:
                continue  # the group ended before an operator skipped the command

    # -- 2. what the archive must have

    def check_coverage(self, copy: ArchiveCopy) -> None:
        """Check that an up-to-date archive covers every required moment, except in gaps that `status` reports."""
        archive = self._open(copy)
        gaps = [gap for status in copy.statuses for gap in status.gaps]
        self._count("archive-gap-reported" if gaps else "archive-without-gaps")
        try:
            self._back_up(archive, LATEST, may_be_absent=False)
        except ArchiveError as error:
            raise self._violation(copy, f"the latest moment cannot be restored: {error}") from error
        # `status` must be truthful both ways: it hides no gap, and reports no gap that lacks a cause.
        if (
            not (gaps or copy.has_losses)
            and (problem := next(find_problems(archive.history), None)) is not None
        ):
            raise self._violation(copy, f"`status` reports no gap, although {problem}")
        for gap in gaps:
            if not (copy.has_losses or self._may_have_gap(archive, gap.group, gap.start)):
                raise self._violation(copy, f"nothing was lost, and `status` reports {gap}")
        # Outside the reported gaps, every entry that the retention rules keep must be restorable.
        for group in self._world.groups.values():
            group_gaps = [gap for gap in gaps if gap.group == group.id]
            machine = archive.history.machines.get(group.id)
            if group_gaps and not self._has_correct_clocks and not (machine and machine.catalog.snapshots):
                continue  # the whole group is reported, in times that need not be those of its own log
            required = self._required_entries(group, copy)
            promised = [
                entry
                for entry in required
                if not any(gap.start <= entry.log_time <= gap.end for gap in group_gaps)
            ]
            self._check_entries(archive, copy, group.id, promised)
        if not (gaps or copy.has_losses) and self._has_correct_clocks:
            self._check_steps(archive.history.machines[META_GROUP], copy)

    def _check_steps(self, machine: MachineHistory, copy: ArchiveCopy) -> None:
        """Check that each retention rule that thins out old data keeps a moment in each of its intervals.

        The kept moment is the first of its interval, or a later moment after a gap.
        """
        assert self._record.complete_at is not None, "no archiver ever reported a complete archive"
        for span, step in (rule for rule in self._options.keep if rule[1]):
            first = max(self._record.complete_at, copy.at - span) + _SLACK
            for moment in range(first - first % step + step, self._record.pruned_from - 2 * _SLACK, step):
                if not any(
                    covered.start < moment + step and moment <= covered.end
                    for covered in machine.catalog.spans()
                ):
                    raise self._violation(
                        copy, f"the step from {moment} on is missing, although a rule keeps it"
                    )

    def _check_entries(
        self, archive: Archive, copy: ArchiveCopy, group: GroupId, entries: Sequence[Entry]
    ) -> None:
        """Check that the archive can restore the state at the log time of each given entry."""
        machine = archive.history.machines.get(group)
        last_by_base: dict[SnapshotFile, Entry] = {}
        for entry in entries:
            if machine is None or (chain := machine.catalog.chain(entry.log_time)) is None:
                raise self._violation(
                    copy, f"entry {entry.index} of group {group} is missing, and is in no gap"
                )
            last_by_base[chain.snapshot] = entry
        # The names of files do not show damage. The last moment after each snapshot needs all files in between.
        for entry in last_by_base.values() if copy.has_losses else ():
            assert machine is not None, "the group is missing from the archive"
            try:
                self._restore(archive, machine, self._locate(machine, entry.log_time))
            except ArchiveError as error:
                raise self._violation(
                    copy, f"entry {entry.index} of group {group} is in no gap: {error}"
                ) from error

    def _may_have_gap(self, archive: Archive, group: GroupId, start: Micros) -> bool:
        """Return whether the nodes may have dropped a group's entries or state before an archiver copied them."""
        plan = self._world.plan
        kinds = {type(fault) for fault in plan.faults}
        if plan.snapshot.most < UNLIMITED_LOG or kinds & {faults.Wipe, faults.Damage, faults.MemberChange}:
            return True
        # A deployment may come before a group's first archived snapshot, and no node keeps the old code's state.
        if faults.Deploy in kinds and (log := self._logs.get(group)) and start <= log[0].log_time:
            return True
        if not self._world.listed.was_removed(group):
            return False
        # Of a removed group, the nodes keep no state, and the end of the log in memory only.
        has_restarts = bool(kinds & {faults.Crash, faults.Kill, faults.Stop})
        has_dead_host = any(host.abandoned for host in self._world.hosts)
        machine = archive.history.machines.get(group)
        has_snapshot = machine is not None and bool(machine.catalog.snapshots)
        return has_restarts or has_dead_host or not (self._options.archivers and has_snapshot)

    def _required_entries(self, group: SimGroup, copy: ArchiveCopy) -> Sequence[Entry]:
        """Return the command entries that the retention rules keep, starting when the archive was first complete."""
        assert self._record.complete_at is not None, "no archiver ever reported a complete archive"
        first = self._record.committed_by(group.id, self._record.complete_at + _SLACK)
        last = self._record.committed_by(group.id, self._record.pruned_from - 2 * _SLACK)
        spans = [span for span, step in self._options.keep if not step]
        since = max(copy.at, self._logs[META_GROUP][-1].log_time) - max(spans) if spans else 0
        entries = self._logs[group.id][max(first, group.checker.log.inherited) : last]
        return [entry for entry in entries if entry.log_time > since and entry.kind is EntryKind.COMMANDS]

    # -- 3. what the archive must not have

    def check_freed(self, copy: ArchiveCopy) -> None:
        """Check that pruning left no orphaned snapshot part, and no old file that no retained moment needs."""
        history = self._open(copy).history
        for machine in history.machines.values():
            catalog, files = machine.catalog, machine.files
            try:
                parts = {part for snapshot in catalog.snapshots for part in machine.info(snapshot).parts}
            except ArchiveError:
                continue  # a damaged snapshot may name any part
            if unused := catalog.parts - {files.part_name(machine.group, part) for part in parts}:
                raise self._violation(copy, f"no snapshot uses {len(unused)} parts of {machine.name}")
            if not (self._options.keep and self._has_correct_clocks):
                continue
            since = self._record.pruned_from - self._options.keep[0][0] - _SLACK
            old = [snapshot for snapshot in catalog.snapshots if max(snapshot.time, snapshot.taken) < since]
            # One old snapshot is the base of the oldest recent moment, and each kept moment has a base of its own.
            if len(old) > 1 + len(history.mark.kept) + len(history.mark.missed):
                raise self._violation(
                    copy, f"{len(old)} snapshots of {machine.name} are older than the rules allow"
                )
            base = catalog.snapshots[0].last if catalog.snapshots else None
            for file in catalog.all_entries:
                if file.last_time < since and (base is None or file.last <= base):
                    raise self._violation(copy, f"no kept moment of {machine.name} needs {file}")
            if history.mark.thinned_until:
                self._count("archive-pruned")

    def check_newest_key(self, copy: ArchiveCopy) -> None:
        """Check that after a key rotation the newest key alone restores the latest moment."""
        if len(self._record.secret_keys) > 1:
            try:
                self._back_up(self._open(copy, self._record.secret_keys[-1:]), LATEST, may_be_absent=False)
            except ArchiveError as error:
                raise self._violation(
                    copy, f"the newest key does not restore the latest moment: {error}"
                ) from error

    # -- helpers

    def _open(self, copy: ArchiveCopy, secret_keys: Sequence[str] = ()) -> Archive:
        store, key = MemoryStore(), None
        store.files.update(copy.files)
        if secret_keys := secret_keys or self._record.secret_keys:
            key = self._folder / "key"
            key.write_text("\n".join(secret_keys))
        return Archive(
            store,
            key=key,
            classes=self._classes,
            checked=all(
                self._is_comparable(group) and not _begins_unnamed(group)
                for group in self._world.groups.values()
            ),
            scratch=self._folder,
            on_note=lambda text: None,
        )

    @cached_property
    def _classes(self) -> list[type[StateMachine]]:
        """The state machine classes for the reader, which uses the last (newest) class of each name."""
        machines = (group.machines for group in self._world.groups.values())
        used = sorted(((index, each) for each in machines for index in each.used), key=itemgetter(0))
        groups = self._world.groups.values()
        named = [group.machines.class_for(code) for group in groups for code in group.named_codes()]
        # A class that only a standby has loaded comes first: the reader rejects its results for unnamed entries.
        return sorted((each.class_at(index) for index, each in used), key=named.__contains__)

    def _is_comparable(self, group: SimGroup) -> bool:
        return not (group.machines.edited or self._world.diverged)

    def _count(self, effect: str) -> None:
        self._world.trace.counts[f"effect/{effect}"] += 1  # the trace is closed

    def _violation(self, copy: ArchiveCopy, problem: str) -> Violation:
        seconds = (copy.at - (self._world.true_time - self._world.loop.micros)) / 1e6
        return Violation("archive", f"in the archive at {seconds:.3f} s, {problem}")


def _begins_unnamed(group: SimGroup) -> bool:
    """Return whether the code has changed in a log whose first entries name none. A reader cannot know their code."""
    first = next(iter(group.log_with_ancestors()), None)
    return first is not None and record_in(first) is None and len(set(group.named_codes())) > 1


def _class_at(group: SimGroup, position: Position) -> type[StateMachine]:
    """Return the class that an operator gives a reader: the current one, or the first before the log's first switch."""
    is_named = any(
        isinstance(record_in(entry), Switch) for entry in group.log_with_ancestors()[: position.index - 1]
    )
    codes = group.named_codes()
    kind = group.class_in_force if is_named or not codes else group.machines.class_for(codes[0])
    assert isinstance(kind, type), "plans with an archive use the simulator's own classes"
    return kind


def _last_index_at(log: Sequence[Entry], time: Micros) -> Index:
    return bisect_right(log, time, key=lambda entry: entry.log_time)
