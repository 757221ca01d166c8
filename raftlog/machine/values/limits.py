"""Rewrites a core schema of pydantic into the rules that raftlog applies to an argument.

A validator function may convert only in a class that pydantic builds. It has then run once, and never runs again. The
limits before it are dropped too: a password of at most 40 characters may have a hash of 64.

Anywhere else, a value does not show whether it has been converted. There a function runs as a check, and `ChangedValue`
rejects the call if the function changes its value. No function's code is read.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from raftlog.machine.values import models
from raftlog.machine.values.object_fields import SCALAR_TYPES, field_names
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.validator_methods import validator_methods

_ANYTHING: Final = {"type": "any"}
_CLASSES: Final = ("model", "dataclass")
_PACKAGES: Final = ("pydantic", "pydantic_core", "pydantic_extra_types")
_NOT_RULES: Final = ("._decorators_v1", ".alias_generators", ".main", ".type_adapter")
"""pydantic's modules whose functions stand for a user's validator, as the wrapper of `@validator` does."""
_NESTED: Final = ("schema", "fields", "choices", "steps")
"""The endings of the keys under which a schema has further schemas."""
_OMITTED: Final = (
    "ref", "validation_alias", "validate_default", "serialization", "metadata", "computed_fields", "init",
    "json_schema_input_schema",
)  # fmt: skip


class ChangedValue(ValueError):
    """A validator outside pydantic's classes has changed its value, or cannot run on a value of the annotated type."""


class _Scope(NamedTuple):
    """The surroundings of a nested schema."""

    config: Mapping[str, Any]
    definitions: Mapping[str, Any]
    is_input: bool = False
    """Whether pydantic's own conversions, such as `to_lower`, have yet to run."""
    is_built: bool = False
    """Whether the nearest class has run its validators when pydantic built it."""
    is_changed: bool = False
    """Whether a validator of the next class may have changed any of its fields."""


def input_validator(schema: Any, config: Mapping[str, Any]) -> Callable[[Any], Any]:
    """Return a function that converts a value outside pydantic's classes. Converting twice gives the same value."""
    from pydantic_core import SchemaValidator

    rules = _rewrite(schema, _Scope(config, {}, is_input=True))
    return SchemaValidator(rules, config).validate_python  # type: ignore[arg-type]


def output_validator(schema: Any, config: Mapping[str, Any]) -> Callable[[Any], Any]:
    """Return a function that raises pydantic's `ValidationError` for a converted value that breaks a rule."""
    return _validator(_rewrite(schema, _Scope(config, {})), config)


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
        case "json":
            return (
                _rewrite(schema.get("schema", _ANYTHING), scope) if scope.is_built else _check_schema(_reject)
            )
        case "function-before" | "function-after" | "function-wrap" | "function-plain":
            return _function_schema(schema, scope)
        case "model" | "dataclass":
            return _instance_schema(schema, scope)
        case "str" if (
            "pattern" in schema
            and not scope.is_input
            and any(schema.get(key, scope.config.get(f"str_{key}")) for key in ("to_lower", "to_upper"))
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
    """Remove a validator that has run, together with the rules for its input. Let any other run as a check."""
    function, inner = schema["function"]["function"], schema.get("schema", _ANYTHING)
    if _is_builtin(function):
        if getattr(function, "__name__", "").startswith("decode"):  # base64
            return _ANYTHING if scope.is_built else _check_schema(_reject)
        return _rewrite_parts(schema, scope)
    mode, target = schema["type"].removeprefix("function-"), _innermost(inner, scope)
    is_of_class = target["type"] in _CLASSES and function in _model_validators(target["cls"])
    if not (_is_built(target) if is_of_class else scope.is_built):
        return _as_check(schema, _rewrite(inner, scope))
    if mode == "before":
        return _rewrite(inner, scope)
    return _rewrite(inner, scope._replace(is_changed=True)) if is_of_class else _objects_schema(inner, scope)


def _model_validators(cls: Any) -> list[Any]:
    if (decorators := vars(cls).get("__pydantic_decorators__")) is None:
        return [method.function for method in validator_methods(cls)]
    return [each.func for each in decorators.model_validators.values()]


def _is_builtin(function: Any) -> bool:
    """Return whether a function is part of pydantic, such as the function behind a limit."""
    module = str(getattr(getattr(function, "func", function), "__module__", ""))
    return module.partition(".")[0] in _PACKAGES and not module.endswith(_NOT_RULES)


def _is_built(schema: Any) -> bool:
    """Return whether pydantic has validated the instances of a class. It trusts those of a plain dataclass."""
    return (
        models.is_model(cls := schema["cls"])
        or models.is_pydantic_dataclass(cls)
        or schema.get("config", {}).get("revalidate_instances") == "always"
    )


def _as_check(schema: Any, inner: Any) -> Any:
    """Return the schema of a validator function that must leave its value as it is."""
    function = schema["function"]["function"]

    def check(value: Any, *more: Any) -> Any:
        before = _content(value)
        try:
            result = function(value, *more)
        except TypeError, AttributeError:  # it expects raw input, or the other fields of its class
            _reject(value)
        return result if _content(result) == before else _reject(value)

    kind = "function-before" if schema["type"] == "function-plain" else schema["type"]
    return {"type": kind, "function": schema["function"] | {"function": check}, "schema": inner}


def _reject(value: object) -> NoReturn:
    raise ChangedValue(
        "a validator converts this value, which it may do only in a class that pydantic builds: move the conversion "
        "into the method, or make the value a field of a pydantic.BaseModel or of a @pydantic.dataclasses.dataclass "
        "(`raftlog docs types`)"
    )


def _content(value: Any) -> object:
    """Return what a value holds now, in a form that later changes do not affect."""
    if isinstance(value, int | str | bytes):
        return value
    try:
        encoded = msgspec.msgpack.encode(value, enc_hook=_parts, order="deterministic")
    except TypeError, ValueError, OverflowError:
        return repr(value)
    return encoded, list(_keys_and_offsets(value))


def _keys_and_offsets(value: Any) -> Iterator[object]:
    """Yield what the deterministic encoding loses: the keys of dicts in their order, and the offsets of datetimes."""
    parts: Iterable[Any]
    match value:
        case datetime():
            yield value.utcoffset()
            return
        case dict():
            yield list(value)
            parts = (*value, *value.values())
        case list() | tuple():
            parts = value
        case set() | frozenset():
            parts = in_order(value)
        case _:
            parts = (getattr(value, name, None) for name in field_names(type(value)))
    for part in parts:
        if type(part) not in SCALAR_TYPES:
            yield from _keys_and_offsets(part)


def _parts(value: Any) -> object:
    return vars(value) if hasattr(value, "__dict__") else repr(value)


def _instance_schema(schema: Any, scope: _Scope) -> Any:
    """Return a schema that validates the fields of an instance, without building another instance."""
    cls, config = schema["cls"], {**schema.get("config", {}), "validate_default": False}
    is_model, is_dict, is_built = models.is_model(cls), issubclass(cls, dict), _is_built(schema)
    wrappers, inner = [], schema["schema"]
    while not schema.get("root_model") and inner["type"].startswith("function-"):
        wrappers.append(inner)
        inner = inner["schema"]
    may_change = (
        scope.is_changed or _has_hook(cls) or any(each["type"] != "function-before" for each in wrappers)
    )
    scope = _Scope(config, scope.definitions, is_built=is_built)
    rewrite = partial(_objects_schema if is_built and may_change else _rewrite, scope=scope)

    if is_root := schema.get("root_model"):
        fields, inner = {}, rewrite(inner)
    else:
        inner = _innermost(inner, scope)
        is_list = isinstance(inner["fields"], list)
        declared = {field["name"]: field for field in inner["fields"]} if is_list else inner["fields"]
        fields = {
            name: _rewrite_parts(field | {"schema": None}, scope) | {"schema": rewrite(field["schema"])}
            for name, field in declared.items()
        }
        inner = _rewrite_parts(inner | {"fields": None}, scope)
        inner["fields"] = list(fields.values()) if is_list else fields
    for wrapper in () if is_built else reversed(wrappers):
        inner = _as_check(wrapper, inner)
    validate = _validator(inner, config)
    defaults = {name: _constant_default(field["schema"]) for name, field in fields.items()}
    names = [*defaults]
    optional = [(name, default) for name, default in defaults.items() if default is not msgspec.NODEFAULT]

    def check(value: Any) -> None:
        if type(value) is not cls and not isinstance(value, dict if is_dict else cls):
            raise ValueError(f"expected {cls.__name__}")
        values = (
            vars(value)
            if is_model
            else value
            if is_dict
            else {name: getattr(value, name) for name in defaults}
        )
        given = (
            dict(values)
            if [*values] == names
            else {name: values[name] for name in defaults if name in values}
        )
        for name, default in optional:
            if name in given and is_default(given[name], default):
                del given[name]
        validate(values["root"] if is_root else given)

    return _check_schema(check)


def _has_hook(cls: type) -> bool:
    """Return whether building a class runs a method of the user, which may change any field."""
    hooks = ("__init__", "model_post_init") if models.is_model(cls) else ("__post_init__",)
    return any(hasattr(cls, name) and not models.is_of_pydantic(getattr(cls, name)) for name in hooks)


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
        elif isinstance(value, dict):
            in_dict(value)
        elif isinstance(value, list | tuple | set | frozenset):
            in_list(value)

    if not validators:
        return _ANYTHING
    # pydantic adds the key or the index to an error's path.
    own = _check_schema(check)
    in_dict = _validator({"type": "dict", "keys_schema": own, "values_schema": own}, {})
    in_list = _validator({"type": "list", "items_schema": own}, {})
    return own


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
