"""A form for each method of a machine, from its OpenAPI document, and the arguments that were typed into one."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Literal

import msgspec

from raftlog.machine.typed import Machine
from raftlog.server.http.openapi import openapi

Schema = Mapping[str, Any]
FieldKind = Literal["text", "bytes", "number", "json"]

_DEEPEST_EXAMPLE = 4
_EXAMPLES = {"string": "", "integer": 0, "number": 0.0, "boolean": False}


class Field(msgspec.Struct, frozen=True, kw_only=True):
    """One parameter."""

    name: str
    kind: FieldKind
    """Bytes are typed as text, and sent in UTF-8."""
    hint: str
    choices: Sequence[str] = ()
    """In JSON: all values that it may have."""
    example: str = ""
    has_default: bool
    may_be_null: bool


class Form(msgspec.Struct, frozen=True):
    """One method."""

    name: str
    description: str
    is_query: bool
    fields: Sequence[Field]
    is_destructive: bool = False

    def arguments(self, given: str, typed: Mapping[str, str | None]) -> bytes:
        """Merge the JSON object `given` with the typed fields, and return a JSON object.

        None stands for null. An empty field stands for the parameter's default if there is one. Otherwise empty
        text and bytes stay empty, because null often means "delete"; any other empty field is null.

        Raises:
            ValueError: a field has what is no value.
        """
        values = msgspec.json.decode(given, type=dict[str, msgspec.Raw])
        for field in self.fields:
            if field.name in typed and (typed[field.name] != "" or not field.has_default):
                values[field.name] = msgspec.Raw(_as_json(field, typed[field.name]))
        return msgspec.json.encode(values)


@cache
def forms_of(kind: type[Machine]) -> Mapping[str, Form]:
    """By the method's name. Raises TypeError or ValueError for types that cannot be described."""
    document = openapi(kind)
    schemas, forms = document["components"]["schemas"], {}
    for operation in (each["post"] for each in document["paths"].values()):
        arguments = _resolved(operation["requestBody"]["content"]["application/json"]["schema"], schemas)
        fields = [
            _field(name, schema, schemas, has_default=name not in arguments["required"])
            for name, schema in arguments["properties"].items()
        ]
        name = operation["operationId"]
        forms[name] = Form(name, operation["description"], "query" in operation["tags"], fields)
    return forms


def _as_json(field: Field, text: str | None) -> bytes:
    if text is not None and field.kind in ("text", "bytes"):
        return msgspec.json.encode(text if field.kind == "text" else text.encode())
    if text is None or (not text and field.may_be_null):
        return b"null"
    try:
        return bytes(msgspec.json.decode(text, type=msgspec.Raw))
    except (ValueError, RecursionError):
        like = f", such as {field.example}" if field.example else ""
        raise ValueError(f"{field.name} takes {field.hint.partition(';')[0]}{like}") from None


def _field(name: str, schema: Schema, schemas: Schema, *, has_default: bool) -> Field:
    ways = [_resolved(each, schemas) for each in schema.get("anyOf", [schema])]
    present = [each for each in ways if each.get("type") != "null"]
    only = present[0] if len(present) == 1 else {}
    choices = [False, True] if only.get("type") == "boolean" else only.get("enum", ())
    kind, hint = _kind(only)
    if has_default:
        hint += f"; if empty: {_json(schema['default']) if 'default' in schema else 'the default'}"
    elif len(present) < len(ways) and kind not in ("text", "bytes"):
        hint += "; if empty: null"
    return Field(
        name=name,
        kind=kind,
        hint=hint,
        choices=list(map(_json, choices)),
        example=_json(_example(schema, schemas, 0)) if kind == "json" and not choices else "",
        has_default=has_default,
        may_be_null=len(present) < len(ways),
    )


def _kind(schema: Schema) -> tuple[FieldKind, str]:
    """How a value is typed, and that in words."""
    match schema:
        case {"type": "boolean"} | {"enum": _}:
            return "json", "one of these"
        case {"type": "string", "contentEncoding": _}:
            return "bytes", "bytes, as text"
        case {"type": "string"}:
            return "text", schema.get("format", "text")
        case {"type": "integer" | "number"}:
            least = f" from {schema['minimum']}" if "minimum" in schema else ""
            most = f" up to {schema['maximum']}" if "maximum" in schema else ""
            return "number", f"{'a whole' if schema['type'] == 'integer' else 'a'} number{least}{most}"
        case _:
            return "json", "JSON"


def _example(schema: Schema, schemas: Schema, depth: int) -> object:
    """A value of the right shape."""
    schema = _resolved(schema, schemas)
    if depth > _DEEPEST_EXAMPLE:
        return None
    match schema:
        case {"enum": [first, *_]} | {"const": first}:
            return first
        case {"anyOf": ways}:
            return _example(min(ways, key=lambda each: each.get("type") == "null"), schemas, depth)
        case {"prefixItems": items}:
            return [_example(each, schemas, depth + 1) for each in items[: schema.get("minItems")]]
        case {"type": "array"}:
            return [_example(schema.get("items", {}), schemas, depth + 1)]
        case {"type": "object"}:
            fields = schema.get("properties") or {"key": schema.get("additionalProperties") or {}}
            return {name: _example(each, schemas, depth + 1) for name, each in fields.items()}
        case _:
            return _EXAMPLES.get(schema.get("type", ""))


def _resolved(schema: Schema, schemas: Schema) -> Schema:
    return schemas[schema["$ref"].rpartition("/")[2]] if "$ref" in schema else schema


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()
