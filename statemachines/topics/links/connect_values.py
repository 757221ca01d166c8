"""Decodes the values in records of Kafka Connect's `JsonConverter`, with the logical types of Connect and Debezium.

JSON has no decimals, dates or bytes. Only the record's schema says that `"BM4="` is 12.30, or that 20455 is a date.
"""

import base64
import hashlib
import math
import uuid
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, timedelta
from decimal import Decimal
from functools import partial
from typing import Any

from statemachines.sql.link_commands import UNAVAILABLE
from statemachines.sql.values import Blob

_CONNECT, _DEBEZIUM = "org.apache.kafka.connect.data.", "io.debezium."
DECIMAL = f"{_CONNECT}Decimal"
_VARIABLE_DECIMAL = f"{_DEBEZIUM}data.VariableScaleDecimal"
_MAX_DIGITS = 20_000
_MILLIS, _MICROS, _NANOS = 10**3, 10**6, 10**9
_INFINITE_TIMESTAMPS = {9223372036825200000: "infinity", -9223372036832400000: "-infinity"}
"""PostgreSQL's special timestamps, which Debezium sends as these numbers in any unit."""
_PLACEHOLDERS = (
    UNAVAILABLE,  # text, json, xml
    base64.b64encode(UNAVAILABLE.encode()).decode(),  # bytea
    UNAVAILABLE.encode().hex(),
    [UNAVAILABLE],  # arrays
    [base64.b64encode(UNAVAILABLE.encode()).decode()],
    list(UNAVAILABLE.encode()),
    [str(uuid.UUID(bytes=hashlib.md5(UNAVAILABLE.encode(), usedforsecurity=False).digest(), version=3))],
    {UNAVAILABLE: UNAVAILABLE},  # hstore
    f'{{"{UNAVAILABLE}":"{UNAVAILABLE}"}}',
)
_ERRORS = (ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError)
"""The exceptions that decoding raises for a malformed schema, or for a value that contradicts its schema."""


@dataclass(frozen=True, slots=True)
class Temporal:
    """A decoded date, time or timestamp, as both text and a number."""

    text: str
    """The value in the format of SQLite's date and time functions."""
    number: int
    """The value as the record encodes it, such as days since 1970."""


@dataclass(frozen=True, slots=True)
class Undecodable:
    """A placeholder for a value that cannot be decoded. The error is deferred, as a deletion needs few values."""

    reason: str


class LongNumber(float):
    """A JSON number whose digits a float may not keep. Its `repr` is the number as the record has it."""

    text: str

    def __repr__(self) -> str:
        return self.text

    @property
    def is_printed_float(self) -> bool:
        """Whether the digits are those of a float, in its shortest form or as `%.17g` prints it."""
        number, nearest = Decimal(self.text), float(self)
        digits = len(number.as_tuple().digits)
        return number in (Decimal(repr(nearest)), Decimal(f"{nearest:.{digits - 1}e}"))


class Unchanged:
    """A placeholder for a large (TOAST) value that PostgreSQL did not send, because an update did not change it."""


def parse_float(text: str) -> float:
    """Parse a JSON number with a fraction or an exponent, as a `LongNumber` if its digits are at risk.

    Raises:
        ValueError, ArithmeticError: the number is out of range.
    """
    nearest = float(text)
    if math.isinf(nearest):
        raise ValueError("a number is out of range")
    # From 2**53 on, a float that prints the same digits can still be another integer.
    if abs(nearest) < 1 << 53 and (repr(nearest) == text or Decimal(repr(nearest)) == parse_decimal(text)):
        return nearest
    number = LongNumber(nearest)
    number.text = text
    return number


def is_placeholder(value: object) -> bool:
    """Return whether Debezium has sent a JSON value in place of an unchanged large value."""
    return isinstance(value, str | list | dict) and value in _PLACEHOLDERS


def field_schemas(schema: Any) -> dict[str, Any]:
    """Return the schemas of a struct's fields by name. Anything but a struct has none."""
    match schema:
        case {"fields": list(fields)}:
            return {
                field["field"]: field
                for field in fields
                if isinstance(field, dict) and isinstance(field.get("field"), str)
            }
        case _:
            return {}


def decode_value(value: Any, schema: Any) -> object:
    """Decode a field by its schema into a JSON value, `Blob`, `Decimal`, `Temporal` or `Undecodable`."""
    try:
        return _decode(value, schema)
    except _ERRORS as error:
        return Undecodable(f"cannot be decoded as {schema.get('name') or schema.get('type')}: {error}")


def decode_untyped(value: Any, declared: str) -> object:
    """Decode a field of a Debezium record that has no schema, as far as the column's declared type tells how."""
    declared = declared.upper()
    match value:
        case {"scale": int(), "value": str(), **rest} if not rest:
            return decode_value(value, {"type": "struct", "name": _VARIABLE_DECIMAL})
        case int() if declared == "DATE":
            return decode_value(value, {"type": "int32", "name": f"{_CONNECT}Date"})
        case str() if any(part in declared for part in ("BLOB", "BYTEA", "BINARY")):
            return decode_value(value, {"type": "bytes"})
        case int() if "TIME" in declared:
            lacking = "the unit of this time"
        case str() if declared.startswith(("NUMERIC", "DEC")):
            lacking = "the scale of this decimal"
        case _:
            return value
    return Undecodable(f"needs a schema that gives {lacking}: set schemas.enable=true in Kafka Connect")


def parse_decimal(text: str | Decimal) -> Decimal:
    """Parse a finite decimal of bounded size.

    Raises:
        ValueError, ArithmeticError: the text is not a number, or the number is out of range.
    """
    number = Decimal(text)
    if not number.is_finite() or abs(number.adjusted()) > _MAX_DIGITS:
        raise ValueError("the number is out of range")
    return number


def _decode(value: Any, schema: Any) -> object:
    if value is None:
        return None
    kind, name = schema.get("type"), schema.get("name") or ""
    if name == DECIMAL:
        if isinstance(value, str):
            return _scaled(value, int(schema["parameters"]["scale"]))
        return parse_decimal(str(value))  # decimal.format=NUMERIC
    if name == _VARIABLE_DECIMAL:
        return _scaled(value["value"], value["scale"])
    if name in _TEMPORAL:
        if type(value) is not int:
            raise TypeError("it is no integer")
        return Temporal(_TEMPORAL[name](value), value)
    if name.startswith((_CONNECT, _DEBEZIUM)) and kind not in ("string", "struct", "array", "map"):
        if name not in _PASSED_THROUGH:
            raise ValueError("this logical type is not supported")
    match kind, value:
        case "bytes", _:
            return Blob(base64.b64decode(value, validate=True))
        case "float" | "double", str() | Decimal() | LongNumber():
            if math.isnan(number := float(value)):
                raise ValueError("SQLite has no NaN")
            return number
        case "struct", dict():
            fields = field_schemas(schema)
            return {key: _nested(item, fields.get(key, {})) for key, item in value.items()}
        case "array", list():
            return [_nested(item, schema["items"]) for item in value]
        case "map", dict():
            return {key: _nested(item, schema["values"]) for key, item in value.items()}
        case "map", list():  # a map whose keys are not strings
            return [[_nested(key, schema["keys"]), _nested(item, schema["values"])] for key, item in value]
        case _:
            return value


def _nested(value: Any, schema: Any) -> object:
    """Decode a member of an array, map or struct, which is stored as JSON text."""
    match decoded := _decode(value, schema):
        case Temporal():
            return decoded.text
        case Decimal():
            return format(decoded, "f")
        case Blob():
            return value
        case float() if math.isinf(decoded):
            return value
        case _:
            return decoded


def _scaled(text: str, scale: int) -> Decimal:
    data = base64.b64decode(text, validate=True)
    if len(data) > _MAX_DIGITS // 2:
        raise ValueError("the number is out of range")
    sign, digits, _ = Decimal(int.from_bytes(data, signed=True)).as_tuple()
    return parse_decimal(Decimal((sign, digits, -scale)))  # `scaleb` would round to 28 digits


def _date(days: int) -> str:
    return (date(1970, 1, 1) + timedelta(days)).isoformat()


def _time(per_second: int, count: int) -> str:
    """Format a time of day. MySQL's can be negative, or exceed 24 hours."""
    seconds, nanos = divmod(abs(count) * (_NANOS // per_second), _NANOS)
    fraction = f".{nanos:09}".removesuffix("000") if nanos else ""
    return f"{'-' * (count < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}{fraction}"


def _timestamp(per_second: int, count: int) -> str:
    days, rest = divmod(count, 86_400 * per_second)
    return _INFINITE_TIMESTAMPS.get(count) or f"{_date(days)} {_time(per_second, rest)}"


_TEMPORAL: dict[str, Callable[[int], str]] = {
    f"{_CONNECT}Date": _date,
    f"{_CONNECT}Time": partial(_time, _MILLIS),
    f"{_CONNECT}Timestamp": partial(_timestamp, _MILLIS),
    f"{_DEBEZIUM}time.Date": _date,
    f"{_DEBEZIUM}time.Time": partial(_time, _MILLIS),
    f"{_DEBEZIUM}time.MicroTime": partial(_time, _MICROS),
    f"{_DEBEZIUM}time.NanoTime": partial(_time, _NANOS),
    f"{_DEBEZIUM}time.Timestamp": partial(_timestamp, _MILLIS),
    f"{_DEBEZIUM}time.MicroTimestamp": partial(_timestamp, _MICROS),
    f"{_DEBEZIUM}time.NanoTimestamp": partial(_timestamp, _NANOS),
}
_PASSED_THROUGH = {
    f"{_DEBEZIUM}{name}" for name in ("time.Year", "time.MicroDuration", "time.NanoDuration", "data.Bits")
}
