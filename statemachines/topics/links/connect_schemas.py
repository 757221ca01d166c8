"""Wraps the records of links in schemas, as Kafka Connect's `JsonConverter` requires by default.

A SQLite column can hold values of any type, so each record's schema is derived from its own values. The declared
type matters only where the value is ambiguous: for null, and for an integer in a floating-point column.
"""

from collections.abc import Mapping
from typing import Any, TypeAlias

import msgspec

Schema: TypeAlias = dict[str, Any]
Row: TypeAlias = dict[str, Any]

_encode = msgspec.json.Encoder().encode
_DECLARED = {
    "int64": ("INT", "BOOL"),
    "string": ("CHAR", "CLOB", "TEXT"),
    "bytes": ("BLOB",),
    "double": ("REAL", "FLOA", "DOUB", "NUM", "DEC"),
}
_ANNOTATED: dict[type, str] = {
    msgspec.inspect.BoolType: "boolean",
    msgspec.inspect.IntType: "int64",
    msgspec.inspect.FloatType: "double",
    msgspec.inspect.BytesType: "bytes",
}
_CONNECT_TYPES = (
    *("int8", "int16", "int32", "int64", "float", "double"),
    *("boolean", "string", "bytes", "array", "map", "struct"),
)
_EXACT_DOUBLES = range(-(1 << 53), 1 << 53)
_INTEGERS = range(-(1 << 63), 1 << 63)


def _field(name: str, kind: str, /, **more: Any) -> Schema:
    return {"field": name, "type": kind, "optional": True, **more}


_STRING = {"type": "string"}
_SOURCE_FIELDS = [
    *(_field(name, "string") for name in ("connector", "db", "table", "snapshot", "reason")),
    *(_field(name, "int64") for name in ("ts_ms", "position", "txId", "row")),
    *(_field(name, "array", items=_STRING) for name in ("unavailable", "nextKey")),
    _field("keyless", "boolean"),
    _field("unique", "array", items={"type": "map", "keys": _STRING, "values": _STRING}),
]


class TableSchemas:
    """Encodes the keys and values of one table's records with Kafka Connect schemas."""

    def __init__(self, name: str, declared: Mapping[str, str]) -> None:
        """Create an encoder. `name` prefixes the schema names, and `declared` maps each column to its SQL type."""
        self._name = name
        self._types = {
            column: next(
                (kind for kind, parts in _DECLARED.items() if any(map(sql.upper().count, parts))), "string"
            )
            for column, sql in declared.items()
        }

    def key(self, fields: Row) -> bytes:
        """Encode a key. Its bytes must not depend on declared types, or compaction would keep a row twice."""
        schemas, payload = _describe_row(fields, {})
        return _wrap({"type": "struct", "name": f"{self._name}.Key", "fields": schemas}, payload)

    def value(self, envelope: Row) -> bytes:
        """Encode a change. Debezium's transforms recognize it by the name `Envelope`."""
        payload, fields = dict(envelope), list[Schema]()
        for side in ("before", "after"):
            row = envelope[side] or envelope["after"] or envelope["before"]
            schemas, described = _describe_row(row, self._types)
            payload[side] = envelope[side] and described
            fields.append(_field(side, "struct", name=f"{self._name}.Value", fields=schemas))
        hashed = [_field("hashedKey", "array", items=_STRING)] if envelope["source"].hashed_key else []
        fields.append(_field("source", "struct", name="raftlog.Source", fields=_SOURCE_FIELDS + hashed))
        fields += _field("op", "string"), _field("ts_ms", "int64")
        return _wrap({"type": "struct", "name": f"{self._name}.Envelope", "fields": fields}, payload)


def has_schema(document: object) -> bool:
    """Return whether decoded JSON is a payload with Kafka Connect's schema, and not two columns with those names."""
    match document:
        case {"schema": {"type": str(kind)}, "payload": _, **rest} if not rest:
            return kind in _CONNECT_TYPES
        case _:
            return False


def without_schema(value: Any) -> Any:
    """Reverse `TableSchemas.value` on a decoded JSON value."""
    payload = value["payload"]
    for side in value["schema"]["fields"][:2]:
        row = payload[side["field"]]
        for field in side["fields"] if row else ():
            if field["type"] == "bytes" and row[field["field"]] is not None:
                row[field["field"]] = {"base64": row[field["field"]]}
    return payload


def event_types(kind: Any) -> dict[str, str]:
    """Return Connect's type for each field of an event class that is annotated as a number, a bool or bytes."""
    try:
        types, struct = dict[str, str](), msgspec.inspect.type_info(kind)
    except TypeError:  # a union that msgspec lacks: the values decide
        return {}
    for field in getattr(struct, "fields", ()):
        options = {type(option) for option in getattr(field.type, "types", [field.type])} - {
            msgspec.inspect.NoneType
        }
        if len(options) == 1 and (connect_type := _ANNOTATED.get(options.pop())):
            types[field.name] = connect_type
    return types


def encode_event(name: str, fields: Row, types: Mapping[str, str]) -> bytes:
    """Encode the JSON fields of an event. Lists and objects become JSON text, because Connect has no unions."""
    schemas, payload = list[Schema](), dict(fields)
    for field, value in fields.items():
        if isinstance(value, dict | list) or (isinstance(value, int) and value not in _INTEGERS):
            schemas.append(_field(field, "string", name="io.debezium.data.Json"))
            payload[field] = _encode(value).decode()
        else:
            declared = types.get(field, "string")
            schemas.append(_field(field, declared if declared == "bytes" else _type_of(value, declared)))
    return _wrap({"type": "struct", "name": name, "fields": schemas}, payload)


def encode_event_key(key: str) -> bytes:
    """Encode the key of an event."""
    return _wrap(_STRING, key)


def _describe_row(row: Row, types: Mapping[str, str]) -> tuple[list[Schema], Row]:
    schemas, payload = list[Schema](), dict(row)
    for name, value in row.items():
        match value:
            case {"base64": data}:
                schemas.append(_field(name, "bytes"))
                payload[name] = data
            case {"real": _}:  # the converter would read "Infinity" as the double 0
                schemas.append(_field(name, "struct", fields=[_field("real", "string")]))
            case _:
                schemas.append(_field(name, _type_of(value, types.get(name, "string"))))
    return schemas, payload


def _type_of(value: object, declared: str) -> str:
    match value:
        case None:
            return declared
        case bool():
            return "boolean"
        case int():
            return "double" if declared == "double" and value in _EXACT_DOUBLES else "int64"
        case float():
            return "double"
        case _:
            return "string"


def _wrap(schema: Schema, payload: object) -> bytes:
    return _encode({"schema": schema, "payload": payload})
