"""`RowExports`: copies of snapshots with only the live rows of the user's tables, for backups and archives."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from raftlog.core.ids import GroupId, Micros
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.builders import ExportFailed, export_live_rows
from raftlog.storage import DiskError
from raftlog.storage.snapshots import HOLD_TIME, Manifest, SnapshotId

_RETRY: Final[Micros] = 10_000_000


class RowExports:
    """Queues, writes and removes the exports. `SnapshotSchedule` runs them, never at the same time as a snapshot."""

    def __init__(
        self, context: GroupContext, group: GroupId, has_dead_rows: Callable[[Manifest], bool]
    ) -> None:
        self._context = context
        self._group = group
        self._has_dead_rows = has_dead_rows
        self._wanted: dict[SnapshotId, Manifest] = {}
        self._not_before: Micros = 0
        self.written = 0
        """The bytes of the export that is being written."""
        self.trouble = ""
        """Why the last export has failed, until the next one begins."""
        self.offered_at: Micros | None = None
        """When a caller was last told that an export is ready for it."""

    def copy_of(self, manifest: Manifest) -> Manifest | None:
        """Return what backups and archives get of a snapshot: itself, or its export. None if that does not exist."""
        if not self._has_dead_rows(manifest):
            return manifest
        exports = self._context.wal.snapshots.exports(self._group)
        return next(
            (each for each in exports if (each.meta, each.digest) == (manifest.meta, manifest.digest)), None
        )

    def request_copy(self, manifest: Manifest) -> Manifest | None:
        """Return `copy_of` a snapshot, and keep it for a while. If that is None, write the export soon."""
        copy = self.copy_of(manifest)
        if copy is None:
            self._wanted[manifest.id] = manifest
            self._context.schedule_full_run()
        if copy is not manifest:
            self._context.wal.snapshots.record_sent(copy or manifest, self._context.clock.monotonic())
        return copy

    def pop_due(self, now: Micros) -> Manifest | None:
        """Return the next snapshot that the caller must pass to `write`, or None."""
        while self._wanted and now >= self._not_before:
            source = self._wanted.pop(next(iter(self._wanted)))
            if self.copy_of(source) is None and self._context.wal.snapshots.find(source.id) is not None:
                self.trouble = ""
                return source
        return None

    async def write(self, source: Manifest, on_bytes: Callable[[int], None]) -> Manifest:
        """Export a snapshot. Raises ExportFailed, or whatever `on_bytes` raises."""

        def count(size: int) -> None:
            on_bytes(size)
            self.written += size

        try:
            export = await export_live_rows(self._context, source, count)
        except ExportFailed as reason:
            self._wanted.pop(source.id, None)
            self.trouble, self._not_before = str(reason), self._context.clock.monotonic() + _RETRY
            raise
        finally:
            self.written = 0
        self._context.start_background(self._remove_when_unread(export))
        return export

    async def finish(self, export: Manifest, *, is_state_replaced: bool) -> None:
        """Remove the earlier exports that nobody is reading, or all exports if the state is being replaced."""
        snapshots, now = self._context.wal.snapshots, self._context.clock.monotonic()
        snapshots.record_sent(export, now)
        await snapshots.remove_exports(self._group, now=None if is_state_replaced else now)

    async def _remove_when_unread(self, export: Manifest) -> None:
        """Free an export's space, which a group without further snapshots would keep for ever."""
        snapshots = self._context.wal.snapshots
        while export in snapshots.exports(self._group):
            await asyncio.sleep(HOLD_TIME / 2e6)
            with suppress(DiskError):  # the next start removes the rest
                await snapshots.remove_exports(self._group, now=self._context.clock.monotonic())
