"""The `StateAccess` of atomic classes, which works on the `Store`, mostly without decoding rows."""

import weakref
from collections.abc import Callable, Collection, Generator, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import chain, islice
from typing import Any, Final, TypeVar

from raftlog.machine.atomic.indexes.stored_index import DerivedIndex, StoredIndex
from raftlog.machine.atomic.read_tracker import TableReadTracker
from raftlog.machine.atomic.records.derived_rows import DerivedRows, OnProgress
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.records.rows import Rows, RowsView
from raftlog.machine.atomic.store import STORE, Store
from raftlog.machine.atomic.table_stream import share_files
from raftlog.machine.atomic.transaction import Mode
from raftlog.machine.optional.leader_view import WatchesLeader
from raftlog.machine.optional.protocols import ReadsLogClock
from raftlog.machine.saving.attributes import as_plain_container
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.shard_key import shard_of_key
from raftlog.machine.state_kinds import (
    MisplacedRows,
    Preparation,
    ReadTracker,
    StateAccess,
    unwrapped_machine,
)
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.tracking.value_tree import estimate_size

_MAX_KEYS: Final = 100
_ROWS_AT_EACH_END: Final = 100
_TABLE_BYTES: Final = 512 << 10
"""The memory for the buffers and caches of tables, expressed in bytes of encoded state."""
_PUT_BYTES: Final = 512
"""The bytes that each changed row counts towards the next snapshot, in addition to those written to files."""
T = TypeVar("T")


class AtomicAccess(StateAccess):
    """The access to an instance whose tables are bytes between calls, as are its attributes at levels 10 and 11."""

    def __init__(self, machine: StateMachine) -> None:
        self.machine = machine
        self._inner: Any = unwrapped_machine(machine)
        self._store: Store = getattr(self._inner, STORE)

    def read(self, work: Callable[[], T]) -> T:
        return super().read(partial(self._store.run, self._inner, Mode.QUERY, work))

    def track_reads(self) -> ReadTracker:
        # Such a class can read more than its store.
        is_opaque = isinstance(self._inner, ReadsLogClock | WatchesLeader)
        return ReadTracker() if is_opaque else TableReadTracker(self._store)

    def values(self) -> dict[str, Any]:
        values = {name: getattr(self._inner, name, None) for name in self._inner._state.names}
        return values | {name: self._outer_rows(name) for name in self._store.tables}

    def sample_row_keys(self) -> Iterable[list[Any]]:
        return (list(self._outer_rows(name)) for name in self._store.tables)

    def _outer_rows(self, name: str) -> dict[Any, Any]:
        rows = getattr(self._inner, name).items()
        last = list(islice(reversed(rows), _ROWS_AT_EACH_END)) if len(rows) > _ROWS_AT_EACH_END else []
        return dict(chain(islice(rows, _ROWS_AT_EACH_END), reversed(last)))

    def sample(self, count: int) -> Iterator[object]:
        self._store.store_standing()
        for name, data in sorted(self._store.attributes.items()):
            yield self._store.decode_attribute(name, data)
        yield from (value for _, value in sorted(self._live().items()))
        for table in self._store.tables.values():
            rows = islice(table.rows.scan(FIRST, END), 0, None, table.rows.count // count + 1)
            yield {table.type.keys.unpack(key): table.type.values.decode(data) for key, data in rows}

    def fingerprint(self, name: str) -> str:
        self._store.store_standing()
        table = self._store.tables.get(name)
        if name in self._live():
            return super().fingerprint(name)
        return str(hash(self._store.attributes.get(name)) if table is None else table.rows.totals)

    def _live(self) -> dict[str, Any]:
        """Return the attributes that are objects between calls, except for the tables."""
        members = vars(self._inner)
        return {name: members[name] for name in self._inner._state.codecs if name in members}

    def live_values(self, names: Iterable[str]) -> dict[str, Any]:
        return {
            name: getattr(self._inner, name) for name in names if name in (*self._store.tables, *self._live())
        }

    def decoders(self, names: Iterable[str]) -> dict[str, Callable[[], Any]]:
        decode, stored = self._store.decode_attribute, self._store.attributes
        return {name: partial(decode, name, stored[name]) for name in names if name in stored}

    @contextmanager
    def intercept_codecs(self, decode: Callable[..., Any], encode: Callable[..., bytes]) -> Iterator[None]:
        store: Any = self._store
        store.decode_attribute = partial(decode, store.decode_attribute)
        store.encode_attribute = partial(encode, store.encode_attribute)
        try:
            yield
        finally:
            del store.decode_attribute, store.encode_attribute

    def check_savable(self, make: Callable[[], StateMachine]) -> None:
        for name, value in self.values().items():
            if name in self._store.tables:
                for row in value.values():
                    self._store.tables[name].type.values.to_store(row, is_strict=True)
            elif self._store.has_attributes:
                self._store.encode_attribute(name, value, True)
            else:
                self._inner._state.codecs[name].to_store(as_plain_container(value), is_strict=True)

    @property
    def failure(self) -> str:
        return self._store.files.failure

    @property
    def replay_cost(self) -> int:
        puts = sum(rows.version for rows in self._store.all_rows.values())
        return self._store.files.written + puts * _PUT_BYTES

    def table_sizes(self) -> dict[str, tuple[int, int]]:
        return {name: (rows.count, rows.size) for name, rows in self._store.all_rows.items()}

    def index_names(self) -> frozenset[str]:
        return frozenset(self._store.indexes)

    def digested_size(self, estimate: int) -> int:
        return self._attribute_bytes(estimate)  # each table has a running digest

    def _attribute_bytes(self, estimate: int) -> int:
        if self._store.has_attributes:
            return sum(map(len, self._store.attributes.copy().values()))
        return (
            min(estimate, sum(map(estimate_size, self._live().values()))) if self._store.tables else estimate
        )

    def resident_size(self, estimate: int) -> int:
        if not self._store.tables:
            return estimate
        return min(estimate, _TABLE_BYTES + self._attribute_bytes(estimate))

    def keep_rows(self, names: Collection[str], owns: Callable[[Any], bool]) -> None:
        for name in filter(self._store.tables.__contains__, names):
            self._store.store_standing()
            rows = self._store.tables[name].rows
            if self._store.filtered.pop(name, None) != (owns, rows.totals):
                rows.adopt(_divide(name, owns, None, self._store, partial(Rows.adopt, view=rows.view())))
        self._store.rebuild_indexes()

    def filter_restored_rows(
        self, names: Collection[str], owns: Callable[[Any], bool], preparation: Preparation | None = None
    ) -> None:
        for name in filter(self._store.tables.__contains__, names):
            self._store.row_filters[name] = partial(_divide, name, owns, preparation)
            if preparation is None:
                continue
            for index in self._store.indexes_of(name):
                kind = index.type
                derived = preparation.tables.setdefault((kind, owns), DerivedIndex(kind, preparation.folder))
                index.prepared = partial(_divide_index, derived, partial(preparation.on_progress, kind.place))

    def misplaced_rows(self, names: Collection[str], shard: int, shards: int) -> dict[str, MisplacedRows]:
        watchers: dict[str, MisplacedRows] = {}
        for name in filter(self._store.tables.__contains__, names):
            rows = self._store.tables[name].rows
            if not isinstance(rows.on_key, _KeyWatcher):
                rows.on_key = _KeyWatcher(self._store, name, shard, shards)
            watchers[name] = rows.on_key
        return watchers

    def pieces_with_files(self, view: Any) -> Iterator[bytes | SharedFile] | None:
        # A wrapper's view has a form of its own.
        parts = view.values() if self.machine is self._inner else ()
        has_files = any(isinstance(part, RowsView) and part.index.files for part in parts)
        return self._inner._state.pieces_with_files(view) if has_files else None

    def expect_own_snapshot(self) -> None:
        self._store.restores_own_rows = True

    def release(self) -> None:
        if self._store.tables:
            self._store.close()


class _KeyWatcher:
    """Implements `MisplacedRows`."""

    def __init__(self, store: Store, name: str, shard: int, shards: int) -> None:
        self._store: Store = weakref.proxy(store)  # a reference cycle would delay the removal of the files
        self._name = name
        self._codec = store.tables[name].type.keys
        self._shard = shard
        self._shards = shards
        self.keys: dict[bytes, Any] = {}
        self.is_complete = False
        self.changes = 0

    def scan(self) -> Generator[list[bytes]]:
        view = self._store.tables[self._name].rows.view()
        return (list(filter(self._is_misplaced, keys)) for keys, _ in view.batches())

    def __call__(self, key: bytes, exists: bool) -> None:
        if self._is_misplaced(key):
            self.changes += 1
            if not exists:
                self.keys.pop(key, None)
            elif len(self.keys) < _MAX_KEYS:
                self.keys[key] = self._codec.unpack(key)
            else:
                self.is_complete = False

    def _is_misplaced(self, key: bytes) -> bool:
        try:
            return shard_of_key(self._codec.unpack_first(key), self._shards) != self._shard
        except TypeError, ValueError:  # no call can have such a key
            return False


def _divide(
    name: str,
    owns: Callable[[Any], bool],
    preparation: Preparation | None,
    store: Store,
    load: Callable[[Rows], None],
) -> RowsView:
    """Return the rows with an owned shard key, among those that `load` supplies for a table."""
    place, unpack = store.tables[name].type.place, store.tables[name].type.keys.unpack_first
    ahead = preparation or Preparation(store.files.folder, lambda table, share: None)
    derived: DerivedRows = ahead.tables.setdefault((store.tables[name].type, owns), DerivedRows(ahead.folder))
    view = derived.update(
        load, lambda key, value: value if owns(unpack(key)) else None, partial(ahead.on_progress, place)
    )
    if preparation is not None:
        list(share_files(view))  # or each copy would compute the checksums again
    store.filtered[name] = owns, view.totals
    return view


def _divide_index(derived: DerivedIndex, on_progress: OnProgress, rows: RowsView) -> StoredIndex:
    index = derived.update(rows, on_progress)
    list(share_files(index.rows.view()))  # as in `_divide`
    return index
