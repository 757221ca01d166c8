"""Converts encoded results to their JSON form without building the pydantic models in them.

Most models have the same fields and values in MessagePack and in JSON, so msgspec can read the one and write the other.
This module only recognizes such types and values. `json_form` defines the JSON of all others.
"""

import datetime as dt
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, Final, Literal
from uuid import UUID

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.as_json.json_form import MAX_SAFE_INTEGER
from raftlog.machine.values.codec import TYPE_KEY
from raftlog.machine.values.models import has_usual_state
from raftlog.machine.values.nodes import ModelType, Validated, classes_of, has_node
from raftlog.machine.values.renames import RenamedField

_SCALARS: Final[list[tuple[shapes.Type, Any]]] = [
    (shapes.NoneType(), None),
    (shapes.BoolType(), bool),
    (shapes.StrType(), str),
    (shapes.IntType(), Annotated[int, msgspec.Meta(ge=-MAX_SAFE_INTEGER, le=MAX_SAFE_INTEGER)]),
    (shapes.FloatType(), Annotated[float, msgspec.Meta(ge=-sys.float_info.max, le=sys.float_info.max)]),
    (shapes.DateTimeType(), dt.datetime),
    (shapes.DateType(), dt.date),
    (shapes.UUIDType(), UUID),
]
"""Each scalar type without limits, and an annotation for those of its values that msgspec writes correctly."""
_PLAIN_SCHEMAS: Final = frozenset((
    "definitions", "definition-ref", "model", "model-fields", "model-field", "default", "nullable", "function-before",
    "function-after", "list", "tuple", "dict", "none", "bool", "str", "int", "float", "datetime", "date", "uuid",
    "literal", "enum",
))  # fmt: skip


class _NeedsForm(Exception):
    """The JSON of a type may differ from what msgspec writes."""


def transcoder_of(tree: shapes.Type) -> Callable[[bytes], bytes | None]:
    """Return a function that converts an encoded result to JSON, or returns None if that takes the type's `Form`."""
    if not has_node(tree, ModelType):
        return lambda _: None
    try:
        decode = msgspec.msgpack.Decoder(_stand_in(tree)).decode
    except _NeedsForm:
        return lambda _: None

    def transcode(body: bytes) -> bytes | None:
        try:
            return msgspec.json.encode(decode(body))
        except ValueError:  # such as NaN, a named time zone, or a missing field
            return None

    return transcode


def _stand_in(node: shapes.Type) -> Any:
    """Return an annotation that msgspec decodes and then writes in the JSON form of a type. Raises `_NeedsForm`."""
    generic: Any
    match node:
        case Validated():
            return _stand_in(node.type)
        case ModelType():
            return _struct_for(node)
        case (
            shapes.ListType(min_length=None, max_length=None)
            | shapes.VarTupleType(min_length=None, max_length=None)
        ):
            generic, parts = list, [node.item_type]
        case shapes.TupleType(item_types=[_, *_]):
            generic, parts = tuple, [*node.item_types]
        case shapes.DictType(min_length=None, max_length=None) if node.key_type == shapes.StrType():
            generic, parts = dict, [node.key_type, node.value_type]
        case shapes.UnionType(types=[other, shapes.NoneType()] | [shapes.NoneType(), other]):
            return _stand_in(other) | None
        case shapes.LiteralType(values=values) if classes_of(node) == (str,):
            generic = Literal
            return generic[values]
        case shapes.EnumType(cls=cls) if {type(each.value) for each in cls} == {str}:
            generic = Literal
            return generic[tuple(each.value for each in cls)]
        case _:
            for scalar, annotation in _SCALARS:
                if node == scalar:
                    return annotation
            raise _NeedsForm
    return generic[tuple(map(_stand_in, parts))]


def _struct_for(node: ModelType) -> Any:
    cls: Any = node.cls
    if (
        node.private
        or node.extra is not None
        or not has_usual_state(cls)
        or not all(map(_is_plain, node.fields))
    ):
        raise _NeedsForm
    if not all(map(_serializes_plainly, _schemas_in(cls.__pydantic_core_schema__))):
        raise _NeedsForm
    keys = {f"field{at}": field.name for at, field in enumerate(node.fields)}
    fields: list[Any] = [(name, _stand_in(field.type)) for name, field in zip(keys, node.fields, strict=True)]
    # Like the model's codec, the struct skips unknown fields. It must not skip the name in a union's wrapper.
    fields.append(("wrapper", None, msgspec.UNSET))
    struct = msgspec.defstruct(cls.__name__, fields, rename=keys | {"wrapper": TYPE_KEY}, gc=False)
    msgspec.msgpack.encode(struct.__struct_encode_fields__)  # see `type_tree._prepare_names`
    return struct


def _is_plain(field: shapes.Field) -> bool:
    """Return whether a field has one name, and no default that pydantic leaves unconverted, as in `float = 0`."""
    if isinstance(field, RenamedField) or not field.name.isidentifier():
        return False
    if isinstance(field.default, tuple):
        return not field.default
    return not isinstance(field.default, str | int | float) or type(field.default) in classes_of(field.type)


def _serializes_plainly(schema: Mapping[str, Any]) -> bool:
    """Return whether a core schema has no serializer, alias, excluded or computed field, or option for JSON."""
    settings = (*schema, *schema.get("config", ()))
    return (
        schema["type"] in _PLAIN_SCHEMAS
        and not schema.get("computed_fields")
        and not any(name.startswith("ser") for name in settings)
    )


def _schemas_in(part: Any) -> Iterator[Mapping[str, Any]]:
    """Yield a core schema and all schemas within it."""
    if isinstance(part, Mapping) and isinstance(part.get("type"), str):
        yield part
        part = [item for key, item in part.items() if key.endswith(("schema", "fields", "definitions"))]
    if isinstance(part, Mapping | list):
        for item in part.values() if isinstance(part, Mapping) else part:
            yield from _schemas_in(item)
