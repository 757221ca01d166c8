"""Calls in the older JSON form, in which bytes are base64 and some objects are arrays.

`json_calls` has the form with names, which the routes `/v1/METHOD` and `raftlog call` use.
"""

import dataclasses
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache, partial
from typing import Annotated, Any

import msgspec

from raftlog.machine.call_errors import ArgumentsRefused, call_error
from raftlog.machine.errors import MachineError, sent_fields, sent_values
from raftlog.machine.json_form import Form, form_of, inlined_schema, parse_json
from raftlog.machine.method import Method
from raftlog.machine.result import Kind, Result
from raftlog.machine.serialization import map_deep, with_private_fields
from raftlog.machine.values.codec import ARGUMENTS, codec_of
from raftlog.machine.values.durations import (
    mapper_of,
    takes_duration_texts,
    with_decodable_durations,
    write_milliseconds,
)
from raftlog.machine.values.nodes import OBJECT_TYPES, PydanticClass, classes_of, has_node, walk_type
from raftlog.machine.values.object_fields import SCALAR_TYPES, ObjectChecker
from raftlog.machine.values.type_tree import is_native, type_tree
from raftlog.machine.values.validation import InvalidValue, build_from_input, has_rules
from raftlog.util.text import decode_text


def encode_objects(method: Method[..., ..., Any], arguments: Mapping[str, object]) -> dict[str, bytes]:
    """Encode those of a Python caller's arguments whose objects would be converted again if they were sent as JSON."""
    types = {
        field.name: field.type
        for field in method.call.parameters
        if field.name in arguments and has_rules(field.type) and has_node(field.type, OBJECT_TYPES)
    }
    converted = method.call.rules.convert_named({name: arguments[name] for name in types})
    return {
        name: codec_of(types[name], ARGUMENTS).encode(value)
        for name, value in converted.items()
        if value is not None
    }


def decode_arguments(
    method: Method[..., ..., Any], text: bytes, objects: Mapping[str, bytes] | None = None
) -> tuple[Any, ...]:
    """Decode a call's arguments from a JSON array, or from a JSON object keyed by parameter name. Bytes are base64.

    `objects` has further arguments, from `encode_objects`.

    Raises:
        ArgumentsRefused: the arguments do not match the method.
    """
    call, content = method.call, text.strip() or b"[]"
    if not content.startswith((b"[", b"{")):  # a file with a byte-order mark, or in UTF-16
        content = decode_text(text).strip().encode()
    if call.has_rules or call.own_decoders or _takes_duration_texts(method):
        try:
            return _decode_each_argument(method, content, objects or {})
        except (ValueError, TypeError, RecursionError) as error:
            raise ArgumentsRefused(f"{call.where}: {error}") from None
    if content.startswith(b"{"):
        decode: Callable[[bytes], Any] = msgspec.json.Decoder(named_arguments(method)).decode
    elif content.startswith(b"["):
        # The decoder expects the wire format, in which the method's name precedes the arguments.
        decode, rest = call.decode_json, content[1:].lstrip()
        content = b'["%b"%b%b' % (method.name.encode(), b"" if rest.startswith(b"]") else b",", rest)
    else:
        example = ", ".join(f"<{name}>" for name in call.names)
        raise ArgumentsRefused(
            f"{call.where}: the arguments are a JSON array, such as [{example}], or an object"
        )
    parts = _parse_json_or_none(content)
    try:
        arguments: msgspec.Struct = decode(content)
    except (ValueError, RecursionError) as error:
        raise ArgumentsRefused(
            call.explain_mismatch(parts if isinstance(parts, list) else None, error)
        ) from None
    try:
        call.reject_unknown_fields(
            parts if isinstance(parts, dict) else dict(zip(call.names, parts[1:], strict=False))
        )
    except ValueError as error:
        raise ArgumentsRefused(str(error)) from None
    return msgspec.structs.astuple(arguments)


@cache
def _takes_duration_texts(method: Method[..., ..., Any]) -> bool:
    return any(takes_duration_texts(field.type) for field in method.call.parameters)


def _decode_each_argument(
    method: Method[..., ..., Any], content: bytes, objects: Mapping[str, bytes]
) -> tuple[Any, ...]:
    """Decode and convert arguments that msgspec does not decode alone."""
    call = method.call
    given = msgspec.json.decode(content, type=list[msgspec.Raw] | dict[str, msgspec.Raw])
    if len(given) > len(call.names):
        raise ValueError(f"expected at most {len(call.names)} arguments, got {len(given)}")
    arguments = dict(given if isinstance(given, dict) else zip(call.names, given, strict=False))
    for field in msgspec.structs.fields(call.shapes[0]):
        if field.name in arguments:
            try:
                arguments[field.name] = _decode_argument(
                    field.type, bytes(arguments[field.name]), field.default
                )
            except ValueError as error:
                raise (error if isinstance(error, InvalidValue) else InvalidValue(str(error))).within(
                    field.name
                ) from None
    built = objects.keys() - arguments.keys()
    converted = call.rules.convert(call.shapes[0](**arguments, **dict.fromkeys(built, msgspec.UNSET)))
    return tuple(
        codec_of(field.type, ARGUMENTS).decode(objects[field.name]) if field.name in built else value
        for field, value in zip(call.parameters, converted, strict=True)
    )


def _decode_argument(annotation: Any, content: bytes, default: object) -> Any:
    """Decode an argument in the older form if its type has one, and otherwise in the form of `json_form`."""
    # Keys that msgspec would drop may be aliases.
    if not is_native(annotation) or ObjectChecker.of(annotation).find_data_loss(msgspec.json.decode(content)):
        return form_of(annotation).read(parse_json(content))
    content = with_decodable_durations(type_tree(annotation), content, default)
    nodes = {
        classes_of(node)[0]: node
        for node in walk_type(type_tree(annotation))
        if isinstance(node, PydanticClass)
    }
    return map_deep(msgspec.json.decode(content, type=annotation), partial(_built_by_pydantic, nodes))


def _built_by_pydantic(nodes: Mapping[type, PydanticClass], value: object) -> object:
    if type(value) not in nodes:
        return value
    fields = ((field, getattr(value, field.name)) for field in dataclasses.fields(value))  # type: ignore[arg-type]
    given = {field.name: item for field, item in fields if field.init and item is not field.default}
    return build_from_input(nodes[type(value)], given)


@cache
def named_arguments(method: Method[..., ..., Any]) -> type[msgspec.Struct]:
    """Return the struct type of a JSON object that holds a method's arguments by name."""
    shape = method.call.shapes[0]
    if method.call.own_decoders:
        fields = [
            (
                field.name,
                older_schema_type(field.type),
                field.default if field.required or type(field.default) in SCALAR_TYPES else msgspec.UNSET,
            )
            for field in msgspec.structs.fields(shape)
        ]
        return msgspec.defstruct(f"{method.name}_arguments", fields, forbid_unknown_fields=True)
    return msgspec.defstruct(f"{method.name}_arguments", [], bases=(shape,), array_like=False, tag=False)


def older_schema_type(annotation: Any, *, is_input: bool = True) -> Any:
    """Return the annotation, or a stand-in with the JSON Schema of its form if msgspec has no schema for it."""
    with suppress(TypeError):
        if is_native(annotation) and msgspec.json.schema(annotation):
            return annotation
    schema = inlined_schema(form_of(annotation), is_input=is_input)
    return Annotated[Any, msgspec.Meta(extra_json_schema=schema)]


def result_json(method: Method[..., ..., Any], result: Result) -> str:
    """Format a result as JSON: the returned value, or `{"error": name, ...fields}` for a declared error.

    Raises:
        CallError: the result is neither a value nor a declared error.
    """
    call = method.call
    match result.kind:
        case Kind.OK:
            value = call.decode_result(result.body)  # dicts came in order
            return msgspec.json.encode(plain_value(method, value)).decode()
        case Kind.ERROR:
            error = call.decode_error(result.body)
            return msgspec.json.encode({"error": type(error).__name__} | fields_of(error)).decode()
        case _:
            raise call_error(call.where, result)


@cache
def result_form(method: Method[..., ..., Any]) -> Form:
    """Return the JSON form of a method's return value."""
    return form_of(method.call.result_type)


def plain_value[**P, R](method: Method[..., P, R], value: R) -> object:
    """Prepare a method's return value for JSON encoding, so that private fields are included."""
    if not method.call.has_native_result:
        return result_form(method).write(value)
    if (with_units := _result_durations(method)) is not None:
        value = with_units(value, lambda count, _: write_milliseconds(count))
    return with_private_fields(value) if method.call.has_hidden_fields else value


@cache
def _result_durations(method: Method[..., ..., Any]) -> Callable[..., Any] | None:
    return mapper_of(type_tree(method.call.result_type), "result")


def fields_of(error: MachineError) -> dict[str, object]:
    """Return the fields of a declared error by name, prepared for JSON encoding."""
    fields = dict(zip(error._fields, sent_values(error), strict=True))
    return fields | {
        name: plain_field(kind, fields[name]) for name, kind, _ in sent_fields(type(error)) if name in fields
    }


def plain_field(annotation: Any, value: object) -> object:
    """Prepare a value for JSON encoding: in the form of `json_form`, unless msgspec encodes its type."""
    return value if value is None or is_native(annotation) else form_of(annotation).write(value)


def _parse_json_or_none(text: bytes) -> Any:
    try:
        return msgspec.json.decode(text)
    except ValueError, RecursionError:
        return None
