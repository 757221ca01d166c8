"""`Index`: finds the rows of a table by their fields."""

import heapq
from collections.abc import Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Any, ClassVar, Never, Self, TypeVar, get_args, overload

from raftlog.machine.atomic.indexes.index_type import Declaration
from raftlog.machine.atomic.indexes.stored_index import StoredIndex
from raftlog.machine.atomic.indexes.upkeep import PendingEntries, TableIndexes, has_entry
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.store import Store, store_of
from raftlog.machine.atomic.table import Table
from raftlog.machine.atomic.transaction import ABSENT, StoredTable, scan
from raftlog.machine.shard_key import key_of_range
from raftlog.machine.tracking.key_lookups import running_scope
from raftlog.machine.values.serialization import MachineRefused

Parts = TypeVar("Parts", bound=tuple[object, ...])
type _Ranges = list[tuple[bytes, bytes]]


class Index[F, K, V]:
    """Finds the rows of a `Table` by one or more of their fields, and can keep those fields unique.

    Assign an index in the body of a `Machine`, with the types of the indexed value, of the table's keys and of its
    rows. raftlog keeps the index up to date, and builds it when you deploy the class (`raftlog docs tables`).

    - The rows must be of one dataclass, model, `Struct`, `NamedTuple` or `TypedDict`.
    - A field may be a `str`, `bytes`, `int`, `float`, `Decimal`, `bool`, `UUID`, `date`, `datetime` or enum, and may be
      optional. A number in place of a name stands for that part of the table's tuple keys.
    - With several fields, a value of the index is a tuple. Values sort like the keys of a table, with None first.
      Rows with equal values sort by their keys.
    - The rows are the table's own objects, so you may change them in place. A lookup sees all changes of the running
      call. To find those, each lookup examines the rows to which your code still refers.
    - A loop visits each row that matched at its start at most once. It skips a row that is removed, or whose indexed
      fields change, before the loop gets there.
    - Searching for a value of the wrong type raises `TypeError`. A command fails with `TypeError` if it stores NaN in
      an indexed field, and with `TableLimitExceeded` if the fields of a row exceed 4 KiB together.
    - Give all datetimes of a field a time zone, or none. A range that would compare both kinds raises `TypeError`.
    - `raftlog tables` hides an index on a field that has `repr=False` or begins with an underscore.
    - A subclass inherits the indexes, and removes one by setting its name to None.

    A command that ends with a duplicate in a `unique` index fails with `UniqueViolation`. Until then, duplicates may
    exist, so a command can swap two values. A migration is checked at its end too. As in SQL, a value that is or
    contains None is no duplicate.

    In a sharded state machine, an index has only the rows of its own shard. So a unique index needs a `Copied` table,
    or a `ByKey` table and the field 0, which is the shard key: `Index[...]("users", 0, "email", unique=True)`.

    Example:
        class Shop(Machine):
            orders: Table[int, Order]
            by_customer = Index[str, int, Order]("orders", "customer")

            @query
            def orders_of(self, customer: str) -> dict[int, Order]:
                return dict(self.by_customer.find(customer))
    """

    _is_raftlog_index: ClassVar[bool] = True
    _table: Table[Any, Any]

    def __init__(self, table: str, /, *fields: str | int, unique: bool = False) -> None:
        """Declare an index on the attribute `table`. Defining the class raises `MachineRefused` for a mistake."""
        self._arguments = Declaration(table, fields, bool(unique))
        self._name = ""

    def __set_name__(self, owner: type, name: str) -> None:
        if self._name not in ("", name):
            raise MachineRefused(f"{owner.__name__}.{name} is the index {self._name}: an index has one name")
        self._name = name

    def __get__(self, machine: object, owner: type | None = None) -> Self:
        if machine is None:
            return self
        bound = object.__new__(type(self))
        bound._arguments, bound._name = self._arguments, self._name
        if (store := store_of(machine)) is not None and (index := store.indexes.get(self._name)) is not None:
            bound._parts = store, store.tables[self._arguments.table], index
            bound._table = vars(machine)[self._arguments.table]
        return bound

    def __set__(self, machine: object, value: Never) -> None:
        raise AttributeError(f"{self._name} is an index, which follows its table: change the rows instead")

    def __repr__(self) -> str:
        table, fields, is_unique, _ = self._arguments
        return f"Index({', '.join(map(repr, (table, *fields)))}{', unique=True' * is_unique})"

    def __contains__(self, value: F) -> bool:
        """Return whether a row has this value. No row is decoded."""
        return any(self._entries(self._equal_to(value)))

    if not TYPE_CHECKING:  # type checkers must still reject these operations

        def __iter__(self, *_: object) -> Never:
            raise TypeError(
                f"{self._name} is an index, not a mapping: use `range()` for all rows, `count_range()` for their "
                "number, and `find(value)`, or `get(value)` in a unique index, for the rows with a value"
            )

        __len__ = __getitem__ = __iter__

        def __bool__(self) -> bool:
            return True

    def get(self, value: F, /) -> V | None:
        """Return the row with this value in a unique index, or None. A value with None identifies no row.

        Example:
            user = self.by_email.get("ann@example.com")
        """
        return next((row for _, row in self._rows(self._identified_by(value))), None)

    def key_of(self, value: F, /) -> K | None:
        """Return the key of the row that `get` would return, or None. No row is decoded."""
        _, table, index = self._parts
        keys = map(index.type.key_in, self._entries(self._identified_by(value)))
        return next(map(table.type.keys.unpack, keys), None)

    def find(self, value: F, /, *, after: K | None = None, reverse: bool = False) -> Iterator[tuple[K, V]]:
        """Iterate over the pairs of key and row with this value, in the order of the keys, reading them as you go.

        `after` is the last key of the previous page. Its row need not exist any more.

        Example:
            newest = dict(islice(self.by_customer.find("ann", reverse=True), 20))
        """
        ranges = self._equal_to(value)
        return self._rows(ranges if after is None else self._after(ranges, value, after, reverse), reverse)

    @overload
    def range(
        self: Index[Parts, K, V],
        start: tuple[object, ...] | None = None,
        stop: tuple[object, ...] | None = None,
        *,
        prefix: tuple[object, ...] | None = None,
        after: tuple[Parts, K] | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]: ...
    @overload
    def range(
        self,
        start: F | None = None,
        stop: F | None = None,
        *,
        prefix: F | None = None,
        after: tuple[F, K] | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]: ...
    def range(
        self,
        start: Any = None,
        stop: Any = None,
        *,
        prefix: Any = None,
        after: Any = None,
        reverse: bool = False,
    ) -> Iterator[tuple[K, V]]:
        """Iterate over the pairs of key and row with `start <= value < stop`, in the order of the index.

        `prefix` keeps the values that begin with a string or bytes, or with the first parts of a tuple. `start` and
        `stop` may be such parts too. As in SQL, a field that is None is neither below nor above a bound. `after` is
        the value and the key of the previous page's last row.

        Example:
            overdue = self.by_status_and_due.range(stop=("open", now), prefix=("open",))
        """
        ranges = self._between(start, stop, prefix)
        if after is not None:
            if not isinstance(after, tuple) or len(after) != 2:
                shown = self._parts[2].type.describe_argument(after)
                raise TypeError(f"`after` takes a tuple of the value and the key of a row, not {shown}")
            ranges = self._after(ranges, after[0], after[1], reverse)
        return self._rows(ranges, reverse)

    def count(self, value: F, /) -> int:
        """Return the number of rows with this value. No row is decoded, but the time grows with that number."""
        return self._count(self._equal_to(value))

    @overload
    def count_range(
        self: Index[Parts, K, V],
        start: tuple[object, ...] | None = None,
        stop: tuple[object, ...] | None = None,
        *,
        prefix: tuple[object, ...] | None = None,
    ) -> int: ...
    @overload
    def count_range(
        self, start: F | None = None, stop: F | None = None, *, prefix: F | None = None
    ) -> int: ...
    def count_range(self, start: Any = None, stop: Any = None, *, prefix: Any = None) -> int:
        """Return the number of rows that `range` would yield, like `count`."""
        return self._count(self._between(start, stop, prefix))

    def _declaration(self, *, with_types: bool) -> Declaration:
        types = get_args(getattr(self, "__orig_class__", None)) if with_types else ()
        return self._arguments._replace(types=types)

    @cached_property
    def _parts(self) -> tuple[Store, StoredTable, StoredIndex]:
        raise TypeError(
            f"only the commands and queries of a Machine that declares {self!r} in its body can search that index"
        )

    # -- selecting entries

    def _equal_to(self, value: Any) -> _Ranges:
        kind = self._parts[2].type
        start = kind.pack(parts := kind.parts_of(value, is_whole=True))
        return self._in_own_shard([(start, start + END)], parts)

    def _identified_by(self, value: Any) -> _Ranges:
        kind = self._parts[2].type
        if not kind.declared.is_unique:
            raise TypeError(f"{kind.place} is not unique, so a value may have several rows: use `find`")
        return [] if None in kind.parts_of(value, is_whole=True) else self._equal_to(value)

    def _between(self, start: Any, stop: Any, prefix: Any) -> _Ranges:
        kind = self._parts[2].type
        low, high = (FIRST, END) if prefix is None else kind.prefix_range(prefix)
        first, last = (() if each is None else kind.parts_of(each, is_whole=False) for each in (start, stop))
        low = max(low, kind.pack(first))
        high = high if stop is None else min(high, kind.pack(last))
        for other in (*kind.incomparable(first), *kind.incomparable(last)):
            if entry := next(self._entries([(other, other + END)]), None):
                raise TypeError(
                    f"the range of {kind.place} compares datetimes with and without a time zone: one is a bound, and "
                    f"the other is in the row with the key {kind.table.keys.unpack(kind.key_in(entry))!r:.200}. "
                    "Give all of them a time zone, as with `.replace(tzinfo=UTC)`"
                )
        ranges = []
        for gap_start, gap_stop in kind.none_ranges(last):
            ranges.append((low, min(high, gap_start)))
            low = max(low, gap_stop)
        owner = key_of_range(first, last, prefix=prefix if isinstance(prefix, tuple) else None)
        return self._in_own_shard([*ranges, (low, high)], owner)

    def _after(self, ranges: _Ranges, value: Any, key: Any, reverse: bool) -> _Ranges:
        _, table, index = self._parts
        entry = index.type.pack(index.type.parts_of(value, is_whole=True)) + table.type.keys.pack(key)
        if reverse:
            return [(start, min(stop, entry)) for start, stop in ranges]
        return [(max(start, entry + b"\0"), stop) for start, stop in ranges]

    def _in_own_shard(self, ranges: _Ranges, parts: tuple[Any, ...] | None) -> _Ranges:
        """Return `ranges`, unless they are empty because `parts` begin with the shard key of another shard."""
        _, table, index = self._parts
        if table.type.is_by_key:
            owner = parts if index.type.declared.fields[0] == 0 else None
            self._table._note_search(owner)
            if (
                (scope := running_scope()) is not None
                and scope.forbids(owner)
                and not any(self._entries(ranges))
            ):
                raise scope.shard.lookup_error(table.type.place, owner)
        return ranges

    # -- reading entries

    def _rows(self, ranges: _Ranges, reverse: bool = False) -> Iterator[tuple[K, V]]:
        store, table, index = self._parts
        unpack = store.keys_of(table).unpack
        for entry in self._entries(ranges, reverse):
            row = store.transaction.get(table, key := index.type.key_in(entry))
            # The loop's body may have changed this row since the last refresh.
            if row is not ABSENT and has_entry(index.type, table, key, row, entry):
                yield unpack(key), row

    def _entries(self, ranges: _Ranges, reverse: bool = False) -> Iterator[bytes]:
        self._refresh()
        stored = self._parts[2].table
        scans = [
            scan(lambda: self._pending().overlay, stored, start, stop, reverse=reverse)
            for start, stop in ranges
            if start < stop
        ]
        # A merge begins all scans at once, so a row cannot move into a scan that has yet to begin.
        yield from scans[0] if len(scans) == 1 else heapq.merge(*scans, reverse=reverse)

    def _count(self, ranges: _Ranges) -> int:
        if self._refresh().is_empty:
            return sum(self._parts[2].rows.count_between(start, stop) for start, stop in ranges)
        return sum(1 for _ in self._entries(ranges))

    def _refresh(self) -> PendingEntries:
        store, table, index = self._parts
        assert index.is_current, f"{index.type.place} has missed a replacement of its rows"
        store.transaction.check_no_lost_changes(index.type.place)
        if (pending := self._pending()).exposed:
            pending.refresh(table, store.transaction._open(table))
        return pending

    def _pending(self) -> PendingEntries:
        store, table, _ = self._parts
        assert isinstance(table.indexes, TableIndexes), "the table has this index"
        return table.indexes.pending(store.transaction, table)
