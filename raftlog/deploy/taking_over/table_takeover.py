"""The part of a `Takeover` that streams rows into tables. Only a class with tables imports this module."""

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from raftlog.machine.atomic.conversion import batches_of_dict, convert_row, needs_conversion
from raftlog.machine.atomic.indexes.stored_index import DerivedIndex, IndexRejected
from raftlog.machine.atomic.records.derived_rows import DerivedRows, OnProgress
from raftlog.machine.atomic.records.rows import Rows
from raftlog.machine.atomic.store import store_of
from raftlog.machine.atomic.table_stream import SavedRows, TableHead
from raftlog.machine.saving.stream_format import SnapshotRefused
from raftlog.machine.state_machine import StateMachine


class RowChecks(Protocol):
    """Records what a converted row has lost."""

    def check_row(
        self, table: str, key: object, old: bytes, new: bytes, again: Callable[[], bytes]
    ) -> None: ...

    def has_changed_meaning(self, table: str) -> bool: ...

    def check_key(self, table: str, old: bytes, new: bytes) -> None: ...


class TableTakeover:
    """Loads and checks the tables of one class from snapshots of one other code.

    Rows of unchanged types stay in their files. Other rows are converted in the first rehearsal. Later rehearsals and
    the crossing convert only those that have changed since. Indexes are kept or built in the same way.
    """

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._rehearsed: dict[str, DerivedRows] = {}
        self._rehearsed_indexes: dict[str, DerivedIndex] = {}
        self._index_contents: dict[str, object] = {}

    def load(
        self,
        machine: StateMachine,
        name: str,
        saved: msgspec.Raw | tuple[TableHead, SavedRows],
        checks: RowChecks,
        on_progress: OnProgress,
        *,
        is_rehearsal: bool,
    ) -> None:
        """Fill a table from an encoded dict, or from the head and rows of a table."""
        store = store_of(machine)
        assert store is not None, f"{name} is a table"
        assert machine._state is not None, f"{name} is a table"
        store.store_standing()
        table, hint = store.tables[name], machine._state.saved_types[name]

        def convert(packed: bytes, old: bytes) -> bytes:
            key, _, new = convert_row(table.type, packed, old)
            checks.check_row(name, key, old, new, lambda: convert_row(table.type, packed, old)[2])
            return new

        load: Callable[[Rows], None]
        if isinstance(saved, msgspec.Raw):
            batches = batches_of_dict(table.type, hint, saved, partial(checks.check_key, name))
            load = partial(Rows.load, batches=batches)
        else:
            head, load = saved[0], saved[1].load_into
            self._index_contents[name] = saved[1].index_content
            if not needs_conversion(table.type, head.signature) and not checks.has_changed_meaning(name):
                load(table.rows)
                return
        derived = self._rehearsed.get(name) or DerivedRows(self._folder)
        if is_rehearsal:
            self._rehearsed[name] = derived
        table.rows.adopt(derived.update(load, convert, on_progress))

    def offer_index(self, machine: StateMachine, head: TableHead, saved: SavedRows) -> None:
        """Keep a saved index if it fits the class and the loaded tables."""
        store = store_of(machine)
        assert store is not None, "the class has indexes"
        self._index_contents[head.name] = saved.index_content
        store.offer_index(head.name, head.signature, saved.load_into)

    def build_indexes(
        self, machine: StateMachine, on_progress: Callable[[str, float], None], *, is_rehearsal: bool
    ) -> None:
        """Build the indexes that the snapshot has not supplied. Raises SnapshotRefused."""
        store = store_of(machine)
        assert store is not None, "the class has indexes"
        for name, index in store.indexes.items():
            derived = self._rehearsed_indexes.get(name) or DerivedIndex(index.type, self._folder)
            if index.is_current:
                # A conversion that has changed no row so far may still change one before the crossing.
                if is_rehearsal and index.type.declared.table in self._rehearsed:
                    derived.start_from(index)
                    self._rehearsed_indexes[name] = derived
                continue
            if is_rehearsal:
                self._rehearsed_indexes[name] = derived
            index.prepared = partial(derived.update, on_progress=partial(on_progress, name))
            try:
                index.rebuild()
                index.check_unique()
            except IndexRejected as error:
                raise SnapshotRefused(
                    f"{error}. Correct those rows while the previous release serves, or change the index. After a "
                    "restore, first restore the backup with the class that wrote it, and correct the rows there"
                ) from None
