"""Fast capture of plain state: dicts and lists of immutable values are copied at once, and encoded later.

`ClassState` saves a state machine's attributes through this module. Copying a dict of a million keys takes 20 ms,
while encoding it takes 20 ms (numbers) to 100 ms (small structs). A container of mutable values must be encoded
during the capture, because a shallow copy would keep changing.

The output is one MessagePack map, byte for byte the same as if everything had been encoded at once.
"""

import datetime as dt
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.tracking.containers import TrackedDict, TrackedList
from raftlog.machine.tracking.key_lookups import checking_class
from raftlog.machine.values.codec import array_head, map_head
from raftlog.machine.values.nodes import TextType, walk_type
from raftlog.machine.values.serialization import MachineRefused, map_deep
from raftlog.machine.values.type_tree import type_tree

_PIECE_BYTES: Final = 1 << 18
_ITEMS_AT_A_TIME: Final = 2_000
"""The number of items encoded in one call, which holds the GIL for about a millisecond."""
_encode = msgspec.msgpack.Encoder().encode
_NO_ENCODING = (TypeError, ValueError, OverflowError)
COPIED: Final = (dict, list, TrackedDict, TrackedList, checking_class(TrackedDict))
"""The containers that msgspec encodes as they are, and whose `copy` is a plain dict or list."""

_IMMUTABLE_TYPES = (
    shapes.NoneType, shapes.BoolType, shapes.IntType, shapes.FloatType, shapes.StrType, shapes.BytesType,
    shapes.DateTimeType, shapes.DateType, shapes.TimeType, shapes.TimeDeltaType, shapes.UUIDType,
    shapes.DecimalType, shapes.EnumType, shapes.LiteralType, TextType,
    shapes.Metadata, shapes.UnionType, shapes.TupleType, shapes.VarTupleType, shapes.NamedTupleType,
)  # fmt: skip
"""The types whose values are immutable, provided that the types nested in them are."""


def is_shallow(annotation: Any) -> bool:
    """Return whether a shallow copy isolates a value of this type: a dict or list whose contents are immutable."""
    match type_tree(annotation):
        case shapes.DictType(key_type=key, value_type=value):
            return is_immutable(key) and is_immutable(value)
        case shapes.ListType(item_type=item):
            return is_immutable(item)
        case _:
            return False


def is_immutable(node: shapes.Type) -> bool:
    """Return whether no value of a type can be changed in place."""
    return all(
        bool(nested.cls.__struct_config__.frozen)
        if isinstance(nested, shapes.StructType)
        else isinstance(nested, _IMMUTABLE_TYPES)
        for nested in walk_type(node)
    )


class Encoded(msgspec.Struct, frozen=True):
    """A value that was encoded when it was captured."""

    content: bytes


class CapturedBases(msgspec.Struct, frozen=True):
    """The captured state of base classes that serialize themselves: for each, a function that yields its chunks."""

    parts: dict[str, Callable[[], Iterator[bytes]]]


Encoders = Mapping[str, Callable[[Any], bytes]]
"""Custom encoders by attribute name, for values that plain MessagePack would not preserve."""
_NO_ENCODERS: Encoders = {}


def view(
    state: Mapping[str, Any], shallow: Iterable[str], encoders: Encoders = _NO_ENCODERS
) -> dict[str, Any]:
    """Return an immutable view of a state: copy the attributes named in `shallow`, and encode the others now.

    Raises:
        MachineRefused: a value cannot be encoded.
    """
    copied = frozenset(shallow)
    captured: dict[str, Any] = {}
    for name, value in state.items():
        if name in copied and type(value) in COPIED:
            captured[name] = value.copy()
            continue
        try:
            captured[name] = Encoded(encoders.get(name, _encode)(value))
        except _NO_ENCODING as error:
            raise _refusal(name, error) from error
    return captured


def pieces(
    captured: Mapping[str, Any], encoders: Encoders = _NO_ENCODERS, key_of: Callable[[str], str] = str
) -> Iterator[bytes]:
    """Encode a captured view in chunks of about 256 KiB. `key_of` returns the key under which a name is stored.

    Raises:
        MachineRefused: a value cannot be encoded.
    """
    buffer: list[bytes] = []
    size = 0
    for part in _parts(captured, encoders, key_of):
        buffer.append(part)
        size += len(part)
        if size >= _PIECE_BYTES:
            yield b"".join(buffer)
            buffer, size = [], 0
    if buffer:
        yield b"".join(buffer)


def encode_captured(name: str, value: Any, encoders: Encoders) -> bytes:
    """Encode one attribute of a view, without its name. Raises MachineRefused."""
    try:
        return value.content if isinstance(value, Encoded) else encoders.get(name, _encode)(value)
    except _NO_ENCODING as error:
        raise _refusal(name, error) from error


def split_map(content: bytes) -> list[msgspec.Raw] | None:
    """Return the encoded keys and values of a MessagePack map in turn, or None if `content` is no map."""
    first, size = content[0], {0xDE: 2, 0xDF: 4}.get(content[0], 0)
    if not size and not 0x80 <= first <= 0x8F:
        return None
    count = int.from_bytes(content[1 : 1 + size]) if size else first & 0xF
    return msgspec.msgpack.decode(
        b"\xdd" + (2 * count).to_bytes(4) + content[1 + size :], type=list[msgspec.Raw]
    )


def _parts(captured: Mapping[str, Any], encoders: Encoders, key_of: Callable[[str], str]) -> Iterator[bytes]:
    yield map_head(len(captured))
    for name, value in captured.items():
        yield _encode(key_of(name))
        try:
            yield from _parts_of(value, encoders.get(name, _encode))
        except _NO_ENCODING as error:
            raise _refusal(name, error) from error


def _parts_of(value: Any, encode: Callable[[Any], bytes]) -> Iterator[bytes]:
    match value:
        case Encoded(content=content):
            for start in range(0, len(content), _PIECE_BYTES):
                yield content[start : start + _PIECE_BYTES]
        case CapturedBases(parts=parts):
            yield map_head(len(parts))
            for name, write in parts.items():
                chunks = list(write())
                yield _encode(name) + array_head(len(chunks))
                yield from map(_encode, chunks)
        # Write the header for the whole container, then encode it in batches and strip each batch's own header.
        case dict():
            yield map_head(len(value))
            items = iter(value.items())
            while batch := dict(islice(items, _ITEMS_AT_A_TIME)):
                yield encode(batch)[len(map_head(len(batch))) :]
        case _:
            yield array_head(len(value))
            for start in range(0, len(value), _ITEMS_AT_A_TIME):
                part = value[start : start + _ITEMS_AT_A_TIME]
                yield encode(part)[len(array_head(len(part))) :]


def encode_with_time_zones(value: object) -> bytes:
    """Encode a value with its datetimes as strings, because MessagePack timestamps have no time zone."""
    try:
        return _encode(msgspec.to_builtins(value, builtin_types=(bytes, bytearray)))
    except TypeError:  # a dict whose keys are objects
        return _encode(map_deep(value, _as_text))


def encode_whole(value: object) -> bytes:
    """Encode a value including its private fields, with its datetimes as strings."""
    return _encode(map_deep(value, _as_text, whole=True))


def _as_text(value: object) -> object:
    return msgspec.to_builtins(value) if isinstance(value, dt.datetime) else value


def _refusal(name: str, error: Exception) -> MachineRefused:
    if isinstance(error, OverflowError):
        return MachineRefused(
            f"attribute '{name}' has an integer of more than 64 bits, which no snapshot can hold: limit it, or make it"
            " a Decimal or str"
        )
    return MachineRefused(f"attribute '{name}' has no encoding, so no snapshot can hold it: {error}")
