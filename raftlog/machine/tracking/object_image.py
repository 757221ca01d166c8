"""`ObjectImage`: remembers the contents of mutable objects, and puts them back in place.

A deep copy would not do for a rollback. A command's variables would still refer to the changed objects, and later
changes through those variables would be lost.
"""

from collections.abc import (
    Callable,
    Iterable,
    Iterator,
    MutableMapping,
    MutableSequence,
    MutableSet,
)
from functools import cache, partial
from itertools import chain, compress, filterfalse, repeat
from operator import is_
from typing import Any, NamedTuple

import msgspec

from raftlog.machine.tracking.containers import Tracked
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.references import kind_of
from raftlog.machine.values.type_tree import is_table
from raftlog.machine.values.unstored import MISSING, read_slot, slots_of


class ObjectImage:
    """A shallow copy of each mutable object within some values.

    Invariant: an image covers only objects that `find_unreachable` visits too.
    """

    __slots__ = ("_groups",)

    def __init__(self, values: Iterable[Any], is_skipped: Callable[[Any], bool] | None = None) -> None:
        """Leave out the objects for which `is_skipped` holds, and what only they refer to."""
        self._groups: list[tuple[_Form, list[Any], list[Any]]] = []
        """Objects of one class, with the contents of each."""
        seen, level = set[int](), list(values)
        # All objects of one class and depth are handled together, which keeps the loops in C.
        while level:
            classes, below = list(map(type, level)), list[Any]()
            for cls in dict.fromkeys(classes):
                if (form := _form_of(cls)) is None:
                    continue
                objects = list(compress(level, map(is_, classes, repeat(cls))))
                if not seen.isdisjoint(ids := list(map(id, objects))):
                    objects = [each for each in objects if id(each) not in seen]
                if is_skipped is not None:
                    objects = list(filterfalse(is_skipped, objects))
                seen.update(ids)
                self._groups.append((form, objects, contents := list(map(form.read, objects))))
                below += chain.from_iterable(map(form.parts, contents))
            level = below

    def __len__(self) -> int:
        return sum(len(objects) for _, objects, _ in self._groups)

    def is_current(self) -> bool:
        """Return whether all objects still have the remembered contents."""
        return next(self._changes(), None) is None

    def restore(self) -> None:
        for form, target, contents in self._changes():
            form.write(target, contents)

    def references(self) -> Iterator[int]:
        """Yield an object's id for each reference that the image has to that object."""
        for form, objects, contents in self._groups:
            yield from map(id, chain(objects, chain.from_iterable(map(form.parts, contents))))

    def _changes(self) -> Iterator[tuple[_Form, Any, Any]]:
        for form, objects, contents in self._groups:
            for target, before in zip(objects, contents, strict=True):
                if not _is_same(form.read(target), before):
                    yield form, target, before


class _Form(NamedTuple):
    """How to copy the contents of one class's objects, put them back, and find the objects within them."""

    read: Callable[[Any], Any]
    write: Callable[[Any, Any], None]
    parts: Callable[[Any], Iterable[Any]] = iter


@cache
def _form_of(cls: type) -> _Form | None:
    """Return the form of a class, or None if its objects are immutable, log their writes, or can be in no state."""
    if (kind := kind_of(cls)) == "leaf" or is_table(cls) or issubclass(cls, Tracked):
        return None
    if kind == "frozen":
        return _Form(lambda value: [*value], _never_changes) if issubclass(cls, tuple) else None
    if kind == "struct":
        return _Form(msgspec.structs.astuple, _write_struct)
    if field_names(cls) or hasattr(cls, "model_fields"):
        return _object_form(cls)
    if issubclass(cls, bytearray):
        return _Form(bytes, _write_sequence, lambda contents: ())
    # A special container, such as a `SortedDict`, is rebuilt through its own methods. But the check of a split, which
    # watches containers through a subclass, must not take that for a use of all keys.
    base: Any = cls.__base__ if "_is_watched" in vars(cls) else cls
    if issubclass(cls, MutableMapping):
        read = dict.copy if cls is dict else lambda mapping: dict(base.items(mapping))
        return _Form(read, partial(_write_mapping, base), dict.values)
    if issubclass(cls, MutableSet):
        return _Form(lambda members: list(base.__iter__(members)), partial(_write_set, base))
    return _Form(list, _write_sequence) if issubclass(cls, MutableSequence) else None


def _object_form(cls: type) -> _Form:
    """Return a form whose contents are the values of the slots, and then the `__dict__` as an object of its own."""
    slots = list(slots_of(cls).values())
    readers: list[Callable[[Any], Any]] = [partial(read_slot, slot=slot) for slot in slots]
    readers += [vars] if cls.__dictoffset__ else []

    def write(target: object, contents: list[Any]) -> None:
        for slot, item in zip(slots, contents, strict=False):
            if item is not MISSING:
                slot.__set__(target, item)
            elif read_slot(target, slot) is not MISSING:
                slot.__delete__(target)
        if cls.__dictoffset__ and vars(target) is not contents[-1]:  # pydantic replaces it when it validates
            object.__setattr__(target, "__dict__", contents[-1])

    if readers == [vars]:  # most rows, and three times as fast
        return _Form(lambda target: [target.__dict__], write)
    return _Form(lambda target: [read(target) for read in readers], write)


def _is_same(now: Any, before: Any) -> bool:
    """Compare contents by identity, because 1 equals 1.0, and a list equals its copy."""
    if type(now) is bytes:
        return bool(now == before)
    if len(now) != len(before) or not all(map(is_, now, before)):
        return False
    return type(now) is not dict or all(map(is_, now.values(), before.values()))


def _write_mapping(base: Any, target: MutableMapping[Any, Any], contents: dict[Any, Any]) -> None:
    """Give a mapping these items in this order. Keys that are in place stay, so a loop over them can go on."""
    keys = list(base.__iter__(target))
    if len(keys) >= len(contents) and all(map(is_, keys, contents)):
        for key in keys[len(contents) :]:
            base.__delitem__(target, key)
    else:
        base.clear(target)
    for key, item in contents.items():
        base.__setitem__(target, key, item)


def _write_sequence(target: MutableSequence[Any], contents: Iterable[Any]) -> None:
    target.clear()
    getattr(target, "update", target.extend)(contents)  # a `SortedList` rejects `extend`


def _write_set(base: Any, target: MutableSet[Any], contents: Iterable[Any]) -> None:
    base.clear(target)
    for member in contents:
        base.add(target, member)


def _write_struct(target: msgspec.Struct, contents: Iterable[Any]) -> None:
    for name, item in zip(target.__struct_fields__, contents, strict=True):
        msgspec.structs.force_setattr(target, name, item)


def _never_changes(target: object, contents: object) -> None:
    raise AssertionError("a tuple has changed")
