"""`FieldType`: converts a value that does not have the declared type of its field, such as a dict for a model."""

from collections import deque
from collections.abc import Mapping
from datetime import datetime
from functools import cached_property
from typing import Any

from msgspec import inspect as shapes

from raftlog.machine.values.codec import STATE, Codec, Mismatch, codec_of
from raftlog.machine.values.nodes import OBJECT_TYPES, JsonType, classes_of, unwrapped

_ALSO_HOLDS: Mapping[type, tuple[type, ...]] = {float: (int,), list: (tuple, deque), dict: (Mapping,)}
"""The other classes that a snapshot takes for a declared class."""


class FieldType:
    """The declared type of one field of a state."""

    def __init__(self, field: shapes.Field, *, is_in_model: bool, takes_none: bool) -> None:
        self._field = field
        self._is_in_model = is_in_model
        node = unwrapped(field.type)
        parts = map(unwrapped, node.types) if isinstance(node, shapes.UnionType) else [node]
        self.plain_classes = frozenset(cls for part in parts for cls in _plain_classes(part)).union(
            [type(None)] * takes_none
        )
        """The classes whose instances fit, whatever they hold."""

    def convert(self, value: Any) -> Any:
        """Return the value itself if it fits, or else the value that restoring a snapshot would put in its place.

        No validator of pydantic runs. Objects of a declared class are not searched: their own updates are checked.

        Raises:
            Mismatch: no snapshot could hold the value. The message has the path from the field's name on.
        """
        if (
            type(value) in self.plain_classes
            or value is self._field.default
            or _fits(self._field.type, value)
        ):
            return value
        try:
            return self._codec.decode(self._codec.encode(value))
        except (TypeError, ValueError, OverflowError) as error:
            raise Mismatch.at(self._field.name, error) from None

    @cached_property
    def _codec(self) -> Codec:
        return codec_of(self._field.type, STATE._replace(is_in_model=self._is_in_model, takes_fields=True))


def _plain_classes(node: shapes.Type) -> tuple[type, ...]:
    """Return the classes of a type whose values need no more than the right class. Empty for other types."""
    if isinstance(node, JsonType):
        return type(None), bool, int, float, str
    has_parts = isinstance(
        node,
        shapes.CollectionType | shapes.TupleType | shapes.DictType | shapes.TypedDictType | shapes.UnionType,
    )
    if has_parts or isinstance(node, shapes.LiteralType) or _has_limits(node):
        return ()
    cls = classes_of(node)[0]
    return (cls, *_ALSO_HOLDS.get(cls, ()))


def _has_limits(node: shapes.Type) -> bool:
    """Return whether a scalar type has a limit of `msgspec.Meta`, which a restore enforces."""
    is_scalar = type(node).__module__ == shapes.__name__ and not isinstance(
        node, (*OBJECT_TYPES, shapes.EnumType)
    )
    return is_scalar and any(getattr(node, name) is not None for name in node.__struct_fields__)


def _fits(node: shapes.Type, value: Any) -> bool:
    """Return whether a value certainly has a type."""
    match node := unwrapped(node):
        case shapes.UnionType(types=alternatives):
            return any(_fits(alternative, value) for alternative in alternatives)
        case shapes.LiteralType(values=values):
            return any(type(value) is type(each) and value == each for each in values)
        case JsonType() if isinstance(value, dict):
            return _all_fit(shapes.StrType(), value) and _all_fit(node, value.values())
        case JsonType() if isinstance(value, list | tuple):
            return _all_fit(node, value)
        case shapes.TupleType(item_types=items):
            return isinstance(value, tuple) and len(value) == len(items) and all(map(_fits, items, value))
        case shapes.CollectionType(item_type=item):
            return _is_container(node, value) and _all_fit(item, value)
        case shapes.DictType(key_type=key, value_type=item):
            return _is_container(node, value) and _all_fit(key, value) and _all_fit(item, value.values())
        case shapes.TypedDictType(fields=fields):
            return (
                isinstance(value, dict)
                and value.keys() <= {field.name for field in fields}
                and all(
                    _fits(field.type, value[field.name]) if field.name in value else not field.required
                    for field in fields
                )
            )
        case shapes.DateType() if isinstance(
            value, datetime
        ):  # a subclass, which no snapshot restores as a date
            return False
        case _:
            return isinstance(value, _plain_classes(node))


def _is_container(node: shapes.CollectionType | shapes.DictType, value: Any) -> bool:
    cls: Any = classes_of(node)[0]
    if not issubclass(type(value), (cls, *_ALSO_HOLDS.get(cls, ()))):
        return False
    return (node.min_length or 0) <= len(value) and (node.max_length is None or len(value) <= node.max_length)


def _all_fit(node: shapes.Type, values: Any) -> bool:
    return set(map(type, values)).issubset(_plain_classes(unwrapped(node))) or all(
        _fits(node, value) for value in values
    )
