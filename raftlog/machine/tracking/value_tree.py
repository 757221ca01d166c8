"""Walks and copies values by their classes, without regard to annotations.

A *node* is a value that can change in place: a mutable container or object. A tuple or a frozen object is no node, but
may contain nodes. A state is a tree: between two calls, each of its nodes is in one place.
"""

import copy
import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence
from datetime import datetime, time
from enum import Enum
from functools import cache
from itertools import chain, compress, islice, repeat
from operator import attrgetter, is_
from typing import Any, Final, NamedTuple
from zoneinfo import ZoneInfo

import msgspec

from raftlog.machine.values.models import is_model
from raftlog.machine.values.object_fields import SCALAR_TYPES, field_names, set_field
from raftlog.machine.values.type_tree import first_names

HIDDEN_FIELDS: Final = ("__pydantic_private__", "__pydantic_extra__")
"""The attributes in which a model keeps saved values other than its fields."""
_SAMPLED: Final = 4
_SCALAR_BYTES: Final = 8
_MAX_SEARCHED: Final = 200_000
"""The number of values after which the search for a place gives up, so that a failing command stays quick."""


class Form(NamedTuple):
    """How the values of one class are built."""

    is_node: bool
    parts: Callable[[Any], Iterable[Any]]
    """Returns the values directly within a value, except for keys and the members of sets."""
    names: tuple[str, ...] = ()
    """The attributes that hold the parts of an object."""
    first_names: tuple[str, ...] = ()
    """The `names` before any declared rename."""


def _form_of(cls: type) -> Form | None:
    """Return the form of a class, or None if its values neither change nor contain nodes."""
    if issubclass(cls, dict):
        return Form(True, dict.values)
    if issubclass(cls, set | bytearray):
        return Form(True, lambda members: ())
    if issubclass(cls, MutableSequence):
        return Form(True, iter)
    if issubclass(cls, Enum):
        return None
    if issubclass(cls, tuple):
        return Form(False, iter)
    names = field_names(cls)
    first = tuple(first_names(cls).get(name, name) for name in names)
    if is_model(cls):
        parts = lambda model: (*map(vars(model).get, names), *_hidden_parts(model))  # noqa: E731
        return Form(not is_frozen(cls), parts, (*names, *HIDDEN_FIELDS), (*first, *HIDDEN_FIELDS))
    if names or dataclasses.is_dataclass(cls):
        return Form(
            not is_frozen(cls), lambda value: map(getattr, repeat(value), names, repeat(None)), names, first
        )
    return None


form_of: Final[Callable[[Any], Form | None]] = cache(_form_of)
_hidden_parts: Final = attrgetter(*HIDDEN_FIELDS)


def is_frozen(cls: Any) -> bool:
    """Return whether a class with fields forbids assignments."""
    if issubclass(cls, tuple):
        return True
    if issubclass(cls, msgspec.Struct):
        return bool(cls.__struct_config__.frozen)
    if is_model(cls):  # even a frozen model can set its private attributes
        return bool(cls.model_config.get("frozen")) and not cls.__private_attributes__
    if dataclasses.is_dataclass(cls):
        return bool(cls.__dataclass_params__.frozen)  # type: ignore[union-attr]
    return bool(getattr(cls.__setattr__, "__name__", "") == "_frozen_setattrs")


def is_same(members: Mapping[str, Any], before: Mapping[str, Any]) -> bool:
    """Return whether the members of an object are the very values of an earlier copy."""
    return [*members] == [*before] and all(map(is_, members.values(), before.values()))


def nodes_in(value: Any) -> Iterator[Any]:
    """Yield the nodes within a value, once for each reference. The parts of a node are visited only once."""
    waiting, seen = [value], set[int]()
    while waiting:
        if (cls := type(value := waiting.pop())) in SCALAR_TYPES or (form := form_of(cls)) is None:
            continue
        if form.is_node:
            yield value
            if id(value) in seen:
                continue
            seen.add(id(value))
        waiting += form.parts(value)


def copy_tree(value: Any) -> Any:
    """Return a deep copy with plain containers, in which a node that occurs twice has become two nodes."""
    if (cls := type(value)) in SCALAR_TYPES or (form := form_of(cls)) is None:
        return value
    if isinstance(value, tuple):
        parts = map(copy_tree, value)
        return cls._make(parts) if hasattr(cls, "_make") else tuple(parts)
    copied = copy.copy(value)
    if isinstance(value, dict):
        for key, item in value.items():
            if type(item) not in SCALAR_TYPES:
                copied[key] = copy_tree(item)
    elif isinstance(value, list | deque):
        copied.clear()
        copied.extend(map(copy_tree, value))
    for name, item in zip(form.names, form.parts(value), strict=False):
        if (new := copy_tree(item)) is not item:
            set_field(copied, name, new)
    return copied


def places_of(node: Any, roots: Mapping[str, Any], count: int = 1) -> list[str]:
    """Return up to `count` paths of a node below named roots, such as `Shop.orders[7].lines`, the shortest first."""
    places: list[str] = []
    waiting = deque[tuple[Any, Any, Any]]((value, None, name) for name, value in roots.items())
    budget, seen = _MAX_SEARCHED, set[int]()
    while waiting and len(places) < count:
        value, _, _ = step = waiting.popleft()
        if value is node:
            places.append(_path(step))
        if (form := form_of(type(value))) is not None and id(value) not in seen:
            seen.add(id(value) if form.is_node else 0)
            keys = dict.keys(value) if isinstance(value, dict) else form.names or range(budget)
            pairs = list(islice(zip(form.parts(value), keys, strict=False), budget))
            budget -= len(pairs)
            waiting += ((part, step, key) for part, key in pairs if type(part) not in SCALAR_TYPES)
    return places


def _path(step: tuple[Any, Any, Any]) -> str:
    _, outer, key = step
    if outer is None:
        return str(key)
    form = form_of(type(outer[0]))
    return _path(outer) + (f".{key}" if form is not None and form.names else f"[{key!r:.60}]")


def has_named_zone(value: Any) -> bool:
    """Return whether a value contains a `datetime` or `time` with a `ZoneInfo`. The value must have no cycle."""
    zones = (
        map(attrgetter("tzinfo"), values)
        for cls, values in _by_class(value)
        if issubclass(cls, datetime | time)
    )
    return any(issubclass(cls, ZoneInfo) for each in zones for cls in set(map(type, each)))


def fill_defaults(value: Any) -> None:
    """Give the decoded objects in a value all their fields.

    msgspec leaves a missing field to the default in the class body, and does not encode that field. A rollback assigns
    all fields, so a query that one replica has undone would change the bytes of that replica's state.
    """
    for cls, values in _by_class(value):
        for name in field_names(cls) if dataclasses.is_dataclass(cls) else ():
            if hasattr(cls, name):
                for each in values:
                    object.__setattr__(each, name, getattr(each, name))


def _by_class(value: Any) -> Iterator[tuple[type, list[Any]]]:
    """Yield all values within a value, except scalars. Those of one class and depth come together, for speed."""
    level = [value]
    while level:
        classes, below = list(map(type, level)), list[Any]()
        for cls in set(classes) - SCALAR_TYPES:
            yield cls, (values := list(compress(level, map(is_, classes, repeat(cls)))))
            if (form := form_of(cls)) is not None and form.names and not is_model(cls):
                for name in form.names:
                    below += map(getattr, values, repeat(name), repeat(None))
            elif form is not None:
                below += chain.from_iterable(map(form.parts, values))
                below += chain.from_iterable(values if issubclass(cls, dict) else ())
        level = below


def estimate_size(value: Any) -> int:
    """Estimate a value's encoded bytes from the first parts of each container. A command may be changing the value."""
    if isinstance(value, str | bytes):
        return len(value) + 2
    if (form := form_of(type(value))) is None:
        return _SCALAR_BYTES
    try:
        sample = list(islice(set.__iter__(value) if isinstance(value, set) else form.parts(value), _SAMPLED))
    except RuntimeError:  # its size has changed
        sample = []
    count = len(form.names) or len(value) if form.names or hasattr(value, "__len__") else 0
    return count * (_SCALAR_BYTES + sum(map(estimate_size, sample)) // max(len(sample), 1))
