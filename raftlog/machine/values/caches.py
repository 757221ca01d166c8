"""Limits `functools.cached_property` and `functools.lru_cache` on a state to one command.

A cache is no part of a snapshot, and a query fills it on one node only. So if a command could see what an earlier call
has cached, replicas and replays would compute different results. `StateCaches` replaces such members of the state's
classes. The replacements behave like the originals, except within `StateCaches.run`.
"""

from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar
from functools import cached_property, lru_cache, update_wrapper
from types import MethodType
from typing import Any, Final, TypeAlias, TypeVar

from raftlog.core.ids import Micros
from raftlog.machine.values.cache_costs import CacheCosts

R = TypeVar("R")
_Entries: TypeAlias = dict[tuple[int, str], tuple[object, object]]
"""An object and the value of its cached property, by the object's id and the property's name."""

_LRU_CACHE: Final = type(lru_cache(len))
_MAX_SHARED: Final = 100_000
"""The max number of values that queries share. Without a limit, their temporary objects would pile up."""
_MAX_HIT: Final[Micros] = 5
"""A call of a cached method that takes no longer counts as a hit. Asking the cache would cost more than the hit."""


class StateCaches:
    """The caches in the classes of one state machine and of its values.

    Invariant: a command finds every cache empty. Queries share what they have cached since the last `clear`.
    """

    def __init__(self, classes: Mapping[type, Collection[str]], costs: CacheCosts) -> None:
        """Replace the caching members of these classes. Each class comes with the names that hold its state."""
        self._members = frozenset(
            cache
            for cls, saved in classes.items()
            for name, member in list(vars(cls).items())
            if name not in saved and (cache := _replace_member(cls, name, member)) is not None
        )
        self._shared = _Contents()
        self._costs = costs

    def __bool__(self) -> bool:
        return bool(self._members)

    def run(self, work: Callable[[], R], *, is_query: bool) -> R:
        """Run one call of the state machine, and remove what it has cached from the objects."""
        if len(self._shared.properties) > _MAX_SHARED:
            self.clear()
        call = _Call(self._members, self._shared if is_query else _Contents(), self._costs.clock)
        token = _running.set(call)
        try:
            return work()
        finally:
            _running.reset(token)
            for (_, name), (instance, _) in call.filled.items():
                vars(instance).pop(name, None)
            for name, took in call.spent.items():
                self._costs.record(name, took)

    def clear(self) -> None:
        """Drop what queries have cached. Call this before the state changes."""
        self._shared = _Contents()


class _Contents:
    def __init__(self) -> None:
        self.properties: _Entries = {}
        self.functions: dict[CachedFunction, Any] = {}
        self.misses: dict[CachedFunction, int] = {}
        """The misses of each function up to its last slow call."""


class _Call:
    def __init__(self, members: frozenset[object], contents: _Contents, clock: Callable[[], Micros]) -> None:
        self.clock = clock
        self.members = members
        self.contents = contents
        self.filled: _Entries = {}
        """The values that this call has put into objects. Any other value there is left over, as from a copy."""
        self.spent: dict[str, Micros] = {}
        """The time spent on filling each cache. A recursive call's time is overwritten by that of its caller."""


_running = ContextVar[_Call | None]("running", default=None)


def _call_that_owns(member: object) -> _Call | None:
    """Return the running call, unless another state machine of this process has replaced the member."""
    call = _running.get()
    return call if call is not None and member in call.members else None


class _CachedProperty(cached_property[Any]):
    """Keeps its value in the object's `__dict__`, as the original does, so the usual ways to invalidate it work."""

    def __init__(self, original: cached_property[Any], cls: type, name: str) -> None:
        super().__init__(original.func)
        self.__set_name__(cls, name)
        self._name = name
        self._label = f"{cls.__name__}.{name}"

    def __get__(self, instance: Any, owner: type | None = None) -> Any:
        if instance is None or (call := _call_that_owns(self)) is None:
            return super().__get__(instance, owner)
        key = id(instance), self._name
        if key not in call.filled and key in call.contents.properties:
            self.__set__(instance, call.contents.properties[key][1])
        elif key not in call.filled or self._name not in vars(instance):
            start = call.clock() - call.spent.get(self._label, 0)
            self.__set__(instance, self.func(instance))
            call.spent[self._label] = call.clock() - start
            call.contents.properties[key] = call.filled[key]
        return vars(instance)[self._name]

    def __set__(self, instance: object, value: Any) -> None:
        vars(instance)[self._name] = value
        if (call := _call_that_owns(self)) is not None:
            call.filled[id(instance), self._name] = instance, value

    def __delete__(self, instance: object) -> None:
        # A command may count on a value that an earlier call has cached.
        if self._name not in vars(instance) and _call_that_owns(self) is None:
            raise AttributeError(self._name)
        vars(instance).pop(self._name, None)


class CachedFunction:
    """Stands in for a method with `functools.cache` or `lru_cache`, whose single cache all instances would share."""

    def __init__(self, original: Any) -> None:
        update_wrapper(self, original)
        self._original = original
        self._label = getattr(original, "__qualname__", "of a method").rpartition("<locals>.")[2]

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        if (call := _call_that_owns(self)) is None:
            return self._original(*args, **kwargs)
        # Timing only the misses would need a further frame, and a recursive method could then overflow the stack.
        function = call.contents.functions.get(self) or self._current()
        misses = call.contents.misses
        spent, known_misses, start = call.spent.get(self._label, 0), misses.get(self), call.clock()
        value = function(*args, **kwargs)
        if (took := call.clock() - start) > _MAX_HIT:
            misses[self] = function.cache_info().misses
            if misses[self] != known_misses:
                call.spent[self._label] = spent + took
        return value

    def cache_info(self) -> Any:
        return self._current().cache_info()

    def cache_clear(self) -> None:
        self._current().cache_clear()

    def _current(self) -> Any:
        if (call := _call_that_owns(self)) is None:
            return self._original
        functions = call.contents.functions
        if self not in functions:
            functions[self] = lru_cache(**self._original.cache_parameters())(self._original.__wrapped__)
        return functions[self]


def with_limited_cache(function: Any) -> Any:
    """Return a `CachedFunction` in place of a function with an `lru_cache`, and any other function as it is."""
    return CachedFunction(function) if type(function) is _LRU_CACHE else function


def _report_assignments(cls: Any, name: str, member: _CachedProperty) -> None:
    """Let a property see the values that its class writes straight into `__dict__`, as pydantic does."""
    if cls.__setattr__ is object.__setattr__:
        return
    own = vars(cls).get("__setattr__")

    def assign(self: object, attribute: str, value: object) -> None:
        own(self, attribute, value) if own else super(cls, self).__setattr__(attribute, value)
        if attribute == name and name in vars(self):
            member.__set__(self, vars(self)[name])

    cls.__setattr__ = assign


def _replace_member(cls: type, name: str, member: Any) -> object | None:
    """Replace a member of a class if it caches. Return the replacement, also an earlier one, or None."""
    if type(member) is cached_property:
        member = _CachedProperty(member, cls, name)
        _report_assignments(cls, name, member)
    elif type(member) is property and isinstance(member.fget, _LRU_CACHE):
        member = member.getter(CachedFunction(member.fget))
    else:
        member = with_limited_cache(member)
    if member is not vars(cls)[name]:
        setattr(cls, name, member)
    if not hasattr(type(member), "__get__"):  # inspecting a constant could evaluate a lazy proxy
        return None
    # A property has its function in `fget`, and a command or query in `function`.
    parts = member, getattr(member, "fget", None), getattr(member, "function", None)
    return next((part for part in parts if isinstance(part, _CachedProperty | CachedFunction)), None)
