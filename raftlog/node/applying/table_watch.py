"""`TableWatch`: monitors a state that is kept in files, for read failures, its size, and replaced files to delete."""

from collections.abc import Iterator
from typing import Final

from raftlog.core.ids import Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.local_failure import with_disk_remedy
from raftlog.machine.state_kinds import access_to
from raftlog.node.reporting.conditions import NOTICE_SPAN, Condition, Notice
from raftlog.util.clock import Clock

CHECK_SECONDS = 3600.0
MIN_CHECK_PAUSE = 10.0
"""The time in which all files of a group's tables are verified once, and the min seconds between two files."""
_REPEAT_SPAN: Final[Micros] = 60_000_000


class TableWatch:
    """Reads only bytes and totals, which is safe while a command runs."""

    def __init__(self, applier: Applier, clock: Clock) -> None:
        self._applier = applier
        self._clock = clock
        self.state = access_to(applier.machine)
        self._last_failure: tuple[Micros, str] | None = None

    def follow_state(self) -> None:
        """Delete the files of a state that the applier has replaced, and watch the new one. Nothing may be running."""
        if (machine := self._applier.machine) is not self.state.machine:
            self.state.release()
            self.state = access_to(machine)

    @property
    def size(self) -> int:
        """The bytes of the keys and values of all tables."""
        return sum(size for _, size in self.state.table_sizes().values())

    @property
    def has_just_failed(self) -> bool:
        """Whether a failure was recorded so recently that its cause, such as a full disk, probably persists."""
        return (
            self._last_failure is not None and self._clock.monotonic() < self._last_failure[0] + _REPEAT_SPAN
        )

    def record_failure(self) -> None:
        """Keep the state's failure for operators, beyond the rebuild."""
        self._last_failure = self._clock.monotonic(), self.state.failure

    def conditions(self) -> Iterator[Condition]:
        if self._last_failure is not None and self._clock.monotonic() < self._last_failure[0] + NOTICE_SPAN:
            yield Condition(
                Notice.TABLES_REBUILT,
                "in the last hour it had to rebuild its state from a snapshot and the log, because "
                + with_disk_remedy(f"{self._last_failure[1]}. That loses no data", ", but check the disk"),
            )
