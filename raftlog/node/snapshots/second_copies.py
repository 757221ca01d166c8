"""`SecondCopies`: decides whether a node duplicates the files of a user's tables, to repair damage without a peer."""

from raftlog.core.ids import GroupId
from raftlog.core.raft import Raft
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.disk_pressure import DiskPressure
from raftlog.storage import DiskError
from raftlog.storage.snapshots import Manifest
from raftlog.transport.peer.connection_log import WARNING, OnEvent


class SecondCopies:
    """Copies the files of the newest snapshot while no other node has the group, and the disk has space.

    A node with a full disk gives up the copies, because it could otherwise not even apply a command that removes rows.
    """

    def __init__(
        self, context: GroupContext, group: GroupId, raft: Raft, on_event: OnEvent, pressure: DiskPressure
    ) -> None:
        self._context = context
        self._group = group
        self._raft = raft
        self._on_event = on_event
        self._pressure = pressure
        self.lack_space = False
        """Whether copies are missing because the disk is too full."""

    @property
    def are_wanted(self) -> bool:
        return len(self._raft.state.membership.ids) == 1

    def missing_bytes(self, manifest: Manifest) -> int:
        """Return the size of the copies that a snapshot of tables should have, and lacks."""
        has_spare = self._context.wal.snapshots.has_spare
        missing = (part.length for name, part in manifest.files if part.is_shared and not has_spare(name))
        return sum(missing) if self.are_wanted else 0

    async def update(self, newest: Manifest) -> None:
        """Make or remove the copies. Raises SnapshotDamaged."""
        snapshots, fields = self._context.wal.snapshots, {"group": self._group, **WARNING}
        try:
            await snapshots.remove_old_spares()
            lacked_space, missing = self.lack_space, self.missing_bytes(newest)
            fit = self._pressure.has_space_for(missing) if missing else not self._pressure.is_nearly_full
            self.lack_space = self.are_wanted and not fit
            if self.lack_space and not lacked_space:
                self._on_event("has no space for a second copy of its tables", fields)
            if not self.are_wanted or self._pressure.is_nearly_full:
                await snapshots.remove_spares(newest)
            elif not self.lack_space:
                await snapshots.add_spares(newest)
        except DiskError as error:
            self._on_event(f"cannot keep a second copy of its tables: {error}", fields)
