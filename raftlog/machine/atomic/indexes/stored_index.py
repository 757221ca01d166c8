"""`StoredIndex`: the entries of an index in one instance. `DerivedIndex` builds them ahead of a pause."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from itertools import batched, islice
from pathlib import Path
from typing import Any, Final

from raftlog.machine.atomic.indexes.index_type import IndexType
from raftlog.machine.atomic.limits import ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.records.derived_rows import OnProgress
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.records.record_file import TableFiles
from raftlog.machine.atomic.records.rows import Batch, Rows, RowsView
from raftlog.machine.atomic.transaction import StoredTable, TableType
from raftlog.machine.state_kinds import allows_duplicates

RUN_BYTES = 8 << 20
"""The memory for the entries that are sorted at once. Sorting holds the GIL. No result depends on this size."""
_BATCH_ENTRIES: Final = 1000
_MAX_NAMED: Final = 5


class IndexRejected(TypeError):
    """Stored rows cannot be in an index. The message names their keys. `is_about_indexed_rows` recognizes it."""


class StoredIndex:
    """The entries for the stored rows of one table. The methods raise LocalFailure.

    Invariants, while the index `is_current`:

    - There is exactly one entry for each row of `source`, computed from that row's stored bytes.
    - `_suspects` has every value that a unique index has twice. Only a bulk change leaves any, until it ends.
    """

    def __init__(self, kind: IndexType, source: Rows, files: TableFiles) -> None:
        """Create the index of a table that has no rows yet."""
        self.type = kind
        self.source = source
        self.rows = Rows(files)
        """The entries, as keys with empty values."""
        self.table = StoredTable(_entry_type(kind.place), self.rows)
        self.prepared: Callable[[RowsView], StoredIndex] | None = None
        """Returns the entries of some rows for the next `rebuild`, faster than a build from all rows."""
        self.checks_duplicates = kind.declared.is_unique and not allows_duplicates.get()
        self._files = files
        self._generation = source.generation
        self._suspects: set[bytes] = set()

    @property
    def is_current(self) -> bool:
        """False from the moment when all rows of the table are replaced, until `load` or `rebuild`."""
        return self._generation == self.source.generation

    def load(self, fill: Callable[[Rows], None]) -> None:
        """Let `fill` replace the entries with some that are known to be those of the present rows."""
        fill(self.rows)
        self._generation, self.prepared = self.source.generation, None

    def follow_folder(self) -> None:
        """Move the entries to the new folder of the files, to which the table has just moved its unchanged rows."""
        self.rows.adopt(self.rows.view())
        self._generation = self.source.generation

    def rebuild(self, on_progress: OnProgress = lambda share: None) -> None:
        """Compute the entries of the present rows. Raises IndexRejected, but leaves duplicates to `check_unique`."""
        if self.prepared is not None:
            built = self.prepared(self.source.view())
            self._suspects = built._suspects.copy()
            self.load(lambda rows: rows.adopt(built.rows.view()))
        else:
            self._suspects = set()
            self.load(lambda rows: rows.load(self._batches(self._sorted_entries(on_progress))))

    def entry_of(self, key: bytes, data: bytes | None) -> bytes | None:
        """Return the entry of an encoded row, or None without a row. Raises IndexRejected."""
        if data is None:
            return None
        try:
            return self.type.entry(key, self.type.table.values.decode(data))
        except (TypeError, TableLimitExceeded) as error:
            raise self.rejection(key, error) from None

    def rejection(self, key: bytes, error: Exception) -> IndexRejected:
        shown = f"{self.type.table.keys.unpack(key)!r:.200}"
        return IndexRejected(f"the index {self.type.place} cannot hold the row with the key {shown}: {error}")

    def replace(self, old: bytes | None, new: bytes | None) -> None:
        """Store the change of a row's entry within a bulk change, which may still remove a duplicate."""
        if old == new:
            return
        if old is not None:
            self.rows.put(old, None)
        if new is not None:
            if (value := self.type.unique_part(new)) is not None and any(self.entries_with(value)):
                self._suspects.add(value)
            self.rows.put(new, b"")

    def entries_with(self, value: bytes) -> Iterator[bytes]:
        return (entry for entry, _ in self.rows.scan(value, value + END))

    def check_unique(self) -> None:
        """Raise IndexRejected if a bulk change has left duplicates."""
        self._suspects = {value for value in self._suspects if any(islice(self.entries_with(value), 1, 2))}
        if self._suspects and self.checks_duplicates:
            first = heapq.nsmallest(_MAX_NAMED, self._suspects)
            raise self.duplicates(list(map(self.entries_with, first)), len(self._suspects))

    def duplicates(self, groups: Sequence[Iterable[bytes]], count: int) -> IndexRejected:
        """Describe the first of `count` groups of entries with equal values. The values may be personal data."""
        kind, texts = self.type, list[str]()
        for entries in groups:
            keys = [
                f"{kind.table.keys.unpack(kind.key_in(entry))!r:.100}"
                for entry in islice(entries, _MAX_NAMED + 1)
            ]
            texts.append(f"{', '.join(keys[:-1])} and {keys[-1] if len(keys) <= _MAX_NAMED else 'more'}")
        texts += [f"and so on, for {count:,} values in all"] * (count > len(groups))
        return IndexRejected(
            f"the index {kind.place} is unique, but rows of {kind.table.place} have the same "
            f"{' and '.join(map(repr, kind.declared.fields))}: the keys {'; '.join(texts)}"
        )

    def _sorted_entries(self, on_progress: OnProgress) -> Iterator[bytes]:
        """Sort the entries of all rows in runs, which wait in scratch files, and merge those."""
        source, runs, entries, size, done = self.source.view(), list[Rows](), list[Any](), 0, 0
        for keys, values in source.batches():
            on_progress(done / source.totals.rows)
            done += len(keys)
            entries += (added := list[Any](map(self.entry_of, keys, values)))
            if (size := size + sum(map(len, added)) + ROW_OVERHEAD * len(added)) > RUN_BYTES:
                runs.append(run := Rows(TableFiles(self._files.folder)))
                run.load(_as_batches(sorted(entries)))
                entries, size = [], 0
        merged = heapq.merge(sorted(entries), *((entry for entry, _ in run.scan(FIRST, END)) for run in runs))
        for batch in batched(merged, _BATCH_ENTRIES, strict=False):
            on_progress(1.0)
            yield from batch

    def _batches(self, entries: Iterator[bytes]) -> Iterator[Batch]:
        """Cut sorted entries into batches, and note the duplicates among them."""
        previous = None
        for batch in _as_batches(entries):
            for value in map(self.type.unique_part, batch[0]) if self.type.declared.is_unique else ():
                if value is not None and value == previous:
                    self._suspects.add(value)
                previous = value
            yield batch


class DerivedIndex:
    """The first update reads all rows. Each later update costs what has changed in the table since."""

    def __init__(self, kind: IndexType, folder: Path | None) -> None:
        self._type = kind
        self._folder = folder
        self._index: StoredIndex | None = None
        """The index, with its own copy of the table, after an update that has succeeded."""

    def start_from(self, current: StoredIndex) -> None:
        """Let the next update begin with an index that needed no build."""
        self._index = index = self._index_of(current.source.view())
        index.load(lambda rows: rows.adopt(current.rows.view()))

    def update(self, view: RowsView, on_progress: OnProgress) -> StoredIndex:
        """Return the index of some rows. After any exception, the next update starts afresh."""
        index, self._index = self._index, None
        if index is None:
            (index := self._index_of(view)).rebuild(on_progress)
        else:
            earlier, source = index.source, self._copy_of(view)
            for step in batched(source.changes_since(earlier), _BATCH_ENTRIES, strict=False):
                on_progress(1.0)
                for key, data in step:
                    index.replace(index.entry_of(key, earlier.get(key)), index.entry_of(key, data))
            index.source = source
        self._index = index
        return index

    def _index_of(self, view: RowsView) -> StoredIndex:
        return StoredIndex(self._type, self._copy_of(view), TableFiles(self._folder))

    def _copy_of(self, view: RowsView) -> Rows:
        (rows := Rows(TableFiles(self._folder))).adopt(view)
        return rows


@cache
def _entry_type(place: str) -> TableType:
    return TableType(place, bytes, None)


def _as_batches(entries: Iterable[bytes]) -> Iterator[Batch]:
    return ((list(batch), [b""] * len(batch)) for batch in batched(entries, _BATCH_ENTRIES, strict=False))
