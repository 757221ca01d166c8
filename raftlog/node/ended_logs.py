"""`EndedLogs`: the last entries of removed state machines, kept in memory until archivers have copied them.

Clients are served until each node closes the group, so no archiver can have everything before the log is deleted.
"""

from contextlib import suppress
from typing import NamedTuple

from raftlog.core.entry import CommandId, Entry
from raftlog.core.ids import GroupId, Index, Micros
from raftlog.node.replica import Replica
from raftlog.storage import CompactedLog, DiskError, LogDamaged

MAX_BYTES = 16 << 20
MAX_GROUPS = 8
_GRACE: Micros = 60_000_000
"""A second archiver may still be copying when the first one reports that it is done."""


class EndedLog(NamedTuple):
    """The end of a removed group's log on one node."""

    first: Index
    entries: tuple[Entry, ...]
    last: Index
    """This node has acknowledged no later entry. `entries` may end earlier."""
    skipped: tuple[CommandId, ...]
    ended_at: Micros
    name: str


class EndedLogs:
    """The ends of the logs of the most recently removed groups. A restart loses them, and archivers report a gap."""

    def __init__(self) -> None:
        self.logs: dict[GroupId, EndedLog] = {}
        self._opened: dict[GroupId, tuple[str, Index]] = {}

    def note_opened(self, group: GroupId, name: str, last: Index) -> None:
        """Remember a group's name, and where its log ended when the node opened it."""
        self._opened[group] = name, last

    async def keep(self, replica: Replica, after: Index | None, now: Micros) -> None:
        """Keep the committed entries of a closed replica after this index; None: no archive needs any."""
        group, state, wal = replica.group, replica.raft.state, replica.context.wal
        first = max(state.log.first, (state.committed if after is None else after) + 1)
        stored = wal.recovered(group).last
        committed, entries, size = min(state.committed, stored), list[Entry](), 0
        with suppress(CompactedLog, LogDamaged, DiskError):
            while first + len(entries) <= committed and size < MAX_BYTES:
                read = await wal.read(group, first + len(entries), committed, max_bytes=MAX_BYTES - size)
                entries += read
                size += sum(each.size for each in read)
        # Before a restart, the node may have acknowledged entries that it does not know to be committed yet.
        name, recovered = self._opened.pop(group)
        last = max(committed, state.applied, min(recovered, stored))
        self.logs[group] = EndedLog(first, tuple(entries), last, tuple(replica.applier.skipped), now, name)
        if len(self.logs) > MAX_GROUPS:
            del self.logs[next(iter(self.logs))]

    def release(self, group: GroupId, now: Micros) -> None:
        """Free the entries of a group that no archive needs any more."""
        if now - self.logs[group].ended_at > _GRACE:
            self.logs[group] = self.logs[group]._replace(entries=())
