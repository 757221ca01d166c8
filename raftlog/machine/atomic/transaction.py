"""`Transaction`: the rows that one call has fetched or assigned. At feature levels 10 and 11, also its attributes.

Within a call, a key has one object. At the end, all objects are encoded, and only then are the changed ones stored. A
call that raises simply drops its transaction.
"""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from itertools import chain
from typing import Any, ClassVar, Final, Protocol, TypeAlias

import msgspec
import xxhash
from sortedcontainers import SortedList

from raftlog.machine.atomic import limits
from raftlog.machine.atomic.limits import ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.outline import Outline
from raftlog.machine.atomic.records.key_codec import KeyCodec, key_codec
from raftlog.machine.atomic.records.rows import Record, Rows
from raftlog.machine.atomic.value_codec import ValueCodec, describe_type
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.values.conversions import Converted
from raftlog.machine.values.nodes import has_node
from raftlog.machine.values.type_tree import CONVERTED_KEY, UnsupportedType, type_tree

ABSENT: Final[Any] = object()
SWEEP_BYTES = 2 << 20
"""The bytes of rows that a call may fetch or assign before a sweep frees the rows that are no longer needed."""

Changes: TypeAlias = list[tuple[bytes, bytes | None]]
"""Keys with their new bytes, or with None if they are removed."""


class Mode(Enum):
    COMMAND = auto()
    """Stores everything or nothing, within the limit for changes."""
    QUERY = auto()
    """Stores nothing."""
    PREDECESSOR = auto()
    """Stores nothing: the old state in a migration."""
    BULK = auto()
    """Has no limit, and stores rows as it goes. For an instance that is discarded if the work fails."""


class TableType:
    """The codecs of one declared table."""

    def __init__(self, place: str, key: Any, value: Any) -> None:
        """Build the codecs of the table at `place`, such as `Shop.orders`. Raises UnsupportedType."""
        self.place = place
        self.is_by_key = False
        """Whether the table has the mark `ByKey`."""
        if has_node(type_tree(key), Converted):
            raise UnsupportedType(CONVERTED_KEY)
        self.keys = key_codec(type_tree(key))
        self.keys_in_utc = key_codec(type_tree(key), only_utc=True)
        self.values = ValueCodec(f"{place}[...]", value)
        description = describe_type(type_tree(key)) + describe_type(type_tree(value))
        self.signature = xxhash.xxh3_64_intdigest(description.encode())
        """A hash of both types. Rows that were written under another signature must be converted."""


@dataclass(eq=False, slots=True)
class _Loop:
    """A running loop over the keys with `start <= key < stop`."""

    start: bytes
    stop: bytes
    is_reverse: bool
    existed: dict[bytes, bool]
    """Maps each key that was added or removed during the loop to whether that key existed when the loop began."""
    last: bytes | None = None
    """The latest key that the loop has reached."""

    def remaining(self) -> tuple[bytes, bytes]:
        """Return the start and stop of the keys that the loop has yet to pass."""
        if self.last is None:
            return self.start, self.stop
        return (self.start, self.last) if self.is_reverse else (self.last + b"\0", self.stop)


class StoredTable(msgspec.Struct, eq=False):
    """The codecs and stored rows of a table in one state machine instance."""

    type: TableType
    rows: Rows
    loops: set[_Loop] = msgspec.field(default_factory=set)
    indexes: Upkeep | None = None


Row: TypeAlias = tuple[StoredTable, bytes]


class Slot(msgspec.Struct, eq=False):
    """A row within a call."""

    value: Any
    stored: bytes | None
    """None if the key is not stored, and empty if the row has changed so that its old bytes are not needed."""
    is_assigned: bool = False
    size: int = 0
    """The bytes of the value when it was last measured."""
    uses: int = 0
    digest: bytes = b""
    """The hash of the old bytes, if a sweep has dropped them."""
    due: int = 0
    """The number of the sweep that compares a held row again, after a `pause` of so many sweeps."""
    pause: int = 0


Found: TypeAlias = bytes | Slot | None
"""What a loop knows of a stored row: its bytes, or a slot that is decoded and not open yet. None for an added row."""


class Run(msgspec.Struct, eq=False):
    """Consecutive rows that a loop has decoded together, and their outline before the call's code got them."""

    keys: list[bytes]
    stored: list[bytes]
    size: int
    outline: Outline


class OpenTable(msgspec.Struct):
    """The rows of a table that a transaction has fetched, assigned or removed."""

    slots: dict[bytes, Slot] = {}
    held: dict[bytes, Slot] = {}
    """The rows that a sweep would have forgotten, but for a reference to them."""
    runs: list[Run] = []
    """The runs that loops have opened since the last sweep."""
    growth: int = 0
    added: SortedList[bytes] | None = None
    """The keys that exist and are not stored. They are sorted only once a loop needs them."""
    removed_until: dict[tuple[bytes, bool], bytes] = {}
    """For a loop's origin and direction, the key up to which all stored rows are removed. Keeps draining linear."""
    pending: Exposure | None = None
    """None until the call's first lookup in an index of the table."""
    has_stored_early: bool = False


class Upkeep(Protocol):
    """Updates the indexes of a table. A transaction calls it before storing rows."""

    def plan(
        self, transaction: Transaction, table: StoredTable, changed: Changes
    ) -> list[tuple[StoredTable, Changes]]:
        """Return what the indexes must store together with these rows, or raise if they cannot."""

    def put_early(self, transaction: Transaction, table: StoredTable, key: bytes, data: bytes | None) -> None:
        """Store the entries of a row that a bulk change is about to store."""


class Exposure(Protocol):
    """Lets the lookups in a table's indexes see the changes of the running transaction."""

    def expose(self, key: bytes) -> None:
        """Note that a row has been assigned, or that the call's code may change it from now on."""

    def drop_forgotten(self, opened: OpenTable) -> None:
        """Free the notes on the rows that a sweep has forgotten."""


class UndoLog(Protocol):
    """What a transaction reports to its savepoints."""

    fetched: dict[Row, int]
    """The stored bytes of the rows that were opened since the outermost open block began."""

    def note_attribute(self, name: str, value: Any) -> None:
        """Note that the call has decoded an attribute."""

    def note_fetch(self, row: Row, size: int, *, is_decoded: bool) -> None:
        """Note that the call has opened a stored row. A row that was decoded has new objects."""

    def before_use(self, row: Row, value: Any) -> None:
        """Prepare for the call's code to get the value of a row."""

    def before_assignment(self, row: Row) -> None: ...

    def on_rollback(self, undo: Callable[[], object]) -> None:
        """Call `undo` if a block that is open now rolls back. Later functions are called first."""


class Transaction:
    """The decoded rows of one call, and in old logs its attributes. A subclass decides when to forget rows."""

    __slots__ = (
        "_max_held",
        "_room",
        "_tables",
        "attributes",
        "checks",
        "mode",
        "predecessor",
        "savepoints",
        "shard",
    )
    is_strict: ClassVar[bool]
    """Whether the rules of the feature level `RELEASE_0_6` apply."""

    def __init__(self, mode: Mode) -> None:
        self.mode = mode
        self.attributes: dict[str, Any] = {}
        self.checks: tuple[Callable[[], None], ...] = ()
        """Functions that may raise TypeError before anything is stored."""
        self.predecessor: Transaction | None = None
        """The transaction on the old state of a migration, whose rows may share objects with the new rows."""
        self.savepoints: UndoLog | None = None
        """None until the call's first savepoint."""
        self.shard: ShardNumbers | None = None
        """The shard to which the added and changed rows of `ByKey` tables must belong. None allows all keys."""
        self._tables: dict[StoredTable, OpenTable] = {}
        self._max_held = 0
        self._room = SWEEP_BYTES
        """The bytes of further rows until the next sweep."""

    def __bool__(self) -> bool:
        return bool(self._tables or self.attributes)

    def keys_of(self, table: TableType) -> KeyCodec:
        """Return the codec with which this call decodes keys."""
        return table.keys

    def check_no_lost_changes(self, place: str) -> None:
        """Raise TypeError if the index at `place` cannot know all changes of this call."""

    def count(self, table: StoredTable) -> int:
        return table.rows.read_count() + (self._tables[table].growth if table in self._tables else 0)

    def has(self, table: StoredTable, key: bytes) -> bool:
        slot = self._open(table).slots.get(key)
        return table.rows.get(key) is not None if slot is None else slot.value is not ABSENT

    def get(self, table: StoredTable, key: bytes, found: Found = None) -> Any:
        """Return the value of a key, or `ABSENT`. A loop passes what it has `found`."""
        raise NotImplementedError

    def read_ahead(
        self, table: StoredTable, records: Iterator[Record]
    ) -> Iterator[Iterable[tuple[bytes, Found]]]:
        """Prepare the stored rows of a loop for `get`, in batches. No result may depend on that."""
        return map(Record.rows, records)

    def set(self, table: StoredTable, key: bytes, value: Any) -> None:
        """Assign the value of a key, or remove the key with `ABSENT`."""
        opened = self._tables.get(table) or self._open(table)
        slot = self._slot_to_assign(table, opened, key)
        if opened.pending is not None:
            opened.pending.expose(key)
        existed, exists = slot.value is not ABSENT, value is not ABSENT
        # The old bytes are not needed, and a command may remove more of them than would fit into memory.
        slot.value, slot.stored, slot.is_assigned = value, slot.stored and b"", True
        if exists != existed:
            self._note_existence(table, key, slot, existed)

    def _note_existence(self, table: StoredTable, key: bytes, slot: Slot, existed: bool) -> None:
        """Update the count and the loops of a table for a key that has just been added or removed."""
        opened, exists = self._tables[table], not existed
        opened.growth += exists - existed
        if slot.stored is None and opened.added is not None:
            (opened.added.add if exists else opened.added.remove)(key)
        elif slot.stored is not None and exists:
            opened.removed_until.clear()
        for loop in tuple(table.loops):
            start, stop = loop.remaining()
            if start <= key < stop:
                loop.existed.setdefault(key, existed)

    def store_rows(self, total: int = 0, limit: int = 0) -> None:
        """Store the changed rows, or raise TypeError, `TableLimitExceeded` or `UniqueViolation` before storing any.

        With a `limit`, the tables, which have `total` bytes, must not grow beyond that.
        """
        for check in self.checks:
            check()
        changes: list[tuple[StoredTable, Changes]] = []
        size, has_indexes = 0, False
        for table, opened in self._tables.items():
            changes.append((table, changed := []))
            if table.indexes is not None:
                has_indexes = True
            opened.slots |= opened.held
            for key, slot in opened.slots.items():
                if (data := self._encoded(table, key, slot)) is not slot.stored:
                    changed.append((key, data))
                    if (size := size + ROW_OVERHEAD + len(key) + len(data or b"")) > limits.MAX_CHANGED_BYTES:
                        self._check_size(table, size)
        # The order of the slots may differ between replicas, so it must not decide which kind of error comes first.
        if self.shard is not None:
            for table, changed in changes:
                if table.type.is_by_key:
                    self._check_keys(self.shard, table, changed)
        for table, changed in changes.copy() if has_indexes else ():
            if (
                changed
                and table.indexes is not None
                and (planned := table.indexes.plan(self, table, changed))
            ):
                changes += planned
                size += sum(len(entry) for _, entries in planned for entry, _ in entries) if limit else 0
        if limit and total + size > limit:
            growth = {
                table.type.place: sum(
                    _size(key, data) - _size(key, table.rows.get(key)) for key, data in changed
                )
                for table, changed in changes
            }
            if (after := total + sum(growth.values())) > max(total, limit):
                raise TableLimitExceeded(max(sorted(growth), key=growth.__getitem__), "disk", after, limit)
        for table, changed in changes:
            changed.sort()
            for key, data in changed:
                table.rows.put(key, data)

    @property
    def has_stored_early(self) -> bool:
        """Whether a bulk change has stored rows before its end, which a failure does not undo."""
        return any(opened.has_stored_early for opened in self._tables.values())

    def _open(self, table: StoredTable) -> OpenTable:
        return self._tables.get(table) or self._tables.setdefault(table, OpenTable())

    def _check_keys(self, shard: ShardNumbers, table: StoredTable, changed: Changes) -> None:
        """Raise TypeError if a row of another shard is added or changed.

        Old data may have such rows. A repair removes them, or assigns a whole table in which some remain as they are.
        """
        unpack = self.keys_of(table.type).unpack
        for key, data in changed:
            if data is not None and shard.is_foreign(unpack(key)) and data != table.rows.get(key):
                shard.check(table.type.place, unpack(key))

    def _check_size(self, table: StoredTable, size: int) -> None:
        if self.mode is Mode.COMMAND and size > limits.MAX_CHANGED_BYTES:
            raise TableLimitExceeded(table.type.place, "changes", size, limits.MAX_CHANGED_BYTES)

    def _slot_to_assign(self, table: StoredTable, opened: OpenTable, key: bytes) -> Slot:
        """Sweep if that is due, and return the key's open slot or the result of `_add_slot`."""
        raise NotImplementedError

    def _add_slot(self, table: StoredTable, opened: OpenTable, key: bytes) -> Slot:
        """Open a row that is about to be assigned, without decoding the row."""
        opened.held.pop(key, None)
        self._room -= ROW_OVERHEAD + len(key)
        opened.slots[key] = slot = Slot(ABSENT, None) if table.rows.get(key) is None else Slot(None, b"")
        return slot

    def _put_early(self, table: StoredTable, key: bytes, slot: Slot, data: bytes | None) -> None:
        """Store or remove a row before the call ends, in the mode `BULK`."""
        if table.indexes is not None:
            table.indexes.put_early(self, table, key, data)
        table.rows.put(key, data)
        opened = self._tables[table]
        opened.has_stored_early = True
        opened.growth -= (data is not None) - (slot.stored is not None)
        opened.added, opened.removed_until = None, {}

    def _plan_sweep(self, size: int) -> None:
        """Let sweeps become rarer as the `size` of the remaining rows grows, so that their total time is linear."""
        if self.mode is not Mode.BULK:
            size = min(3 * size, max(size, limits.MAX_CHANGED_BYTES) // 2)
        self._room = max(SWEEP_BYTES, size)
        for opened in self._tables.values():
            if opened.pending is not None:
                opened.pending.drop_forgotten(opened)

    def _encoded(self, table: StoredTable, key: bytes, slot: Slot) -> bytes | None:
        """Return the bytes to store for a row, which are `slot.stored` itself if the row is unchanged."""
        if slot.value is ABSENT:
            return None
        try:
            data = self._to_store(table, key, slot.value, slot.stored)
        except TypeError as error:
            raise TypeError(f"{error} (the key is {self.keys_of(table.type).unpack(key)!r:.200})") from None
        if slot.digest and not slot.is_assigned and xxhash.xxh3_128_digest(data) == slot.digest:
            return slot.stored
        if len(data) > limits.MAX_ROW_BYTES and data is not slot.stored:
            raise TableLimitExceeded(table.type.place, "row", len(data), limits.MAX_ROW_BYTES)
        return data

    def _to_store(self, table: StoredTable, key: bytes, value: Any, stored: bytes | None) -> bytes:
        """Encode a row by the rules of this transaction's feature level. Raises TypeError."""
        return table.type.values.to_store(value, stored, self.is_strict)


def _size(key: bytes, data: bytes | None) -> int:
    return 0 if data is None else len(key) + len(data)


def scan(
    current: Callable[[], Transaction],
    table: StoredTable,
    start: bytes,
    stop: bytes,
    *,
    reverse: bool,
    reads_values: bool = False,
    unpack: Callable[[bytes], Any] | None = None,
) -> Iterator[Any]:
    """Yield the keys in a range that existed when the loop began and still exist.

    With `reads_values`, yield their values instead. If there is also `unpack`, yield pairs of unpacked key and value.
    `current` returns the running transaction. That changes if a unit test calls commands within its loop.
    """
    rows, origin = table.rows, (stop if reverse else start, reverse)
    table.loops.add(loop := _Loop(start, stop, reverse, {}))
    transaction, existed, is_first = current(), loop.existed, True
    whole, covered = (start, stop), [origin[0], origin[0]]
    if is_watched := rows.reads is not None:
        rows.reads.add_range(covered)
    if (edge := transaction._open(table).removed_until.get(origin)) is not None:
        start, stop = (start, edge) if reverse else (edge, stop)
    try:
        while True:
            opened, version = transaction._open(table), rows.version
            records = rows.scan_records(start, stop, reverse=reverse)
            candidates: Iterator[tuple[bytes, Found]] = chain.from_iterable(
                transaction.read_ahead(table, records) if reads_values else map(Record.rows, records)
            )
            # Otherwise, any key that is added from now on did not exist when the loop began.
            if existed or (opened.slots and _added_keys(opened)):
                candidates = _with_added(candidates, opened, loop)
            is_query = transaction.mode is Mode.QUERY
            for key, found in candidates:
                loop.last = key
                if is_watched:
                    covered[not reverse] = key if reverse else key + b"\0"
                is_new = existed and not existed.pop(key, True)
                if (slot := opened.slots.get(key)) is not None and slot.value is ABSENT:
                    if is_first:
                        opened.removed_until[origin] = key
                    continue
                if is_new:
                    continue
                is_first = False
                if not reads_values:
                    yield key
                elif (
                    slot is not None
                    and is_query
                    and opened.pending is None
                    and transaction.savepoints is None
                ):
                    # Nothing needs to know of this use.
                    yield slot.value if unpack is None else (unpack(key), slot.value)
                elif unpack is None:
                    yield transaction.get(table, key, found)
                else:
                    yield unpack(key), transaction.get(table, key, found)
                if version != rows.version or transaction is not current():
                    break
            else:
                covered[:] = whole
                return
            transaction, (start, stop) = current(), loop.remaining()
    finally:
        table.loops.discard(loop)


def _added_keys(opened: OpenTable) -> SortedList[bytes]:
    if opened.added is None:
        opened.added = SortedList(
            key for key, slot in opened.slots.items() if slot.stored is None and slot.value is not ABSENT
        )
    return opened.added


def _with_added(
    stored: Iterator[tuple[bytes, Found]], opened: OpenTable, loop: _Loop
) -> Iterator[tuple[bytes, Found]]:
    """Merge a loop's stored rows with the keys that the call has added, which may change at each step."""
    ahead, reverse = next(stored, None), loop.is_reverse
    while True:
        keys = _added_keys(opened)
        added = next(keys.irange(*loop.remaining(), (True, False), reverse), None) if keys else None
        if added is not None and (ahead is None or (added > ahead[0]) == reverse):
            yield added, None
        elif ahead is not None:
            yield ahead
            ahead = next(stored, None)
        else:
            return
