"""`Compactor`: drops the snapshots and log entries that newer snapshots have made unnecessary."""

from collections.abc import Callable

from raftlog.core.ids import GroupId, Index, Micros
from raftlog.core.raft import Raft
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.space import GroupSpace
from raftlog.storage import CompactedLog, LogDamaged
from raftlog.storage.snapshots import Manifest

KEPT_SNAPSHOTS = 2
"""The number of snapshots kept per group."""


class Compactor:
    """Compacts one group. `SnapshotSchedule` runs the compactor, never at the same time as a snapshot."""

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        retention: Retention,
        space: GroupSpace,
        is_failing: Callable[[], bool],
    ) -> None:
        """`is_failing` returns whether the last attempt at a snapshot has failed."""
        self._context = context
        self._group = group
        self._raft = raft
        self._retention = retention
        self._space = space
        self._is_failing = is_failing
        self.has_leftovers = False
        """Whether the last removal of old snapshots did not finish."""
        self.has_early_snapshots = False
        """Whether the work of tables has ever made a snapshot due before the log did."""
        self.previous_start: Index = 0
        """The last snapshot but one, not counting the early ones, which must not shorten the log."""

    @property
    def _is_too_full(self) -> bool:
        """Whether the disk is too full for another snapshot."""
        return self._context.wal.full and self._is_failing()

    @property
    def keep_count(self) -> int:
        """The number of snapshots to keep now."""
        return 1 if self._is_too_full or self._space.pressure.is_short else KEPT_SNAPSHOTS

    async def compact(self) -> bool:
        """Drop old snapshots and compact the log. Return whether any entries could be dropped. Raises DiskError."""
        self._space.measure()
        keep_count = self.keep_count
        # On a full disk, do not wait for peers that still read an old snapshot.
        now = None if self._is_too_full else self._context.clock.monotonic()
        self.has_leftovers = True
        await self._context.wal.snapshots.keep_newest(
            self._group, keep_count, now=now, also=self._unarchived_start
        )
        if self._space.pressure.is_short:
            await self._context.wal.snapshots.remove_unlisted(even_without_snapshots=True)
        self.has_leftovers = False
        await self._space.keep_spares()
        try:
            index = await self._last_droppable()
            if index is None:
                return False
            log_time = await self._log_time(index)
        except CompactedLog, LogDamaged:
            return False
        # The log may have been replaced during the reads above, so check the index again.
        if index <= self._raft.state.snapshot.index:
            self._raft.compact(index, log_time, self._context.clock.monotonic())
            self._context.schedule_full_run()
        return True

    @property
    def _known_snapshots(self) -> tuple[Manifest, ...]:
        """The snapshots that the core knows of. A freshly fetched snapshot may be ahead of the log."""
        newest = self._raft.state.snapshot.index
        snapshots = self._context.wal.snapshots.all(self._group)
        return tuple(snapshot for snapshot in snapshots if snapshot.meta.last.index <= newest)

    async def _last_droppable(self) -> Index | None:
        """Return the highest index up to which the log may be compacted, or None if no entry may be dropped."""
        wal, group, retention = self._context.wal, self._group, self._retention
        snapshots = self._known_snapshots
        if len(snapshots) < (keep_count := self.keep_count):
            return None
        if self._raft.state.installing:  # the newest was just fetched, and the log on disk may end before it
            return None
        base = wal.recovered(group).base.last.index
        newest, oldest_kept = snapshots[-1].meta.last.index, snapshots[-keep_count].meta.last.index
        # While there is space, also keep the entries that followers and archives may need.
        if wal.size < retention.most_bytes and not wal.full and not self._space.pressure.is_nearly_full:
            count = min(retention.keep_entries, wal.entries_within(group, newest, retention.keep_bytes))
            target = newest - count
            if target < oldest_kept:
                target = await self._last_expired(max(base, target), oldest_kept)
            target = min(target, oldest_kept, self._raft.role.needed_from - 1)
            if self.has_early_snapshots and keep_count == KEPT_SNAPSHOTS:
                target = min(target, self.previous_start)
            if (archived := self._context.log_needed_after(group)) is not None:
                target = min(target, archived)
        else:
            target = oldest_kept
        return target if target > base else None

    async def _last_expired(self, low: Index, high: Index) -> Index:
        """Binary-search `low` to `high` for the last entry older than `keep_age`. Return `low` if there is none."""
        oldest = self._context.clock.wall() - self._retention.keep_age
        while low < high:
            middle = (low + high + 1) // 2
            if await self._log_time(middle) < oldest:
                low = middle
            else:
                high = middle - 1
        return low

    async def _log_time(self, index: Index) -> Micros:
        (entry,) = await self._context.wal.read(self._group, index, index, max_bytes=1)
        return entry.log_time

    # -- only for add-ons: archives of split groups

    @property
    def _unarchived_start(self) -> Manifest | None:
        """The first snapshot of a split's child, while an archive lacks the child and the log follows that snapshot."""
        wal = self._context.wal
        if (
            (first := wal.first_snapshot(self._group)) is None
            or wal.full
            or self._context.log_needed_after(self._group) != 0
        ):
            return None
        return first if self._raft.state.log.first == first.meta.last.index + 1 else None
