"""`SnapshotSchedule`: takes one group's snapshots when they are due.

A small state, or a state kept in files, is captured in this process. A large in-memory state is rebuilt by a worker
process that replays the log. `builders` implements both ways. `compaction` then drops what the snapshot replaces.

With a state above 1 MiB, each node lowers its limits of entries and bytes at random, by up to a quarter, so that nodes
rarely take snapshots at the same time.
"""

import asyncio
import traceback
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import suppress
from functools import partial

import msgspec

from raftlog.core.ids import EntryId, GroupId, Index, Micros
from raftlog.core.persistent_state import SnapshotMeta
from raftlog.core.raft import Raft
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import MAX_COMPARED_BYTES, has_extended_state, live_difference
from raftlog.machine.code.dependencies import libraries
from raftlog.machine.code.sources import pinned_sources
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.state_kinds import access_to, traits_of
from raftlog.machine.state_machine import StateMachine
from raftlog.node.applying.event_stream import EventStream
from raftlog.node.context import GroupContext
from raftlog.node.replay import MachineSpec, spec_of
from raftlog.node.reporting.conditions import Condition, Problem
from raftlog.node.snapshots.builders import (
    RESTORE_CHECK,
    ExportFailed,
    ReplayDiverged,
    ReplayOutOfResources,
    ReplayOvertaken,
    SnapshotMaker,
    SnapshotNotTaken,
    SnapshotUnrestorable,
    StatePoint,
    StateTooLarge,
    StateUnconfirmed,
    snapshot_by_capture,
    snapshot_by_replay,
)
from raftlog.node.snapshots.checkpoints import CapturedCheckpoint, CheckpointQueue
from raftlog.node.snapshots.compaction import KEPT_SNAPSHOTS, Compactor
from raftlog.node.snapshots.disk_pressure import LogBudget
from raftlog.node.snapshots.retention import Retention, SinceSnapshot
from raftlog.node.snapshots.row_exports import RowExports
from raftlog.node.snapshots.space import GroupSpace
from raftlog.storage import DiskError
from raftlog.storage.snapshots import Manifest, SnapshotDamaged
from raftlog.transport.peer.connection_log import WARNING, OnEvent
from raftlog.util.log_events import LogEvent
from raftlog.util.text import describe_error
from raftlog.util.worker import NotImportable

_RETRY: Micros = 10_000_000
"""The delay before a failed snapshot is retried."""
_RETRY_DIFFERENT: Micros = 600_000_000
"""The retry delay after a snapshot that differed from this node's state, or could not be restored."""
_RETRY_UNCONFIRMED: Micros = 1_000_000
"""The retry delay while the state is unconfirmed. Short, because other nodes may be waiting for the snapshot."""
_MAX_REPLAYS = 2
"""The number of consecutive failures after which snapshots by replay fall back to capture."""
_URGENT_FACTOR = 2
"""The multiple of the snapshot threshold at which a replay runs at normal priority."""
_OVERTAKEN_FACTOR = 8
"""The multiple of the snapshot threshold at which a running replay is aborted, because it cannot catch up."""
_CHECK_INTERVAL: Micros = 1_000_000
"""How often an idle group checks whether it keeps old log segments from being deleted."""
_PINNED_INTERVAL: Micros = 60_000_000
"""The min time between two snapshots that are taken only because the shared log is too large."""
_CAPTURE_COOLDOWN_FACTOR = 10
"""After a snapshot by capture, the next snapshot waits for this multiple of the time that the capture took."""
_SHARED_COOLDOWN_FACTOR = 2
"""After a snapshot that only links the files of tables, the next waits for this multiple of its duration."""
_STATE_SHARE = 4
"""A state that is rewritten in full waits until the new entries amount to its size divided by this number.

The size is capped at the max log size, because the log reaches back two snapshots.
"""
SMALL_STATE = 1 << 20
"""The max bytes of a state that this process captures itself, which takes a few milliseconds.

A worker process needs 0.3 s of processor time just to import the state machine.
"""
_MAX_STAGGER = 0.25


class SnapshotAttempts(msgspec.Struct, frozen=True):
    """The progress of the current snapshot, and the outcome of earlier attempts."""

    writing: bool
    written: int
    """The bytes of the current snapshot known to be written, or the size of the last snapshot."""
    failures: int
    """The number of failed attempts since the node started."""
    trouble: str
    """The reason for the last failure; empty if no attempt has failed."""
    taken: int = 0
    """Snapshots taken since the node started."""


class SnapshotSchedule:
    """Takes the snapshots of one group, one at a time.

    Invariants: a snapshot is reported to the core only once it is durable, and the log is compacted only after
    that; a snapshot that becomes due during another is taken afterwards; captured checkpoints are written before any
    later state.
    """

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        retention: Retention,
        machine: Callable[[], StateMachine],
        applier: Applier,
        on_event: OnEvent,
        events: EventStream | None = None,
        *,
        confirmed: Callable[[], Coroutine[object, object, bool]],
        is_wrong: Callable[[], bool],
    ) -> None:
        """`confirmed` waits until a quorum has confirmed a state that may have diverged; False on a timeout."""
        self._context = context
        self._events = events
        self._confirmed = confirmed
        self._is_wrong = is_wrong
        self._group = group
        self._raft = raft
        self._retention = retention
        self._on_event = on_event
        now = context.clock.monotonic()
        self._since = SinceSnapshot(raft.state.applied, now)
        self._not_before: Micros = now
        self._next_check: Micros = now
        self._long_after: EntryId | None = None
        """The newest snapshot, if the log after it was too long at the last check."""
        self._threshold_share = 1.0
        """The part of the thresholds at which the next snapshot is due."""
        self._stagger(context.wal.snapshots.newest(group))
        self._busy = False
        self._overtaken = asyncio.Event()
        self._requested = self._export_requested = self._prefers_capture = False
        self._aborted = False
        """Whether the snapshot in progress is of a state that has been discarded since."""
        self._ended = False
        self._has_begun = False
        """Whether the current snapshot has acquired the node's snapshot semaphore, and may be writing files."""
        self._idle = asyncio.Event()
        self._idle.set()
        self._failures_in_a_row = 0
        """The number of failed attempts since the last success."""
        self._failures = 0
        self._count = 0
        self._written = 0
        self._last_failure = ""
        self._tried_versions = applier.versions
        """The versions of the state at the last attempt."""
        lineage = [traits_of(each) for each in _lineage(applier.class_versions.newest)]
        replays = context.snapshot_builder is not None and any(each.fits_in_memory for each in lineage)
        self._machine = self._importable(machine, applier) if replays else None
        self._cooldown_until: Micros = now
        self._applier = applier
        self._dropped = deque([0] * KEPT_SNAPSHOTS, maxlen=KEPT_SNAPSHOTS)
        """The state machine's total bytes of deleted files, as of each of the last snapshots."""
        self._is_early = False
        """Whether only the work of tables makes the next snapshot due."""
        self.space = space = GroupSpace(context, group, raft, applier, retention, lineage, on_event)
        self.compactor = Compactor(
            context, group, raft, retention, space, lambda: self._failures_in_a_row > 0
        )
        self.checkpoints = CheckpointQueue(context, group, applier)
        self.row_exports = RowExports(context, group, space.has_table_files)
        self.problem: str | None = None
        """A warning for operators about the last attempt, if that attempt needs attention."""
        self._restore_warnings: dict[bool, str] = {}
        """How a restore changes the state, once a snapshot was taken in spite of that, by `_checks_commands`."""

    def _stagger(self, newest: Manifest | None) -> None:
        """Take the next snapshot of a large state a little early. Replicas count alike, and would all start at once."""
        is_large = newest is not None and newest.size > SMALL_STATE
        self._threshold_share = (
            1 - self._context.clock.entropy() % 1000 / 1000 * _MAX_STAGGER if is_large else 1.0
        )

    def _importable(self, machine: Callable[[], StateMachine], applier: Applier) -> MachineSpec | None:
        try:
            return msgspec.structs.replace(
                spec_of(machine),
                code=applier.class_versions.code,
                versions=applier.first_versions,
                skipped=applier.skipped,
                libraries=libraries(applier.class_versions.newest),
                identity=applier.gate.code if applier.gate.checks_code else None,
                sources=pinned_sources(applier.class_versions.newest),
            )
        except NotImportable as reason:
            text = f"snapshots are taken in this process, which blocks the node meanwhile: {reason}"
            self._on_event(text, {"group": self._group})
            return None

    @property
    def bytes_since_snapshot(self) -> int:
        return self._since.size

    def count_entry(self, size: int) -> None:
        """Count an applied entry of `size` bytes, and schedule a full run if a snapshot may be due."""
        self.space.bytes_since_budget += size
        if self._since.count(size, self._retention) or self._is_over_budget:
            self._context.schedule_full_run()

    def disable_replay(self) -> None:
        """Take all further snapshots by capture, because replaying the log does not reproduce this node's state."""
        self._machine = None

    def request(self, *, by_capture: bool = False) -> None:
        """Take a snapshot as soon as possible, unless nothing was applied since the last snapshot.

        `by_capture` is for a group that waits for the snapshot, and so loses nothing while its state is captured.
        """
        self._requested = True
        self._prefers_capture |= by_capture

    async def take_last(self, earlier_state: tuple[Index, int] | None) -> None:
        """Capture a state that will not change any more, in spite of any delay after a failure."""
        self.request(by_capture=True)
        if (work := self.begin_snapshot(self._context.clock.monotonic(), earlier_state)) is not None:
            self._context.start_background(work)
            await self.wait_until_idle()

    def _count_from(self, index: Index, now: Micros) -> None:
        self.compactor.previous_start, self._since = self._since.index, SinceSnapshot(index, now)

    def on_state_replaced(self) -> None:
        """Begin to count the work of a new state, and request a second snapshot if a single node lacks one."""
        self.space.replay_cost, self.space.previous_cost = 0, None
        # After a restore from a backup, a group's only node has nothing to fall back on.
        snapshots = self._context.wal.snapshots.all(self._group)
        if self.space.second_copies.are_wanted and len(snapshots) == 1 and self._raft.state.log.first > 1:
            self.request()

    async def compact(self, *, or_take_snapshot: bool = False) -> None:
        """Drop the snapshots and entries that are no longer needed, unless a snapshot in progress will do that.

        `or_take_snapshot` is for a full disk: request a snapshot if no entry can be dropped without one.
        """
        if not self._busy and not self._ended:
            self._busy = True
            with suppress(KeyError):  # the group was removed from the log meanwhile
                if not await self._clean_up() and or_take_snapshot:
                    self.request()

    @property
    def is_log_long(self) -> bool:
        """Whether the log after the newest snapshot is twice as long as a snapshot would keep it."""
        state, retention, wal = self._raft.state, self._retention, self._context.wal
        if (now := self._context.clock.monotonic()) >= self._next_check and not state.installing:
            self._next_check, last = now + _CHECK_INTERVAL, wal.recovered(self._group).last
            factor = _URGENT_FACTOR * self._size_factor
            fitting = wal.entries_within(self._group, last, factor * retention.bytes)
            is_long = last - state.snapshot.index > min(factor * retention.entries, fitting)
            self._long_after = state.snapshot if is_long else None
        return self._long_after == state.snapshot

    @property
    def is_writing(self) -> bool:
        return not self._idle.is_set()

    def abort(self) -> None:
        """Abort the snapshot in progress, because the state is being replaced.

        The new state waits for the snapshot to end, which could otherwise take many seconds on a slow host.
        """
        self.checkpoints.captured.clear()
        self._aborted = not self._idle.is_set()
        self._overtaken.set()

    async def end(self) -> None:
        """Abort the snapshot in progress and take no more, because the group was removed.

        A snapshot that still waits for other groups' snapshots has touched no file, and is cancelled with the
        group's tasks.
        """
        self._ended = True
        self.abort()
        if self._has_begun:
            await self.wait_until_idle()

    async def wait_until_idle(self) -> None:
        """Wait until no snapshot is being taken."""
        await self._idle.wait()

    @property
    def progress(self) -> SnapshotAttempts:
        """The progress of the current snapshot, for operators."""
        return SnapshotAttempts(self._busy, self._written, self._failures, self._last_failure, self._count)

    def due(self, now: Micros) -> bool:
        """Return whether a snapshot is due. Also abort a running replay that has fallen too far behind."""
        if not self._busy and self._tried_versions != self._applier.versions:
            # A new feature level or a migration rebuilds the state, so an earlier failure says nothing about it.
            self._tried_versions, self._not_before, self.problem = self._applier.versions, now, None
        if self._is_due_by_log(now):
            self._is_early = False
            return True
        if not self.space.shares_rows or self._busy or now < self._not_before:
            return False
        self._is_early = self.space.has_written(1) and (now >= self._cooldown_until or self.is_urgent(now))
        return self._is_early

    def is_urgent(self, now: Micros) -> bool:
        """Return whether applying must wait for a snapshot, because afterwards there might be no space for one.

        Only a snapshot frees replaced files. A failed snapshot ends the wait, and so does an export, which takes long.
        """
        space = self.space
        if space.budget is not None:
            return self._is_over_budget and now >= self._not_before
        if not space.pressure.is_short or now < self._not_before:
            return False
        return (space.previous_cost is not None or self._idle.is_set()) and space.has_written(2)

    def _is_due_by_log(self, now: Micros) -> bool:
        if self._busy and self._since.overdue(self._retention, _OVERTAKEN_FACTOR):
            self._overtaken.set()
        if self.checkpoints.captured and not self._busy:
            return True
        if self._busy or now < self._not_before:
            return False
        if self.compactor.has_leftovers or self._is_over_budget or (self._requested and self._beyond_newest):
            return True
        if self._applier.dropped_bytes - self._dropped[0] >= self._retention.bytes:
            return now >= self._cooldown_until
        # Test the plain threshold first: `_size_factor` takes 0.1 ms for a state of gigabytes, too much for every
        # run.
        since, share = self._since, self._threshold_share
        if since.due(self._retention, now, share) and since.due(
            self._retention, now, share * self._size_factor
        ):
            return now >= self._cooldown_until or self._context.wal.size > self._retention.most_bytes
        return now >= self._next_check and self._pins_segments(now)

    def conditions(self) -> Iterator[Condition]:
        if self.problem is not None:
            yield Condition(Problem.SNAPSHOTS_FAIL, self.problem)
        if warning := self._restore_warnings.get(self._checks_commands):
            yield Condition(Problem.RESTORE_DIFFERS, warning)

    @property
    def _checks_commands(self) -> bool:
        """Whether a command fails if a restore would change its values. Reaching that level also repairs the state."""
        return self._applier.versions.level >= COMMANDS_ARE_ATOMIC

    @property
    def _size_factor(self) -> int:
        """The factor by which a large state raises the snapshot thresholds."""
        newest = self._context.wal.snapshots.newest(self._group)
        if newest is None or not traits_of(type(self._applier.machine)).has_costly_snapshots:
            return 1
        size = sum(part.length for part in newest.own)
        return max(1, min(size, self._retention.most_bytes) // _STATE_SHARE // self._retention.bytes)

    @property
    def _beyond_newest(self) -> bool:
        newest = self._context.wal.snapshots.newest(self._group)
        return self._raft.state.applied > (0 if newest is None else newest.meta.last.index)

    def _pins_segments(self, now: Micros) -> bool:
        """Return whether this mostly idle group keeps old segments from being deleted, and so needs a snapshot.

        Segments are freed only when the log's base moves past them, which takes two later snapshots, even of the
        same state.
        """
        self._next_check = now + _CHECK_INTERVAL
        wal, idle_time = self._context.wal, now - self._since.at
        if wal.count(self._group) == 0 or self._raft.state.applied == 0:
            return False
        log_too_large = (
            wal.size > self._retention.most_bytes and len(wal.groups()) > 1 and idle_time >= _PINNED_INTERVAL
        )
        return idle_time >= self._retention.age or (
            log_too_large and self._group in wal.groups_in_oldest_segment
        )

    def begin_snapshot(
        self, now: Micros, earlier_state: tuple[Index, int] | None = None
    ) -> Coroutine[object, object, object] | None:
        """Start a snapshot of the current state, which must not have a half-applied entry.

        Return a coroutine that writes the snapshot while applying continues, or None if the state cannot be
        captured.
        """
        if self.checkpoints.captured:
            return self._begin_checkpoint(self.checkpoints.captured.popleft(), now)
        wal, applier, index = self._context.wal, self._applier, self._applier.applied.index
        self._dropped.append(applier.dropped_bytes)
        previous_cost, self.space.replay_cost = self.space.replay_cost, access_to(applier.machine).replay_cost
        is_early, self._is_early = self._is_early and not self._requested, False
        snapshots = wal.snapshots.all(self._group)
        # Only the compaction is left to do if all retained snapshots are at this index, or a removal has failed.
        all_current = len(snapshots) >= KEPT_SNAPSHOTS and snapshots[-KEPT_SNAPSHOTS].meta.last.index == index
        if all_current or (self.compactor.has_leftovers and not self._beyond_newest):
            self._count_from(index, now)
            self._busy = True
            return self._clean_up()
        if (maker := self._choose_maker(self._current_point(earlier_state), now)) is None:
            return None
        self._requested, self.space.previous_cost = False, previous_cost
        # An early snapshot only frees replaced files of tables, so the count of entries goes on.
        if is_early:
            self.compactor.has_early_snapshots = True
        else:
            self._count_from(index, now)
        return self._begin(maker)

    def _begin(
        self, maker: SnapshotMaker, *, is_export: bool = False, is_copy: bool = False
    ) -> Coroutine[object, object, object]:
        # Become busy now, because the replica may run again before the coroutine starts.
        self._busy, self._written = True, 0
        self._idle.clear()
        return self._make(maker, is_export=is_export, is_copy=is_copy)

    def _current_point(
        self, earlier_state: tuple[Index, int] | None, *, members_at: Index = 0, is_export: bool = False
    ) -> StatePoint:
        applier = self._applier
        membership = self._raft.state.membership_at(members_at or applier.applied.index)
        meta = SnapshotMeta(applier.applied, membership, applier.log_time)
        return StatePoint(meta, applier.digest, earlier_state, is_export=is_export)

    def _choose_maker(self, point: StatePoint, now: Micros) -> SnapshotMaker | None:
        """Choose between capture and replay for the snapshot at `point`. Return None if neither is possible."""
        applier = self._applier
        replay = None if self._prefers_capture else self._replay_maker(point)
        self._prefers_capture, self._tried_versions = False, applier.versions
        newest = self._context.wal.snapshots.newest(self._group)
        size, is_strict = 0 if newest is None else newest.size, has_extended_state(applier.machine)
        max_captured = MAX_COMPARED_BYTES if is_strict else SMALL_STATE
        if replay is not None and size > max_captured:
            return replay
        # The last snapshot was small or there is none, and the retention bounds the growth since then. Try a
        # capture, and fall back to replay if the state turns out to be large.
        try:
            view = applier.capture()
        except (Exception, SystemExit, LocalFailure) as error:  # noqa: BLE001 - the machine's own code
            if replay is not None:
                return replay
            self.problem = f"the state machine cannot be captured: {describe_error(error)}"
            self._report_failure(self.problem, now)
            return None
        # The snapshot will replace the log, so this is the last chance to notice that a restore changes the state.
        if (
            size <= MAX_COMPARED_BYTES
            and self._checks_commands not in self._restore_warnings
            and (mismatch := live_difference(applier, view))
        ):
            text = f"a restore changes the state: {mismatch}. Test the class with raftlog.check_machine"
            if not self._checks_commands:
                text += (
                    ". Once all members are upgraded, a command fails if it leaves a value of the wrong type, or one "
                    "mutable object in two places"
                )
            if is_strict:
                self._handle_failure(SnapshotUnrestorable(f"no snapshot is taken, because {text}"))
                return None
            # 0.3.0 kept such snapshots, and without them the log would grow until the disk is full.
            self._restore_warnings[self._checks_commands] = text
            self._on_event(text, {"group": self._group, **WARNING})
        is_copied = point.is_export and traits_of(type(applier.machine)).shares_rows
        write = applier.write if is_copied else applier.write_shared
        pieces = self._count_pieces(write(view), None if replay is None else max_captured)
        capture = partial(snapshot_by_capture, self._context, self._group, pieces, point, applier)
        return capture if replay is None else partial(_capture_or_replay, capture, replay)

    def _replay_maker(self, point: StatePoint) -> SnapshotMaker | None:
        """Return a function that takes the snapshot by replay, or None if replay is unavailable or keeps failing."""
        snapshot_builder = self._context.snapshot_builder
        if snapshot_builder is None or self._machine is None or self._failures_in_a_row >= _MAX_REPLAYS:
            return None
        if self._would_replay_files:
            return None
        self._overtaken = asyncio.Event()
        replay = partial(
            snapshot_by_replay,
            self._context.wal,
            snapshot_builder,
            self._group,
            self._machine,
            point,
            urgent=self._since.overdue(self._retention, _URGENT_FACTOR) or self.space.pressure.is_short,
            overtaken=self._overtaken,
        )

        async def make() -> Manifest:
            manifest = await replay()
            self._context.skipped_checks.clear(RESTORE_CHECK, self._group)
            return manifest

        return make

    @property
    def _would_replay_files(self) -> bool:
        """Whether a class has kept files since the newest snapshot. A worker would hold that state in memory."""
        applier, newest = self._applier, self._context.wal.snapshots.newest(self._group)
        versions = applier.first_versions if newest is None else newest.meta.membership.membership.versions
        for each in _lineage(type(applier.machine)):
            if not traits_of(each).fits_in_memory:
                return True
            if each.version <= versions.command_version:
                break
        return False

    def _count_pieces(
        self, pieces: Iterator[bytes | SharedFile], max_bytes: int | None
    ) -> Iterator[bytes | SharedFile]:
        """Yield the pieces of a serialized state, and count their bytes.

        Raises:
            SnapshotNotTaken: the state was discarded meanwhile.
            StateTooLarge: the pieces exceed the size limit.
        """
        for piece in pieces:
            self._count_bytes(len(piece))
            if max_bytes is not None and self._written > max_bytes:
                raise StateTooLarge(f"the state has more than {max_bytes} bytes")
            yield piece

    def _count_bytes(self, size: int) -> None:
        if self._aborted:
            raise SnapshotNotTaken("the snapshot was aborted, because the state is being replaced")
        self._written += size

    async def _make(self, maker: SnapshotMaker, *, is_export: bool = False, is_copy: bool = False) -> None:
        """Write a snapshot, or a copy of one. Unless it is an export, report it to the core and compact the log."""
        try:
            if not (is_copy or await self._confirmed()):
                raise StateUnconfirmed("the snapshot is postponed until a quorum confirms this node's state")
            # The entries that the snapshot covers are never replayed, so their events must be on disk first.
            if self._events is not None and not is_copy:
                await self._events.flush()
            # The slots limit the memory and disk traffic of a node whose groups are all due at once.
            async with self._context.snapshot_slots:
                self._has_begun, started_at = True, self._context.clock.monotonic()
                if not is_export:
                    await self.space.use_reserve_if_needed()
                manifest = await maker()
            if self._ended:
                return  # the group was removed, and all its snapshots will be deleted
            if is_export:
                self._failures_in_a_row, self.problem, self._written = 0, None, manifest.size
                await self.row_exports.finish(manifest, is_state_replaced=self._aborted)
                return
            # A capture takes time from applying, so the next snapshot waits in proportion.
            if self._machine is None or traits_of(type(self._applier.machine)).has_costly_snapshots:
                duration = self._context.clock.monotonic() - started_at
                factor = (
                    _SHARED_COOLDOWN_FACTOR
                    if self.space.has_table_files(manifest)
                    else _CAPTURE_COOLDOWN_FACTOR
                )
                self._cooldown_until = started_at + factor * duration
            last_entry = manifest.meta.last
            if self._aborted or last_entry.index > self._raft.state.applied:
                # The state is being replaced. Only a wrong state leaves evidence for the operator.
                snapshots = self._context.wal.snapshots
                await (snapshots.quarantine if self._is_wrong() else snapshots.drop)(manifest)
                return
            if (
                self.checkpoints.writing
            ):  # later snapshots must not replace this one before a backup asks for it
                self._context.wal.snapshots.record_sent(manifest, self._context.clock.monotonic())
            self._count += 1
            self._failures_in_a_row, self.problem = 0, None
            self._written = manifest.size
            self._stagger(manifest)
            fields = {"group": self._group, "bytes": manifest.size}
            self._on_event(f"took a snapshot at {last_entry}", fields)
            self._raft.snapshot_taken(last_entry, self._context.clock.monotonic())
            await self.compactor.compact()
        except SnapshotNotTaken as reason:
            # A reference cycle of the error would keep the captured state, and so its replaced files.
            traceback.clear_frames((reason.__cause__ or reason).__traceback__)
            if not self._aborted:
                self._handle_failure(reason)
        except DiskError as problem:
            self._report_failure(f"cannot delete old snapshots: {problem}", self._context.clock.monotonic())
        finally:
            self._busy = self._aborted = self._has_begun = False
            self.checkpoints.writing, self.space.previous_cost = 0, None
            self._idle.set()
            self._context.schedule_full_run()

    def _handle_failure(self, reason: SnapshotNotTaken) -> None:
        """Report a failed snapshot, with a retry delay that depends on the kind of failure."""
        pause = _RETRY
        match reason:
            case ExportFailed():  # snapshots go on, or a backup that keeps trying would let the log grow
                self._failures += 1
                self._last_failure = str(reason)
                self._on_event(str(reason), {"group": self._group, **WARNING})
                if isinstance(reason.__cause__, LocalFailure | SnapshotDamaged):
                    self.space.on_unreadable()
                return
            case ReplayDiverged() | SnapshotUnrestorable():
                self.problem, pause = str(reason), _RETRY_DIFFERENT
            case StateUnconfirmed():
                pause = _RETRY_UNCONFIRMED
            case ReplayOvertaken():
                self._failures_in_a_row = _MAX_REPLAYS
            case ReplayOutOfResources():
                self.problem = str(reason)
            case _:
                self._failures_in_a_row += 1
        is_unwritten = isinstance(reason.__cause__, DiskError | LocalFailure)
        fields = {"kind": LogEvent.SNAPSHOT_NOT_WRITTEN} if is_unwritten else {}
        self._report_failure(str(reason), self._context.clock.monotonic(), pause, **fields)

    def _report_failure(self, reason: str, now: Micros, retry: Micros = _RETRY, **fields: object) -> None:
        self._requested = True  # retry even if no further entry is applied
        self._not_before = now + retry
        self._failures += 1
        self._last_failure = reason
        self._on_event(reason, {"group": self._group, "retry_in_seconds": retry // 1_000_000, **fields})

    async def _clean_up(self) -> bool:
        """Drop unneeded snapshots and entries, and return whether any entries could be dropped."""
        try:
            return await self.compactor.compact()
        except DiskError as problem:
            self._report_failure(f"cannot delete old snapshots: {problem}", self._context.clock.monotonic())
            return False
        finally:
            self._busy = False

    def follow_budget(self, budget: LogBudget | None) -> None:
        """Free space if the disk is short of it, in a group without tables. None means that no state has a limit."""
        if budget is None and self.space.budget is None:
            return
        self.space.follow(budget)
        if self._events is not None:
            self._events.save_space(None if budget is None else budget.free - budget.needed)
        if budget is None or not self.space.pressure.is_short:
            return
        self._context.schedule_full_run()  # applying may have waited
        if budget.is_due and not self._busy:
            self.request()
        elif (
            len(self._context.wal.snapshots.all(self._group)) > self.compactor.keep_count
            and not self.compactor.has_leftovers
        ):
            self._context.start_background(self.compact())

    @property
    def _is_over_budget(self) -> bool:
        """Whether further entries could use the space of the snapshot that is being written, or is worth taking."""
        return (
            (budget := self.space.budget) is not None
            and self.space.bytes_since_budget >= budget.allowance
            and (self.is_writing or (self._since.size >= budget.min_interval and self._beyond_newest))
        )

    def awaits_spares(self, manifest: Manifest) -> bool:
        """Return whether the work on a snapshot goes on, because its files have yet to get their second copies."""
        return self._busy and self.space.lacks_spares(manifest)

    # -- only for add-ons: the snapshots of standbys, and the exports and checkpoints of backups

    def adopt(self, manifest: Manifest) -> None:
        """Report a durable snapshot that a standby has stored."""
        now = self._context.clock.monotonic()
        self._count_from(manifest.meta.last.index, now)
        self._raft.snapshot_taken(manifest.meta.last, now)
        self._context.start_background(self.compact())

    def request_export(self) -> None:
        """Export the state as soon as possible: write a snapshot that neither this node nor a peer starts from."""
        self._export_requested = True

    def begin_export(
        self, now: Micros, earlier_state: tuple[Index, int] | None
    ) -> Coroutine[object, object, object] | None:
        """Start a requested export like `begin_snapshot`. Return None if no export is due."""
        if not self._export_requested or self._busy or now < self._not_before:
            return None
        self._export_requested = False
        maker = self._choose_maker(self._current_point(earlier_state, is_export=True), now)
        return None if maker is None else self._begin(maker, is_export=True)

    def begin_copy(self, now: Micros) -> Coroutine[object, object, object] | None:
        """Start an export of live rows. Return None if none is due."""
        if self._busy or (source := self.row_exports.pop_due(now)) is None:
            return None
        write = partial(self.row_exports.write, source, self._count_bytes)
        return self._begin(write, is_export=True, is_copy=True)

    def capture_checkpoint(self, now: Micros) -> None:
        """Capture the state, which is at a checkpoint, and write it after the snapshot in progress."""
        entry = self.checkpoints.remember_last()
        if maker := self._choose_maker(self._current_point(None, members_at=entry), now):
            self.checkpoints.captured.append(CapturedCheckpoint(entry, self._applier.dropped_bytes, maker))
            self._context.schedule_full_run()

    def _begin_checkpoint(
        self, captured: CapturedCheckpoint, now: Micros
    ) -> Coroutine[object, object, object] | None:
        if captured.entry <= self._raft.state.snapshot.index:  # the entry was applied again
            return None
        self._dropped.append(captured.dropped_bytes)
        self.checkpoints.writing = captured.entry
        self._count_from(captured.entry, now)
        return self._begin(captured.maker)


def _lineage(machine: type[StateMachine] | None) -> Iterator[type[StateMachine]]:
    """Yield a class and its predecessors, newest first."""
    while machine is not None:
        yield machine
        machine = machine._predecessor


async def _capture_or_replay(capture: SnapshotMaker, replay: SnapshotMaker) -> Manifest:
    """Take a snapshot by capture or, if the state turns out to be too large for that, by replay."""
    try:
        return await capture()
    except StateTooLarge:
        return await replay()
