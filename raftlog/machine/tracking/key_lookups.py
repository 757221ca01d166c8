"""Fails a lookup in a `ByKey` attribute that misses because its key belongs to another shard.

Only a shard's keyed containers get the classes of this module, so all other containers keep their native reads.
"""

from collections.abc import Callable, Iterable, Iterator, KeysView
from functools import cache, cached_property
from typing import Any

from sortedcontainers import SortedDict, SortedList

from raftlog.machine.result import Result
from raftlog.machine.shard_key import ShardNumbers
from raftlog.machine.tracking.containers import Tracked, plain_class
from raftlog.machine.tracking.undo_log import running

_KEY_LOOKUPS = (
    "__contains__", "__getitem__", "__delitem__", "get", "pop", "setdefault", "move_to_end", "remove", "discard",
)  # fmt: skip
_SET_LOOKUPS = ("__and__", "__rand__", "__rsub__", "__ge__", "__gt__")
"""The operators that look up each member of the other set."""
_ITERABLE_LOOKUPS = ("intersection", "isdisjoint", "issuperset")


class LookupScope:
    """The lookups of one command or query in a shard."""

    def __init__(self, shard: ShardNumbers, is_checked: Callable[[], bool], places: dict[int, str]) -> None:
        self.shard = shard
        self.places = places
        """The name of each keyed container, such as `Points.balances`, by its id."""
        self.is_open = True
        """False while raftlog itself uses the containers, and after the call."""
        self._is_checked = is_checked

    @cached_property
    def is_checked(self) -> bool:
        """Whether the call takes a missing key for absent from the whole state machine."""
        return self._is_checked()  # decodes the call again, so it waits for the first foreign key

    def forbids(self, key: object) -> bool:
        """Return whether the call must fail if it does not find this key."""
        return self.is_open and self.shard.is_foreign(key) and self.is_checked

    def run(self, call: Callable[..., Result], *args: Any) -> Result:
        try:
            return call(*args)
        finally:
            self.is_open = False


def running_scope() -> LookupScope | None:
    """Return the scope of the call that this thread runs, or None outside shards."""
    return None if (state := running.state) is None else state.lookup_scope


def check_miss(place: str, key: object) -> None:
    """Raise TypeError if the running call has missed a key of the attribute at `place` because of its shard."""
    if (scope := running_scope()) is not None and scope.forbids(key):
        raise scope.shard.lookup_error(place, key)


def check_lookups_in(container: Any) -> None:
    """Let a tracked dict, set or index of keys report its misses from now on. Other values stay as they are."""
    cls: Any = type(container)
    if (
        isinstance(container, Tracked)
        and isinstance(container, dict | set | SortedList)
        and not hasattr(cls, "_checks_lookups")
    ):
        container.__class__ = checking_class(cls)


@cache
def checking_class(base: Any) -> Any:
    """Return the subclass of a tracked container class that reports its misses."""
    has = base.__contains__

    def check(container: Any, key: object) -> None:
        if not has(container, key) and (place := _place_of(container)):
            check_miss(place, key)

    def of_key(method: Callable[..., Any]) -> Callable[..., Any]:
        def lookup(self: Any, key: object, *args: Any, **kwargs: Any) -> Any:
            check(self, key)
            return method(self, key, *args, **kwargs)

        return lookup

    def of_set(method: Callable[..., Any]) -> Callable[..., Any]:
        def lookup(self: Any, other: object) -> Any:
            for key in other if isinstance(other, set | frozenset) else ():
                check(self, key)
            return method(self, other)

        return lookup

    def of_iterables(method: Callable[..., Any]) -> Callable[..., Any]:
        def lookup(self: Any, *others: Iterable[Any]) -> Any:
            collected = [list(each) if isinstance(each, Iterator) else each for each in others]
            for keys in collected:
                for key in keys:
                    check(self, key)
            return method(self, *collected)

        return lookup

    members: dict[str, Any] = {"__slots__": (), "_plain": base._plain, "_checks_lookups": True}
    for wrap, names in (
        (
            of_key,
            ("__contains__",) if issubclass(base, SortedList) else _KEY_LOOKUPS,
        ),  # its `[]` takes places
        (of_set, _SET_LOOKUPS * issubclass(base, set)),
        (of_iterables, _ITERABLE_LOOKUPS),
    ):
        members |= {name: wrap(getattr(base, name)) for name in names if hasattr(base, name)}
    if issubclass(base, SortedDict):
        members["_put"] = _put_sorted
    elif issubclass(base, dict):
        members["keys"] = lambda self: _Keys(self) if _place_of(self) else base.keys(self)
    return type(base.__name__, (base,), members)


def _place_of(container: object) -> str | None:
    """Return the keyed attribute that held a container when the running call began, or None.

    The class cannot decide: a container that has moved to another attribute keeps its class only until a restore.
    """
    return None if (scope := running_scope()) is None else scope.places.get(id(container))


def _put_sorted(self: Any, key: object, value: object) -> None:
    """Store an entry without the `in` of `SortedDict`, which would fail the undo of a foreign key's removal."""
    if not dict.__contains__(self, key):
        self._list_add(key)
    dict.__setitem__(self, key, value)


class _Keys(KeysView[object]):
    """The keys of a checking dict. The native view would bypass the dict's `in`."""

    __slots__ = ()
    _mapping: dict[object, object]

    def __iter__(self) -> Iterator[object]:
        return iter(self._mapping)

    def __reversed__(self) -> Iterator[object]:
        return reversed(self._mapping)

    def __repr__(self) -> str:
        return repr(plain_class(self._mapping).keys(self._mapping))  # type: ignore[attr-defined]
