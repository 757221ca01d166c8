"""`GroupSpace`: measures the disk space that a group's log or its user's tables need until the next snapshot."""

from collections.abc import Callable, Sequence
from functools import partial

from raftlog.core.ids import GroupId
from raftlog.core.raft import Raft
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving import scratch_space
from raftlog.machine.state_kinds import StateTraits, access_to
from raftlog.node.context import GroupContext
from raftlog.node.snapshots.disk_pressure import DiskPressure, LogBudget
from raftlog.node.snapshots.retention import Retention
from raftlog.node.snapshots.second_copies import SecondCopies
from raftlog.storage.snapshots import Manifest, SnapshotDamaged
from raftlog.transport.peer.connection_log import OnEvent

_ROWS_PER_INDEX_BYTE = 50
"""A low estimate of the bytes of rows for each byte that a snapshot writes when it links their files."""


class GroupSpace:
    """Keeps one group's `DiskPressure` and second copies up to date, from its tables or else from a `LogBudget`."""

    def __init__(
        self,
        context: GroupContext,
        group: GroupId,
        raft: Raft,
        applier: Applier,
        retention: Retention,
        lineage: Sequence[StateTraits],
        on_event: OnEvent,
    ) -> None:
        """`lineage` has the traits of the group's class and of its predecessors."""
        self._context = context
        self._group = group
        self._raft = raft
        self._applier = applier
        # A class that shares no files itself may have inherited the snapshots of a class with tables.
        self.shares_rows = any(each.shares_rows for each in lineage) or not any(
            each.shares_own_files for each in lineage
        )
        """Whether any files in the group's snapshots are those of tables."""
        self.pressure = DiskPressure(retention.bytes)
        self.second_copies = SecondCopies(context, group, raft, on_event, self.pressure)
        self.on_unreadable: Callable[[], None] = lambda: None
        """Called if the files of a snapshot may be damaged."""
        self.replay_cost = 0
        """The state's `replay_cost` at the last snapshot."""
        self.previous_cost: int | None = None
        """While a snapshot is written, that cost at the snapshot before it."""
        self.budget: LogBudget | None = None
        """The last budget, which then supplies the pressure in place of the group's tables."""
        self.bytes_since_budget = 0
        self._table_bytes = 0

    def has_table_files(self, manifest: Manifest) -> bool:
        """Return whether a snapshot of the group shares the files of tables."""
        return bool(manifest.shared) and self.shares_rows

    def has_written(self, intervals: int) -> bool:
        """Return whether the tables have written so many intervals since the last snapshot that is complete."""
        since = self.replay_cost if self.previous_cost is None else self.previous_cost
        # A short entry may change many rows, and each change of a row writes a whole record.
        cost = access_to(self._applier.machine).replay_cost - since
        return cost >= intervals * self.pressure.interval_bytes

    def follow(self, budget: LogBudget | None) -> None:
        """Update the pressure from a new budget, or from the tables again if the budget is None."""
        self.budget, self.bytes_since_budget = budget, 0
        if budget is None:
            self.measure()
        else:
            self.pressure.follow(budget)

    def measure(self) -> None:
        """Update the pressure from the size of the tables, unless a budget supplies the pressure."""
        if self.budget is not None:
            return
        size = sum(size for _, size in access_to(self._applier.machine).table_sizes().values())
        # A state that is being rebuilt will need the space of the state before it.
        is_rebuilt = self._applier.applied.index < self._raft.state.applied
        self._table_bytes = max(size, self._table_bytes) if is_rebuilt else size
        size = self._size_of_tables
        free = self._context.free_bytes() if size else None
        self.pressure.update(free, size)

    async def use_reserve_if_needed(self) -> None:
        """Release the reserved disk space if the next snapshot of the tables would not fit otherwise."""
        size, folder = self._size_of_tables, self._context.scratch
        if folder is not None and size >= scratch_space.MIN_RESERVE_BYTES:
            needed = size // _ROWS_PER_INDEX_BYTE
            await self._context.offload.run(partial(scratch_space.release_reserve, folder, needed))

    def lacks_spares(self, manifest: Manifest) -> bool:
        """Return whether a snapshot's files lack second copies for which there is space."""
        copies = self.second_copies
        return self.shares_rows and not copies.lack_space and copies.missing_bytes(manifest) > 0

    async def keep_spares(self) -> None:
        """Bring the second copies of the newest snapshot's tables up to date."""
        if (newest := self._newest_of_tables) is not None:
            try:
                await self.second_copies.update(newest)
            except SnapshotDamaged:
                self.on_unreadable()

    @property
    def _newest_of_tables(self) -> Manifest | None:
        """The newest snapshot, if that shares the files of tables."""
        newest = self._context.wal.snapshots.newest(self._group)
        return newest if newest is not None and self.has_table_files(newest) else None

    @property
    def _size_of_tables(self) -> int:
        """The bytes of the rows at the last measurement, or of the newest snapshot of their files if that is more."""
        newest = self._newest_of_tables
        return max(self._table_bytes, 0 if newest is None else newest.size)
