"""`DiskPressure`: how urgently a group must free space, so that it can always apply the next command."""

from typing import Final, NamedTuple

_MIN_INTERVAL_BYTES: Final = 1 << 20


class LogBudget(NamedTuple):
    """The space for the log of a node's groups without tables, as the server has measured it."""

    free: int
    needed: int
    """The free space that snapshots and deletions need."""
    is_due: bool
    """Whether the groups must take snapshots now, if the disk is short of space."""
    min_interval: int
    """The bytes of new entries below which a snapshot would free too little."""
    allowance: int
    """The bytes of entries that a group may apply until the next measurement, before it waits for a snapshot."""


class DiskPressure:
    """Compares the free space with what the log and the tables write until the next snapshot frees some.

    Replaced files stay until no snapshot lists them. So a node that is short of space takes snapshots sooner, and
    keeps only the newest. A nearly full node also gives up second copies, and the entries that it keeps for others.
    """

    def __init__(self, interval_bytes: int) -> None:
        """`interval_bytes` is how much is written between two snapshots while there is space."""
        self._interval_bytes = interval_bytes
        self._free = 0
        self._needed = 0
        """The space for further writes: three intervals, but at most eight times the size of the tables."""
        self._snapshot_bytes = 0
        """The space for the next snapshots' copies of the states. 0 for tables, whose snapshots link their files."""

    def update(self, free: int | None, table_bytes: int) -> None:
        """Note the free space, if it is known, and the size of the tables."""
        self._free = free or 0
        self._needed = 0 if free is None else min(3 * self._interval_bytes, 8 * table_bytes)
        self._snapshot_bytes = 0

    def follow(self, budget: LogBudget) -> None:
        """Like `update`, for a group without tables."""
        self._free, self._needed, self._snapshot_bytes = budget.free, 3 * self._interval_bytes, budget.needed

    @property
    def is_short(self) -> bool:
        """Whether the free space is below the full reserve, for further writes and for snapshots."""
        return self._free < self._needed + self._snapshot_bytes

    @property
    def is_nearly_full(self) -> bool:
        """Whether not even a quarter of the reserve for writes and half of that for snapshots is free."""
        return self._free < self._needed // 4 + self._snapshot_bytes // 2

    def has_space_for(self, size: int) -> bool:
        """Return whether so many dispensable bytes fit, with a margin for the writes since the last measurement."""
        return not self._needed or self._free - size >= self._needed // 2

    @property
    def interval_bytes(self) -> int:
        """How much the tables may write before the next snapshot: a third of the free space, if that is short."""
        if not self.is_short:
            return self._interval_bytes
        return min(self._interval_bytes, max(_MIN_INTERVAL_BYTES, self._free // 3))
