"""Durations that are encoded as whole milliseconds, and that callers must write with a unit.

A parameter or field is such a duration if its annotation has `Meta(extra={"unit": "ms"})`, as the `Ttl` of the
key-value store does. The wire, the log and the method itself have the integer. Callers pass a `timedelta` or a text
such as "10min". A `timedelta` parameter takes such a text too.
"""

import copy
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Any, Final, TypeAlias

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values.nodes import OBJECT_TYPES, classes_of, has_node, walk_type
from raftlog.machine.values.object_fields import set_field
from raftlog.machine.values.renames import json_names
from raftlog.machine.values.validation import InvalidValue
from raftlog.util.units import parse_duration, unit_needed

_MILLISECOND: Final = timedelta(milliseconds=1)

_Convert: TypeAlias = Callable[[Any, str], Any]
"""Converts one duration, and also gets the name of its parameter or field."""
_Mapper: TypeAlias = Callable[[Any, _Convert], Any]
"""Returns a value in which each duration is converted."""


class DurationArguments:
    """Converts the durations in the arguments of one method, also within containers and objects."""

    def __init__(self, parameters: Sequence[shapes.Field]) -> None:
        self._mappers = [
            (position, field.name, mapper)
            for position, field in enumerate(parameters)
            if (mapper := mapper_of(field.type, field.name, field.default))
        ]

    def convert(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], convert: _Convert
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return the arguments with `convert` applied to each duration. Invalid arguments stay as they are."""
        args, kwargs = list(args), dict(kwargs)
        for position, name, mapper in self._mappers:
            if position < len(args):
                args[position] = mapper(args[position], convert)
            elif name in kwargs:
                kwargs[name] = mapper(kwargs[name], convert)
        return tuple(args), kwargs

    def as_written(self, decoded: Sequence[Any]) -> tuple[Any, ...]:
        """Return decoded arguments as a Python caller writes them."""
        return self.convert(decoded, {}, lambda count, _: count * _MILLISECOND)[0]

    def found_in(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> frozenset[int]:
        """Return the durations in arguments that are already converted."""
        found = set[int]()

        def note(count: int, _: str) -> int:
            found.add(count)
            return count

        self.convert(args, kwargs, note)
        return frozenset(found)


def to_milliseconds(duration: Any, name: str, received: Collection[int] = ()) -> Any:
    """Convert a `timedelta` or a text, rounding up. A value of an unrelated type is left for the encoder to reject.

    `received` has the durations that the running command has got as arguments, and may therefore pass on.

    Raises:
        TypeError: the duration is a bare number other than 0.
        ValueError: a text is not a duration with a unit.
    """
    if isinstance(duration, timedelta):
        return -(-duration // _MILLISECOND)
    if isinstance(duration, str):
        return _parse_milliseconds(duration)
    if isinstance(duration, int | float) and duration and duration not in received:
        raise TypeError(unit_needed(name, duration, "milliseconds"))
    return duration


def read_milliseconds(data: object) -> int:
    """Convert a duration in JSON. Raises `InvalidValue` unless the value is 0 or a text with a unit."""
    if re.fullmatch(r"[\d.]{1,20}", text := str(data)):
        if text == "0":
            return 0
        raise InvalidValue(f'{text} has no unit: write "{text}s" for seconds, or "{text}ms" for milliseconds')
    try:
        return _parse_milliseconds(text)
    except (ValueError, OverflowError) as error:
        raise InvalidValue(str(error)) from None


def write_milliseconds(count: int) -> str:
    """Return a duration as text in its largest exact unit, such as "90s"."""
    units = ("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000), ("ms", 1)
    return next(f"{count // size}{unit}" for unit, size in units if count % size == 0)


def is_duration(node: shapes.Type) -> bool:
    return isinstance(node, shapes.Metadata) and (node.extra or {}).get("unit") == "ms"


def has_durations(node: shapes.Type) -> bool:
    return any(map(is_duration, walk_type(node)))


def takes_duration_texts(node: shapes.Type) -> bool:
    """Return whether a type contains a duration or a `timedelta`."""
    return has_durations(node) or has_node(node, shapes.TimeDeltaType)


def mapper_of(node: shapes.Type, name: str, default: object = None) -> _Mapper | None:
    """Return the function that converts the durations in the values of a type, or None if the type has none."""
    if not takes_duration_texts(node):
        return None
    if isinstance(node, shapes.TimeDeltaType):
        return lambda value, _: _to_timedelta(value, name)
    if is_duration(node):
        # The caller has not written a default, which is therefore a bare number.
        return lambda value, convert: value if value is None or value == default else convert(value, name)
    match node:
        case shapes.Metadata():
            return mapper_of(node.type, name, default)
        case shapes.UnionType():
            mappers = [(part, mapper) for part in node.types if (mapper := mapper_of(part, name, default))]
            if len(mappers) == 1 and len(node.types) == 2 and node.includes_none:
                return mappers[0][1]
            by_class: dict[type, _Mapper] = {}
            for part, mapper in mappers:
                by_class |= dict.fromkeys((int, timedelta) if is_duration(part) else classes_of(part), mapper)
            composite = [mapper for part, mapper in mappers if has_durations(part) and not is_duration(part)]
            return partial(_map_union, by_class, composite)
        case shapes.CollectionType():
            item = mapper_of(node.item_type, name)
            assert item is not None
            return partial(_map_items, item)
        case shapes.TupleType():
            return partial(_map_tuple, [mapper_of(part, name) for part in node.item_types])
        case shapes.DictType():
            return partial(_map_dict, mapper_of(node.key_type, name), mapper_of(node.value_type, name))
        case _:
            assert isinstance(node, OBJECT_TYPES), "only containers and objects have nested types"
            fields = [(each.name, mapper_of(each.type, each.name, each.default)) for each in node.fields]
            return partial(_map_object, node, classes_of(node)[0], [(key, own) for key, own in fields if own])


def _to_timedelta(duration: Any, name: str) -> Any:
    if isinstance(duration, int | float):
        raise TypeError(unit_needed(name, duration, "milliseconds"))
    if isinstance(duration, str):
        with suppress(ValueError):  # ISO 8601, which may be negative
            return msgspec.convert(duration, timedelta)
        return _parse_timedelta(duration)
    return duration


def _map_union(
    by_class: Mapping[type, _Mapper], composite: Sequence[_Mapper], value: Any, convert: _Convert
) -> Any:
    if (own := by_class.get(type(value))) is not None:
        return own(value, convert)
    if isinstance(value, list | tuple | dict):  # each mapper ignores what cannot be decoded as its type
        for mapper in composite:
            value = mapper(value, convert)
    return value


def _map_items(item: _Mapper, value: Any, convert: _Convert) -> Any:
    if not isinstance(value, list | tuple | set | frozenset):
        return value
    items = [item(each, convert) for each in value]
    return type(value)(items) if type(value) in (tuple, set, frozenset) else items


def _map_tuple(items: Sequence[_Mapper | None], value: Any, convert: _Convert) -> Any:
    if not isinstance(value, list | tuple) or len(value) != len(items):
        return value
    return tuple(item(each, convert) if item else each for item, each in zip(items, value, strict=True))


def _map_dict(key: _Mapper | None, item: _Mapper | None, value: Any, convert: _Convert) -> Any:
    if not isinstance(value, Mapping):
        return value
    return {key(k, convert) if key else k: item(v, convert) if item else v for k, v in value.items()}


def _map_object(
    node: Any, cls: type, fields: Sequence[tuple[str, _Mapper]], value: Any, convert: _Convert
) -> Any:
    if isinstance(value, cls):
        return _map_fields(fields, value, convert)
    # A list or dict in the object's wire form reaches the method as that object, so it needs units too.
    tag, mappers = getattr(node, "tag", None), dict(fields)
    own = [(field, mappers.get(field.name) if has_durations(field.type) else None) for field in node.fields]
    if isinstance(node, shapes.NamedTupleType) or getattr(node, "array_like", False):
        head = [] if tag is None else [tag]
        if isinstance(value, list | tuple) and list(value[: len(head)]) == head:
            by_position = dict(enumerate((mapper for _, mapper in own), len(head)))
            return [
                each if (mapper := by_position.get(at)) is None else mapper(each, convert)
                for at, each in enumerate(value)
            ]
    elif isinstance(value, dict) and (tag is None or value.get(node.tag_field, tag) == tag):
        return _map_fields(
            [(json_names(field)[0], mapper) for field, mapper in own if mapper], value, convert
        )
    return value


def _map_fields(fields: Sequence[tuple[str, _Mapper]], value: Any, convert: _Convert) -> Any:
    changes = {}
    for name, mapper in fields:
        old = value.get(name) if isinstance(value, dict) else getattr(value, name)
        if old is not None and (new := mapper(old, convert)) is not old:
            changes[name] = new
    if not changes:
        return value
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.replace(value, **changes)
    if isinstance(value, dict):
        return value | changes
    if isinstance(value, tuple):
        return copy.replace(value, **changes)  # type: ignore[arg-type]
    changed = copy.copy(value)
    for name, new in changes.items():
        set_field(changed, name, new)
    return changed


def _parse_timedelta(text: str) -> timedelta:
    return timedelta(seconds=parse_duration(text, unit=None))


def _parse_milliseconds(text: str) -> int:
    return -(-round(parse_duration(text, unit=None) * 1_000_000) // 1000)
