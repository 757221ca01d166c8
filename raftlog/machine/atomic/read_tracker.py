"""`TableReadTracker`: records what queries read from an atomic class, and finds those that a change concerns."""

from collections import deque
from collections.abc import Callable, Hashable
from heapq import nlargest
from itertools import count, pairwise
from typing import Final, NamedTuple, TypeAlias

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


class _ReadSet(NamedTuple):
    """Distinct keys and ranges that cover what a query has read from one table."""

    keys: tuple[bytes, ...]
    ranges: tuple[Range, ...]

    @property
    def size(self) -> int:
        keys = _KEY_BYTES * len(self.keys) + sum(map(len, self.keys))
        return _TABLE_BYTES + keys + sum(_RANGE_BYTES + len(start) + len(stop) for start, stop in self.ranges)


class _Record(NamedTuple):
    """What one run of a query has read."""

    number: int
    tables: dict[str, _ReadSet]
    values: dict[_Value, object]
    size: int


class TableReadTracker(ReadTracker):
    """Knows the rows, ranges, row counts and attributes that each query has read.

    Tables and indexes log the keys that they store. Attributes and counts are few, so they are compared instead.

    Invariants:

    - A record covers all that its query has read. It may cover more, which only causes needless runs.
    - The logs and `_new` are the only objects that the state machine's thread shares with the caller's.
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
        self._is_closed = False
        for rows in store.all_rows.values():
            rows.changed_keys = []

    def run(self, reader: Hashable, query: Callable[[], Result], max_bytes: int) -> Result:
        if self._is_closed:
            return query()
        store = self._store
        attributes: dict[str, object] = {}
        reads = {name: Reads() for name in store.all_rows}
        try:
            store.read_attributes = attributes
            for name, rows in store.all_rows.items():
                rows.reads = reads[name]
            result = query()
        finally:
            # An abandoned query must leave the recording and the record of a later run alone.
            if is_recorded := store.read_attributes is attributes:
                self._stop_recording()
        if not is_recorded:
            return result
        values: dict[_Value, object] = {(False, name): data for name, data in attributes.items()}
        values |= {
            (True, name): read.key_version for name, read in reads.items() if read.key_version is not None
        }
        size = _VALUE_BYTES * len(values)
        tables = _read_sets(reads, max_bytes - size)
        size += sum(read_set.size for read_set in tables.values())
        record = _Record(next(self._numbers), tables, values, size)
        self._new.append((reader, record if size <= max_bytes else None))
        return result

    def tracks(self, reader: Hashable) -> bool:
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
        for rows in self._store.all_rows.values():
            rows.reads = None

    def _index_new(self) -> None:
        while self._new:
            reader, record = self._new.popleft()
            self._remove(reader)
            if record is None:
                continue
            self._records[reader] = record
            self.size += record.size
            for name, read_set in record.tables.items():
                self._indexes[name].add(record.number, *read_set)
                self._readers[name][record.number] = reader
            for value, seen in record.values.items():
                earlier, readers = self._values.setdefault(value, (seen, {}))
                readers[reader] = None
                if earlier != seen:  # at least one of the readers is outdated
                    self._values[value] = object(), readers

    def _remove(self, reader: Hashable) -> None:
        if (record := self._records.pop(reader, None)) is None:
            return
        self.size -= record.size
        for name, read_set in record.tables.items():
            self._indexes[name].remove(record.number, *read_set)
            del self._readers[name][record.number]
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


def _read_sets(reads: dict[str, Reads], max_bytes: int) -> dict[str, _ReadSet]:
    """Divide `max_bytes` between the tables that were read. Small read sets leave their rest to larger ones."""
    tables: dict[str, _ReadSet] = {}
    for name, read in reads.items():
        ranges = tuple(dict.fromkeys((start, stop) for start, stop in read.ranges if start < stop))
        if read.keys or ranges:
            tables[name] = _ReadSet(tuple(read.keys), ranges)
    for done, (size, name) in enumerate(sorted((read_set.size, name) for name, read_set in tables.items())):
        if size > (share := max_bytes // (len(tables) - done)):
            tables[name] = _coarsened(tables[name], share)
        max_bytes -= tables[name].size
    return tables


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
        return _ReadSet((), ((FIRST, END),))
    width = min(longest, _COMPARED_BYTES)

    def gap_before(at: int) -> int:
        low, high = stops[at - 1][:width], starts[at][:width]
        return int.from_bytes(high.ljust(width, b"\0")) - int.from_bytes(low.ljust(width, b"\0"))

    cuts = nlargest(min(affordable, _MAX_COARSE_RANGES) - 1, range(1, len(starts)), key=gap_before)
    parts = pairwise([0, *sorted(cuts), len(starts)])
    return _ReadSet((), tuple((starts[first], stops[end - 1]) for first, end in parts))
