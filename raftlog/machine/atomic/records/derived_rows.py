"""`DerivedRows`: rows that are a function of a table's rows, built ahead of time and then kept up to date."""

from collections.abc import Callable, Iterator
from itertools import compress, islice
from pathlib import Path
from typing import Final, TypeAlias

from raftlog.machine.atomic.records.record_file import TableFiles
from raftlog.machine.atomic.records.rows import Batch, Rows, RowsView

_CHANGES_PER_STEP: Final = 1000

Convert: TypeAlias = Callable[[bytes, bytes], bytes | None]
"""Returns the new value for a row's key and value, or None to omit the row."""
OnProgress: TypeAlias = Callable[[float], None]
"""Gets the finished share of a table, many times a second. It may raise to end the work."""


class DerivedRows:
    """The first update converts all rows. Each later update costs what has changed in the table since."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._tables: tuple[Rows, Rows] | None = None
        """The source and its derived rows, after an update that has succeeded."""

    def update(self, load: Callable[[Rows], None], convert: Convert, on_progress: OnProgress) -> RowsView:
        """Return the converted rows of the table that `load` supplies. `convert` must always be the same function.

        Raises LocalFailure, or whatever the functions raise. The next update then starts afresh.
        """
        earlier, self._tables = self._tables, None
        load(source := Rows(TableFiles(self._folder)))
        if earlier is None:
            _convert_all(source.view(), derived := Rows(TableFiles(self._folder)), convert, on_progress)
        else:
            changes, derived = source.changes_since(earlier[0]), earlier[1]
            while step := list(islice(changes, _CHANGES_PER_STEP)):
                on_progress(1.0)
                for key, value in step:
                    derived.put(key, None if value is None else convert(key, value))
        self._tables = source, derived
        return derived.view()


def _convert_all(source: RowsView, derived: Rows, convert: Convert, on_progress: OnProgress) -> None:
    """Fill `derived`, which shares the files of the source if no row changes."""

    def converted() -> Iterator[tuple[Batch, bool]]:
        done = 0
        for keys, values in source.batches():
            on_progress(done / source.totals.rows)
            done += len(keys)
            new = list(map(convert, keys, values))
            kept = [value is not None for value in new]
            yield (list(compress(keys, kept)), [value for value in new if value is not None]), new != values

    def from_first_change(unchanged: int, first: Batch) -> Iterator[Batch]:
        yield from islice(source.batches(), unchanged)
        yield first
        yield from (batch for batch, _ in batches)

    for number, (batch, has_changed) in enumerate(batches := converted()):
        if has_changed:
            derived.load(each for each in from_first_change(number, batch) if each[0])
            return
    derived.adopt(source)
