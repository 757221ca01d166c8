"""`Deferral`: when a follower leaves committed entries unapplied for a moment."""

from collections.abc import Sized
from typing import Final

from raftlog.core.ids import GroupId, Micros
from raftlog.node.applying.apply_queue import ApplyQueue
from raftlog.node.context import GroupContext

MAX_DEFERRED_ENTRIES: Final = 16


class Deferral:
    """The leader waits for a follower's acknowledgements only, and a turn costs more than one more entry in it.

    So a follower applies after its write, and under load only as often as a spared follower gets entries.

    Invariant: nothing is deferred while a read waits, or beyond the next turn, which each heartbeat causes.
    """

    def __init__(self, context: GroupContext, group: GroupId, queue: ApplyQueue, reads: Sized) -> None:
        self._context = context
        self._group = group
        self._queue = queue
        self._reads = reads
        self.until: Micros = 0
        """The end of the pause that began when entries were last applied."""

    def needs_turn(self, now: Micros) -> bool:
        """Whether a turn is due now. If not, the end of a write asks again, or a heartbeat does it."""
        if self._context.wal.full:
            return True  # only a turn tells the core how much room is left
        unapplied = self._queue.wanted - self._queue.applier.applied.index
        if unapplied <= 0:
            return False
        if self._reads or unapplied > MAX_DEFERRED_ENTRIES:
            return True
        return now >= self.until and not self._context.writer.is_writing(self._group)
