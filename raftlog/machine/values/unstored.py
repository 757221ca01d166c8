"""The attributes of a value that are no fields, and so are missing from its bytes.

Such an attribute may last for a call if it is derived: by a post-init hook, or as a cache. Any other fails the command.
From the feature level `COMMANDS_ARE_ATOMIC` on, so does a change of what a hook has derived.
"""

import dis
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cache, cached_property
from inspect import getattr_static, isdatadescriptor, isfunction, ismemberdescriptor, unwrap
from itertools import chain, islice
from typing import Any, Final, Protocol
from uuid import UUID

from msgspec import inspect as shapes

from raftlog.machine.values.nodes import ObjectType, children, classes_of, unwrapped
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import in_order

MISSING: Final[Any] = object()
_STRINGS: Final = (str, bytes, bytearray)
_COLLECTIONS: Final = (list, tuple, dict, set, frozenset, deque)
_SCALARS: Final = (int, float, type(None), *_STRINGS, Enum, Decimal, UUID, date, time, timedelta)
_ITEM_BYTES: Final = 16
_LARGE_BYTES: Final = 256
_REMEDY: Final = "annotate it as a field, or use a property or functools.cached_property if it is derived"


class Finder(Protocol):
    def __call__(self, value: Any, finds_all: bool = False, /) -> Sequence[Any]:
        """Return the objects in a value that may have unstored attributes, or all objects that could get any."""


def unstored_finder(node: shapes.Type) -> Finder | None:
    """Return the finder for a type, or None if no part of its values can have an attribute that is no field."""
    if isinstance(node := unwrapped(node), shapes.DataclassType | shapes.StructType | shapes.NamedTupleType):
        return _object_finder(node)
    finders = list(filter(None, map(unstored_finder, children(node))))

    def find_in_parts(value: Any, finds_all: bool = False) -> Sequence[Any]:
        if isinstance(node, shapes.UnionType):
            parts: Iterable[Any] = (value,)
        elif type(value) is list:
            parts = value
        elif isinstance(value, Mapping):
            parts = chain(value, value.values())
        elif isinstance(value, set | frozenset):
            parts = in_order(value)  # the first error is the command's result
        else:
            parts = value if isinstance(value, Sequence) and not isinstance(value, _STRINGS) else ()
        return [found for part in parts for find in finders for found in find(part, finds_all)]

    return find_in_parts if finders else None


def unstored_attributes(value: Any) -> dict[str, Any]:
    """Return the attributes in an object's `__dict__` and slots, except for its fields and Python's own."""
    cls: Any = type(value)
    fields = _fields_of(cls)
    found = {
        name: item
        for name, item in (vars(value).items() if cls.__dictoffset__ else ())
        if name not in fields and not name.startswith("__")
    }
    for name, slot in _unstored_slots(cls).items():
        if (item := read_slot(value, slot)) is not MISSING:
            found[name] = item
    return found


def check_unstored(
    objects: Sequence[Any], restore: Callable[[], Sequence[Any]], *, allows_private: bool
) -> None:
    """Raise TypeError if one of a value's objects has an attribute that the next call would miss.

    `restore` returns all objects in a decoded copy of the value. `allows_private` accepts the loss of a private
    attribute that no property shows, as old logs need.
    """
    suspects = {
        (cls, name): None
        for cls, each in zip(map(type, objects), objects, strict=True)
        for name, item in unstored_attributes(each).items()
        if not _is_derived(cls, name) and not _is_default(item, getattr(cls, name, MISSING))
    }
    restored = restore() if suspects else ()
    for cls, name in suspects:
        copies = [copy for copy in restored if type(copy) is cls]
        public = name.removeprefix(f"_{cls.__name__}__").lstrip("_")
        is_visible = public == name or isinstance(getattr(cls, public, None), property)
        for copy in copies if is_visible else ():
            with suppress(AttributeError, LookupError, ArithmeticError, TypeError, ValueError):
                getattr(copy, public)  # fills a cache that the user has written
        if any(name in unstored_attributes(copy) for copy in copies):
            continue
        if is_visible or not allows_private:
            raise TypeError(f"{cls.__name__}.{name} is no field, so its value would be lost: {_REMEDY}")


def check_derived(objects: Sequence[Any], restored: Iterable[Sequence[Any]]) -> None:
    """Raise TypeError if an attribute of a value's objects differs from what decoding sets.

    `restored` yields the objects of decoded copies: of the value, and then of the value before the call. An attribute
    that equals the earlier copy's is only out of date, because a field has changed.
    """
    changed = [
        (position, cls, name, item)
        for position, (cls, each) in enumerate(zip(map(type, objects), objects, strict=True))
        for name, item in unstored_attributes(each).items()
        if not is_cache(cls, name)
    ]
    for copies in restored if changed else ():
        # Once objects were added or removed, a position no longer identifies an object.
        is_aligned = len(copies) == len(objects)
        changed = [
            (position, cls, name, item)
            for position, cls, name, item in changed
            if all(
                type(copy) is not cls or _differs(item, _decoded_attribute(copy, name))
                for copy in ((copies[position],) if is_aligned else copies)
            )
        ]
        if not changed:
            return
    for _, cls, name, item in changed:
        raise TypeError(
            f"{cls.__name__}.{name} is no field, so __post_init__ would replace its value {item!r:.100}: {_REMEDY}"
        )


def _decoded_attribute(copy: object, name: str) -> object:
    """Return an attribute that decoding has set, or `MISSING`."""
    cls: type = type(copy)
    slot = slots_of(cls).get(name)
    return getattr(copy, "__dict__", {}).get(name, MISSING) if slot is None else read_slot(copy, slot)


def _differs(item: Any, decoded: Any) -> bool:
    """Return whether two values certainly differ, by their scalars, classes or lengths at any depth."""
    if item is decoded or decoded is MISSING:
        return False
    if isinstance(item, _SCALARS) and isinstance(decoded, _SCALARS):
        return item != decoded and item == item
    if isinstance(item, _COLLECTIONS) and isinstance(decoded, _COLLECTIONS):
        if len(item) != len(decoded):
            return True
        if isinstance(item, dict) and isinstance(decoded, dict):
            return any(map(_differs, item.items(), decoded.items()))
        if isinstance(item, set | frozenset) or isinstance(decoded, set | frozenset):
            return any(isinstance(each, _SCALARS) and each == each and each not in decoded for each in item)
        return any(map(_differs, item, decoded))
    return type(item) is not type(decoded)


def large_attributes(objects: Iterable[Any]) -> dict[int, int]:
    """Return the sizes of the objects' large unstored attributes, by their ids. All hosts compute the same sizes."""
    items = (item for each in objects for item in unstored_attributes(each).values())
    return {id(item): size for item in items if (size := _size_of(item)) >= _LARGE_BYTES}


@cache
def is_cache(cls: type, name: str) -> bool:
    """Return whether an attribute is a `cached_property`, or a descriptor of another library that works alike."""
    member = getattr_static(cls, name, None)
    return isinstance(member, cached_property) or (
        hasattr(type(member), "__get__") and not isdatadescriptor(member) and not isfunction(member)
    )


@cache
def slots_of(cls: type) -> Mapping[str, Any]:
    """Return the descriptor of each slot of a class and its bases."""
    return {
        name: member
        for base in reversed(cls.__mro__)
        for name, member in vars(base).items()
        if ismemberdescriptor(member) and name not in ("__dict__", "__weakref__")
    }


@cache
def _unstored_slots(cls: type) -> Mapping[str, Any]:
    return {
        name: slot
        for name, slot in slots_of(cls).items()
        if name not in _fields_of(cls) and not name.startswith(("__", "_attrs_"))
    }


def read_slot(value: object, slot: Any) -> Any:
    try:
        return slot.__get__(value)
    except AttributeError:
        return MISSING


def _object_finder(node: ObjectType) -> Finder | None:
    cls, fields = classes_of(node)[0], frozenset(field.name for field in node.fields)
    types = {field.name: field.type for field in (*node.fields, *getattr(node, "private", ()))}
    if (extra := getattr(node, "extra", None)) is not None:
        types["__pydantic_extra__"] = extra
    nested = [(name, find) for name, part in types.items() if (find := unstored_finder(part)) is not None]
    has_slots, has_dict = bool(_unstored_slots(cls)), bool(cls.__dictoffset__)

    def find_in_object(value: Any, finds_all: bool = False) -> Sequence[Any]:
        if type(value) is not cls:
            return ()
        found = (
            [value] if finds_all or has_slots or (has_dict and not fields.issuperset(value.__dict__)) else []
        )
        for name, find in nested:
            found += find(getattr(value, name, None), finds_all)
        return found

    return find_in_object if nested or has_slots or has_dict else None


def _size_of(item: object, depth: int = 2) -> int:
    """Estimate a collection by its first items, because a hook may attach the same large constant to every row."""
    if isinstance(item, _STRINGS):
        return len(item)
    if not isinstance(item, _COLLECTIONS) or not item:
        return 0
    if not depth or isinstance(item, set | frozenset):
        return len(item) * _ITEM_BYTES
    sizes = [
        _size_of(part, depth - 1) for part in islice(item.values() if isinstance(item, dict) else item, 8)
    ]
    return len(item) * (_ITEM_BYTES + sum(sizes) // len(sizes))


def _is_default(item: object, default: object) -> bool:
    return item is default or (item == default) is True


@cache
def _is_derived(cls: type, name: str) -> bool:
    return name in assigned_by_hooks(cls) or is_cache(cls, name)


@cache
def _fields_of(cls: type) -> frozenset[str]:
    return frozenset(field_names(cls))


def assigned_by_hooks(cls: type) -> frozenset[str]:
    """Return the attributes that a class's post-init hooks, or the methods that they name, assign on any branch."""
    assigned, methods = set[str](), ["__post_init__", "__attrs_post_init__"]
    for method in methods:
        for function in filter(isfunction, (vars(base).get(method) for base in cls.__mro__)):
            code = getattr(unwrap(function), "__code__", function.__code__)
            assigned.update(step.argval for step in dis.get_instructions(code) if step.opname == "STORE_ATTR")
            if not {"setattr", "__setattr__"}.isdisjoint(code.co_names):
                assigned.update(each for each in code.co_consts if isinstance(each, str))
            methods.extend(name for name in code.co_names if name not in methods)
    return frozenset(assigned)
