"""`StateRestorer`: restores a group's state from a snapshot at startup, after a fetch, or when the state is damaged."""

import asyncio
from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial
from itertools import chain, repeat
from typing import TypeAlias

from raftlog.core.deployment import Code, Deployment
from raftlog.core.ids import GroupId
from raftlog.core.raft import Raft
from raftlog.machine.applying.group_state import RestoredState
from raftlog.machine.applying.live_rows import without_table_files
from raftlog.machine.local_failure import LocalFailure
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.saving.stream_format import SnapshotHead, SnapshotRefused
from raftlog.machine.state_kinds import access_to
from raftlog.node.applying import table_watch
from raftlog.node.context import GroupContext
from raftlog.node.extension import CodeKeeper
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.schedule import SnapshotSchedule
from raftlog.node.state.apply_queue import ApplyQueue
from raftlog.node.state.marks import Marks
from raftlog.storage import DiskError
from raftlog.storage.snapshots import Manifest, SnapshotDamaged
from raftlog.storage.snapshots.manifest import is_shared
from raftlog.transport.peer.connection_log import WARNING, OnEvent

_BACKOFF = (0.2, 0.5, 1.0, 2.0, 5.0)
"""The backoff, in seconds, after disk errors. The last delay repeats indefinitely."""
Work: TypeAlias = Callable[[], Coroutine[object, object, None]]


class _OfOtherCode(Exception):
    """A snapshot belongs to other code than the node's."""

    def __init__(self, code: Code, deployment: Deployment | None) -> None:
        self.code = code
        self.deployment = deployment


class StateRestorer:
    """Builds a new state in the background, and replaces the current state with it atomically.

    Only snapshots that the core knows of are restored, since others may hold uncommitted entries. A damaged
    snapshot is quarantined (renamed to `*.bad`), and the next older snapshot is used if the log reaches back to it.
    Otherwise the state is lost, and the core fetches a snapshot from a peer.

    Files that snapshots share are linked at startup and verified in the background. A damaged file is quarantined
    with all snapshots that list it, and the state is restored again. The only node of a group restores the file from
    its second copy. If there is none, that node keeps its state, and logs the name of the file.

    Tables verify each read, so their files are verified only slowly and for ever, and at once after a failure.

    A snapshot of other code makes the replica a standby instead, which calls `take_over` when its turn has come.

    Invariants: only the latest attempt replaces the state; no state is served until then.
    """

    keeper: CodeKeeper

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        apply_queue: ApplyQueue,
        snapshot_schedule: SnapshotSchedule,
        marks: Marks,
        on_event: OnEvent,
        retention: Retention,
    ) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._apply_queue = apply_queue
        self._snapshot_schedule = snapshot_schedule
        self._on_event = on_event
        self._marks = marks
        self._attempt = 0
        self._drops_dead_rows = retention.keep_entries == 0
        """Whether a restore copies the live rows of tables. A node that keeps no old entries keeps no old rows."""
        self._is_checking = False
        snapshot_schedule.space.on_unreadable = self._check_all_files

    def begin(self) -> None:
        """Start restoring the newest usable snapshot.

        Without a snapshot, start from the initial state if the log is complete, or else report the state as lost.
        """
        self._attempt += 1
        if (manifest := self.usable_snapshot) is not None:
            self._wait_for(manifest)
            self._context.start_background(self._restore(manifest, self._attempt))
            return
        self.keeper.stop_standing_by()
        self._marks.on_replaced()
        self._snapshot_schedule.on_state_replaced()
        if self._raft.state.log.first == 1 and (code := self.keeper.foreign_code(None)) is not None:
            self.keeper.stand_by(None, code)
        elif self._raft.state.log.first == 1:
            self._apply_queue.restart_from_empty()
        else:
            self._apply_queue.on_restore_refused("no snapshot covers the compacted part of the log")
            self._raft.state_lost("its state is lost", self._context.clock.monotonic())
            self._context.schedule_full_run()

    @property
    def usable_snapshot(self) -> Manifest | None:
        base, newest = self._raft.state.log.first - 1, self._raft.state.snapshot.index
        snapshots = self._context.wal.snapshots.all(self._group)
        return next(
            (snapshot for snapshot in reversed(snapshots) if base <= snapshot.meta.last.index <= newest), None
        )

    def install(self, manifest: Manifest) -> None:
        """Restore a freshly fetched snapshot. A node whose state was wrong sets its other snapshots aside."""
        self._attempt += 1
        self._wait_for(manifest)
        self._snapshot_schedule.abort()
        self._context.start_background(self._install(manifest, self._attempt))

    def _wait_for(self, manifest: Manifest) -> None:
        self.keeper.stop_standing_by()
        self._marks.on_replaced()
        self._apply_queue.await_state(manifest.meta.last.index)

    async def _install(self, manifest: Manifest, attempt: int) -> None:
        await self._snapshot_schedule.wait_until_idle()
        if attempt != self._attempt:
            return  # a newer attempt has started, whose snapshot must not be removed
        if not self._raft.state.fence.reason:
            await self._drop_later_than(manifest)
        else:
            await self._quarantine_all_except(manifest)
            remove_exports = partial(self._context.wal.snapshots.remove_exports, self._group)
            await self._retry_on_disk_error("cannot delete the exports of a wrong state", remove_exports)
            if (events := self._apply_queue.events) is not None:
                await self._retry_on_disk_error("cannot delete the events of a wrong state", events.discard)
        await self._restore(manifest, attempt)

    async def _drop_later_than(self, manifest: Manifest) -> None:
        """Drop the replaced state's snapshots at or after `manifest`, which the next start would otherwise use."""
        snapshots = self._context.wal.snapshots
        for snapshot in snapshots.all(self._group):
            if snapshot.meta.last >= manifest.meta.last and snapshot.id != manifest.id:
                await self._retry_on_disk_error(
                    f"cannot remove the snapshot at {snapshot.meta.last}", partial(snapshots.drop, snapshot)
                )

    async def _quarantine_all_except(self, manifest: Manifest) -> None:
        """Quarantine all snapshots except `manifest`, since they are untrusted and could be used at startup."""
        snapshots = self._context.wal.snapshots
        for snapshot in snapshots.all(self._group):
            if snapshot.id != manifest.id:
                await self._retry_on_disk_error(
                    f"cannot remove the snapshot at {snapshot.meta.last}",
                    partial(snapshots.quarantine, snapshot),
                )

    async def _retry_on_disk_error(self, problem: str, work: Work) -> None:
        for pause in _retry_pauses():
            try:
                await work()
                return
            except DiskError as error:
                self._on_event(f"{problem}: {error}", {"group": self._group, "retry_in_seconds": pause})
            await asyncio.sleep(pause)

    async def _restore(self, manifest: Manifest, attempt: int, *, of_any_code: bool = False) -> None:
        last_entry = manifest.meta.last
        # An interrupted command or query may still be using the old state.
        await self._apply_queue.wait_until_idle()
        self._apply_queue.discard_tables()
        try:
            rebuilt = await self._rebuild(
                manifest, attempt, (lambda head: None) if of_any_code else self._check_code
            )
        except _OfOtherCode as other:
            if attempt == self._attempt:
                self.keeper.on_snapshot_read(other.deployment)
                self.keeper.stand_by(manifest, other.code, other.deployment)
                await self._snapshot_schedule.compact()
            return
        except SnapshotDamaged as damage:
            self._on_event(f"the snapshot at {last_entry} is damaged: {damage}", {"group": self._group})
            await self._use_another_snapshot(manifest, attempt)
            return
        except SnapshotRefused as problem:
            self._on_event(f"cannot restore the snapshot at {last_entry}: {problem}", {"group": self._group})
            if attempt == self._attempt:
                self._apply_queue.on_restore_refused(str(problem))
            rebuilt = None
        if (
            rebuilt is not None
            and attempt == self._attempt
            and self._apply_queue.install_state(last_entry.index, rebuilt)
        ):
            self.keeper.on_snapshot_read(rebuilt.deployment)
            self._snapshot_schedule.on_state_replaced()
            if rebuilt.missing:
                self._on_event(
                    f"the snapshot at {last_entry} does not hold {', '.join(rebuilt.missing)} "
                    f"of {rebuilt.machine.name}: "
                    "the release or class that wrote it did not save that state, so changes up to that entry are lost",
                    {"group": self._group, **WARNING},
                )
            if last_entry.index == self._raft.state.applied:
                self._raft.applied(last_entry.index, rebuilt.digest, self._context.clock.monotonic())
            self._context.schedule_full_run()
            if (
                not self._snapshot_schedule.space.shares_rows
            ):  # the node serves already while the linked files are verified
                await self._check_shared(manifest, attempt)
        elif rebuilt is not None:
            access_to(rebuilt.machine).release()
        self._context.schedule_full_run()

    async def _check_shared(self, manifest: Manifest, attempt: int) -> None:
        """Verify the checksums of the files that the state shares with its snapshot, which restoring only linked."""
        for number in range(len(manifest.own) + 1, len(manifest.parts) + 1):
            started_at = self._context.clock.monotonic()
            try:
                await self._check_part(manifest, number)
            except SnapshotDamaged as damage:
                if attempt == self._attempt:
                    await self._replace_damaged_state(manifest, damage)
                return
            duration = self._context.clock.monotonic() - started_at
            await asyncio.sleep(duration / 1_000_000)  # leave the disk idle half of the time
            if attempt != self._attempt:
                return

    def _check_all_files(self) -> None:
        async def check(manifest: Manifest) -> None:
            try:
                await self._check_shared(manifest, self._attempt)
            finally:
                self._is_checking = False

        if (
            not self._is_checking
            and (manifest := self._context.wal.snapshots.newest(self._group)) is not None
        ):
            self._is_checking = True
            self._context.start_background(check(manifest))

    async def check_file(self, manifest: Manifest, number: int) -> None:
        """Verify one shared file, and replace the state if that file is damaged."""
        attempt = self._attempt
        try:
            await self._check_part(manifest, number)
        except SnapshotDamaged as damage:
            if attempt == self._attempt:
                await self._replace_damaged_state(manifest, damage)

    async def check_tables_for_ever(self) -> None:
        """Verify one file of the newest snapshot after another, so that damage does not wait for a read."""
        snapshots, pause = self._context.wal.snapshots, table_watch.MIN_CHECK_PAUSE
        last = f"{self._context.clock.entropy():016x}"  # or frequent restarts would verify the same files
        while True:
            await asyncio.sleep(pause)
            if (manifest := snapshots.newest(self._group)) is None or not manifest.shared:
                continue
            numbers = {name: number for number, name in enumerate(manifest.part_names, 1) if is_shared(name)}
            last = min((name for name in numbers if name > last), default=min(numbers))
            pause = max(table_watch.MIN_CHECK_PAUSE, table_watch.CHECK_SECONDS / len(numbers))
            await self.check_file(manifest, numbers[last])
            try:
                if await snapshots.renew_spare(last):
                    self._on_event(
                        f"the second copy of {last} was damaged, and is renewed",
                        {"group": self._group, **WARNING},
                    )
                await self._snapshot_schedule.space.keep_spares()  # the members may have changed
            except DiskError as error:
                self._on_event(
                    f"cannot renew the second copy of {last}: {error}", {"group": self._group, **WARNING}
                )

    async def _check_part(self, manifest: Manifest, number: int) -> None:
        """Verify one shared file, and retry after disk errors. Raises SnapshotDamaged."""
        snapshots, skipped = self._context.wal.snapshots, self._context.skipped_checks
        try:
            for pause in _retry_pauses():
                try:
                    await snapshots.check(manifest, number)
                    return
                except DiskError as error:
                    if manifest not in snapshots.all(self._group):
                        return  # the file was removed, because nothing needs it any more
                    skipped.report("snapshot_files", str(error), self._group)
                await asyncio.sleep(pause)
        finally:
            skipped.clear("snapshot_files", self._group)

    async def _replace_damaged_state(self, manifest: Manifest, damage: SnapshotDamaged) -> None:
        """Replace a state that has damaged files, unless neither another node nor the log has a copy."""
        has_copy = self._context.wal.snapshots.has_spare(damage.damage.file) or (
            self._snapshot_schedule.space.shares_rows and self._can_do_without(damage.damage.file)
        )
        if len(self._raft.state.membership.ids) == 1 and not has_copy:
            self._on_event(
                f"the state is damaged, and no other node has a copy: {damage.damage}", {"group": self._group}
            )
            return
        self._on_event(
            f"the state is damaged, and is being restored again: {damage.damage}", {"group": self._group}
        )
        self._attempt += 1
        attempt = self._attempt
        self._wait_for(manifest)
        self._snapshot_schedule.abort()
        await self._snapshot_schedule.wait_until_idle()  # a running snapshot could reuse the damaged file
        await self._use_another_snapshot(manifest, attempt)

    def _can_do_without(self, file: str) -> bool:
        """Return whether the log reaches back to its beginning, or to a snapshot that does not list a file."""
        base, snapshots = self._raft.state.log.first - 1, self._context.wal.snapshots.all(self._group)
        return not base or any(
            each.meta.last.index >= base and file not in each.part_names for each in snapshots
        )

    async def _rebuild(
        self, manifest: Manifest, attempt: int, check_head: Callable[[SnapshotHead], None]
    ) -> RestoredState | None:
        """Build the state from a snapshot, retrying after disk errors. Return None if a newer attempt has started."""
        snapshots, make = self._context.wal.snapshots, self._apply_queue.applier.class_versions.make
        if (restored := self._context.restored_states.pop((manifest.id, make), None)) is not None:
            return restored
        has_rows = self._snapshot_schedule.space.has_table_files(manifest)
        is_suspect = self._apply_queue.table_watch.has_just_failed

        def rebuild(pieces: Iterable[bytes | SharedFile]) -> RestoredState:
            copies = has_rows and self._drops_dead_rows
            return self._apply_queue.applier.rebuild(
                without_table_files(pieces) if copies else pieces, check_head
            )

        for pause in _retry_pauses():
            if attempt != self._attempt:
                return None
            try:
                if has_rows and is_suspect:  # the new state would have the same files
                    await snapshots.verify(manifest)
                return await self._context.offload.feed(snapshots.stream(manifest), rebuild)
            except (DiskError, LocalFailure) as problem:  # file-backed state machines raise the latter
                is_suspect = True
                verb = "read" if isinstance(problem, DiskError) else "restored"
                self._apply_queue.restore_delay_reason = (
                    f"the snapshot at {manifest.meta.last} cannot be {verb}: {problem}"
                )
                self._on_event(
                    self._apply_queue.restore_delay_reason, {"group": self._group, "retry_in_seconds": pause}
                )
                if manifest not in snapshots.all(self._group):  # dropped meanwhile, for a newer one
                    self.begin()
                    return None
            await asyncio.sleep(pause)
        return None

    async def _use_another_snapshot(self, manifest: Manifest, attempt: int) -> None:
        snapshots, is_repaired = self._context.wal.snapshots, False

        async def repair() -> None:
            nonlocal is_repaired
            is_repaired = await snapshots.repair()

        await self._retry_on_disk_error("cannot restore a damaged file from its second copy", repair)
        try:
            if is_repaired:
                self._on_event(
                    "restored a damaged file from its second copy", {"group": self._group, **WARNING}
                )
            else:
                await snapshots.quarantine(manifest)
        except DiskError as problem:
            self._on_event(f"cannot quarantine a damaged snapshot: {problem}", {"group": self._group})
        if attempt == self._attempt:
            self._snapshot_schedule.request()
            self.begin()

    # -- only for deployments: snapshots of other code than the node's class

    def take_over(self, manifest: Manifest, state: RestoredState | None) -> None:
        """Go on from a snapshot of other code, after which the log has a switch to the node's own code."""
        self._attempt += 1
        self._wait_for(manifest)
        if state is not None:
            self._context.restored_states[manifest.id, self._apply_queue.applier.class_versions.make] = state
        self._context.start_background(self._restore(manifest, self._attempt, of_any_code=True))

    def replace_damaged(self, manifest: Manifest, damage: Exception) -> None:
        """Set aside a snapshot that a standby has found damaged, and begin again."""
        self._on_event(f"the snapshot at {manifest.meta.last} is damaged: {damage}", {"group": self._group})
        self._attempt += 1
        self._wait_for(manifest)
        self._context.start_background(self._use_another_snapshot(manifest, self._attempt))

    def _check_code(self, head: SnapshotHead) -> None:
        if (code := self.keeper.foreign_code(head.deployment)) is not None:
            raise _OfOtherCode(code, head.deployment)


def _retry_pauses() -> Iterator[float]:
    return chain(_BACKOFF, repeat(_BACKOFF[-1]))
