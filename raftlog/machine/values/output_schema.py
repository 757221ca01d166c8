"""Rewrites a core schema of pydantic, which describes input, into the rules that hold for its output.

The result takes instances, without aliases. It has no converter, and none of the rules that precede a converter: a
password of at most 40 characters may have a hash of 64. Only the sign of a number stays limited.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.machine.values import models
from raftlog.machine.values.validator_effects import EVERYTHING, assigned_by, converted_by, is_builtin

_ANYTHING: Final = {"type": "any"}
_CLASSES: Final = ("model", "dataclass")
_IMMUTABLE: Final = (
    "str",
    "bytes",
    "int",
    "float",
    "decimal",
    "date",
    "time",
    "datetime",
    "timedelta",
    "uuid",
)
_NESTED: Final = ("schema", "fields", "choices", "steps")
"""The endings of the keys under which a schema has further schemas."""
_OMITTED: Final = (
    "ref", "validation_alias", "validate_default", "serialization", "metadata", "computed_fields", "init",
    "json_schema_input_schema",
)  # fmt: skip


class _Scope(NamedTuple):
    """The surroundings of a nested schema."""

    config: Mapping[str, Any]
    definitions: Mapping[str, Any]
    converted: frozenset[str] = frozenset()
    """The fields of the next class that its enclosing validators may change."""
    has_converted_siblings: bool = False
    """Whether other fields may have changed since a field's validators saw them."""
    is_unconverted: bool = False


def output_validator(
    schema: Any, config: Mapping[str, Any], *, is_unconverted: bool = False
) -> Callable[[Any], Any]:
    """Return a function that raises pydantic's `ValidationError` for a value that the schema cannot have produced.

    With `is_unconverted`, no "after" validator has seen the value, so those validators and their limits apply too.
    """
    return _validator(_rewrite(schema, _Scope(config, {}, is_unconverted=is_unconverted)), config)


def is_default(value: object, default: object) -> bool:
    """Return whether a value is its field's default, which pydantic does not validate."""
    return value is default or value == default


def _validator(schema: Any, config: Any) -> Callable[[Any], Any]:
    from pydantic_core import SchemaValidator

    return partial(SchemaValidator(schema, config).validate_python, strict=False)


def _check_schema(check: Callable[[Any], object]) -> Any:
    """Return a schema that calls a function, and leaves the value as it is."""
    from pydantic_core import core_schema

    def validate(value: Any) -> Any:
        check(value)
        return value

    return core_schema.no_info_plain_validator_function(validate)


def _rewrite(schema: Any, scope: _Scope) -> Any:
    if isinstance(schema, list | tuple):
        return type(schema)(_rewrite(part, scope) for part in schema)
    if not isinstance(schema, dict):
        return schema
    if not isinstance(kind := schema.get("type"), str):  # the fields of a class, or the choices of a union
        return {key: _rewrite(part, scope) for key, part in schema.items()}
    match kind:
        case "definitions":
            definitions = {part["ref"]: part for part in schema["definitions"]}
            return _rewrite(schema["schema"], scope._replace(definitions=definitions))
        case "definition-ref":
            return _rewrite(*_resolve(schema, scope))
        case "json" | "function-before" if kind == "json" or not is_builtin(schema["function"]["function"]):
            return _rewrite(schema.get("schema", _ANYTHING), scope)
        case "function-after" | "function-wrap" | "function-plain":
            return _function_schema(schema, scope)
        case "model" | "dataclass":
            return _instance_schema(schema, scope)
        case "str" if "pattern" in schema and any(
            schema.get(key, scope.config.get(f"str_{key}")) for key in ("to_lower", "to_upper")
        ):
            return _caseless_schema(schema, scope)
        case _:
            return _rewrite_parts(schema, scope)


def _rewrite_parts(schema: Any, scope: _Scope) -> Any:
    return {
        key: _rewrite(part, scope) if key.endswith(_NESTED) else part
        for key, part in schema.items()
        if key not in _OMITTED
    }


def _resolve(reference: Any, scope: _Scope) -> tuple[Any, _Scope]:
    """Return the target of a reference, and a scope without it. Only `JsonValue` is recursive."""
    others = dict(scope.definitions)
    return others.pop(reference["schema_ref"], _ANYTHING), scope._replace(definitions=others)


def _innermost(schema: Any, scope: _Scope) -> Any:
    """Return a schema without its validators."""
    if schema["type"] == "definition-ref":
        return _innermost(*_resolve(schema, scope))
    is_wrapper = schema["type"].startswith(("function-", "nullable"))
    return _innermost(schema.get("schema", _ANYTHING), scope) if is_wrapper else schema


def _function_schema(schema: Any, scope: _Scope) -> Any:
    """Keep a validator that only checks. Remove a converter, together with the rules for its input."""
    function, inner = schema["function"]["function"], schema.get("schema", _ANYTHING)
    if is_builtin(function):
        is_decoder = getattr(function, "__name__", "").startswith("decode")  # base64
        return _ANYTHING if is_decoder else _rewrite_parts(schema, scope)
    target, is_after = _innermost(inner, scope), schema["type"] == "function-after"
    cls = target["cls"] if target["type"] in _CLASSES else None
    if is_after and scope.is_unconverted:
        converted = set[str]()
    elif is_after:
        converted = converted_by(function, cls, is_immutable=target["type"] in _IMMUTABLE)
    else:
        converted = {EVERYTHING} if cls is None else assigned_by(function, cls)
    if converted and cls is None:
        return _sign_schema(schema, target, scope) or _objects_schema(inner, scope)
    scope = scope._replace(converted=scope.converted | converted)
    # Only the caller has a context, and the other fields as they were.
    names = getattr(getattr(getattr(function, "func", function), "__code__", None), "co_names", ())
    lacks_info = "context" in names or (
        scope.has_converted_siblings and schema["function"]["type"] != "no-info"
    )
    return (
        _rewrite_parts(schema, scope)
        if is_after and not (scope.converted or lacks_info)
        else _rewrite(inner, scope)
    )


def _sign_schema(converter: Any, number: Any, scope: _Scope) -> Any:
    """Return a schema that limits the sign of a converted number as its input is limited, or None if that is not.

    Rounding and scaling keep the sign, so a negative result of `gt=0` was never validated. A converter that negates
    shows that on the opposite number.
    """
    if (
        number["type"] not in ("int", "float", "decimal")
        or max(number.get(key, -1) for key in ("gt", "ge")) < 0
    ):
        return None
    has_sign = _validator({"type": number["type"], "gt" if number.get("gt") == 0 else "ge": 0}, scope.config)

    def check(value: Any) -> None:
        if value is None or value > 0:
            return
        with suppress(Exception):  # the limit applies
            if value < 0 and _validator(converter, scope.config)(-value) < 0:
                return
        has_sign(value)

    return _check_schema(check)


def _instance_schema(schema: Any, scope: _Scope) -> Any:
    """Return a schema that validates the fields of an instance, without building another instance."""
    cls, converted = schema["cls"], set(scope.converted)
    if models.is_model(cls) or models.is_pydantic_dataclass(cls):
        for hook in ("__init__", "model_post_init") if models.is_model(cls) else ("__post_init__",):
            converted |= assigned_by(getattr(cls, hook, None), cls)
    config = {**schema.get("config", {}), "validate_default": False}
    scope = _Scope(config, scope.definitions, has_converted_siblings=bool(converted))

    def rewrite(name: str, part: Any) -> Any:
        return (_objects_schema if converted & {name, EVERYTHING} else _rewrite)(part, scope)

    if is_root := schema.get("root_model"):
        fields, inner = {}, rewrite("root", schema["schema"])
    else:
        inner = _innermost(schema["schema"], scope)
        is_list = isinstance(inner["fields"], list)
        declared = {field["name"]: field for field in inner["fields"]} if is_list else inner["fields"]
        fields = {
            name: _rewrite_parts(field | {"schema": None}, scope) | {"schema": rewrite(name, field["schema"])}
            for name, field in declared.items()
        }
        inner = _rewrite_parts(inner | {"fields": None}, scope)
        inner["fields"] = list(fields.values()) if is_list else fields
    validate = _validator(inner, config)
    defaults = {name: _constant_default(field["schema"]) for name, field in fields.items()}

    def check(value: Any) -> None:
        if not isinstance(value, cls):
            raise ValueError(f"expected {cls.__name__}")
        values = vars(value) if models.is_model(cls) else {name: getattr(value, name) for name in defaults}
        given = {
            name: values[name] for name, default in defaults.items() if not is_default(values[name], default)
        }
        validate(value.root if is_root else given)

    return _check_schema(check)


def _constant_default(schema: Any) -> Any:
    factory = schema.get("default_factory")
    return (
        factory()
        if factory and models.is_constant_factory(factory)
        else schema.get("default", msgspec.NODEFAULT)
    )


def _objects_schema(schema: Any, scope: _Scope) -> Any:
    """Return a schema for a converter's output. The objects in it still have the rules of their own classes."""
    validators = dict(_class_validators(schema, scope))

    def check(value: Any) -> None:
        if validate := validators.get(type(value)):
            validate(value)
        elif isinstance(value, dict | list | tuple | set | frozenset):
            for item in value.items() if isinstance(value, dict) else value:
                check(item)

    return _check_schema(check) if validators else _ANYTHING


def _class_validators(schema: Any, scope: _Scope) -> Iterator[tuple[type, Callable[[Any], Any]]]:
    """Yield the outermost classes in a schema, each with the validator of its instances."""
    match schema:
        case {"type": "definition-ref"}:
            yield from _class_validators(*_resolve(schema, scope))
        case {"type": str()} if (target := _innermost(schema, scope))["type"] in _CLASSES:
            yield target["cls"], _validator(_rewrite(schema, scope), scope.config)
        case {"type": str()}:
            yield from _class_validators([schema[key] for key in schema if key.endswith(_NESTED)], scope)
        case dict() | list() | tuple():
            for part in schema.values() if isinstance(schema, dict) else schema:
                yield from _class_validators(part, scope)
        case _:
            return


def _caseless_schema(schema: Any, scope: _Scope) -> Any:
    """Return a schema for a string whose case pydantic has changed after it matched the pattern."""
    pattern = schema["pattern"]
    caseless = (
        f"(?i){pattern}"
        if isinstance(pattern, str)
        else re.compile(pattern.pattern, pattern.flags | re.IGNORECASE)
    )
    exact, lenient = (_validator(schema | {"pattern": each}, scope.config) for each in (pattern, caseless))

    def check(text: str) -> object:
        with suppress(ValueError):
            return lenient(text)
        with suppress(ValueError):  # ignoring case narrows a negation, such as `[^a-z]`
            return exact(str(text).swapcase())
        return exact(text)

    return _check_schema(check)
