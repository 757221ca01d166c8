"""Reads and writes messages of Kafka's protocol by descriptions of their fields.

`throttle_ms:int32@1+ topics:[name:string partitions:[int32]] leader:int32=-1` describes a message: fields in their
order, arrays in brackets. `?` follows what may be null, `=` a default, and `@1+`, `@2-4` or `@-3` a field that only
some versions have. A `uuid` is 16 bytes.

The same description serves a request's flexible versions (KIP-482). In those a length is a varint, and every record
ends with tagged fields, which are skipped when read; a record that has some to write has their bytes as `tagged`.

A message is a dict. A field that the version or the dict does not have is its default: 0, an empty text or array, or
null where that is possible. An array that is longer than the rest of its message is refused before anything is made
of it.
"""

import re
from collections.abc import Callable, Mapping
from functools import cache
from struct import Struct, error
from typing import Any, NamedTuple, TypeAlias

Message: TypeAlias = Mapping[str, Any]

_NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "int32": ">i", "int64": ">q", "float64": ">d"}
_MOST_TEXT = 32767
"""Bytes of a text. A flexible version could carry more, which no earlier version could return."""
NO_UUID = bytes(16)


class Malformed(ValueError):
    """The bytes are not such a message."""


class Codec(NamedTuple):
    """Reads and writes the values of one type."""

    read: Callable[[bytes, int], tuple[Any, int]]
    """Returns the value at a place, and where it ends."""
    write: Callable[[bytearray, Any], None]
    default: Any


@cache
def message_codec(description: str, version: int, *, flexible: bool = False) -> Codec:
    """The codec of the messages that `description` describes, in one version of the protocol."""
    tokens = re.findall(r"\[|\]\??|@\d*[-+]\d*|=-?\d+|\w+:|\w+\??", description)
    codec = _parse_fields(tokens, version, flexible=flexible)
    assert not tokens, f"{description!r} ends before {tokens}"
    return codec


def read_message(
    description: str, version: int, data: bytes, at: int, *, flexible: bool = False
) -> dict[str, Any]:
    """Read a message that begins at `at`.

    Raises:
        Malformed: it is none.
    """
    try:
        message: dict[str, Any] = message_codec(description, version, flexible=flexible).read(data, at)[0]
    except (Malformed, UnicodeDecodeError, error) as malformed:
        raise Malformed(f"the request cannot be read: {malformed}") from None
    return message


def write_message(
    description: str, version: int, into: bytearray, message: Message, *, flexible: bool = False
) -> None:
    """Add a message; fields that the version does not have are left out."""
    message_codec(description, version, flexible=flexible).write(into, message)


def skip_tagged_fields(data: bytes, at: int) -> int:
    """Where the tagged fields that begin at `at` end.

    Raises:
        Malformed: they do not end within the data.
    """
    count, at = _read_varint(data, at)
    for _ in range(count):
        size, start = _read_varint(data, _read_varint(data, at)[1])
        at = start + size
    if at > len(data):
        raise Malformed("a tagged field is longer than its message")
    return at


def _parse_fields(tokens: list[str], version: int, *, flexible: bool) -> Codec:
    """Remove the fields up to a closing bracket or the end from the tokens."""
    fields, absent = dict[str, Codec](), dict[str, Any]()
    while tokens and not tokens[0].startswith("]"):
        name = tokens.pop(0)
        assert name.endswith(":"), f"{name} is no field"
        codec = _parse_type(tokens, version, flexible=flexible)
        if tokens and tokens[0].startswith("="):
            codec = codec._replace(default=int(tokens.pop(0)[1:]))
        if _parse_versions(tokens, version):
            fields[name[:-1]] = codec
        else:
            absent[name[:-1]] = codec.default
    return _record(fields, absent, flexible=flexible)


def _parse_type(tokens: list[str], version: int, *, flexible: bool) -> Codec:
    if (name := tokens.pop(0)) != "[":
        return _plain(name, flexible=flexible)
    item = (_parse_fields if tokens[0].endswith(":") else _parse_type)(tokens, version, flexible=flexible)
    return _array(item, _COMPACT if flexible else _LONG, nullable=tokens.pop(0) == "]?")


def _parse_versions(tokens: list[str], version: int) -> bool:
    """Whether the version has the field before these tokens."""
    if not tokens or not tokens[0].startswith("@"):
        return True
    first, sign, last = re.fullmatch(r"@(\d*)([-+])(\d*)", tokens.pop(0)).groups()  # type: ignore[union-attr]
    return int(first or 0) <= version <= (int(last) if sign == "-" else version)


def _plain(name: str, *, flexible: bool) -> Codec:
    """A number, a UUID, a text or bytes."""
    if name in _NUMBERS:
        return _number(Struct(_NUMBERS[name]))
    if name == "uuid":
        return _number(Struct("16s"))._replace(default=NO_UUID)
    if name.startswith("string"):
        return _text(_COMPACT if flexible else _SHORT, nullable=name.endswith("?"))
    assert name.startswith("bytes"), f"{name} is no type"
    return _bytes(_COMPACT if flexible else _LONG, nullable=name.endswith("?"))


def _number(form: Struct) -> Codec:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        return form.unpack_from(data, at)[0], at + form.size

    def write(into: bytearray, value: Any) -> None:
        into += form.pack(value)

    return Codec(read, write, 0)


def _read_varint(data: bytes, at: int) -> tuple[int, int]:
    """An unsigned varint of at most five bytes, and where it ends."""
    value = 0
    for count, byte in enumerate(data[at : at + 5]):
        value |= (byte & 0x7F) << 7 * count
        if byte < 0x80:
            return value, at + count + 1
    raise Malformed("a varint does not end")


def _read_compact_length(data: bytes, at: int) -> tuple[int, int]:
    value, end = _read_varint(data, at)
    return value - 1, end


def _write_compact_length(into: bytearray, length: int) -> None:
    value = length + 1
    while value >= 0x80:
        into.append(value & 0x7F | 0x80)
        value >>= 7
    into.append(value)


# The three forms of a length, in each of which -1 stands for null.
_SHORT, _LONG = _number(Struct(">h")), _number(Struct(">i"))
_COMPACT = Codec(_read_compact_length, _write_compact_length, 0)


def _bytes(length: Codec, *, nullable: bool) -> Codec:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        size, start = length.read(data, at)
        if size < 0 and nullable:
            return None, start
        if not 0 <= size <= len(data) - start:
            raise Malformed(f"a field of {size} bytes is longer than its message")
        return data[start : start + size], start + size

    def write(into: bytearray, value: Any) -> None:
        length.write(into, -1 if value is None else len(value))
        into += value or b""

    return Codec(read, write, None if nullable else b"")


def _text(length: Codec, *, nullable: bool) -> Codec:
    encoded = _bytes(length, nullable=nullable)

    def read(data: bytes, at: int) -> tuple[Any, int]:
        value, end = encoded.read(data, at)
        if value is not None and len(value) > _MOST_TEXT:
            raise Malformed(f"a text has {len(value)} bytes, and may have {_MOST_TEXT}")
        return None if value is None else value.decode(), end

    def write(into: bytearray, value: Any) -> None:
        encoded.write(into, None if value is None else value.encode())

    return Codec(read, write, None if nullable else "")


def _array(item: Codec, length: Codec, *, nullable: bool) -> Codec:
    def read(data: bytes, at: int) -> tuple[Any, int]:
        count, at = length.read(data, at)
        if count < 0 and nullable:
            return None, at
        if not 0 <= count <= len(data) - at:
            raise Malformed(f"an array of {count} items is longer than its message")
        values = []
        for _ in range(count):
            value, at = item.read(data, at)
            values.append(value)
        return values, at

    def write(into: bytearray, values: Any) -> None:
        length.write(into, -1 if values is None else len(values))
        for value in values or ():
            item.write(into, value)

    return Codec(read, write, None if nullable else ())


def _record(fields: Mapping[str, Codec], absent: Message, *, flexible: bool) -> Codec:
    """`absent` has the defaults of the fields that this version lacks."""

    def read(data: bytes, at: int) -> tuple[Any, int]:
        found = dict(absent)
        for name, codec in fields.items():
            found[name], at = codec.read(data, at)
        return found, skip_tagged_fields(data, at) if flexible else at

    def write(into: bytearray, value: Any) -> None:
        for name, codec in fields.items():
            codec.write(into, value.get(name, codec.default))
        if flexible:
            into += value.get("tagged", b"\0")

    return Codec(read, write, {})
