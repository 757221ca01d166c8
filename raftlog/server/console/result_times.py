"""Turns the integers in a result into times and durations, where their types say what they count.

An integer's annotation says so with `msgspec.Meta(extra={"counts": ...})`, which changes no encoding. Nothing is
inferred from the name or the size of a number.
"""

import copy
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any, Final

from msgspec import inspect as shapes

from raftlog.machine.values.durations import is_duration
from raftlog.machine.values.nodes import classes_of, walk_type
from raftlog.machine.values.object_fields import set_field
from raftlog.machine.values.type_tree import type_tree
from raftlog.util.units import format_duration

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TICKS: Final = {
    "epoch microseconds": timedelta(microseconds=1),
    "epoch milliseconds": timedelta(milliseconds=1),
}
_MILLISECONDS: Final = "milliseconds"


@dataclass(frozen=True, slots=True, repr=False)
class _Text:
    """A text without quotes, also within the `repr` of a nested object."""

    text: str

    def __repr__(self) -> str:
        return self.text


def with_times(value: object, annotation: Any, zone: tzinfo) -> object:
    """Return a copy of a value for display, in which the times and durations are text."""
    return _convert(value, type_tree(annotation), zone)


def _convert(value: Any, node: shapes.Type, zone: tzinfo) -> Any:
    if value is None or not any(map(_unit_of, walk_type(node))):
        return value
    match node:
        case shapes.Metadata() if type(value) is int and (unit := _unit_of(node)):
            return _format(value, unit, zone)
        case shapes.Metadata():
            return _convert(value, node.type, zone)
        case shapes.UnionType():
            parts = [part for part in node.types if isinstance(value, classes_of(part))]
            return _convert(value, parts[0], zone) if len(parts) == 1 else value
        case shapes.CollectionType() if type(value) in (list, tuple):
            return type(value)(_convert(item, node.item_type, zone) for item in value)
        case shapes.TupleType():
            return tuple(_convert(*pair, zone) for pair in zip(value, node.item_types, strict=True))
        case shapes.DictType() if isinstance(value, Mapping):
            return {key: _convert(item, node.value_type, zone) for key, item in value.items()}
        case shapes.StructType() | shapes.DataclassType():
            value = copy.copy(value)
            for field in node.fields:
                set_field(value, field.name, _convert(getattr(value, field.name), field.type, zone))
            return value
        case _:
            return value


def _unit_of(node: shapes.Type) -> str | None:
    if is_duration(node):
        return _MILLISECONDS
    unit = (node.extra or {}).get("counts") if isinstance(node, shapes.Metadata) else None
    return unit if unit in (_MILLISECONDS, *_TICKS) else None


def _format(number: int, unit: str, zone: tzinfo) -> object:
    if number < 0:  # Kafka's timestamp for "none"
        return number
    try:
        if unit == _MILLISECONDS:
            return _Text(format_duration(number / 1000))
        time = (_EPOCH + number * _TICKS[unit]).astimezone(zone)
    except OverflowError:  # a client's clock may be anywhere
        return number
    return _Text(f"{time:%Y-%m-%d %H:%M:%S}{' UTC' if zone is UTC else ''}")
