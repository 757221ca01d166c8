"""Conversion between structs and protobuf messages whose fields have the same names.

The peer and client wire formats create one `StructCodec` for each frame type.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from types import NoneType
from typing import Any, TypeAlias, get_args

import msgspec
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass

from raftlog.util.annotations import hints_of

_Nested: TypeAlias = "StructCodec[Any] | None"
"""The codec of a field that holds a nested message, or None for a scalar field."""


class BadFrame(ValueError):
    """Received bytes violate the protocol. The error message says how."""


class StructCodec[T]:
    """Converts between one struct type and one protobuf message type, matching fields by name.

    - A nested struct maps to a nested message. If the message has no field of that name, the nested struct's fields
      are flattened into the outer message.
    - A tuple maps to a repeated field.
    - A value that is None or equals its default struct is omitted, and an absent field is read as the default.
    - None is written as 0 if the protobuf field cannot distinguish 0 from absent.
    - Fields that the message lacks, and fields listed in `skip`, are not written. The caller passes them to
      `read`.
    """

    def __init__(
        self,
        struct: type[T],
        message: type[Message],
        *,
        skip: Collection[str] = (),
        names: Mapping[str, str] = {},
    ) -> None:
        """Build the field mapping. `names` maps struct field names to differing protobuf names, at any depth."""
        self._struct = struct
        self.message_type = message
        # Sort the fields by how they are converted. Each tuple starts with the struct's name and the protobuf name.
        self._plain: list[tuple[str, str]] = []
        self._optional: list[tuple[str, str, _Nested, object]] = []
        """Fields that can be absent from the message, each with its nested codec and its default."""
        self._repeated: list[tuple[str, str, _Nested]] = []
        self._flat: list[tuple[str, StructCodec[Any]]] = []
        self._readers: dict[object, tuple[str, Callable[[Any], object] | None]] = {}
        """The struct's name for each protobuf field, and the function that converts its value, if it needs one."""
        self._absent: dict[str, object] = {}
        """The values of the fields that a message omits, unless the struct has the same default."""
        self._required: list[tuple[str, str]] = []
        self.lacking: set[str] = set()
        """The fields that the message has no place for, as `Struct.field`, at any depth."""
        wire_fields = message.DESCRIPTOR.fields_by_name
        for name, kind, default in _fields(struct):
            if name in skip:
                continue
            wire = name if name in wire_fields else names.get(name, name)
            # The `X` of `X | None` or `tuple[X, ...]`. For a plain type, `inner is kind`.
            inner = next((arg for arg in get_args(kind) if arg is not NoneType), kind)
            if (field := wire_fields.get(wire)) is None:
                # The message has no such field: flatten a nested struct into it, and skip anything else.
                if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
                    self._flat.append((name, StructCodec(kind, message, names=names)))
                    self.lacking |= self._flat[-1][1].lacking
                else:
                    self.lacking.add(f"{struct.__name__}.{name}")
                continue
            message_type: Any = field.message_type
            nested = (
                None
                if message_type is None
                else StructCodec(inner, GetMessageClass(message_type), names=names)
            )
            self.lacking |= set() if nested is None else nested.lacking
            convert: Callable[[Any], object] | None = None if nested is None else nested.read
            absent: object
            if field.is_repeated:
                absent, convert = (), tuple if nested is None else partial(_read_repeated, nested)
                self._repeated.append((name, wire, nested))
            elif field.has_presence:
                absent = None if inner is not kind else default
                self._optional.append((name, wire, nested, absent))
            else:
                absent = None if inner is not kind else field.default_value
                self._plain.append((name, wire))
            self._readers[field] = name, convert
            if absent is msgspec.NODEFAULT:
                self._required.append((name, wire))
            elif absent != default:
                self._absent[name] = absent

    def encode(self, value: T) -> bytes:
        """Serialize a struct as a protobuf message."""
        message = self.message_type()
        self.fill(message, value)
        return message.SerializeToString()

    def message(self, value: T) -> Any:
        """Convert a struct to a protobuf message object."""
        message = self.message_type()
        self.fill(message, value)
        return message

    def decode(self, encoded: bytes) -> T:
        """Deserialize a protobuf message into a struct, ignoring unknown fields.

        Raises:
            BadFrame: the bytes are not a valid message of this type.
        """
        return self.read(parse(self.message_type, encoded))

    def fill(self, message: Message, value: T) -> None:
        """Copy a struct's fields into an empty message.

        Filling in place avoids the extra copy that building and assigning a nested message would make.
        """
        message.SetInParent()  # a nested message must be present even if all its fields are zero
        for name, wire in self._plain:
            if field_value := getattr(value, name):
                setattr(message, wire, field_value)
        for name, wire, nested, default in self._optional:
            if (field_value := getattr(value, name)) is None or field_value == default:
                continue
            if nested is None:
                setattr(message, wire, field_value)
            else:
                nested.fill(getattr(message, wire), field_value)
        for name, wire, nested in self._repeated:
            if field_value := getattr(value, name):
                rows = getattr(message, wire)
                if nested is None:
                    rows.extend(field_value)
                else:
                    for item in field_value:
                        nested.fill(rows.add(), item)
        for name, flat in self._flat:
            flat.fill(message, getattr(value, name))

    def read(self, message: Message, **fields: object) -> T:
        """Build a struct from a protobuf message and the extra `fields` that the message does not supply.

        Raises:
            BadFrame: a nested message is absent and has no default.
        """
        # Most fields of most frames are absent, so visit only the fields that are present.
        fields |= self._absent
        for field, field_value in message.ListFields():
            if (reader := self._readers.get(field)) is not None:
                name, convert = reader
                fields[name] = field_value if convert is None else convert(field_value)
        for name, wire in self._required:
            if name not in fields:
                raise BadFrame(f"{message.DESCRIPTOR.name} comes without `{wire}`")
        for name, flat in self._flat:
            fields[name] = flat.read(message)
        return self._struct(**fields)


def parse[M: Message](kind: type[M], encoded: bytes) -> M:
    """Parse bytes as a protobuf message of type `kind`.

    Raises:
        BadFrame: the bytes are not a valid message of that type.
    """
    try:
        return kind.FromString(encoded)
    except DecodeError as error:
        raise BadFrame(
            f"{len(encoded)} bytes are not a valid {kind.DESCRIPTOR.name} of this protocol: {error}"
        ) from None


def _read_repeated[T](codec: StructCodec[T], messages: Collection[Message]) -> tuple[T, ...]:
    return tuple(map(codec.read, messages))


def _fields(struct: type) -> Iterator[tuple[str, Any, object]]:
    """Yield the name, type and default of each field of a struct or named tuple."""
    if issubclass(struct, msgspec.Struct):
        for field in msgspec.structs.fields(struct):
            yield field.name, field.type, field.default
    else:  # a named tuple
        for name, kind in hints_of(struct).items():
            yield name, kind, msgspec.NODEFAULT
