"""`TableIndexes` changes a table's indexes whenever rows are stored. `PendingEntries` shows a call its own changes.

Stored entries come from the bytes of stored rows, and never from a call's objects. So they are exactly what a rebuild
would give, and rollbacks and savepoints need not know of them.

Uniqueness is checked when rows are stored too, before the first of them is written.

A change in place leaves no trace, so a lookup must examine the call's open rows. Examining all of them would make a
loop of lookups quadratic. So, as in `savepoints`, a row is *exposed* from each use until the call's code is found to
have no reference to it. Garbage may keep a row exposed on one replica only, which costs time and changes no result.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from itertools import compress
from operator import is_
from typing import Any, Final

import msgspec

from raftlog.machine.atomic.indexes.index_type import IndexType
from raftlog.machine.atomic.indexes.stored_index import StoredIndex
from raftlog.machine.atomic.limits import TableLimitExceeded
from raftlog.machine.atomic.transaction import (
    ABSENT,
    Changes,
    Mode,
    OpenTable,
    Slot,
    StoredTable,
    Transaction,
)
from raftlog.machine.atomic.value_codec import NO_ENCODING
from raftlog.machine.errors import UniqueViolation
from raftlog.machine.values.references import find_unreachable

MIN_EXPOSED = 8
"""The number of exposed rows below which all stay exposed. No result depends on this number."""
_MISTYPED: Final = (TypeError, AttributeError)

type _Entries = Sequence[bytes | None]
"""A row's entry in each index of its table, or None in each if the row does not exist."""


class TableIndexes:
    """The indexes of one stored table. Implements `Upkeep`."""

    def __init__(self, indexes: Sequence[StoredIndex]) -> None:
        self.indexes = indexes
        self._no_entries: _Entries = [None] * len(indexes)
        self._decode_fields = _field_decoder(
            frozenset(filter(None, (field.encode_name for each in indexes for field in each.type.fields)))
        )

    def plan(
        self, transaction: Transaction, table: StoredTable, changed: Changes
    ) -> list[tuple[StoredTable, Changes]]:
        """Return what the indexes must store together with these rows.

        Raises:
            UniqueViolation: a command would leave a duplicate. A bulk change gets IndexRejected instead.
            TypeError, TableLimitExceeded: an index cannot hold a value.
        """
        changed.sort()  # all replicas must find the same error first
        moves = []
        for key, data in changed:
            if not self._has_same_fields(old := table.rows.get(key), data):
                moves.append((key, self.entries_of(key, old), self.entries_of(key, data)))
        if not moves:
            return []
        planned = []
        for at, index in enumerate(self.indexes):
            assert index.is_current, f"{index.type.place} has missed a replacement of its rows"
            entries: dict[bytes, bytes | None] = {}
            for _, before, after in moves:
                if (removed := before[at]) != (added := after[at]):
                    if removed is not None:
                        entries[removed] = None
                    if added is not None:
                        entries[added] = b""
            if index.checks_duplicates:
                _check_unique(transaction, index, entries)
            planned.append((index.table, list(entries.items())))
            if index.table.loops:  # a unit test may call commands within its loop
                for key, _, after in moves:
                    self.pending(transaction, table).move(table, key, after)
        return planned

    def put_early(self, transaction: Transaction, table: StoredTable, key: bytes, data: bytes | None) -> None:
        """Store the entries of a row that a bulk change is about to store."""
        before, after = self.entries_of(key, table.rows.get(key)), self.entries_of(key, data)
        if transaction._open(table).pending is not None or any(each.table.loops for each in self.indexes):
            self.pending(transaction, table).hand_over(table, key, before, after)
        for index, old, new in zip(self.indexes, before, after, strict=True):
            assert index.is_current, f"{index.type.place} has missed a replacement of its rows"
            index.replace(old, new)

    def pending(self, transaction: Transaction, table: StoredTable) -> PendingEntries:
        """Return the entries that differ within a call, as far as they are known without a `refresh`."""
        if (opened := transaction._open(table)).pending is None:
            opened.pending = PendingEntries(self, opened)
        assert isinstance(opened.pending, PendingEntries), "nothing else watches open rows"
        return opened.pending

    def entries_of(self, key: bytes, data: bytes | None) -> _Entries:
        """Return the entries of an encoded row. Raises TypeError or `TableLimitExceeded`."""
        if data is None:
            return self._no_entries
        row, entries = self.indexes[0].type.table.values.decode(data), []
        for index in self.indexes:
            try:
                entries.append(index.type.entry(key, row))
            except TypeError as error:
                raise index.rejection(key, error) from None
        return entries

    def _has_same_fields(self, old: bytes | None, new: bytes | None) -> bool:
        """Return True if two encoded rows are known to have equal entries. Most updates change no indexed field."""
        if old is None or new is None:
            return old is new
        try:
            return bool(self._decode_fields(old) == self._decode_fields(new))
        except ValueError:  # the row is an array, or omits a field
            return False


class PendingEntries:
    """How one call's rows of a table differ from the stored entries.

    Invariant: `overlay` has the entries of each row as of its last examination, and a row that is not exposed has not
    changed since.
    """

    def __init__(self, indexes: TableIndexes, opened: OpenTable) -> None:
        self.overlay = _Overlay(Mode.QUERY)
        """The added and removed entries, as a transaction on the indexes that is never stored."""
        self.exposed: dict[bytes, list[Any] | None] = dict.fromkeys((*opened.slots, *opened.held))
        """The keys of the exposed rows, each with the objects that its fields had when it was last examined."""
        self._indexes = indexes
        self._moved: dict[bytes, _Entries] = {}
        """The entries of the rows that may differ from their stored bytes."""
        self._max_exposed = MIN_EXPOSED

    @property
    def is_empty(self) -> bool:
        return not self._moved

    def expose(self, key: bytes) -> None:
        self.exposed.setdefault(key)

    def drop_forgotten(self, opened: OpenTable) -> None:
        self.exposed = {
            key: fields
            for key, fields in self.exposed.items()
            if key in opened.slots or key in opened.held or key in self._moved
        }

    def refresh(self, table: StoredTable, opened: OpenTable) -> None:
        """Examine the exposed rows. Raises TypeError or `TableLimitExceeded` if an index cannot hold a value."""
        exposed = self.exposed
        readers = [field.read for index in self._indexes.indexes for field in index.type.fields]
        for key in sorted(exposed):  # all replicas must find the same error first
            slot = opened.slots.get(key) or opened.held.get(key)
            if slot is None or slot.value is ABSENT:
                if slot is not None or key in self._moved:
                    data = None if slot is not None else table.rows.get(key)
                    self.move(table, key, self._indexes.entries_of(key, data))
                del exposed[key]
                continue
            try:
                fields = [read(key, slot.value) for read in readers]
                # Equality would not do: it ignores the `fold` of a datetime.
                if (seen := exposed[key]) is None or not all(map(is_, fields, seen)):
                    if key in self._moved or not _is_as_stored(table, slot):
                        entries = [index.type.entry(key, slot.value) for index in self._indexes.indexes]
                        self.move(table, key, entries)
                    exposed[key] = fields
            except _MISTYPED:
                exposed[key] = None
                self.move(table, key, self._indexes.entries_of(key, _encoded(table, slot.value)))
        if len(exposed) > self._max_exposed:
            slots = [opened.slots.get(key) or opened.held[key] for key in exposed]
            for key in compress(list(exposed), find_unreachable(slots, may_share=False)):
                del exposed[key]
            self._max_exposed = MIN_EXPOSED + 2 * len(exposed)

    def move(self, table: StoredTable, key: bytes, entries: _Entries) -> None:
        """Let a row have these entries within the call."""
        before = self._moved.get(key) or self._indexes.entries_of(key, table.rows.get(key))
        for index, old, new in zip(self._indexes.indexes, before, entries, strict=True):
            if old != new and old is not None:
                self.overlay.set(index.table, old, ABSENT)
            if old != new and new is not None:
                self.overlay.set(index.table, new, None)
        self._moved[key] = entries

    def hand_over(self, table: StoredTable, key: bytes, stored: _Entries, entries: _Entries) -> None:
        """Prepare for `entries` to replace the `stored` entries of a row. Running loops learn of the change."""
        self.move(table, key, entries)
        del self._moved[key]
        self.exposed[key] = None
        for index, old, new in zip(self._indexes.indexes, stored, entries, strict=True):
            self.overlay.forget(index.table, filter(None, (old, new)))


class _Overlay(Transaction):
    __slots__ = ()
    is_strict = False

    def forget(self, table: StoredTable, entries: Iterator[bytes]) -> None:
        opened = self._open(table)
        opened.added, opened.removed_until = None, {}
        for entry in entries:
            opened.slots.pop(entry, None)

    def _slot_to_assign(self, table: StoredTable, opened: OpenTable, key: bytes) -> Slot:
        return opened.slots.get(key) or self._add_slot(table, opened, key)


def has_entry(kind: IndexType, table: StoredTable, key: bytes, row: Any, entry: bytes) -> bool:
    """Return whether a row that a call may have changed still has an entry. Raises TypeError."""
    try:
        return kind.entry(key, row) == entry
    except TableLimitExceeded:
        return False
    except _MISTYPED:
        return kind.entry(key, table.type.values.decode(_encoded(table, row))) == entry


def _check_unique(transaction: Transaction, index: StoredIndex, changes: dict[bytes, bytes | None]) -> None:
    kind, added = index.type, dict[bytes, list[bytes]]()
    for entry, data in changes.items():
        if data is not None and (value := kind.unique_part(entry)) is not None:
            added.setdefault(value, []).append(entry)
    if added and not kind.fits_shards and transaction.shard is not None and transaction.shard.shards > 1:
        raise TypeError(f"the index {kind.place} is unique, but a shard cannot see the rows of other shards")
    for value, entries in added.items():
        entries += [entry for entry in index.entries_with(value) if entry not in changes]
        if len(entries) > 1 and transaction.mode is Mode.BULK:
            raise index.duplicates([sorted(entries)], 1)
        if len(entries) > 1:
            raise UniqueViolation(kind.name, kind.describe_value(value))


def _is_as_stored(table: StoredTable, slot: Slot) -> bool:
    with suppress(*NO_ENCODING):
        return bool(slot.stored) and table.type.values.encode(slot.value) == slot.stored
    return False


def _encoded(table: StoredTable, row: Any) -> bytes:
    """Encode a row that storing may convert, as from the value of an enum to its member. Raises TypeError."""
    return table.type.values.to_store(row)


@cache
def _field_decoder(names: frozenset[str]) -> Callable[[bytes], object]:
    """Return a function that finds the bytes of some fields in an encoded row, and skips all other fields."""
    rename = {f"field_{at}": name for at, name in enumerate(sorted(names))}
    shape = msgspec.defstruct("Fields", [(field, msgspec.Raw) for field in rename], rename=rename, gc=False)
    return msgspec.msgpack.Decoder(shape).decode
