"""`TableReadTracker`: records what queries read from an atomic class, and finds those that a change concerns."""

from collections import deque
from collections.abc import Callable, Hashable
from heapq import nlargest
from itertools import count, pairwise
from typing import Final, TypeAlias

import msgspec

from raftlog.machine.atomic.key_index import KeyIndex, Range
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.records.rows import Reads, Rows
from raftlog.machine.atomic.store import Store
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import ReadTracker

_KEY_BYTES: Final = 200
_RANGE_BYTES: Final = 300
_TABLE_BYTES: Final = 300
_VALUE_BYTES: Final = 200
"""The memory for one read of each kind, with its index entry and without the bytes of keys."""
_MAX_COARSE_RANGES: Final = 64
_COMPARED_BYTES: Final = 256
"""The length of the prefixes by which the distance between two keys is estimated."""

_Value: TypeAlias = tuple[bool, str]
"""Names an attribute, or with True the `key_version` of a table whose rows were counted."""


class _ReadSet(msgspec.Struct, frozen=True):
    """Distinct keys and ranges that cover what a query has read from one table."""

    table: str
    keys: tuple[bytes, ...]
    ranges: tuple[Range, ...]
    size: int


class _Record(msgspec.Struct, frozen=True):
    """What one run of a query has read."""

    number: int
    read_sets: list[_ReadSet]
    values: dict[_Value, object]
    size: int


class TableReadTracker(ReadTracker):
    """Knows the rows, ranges, row counts and attributes that each query has read.

    Tables and indexes log the keys that they store. Attributes and counts are few, so they are compared instead.

    Invariants:

    - A record covers all that its query has read. It may cover more, which only causes needless runs.
    - The logs, `_reads` and `_new` are the only objects that the state machine's thread shares with the caller's.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._numbers = count()
        self._new: deque[tuple[Hashable, _Record | None]] = deque()
        """The readers that have run, each with its record if that was small enough."""
        self._records: dict[Hashable, _Record] = {}
        self._indexes = {name: KeyIndex() for name in store.all_rows}
        self._readers: dict[str, dict[int, Hashable]] = {name: {} for name in store.all_rows}
        """The readers of each table's rows, by the numbers of their records."""
        self._values: dict[_Value, tuple[object, dict[Hashable, None]]] = {}
        """Each value that was read, with its readers."""
        self._reads = {name: Reads() for name in store.all_rows}
        """What the running query has read. Most runs use few tables, and leave the other objects empty."""
        self._is_closed = False
        for rows in store.all_rows.values():
            rows.changed_keys = []

    def run(self, reader: Hashable, query: Callable[[], Result], max_bytes: int) -> Result:
        if self._is_closed:
            return query()
        store = self._store
        attributes: dict[str, object] = {}
        try:
            store.read_attributes = attributes
            for name, rows in store.all_rows.items():
                rows.reads = self._reads[name]
            result = query()
            # An abandoned query must leave the recording and the record of a later run alone.
            if store.read_attributes is attributes:
                self._new.append((reader, self._take_record(attributes, max_bytes)))
                store.read_attributes = None
            return result
        finally:
            if store.read_attributes is attributes:
                self._stop_recording()

    def _take_record(self, attributes: dict[str, object], max_bytes: int) -> _Record | None:
        """End the recording of rows, and return the record of a run, unless the record is too large."""
        values: dict[_Value, object] = {}
        for name, data in attributes.items():
            values[False, name] = data
        read_sets: list[_ReadSet] = []
        size = 0
        for name, rows in self._store.all_rows.items():
            read, rows.reads = self._reads[name], None
            if read.key_version is not None:
                values[True, name], read.key_version = read.key_version, None
            ranges = _take_ranges(read) if read.ranges else ()
            if read.keys or ranges:
                read_sets.append(read_set := _read_set(name, tuple(read.keys), ranges))
                read.keys.clear()
                size += read_set.size
        value_bytes = _VALUE_BYTES * len(values)
        if size + value_bytes > max_bytes:
            read_sets = _fitted(read_sets, max_bytes - value_bytes)
            if (size := sum(read_set.size for read_set in read_sets)) + value_bytes > max_bytes:
                return None
        return _Record(next(self._numbers), read_sets, values, size + value_bytes)

    def tracks(self, reader: Hashable) -> bool:
        if self._new:
            self._index_new()
        return reader in self._records

    def pop_outdated(self, *, matches_keys: bool = True) -> list[Hashable]:
        self._index_new()
        outdated: dict[Hashable, None] = {}
        attributes = dict(self._store.attribute_versions())  # of one state, although a command may be running
        for (is_count, name), (seen, readers) in self._values.items():
            if (self._store.tables[name].rows.key_version if is_count else attributes.get(name)) != seen:
                outdated |= readers
        for name, rows in self._store.all_rows.items():
            if (keys := _pop_changed_keys(rows)) is None:
                outdated |= dict.fromkeys(self._records)
            elif keys and (numbered := self._readers[name]):
                numbers = self._indexes[name].readers_of(keys) if matches_keys else numbered
                outdated |= dict.fromkeys(map(numbered.__getitem__, numbers))
        for reader in outdated:
            self._remove(reader)
        return list(outdated)

    def forget(self, reader: Hashable) -> None:
        if self._new or reader in self._records:
            self._index_new()
            self._remove(reader)

    def close(self) -> None:
        self._is_closed = True
        self._stop_recording()  # a stuck query never does, and the reads of all commands would pile up
        for name, rows in self._store.all_rows.items():
            rows.changed_keys = None
            self._indexes[name], self._readers[name] = KeyIndex(), {}
        self._records, self._values, self.size = {}, {}, 0

    def _stop_recording(self) -> None:
        self._store.read_attributes = None
        for name, rows in self._store.all_rows.items():
            rows.reads, self._reads[name] = None, Reads()

    def _index_new(self) -> None:
        while self._new:
            reader, record = self._new.popleft()
            if reader in self._records:
                self._remove(reader)
            if record is None:
                continue
            self._records[reader] = record
            self.size += record.size
            for read_set in record.read_sets:
                self._indexes[read_set.table].add(record.number, read_set.keys, read_set.ranges)
                self._readers[read_set.table][record.number] = reader
            for value, seen in record.values.items():
                earlier, readers = self._values.setdefault(value, (seen, {}))
                readers[reader] = None
                if earlier != seen:  # at least one of the readers is outdated
                    self._values[value] = object(), readers

    def _remove(self, reader: Hashable) -> None:
        if (record := self._records.pop(reader, None)) is None:
            return
        self.size -= record.size
        for read_set in record.read_sets:
            self._indexes[read_set.table].remove(record.number, read_set.keys, read_set.ranges)
            del self._readers[read_set.table][record.number]
        for value in record.values:
            del (readers := self._values[value][1])[reader]
            if not readers:
                del self._values[value]


def _pop_changed_keys(rows: Rows) -> list[bytes] | None:
    """Return the keys that were stored since the last call, or None if all rows may have been replaced."""
    if (log := rows.changed_keys) is None:
        rows.changed_keys = []
        return None
    keys = log[:]
    del log[: len(keys)]  # a command may be appending
    return keys


def _take_ranges(read: Reads) -> tuple[Range, ...]:
    """Remove the ranges that were read, and return those that are distinct and not empty."""
    ranges, read.ranges = read.ranges, []
    return tuple({(start, stop): None for start, stop in ranges if start < stop})


def _read_set(table: str, keys: tuple[bytes, ...], ranges: tuple[Range, ...]) -> _ReadSet:
    size = _TABLE_BYTES + _KEY_BYTES * len(keys) + sum(map(len, keys))
    for start, stop in ranges:
        size += _RANGE_BYTES + len(start) + len(stop)
    return _ReadSet(table, keys, ranges, size)


def _fitted(exact: list[_ReadSet], max_bytes: int) -> list[_ReadSet]:
    """Divide `max_bytes` between the tables that were read. Small read sets leave their rest to larger ones."""
    fitted: list[_ReadSet] = []
    for read_set in sorted(exact, key=lambda each: (each.size, each.table)):
        share = max_bytes // (len(exact) - len(fitted))
        fitted.append(read_set if read_set.size <= share else _coarsened(read_set, share))
        max_bytes -= fitted[-1].size
    return fitted


def _coarsened(exact: _ReadSet, max_bytes: int) -> _ReadSet:
    """Cover a read set with the few ranges that leave out its widest gaps, or else with the whole table."""
    starts, stops = list[bytes](), list[bytes]()
    for start, stop in sorted([*exact.ranges, *((key, key + b"\0") for key in exact.keys)]):
        if stops and start <= stops[-1]:
            stops[-1] = max(stops[-1], stop)
        else:
            starts.append(start)
            stops.append(stop)
    longest = max(map(len, starts + stops))
    if (affordable := (max_bytes - _TABLE_BYTES) // (_RANGE_BYTES + 2 * longest)) < 1:
        return _read_set(exact.table, (), ((FIRST, END),))
    width = min(longest, _COMPARED_BYTES)

    def gap_before(at: int) -> int:
        low, high = stops[at - 1][:width], starts[at][:width]
        return int.from_bytes(high.ljust(width, b"\0")) - int.from_bytes(low.ljust(width, b"\0"))

    cuts = nlargest(min(affordable, _MAX_COARSE_RANGES) - 1, range(1, len(starts)), key=gap_before)
    parts = pairwise([0, *sorted(cuts), len(starts)])
    return _read_set(exact.table, (), tuple((starts[first], stops[end - 1]) for first, end in parts))
