"""`Rows`: the encoded rows of one table, in the order of their keys.

Neighbouring rows share one record of about a page. A record names the range of keys that it covers, and has a checksum.
So every read proves its answer, also that a key is absent. The index also needs far less memory than one of all rows.
"""

import asyncio
import threading
from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate, chain, pairwise, repeat
from operator import add, attrgetter
from typing import Final, NamedTuple, TypeAlias

import msgspec
from xxhash import xxh3_64_intdigest

from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.records.record_file import TableFiles
from raftlog.machine.atomic.records.record_index import Index, Records
from raftlog.machine.local_failure import LocalFailure, Shortage

RECORD_BYTES = 4000
BUFFER_BYTES = 128 << 10
"""The size of the changed records at which they are written. No result depends on this size, or on that of records."""
_LOAD_FACTOR: Final = 32
_BATCH_BYTES: Final = 256 << 10
_SAVED_RECORD_BYTES: Final = 3800
"""The size of the records in a snapshot, which leaves their rows some room to grow."""
_ROW_BYTES: Final = 24
"""The bytes that each row adds to a record's size, in addition to its key and value."""
_MAX_READS = 8192
"""The number of keys, and of ranges, that `Reads` holds."""
_RECENT: Final = 4
SHORTAGE_RETRIES = 1200
_SHORTAGE_PAUSE: Final = 0.05
"""How often, and after how many seconds, a command tries again to open a file."""
_MASK: Final = (1 << 64) - 1

Batch: TypeAlias = tuple[list[bytes], list[bytes]]
"""Ascending keys, and their values."""


class Totals(NamedTuple):
    """The number of rows, the bytes of their keys and values, and the sum of their hashes."""

    rows: int = 0
    size: int = 0
    digest: int = 0

    def with_batch(self, keys: list[bytes], values: list[bytes]) -> Totals:
        digest = self.digest + sum(map(xxh3_64_intdigest, values, map(xxh3_64_intdigest, keys)))
        return Totals(
            self.rows + len(keys), self.size + sum(map(len, keys)) + sum(map(len, values)), digest & _MASK
        )


class Record(msgspec.Struct, array_like=True, gc=False):
    """All rows with `start <= key < stop`."""

    start: bytes
    stop: bytes
    size: int
    keys: list[bytes]
    values: list[bytes]

    def rows(self) -> Iterator[tuple[bytes, bytes]]:
        return zip(self.keys, self.values, strict=True)

    def copy(self) -> Record:
        return Record(self.start, self.stop, self.size, self.keys.copy(), self.values.copy())


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Record).decode
_start = attrgetter("start")


class Packed(msgspec.Struct, array_like=True, gc=False):
    """A batch in a snapshot: encoded records, which a restore passes to the files without reading their rows."""

    rows: int
    starts: list[bytes]
    records: list[msgspec.Raw]

    def unpack(self) -> Batch:
        keys, values = list[bytes](), list[bytes]()
        for record in map(_decode, self.records):
            keys += record.keys
            values += record.values
        return keys, values


def pack(batches: Iterable[Batch]) -> Iterator[Packed]:
    """Cut all batches of a table into records."""
    start = FIRST
    for (keys, values), (following, _) in pairwise(chain(batches, [([END], [])])):
        packed = Packed(len(keys), [], [])
        for first, end, size in _cuts(keys, values, _SAVED_RECORD_BYTES):
            stop = keys[end] if end < len(keys) else following[0]
            packed.starts.append(start)
            packed.records.append(
                msgspec.Raw(_encode((start, stop, size, keys[first:end], values[first:end])))
            )
            start = stop
        yield packed


class Reads:
    """The keys and key ranges that a query has read. Beyond `_MAX_READS`, it includes unread keys to stay small."""

    def __init__(self) -> None:
        self.keys: set[bytes] = set()
        """The keys that were looked up, also those that were absent."""
        self.ranges: list[list[bytes]] = []
        """The start and the stop of each range of keys."""
        self.key_version: int | None = None
        """The `Rows.key_version` at which the query has counted the rows."""

    def add_key(self, key: bytes) -> None:
        (keys := self.keys).add(key)
        if len(keys) > _MAX_READS:
            self.add_range([min(keys), max(keys) + b"\0"])
            keys.clear()

    def add_range(self, bounds: list[bytes]) -> None:
        """Add a range, which the caller may widen until the query ends."""
        if len(self.ranges) < _MAX_READS:
            self.ranges.append(bounds)
        else:
            self.ranges[-1] = [FIRST, END]


class Rows:
    """A sorted map from bytes to bytes. The methods raise LocalFailure.

    Invariants:

    - The changed records, and the stored records outside their ranges, cover every key exactly once.
    - A read changes nothing but `_recent`, in one step, so a query may be interrupted on any line.
    """

    def __init__(self, files: TableFiles) -> None:
        self._files = files
        self._stored = Records(files)
        self.version = 0
        """Incremented by each change, which invalidates a running `scan`."""
        self.key_version = 0
        """Incremented when `put` adds or removes a key. Unlike `count`, it never returns to an earlier value."""
        self.generation = 0
        """Incremented whenever all rows are replaced."""
        self.on_key: Callable[[bytes, bool], None] | None = None
        """Called with each key that `put` adds or removes, and with whether the key now exists."""
        self.reads: Reads | None = None
        """Set while a watched query runs."""
        self.changed_keys: list[bytes] | None = None
        """While queries are watched, the log of `put`. It becomes None when all rows are replaced."""
        self._reset()

    def _reset(self) -> None:
        self.changed_keys = None
        self.generation += 1
        self.count = self.size = self._digest = self._buffered = 0
        self._changed = [Record(FIRST, END, 0, [], [])]
        self._removed: list[bytes] = []
        """The start keys of the records that were merged into others since the last flush."""
        self._recent: tuple[Record, ...] = ()

    @property
    def totals(self) -> Totals:
        return Totals(self.count, self.size, self._digest & _MASK)

    def read_count(self) -> int:
        """Return `count` to a command or query."""
        if self.reads is not None:
            self.reads.key_version = self.key_version
        return self.count

    def read_size(self) -> int:
        """Return `size` to a query, which then depends on all rows."""
        if self.reads is not None:
            self.reads.add_range([FIRST, END])
        return self.size

    def get(self, key: bytes) -> bytes | None:
        if self.reads is not None:
            self.reads.add_key(key)
        record = self._record_at(key)
        at = bisect_left(keys := record.keys, key)
        return record.values[at] if at < len(keys) and keys[at] == key else None

    def scan(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """Yield the rows with `start <= key < stop`. The caller adds to `reads` how far a query has come."""
        return chain.from_iterable(map(Record.rows, self.scan_records(start, stop, reverse=reverse)))

    def scan_records(self, start: bytes, stop: bytes, *, reverse: bool = False) -> Iterator[Record]:
        """Yield copies of the records in a range, with only the rows of `scan`, in its order. Sizes are unchanged."""
        while start < stop:
            record = self._record_before(stop) if reverse else self._record_at(start)
            part = slice(bisect_left(record.keys, start), bisect_left(record.keys, stop))
            keys, values = record.keys[part], record.values[part]
            if reverse:
                keys.reverse()
                values.reverse()
            start, stop = (start, record.start) if reverse else (record.stop, stop)
            yield Record(record.start, record.stop, record.size, keys, values)

    def count_between(self, start: bytes, stop: bytes) -> int:
        """Return the number of rows with `start <= key < stop`."""
        if self.reads is not None:
            self.reads.add_range([start, stop])
        count = 0
        while start < stop:
            record = self._record_at(start)
            count += bisect_left(record.keys, stop) - bisect_left(record.keys, start)
            start = record.stop
        return count

    def put(self, key: bytes, value: bytes | None) -> None:
        """Store a row, or remove it if the value is None."""
        self.version += 1
        if (log := self.changed_keys) is not None:
            log.append(key)
        record, seed = self._changed_record_at(key), xxh3_64_intdigest(key)
        keys, values = record.keys, record.values
        at = bisect_left(keys, key)
        if at < len(keys) and keys[at] == key:
            self._digest -= xxh3_64_intdigest(old := values[at], seed)
            if value is None:
                del keys[at], values[at]
                rows, growth = -1, -len(key) - len(old)
            else:
                values[at], rows, growth = value, 0, len(value) - len(old)
        elif value is None:
            return
        else:
            keys.insert(at, key)
            values.insert(at, value)
            rows, growth = 1, len(key) + len(value)
        if growth:
            if rows:
                self.key_version += 1
                if self.on_key is not None:
                    self.on_key(key, rows > 0)
            self.count += rows
            self.size += growth
            record.size += growth + rows * _ROW_BYTES
            # A part of the removed bytes still counts, because only a flush frees their space in the files.
            self._buffered += max(change := growth + rows * _ROW_BYTES, change * 15 // 16)
        if value is not None:
            self._digest += xxh3_64_intdigest(value, seed)
        elif record.size < RECORD_BYTES // 4 and record.stop != END:
            self._merge_with_next(record)
        if record.size > RECORD_BYTES:
            # Ascending keys would otherwise leave all records half empty.
            is_append = rows > 0 and at == len(keys) - 1
            self._split(record, RECORD_BYTES * 7 // 8 if is_append else RECORD_BYTES * 5 // 8)
        if self._buffered > BUFFER_BYTES:
            self._flush(len(self._changed))

    def load(self, batches: Iterable[Batch]) -> None:
        """Replace all rows. The batches may come from an earlier view of these rows."""
        self.version += 1
        self._stored.clear()
        self._reset()
        for keys, values in batches:
            last, size = self._changed[-1], self.size
            self.count, self.size, self._digest = self.totals.with_batch(keys, values)
            self._buffered += self.size - size + len(keys) * _ROW_BYTES
            last.keys += keys
            last.values += values
            self._split(last, RECORD_BYTES * 7 // 8)
            if self._buffered > _LOAD_FACTOR * BUFFER_BYTES:
                self._flush(len(self._changed) - 1, syncs=True)
        if self._buffered > BUFFER_BYTES:
            self._flush(len(self._changed))

    def load_packed(self, batches: Iterable[Packed], totals: Totals) -> None:
        """Replace all rows with the encoded records of a snapshot, without decoding the records."""
        if totals.size + totals.rows * _ROW_BYTES <= BUFFER_BYTES:  # they need no file
            self.load(map(Packed.unpack, batches))
            return
        self.load(())
        self._changed, (self.count, self.size, self._digest) = [], totals
        for batch in batches:
            self._stored.write(list(zip(batch.starts, map(bytes, batch.records), strict=True)), syncs=True)

    def adopt(self, view: RowsView) -> None:
        """Replace all rows with those of a view, without reading or copying its files."""
        self.version += 1
        self._stored.adopt(view.index)
        self._reset()
        self._changed, self._removed = [record.copy() for record in view.changed], view.removed.copy()
        self._buffered = sum(record.size for record in self._changed)
        self.count, self.size, self._digest = view.totals

    def release(self) -> None:
        """Give up the files, which earlier views keep as long as they need them. Any later read fails."""
        self._stored.clear()

    def view(self) -> RowsView:
        """Capture the rows. The next flush copies the index, unless the view has been dropped by then."""
        changed = [record.copy() for record in self._changed]
        view = RowsView(self._files, self._stored.index, self.totals, changed, self._removed.copy())
        view.index.readers.add(view)
        return view

    def changes_since(self, earlier: Rows) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield each key whose row differs from `earlier`, with its value or None. Equal records are not read."""
        starts = self._stored.index.starts
        ranges = [(record.start, record.stop) for record in (*self._changed, *earlier._changed)] + [
            (starts[at], starts[at + 1] if at + 1 < len(starts) else END)
            for at in self._stored.index.positions_not_in(earlier._stored.index)
        ]
        done = FIRST
        for first, stop in sorted(ranges):
            while (start := max(first, done)) < stop:
                done = min(stop, self._record_at(start).stop, earlier._record_at(start).stop)
                old, new = dict(earlier.scan(start, done)), dict(self.scan(start, done))
                yield from (
                    (key, new.get(key)) for key in sorted({key for key, _ in old.items() ^ new.items()})
                )

    def _record_at(self, key: bytes) -> Record:
        changed = self._changed
        if (at := bisect_right(changed, key, key=_start)) and key < changed[at - 1].stop:
            return changed[at - 1]
        return self._stored_record_at(key)

    def _stored_record_at(self, key: bytes) -> Record:
        for record in self._recent:
            if record.start <= key < record.stop:
                return record
        return self._read(key, before=False)

    def _record_before(self, key: bytes) -> Record:
        changed = self._changed
        if (at := bisect_left(changed, key, key=_start)) and key <= changed[at - 1].stop:
            return changed[at - 1]
        return self._read(key, before=True)

    def _read(self, key: bytes, *, before: bool) -> Record:
        if (files := self._files).failure:
            raise LocalFailure(files.failure)
        try:
            record = _decode(self._stored.index.find(key, files, before=before))
        except Shortage as shortage:
            record = _decode(self._find_after_shortage(key, shortage, before=before))
        if not (record.start < key <= record.stop if before else record.start <= key < record.stop):
            raise files.fail("a record is missing")
        self._recent = record, *self._recent[: _RECENT - 1 if record.size < _BATCH_BYTES else 0]
        return record

    def _find_after_shortage(self, key: bytes, shortage: Shortage, *, before: bool) -> bytes:
        """Fail a query. Let any other call wait for the shortage to pass, since its failure costs a rebuild."""
        if (files := self._files).in_query:
            files.shortage = str(shortage)
            raise shortage
        # The event loop must not wait, because it closes the connections that hold the descriptors.
        for _ in range(0 if asyncio._get_running_loop() else SHORTAGE_RETRIES):
            threading.Event().wait(_SHORTAGE_PAUSE)  # the sandbox rejects `time.sleep`
            with suppress(Shortage):
                return self._stored.index.find(key, files, before=before)
        raise files.fail(shortage)

    def _changed_record_at(self, key: bytes) -> Record:
        changed = self._changed
        if (at := bisect_right(changed, key, key=_start)) and key < changed[at - 1].stop:
            return changed[at - 1]
        changed.insert(at, record := self._stored_record_at(key))
        self._buffered += record.size
        return record

    def _merge_with_next(self, record: Record) -> None:
        following = self._changed_record_at(record.stop)
        del self._changed[bisect_left(self._changed, following.start, key=_start)]
        self._removed.append(following.start)
        self._buffered += _ROW_BYTES + len(following.start)
        record.stop = following.stop
        record.size += following.size
        record.keys += following.keys
        record.values += following.values

    def _split(self, record: Record, size: int) -> None:
        """Cut a changed record into records of at most `size` bytes, or of one row."""
        keys, values, stop = record.keys, record.values, record.stop
        for first, end, part_size in _cuts(keys, values, size):
            part = keys[end] if end < len(keys) else stop, part_size, keys[first:end], values[first:end]
            if first:
                insort(self._changed, Record(keys[first], *part), key=_start)
            else:
                record.stop, record.size, record.keys, record.values = part

    def _flush(self, count: int, *, syncs: bool = False) -> None:
        """Write the first changed records to the files."""
        records = [(record.start, _encode(record)) for record in self._changed[:count]]
        self._stored.write(records, self._removed, syncs=syncs)
        self._recent, self._changed, self._removed, self._buffered = (), self._changed[count:], [], 0


@dataclass(frozen=True, eq=False)
class RowsView:
    """The rows of a table at one moment."""

    files: TableFiles
    index: Index
    totals: Totals
    changed: list[Record]
    removed: list[bytes]

    def batches(self) -> Iterator[Batch]:
        """Yield all rows, in batches that depend on the rows alone. May run in any thread.

        Raises:
            LocalFailure: a file is damaged.
        """
        keys, values, size, totals = list[bytes](), list[bytes](), 0, Totals()
        for record in self._records():
            keys += record.keys
            values += record.values
            if (size := size + record.size) <= _BATCH_BYTES and record.stop != END:
                continue
            cuts = list(_cuts(keys, values, _BATCH_BYTES))
            rest, _, size = (len(keys), 0, 0) if record.stop == END else cuts.pop()
            for first, end, _ in cuts:
                totals = totals.with_batch(*(batch := (keys[first:end], values[first:end])))
                yield batch
            del keys[:rest], values[:rest]
        if totals != self.totals:
            raise self.files.fail("they have other rows than were written")

    def _records(self) -> Iterator[Record]:
        start, changed = FIRST, {record.start: record for record in self.changed}
        while start != END:
            if (record := changed.get(start) or _decode(self.index.find(start, self.files))).start != start:
                raise self.files.fail("a record is missing")
            yield record
            start = record.stop


def _cuts(keys: list[bytes], values: list[bytes], size: int) -> Iterator[tuple[int, int, int]]:
    """Yield the first index, end and size of runs of rows that have at most `size` bytes, or one row."""
    offsets = [0, *accumulate(map(add, map(add, map(len, keys), map(len, values)), repeat(_ROW_BYTES)))]
    first = 0
    while first < len(keys):
        end = max(first + 1, bisect_right(offsets, offsets[first] + size) - 1)
        yield first, end, offsets[end] - offsets[first]
        first = end
