"""Parses a topic's record into a `Change` for a table: a plain JSON row, a Debezium change event, or a tombstone."""

from collections.abc import Container
from decimal import Decimal
from typing import Any

import msgspec

from statemachines.topics.links.connect_schemas import has_schema
from statemachines.topics.links.connect_values import (
    DECIMAL,
    Unchanged,
    decode_value,
    field_schemas,
    is_placeholder,
    parse_float,
)
from statemachines.topics.links.debezium import CONNECTOR, Row
from statemachines.topics.links.messages import Message

_decode = msgspec.json.Decoder(float_hook=parse_float).decode
_decode_exactly = msgspec.json.Decoder(float_hook=Decimal).decode


class RecordRejected(Exception):
    """A record cannot be stored in the table, and goes to the dead letter topic. The message gives the reason."""


class _Hints(msgspec.Struct, frozen=True):
    """The fields of a change event's `source` (see `Origin`) that keep a table's copy equal to the original."""

    unique: list[dict[str, str]] = []
    unique_fingerprints: tuple[str, ...] = msgspec.field(name="uniqueFingerprints", default=())
    next_key: list[str] = msgspec.field(name="nextKey", default_factory=list)
    is_keyless: bool = msgspec.field(name="keyless", default=False)
    hashed_key: list[str] = msgspec.field(name="hashedKey", default_factory=list)
    unavailable: list[str] = []


class Change(msgspec.Struct, gc=False):
    """The change to a table that one record describes, independent of the record's format."""

    op: str
    """Debezium's `c`, `r`, `u`, `d` or `t`. Empty for a plain row or a tombstone."""
    row: Row | None
    """The new row, decoded by the record's schema. None for a deletion or a truncation."""
    old: Row | None
    """The row before a deletion or an update."""
    key: bytes | None
    key_fields: Row | None
    """The decoded fields of the key, or None if the key is not a JSON object."""
    is_from_link: bool = False
    """Whether a raftlog link wrote the record. If so, a snapshot follows each change of the primary key."""
    hints: _Hints = _Hints()
    json_row: Row | None = None
    """The new row as plain JSON, before decoding by the schema."""
    is_untyped: bool = False
    """Whether Debezium wrote the record without a schema."""
    table: str = ""
    """The source table of a record that Debezium has written."""

    @property
    def key_names(self) -> list[str]:
        """The names of the key's fields. A key that was replaced by its hash has none."""
        names = list(self.key_fields or ())
        return [] if names == ["sha256"] and "sha256" not in (self.row or self.old or ()) else names

    def unhash_key(self, names: list[str]) -> None:
        """Replace a hashed key's fields by these columns of the new row, if the row has them all."""
        row = self.row or {}
        if names and all(name in row for name in names):
            self.key_fields = {name: row[name] for name in names}


def parse_record(message: Message, columns: Container[str] = ()) -> Change:
    """Parse a JSON object, a change in Debezium's format, or a tombstone, for a table with these lower-case columns.

    Raises:
        RecordRejected: the record has none of these formats.
    """
    change = Change("", None, None, *_parse_key(message.key, columns))
    if message.value is None:
        return change
    try:
        payload, schema = _unwrap(message.value, columns)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise RecordRejected(f"its value is no JSON: {error}") from None
    fields = field_schemas(schema)
    source: Row = {}
    # Recognize Debezium's change events by their `op`. Any other JSON object is a plain row.
    match payload:
        case None if schema is not None:
            return change
        case {"op": "c" | "r" | "u" as op, "after": dict(row), "source": dict(source)}:
            if op == "u" and isinstance(old := payload.get("before"), dict):
                change.old = _decode_row(old, field_schemas(fields.get("before")))
            change.op, change.json_row, fields = op, row, field_schemas(fields.get("after"))
        case {"op": "d", "source": dict(source)}:
            change.op, fields = "d", field_schemas(fields.get("before"))
            change.old = _decode_row(old, fields) if isinstance(old := payload.get("before"), dict) else None
        case {"op": "t", "source": {"table": str()}}:
            change.op, source = "t", payload["source"]
        case {"op": str(op), "source": dict(), "ts_ms": _}:
            raise RecordRejected(
                f"it is a change of the kind {op[:20]!r} without a row; c, r, u, d and t are known"
            )
        case dict():
            change.json_row = payload
        case _:
            raise RecordRejected("its value is no JSON object")
    # Find out who wrote the event: a raftlog link adds hints, and Debezium names its source table.
    if source.get("connector") == CONNECTOR:
        try:
            change.is_from_link, change.hints = True, msgspec.convert(source, _Hints)
        except msgspec.ValidationError as error:
            raise RecordRejected(f"its source is malformed: {error}") from None
    elif "connector" in source or change.op == "t":
        change.is_untyped = not fields and change.op != "t"
        change.table = ".".join(str(source.get(part) or "") for part in ("db", "schema", "table"))
    if change.json_row is not None:
        change.row = _decode_row(change.json_row, fields)
        # An existing table can have the hash itself as its primary key.
        if change.hints.hashed_key and ("sha256" not in columns or "sha256" in change.row):
            change.unhash_key(change.hints.hashed_key)
        if not change.is_from_link:
            change.row |= {
                name: Unchanged() for name, value in change.json_row.items() if is_placeholder(value)
            }
    return change


def _unwrap(data: bytes, columns: Container[str]) -> tuple[Any, Any]:
    """Return a JSON value, and the schema that Kafka Connect has put around it, or else None."""
    document = _decode(data)
    if not _is_wrapped(document, columns):
        return document, None
    if DECIMAL.encode() in data:  # a decimal can be a JSON number with more digits than a float has
        document = _decode_exactly(data)
    return document["payload"], document["schema"] or {}


def _is_wrapped(document: object, columns: Container[str]) -> bool:
    """Return whether `schema` and `payload` wrap a value. Without a valid schema, they can be two columns."""
    if not isinstance(document, dict) or document.keys() != {"schema", "payload"}:
        return False
    if has_schema(document):
        return True
    if "schema" in columns and "payload" in columns:
        return False
    # No column of a link's key holds an object, except for a blob or an infinity.
    return document["schema"] is None or any(
        isinstance(part, dict) and list(part) not in (["base64"], ["real"]) for part in document.values()
    )


def _decode_row(row: Row, fields: dict[str, Any]) -> Row:
    return {
        name: decode_value(value, fields[name]) if name in fields else value for name, value in row.items()
    }


def _parse_key(key: bytes | None, columns: Container[str]) -> tuple[bytes | None, Row | None]:
    """Return a key without the schema around a single value, and its fields if it is a JSON object."""
    try:
        payload, schema = _unwrap(key, columns) if key and key.startswith(b"{") else (None, None)
    except ValueError, ArithmeticError, RecursionError:
        return key, None
    if isinstance(payload, dict):
        return key, _decode_row(payload, field_schemas(schema))
    if isinstance(schema, dict) and not schema.get("name") and schema.get("type") != "bytes":
        return None if payload is None else str(payload).encode(), None
    return key, None
