"""The containers of a state: subclasses of the usual containers that log their writes, and inherit all reads.

Users should not notice the subclasses. Each has the name of its base, and its constructor, copies and pickles give the
plain container. Calling a base's method, as in `list.append(items, 1)`, bypasses the log.
"""

import collections
import copy
from collections.abc import Callable, Iterable, MutableMapping
from itertools import chain, islice, repeat
from operator import index
from typing import Any, ClassVar, Final, SupportsIndex

import sortedcontainers

from raftlog.machine.tracking.undo_log import ABSENT, CLOSED, UndoLog
from raftlog.machine.values.ordered_sets import OrderedSet

_SLOTS: Final = ("_guard", "_log", "_tracker")
_get: Final = dict.get


class Tracked:
    """A container in a state. Its members have private names, so that they hide no method of the base."""

    __slots__ = ()
    _plain: ClassVar[Any]
    """The class that users know."""
    _log: UndoLog
    _tracker: Any
    """The `ContainerTracker` that has created this container."""
    _guard: Any
    """The innermost `Guard` around this container, or None."""

    def __init_subclass__(cls) -> None:
        if "_plain" in vars(cls):
            cls.__name__ = "set" if cls._plain is OrderedSet else cls._plain.__name__

    def __new__(cls, /, *args: Any, **kwargs: Any) -> Any:
        # `dataclasses.asdict` and several operators call `type(container)(...)`.
        return cls._plain(*args, **kwargs)

    def _release(self: Any) -> None:
        """Stop logging, because the container has left its state."""
        self._log, self._guard = CLOSED, None


# -- dicts


class TrackedMapping(Tracked):
    """The writes of all dicts, in terms of the base's `_put` and `_delete`.

    A key that an undo puts back lands at the end, and finding its old position would take a scan for each removal. So
    from its first removal on, a dict lists its keys by insertion in `_order`, and an undo rebuilds the dict from that.

    Invariant: unless `_order` is None, the last occurrences of the present keys in it have the order of the dict.
    """

    __slots__ = ()
    _order: list[Any] | None
    _put: ClassVar[Callable[..., None]] = dict.__setitem__
    _delete: ClassVar[Callable[..., None]] = dict.__delitem__

    def __setitem__(self: Any, key: Any, value: Any) -> None:
        old = _get(self, key, ABSENT)
        self._log.writes.append((_undo_assignment, self, key, old))
        if old is ABSENT and self._order is not None:
            self._order.append(key)
        self._put(key, value)

    def __delitem__(self: Any, key: Any) -> None:
        if (old := _get(self, key, ABSENT)) is ABSENT:
            raise KeyError(key)
        if not self._tracker.keeps_order:
            self._log.writes.append((_undo_assignment, self, key, old))
        else:
            if self._order is None:
                self._order = list(self)
            self._log.writes.append((_undo_removal, self, key, old, len(self._order)))
        self._delete(key)

    def pop(self: Any, key: Any, default: Any = ABSENT) -> Any:
        if (value := _get(self, key, ABSENT)) is not ABSENT:
            del self[key]
        elif (value := default) is ABSENT:
            raise KeyError(key)
        return value

    def popitem(self: Any) -> tuple[Any, Any]:
        for key in reversed(self):
            self._log.writes.append((_undo_last_removal, self, key, _get(self, key)))
            break
        item: tuple[Any, Any] = self._plain.popitem(self)
        return item

    def setdefault(self: Any, key: Any, default: Any = None) -> Any:
        if (value := _get(self, key, ABSENT)) is ABSENT:
            value = self[key] = default
        return value

    def clear(self: Any) -> None:
        while self:
            self.popitem()

    def update(self: Any, other: Any = (), /, **more: Any) -> None:
        MutableMapping.update(self, dict(other), **more)

    def __ior__(self: Any, other: Any) -> Any:
        self.update(other)
        return self

    def __reduce_ex__(self: Any, protocol: object) -> tuple[Any, ...]:
        return self._plain, self._settings(), None, None, iter(self.items())

    def _settings(self) -> tuple[Any, ...]:
        """Return the constructor's arguments for an empty container that behaves alike."""
        return ()

    def _in_order(self: Any) -> tuple[list[Any], list[Any]]:
        """Return the keys and the values in the order that they had before an undo."""
        keys = self._order
        if len(keys) != len(self):
            keys = [*filter(dict.keys(self).__contains__, dict.fromkeys(reversed(keys)))][::-1]
        return keys, list(map(_get, repeat(self), keys))

    def _refill(self: Any, items: Iterable[tuple[Any, Any]]) -> None:
        dict.clear(self)
        dict.update(self, items)


def _undo_assignment(node: Any, key: Any, old: Any) -> None:
    if old is not ABSENT:
        node._put(key, old)
    elif dict.__contains__(node, key):
        node._delete(key)


def _undo_removal(node: Any, key: Any, old: Any, insertions: int) -> None:
    node._log.disordered.setdefault(id(node), [node])
    del node._order[insertions:]
    node._put(key, old)


def _undo_last_removal(node: Any, key: Any, old: Any) -> None:
    if node._order is not None:
        node._order.append(key)
    node._put(key, old)


def _undo_move(node: Any, key: Any, old: Any, order: list[Any]) -> None:
    node._log.disordered.setdefault(id(node), [node])
    node._order = order


class TrackedDict(TrackedMapping, dict[Any, Any]):
    __slots__ = (*_SLOTS, "_order")
    _plain: ClassVar[Any] = dict


class TrackedCounter(collections.Counter[Any], TrackedDict):
    """`Counter` comes first, because its methods write through `super()`."""

    _plain = collections.Counter


class TrackedDefaultDict(TrackedMapping, collections.defaultdict[Any, Any]):
    __slots__ = (*_SLOTS, "_order")
    _plain = collections.defaultdict

    def __missing__(self, key: Any) -> Any:
        if self.default_factory is None:
            raise KeyError(key)
        value = self[key] = self.default_factory()
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if name == "default_factory" and hasattr(self, "_log") and self._log.is_open:
            raise TypeError(
                "a restart would undo this change of default_factory: set the factory in __init__"
            )
        super().__setattr__(name, value)

    def _settings(self) -> tuple[Any, ...]:
        return (self.default_factory,)


class _SpecialMapping(TrackedMapping):
    """A dict whose base keeps the order of the keys in a structure of its own."""

    __slots__ = ()

    def _refill(self: Any, items: Iterable[tuple[Any, Any]]) -> None:
        self._plain.clear(self)
        for key, value in items:
            self._put(key, value)


class TrackedOrderedDict(_SpecialMapping, collections.OrderedDict[Any, Any]):
    __slots__ = (*_SLOTS, "_order")
    _plain = collections.OrderedDict
    _put = collections.OrderedDict.__setitem__
    _delete = collections.OrderedDict.__delitem__

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        if not self:
            raise KeyError("dictionary is empty")
        key = next(reversed(self) if last else iter(self))
        return key, self.pop(key)

    def move_to_end(self, key: Any, last: bool = True) -> None:
        value = self[key]
        if last:
            if self._order is None:
                self._order = list(self)
            self._log.writes.append((_undo_removal, self, key, value, len(self._order)))
            self._order.append(stored_member(dict.keys(self), key))
        else:
            self._log.writes.append((_undo_move, self, key, value, self._order or list(self)))
            self._order = None
        super().move_to_end(key, last)


class TrackedSortedDict(_SpecialMapping, sortedcontainers.SortedDict):  # type: ignore[type-arg]
    _plain = sortedcontainers.SortedDict
    _put = sortedcontainers.SortedDict.__setitem__
    _delete = sortedcontainers.SortedDict.__delitem__

    def popitem(self, index: int = -1) -> tuple[Any, Any]:
        if not self:
            raise KeyError("popitem(): dictionary is empty")
        key = self.peekitem(index)[0]
        return key, self.pop(key)

    def keys(self) -> Any:
        return _SortedKeys(self)

    def items(self) -> Any:
        return _SortedItems(self)

    def values(self) -> Any:
        return _SortedValues(self)

    def _settings(self) -> tuple[Any, ...]:
        return () if self.key is None else (self.key,)

    def _update(self, *args: Any) -> None:
        """Replace the base's private alias of `update`."""
        self.update(*args)


def _logging_view(base: Any) -> Any:
    """Return a view of a `SortedDict` that deletes through the dict's own method."""

    def delete(view: Any, at: Any) -> None:
        keys = view._mapping._list[at]
        for key in keys if type(at) is slice else [keys]:
            del view._mapping[key]

    return type(base.__name__, (base,), {"__slots__": (), "__delitem__": delete})


_SortedKeys, _SortedItems, _SortedValues = map(
    _logging_view,
    (sortedcontainers.SortedKeysView, sortedcontainers.SortedItemsView, sortedcontainers.SortedValuesView),
)


# -- lists


class TrackedSequence(Tracked):
    """The writes of lists and deques. Each is logged as the replacement of a range, with the length before it."""

    __slots__ = ()
    _replace: ClassVar[Callable[..., None]]
    """Replaces the items from `start` to `stop`, without logging."""

    def _splice(self: Any, start: int, stop: int, new: list[Any]) -> None:
        self._log.writes.append((undo_splice, self, start, self._range(start, stop), new, len(self)))
        self._replace(start, stop, new)

    def _position(self: Any, at: Any) -> int:
        """Return a non-negative index, or raise the base's error."""
        self[at]
        return index(at) % len(self)

    def remove(self: Any, value: Any, /) -> None:
        try:
            at = self.index(value)
        except ValueError:
            self._plain().remove(value)  # raises the base's own error
            raise
        self._splice(at, at + 1, [])

    def clear(self: Any) -> None:
        self._splice(0, len(self), [])

    def reverse(self: Any) -> None:
        self._permute(list(reversed(self)))

    def _permute(self: Any, items: list[Any]) -> None:
        old = list(self)
        self._log.writes.append((undo_splice, self, 0, old, old, len(old)))  # no item comes or goes
        self._replace(0, len(old), items)

    def __iadd__(self: Any, values: Iterable[Any]) -> Any:
        self.extend(values)
        return self

    def __imul__(self: Any, times: SupportsIndex) -> Any:
        self._splice(0, len(self), list(self * times))
        return self


def undo_splice(node: Any, start: int, old: list[Any], new: list[Any], length: int) -> None:
    node._replace(start, start + len(old) + len(node) - length, old)


class TrackedList(TrackedSequence, list[Any]):
    __slots__ = _SLOTS
    _plain = list

    def _range(self, start: int, stop: int) -> list[Any]:
        return self[start:stop]

    def _replace(self, start: int, stop: int, new: list[Any]) -> None:
        list.__setitem__(self, slice(start, stop), new)

    def append(self, value: Any, /) -> None:
        self._log.writes.append((undo_splice, self, length := len(self), (), (value,), length))
        list.append(self, value)

    def extend(self, values: Iterable[Any], /) -> None:
        new = list(values)
        self._splice(len(self), len(self), new)

    def insert(self, at: Any, value: Any, /) -> None:
        start = slice(at, None).indices(len(self))[0]
        self._splice(start, start, [value])

    def pop(self, at: Any = -1, /) -> Any:
        if not -len(self) <= index(at) < len(self):
            return list.pop(self, at)
        value, at = self[at], index(at) % len(self)
        self._splice(at, at + 1, [])
        return value

    def sort(self, *, key: Any = None, reverse: bool = False) -> None:
        self._permute(sorted(self, key=key, reverse=reverse))

    def __setitem__(self, at: Any, value: Any) -> None:
        if type(at) is not slice:
            at = self._position(at)
            self._splice(at, at + 1, [value])
        elif at.step in (None, 1):
            new = list(value)
            start, stop, _ = at.indices(len(self))
            self._splice(start, max(start, stop), new)
        else:
            (whole := self[:])[at] = value
            self._splice(0, len(self), whole)

    def __delitem__(self, at: Any) -> None:
        if type(at) is not slice:
            at = self._position(at)
            self._splice(at, at + 1, [])
        elif at.step in (None, 1):
            self[at] = ()
        else:
            del (whole := self[:])[at]
            self._splice(0, len(self), whole)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return list, (), None, iter(self)


_deque: Final = collections.deque


class TrackedDeque(TrackedSequence, collections.deque[Any]):
    """A change in the middle is logged as a change of all items up to the nearer end."""

    __slots__ = _SLOTS
    _plain = collections.deque

    def _range(self, start: int, stop: int) -> list[Any]:
        if stop == start + 1:
            return [self[start]]
        return list(islice(self, stop)) if start == 0 else list(islice(reversed(self), stop - start))[::-1]

    def _replace(self, start: int, stop: int, new: list[Any]) -> None:
        if stop - start == len(new) == 1:
            _deque.__setitem__(self, start, new[0])
        elif stop == len(self):
            while len(self) > start:
                _deque.pop(self)
            _deque.extend(self, new)
        else:
            assert start == 0, "`_change` widens a range to one end"
            for _ in range(stop):
                _deque.popleft(self)
            _deque.extendleft(self, reversed(new))

    def _splice(self, start: int, stop: int, new: list[Any]) -> None:
        if start > 0 and stop < len(self) and not stop - start == len(new) == 1:
            if start < len(self) - stop:
                start, new = 0, [*islice(self, start), *new]
            else:
                stop, new = len(self), [*new, *self._range(stop, len(self))]
        super()._splice(start, stop, new)

    def append(self, value: Any, /) -> None:
        if self.maxlen != 0:
            if len(self) == self.maxlen:
                self.popleft()
            self._splice(len(self), len(self), [value])

    def appendleft(self, value: Any, /) -> None:
        if self.maxlen != 0:
            if len(self) == self.maxlen:
                self.pop()
            self._splice(0, 0, [value])

    def extend(self, values: Iterable[Any], /) -> None:
        for value in list(values):
            self.append(value)

    def extendleft(self, values: Iterable[Any], /) -> None:
        for value in list(values):
            self.appendleft(value)

    def insert(self, at: Any, value: Any, /) -> None:
        if len(self) == self.maxlen:
            raise IndexError("deque already at its maximum size")
        start = slice(at, None).indices(len(self))[0]
        self._splice(start, start, [value])

    def pop(self) -> Any:  # type: ignore[override]
        return self._pop_at(len(self) - 1)

    def popleft(self) -> Any:
        return self._pop_at(0)

    def _pop_at(self, at: int) -> Any:
        if not self:
            return _deque.pop(self)
        value = self[at]
        self._splice(at, at + 1, [])
        return value

    def rotate(self, steps: SupportsIndex = 1, /) -> None:
        steps = index(steps) % (len(self) or 1)
        if steps <= len(self) // 2:
            for _ in range(steps):
                self.appendleft(self.pop())
        else:
            for _ in range(len(self) - steps):
                self.append(self.popleft())

    def __setitem__(self, at: Any, value: Any) -> None:
        at = self._position(at)
        self._splice(at, at + 1, [value])

    def __delitem__(self, at: Any) -> None:
        at = self._position(at)
        self._splice(at, at + 1, [])

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _deque, ((), self.maxlen), None, iter(self)


# -- containers whose order follows from their members


class TrackedSet(Tracked, OrderedSet[Any]):
    __slots__ = _SLOTS
    _plain = OrderedSet

    def add(self, member: Any, /) -> None:
        hash(member)  # `in` would accept a set
        if not set.__contains__(self, member):
            self._log.writes.append((set.discard, self, member))
            set.add(self, member)

    def discard(self, member: Any, /) -> None:
        if set.__contains__(self, member):
            self._log.writes.append((set.add, self, stored_member(self, member)))
            set.discard(self, member)

    def remove(self, member: Any, /) -> None:
        if not set.__contains__(self, member):
            raise KeyError(member)
        self.discard(member)

    def clear(self) -> None:
        self.difference_update(set(self))

    def update(self, *others: Iterable[Any]) -> None:
        for member in list(chain(*others)):
            self.add(member)

    def difference_update(self, *others: Iterable[Any]) -> None:
        for member in list(chain(*others)):
            self.discard(member)

    def intersection_update(self, *others: Iterable[Any]) -> None:
        self.difference_update(set.difference(self, set.intersection(self, *others)))

    def symmetric_difference_update(self, other: Iterable[Any], /) -> None:
        for member in set(other):
            (self.discard if set.__contains__(self, member) else self.add)(member)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return OrderedSet, (list(self),)


def _in_place(update: Callable[[Any, Any], None]) -> Callable[[Any, Any], Any]:
    def operator(self: Any, other: Any) -> Any:
        if not isinstance(other, set | frozenset):
            return NotImplemented
        update(self, other)
        return self

    return operator


for _operator, _method in (
    ("__ior__", TrackedSet.update),
    ("__iand__", TrackedSet.intersection_update),
    ("__isub__", TrackedSet.difference_update),
    ("__ixor__", TrackedSet.symmetric_difference_update),
):
    setattr(TrackedSet, _operator, _in_place(_method))


class _Probe:
    """Equals a value, and remembers the member of a set to which it was compared."""

    def __init__(self, value: Any) -> None:
        self.value = self.found = frozenset(value) if isinstance(value, set) else value

    def __hash__(self) -> int:
        return hash(self.value)

    def __eq__(self, other: object) -> bool:
        if is_equal := bool(other == self.value):
            self.found = other
        return is_equal


def stored_member(members: Any, value: Any) -> Any:
    """Return the member that equals a value. The two may differ, as `Decimal("1.0")` and 1 do."""
    if type(value) is str:
        return value
    _ = (probe := _Probe(value)) in members
    return probe.found


_SortedList: Final[Any] = sortedcontainers.SortedList


class TrackedSortedList(Tracked, sortedcontainers.SortedList[Any]):
    """All other writes of the base call these methods."""

    _plain = sortedcontainers.SortedList

    def add(self, value: Any) -> None:
        self._log.writes.append((_undo_addition, self, value, len(self)))
        _SortedList.add(self, value)

    def update(self, iterable: Iterable[Any]) -> None:
        for value in list(iterable):
            self.add(value)

    def clear(self) -> None:
        self.note_removal(list(self))
        _SortedList.clear(self)

    _update, _clear = update, clear

    def _delete(self: Any, pos: int, idx: int) -> None:
        value = self._lists[pos][idx]
        # Equal items may differ, as 1 and 1.0 do. So an undo must know how many of them follow.
        later = self.bisect_right(value) - self._loc(pos, idx) - 1 if self._tracker.is_exclusive else 0
        self._log.writes.append((_undo_one_removal, self, value, len(self), later))
        _SortedList._delete(self, pos, idx)

    def note_removal(self, values: list[Any]) -> None:
        """Log values that leave the list. Code that edits the sublists itself must call this too."""
        self._log.writes.append((_undo_removals, self, values))

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _SortedList, (list(self),)


def _unlogged(node: Any) -> Any:
    """Return a plain `SortedList` with the same insides."""
    twin = object.__new__(_SortedList)
    twin.__dict__ = vars(node)
    return twin


def _undo_addition(node: Any, value: Any, length: int) -> None:
    if len(node) > length:
        twin = _unlogged(node)
        del twin[twin.bisect_right(value) - 1]


def _undo_one_removal(node: Any, value: Any, length: int, later: int) -> None:
    if len(node) < length:
        twin = _unlogged(node)
        following = [twin.pop(twin.bisect_right(value) - 1) for _ in range(later)]
        twin.update([value, *reversed(following)])


def _undo_removals(node: Any, values: list[Any]) -> None:
    _unlogged(node).update(values)


TRACKED: Final[dict[type, Any]] = {
    cls._plain: cls
    for cls in (
        TrackedDict, TrackedCounter, TrackedDefaultDict, TrackedOrderedDict, TrackedSortedDict, TrackedList,
        TrackedDeque, TrackedSet, TrackedSortedList,
    )
} | {set: TrackedSet}  # fmt: skip
"""The tracked class for each plain class."""


def plain_class(value: object) -> type:
    """Return the class of a value, or the class that a tracked container stands for."""
    return value._plain if isinstance(value, Tracked) else type(value)


def empty_like(container: Any) -> Any:
    """Return an empty plain container with the same settings, such as the factory of a `defaultdict`."""
    (empty := copy.copy(container)).clear()
    return empty
