"""Encodes values so that they arrive as they were sent: dicts in their order, and datetimes with their offset.

msgspec writes an aware datetime as a timestamp, which has no offset. It also reads RFC 3339 text, in every release,
so a datetime outside UTC is sent as text.
"""

import datetime as dt
from collections.abc import Callable, Iterable, Sequence
from enum import IntEnum
from functools import lru_cache, partial
from itertools import chain
from operator import attrgetter, itemgetter, methodcaller
from typing import Any, Final

from msgspec import inspect as shapes
from msgspec import to_builtins
from msgspec.msgpack import encode

from raftlog.core.versions import KEEPS_VALUES, LEVEL
from raftlog.machine.values.codec import RESULTS, SORTED_RESULTS, own_encoder, with_offset
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    JsonType,
    ModelType,
    children,
    classes_of,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.object_fields import SCALAR_TYPES
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.serialization import (
    encode_result,
    encode_sorted,
    encode_whole,
    has_private_fields,
    map_deep,
)
from raftlog.machine.values.type_tree import type_tree

SORTED_LEVEL: Final = KEEPS_VALUES - 1
"""The last feature level that sorts the dicts of a result, and sends its datetimes in UTC."""


class _Work(IntEnum):
    """The preparation that a value needs before msgspec can encode it, from cheapest to costliest."""

    NOTHING = 0
    TEXT = 1
    """Datetimes must become text, which msgspec can do."""
    COPY = 2
    """A set must be sorted, an offset has seconds, or a part has an unexpected class."""


type _Probe = Callable[[Sequence[Any]], _Work]
"""Returns the most work that one of several values of a type needs."""


class ResultEncoder:
    """Encodes the results, errors or events of one annotation. The bytes depend on the feature level."""

    def __init__(self, annotation: Any) -> None:
        self._own = own_encoder(annotation, SORTED_RESULTS)
        self._has_private_fields = has_private_fields(annotation)
        self._exact: Callable[[Any], bytes] | None = None
        if has_order_or_offset(annotation):
            self._exact = own_encoder(annotation, RESULTS) or native_encoder(annotation)
        self.is_native = self._own is None
        is_plain = self.is_native and not self._has_private_fields and self._exact is None
        self.shortcut: Callable[[Any], bytes] | None = encode_result if is_plain else None
        """Does the work of `encode` without a Python frame. It raises TypeError for a value that needs `encode`."""

    def encode(self, value: Any, level: int) -> bytes:
        """Encode a value. Raises TypeError if the value has no encoding, at all or at this feature level."""
        if level >= KEEPS_VALUES and self._exact is not None:
            return self._exact(value)
        if self._own is not None:
            return self._own(value)
        if self._has_private_fields:
            return encode_whole(value, level)
        try:
            return encode_result(value)
        except TypeError:
            return encode_sorted(value, level)


def max_result_level(machine: type) -> int:
    """Return the highest feature level for which the results, errors and events of a class's commands are encoded.

    A user's own `restore` may lose the order of a dict or the offset of a datetime. A restored replica would then
    compute other bytes than its peers, and count as diverged.
    """
    modules = (getattr(vars(base).get("restore"), "__module__", "raftlog") for base in machine.__mro__)
    is_exact = all(module.partition(".")[0] in ("raftlog", "statemachines") for module in modules)
    return LEVEL if is_exact else SORTED_LEVEL


def has_order_or_offset(annotation: Any) -> bool:
    """Return whether a type may contain a dict or a datetime."""
    return any(
        isinstance(node, shapes.DictType | shapes.TypedDictType | shapes.DateTimeType | JsonType)
        or (isinstance(node, ModelType) and bool(node.extra or node.private))
        for node in walk_type(type_tree(annotation))
    )


def native_encoder(annotation: Any) -> Callable[[Any], bytes]:
    """Return the encoder of a native annotation. msgspec does the work, unless a value needs to be copied first."""
    if has_private_fields(annotation):
        return _encode_copy
    if (probe := _probe_of(type_tree(annotation))) is None:
        return encode

    def encode_value(value: Any) -> bytes:
        try:
            if not (work := probe((value,))):
                return encode(value)
            if work is _Work.TEXT:
                return encode(to_builtins(value, builtin_types=(bytes, bytearray)))
        except TypeError, AttributeError, LookupError:
            pass  # a dict has objects as keys, or the value has another type, which may decode as well
        return _encode_copy(value)

    return encode_value


def _encode_copy(value: Any) -> bytes:
    def exact(part: Any) -> Any:
        if isinstance(part, set | frozenset):  # under the annotation of a list
            return [map_deep(item, exact, whole=True) for item in in_order(part)]
        return with_offset(part)

    return encode(map_deep(value, exact, whole=True))


def _probe_of(node: shapes.Type) -> _Probe | None:
    """Return the probe of a type, or None if msgspec encodes all its values exactly.

    A probe gets all values at one place of a type, such as a field of every row. So its loops run in C.
    """
    node = unwrapped(node)
    if isinstance(node, shapes.DateTimeType):
        return _in_datetimes
    probes = [_probe_of(child) for child in children(node)]
    if isinstance(node, shapes.UnionType):
        members = list(zip(map(classes_of, node.types), probes, strict=True))
        return _union_probe(members) if any(probes) else None
    selectors = zip(_selectors(node), probes, strict=True)
    parts = [(select, probe) for select, probe in selectors if probe is not None]
    is_array = isinstance(node, shapes.CollectionType | shapes.TupleType)
    if not parts and not is_array:
        return None

    def probe_parts(values: Sequence[Any]) -> _Work:
        if is_array and not _ARRAYS.issuperset(classes := set(map(type, values))):
            if not all(issubclass(cls, list | tuple) for cls in classes):
                return _Work.COPY
        work = _Work.NOTHING
        for select, probe in parts:
            work = max(work, probe([*select(values)]))
        return work

    return probe_parts


def _in_datetimes(values: Sequence[Any]) -> _Work:
    if not (offsets := set(filter(None, map(dt.datetime.utcoffset, values)))):
        return _Work.NOTHING
    return _Work.COPY if any(offset.total_seconds() % 60 for offset in offsets) else _Work.TEXT


_ARRAYS: Final = frozenset((list, tuple))


def _selectors(node: shapes.Type) -> list[Callable[[Sequence[Any]], Iterable[Any]]]:
    """Return, for each child of a type, a function that yields the child's values within values of the type."""
    match node:
        case shapes.CollectionType():
            return [chain.from_iterable]
        case shapes.DictType():
            return [
                chain.from_iterable,
                lambda dicts: chain.from_iterable(map(methodcaller("values"), dicts)),
            ]
        case shapes.TupleType(item_types=items):
            return [partial(map, itemgetter(at)) for at in range(len(items))]
        case shapes.TypedDictType(fields=fields):
            return [partial(_items_named, field.name) for field in fields]
        case _ if isinstance(node, OBJECT_TYPES):
            return [partial(map, attrgetter(field.name)) for field in node.fields]
        case _:
            return []


def _items_named(name: str, dicts: Sequence[Any]) -> Iterable[Any]:
    return (each[name] for each in dicts if name in each)


def _union_probe(members: Sequence[tuple[tuple[type, ...], _Probe | None]]) -> _Probe:
    """Return the probe of a union, given the classes and the probe of each member."""

    @lru_cache
    def probes_for(cls: type) -> list[_Probe]:
        fitting = [probe for classes, probe in members if issubclass(cls, classes)]
        return [probe for probe in fitting if probe] if fitting else [lambda values: _Work.COPY]

    def probe_members(values: Sequence[Any]) -> _Work:
        work, classes = _Work.NOTHING, set(map(type, values))
        for cls in classes - SCALAR_TYPES:
            alike = values if len(classes) == 1 else [value for value in values if type(value) is cls]
            for probe in probes_for(cls):
                work = max(work, probe(alike))
        return work

    return probe_members
