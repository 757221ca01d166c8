"""Compares rows with newly decoded copies, to find the rows that a call can forget without noticing.

Equal bytes do not prove that: they show neither an attribute that is no field, nor a `Counter` in place of a dict. Nor
does `==`. So the comparison visits every object in a row. It handles one part of all rows at a time, such as one field,
which keeps the loops in C.
"""

import datetime as dt
import gc
import re
import sys
import threading
from collections import Counter, OrderedDict, deque
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from itertools import chain, compress, count, repeat
from operator import attrgetter, eq, is_, is_not, ne, not_
from pathlib import PurePath
from types import CellType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, Final, NamedTuple
from uuid import UUID

from raftlog.machine.values.models import is_model, is_of_pydantic
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import PLAIN, in_order
from raftlog.machine.values.unstored import MISSING, is_cache, read_slot, slots_of

_BY_EQUALITY: Final = frozenset((int, str, bytes, bool, type(None), object, dt.date, dt.timedelta, UUID))
_BY_TEXT: Final = frozenset((float, Decimal, dt.datetime, dt.time))
"""The immutable types whose equal values can be told apart, such as 1.0 and 1.00."""
_CONTAINERS: Final = (OrderedDict, dict, list, tuple, deque, set, frozenset)
_CALLABLES: Final = (FunctionType, MethodType, CellType, partial)
_SHOWN_BY_REPR: Final = (count, type(threading.Lock()), type(threading.RLock()))


class Findings(NamedTuple):
    """Positions in the compared rows."""

    different: set[int]
    """The rows that differ from their copies, or cannot be compared. This does not depend on garbage collection."""
    referenced: set[int]
    """Among the other rows, those with a mutable part that something else refers to, if only garbage."""


def compare(
    holders: Sequence[Any], copies: list[Any], *, is_exact: bool = True, with_caches: bool = True
) -> Findings:
    """Compare the `value` of each holder with its copy.

    Without `is_exact`, what decoding normalizes is ignored, such as 1 to 1.0.
    """
    walk = _Walk(is_exact, with_caches)
    walk.pending.append(_Column(list(range(len(copies))), list(map(attrgetter("value"), holders)), copies))
    while walk.pending:
        walk.visit(walk.pending.pop())
    return Findings(walk.different, walk.find_referenced() - walk.different)


class _Column(NamedTuple):
    """Objects, each with the position of its row, and with the object at the same place in that row's copy."""

    rows: list[int]
    values: list[Any]
    copies: list[Any]

    def select(self, flags: Iterable[object]) -> _Column:
        flags = list(flags)
        return self if all(flags) else _Column(*(list(compress(each, flags)) for each in self))

    def apply(self, function: Callable[..., Any], *args: object) -> _Column:
        rest = list(map(repeat, args))
        return _Column(
            self.rows, list(map(function, self.values, *rest)), list(map(function, self.copies, *rest))
        )


class _Walk:
    def __init__(self, is_exact: bool, with_caches: bool) -> None:
        self.pending: list[_Column] = []
        self.different: set[int] = set()
        self._is_exact = is_exact
        self._with_caches = with_caches
        self._parts = _Column([-1], [[]], [None])
        """An entry for each reference to a mutable part. The first entry has none, and calibrates the counts."""
        self._partners: dict[tuple[int, int], int] = {}
        """The id of the object that each copy was compared with, by the row and the copy's id."""

    def visit(self, column: _Column) -> None:
        types = column.apply(type)
        if types.values != types.copies:
            # A plain set promises no order, so it may become an ordered set.
            types = types.apply(lambda cls: PLAIN.get(cls, cls))
            for row, value, copy in zip(*column.select(map(is_not, types.values, types.copies)), strict=True):
                if self._is_exact or not _is_normalized(value, copy):
                    self.different.add(row)
            alike = list(map(is_, types.values, types.copies))
            column, types = column.select(alike), types.select(alike)
        if _BY_EQUALITY.issuperset(classes := dict.fromkeys(types.values)):
            self._keep_equal(column, column)
            return
        for cls in classes:
            same = column if len(classes) == 1 else column.select(map(is_, types.values, repeat(cls)))
            if is_atom(cls):
                self._keep_equal(same, same.apply(repr) if cls in _BY_TEXT and self._is_exact else same)
            else:  # what a row shares with its copy, such as a logger, is no part of the row
                self._visit_objects(cls, self._unvisited(same.select(map(is_not, same.values, same.copies))))

    def find_referenced(self) -> set[int]:
        """Return the rows with a part that has more references than the walk has followed."""
        counts = list(map(sys.getrefcount, self._parts.values))
        unusual = list(compress(range(len(counts)), map(ne, counts, repeat(counts[0] + 1))))[1:]
        rows, values, copies = self._parts
        followed = Counter((rows[at], id(copies[at])) for at in unusual)
        return {
            rows[at]
            for at in unusual
            # Each followed reference also has an entry in `values`.
            if counts[at] != counts[0] - 1 + 2 * followed[rows[at], id(copies[at])]
            and not _is_constant(values[at])
        }

    def _keep_equal(self, column: _Column, by: _Column) -> _Column:
        """Return the entries whose two sides are equal in `by`, and note the rows of the others."""
        if by.values == by.copies:
            return column
        flags = list(map(eq, by.values, by.copies))
        self.different.update(compress(column.rows, map(not_, flags)))
        return column.select(flags)

    def _count_references(self, column: _Column) -> None:
        for known, more in zip(self._parts, column, strict=True):
            known.extend(more)

    def _unvisited(self, column: _Column) -> _Column:
        """Return the entries that are met for the first time. A hook may create aliases and cycles."""
        self._count_references(column)
        keys = list(zip(column.rows, map(id, column.copies), strict=True))
        partners = dict(zip(keys, map(id, column.values), strict=True))
        if len(partners) == len(keys) and self._partners.keys().isdisjoint(partners.keys()):
            self._partners |= partners
            return column
        flags = []
        for key, partner in zip(keys, map(id, column.values), strict=True):
            flags.append(key not in self._partners)
            if self._partners.setdefault(key, partner) != partner:
                self.different.add(key[0])
        return column.select(flags)

    def _visit_objects(self, cls: Any, column: _Column) -> None:
        if cls in _CALLABLES:
            self._add_items(column.apply(gc.get_referents))
            return
        base: Any = next((base for base in _CONTAINERS if issubclass(cls, base)), None)
        if base in (dict, OrderedDict):
            self._add_items(column.apply(base.keys))
            self._add_items(column.apply(base.values))
        elif base in (set, frozenset):
            members = chain.from_iterable(map(base.__iter__, column.values + column.copies))
            if set(map(type, members)) in (set(), {str}, {int}):
                self._keep_equal(column, column)
            else:
                self._add_items(column.apply(in_order))
        elif base is not None:
            self._add_items(column)
            if base is deque:
                self._keep_equal(column, column.apply(attrgetter("maxlen")))
        elif not has_only_attributes(cls):
            self._keep_equal(column, column.apply(_opaque_state))
            return
        if cls.__dictoffset__:
            self._add_attributes(cls, column.apply(vars))
        for name, slot in slots_of(cls).items():
            try:
                items = column.apply(slot.__get__)
            except AttributeError:
                items = column.apply(read_slot, slot)
            if name == "__pydantic_private__" and set(map(type, items.values + items.copies)) == {dict}:
                self._add_attributes(cls, items)
            else:
                self.pending.append(items)

    def _add_items(self, column: _Column) -> None:
        rows, values, copies = self._keep_equal(column, column.apply(len))
        parts = map(repeat, rows, map(len, values)), values, copies
        self.pending.append(_Column(*(list(chain.from_iterable(each)) for each in parts)))

    def _add_attributes(self, cls: type, dicts: _Column) -> None:
        self._count_references(dicts)
        for name in sorted(set[str]().union(*dicts.values, *dicts.copies)):
            if self._with_caches or not is_cache(cls, name):
                self.pending.append(dicts.apply(dict.get, name, MISSING))


@cache
def is_atom(cls: Any) -> bool:
    """Return whether the instances of a class are constants without mutable parts."""
    return (
        cls in _BY_EQUALITY | _BY_TEXT
        or issubclass(cls, Enum | type | ModuleType | PurePath | dt.tzinfo | re.Pattern)
        or cls.__module__ == "ipaddress"
        or (is_of_pydantic(cls) and not is_model(cls) and not field_names(cls))
    )


def _is_constant(value: Any) -> bool:
    if isinstance(value, tuple | frozenset):
        return not hasattr(value, "__dict__") and all(map(_is_constant, value))
    cls: Any = type(value)
    return is_atom(cls)


def _is_normalized(value: Any, copy: object) -> bool:
    if type(value) in (list, tuple) and isinstance(copy, list | tuple):
        return list(value) == list(copy)
    return isinstance(value, int | float | str) and value == copy


@cache
def has_only_attributes(cls: Any) -> bool:
    """Return whether an instance's `__dict__` and slots are its whole state."""
    if cls is SimpleNamespace or hasattr(cls, "__struct_fields__") or field_names(cls):
        return True
    # A class in C that cannot be instantiated, such as that of a generator, inherits `__new__` too.
    return cls.__new__ is object.__new__ and all(
        base.__dictoffset__ or "__slots__" in vars(base) or base.__basicsize__ == object.__basicsize__
        for base in cls.__mro__
    )


def _opaque_state(value: object) -> object:
    """Return what stands for the state of an object such as a `Random`, or else something unequal to everything."""
    if isinstance(value, _SHOWN_BY_REPR):
        return repr(value).partition(" at ")[0]
    try:
        return value.__reduce_ex__(4)
    except MemoryError, RecursionError:
        raise
    except Exception:  # noqa: BLE001 - the method may be the user's
        return object()
