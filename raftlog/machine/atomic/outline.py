"""`Outline`: what newly decoded rows consist of, so that a sweep can tell without copies that nothing has touched them.

Like `comparison`, an outline handles one part of all rows at a time, such as one field, which keeps the loops in C.

Rows whose decoding runs a hook are never decoded ahead.
"""

import sys
from collections.abc import Iterable
from functools import cache
from itertools import chain, compress, repeat
from operator import attrgetter, is_, itemgetter
from typing import Any, Final

from raftlog.machine.atomic.comparison import has_only_attributes, is_atom
from raftlog.machine.values.models import is_of_pydantic
from raftlog.machine.values.ordered_sets import PLAIN
from raftlog.machine.values.unstored import slots_of

NO_OUTLINE: Final = (LookupError, AttributeError)
"""The errors for values with a hidden state, an empty slot, or attributes that only some objects of a class have."""
_dict: Final = attrgetter("__dict__")


class Outline:
    """The classes and sizes of some values at every depth, and the very constants that the values hold.

    An outline refers to no mutable part, so it changes none of the reference counts by which a call forgets rows.
    """

    __slots__ = ("_constants", "_parts", "_shape")

    def __init__(self, values: Iterable[Any]) -> None:
        """Outline values without cycles. Raises one of `NO_OUTLINE`."""
        classes = set(map(type, column := list(values)))
        self._constants: list[Any] | None = column if all(map(_is_constant, classes)) else None
        if self._constants is None:
            self._shape, parts, _ = _take_apart(column, classes)
            self._parts: list[Outline] = list(map(Outline, parts))

    def matches(self, values: Iterable[Any], references: int = 1) -> bool:
        """Return True if as many values as were outlined are unchanged, and nothing else refers to a mutable part.

        `compare` would then find none of them different or referenced. False proves nothing.
        `references` is the number of expected references to each value.
        """
        if self._constants is not None:
            return all(map(is_, values, self._constants))
        classes = set(map(type, column := list(values)))
        try:
            shape, parts, dicts = _take_apart(column, classes)
            if shape != self._shape:
                return False
            if len(classes) > 1:  # the parts are the values themselves, to which the column refers too
                return all(map(Outline.matches, self._parts, parts, repeat(references + 1)))
            # A tuple of constants may be shared, as a default is.
            is_constant = classes == {tuple} and self._parts[0]._constants is not None
            if not is_constant and not (_have_references(column, references) and _have_references(dicts, 1)):
                return False
            return all(map(Outline.matches, self._parts, parts))
        except NO_OUTLINE:
            return False


def _take_apart(values: list[Any], classes: set[Any]) -> tuple[list[object], list[Iterable[Any]], list[Any]]:
    """Return the shape of some values, lazy columns of their parts, and their `__dict__`s.

    Equal shapes give columns of equal lengths. Raises one of `NO_OUTLINE`, and so may a column.
    """
    if len(classes) > 1:
        types = list(map(type, values))
        return [types], [compress(values, map(is_, types, repeat(cls))) for cls in dict.fromkeys(types)], []
    (cls,) = classes
    shape: list[object] = [cls]
    parts: list[Iterable[Any]] = []
    if (base := _container_of(cls)) is not None:
        shape.append(list(map(len, values)))
        parts.append(chain.from_iterable(values if cls is base else map(base.__iter__, values)))
        if base is dict:
            parts.append(chain.from_iterable(map(dict.values, values)))
    elif cls is bytearray:
        shape.append(list(map(bytes, values)))
    elif not has_only_attributes(cls):
        raise LookupError(f"a {cls.__name__} has a hidden state")
    parts += [map(slot.__get__, values) for slot in slots_of(cls).values()]
    dicts = list(map(_dict, values)) if cls.__dictoffset__ else []
    if dicts:
        shape.append(names := list(dicts[0]))
        if sum(map(len, dicts)) != len(names) * len(dicts):
            raise LookupError(f"the {cls.__name__} objects have different attributes")
        parts += [map(itemgetter(name), dicts) for name in names]
    return shape, parts, dicts


def _have_references(values: list[Any], references: int) -> bool:
    """Return whether no value has more than so many references, in addition to that of the list."""
    only_in_list: list[object] = [[]]
    return sum(map(sys.getrefcount, values)) == len(values) * (
        sum(map(sys.getrefcount, only_in_list)) + references
    )


@cache
def _is_constant(cls: Any) -> bool:
    """Return whether an object that is still the same object is also unchanged. pydantic's `NameEmail` is not."""
    return is_atom(cls) and not (is_of_pydantic(cls) and has_only_attributes(cls))


@cache
def _container_of(cls: Any) -> Any:
    """Return the built-in base of a container that decoding may create, or None for any other class."""
    if issubclass(cls, tuple):
        return tuple
    return PLAIN.get(cls, cls if cls in (dict, list, set, frozenset) else None)
