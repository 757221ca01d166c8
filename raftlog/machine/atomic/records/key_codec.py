"""`KeyCodec`: encodes the keys of a table as bytes that sort like the keys.

Snapshots and digests hold these bytes, so no release may change them. A key begins with a letter for its type, so that
no other type can misread it. Each part of a tuple ends with `00 01`, and its zero bytes are written as `00 ff`.
"""

import datetime as dt
import math
import struct
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from itertools import cycle
from numbers import Number
from typing import Any, Final
from uuid import UUID

from msgspec import inspect as shapes

from raftlog.machine.values.nodes import children, classes_of, unwrapped
from raftlog.machine.values.type_tree import UnsupportedType

FIRST: Final = b""
"""Sorts before every key."""
END: Final = b"\xff"
"""Sorts after every key."""

_MICROSECOND: Final = dt.timedelta(microseconds=1)
_OFFSET_UNITS: Final = dt.timedelta(hours=1), dt.timedelta(minutes=1), _MICROSECOND
_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)
_EPOCHS: Final = _EPOCH.replace(tzinfo=None), _EPOCH
_PART_END: Final = b"\0\1"
_INVERTED: Final = bytes(range(255, -1, -1))
"""A translation that reverses the order of bytes."""
_DOUBLE: Final = struct.Struct(">d")
_WITHOUT_DIGITS: Final = {b"\0": Decimal("-Infinity"), b"\2": Decimal(0), b"\4": Decimal("Infinity")}
_NEGATIVE, _POSITIVE = b"\1", b"\3"
_MAX_WHOLE_DIGITS: Final = 28
"""A whole `Decimal` of up to so many digits comes back without an exponent: as 100, and not as 1E+2."""


class KeyCodec:
    """The encoding of one key type. `pack` raises TypeError, and `unpack` ValueError, for a key of another type."""

    def pack(self, key: Any) -> bytes:
        raise NotImplementedError

    def unpack(self, data: bytes) -> Any:
        raise NotImplementedError

    def unpack_first(self, data: bytes) -> Any:
        """Decode the first part of a tuple, or the whole of any other key."""
        return self.unpack(data)

    def pack_bound(self, key: Any) -> bytes:
        """Encode the start or stop of a range, which may be the first parts of a tuple."""
        return self.pack(key)

    def incomparable(self, bound: Any) -> Iterator[bytes]:
        """Yield the prefixes of the keys that Python cannot compare with a bound: naive and aware datetimes."""
        if isinstance(bound, dt.datetime):
            yield _SCALARS[dt.datetime][0] + bytes((bound.utcoffset() is None,))

    def prefix_range(self, prefix: Any) -> tuple[bytes, bytes]:
        """Return the start and stop of the keys with a prefix."""
        start = self.pack_bound(prefix)
        if not isinstance(prefix, str | bytes | tuple):
            raise TypeError("only str, bytes and tuple keys have prefixes: pass `start` and `stop` instead")
        stem = start.rstrip(b"\xff")
        return start, stem[:-1] + bytes((stem[-1] + 1,))


def key_codec(node: shapes.Type, *, only_utc: bool = False) -> KeyCodec:
    """Return the codec for a type of keys. Raises UnsupportedType.

    With `only_utc`, decoding raises OverflowError for a datetime that UTC cannot express, as up to feature level 10.
    """
    match node := unwrapped(node):
        case shapes.TupleType() | shapes.VarTupleType() | shapes.NamedTupleType():
            return _Tuple(node, only_utc)
        case shapes.EnumType(cls=cls) if (kinds := {type(each.value) for each in cls}) in ({str}, {int}):
            return _Member(cls, _Scalar(kinds.pop()))
        case _ if len(classes := classes_of(node)) == 1 and classes[0] in _SCALARS:
            return _Scalar(classes[0], only_utc)
        case _:
            raise UnsupportedType(
                "has keys that a table cannot sort: use str, bytes, int, float, Decimal, bool, UUID, date, datetime, "
                "an enum, or a tuple or NamedTuple of these"
            )


def unpack_untyped(data: bytes) -> Any:
    """Decode a key whose type is unknown. An enum member comes back as its value, and a bool as an int."""
    if (tag := data[:1]) != b"t":
        return _UNPACK_BY_TAG[tag](data[1:])
    return tuple(unpack_untyped(part.replace(b"\0\xff", b"\0")) for part in data[1:].split(_PART_END)[:-1])


class _Scalar(KeyCodec):
    def __init__(self, cls: type, only_utc: bool = False) -> None:
        self._cls = cls
        self._tag, self._pack, self._unpack = _SCALARS[cls]
        if only_utc and cls is dt.datetime:
            self._unpack = _unpack_in_utc

    def pack(self, key: Any) -> bytes:
        return self._tag + self._pack(key if type(key) is self._cls else self._convert(key))

    def unpack(self, data: bytes) -> Any:
        if data[:1] != self._tag:
            raise ValueError(f"a stored key is no {self._cls.__name__}")
        return self._unpack(data[1:])

    def _convert(self, key: Any) -> Any:
        """Accept what a dict would take for the same key, such as a subclass, or 2.0 for 2."""
        if isinstance(key, self._cls) and not (self._cls is dt.date and isinstance(key, dt.datetime)):
            return key
        number: Any = key
        if (
            issubclass(self._cls, int)
            and isinstance(key, Number)
            and number % 1 == 0
            and self._cls(number) == number
        ):
            return self._cls(number)
        if self._cls is Decimal and isinstance(key, int | float):
            return Decimal.from_float(key)  # noqa: FURB164 - the constructor depends on the context
        if self._cls is float and isinstance(key, Number):
            with suppress(OverflowError, ValueError):
                if float(number) == number:
                    return float(number)
        raise _mismatch(self._cls.__name__, key)


class _Member(KeyCodec):
    def __init__(self, cls: type[Enum], values: KeyCodec) -> None:
        self._cls = cls
        self._values = values

    def pack(self, key: Any) -> bytes:
        # The members of an `IntEnum` or `StrEnum` equal their values.
        member = key if type(key) is self._cls else next((each for each in self._cls if each == key), None)
        if member is None:
            raise _mismatch(self._cls.__name__, key)
        return self._values.pack(member.value)

    def unpack(self, data: bytes) -> Any:
        return self._cls(self._values.unpack(data))


class _Tuple(KeyCodec):
    def __init__(self, node: shapes.Type, only_utc: bool) -> None:
        self._parts = [key_codec(part, only_utc=only_utc) for part in children(node)]
        self._length = None if isinstance(node, shapes.VarTupleType) else len(self._parts)
        self._build: Callable[[Any], Any] = getattr(classes_of(node)[0], "_make", tuple)
        self._name = "tuple" if self._length is None else f"tuple of {self._length} parts"

    def pack(self, key: Any) -> bytes:
        if isinstance(key, tuple) and self._length not in (None, len(key)):
            raise _mismatch(self._name, key)
        return self.pack_bound(key)

    def pack_bound(self, key: Any) -> bytes:
        if not isinstance(key, tuple) or (self._length is not None and len(key) > self._length):
            raise _mismatch(self._name, key)
        parts = zip(cycle(self._parts), key)
        return b"t" + b"".join(
            [codec.pack(part).replace(b"\0", b"\0\xff") + _PART_END for codec, part in parts]
        )

    def incomparable(self, bound: Any) -> Iterator[bytes]:
        for at, (codec, part) in enumerate(zip(cycle(self._parts), bound)):
            for prefix in codec.incomparable(part):
                yield self.pack_bound(bound[:at]) + prefix.replace(b"\0", b"\0\xff")

    def unpack(self, data: bytes) -> Any:
        parts = data[1:].split(_PART_END)[:-1]
        if data[:1] != b"t" or self._length not in (None, len(parts)):
            raise ValueError(f"a stored key is no {self._name}")
        return self._build(
            [codec.unpack(part.replace(b"\0\xff", b"\0")) for codec, part in zip(cycle(self._parts), parts)]
        )

    def unpack_first(self, data: bytes) -> Any:
        return self._parts[0].unpack(data[1 : data.index(_PART_END)].replace(b"\0\xff", b"\0"))


def _mismatch(expected: str, key: object) -> TypeError:
    article = "an" if expected[0] in "aeioAEIO" else "a"
    return TypeError(f"a key of this table needs {article} {expected}, not {key!r:.60}")


def _pack_int(number: int) -> bytes:
    """Encode an integer as its signed length in bytes, followed by its two's complement."""
    length = (number.bit_length() + 7) // 8
    if length > 127:
        raise TypeError("an integer in a key may have at most 127 bytes")
    if number < 0:
        return bytes((128 - length,)) + (number + (1 << 8 * length)).to_bytes(length)
    return bytes((128 + length,)) + number.to_bytes(length)


def _unpack_int(data: bytes) -> int:
    return int.from_bytes(data[1:]) - (1 << 8 * (len(data) - 1) if data[0] < 128 else 0)


def _not_a_number() -> TypeError:
    return TypeError(
        "NaN cannot be a key, because it has no order and does not equal itself: check for NaN first"
    )


def _pack_float(number: float) -> bytes:
    """Encode a float in IEEE 754 format, with the sign bit flipped, and all other bits too if it is negative."""
    if math.isnan(number):
        raise _not_a_number()
    data = _DOUBLE.pack(number or 0.0)  # -0.0 is the same key
    return data.translate(_INVERTED) if number < 0 else bytes((data[0] | 0x80,)) + data[1:]


def _unpack_float(data: bytes) -> float:
    data = data.translate(_INVERTED) if data[0] < 0x80 else bytes((data[0] & 0x7F,)) + data[1:]
    return float(_DOUBLE.unpack(data)[0])


def _pack_decimal(number: Decimal) -> bytes:
    """Encode a decimal as its sign, the exponent of its first digit, and its digits without trailing zeros.

    No arithmetic is used, because the decimal context would round.
    """
    if number.is_nan():
        raise _not_a_number()
    if number.is_zero() or number.is_infinite():
        return next(data for data, each in _WITHOUT_DIGITS.items() if each == number)
    sign, digits, _ = number.as_tuple()
    magnitude = _pack_int(number.adjusted()) + bytes(digit + 1 for digit in digits).rstrip(b"\1") + b"\0"
    return _NEGATIVE + magnitude.translate(_INVERTED) if sign else _POSITIVE + magnitude


def _unpack_decimal(data: bytes) -> Decimal:
    if data in _WITHOUT_DIGITS:
        return _WITHOUT_DIGITS[data]
    is_negative = data[:1] == _NEGATIVE
    magnitude = data[1:].translate(_INVERTED) if is_negative else data[1:]
    start = 1 + abs(magnitude[0] - 128)
    whole_digits, digits = _unpack_int(magnitude[:start]) + 1, [byte - 1 for byte in magnitude[start:-1]]
    if len(digits) < whole_digits <= _MAX_WHOLE_DIGITS:
        digits += [0] * (whole_digits - len(digits))
    return Decimal((is_negative, digits, whole_digits - len(digits)))


def _pack_moment(moment: dt.datetime) -> bytes:
    is_aware = moment.utcoffset() is not None
    return bytes((is_aware,)) + _pack_int((moment - _EPOCHS[is_aware]) // _MICROSECOND)


def _unpack_in_utc(data: bytes) -> dt.datetime:
    return _EPOCHS[data[0]] + _unpack_int(data[1:]) * _MICROSECOND


def _unpack_moment(data: bytes) -> dt.datetime:
    """Decode a datetime. If UTC would be outside the years 1 to 9999, use the nearest round offset that is not."""
    try:
        return _unpack_in_utc(data)
    except OverflowError:
        elapsed = _unpack_int(data[1:]) * _MICROSECOND
    edge, sign = (dt.datetime.max, -1) if elapsed.days > 0 else (dt.datetime.min, 1)  # noqa: DTZ901
    excess = abs(elapsed - (edge - _EPOCHS[False]))
    rounded = (excess + -excess % unit for unit in _OFFSET_UNITS)
    offset = sign * next(each for each in rounded if not each.days)
    return (_EPOCHS[False] + (elapsed + offset)).replace(tzinfo=dt.timezone(offset))


_SCALARS: Final[Mapping[type, tuple[bytes, Callable[[Any], bytes], Callable[[bytes], Any]]]] = {
    str: (
        b"s",
        lambda text: text.encode("utf-8", "surrogatepass"),
        lambda data: data.decode("utf-8", "surrogatepass"),
    ),
    bytes: (b"b", bytes, bytes),
    int: (b"i", _pack_int, _unpack_int),
    bool: (b"i", _pack_int, lambda data: bool(_unpack_int(data))),
    float: (b"f", _pack_float, _unpack_float),
    Decimal: (b"n", _pack_decimal, _unpack_decimal),
    UUID: (b"u", lambda id: id.bytes, lambda data: UUID(bytes=data)),
    dt.date: (
        b"d",
        lambda day: _pack_int(day.toordinal()),
        lambda data: dt.date.fromordinal(_unpack_int(data)),
    ),
    dt.datetime: (b"m", _pack_moment, _unpack_moment),
}
"""The tag, encoder and decoder of each class."""
_UNPACK_BY_TAG: Final = {tag: unpack for cls, (tag, _, unpack) in _SCALARS.items() if cls is not bool}
