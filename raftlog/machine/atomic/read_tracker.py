"""`TableReadTracker`: records what queries read from an atomic class, and finds those that a change concerns."""

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterator
from typing import Final, TypeAlias

from raftlog.machine.atomic.rows import Reads, Rows
from raftlog.machine.atomic.store import Store
from raftlog.machine.result import Result
from raftlog.machine.state_kinds import ReadTracker

_MAX_RANGES: Final = 1024
"""The number of keys and ranges in one table beyond which a query counts as having read all between them."""

_Range: TypeAlias = tuple[bytes, bytes]
"""The keys with `start <= key < stop`."""
_Value: TypeAlias = tuple[bool, str]
"""Names an attribute, or with True the `key_version` of a table whose rows were counted."""


class _Record:
    """What one run of a query has read."""

    def __init__(self, reader: Hashable) -> None:
        self.reader = reader
        self.ranges: dict[str, list[_Range]] = {}
        self.values: dict[_Value, object] = {}


class TableReadTracker(ReadTracker):
    """Knows the rows, ranges, row counts and attributes that each query has read.

    Rows log the keys that they store. Attributes and counts are few, so they are compared instead.

    Invariant: the logs and `_new` are the only objects that the state machine's thread shares with the caller's.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._new: deque[_Record] = deque()
        self._records: dict[Hashable, _Record] = {}
        self._ranges = {name: _RangeIndex() for name in store.tables}
        self._values: dict[_Value, tuple[object, dict[Hashable, None]]] = {}
        """Each value that was read, with its readers."""
        self._is_closed = False
        for table in store.tables.values():
            table.rows.changed_keys = []

    def run(self, reader: Hashable, query: Callable[[], Result]) -> Result:
        if self._is_closed:
            return query()
        store, record = self._store, _Record(reader)
        attributes: dict[str, object] = {}
        reads = {name: Reads() for name in store.tables}
        try:
            store.read_attributes = attributes
            for name, table in store.tables.items():
                table.rows.reads = reads[name]
            result = query()
        finally:
            # An abandoned query must leave the recording and the record of a later run alone.
            if is_recorded := store.read_attributes is attributes:
                self._stop_recording()
        if not is_recorded:
            return result
        record.values = {(False, name): data for name, data in attributes.items()}
        for name, read in reads.items():
            ranges = list(dict.fromkeys((start, stop) for start, stop in read.ranges if start < stop))
            if len(ranges) > _MAX_RANGES:
                ranges = [(min(ranges)[0], max(stop for _, stop in ranges))]
            record.ranges[name] = ranges
            if read.key_version is not None:
                record.values[True, name] = read.key_version
        self._new.append(record)
        return result

    def tracks(self, reader: Hashable) -> bool:
        self._index_new()
        return reader in self._records

    def pop_outdated(self) -> list[Hashable]:
        self._index_new()
        outdated: dict[Hashable, None] = {}
        attributes = dict(self._store.attribute_versions())  # of one state, although a command may be running
        for (is_count, name), (seen, readers) in self._values.items():
            if (self._store.tables[name].rows.key_version if is_count else attributes.get(name)) != seen:
                outdated |= readers
        for name, table in self._store.tables.items():
            if (keys := _pop_changed_keys(table.rows)) is None:
                outdated |= dict.fromkeys(self._records)
            else:
                outdated |= dict.fromkeys(self._ranges[name].readers_of(keys))
        for reader in outdated:
            self.forget(reader)
        return list(outdated)

    def forget(self, reader: Hashable) -> None:
        if (record := self._records.pop(reader, None)) is None:
            return
        for name, ranges in record.ranges.items():
            self._ranges[name].remove(reader, ranges)
        for value in record.values:
            del (readers := self._values[value][1])[reader]
            if not readers:
                del self._values[value]

    def close(self) -> None:
        self._is_closed = True
        self._stop_recording()  # a stuck query never does, and the reads of all commands would pile up
        for table in self._store.tables.values():
            table.rows.changed_keys = None

    def _stop_recording(self) -> None:
        self._store.read_attributes = None
        for table in self._store.tables.values():
            table.rows.reads = None

    def _index_new(self) -> None:
        while self._new:
            record = self._new.popleft()
            self.forget(record.reader)
            self._records[record.reader] = record
            for name, ranges in record.ranges.items():
                self._ranges[name].add(record.reader, ranges)
            for value, seen in record.values.items():
                earlier, readers = self._values.setdefault(value, (seen, {}))
                readers[record.reader] = None
                if earlier != seen:  # at least one of the readers is outdated
                    self._values[value] = object(), readers


def _pop_changed_keys(rows: Rows) -> list[bytes] | None:
    """Return the keys that were stored since the last call, or None if all rows may have been replaced."""
    if (log := rows.changed_keys) is None:
        rows.changed_keys = []
        return None
    keys = log[:]
    del log[: len(keys)]  # a command may be appending
    return keys


def _common_prefix(start: bytes, stop: bytes) -> bytes:
    if stop.startswith(start):
        return start
    return start[: next(at for at, (low, high) in enumerate(zip(start, stop, strict=False)) if low != high)]


class _RangeIndex:
    """Finds the ranges that contain a key. All keys of a range begin with the common prefix of its bounds."""

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, dict[tuple[Hashable, _Range], None]] = {}
        self._lengths = Counter[int]()

    def add(self, reader: Hashable, ranges: list[_Range]) -> None:
        for each in ranges:
            self._by_prefix.setdefault(prefix := _common_prefix(*each), {})[reader, each] = None
            self._lengths[len(prefix)] += 1

    def remove(self, reader: Hashable, ranges: list[_Range]) -> None:
        for each in ranges:
            del (entries := self._by_prefix[prefix := _common_prefix(*each)])[reader, each]
            if not entries:
                del self._by_prefix[prefix]
            self._lengths[len(prefix)] -= 1
            if not self._lengths[len(prefix)]:
                del self._lengths[len(prefix)]

    def readers_of(self, keys: list[bytes]) -> Iterator[Hashable]:
        """Yield the reader of each range that contains one of the keys."""
        keys.sort()
        for prefix in sorted({key[:length] for length in self._lengths for key in keys}):
            for reader, (start, stop) in self._by_prefix.get(prefix, ()):
                if (at := bisect_left(keys, start)) < len(keys) and keys[at] < stop:
                    yield reader
