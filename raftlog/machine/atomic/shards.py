"""Divides and inspects the state of an atomic class for splits and their checks, mostly without decoding values."""

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import compress, islice
from typing import Any, Final

from raftlog.machine.atomic.key_codec import END, FIRST, KeyCodec
from raftlog.machine.atomic.rows import Batch, RowsView
from raftlog.machine.atomic.store import STORE, Store
from raftlog.machine.shard_key import shard_of_key

_MAX_KEYS: Final = 100


class StoredState:
    """Divides and inspects an atomic instance's `Store` between calls. The methods raise LocalFailure."""

    def __init__(self, machine: object) -> None:
        self.store: Store = getattr(machine, STORE)

    @property
    def failure(self) -> str:
        """Why the file can no longer be trusted, or an empty string."""
        return self.store.file.failure

    def keep_rows(self, name: str, owns: Callable[[Any], bool]) -> None:
        """Remove the rows of a table whose shard keys `owns` denies."""
        self.store.store_standing()
        table = self.store.tables[name]
        if all(owns(table.type.keys.unpack_first(key)) for key, _ in table.rows.scan(FIRST, END)):
            return
        view = self._view(name)
        with closing(view.file):
            table.rows.load(_owned(view.batches(), table.type.keys, owns))

    def filter_restored_rows(self, name: str, owns: Callable[[Any], bool]) -> None:
        """Let the next restore of a table skip the rows whose shard keys `owns` denies."""
        self.store.row_filters[name] = partial(_owned, codec=self.store.tables[name].type.keys, owns=owns)

    def fingerprint(self, name: str) -> str:
        """Return a short text that changes with the content of a table or an attribute."""
        self.store.store_standing()
        table = self.store.tables.get(name)
        return str(hash(self.store.attributes.get(name)) if table is None else table.rows.totals)

    def sample(self, count: int) -> Iterator[object]:
        """Yield each attribute's value, and a dict with up to `count` evenly spaced rows of each table."""
        self.store.store_standing()
        for name, data in sorted(self.store.attributes.items()):
            yield self.store.decode_attribute(name, data)
        for table in self.store.tables.values():
            rows = islice(table.rows.scan(FIRST, END), 0, None, table.rows.count // count + 1)
            yield {table.type.keys.unpack(key): table.type.values.decode(data) for key, data in rows}

    def misplaced_rows(self, name: str, shard: int, shards: int) -> "MisplacedRows":
        """Return the watcher of a table's keys, which begins to watch at the first call."""
        table = self.store.tables[name]
        if not isinstance(watcher := table.rows.on_key, MisplacedRows):
            watcher = table.rows.on_key = MisplacedRows(table.type.keys, shard, shards)
        return watcher

    def capture_keys(self, name: str) -> Generator[list[bytes], None, None]:
        """Return the present keys of a table in batches, which any thread may read during later calls."""
        view = self._view(name)

        def read() -> Generator[list[bytes], None, None]:
            with closing(view.file):
                yield from (keys for keys, _ in view.batches())

        return read()

    def _view(self, name: str) -> RowsView:
        return self.store.tables[name].rows.view(self.store.file.view())


class MisplacedRows:
    """The first few keys of a table that belong to other shards. A scan must supply those from before the watcher."""

    def __init__(self, codec: KeyCodec, shard: int, shards: int) -> None:
        self._codec = codec
        self._shard = shard
        self._shards = shards
        self.keys: dict[bytes, Any] = {}
        """The decoded keys, by their stored form."""
        self.is_complete = False
        """Whether the table has no further misplaced keys."""
        self.changes = 0
        """How often a misplaced key was added or removed, which outdates a running scan."""

    def __call__(self, key: bytes, exists: bool) -> None:
        if self.is_misplaced(key):
            self.changes += 1
            if not exists:
                self.keys.pop(key, None)
            elif len(self.keys) < _MAX_KEYS:
                self.keys[key] = self._codec.unpack(key)
            else:
                self.is_complete = False

    def is_misplaced(self, key: bytes) -> bool:
        try:
            return shard_of_key(self._codec.unpack_first(key), self._shards) != self._shard
        except (TypeError, ValueError):  # no call can have such a key
            return False


def _owned(batches: Iterable[Batch], codec: KeyCodec, owns: Callable[[Any], bool]) -> Iterator[Batch]:
    for keys, values in batches:
        if any(kept := list(map(owns, map(codec.unpack_first, keys)))):
            yield list(compress(keys, kept)), list(compress(values, kept))
