"""Decides which types may appear in commands, results and state, and encodes values identically on every replica.

`Machine` validates the annotations of each subclass with `why_unsupported`. The encoders here sort dicts, as results
did below feature level `KEEPS_VALUES`; `value_encoders` chooses among them.
"""

import copy
import dataclasses
import datetime as dt
import uuid
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import cache, partial
from typing import Any

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values.nodes import OBJECT_TYPES, has_node, walk_type
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.type_tree import UnsupportedType, is_native, type_tree
from raftlog.past.levels import RELEASE_0_1, RELEASE_0_2

USER_ERRORS = (Exception, SystemExit)
"""What decoding a call may raise. It runs the user's code, such as `__post_init__` or an enum's `_missing_`."""


class MachineRefused(TypeError):
    """A class is not a valid state machine. The message names the class, method and parameter, and suggests a fix."""


def as_tuple(value: Any) -> tuple[Any, ...]:
    """Convert an option's value to a tuple. A single name, class or method becomes a tuple of one."""
    return tuple(value) if isinstance(value, Iterable) and not isinstance(value, str | type) else (value,)


def why_unsupported(annotation: Any) -> str | None:
    """Return why a type cannot be encoded safely and deterministically, or None if the type is allowed."""
    try:
        type_tree(annotation)
    except UnsupportedType as error:
        return str(error)
    return None


def skips_unknown(annotation: Any) -> bool:
    """Return whether decoding this type skips unknown fields of objects. Such fields may be nested to any depth."""
    if not is_native(annotation):
        return True
    objects = (node for node in walk_type(type_tree(annotation)) if isinstance(node, OBJECT_TYPES))
    # A strict struct that is encoded as a map may still skip fields, while the decoder looks for its tag.
    return not all(
        isinstance(node, shapes.StructType) and node.array_like and node.forbid_unknown_fields
        for node in objects
    )


def contains(annotation: Any, kinds: type | tuple[type, ...]) -> bool:
    """Return whether an annotation contains, at any depth, one of these `msgspec.inspect` types."""
    return has_node(type_tree(annotation), kinds)


encode_result = msgspec.msgpack.Encoder(order="deterministic").encode
"""Encodes a value with its dicts and sets sorted."""


_encode = msgspec.msgpack.Encoder().encode
_NATIVE = (bytes, bytearray, dt.datetime, dt.date, dt.time, dt.timedelta, uuid.UUID, Decimal)


def encode_sorted(value: object, level: int) -> bytes:
    """Encode a result that `encode_result` rejects because of its dict keys: numbers, bytes, dates and the like.

    Raises:
        TypeError: the value cannot be encoded, at all or at this feature level.
    """
    if level < RELEASE_0_1:
        return encode_result(value)
    try:
        return _encode(msgspec.to_builtins(value, builtin_types=_NATIVE, order="deterministic"))
    except TypeError:  # keys of several types, which do not compare, or objects
        if level < RELEASE_0_1:
            msgspec.to_builtins(value, builtin_types=_NATIVE)  # refuses objects
        return _encode(map_deep(value, _sort_keys))


def approximate_size(value: object) -> int:
    """Return roughly the encoded size of a value of any supported type, in bytes."""
    return len(
        msgspec.msgpack.encode(value, enc_hook=lambda part: vars(part) if field_names(type(part)) else None)
    )


def has_private_fields(annotation: Any) -> bool:
    """Return whether a type contains attrs classes with private fields, which msgspec decodes but does not encode."""
    return any(
        isinstance(node, shapes.DataclassType)
        and hasattr(node.cls, "__attrs_attrs__")
        and any(field.name.startswith("_") for field in node.fields)
        for node in walk_type(type_tree(annotation))
    )


def has_post_init(annotation: Any) -> bool:
    """Return whether a type contains classes that run a post-init hook when they are decoded."""
    classes = (getattr(node, "cls", None) for node in walk_type(type_tree(annotation)))
    return any(hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__") for cls in classes)


def with_private_fields(value: object) -> object:
    """Return a copy of a value that msgspec encodes completely, including the private fields of attrs classes."""
    return map_deep(value, lambda part: part, whole=True)


def encode_whole(value: object, level: int) -> bytes:
    """Encode a value deterministically, including its private fields from feature level `RELEASE_0_2` on.

    Raises:
        TypeError: the value cannot be encoded, at all or at this feature level.
    """
    if level >= RELEASE_0_2:
        return _encode(map_deep(value, _sort_keys, whole=True))
    try:
        return encode_result(value)
    except TypeError:
        return encode_sorted(value, level)


def _sort_keys(value: object) -> object:
    match value:
        case dict():
            return {key: value[key] for key in sorted(value, key=_encode)}
        case set() | frozenset():
            return sorted(value, key=_encode)
        case _:
            return value


def map_deep(value: Any, change: Callable[[object], object], *, whole: bool = False) -> Any:
    """Return a deep copy in which each nested value is replaced by `change(value)`, innermost first.

    With `whole`, the copy keeps the private fields of attrs classes.

    `msgspec.to_builtins` cannot do this: it turns objects into dicts, and so fails on objects that are dict keys.
    """
    inner = partial(map_deep, change=change, whole=whole)
    match value:
        case dict():
            value = {inner(key): inner(item) for key, item in value.items()}
        case list():
            value = [inner(item) for item in value]
        case tuple():
            parts = map(inner, value)
            value = type(value)(*parts) if hasattr(value, "_fields") else tuple(parts)
        case msgspec.Struct():
            value = copy.copy(value)
            for name in value.__struct_fields__:
                msgspec.structs.force_setattr(value, name, inner(getattr(value, name)))
        case _ if dataclasses.is_dataclass(value):
            value = copy.copy(value)
            for field in dataclasses.fields(value):
                object.__setattr__(value, field.name, inner(getattr(value, field.name)))
        case _ if whole and hasattr(value, "__attrs_attrs__"):
            names = field_names(type(value))
            value = _struct_with(type(value).__name__, names)(
                *(inner(getattr(value, name)) for name in names)
            )
        case _:
            pass
    return change(value)


@cache
def _struct_with(name: str, fields: tuple[str, ...]) -> type[msgspec.Struct]:
    """Return a frozen struct type with these fields, which can stand in for an attrs class even as a dict key."""
    return msgspec.defstruct(name, fields, frozen=True)


def split_call(body: bytes) -> list[Any]:
    """Split a call into its name and untyped arguments. An argument with objects as dict keys stays `Raw`.

    Raises:
        ValueError, RecursionError: `body` is not a valid call.
    """
    return [_untyped(part) for part in _decode_parts(body)]


_decode_parts = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode


def _untyped(part: msgspec.Raw) -> Any:
    try:
        return msgspec.msgpack.decode(part)
    except ValueError:
        return part
