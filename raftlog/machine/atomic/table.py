"""`Table`: a typed, ordered mapping on disk."""

from collections.abc import (
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    KeysView,
    Mapping,
    MutableMapping,
    ValuesView,
)
from functools import cached_property, partial
from itertools import islice
from typing import Any, Self, TypeVar, get_args, overload

from raftlog.machine.atomic import limits
from raftlog.machine.atomic.limits import MAX_KEY_BYTES, ROW_OVERHEAD, TableLimitExceeded
from raftlog.machine.atomic.records.key_codec import END, FIRST
from raftlog.machine.atomic.store import Store
from raftlog.machine.atomic.transaction import ABSENT, Mode, StoredTable, TableType, Transaction, scan
from raftlog.machine.shard_key import key_of_range
from raftlog.machine.tracking.key_lookups import check_miss, running_scope
from raftlog.past.levels import RELEASE_0_6

Parts = TypeVar("Parts", bound=tuple[object, ...])
_SHOWN_ROWS = 5


class Table[K, V](MutableMapping[K, V]):
    """A mapping that is sorted by key and kept on disk, so that it may be larger than memory.

    Annotate a table in the body of a `Machine`, and use it like a dict. It starts empty (`raftlog docs tables`).

    - Keys are `str`, `bytes`, `int`, `float`, `Decimal`, `bool`, `UUID`, `date`, `datetime`, enums, or tuples of
      these. Values may have every type that an attribute may have.
    - You may change a value in place. Within a call, a key has one object. Afterwards that object is a mere copy.
    - You may change a table during a loop, which visits the keys that existed at its start and still exist.
    - `copy()` and `|` return a dict in memory, for a table of up to 64 MiB.
    - A key may have 4 KiB, a row 16 MiB, and the changes of a command 64 MiB (`TableLimitExceeded`).
    - A table must be an attribute of its own, not a part of a value, an argument or a result: return a `copy()`.
    - Assigning a mapping to the attribute replaces all rows, and using the replaced table raises `TypeError`.
    - `len` reads no rows. An `Index` finds rows by their fields.
    - Between calls, a unit test may read and change the rows of a plain instance directly.
    - `Table[int, Order]()` creates a table without a state machine, for tests.

    Rules for keys:

    - Keys sort as in Python, enums by value, and tuples part by part. `reversed` works on a table and on its views.
    - Storing a key of the wrong type, or NaN, raises `TypeError`. A lookup finds no such key.
    - Equal numbers are one key, which comes back in its shortest form: `Decimal("19.90")` as `Decimal("19.9")`.
    - Naive `datetime` keys sort first, and the others come back in UTC. A range cannot compare both kinds.

    Rules for values:

    - Aliases end with the call: after `self.orders[2] = self.orders[1]`, the next call finds two copies.
    - The next call finds the annotated type. A tuple under `list[int]` becomes a list, and a `Counter` or
      `defaultdict` in a row becomes a `dict`.
    - A value that does not fit, such as a subclass of the annotated class, fails the command with a `TypeError`.
    - `__post_init__` runs whenever a value is decoded, so it must leave a finished object unchanged. pydantic's
      validators and `model_post_init` do not run again.
    - Only fields are stored, including a model's private attributes and extras. A cache, or an attribute that
      `__post_init__` sets, lasts until the call ends. Setting any other attribute fails the command.

    A long loop frees the unchanged rows that your code no longer refers to, whereas `list(table.values())` holds them
    all. A call keeps up to 64 MiB of changes that are not stored, such as a query's. Beyond that, fetching such a row
    again raises `TypeError`.

    Every read verifies a checksum, and a node verifies all files in the background, about once an hour. A damaged
    file never becomes a command's result, even if your code catches the exception: the node rebuilds its state.

    Example:
        class Shop(Machine):
            orders: Table[str, Order]

            @command
            def pay(self, id: str) -> None:
                self.orders[id].paid = True
    """

    _is_raftlog_table = True

    def __init__(self, rows: Mapping[K, V] | Iterable[tuple[K, V]] = (), /) -> None:
        """Create rows to assign to an attribute. For a table by itself, name its types: `Table[str, int]()`."""
        self._initial: dict[K, V] | None = dict(rows)

    @classmethod
    def _of(cls, store: Store, name: str) -> Self:
        table = cls()
        table._initial, table._parts = None, (store, store.tables[name])
        return table

    @cached_property
    def _parts(self) -> tuple[Store, StoredTable]:
        if self._initial is None:
            raise TypeError(
                "this table's rows are gone, because its attribute was assigned: copy them first, as in "
                "`batch = dict(self.pending)`"
            )
        if not (types := get_args(getattr(self, "__orig_class__", None))):
            raise TypeError(
                "this table has no types: annotate it in a Machine, or create it as Table[str, int]()"
            )
        store = Store({}, {"": TableType("Table", *types)})
        store.store_standing()  # there is no `__init__` whose rules would have to stay
        self._of(store, "").update(self._initial or {})
        self._initial = None
        return store, store.tables[""]

    def __getitem__(self, key: K) -> V:
        store, table = self._parts
        try:
            packed = table.type.keys.pack(key)
        except TypeError:
            hash(key)  # like a dict, reject a list, and find no key of another type
            raise KeyError(key) from None
        value: V = store.transaction.get(table, packed)
        if value is ABSENT:
            if table.type.is_by_key:
                check_miss(table.type.place, key)
            raise KeyError(key)
        return value

    def __contains__(self, key: object) -> bool:
        store, table = self._parts
        try:
            packed = table.type.keys.pack(key)
        except TypeError:
            hash(key)
            return False
        if not (exists := store.transaction.has(table, packed)) and table.type.is_by_key:
            check_miss(table.type.place, key)
        return exists

    def __setitem__(self, key: K, value: V) -> None:
        store, table = self._parts
        try:
            packed = table.type.keys.pack(key)
        except TypeError as error:
            raise TypeError(f"{table.type.place}: {error}") from None
        if (size := len(packed) - 1) > MAX_KEY_BYTES:
            raise TableLimitExceeded(table.type.place, "key", size, MAX_KEY_BYTES)
        store.transaction.set(table, packed, value)

    def __delitem__(self, key: K) -> None:
        if key not in self:
            raise KeyError(key)
        self[key] = ABSENT

    def __len__(self) -> int:
        store, table = self._parts
        return store.transaction.count(table)

    def __iter__(self) -> Iterator[K]:
        return self._keys(reverse=False)

    def __reversed__(self) -> Iterator[K]:
        return self._keys(reverse=True)

    def __eq__(self, other: object) -> bool:
        # `Mapping` would load all rows, even for `table == {}`.
        if isinstance(other, Mapping) and self._can_copy() and len(self) != len(other):
            return False
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]

    def __or__(self, other: dict[K, V] | Table[K, V]) -> dict[K, V]:
        if not self._can_merge(other):
            return NotImplemented
        return self._as_dict() | (other.copy() if isinstance(other, Table) else dict(other))

    def __ror__(self, other: dict[K, V]) -> dict[K, V]:
        if not self._can_merge(other):
            return NotImplemented
        return other | self._as_dict()

    def __ior__(self, rows: Mapping[K, V] | Iterable[tuple[K, V]]) -> Self:
        self.update(rows)
        return self

    def __repr__(self) -> str:
        rows = self if self._initial is None else self._initial
        shown = [f"{key!r}: {value!r}" for key, value in islice(rows.items(), _SHOWN_ROWS)]
        more = [f"and {len(rows) - len(shown):,} more"] * (len(rows) > len(shown))
        return f"Table({{{', '.join(shown + more)}}})"

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy and pickle the rows as a dict. A copy must not write to the state."""
        return dict, (list((self if self._initial is None else self._initial).items()),)

    @overload
    def range(
        self: Table[Parts, V],
        start: tuple[object, ...] | None = None,
        stop: tuple[object, ...] | None = None,
        *,
        prefix: tuple[object, ...] | None = None,
        reverse: bool = False,
    ) -> Iterator[tuple[Parts, V]]: ...
    @overload
    def range(
        self, start: K | None = None, stop: K | None = None, *, prefix: K | None = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]: ...
    def range(
        self, start: Any = None, stop: Any = None, *, prefix: Any = None, reverse: bool = False
    ) -> Iterator[tuple[Any, V]]:
        """Iterate over the pairs of key and value with `start <= key < stop`, reading them only as you go.

        `prefix` keeps the keys that begin with a string, with bytes, or with the first parts of a tuple. `start` and
        `stop` may be such parts too. Parts must match completely: `("an",)` does not find `("ann", 1)`. `reverse`
        yields the same rows, from the greatest key down.

        Example:
            newest = list(islice(self.messages.range(prefix=(room,), reverse=True), 20))
        """
        return self._range(start, stop, prefix, reverse=reverse, with_keys=True)

    @property
    def copy(self) -> Callable[[], dict[K, V]]:
        """`copy()` returns the rows as a dict. As with `dict.copy`, the values are the table's own objects.

        The call raises `TableLimitExceeded` if the table has more than 64 MiB.

        Example:
            batch = self.pending.copy()
            self.pending.clear()
        """
        if not self._can_copy():  # a property, so that even `hasattr` replays as it ran
            raise AttributeError(
                f"Table.copy needs feature level {RELEASE_0_6}: upgrade all members, or write dict(table)"
            )
        return self._as_dict

    def keys(self) -> _Keys[K]:
        return _Keys(self)

    def items(self) -> _Items[K, V]:
        return _Items(self)

    def values(self) -> _Values[V]:
        return _Values(self)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the row with the greatest key. Raises KeyError if the table is empty."""
        for key in reversed(self):
            return key, self.pop(key)
        raise KeyError("the table is empty")

    def clear(self) -> None:
        """Remove all rows. Each row counts towards the limit for a command's changes."""
        store, table = self._parts
        for key in self._scan(FIRST, END, reverse=False):
            store.transaction.set(table, key, ABSENT)

    def _note_search(self, key: object) -> None:
        """Let the check of a split see that an index searches the rows of one shard key, or with None all rows."""

    def _can_copy(self) -> bool:
        """Return False where an earlier release may run the same call, or has run it."""
        if self._initial is not None:
            return True
        store = self._parts[0]
        return store.level >= RELEASE_0_6 or store.transaction.mode is Mode.QUERY

    def _can_merge(self, other: object) -> bool:
        """Like a dict, leave `|` with another kind of mapping to that mapping."""
        return isinstance(other, dict | Table) and self._can_copy()

    def _as_dict(self) -> dict[K, V]:
        if self._initial is not None and not hasattr(self, "__orig_class__"):
            return self._initial.copy()
        table = self._parts[1]
        if (size := table.rows.size + ROW_OVERHEAD * table.rows.read_count()) > limits.MAX_CHANGED_BYTES:
            raise TableLimitExceeded(table.type.place, "copy", size, limits.MAX_CHANGED_BYTES)
        return dict(self.range())

    def _replace(self, rows: object) -> Table[K, V]:
        """Replace all rows, for an assignment to the attribute, and return the attribute's new object.

        With a dict, the old object would keep its rows, and the assigned object would become the attribute. Code that
        relies on either must not silently lose rows.
        """
        if rows is self:
            return self
        store, table = self._parts
        successor: Table[K, V] = Table()
        if isinstance(rows, Table):
            if rows._initial is not None:
                successor, rows = rows, rows._initial
            elif rows._parts[0] is store:
                raise TypeError(
                    f"{table.type.place} cannot become another table: assign dict(...), or use update"
                )
        if not isinstance(rows, Mapping) or hasattr(rows, "__missing__"):
            raise TypeError(
                f"{table.type.place} is a table, and cannot act as a {type(rows).__name__}: assign Table() or a dict, "
                "and use `get` or `setdefault` for missing keys"
            )
        self.clear()
        self.update(rows.items())
        if store.is_in_call() and not isinstance(rows, Table):
            store.transaction.checks += (partial(_check_unchanged, table.type.place, rows, dict(rows)),)
        successor._initial, successor._parts = None, vars(self).pop("_parts")
        if (savepoints := store.transaction.savepoints) is not None:
            savepoints.on_rollback(lambda: vars(self).update(_parts=vars(successor).pop("_parts")))
        return successor

    def _keys(self, *, reverse: bool) -> Iterator[K]:
        store, table = self._parts
        unpack = store.keys_of(table).unpack
        return (unpack(key) for key in self._scan(FIRST, END, reverse=reverse))

    def _values(self, *, reverse: bool) -> Iterator[V]:
        store, table = self._parts
        if store.keys_of(table) is not table.type.keys:  # in an old log, decoding a key may fail the command
            return (value for _, value in self.range(reverse=reverse))
        return self._range(None, None, None, reverse=reverse, with_keys=False)

    def _range(self, start: Any, stop: Any, prefix: Any, *, reverse: bool, with_keys: bool) -> Iterator[Any]:
        store, table = self._parts
        keys = store.keys_of(table)
        low, high = (FIRST, END) if prefix is None else keys.prefix_range(prefix)
        low = low if start is None else max(low, keys.pack_bound(start))
        high = high if stop is None else min(high, keys.pack_bound(stop))
        for other in (
            each for bound in (start, stop) if bound is not None for each in keys.incomparable(bound)
        ):
            if any(self._scan(other, other + END, reverse=False)):
                raise TypeError(
                    f"the range of {table.type.place} compares datetimes with and without a time zone"
                )
        if table.type.is_by_key and (scope := running_scope()) is not None:
            owner = key_of_range(start, stop, prefix=prefix)
            if scope.forbids(owner) and not any(self._scan(low, high, reverse=False)):
                raise scope.shard.lookup_error(table.type.place, owner)
        unpack = keys.unpack if with_keys else None
        return scan(self._transaction, table, low, high, reverse=reverse, reads_values=True, unpack=unpack)

    def _scan(self, start: bytes, stop: bytes, *, reverse: bool) -> Iterator[bytes]:
        return scan(self._transaction, self._parts[1], start, stop, reverse=reverse)

    def _transaction(self) -> Transaction:
        return self._parts[0].transaction


def _check_unchanged(place: str, assigned: Mapping[Any, Any], copied: dict[Any, Any]) -> None:
    if dict(assigned) != copied:
        raise TypeError(
            f"{place} has only a copy of the dict that was assigned to it, and that dict has changed since: change the "
            "attribute instead"
        )


class _Keys[K](KeysView[K]):
    _mapping: Table[K, Any]

    def __reversed__(self) -> Iterator[K]:
        return reversed(self._mapping)


class _Items[K, V](ItemsView[K, V]):
    _mapping: Table[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return self._mapping.range()

    def __reversed__(self) -> Iterator[tuple[K, V]]:
        return self._mapping.range(reverse=True)


class _Values[V](ValuesView[V]):
    _mapping: Table[Any, V]

    def __contains__(self, value: object) -> bool:
        return any(each is value or each == value for each in self)

    def __iter__(self) -> Iterator[V]:
        return self._mapping._values(reverse=False)

    def __reversed__(self) -> Iterator[V]:
        return self._mapping._values(reverse=True)
