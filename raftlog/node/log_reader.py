"""Reads a group's log from disk for its `LogFeeder`, and retries where the disk refuses."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import TypeAlias

from raftlog.core.entry import Entry
from raftlog.core.ids import GroupId, Index
from raftlog.core.ready import Missing
from raftlog.node.context import GroupContext
from raftlog.storage import CompactedLog, DiskError, LogDamaged
from raftlog.transport.nodes.events import OnEvent

_PAUSES = (0.05, 0.2, 0.5, 1.0)
"""Seconds before a read that the disk refused is tried again, one after the other."""
_RETRY_INTERVAL = 5.0
"""And from then on, while the node goes on without."""
ReadEntries: TypeAlias = Callable[[], Coroutine[object, object, tuple[Entry, ...]]]


class LogReader:
    """Reads the log of one group. An entry that cannot be read for a while is retried; a damaged one stays so until the
    next start."""

    def __init__(
        self, context: GroupContext, group: GroupId, on_event: OnEvent, on_found: Callable[[Index], None]
    ) -> None:
        """`on_found` is called once an entry can be read that could not."""
        self._context = context
        self._group = group
        self._on_event = on_event
        self._watched: Index | None = None
        self._on_found = on_found

    async def read(self, first: Index, read: ReadEntries) -> tuple[Entry, ...] | Missing:
        """The result of `read`, which reads entries from `first` on; it is called again if the disk refuses.

        The result is also `DAMAGED` if the disk refuses again and again.
        """
        group = self._group
        for pause in (*_PAUSES, None):
            try:
                return await read()
            except CompactedLog:
                return Missing.COMPACTED
            except LogDamaged as damage:
                self._on_event(f"cannot read the log: {damage}", {"group": group, "index": first})
                return Missing.DAMAGED
            except DiskError as problem:
                self._on_event(
                    f"cannot read the log: {problem}",
                    {"group": group, "index": first, "retry_in_seconds": pause},
                )
            if pause is not None:
                await asyncio.sleep(pause)
        self._watch(first)
        return Missing.DAMAGED

    def _watch(self, index: Index) -> None:
        if self._watched is None or index < self._watched:
            self._watched = index
            self._context.start_aside(self._retry_until_readable(index))

    async def _retry_until_readable(self, index: Index) -> None:
        while self._watched == index:
            await asyncio.sleep(_RETRY_INTERVAL)
            try:
                await self._context.wal.read(self._group, index, index, max_bytes=1)
            except DiskError:
                continue
            except (CompactedLog, LogDamaged):
                pass  # what was compacted is no hole any more; damage stays
            else:
                self._on_event("the log can be read again", {"group": self._group, "index": index})
                self._on_found(index)
            self._watched = None
