"""`Level10Transaction`: sweeps as below the feature level `RELEASE_0_6`, so that old logs replay unchanged.

It takes a row with equal bytes for unchanged, and estimates the sizes of assigned rows. Results depend on both.
"""

from contextlib import suppress
from itertools import compress
from typing import Any, Final

from raftlog.machine.atomic.limits import ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.records.key_codec import KeyCodec
from raftlog.machine.atomic.transaction import (
    ABSENT,
    Found,
    Mode,
    OpenTable,
    Slot,
    StoredTable,
    TableType,
    Transaction,
)
from raftlog.machine.values.references import find_unreachable

_FIRST_ESTIMATE: Final = 4 << 10


class Level10Transaction(Transaction):
    """Invariant: when a command sweeps does not depend on `held` rows. Garbage may hold a row on one replica only."""

    __slots__ = ("_estimate",)
    is_strict = False

    def __init__(self, mode: Mode) -> None:
        super().__init__(mode)
        self._estimate = _FIRST_ESTIMATE
        """The expected size of an assigned value, which is not encoded yet."""

    def keys_of(self, table: TableType) -> KeyCodec:
        return table.keys_in_utc

    def get(self, table: StoredTable, key: bytes, found: Found = None) -> Any:
        opened = self._tables.get(table) or self._open(table)
        if (slot := opened.slots.get(key)) is not None:
            if opened.pending is not None:
                opened.pending.expose(key)
            return slot.value
        if (stored := found if isinstance(found, bytes) else table.rows.get(key)) is None:
            return ABSENT
        codec = table.type.values
        if codec.is_immutable:
            return codec.decode(stored)
        if self._room < 0:
            self._sweep()
        self._room -= ROW_OVERHEAD + len(key) + len(stored)
        opened.slots[key] = slot = opened.held.pop(key, None) or Slot(codec.decode(stored), stored)
        if opened.pending is not None:
            opened.pending.expose(key)
        return slot.value

    def _slot_to_assign(self, table: StoredTable, opened: OpenTable, key: bytes) -> Slot:
        if (slot := opened.slots.get(key)) is not None:
            return slot
        if self._room < 0:
            self._sweep()
        self._room -= self._estimate
        return self._add_slot(table, opened, key)

    def _sweep(self) -> None:
        """Forget the rows that are no longer needed, and stop a command that has changed too much."""
        is_bulk = self.mode is Mode.BULK
        candidates, size = self._find_candidates()
        if isinstance(self.predecessor, Level10Transaction):
            candidates += self.predecessor._find_candidates()[0]
        if self.mode is Mode.COMMAND:
            self._forget_held()
            slots = [opened.slots[key] for _, opened, key, _ in candidates]
            for (_, opened, key, _), is_unreachable in zip(
                candidates, find_unreachable(slots, may_share=False), strict=True
            ):
                if not is_unreachable:
                    opened.held[key] = opened.slots[key]
        else:
            slots = [opened.slots[key] for _, opened, key, _ in candidates]
            candidates = list(compress(candidates, find_unreachable(slots, may_share=is_bulk)))
        for table, opened, key, data in sorted(candidates, key=lambda row: row[2]):
            size -= ROW_OVERHEAD + len(key) + len(data or b"")
            if data is not (slot := opened.slots.pop(key)).stored:
                self._put_early(table, key, slot, data)
        self._plan_sweep(size)

    def _forget_held(self) -> None:
        """Forget the held rows that are unreachable and unchanged by now, each time that their number has doubled."""
        if sum(len(opened.held) for opened in self._tables.values()) <= self._max_held:
            return
        self._max_held = 0
        for table, opened in self._tables.items():
            for key in compress(
                list(held := opened.held), find_unreachable(list(held.values()), may_share=False)
            ):
                with suppress(TableLimitExceeded):  # the end of the command raises it again
                    if self._try_encoding(table, key, held[key]) is held[key].stored:
                        del held[key]
            self._max_held += 2 * len(held)

    def _find_candidates(self) -> tuple[list[tuple[StoredTable, OpenTable, bytes, bytes | None]], int]:
        """Return the rows that this mode may forget, with their bytes, and the size of all rows."""
        candidates = list[tuple[StoredTable, OpenTable, bytes, bytes | None]]()
        size = changed_size = changed_rows = 0
        for table, opened in self._tables.items():
            for key, slot in opened.slots.items():
                data = self._try_encoding(table, key, slot)
                size += (row_size := ROW_OVERHEAD + len(key) + len(data or b""))
                if slot.is_assigned or data is not slot.stored:
                    changed_size, changed_rows = changed_size + row_size, changed_rows + 1
                    self._check_size(table, changed_size)
                    if self.mode is not Mode.BULK or data == b"":
                        continue
                candidates.append((table, opened, key, data))
        if changed_rows:
            self._estimate = changed_size // changed_rows - ROW_OVERHEAD
        return candidates, size

    def _try_encoding(self, table: StoredTable, key: bytes, slot: Slot) -> bytes | None:
        """Return a row's present bytes. They are empty for an invalid value, which the call may still correct."""
        try:
            if slot.is_assigned and slot.value is not ABSENT and self.mode is not Mode.BULK:
                return table.type.values.encode(slot.value)  # only the size matters
            return self._encoded(table, key, slot)
        except MemoryError, RecursionError, TableLimitExceeded:
            raise
        except Exception:  # noqa: BLE001 - decoding runs the hooks of the user's classes
            return b""
