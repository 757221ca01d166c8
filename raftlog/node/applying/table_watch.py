"""`TableWatch`: follows the store of a replica's atomic class, for its failures, its sizes and its replaced files."""

from collections.abc import Iterator
from typing import Final

from raftlog.core.ids import Micros
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.atomic_access import find_store, remove_tables
from raftlog.machine.local_failure import with_disk_remedy
from raftlog.node.conditions import NOTICE_SPAN, Condition, Notice
from raftlog.util.clock import Clock
from raftlog.util.units import format_size

LARGE_ATTRIBUTE_BYTES: Final = 256 << 10
"""The size from which a plain attribute costs each call milliseconds."""
_REPEAT_SPAN: Final[Micros] = 60_000_000


class TableWatch:
    """Reads only bytes and totals, which is safe while a command runs. Inactive while the class is not atomic."""

    def __init__(self, applier: Applier, clock: Clock) -> None:
        self._applier = applier
        self._clock = clock
        self._machine = applier.machine
        self._store = find_store(applier.machine)
        self._last_failure: tuple[Micros, str] | None = None

    def follow_state(self) -> None:
        """Delete the file of a state that the applier has replaced, and watch the new state. Nothing may be running."""
        if (machine := self._applier.machine) is not self._machine:
            remove_tables(self._machine)
            self._machine, self._store = machine, find_store(machine)

    @property
    def failure(self) -> str:
        """Why the state's file is unusable, whichever thread has noticed; empty if the file is sound."""
        return "" if self._store is None else self._store.file.failure

    @property
    def has_just_failed(self) -> bool:
        """Whether a failure was recorded so recently that its cause, such as a full disk, probably persists."""
        return (
            self._last_failure is not None and self._clock.monotonic() < self._last_failure[0] + _REPEAT_SPAN
        )

    def record_failure(self) -> None:
        """Keep `failure` for operators, beyond the rebuild."""
        self._last_failure = self._clock.monotonic(), self.failure

    @property
    def sizes(self) -> dict[str, tuple[int, int]]:
        """The rows and bytes of each table."""
        tables = {} if self._store is None else self._store.tables
        return {name: (table.rows.count, table.rows.size) for name, table in tables.items()}

    @property
    def attribute_bytes(self) -> int | None:
        """The size of the plain attributes, which is all that a digest reads; None unless the class is atomic."""
        return None if self._store is None else sum(map(len, self._store.attributes.copy().values()))

    def conditions(self) -> Iterator[Condition]:
        if self._last_failure is not None and self._clock.monotonic() < self._last_failure[0] + NOTICE_SPAN:
            yield Condition(
                Notice.TABLES_REBUILT,
                "in the last hour it had to rebuild its state from a snapshot and the log, because "
                + with_disk_remedy(f"{self._last_failure[1]}. That loses no data", ", but check the disk"),
            )
        for name, data in () if self._store is None else sorted(self._store.attributes.copy().items()):
            if len(data) >= LARGE_ATTRIBUTE_BYTES:
                yield Condition(
                    Notice.LARGE_ATTRIBUTE,
                    f"the attribute {self._machine.name}.{name} has {format_size(len(data))}, which every call that "
                    "uses it must decode: keep that data in a Table (`raftlog docs tables`)",
                )
