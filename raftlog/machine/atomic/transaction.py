"""`Transaction`: the rows and attributes that one call has fetched or assigned.

Within a call, a key has one object. At the end, all objects are encoded, and only then are the changed ones stored. A
call that raises simply drops its transaction.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import Enum, auto
from itertools import compress
from typing import Any, Final

import msgspec
import xxhash
from sortedcontainers import SortedList

from raftlog.machine.atomic import limits
from raftlog.machine.atomic.key_codec import key_codec
from raftlog.machine.atomic.limits import ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.references import find_unreachable
from raftlog.machine.atomic.rows import Rows
from raftlog.machine.atomic.value_codec import ValueCodec, describe_type
from raftlog.machine.values.type_tree import type_tree

ABSENT: Final[Any] = object()
SWEEP_BYTES = 2 << 20
"""The bytes of rows that a call may fetch or assign before a sweep frees the rows that are no longer needed."""
_FIRST_ESTIMATE: Final = 4 << 10


class Mode(Enum):
    COMMAND = auto()
    """Stores everything or nothing, within the limit for changes."""
    QUERY = auto()
    """Stores nothing, and in a long call forgets even the rows that it has changed in place."""
    PREDECESSOR = auto()
    """Stores nothing: the old state in a migration."""
    BULK = auto()
    """Has no limit, and stores rows as it goes. For an instance that is discarded if the work fails."""


class TableType:
    """The codecs of one declared table."""

    def __init__(self, place: str, key: Any, value: Any) -> None:
        """Build the codecs of the table at `place`, such as `Shop.orders`. Raises UnsupportedType."""
        self.place = place
        self.keys = key_codec(type_tree(key))
        self.values = ValueCodec(f"{place}[...]", value)
        description = describe_type(type_tree(key)) + describe_type(type_tree(value))
        self.signature = xxhash.xxh3_64_intdigest(description.encode())
        """A hash of both types. Rows that were written under another signature must be converted."""


class _Loop(msgspec.Struct, eq=False):
    """The keys that a running loop has yet to pass."""

    start: bytes
    stop: bytes
    existed: dict[bytes, bool]
    """Maps each key that was added or removed during the loop to whether that key existed when the loop began."""


class StoredTable(msgspec.Struct, eq=False):
    """The codecs and stored rows of a table in one state machine instance."""

    type: TableType
    rows: Rows
    loops: set[_Loop] = msgspec.field(default_factory=set)


class _Slot(msgspec.Struct):
    value: Any
    stored: bytes | None
    is_assigned: bool = False


class _OpenTable(msgspec.Struct):
    """The rows of a table that a transaction has fetched, assigned or removed."""

    slots: dict[bytes, _Slot] = {}
    held: dict[bytes, _Slot] = {}
    """The rows that a command's sweep would have forgotten, but for a reference to them."""
    growth: int = 0
    added: "SortedList[bytes] | None" = None
    """The keys that exist and are not stored. They are sorted only once a loop needs them."""
    removed_until: dict[tuple[bytes, bool], bytes] = {}
    """For a loop's origin and direction, the key up to which all stored rows are removed. Keeps draining linear."""


class Transaction:
    """The decoded rows and attributes of one command or query.

    Invariants:

    - A row is forgotten only if the call cannot notice that, except as `Mode` says.
    - When a command sweeps, and so when it meets a limit, does not depend on `held` rows. Garbage may hold a row on one
      replica only.
    """

    __slots__ = ("_estimate", "_max_held", "_room", "_tables", "attributes", "checks", "mode", "predecessor")

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        self.attributes: dict[str, Any] = {}
        self.checks: tuple[Callable[[], None], ...] = ()
        """Functions that may raise TypeError before anything is stored."""
        self.predecessor: Transaction | None = None
        """The transaction on the old state of a migration, whose rows may share objects with the new rows."""
        self._tables: dict[StoredTable, _OpenTable] = {}
        self._max_held = 0
        self._room = SWEEP_BYTES
        """The bytes of further rows until the next sweep."""
        self._estimate = _FIRST_ESTIMATE
        """The expected size of an assigned value, which is not encoded yet."""

    def __bool__(self) -> bool:
        return bool(self._tables or self.attributes)

    def count(self, table: StoredTable) -> int:
        return table.rows.count + (self._tables[table].growth if table in self._tables else 0)

    def has(self, table: StoredTable, key: bytes) -> bool:
        slot = self._open(table).slots.get(key)
        return table.rows.get(key) is not None if slot is None else slot.value is not ABSENT

    def get(self, table: StoredTable, key: bytes, stored: bytes | None = None) -> Any:
        """Return the value of a key, or `ABSENT`. A loop passes the `stored` bytes that it has already read."""
        opened = self._tables.get(table) or self._open(table)
        if (slot := opened.slots.get(key)) is not None:
            return slot.value
        if (stored := stored or table.rows.get(key)) is None:
            return ABSENT
        codec = table.type.values
        if codec.is_immutable:
            return codec.decode(stored)
        if self._room < 0:
            self._sweep()
        self._room -= ROW_OVERHEAD + len(key) + len(stored)
        opened.slots[key] = slot = opened.held.pop(key, None) or _Slot(codec.decode(stored), stored)
        return slot.value

    def set(self, table: StoredTable, key: bytes, value: Any) -> None:
        """Assign the value of a key, or remove the key with `ABSENT`."""
        opened = self._tables.get(table) or self._open(table)
        exists = value is not ABSENT
        if (slot := opened.slots.get(key)) is None:
            if self._room < 0:
                self._sweep()
            opened.held.pop(key, None)
            stored = table.rows.get(key)
            self._room -= ROW_OVERHEAD + len(key) + self._estimate
            existed = stored is not None
            # The old bytes are not needed, and a command may remove more of them than would fit into memory.
            opened.slots[key] = slot = _Slot(value, b"" if existed else None, True)
        else:
            existed, slot.value, slot.is_assigned = slot.value is not ABSENT, value, True
            slot.stored = slot.stored and b""
        if exists == existed:
            return
        opened.growth += exists - existed
        if slot.stored is None and opened.added is not None:
            (opened.added.add if exists else opened.added.remove)(key)
        elif slot.stored is not None and exists:
            opened.removed_until.clear()
        for loop in tuple(table.loops):
            if loop.start <= key < loop.stop:
                loop.existed.setdefault(key, existed)

    def store_rows(self) -> None:
        """Store the changed rows, or raise TypeError or `TableLimitExceeded` before storing any."""
        for check in self.checks:
            check()
        changes: list[tuple[Rows, list[tuple[bytes, bytes | None]]]] = []
        size = 0
        for table, opened in self._tables.items():
            changes.append((table.rows, changed := []))
            opened.slots |= opened.held
            for key, slot in opened.slots.items():
                if (data := _encoded(table.type, key, slot)) is not slot.stored:
                    changed.append((key, data))
                    if (size := size + ROW_OVERHEAD + len(key) + len(data or b"")) > limits.MAX_CHANGED_BYTES:
                        self._check_size(table, size)
        for rows, changed in changes:
            changed.sort()
            for key, data in changed:
                rows.put(key, data)

    def _open(self, table: StoredTable) -> _OpenTable:
        return self._tables.get(table) or self._tables.setdefault(table, _OpenTable())

    def _check_size(self, table: StoredTable, size: int) -> None:
        if self.mode is Mode.COMMAND and size > limits.MAX_CHANGED_BYTES:
            raise TableLimitExceeded(table.type.place, "changes", size, limits.MAX_CHANGED_BYTES)

    def _sweep(self) -> None:
        """Forget the rows that are no longer needed, and stop a command that has changed too much."""
        is_bulk = self.mode is Mode.BULK
        candidates, size = self._find_candidates()
        if self.predecessor is not None:
            candidates += self.predecessor._find_candidates()[0]
        if self.mode is Mode.COMMAND:
            self._forget_held()
            slots = [opened.slots[key] for _, opened, key, _ in candidates]
            for (_, opened, key, _), is_unreachable in zip(
                candidates, find_unreachable(slots, may_share=False), strict=True
            ):
                if not is_unreachable:
                    opened.held[key] = opened.slots[key]
        elif self.mode is not Mode.QUERY:
            slots = [opened.slots[key] for _, opened, key, _ in candidates]
            candidates = list(compress(candidates, find_unreachable(slots, may_share=is_bulk)))
        for table, opened, key, data in sorted(candidates, key=lambda row: row[2]):
            size -= ROW_OVERHEAD + len(key) + len(data or b"")
            if data is not (stored := opened.slots.pop(key).stored):
                table.rows.put(key, data)
                opened.growth -= (data is not None) - (stored is not None)
                opened.added, opened.removed_until = None, {}
        # Sweeps become rarer as the remaining rows grow, so that their total time is linear.
        self._room = max(
            SWEEP_BYTES, size if is_bulk else min(3 * size, max(size, limits.MAX_CHANGED_BYTES) // 2)
        )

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
                    if self._try_encoding(table.type, key, held[key]) is held[key].stored:
                        del held[key]
            self._max_held += 2 * len(held)

    def _find_candidates(self) -> tuple[list[tuple[StoredTable, _OpenTable, bytes, bytes | None]], int]:
        """Return the rows that this mode may forget, with their bytes, and the size of all rows."""
        candidates = list[tuple[StoredTable, _OpenTable, bytes, bytes | None]]()
        size = changed_size = changed_rows = 0
        for table, opened in self._tables.items():
            for key, slot in opened.slots.items():
                data = self._try_encoding(table.type, key, slot)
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

    def _try_encoding(self, table: TableType, key: bytes, slot: _Slot) -> bytes | None:
        """Return a row's present bytes. They are empty for an invalid value, which the call may still correct."""
        if self.mode is Mode.QUERY:
            return slot.stored
        try:
            if slot.is_assigned and slot.value is not ABSENT and self.mode is not Mode.BULK:
                return table.values.encode(slot.value)  # only the size matters
            return _encoded(table, key, slot)
        except (MemoryError, RecursionError, TableLimitExceeded):
            raise
        except Exception:  # noqa: BLE001 - decoding runs the hooks of the user's classes
            return b""


def scan(
    current: Callable[[], Transaction], table: StoredTable, start: bytes, stop: bytes, *, reverse: bool
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the keys in a range that existed when the loop began and still exist, each with its stored bytes.

    `current` returns the running transaction. That changes if a unit test calls commands within its loop.
    """
    rows, origin = table.rows, (stop if reverse else start, reverse)
    table.loops.add(loop := _Loop(start, stop, {}))
    transaction, version, is_first = current(), rows.version, True
    opened = transaction._open(table)
    if (edge := opened.removed_until.get(origin)) is not None:
        start, stop = (start, edge) if reverse else (edge, stop)
    try:
        ahead = next(stored := rows.scan(start, stop, reverse=reverse), None)
        while True:
            if opened.added is None:
                opened.added = SortedList(
                    key
                    for key, slot in opened.slots.items()
                    if slot.stored is None and slot.value is not ABSENT
                )
            added = (
                next(opened.added.irange(loop.start, loop.stop, (True, False), reverse), None)
                if opened.added
                else None
            )
            if added is not None and (ahead is None or (added > ahead[0]) == reverse):
                key, data = added, None
            elif ahead is not None:
                (key, data), ahead = ahead, next(stored, None)
            else:
                return
            loop.start, loop.stop = (loop.start, key) if reverse else (key + b"\0", loop.stop)
            existed = loop.existed.pop(key, True)
            if (slot := opened.slots.get(key)) is not None and slot.value is ABSENT:
                if is_first:
                    opened.removed_until[origin] = key
            elif existed:
                is_first = False
                yield key, data
                if version != rows.version or transaction is not current():
                    transaction, version = current(), rows.version
                    opened = transaction._open(table)
                    ahead = next(stored := rows.scan(loop.start, loop.stop, reverse=reverse), None)
    finally:
        table.loops.discard(loop)


def _encoded(table: TableType, key: bytes, slot: _Slot) -> bytes | None:
    """Return the bytes to store for a row, which are `slot.stored` itself if the row is unchanged."""
    if slot.value is ABSENT:
        return None
    try:
        data = table.values.to_store(slot.value, slot.stored)
    except TypeError as error:
        raise TypeError(f"{error} (the key is {table.keys.unpack(key)!r:.200})") from None
    if len(data) > limits.MAX_ROW_BYTES and data is not slot.stored:
        raise TableLimitExceeded(table.place, "row", len(data), limits.MAX_ROW_BYTES)
    return data
