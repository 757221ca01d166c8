"""`AtomicState`: the snapshots and migrations of an atomic class.

Without tables, a snapshot is that of any class with annotated attributes. `table_stream` has the formats with tables.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import GenericAlias
from typing import Any, get_args

import msgspec

from raftlog.machine.atomic.access import AtomicAccess
from raftlog.machine.atomic.conversion import batches_of_dict, convert_row, encode_as_dict, needs_conversion
from raftlog.machine.atomic.indexes.index_type import Declaration, IndexType
from raftlog.machine.atomic.records.rows import Batch, Rows, RowsView
from raftlog.machine.atomic.store import STORE, Store, store_of
from raftlog.machine.atomic.table_stream import (
    Chunks,
    SavedRows,
    TableHead,
    read_saved,
    write_files,
    write_rows,
)
from raftlog.machine.atomic.transaction import Mode, TableType
from raftlog.machine.atomic.value_codec import ValueCodec
from raftlog.machine.saving.attributes import MIGRATION_ADVICE, ClassState
from raftlog.machine.saving.plain_data import Encoded
from raftlog.machine.saving.shared_file import SharedFile
from raftlog.machine.tracking.state import untracked
from raftlog.machine.values.codec import Mismatch
from raftlog.machine.values.renames import StoredKeys
from raftlog.machine.values.serialization import MachineRefused
from raftlog.machine.values.type_tree import UnsupportedType, is_table

_encode = msgspec.msgpack.Encoder().encode


class AtomicState(ClassState):
    """Saves the attributes of an atomic class. `names` includes the tables, and `saved_types` has them as dicts."""

    access = AtomicAccess

    def __init__(
        self, owner: str, hints: Mapping[str, Any], keys: StoredKeys, indexes: Mapping[str, Declaration]
    ) -> None:
        for name in filter(hints.__contains__, indexes):
            raise MachineRefused(
                f"the index {owner}.{name} is no part of the state, so it takes no annotation: write "
                f"`{name} = Index[value type, key type, row type](...)`"
            )
        types = {name: get_args(hint) for name, hint in hints.items() if is_table(hint)}
        self.tables: dict[str, TableType] = {}
        for name, arguments in types.items():
            try:
                if not arguments:
                    raise UnsupportedType("needs the types of its keys and values, as in Table[str, int]")
                self.tables[name] = TableType(f"{owner}.{name}", *arguments)
            except UnsupportedType as error:
                raise MachineRefused(f"the table '{name}' of {owner} {error}") from None
        super().__init__(
            owner, {**hints, **{name: GenericAlias(dict, each) for name, each in types.items()}}, keys
        )
        self.table_names = tuple(self.tables)
        self.live_names = self.with_sets = ()
        self.codecs = {name: self._codec_of(name) for name in self.names if name not in self.tables}
        self._encoders, self._without_zones = {name: codec.encode for name, codec in self.codecs.items()}, {}
        self.indexes: dict[str, IndexType] = {}
        """The indexes by their names in views and snapshots."""
        for name, declared in indexes.items():
            self._add_index(name, declared)
        self.indexes = dict(sorted(self.indexes.items()))
        self.index_names = tuple(indexes)

    def _add_index(self, name: str, declared: Declaration) -> None:
        if (table := declared.table) not in self.table_names:
            raise MachineRefused(
                f"the index {self._owner}.{name} is on {table!r}, which is not the name of a Table of this class: "
                f"it has {', '.join(map(repr, self.tables)) or 'none'}"
            )
        index = IndexType(
            self._owner, name, declared, self.tables[table], self.saved_types[table], self.keys.key_of(table)
        )
        if (first := self.indexes.setdefault(index.stored_name, index)) is not index:
            raise MachineRefused(f"the index {index.place} is the same as {first.name}: remove one of them")

    def why_unfit_for_shards(self) -> str | None:
        for index in self.indexes.values():
            if not index.fits_shards:
                return (
                    f"the index {index.place} is unique, but a shard cannot see the rows of other shards. To make "
                    f"values unique for each shard key, give {index.table.place} the mark ByKey and tuples as keys, "
                    "and begin the index with the field 0. Otherwise, remove `unique=True`"
                )
        return None

    def _codec_of(self, name: str) -> ValueCodec:
        return ValueCodec(f"{self._owner}.{name}", self.saved_types[name], takes_none=True)

    def view(self, machine: object, *, has_more: bool = False) -> dict[str, Any]:
        """Return a view of the attributes, and a `RowsView` of each table and index, without reading any row."""
        store: Store = getattr(machine, STORE)
        store.store_standing()
        self._check_attributes(machine, has_more=has_more, stored=(*store.attributes, *store.tables))
        if store.has_attributes:
            attributes = {name: Encoded(store.attributes[name]) for name in self.codecs}
        else:
            attributes = self._view_of({name: vars(machine)[name] for name in self.codecs})
        view = {
            name: store.tables[name].rows.view() if name in self.tables else attributes[name]
            for name in self.names
        }
        for stored_name, kind in self.indexes.items():
            assert store.indexes[kind.name].is_current, f"{kind.place} has missed a replacement of its rows"
            view[stored_name] = store.indexes[kind.name].rows.view()
        return view

    def pieces(self, view: Mapping[str, Any]) -> Iterator[bytes]:
        """Encode a view with its live rows. Raises LocalFailure if a file is damaged."""
        heads, attributes, tables = self._divided(view)
        if tables:
            yield from write_rows(heads, b"".join(attributes), map(RowsView.batches, tables))
        else:
            yield from attributes

    def pieces_with_files(self, view: Mapping[str, Any]) -> Iterator[bytes | SharedFile]:
        """Encode a view with references to the files of its tables. Raises LocalFailure."""
        heads, attributes, tables = self._divided(view)
        yield from write_files(heads, b"".join(attributes), tables)

    def _divided(self, view: Mapping[str, Any]) -> tuple[list[TableHead], Iterator[bytes], list[RowsView]]:
        tables = {name: value for name, value in view.items() if isinstance(value, RowsView)}
        heads = [
            TableHead(self.keys.key_of(name), self.tables[name].signature, rows.totals)
            if (index := self.indexes.get(name)) is None
            else TableHead(name, index.signature(tables[index.declared.table].totals), rows.totals)
            for name, rows in tables.items()
        ]
        attributes = super().pieces({name: value for name, value in view.items() if name not in tables})
        return heads, attributes, list(tables.values())

    def summary(self, view: Mapping[str, Any], *, with_indexes: bool = True) -> dict[str, Any]:
        return {
            name: Encoded(_encode(value.totals)) if name in self.tables or name in self.indexes else value
            for name, value in view.items()
            if with_indexes or name not in self.indexes
        }

    def restore(self, machine: object, chunks: Chunks, version: int = 1) -> None:
        """Set a new instance's state from a snapshot, which may have a dict in place of a table, or the reverse."""
        store: Store = getattr(machine, STORE)
        generations = [table.rows.generation for table in store.tables.values()]
        self._load(machine, chunks)
        # A takeover restores single attributes while it loads the tables, and builds the indexes itself.
        if generations != [table.rows.generation for table in store.tables.values()]:
            store.rebuild_indexes()
            store.check_unique()

    def _load(self, machine: object, chunks: Chunks) -> None:
        """Restore attributes and tables, and those indexes that need no build."""
        store: Store = getattr(machine, STORE)
        store.store_standing()
        saved, name, values = read_saved(chunks), "", {}

        def restore_attribute(data: bytes) -> None:
            if store.has_attributes:
                store.attributes[name] = store.encode_attribute(name, store.decode_attribute(name, data))
            else:
                values[name] = data

        try:
            for name, data in self.keys.by_name(saved.attributes).items():
                if name in self.tables:
                    rows = batches_of_dict(self.tables[name], self.saved_types[name], data)
                    store.tables[name].rows.load(self._converted(name, None, rows))
                elif name in self.codecs:
                    restore_attribute(bytes(data))
            for head, batches in saved.tables:
                if head.is_index:
                    store.offer_index(head.name, head.signature, batches.load_into)
                elif (name := self.keys.name_of(head.name)) in self.codecs:
                    restore_attribute(
                        b"".join(encode_as_dict(head.totals.rows, batches, self.saved_types[name]))
                    )
                elif name in self.tables:
                    self._restore_table(store, head._replace(name=name), batches)
        except (msgspec.ValidationError, TypeError) as error:
            raise msgspec.ValidationError(f"{Mismatch.at(name, error)}{MIGRATION_ADVICE}") from None
        if values:
            self.assign_restored(machine, self.decode(self.join_attributes(values)))

    def _restore_table(self, store: Store, head: TableHead, saved: SavedRows) -> None:
        table = store.tables[head.name]
        # Only the feature levels that share files ensure that a hook leaves its own stored rows unchanged.
        is_own = store.restores_own_rows and saved.is_in_files and head.signature == table.type.signature
        if (select := store.row_filters.pop(head.name, None)) is not None:
            view = select(store, saved.load_into)
            saved = SavedRows(view.totals, view)
        if is_own or not needs_conversion(table.type, head.signature):
            saved.load_into(table.rows)
        else:
            table.rows.load(self._converted(head.name, head.signature, saved))

    def _converted(self, name: str, signature: int | None, batches: Iterable[Batch]) -> Iterable[Batch]:
        """Return rows as this class would have written them."""
        if not needs_conversion(table := self.tables[name], signature):
            return batches
        return (
            (keys, [convert_row(table, *row)[2] for row in zip(keys, values, strict=True)])
            for keys, values in batches
        )

    def change(self, machine: object, work: Callable[..., object], *args: object, old: object = None) -> None:
        store: Store = getattr(machine, STORE)

        def run() -> None:
            if (source := store_of(old)) is not None:
                store.transaction.predecessor = source.transaction
            work(*args)

        with untracked(machine):
            store.run(machine, Mode.BULK, run)
        store.check_unique()

    def copy_from(self, machine: object, before: ClassState, old: object) -> None:
        store: Store = getattr(machine, STORE)
        names = self.same_typed(before)
        sources = {name: self.source_of(name, before) for name in names}
        tables = [name for name in names if name in self.tables and sources[name] in before.table_names]
        self._load(machine, self._copied(before, old, [name for name in names if name not in tables]))
        for name in tables:
            store.tables[name].rows.adopt(before.view(old)[sources[name]])
        if self.indexes and (source := store_of(old)) is not None:
            for index in source.indexes.values():
                signature = index.type.signature(index.source.totals)
                store.offer_index(
                    index.type.stored_name, signature, partial(Rows.adopt, view=index.rows.view())
                )
        store.rebuild_indexes()
        if not hasattr(machine, "migrate"):  # which may still remove duplicates
            store.check_unique()

    def encode_attributes(self, machine: object, names: Sequence[str]) -> Iterator[bytes]:
        view = self.view(machine)
        for name in self.tables.keys() & names:
            view[name] = Encoded(self._codec_of(name).encode(dict(getattr(machine, name).items())))
        return self.pieces({name: view[name] for name in names})

    def encode_attribute(self, machine: object, name: str) -> bytes:
        store: Store = getattr(machine, STORE)
        store.store_standing()
        if name in self.tables:
            return _encode(store.tables[name].rows.totals)
        return (
            store.attributes.get(name, b"")
            if store.has_attributes
            else super().encode_attribute(machine, name)
        )

    def check_saves(self, machine: object) -> None:
        store: Store = getattr(machine, STORE)
        store.store_standing()
        self._check_attributes(machine, has_more=False, stored=(*store.attributes, *store.tables))

    def difference(self, original: object, restored: object) -> str | None:
        return None  # rows are nothing but their bytes, and each commit has checked the attributes

    def first_difference(
        self, ours: Sequence[bytes], theirs: Sequence[bytes]
    ) -> tuple[str, object, object] | None:
        """Return the first attribute or row that differs between two snapshots that fit into memory."""
        left, right = read_saved(ours), read_saved(theirs)
        if found := super().first_difference([_encode(left.attributes)], [_encode(right.attributes)]):
            return found
        for (head, batches), (_, others) in zip(left.tables, right.tables, strict=True):
            if head.is_index:
                continue
            table = self.tables[name := self.keys.name_of(head.name)]
            first, second = (
                dict(row for batch in side for row in zip(*batch, strict=True)) for side in (batches, others)
            )
            if differing := first.items() ^ second.items():
                key = min(differing)[0]
                here, there = (
                    table.values.decode(rows[key]) if key in rows else _Missing() for rows in (first, second)
                )
                return f"{name}[{table.keys.unpack(key)!r}]", here, there
        return None


class _Missing:
    def __repr__(self) -> str:
        return "missing"
