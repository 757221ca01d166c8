"""Rewrites a core schema of pydantic, which describes input, into the rules that hold for its output.

The result takes instances, without aliases. It has no converter, and none of the rules that precede a converter: a
password of at most 40 characters may have a hash of 64. Only the sign of a number stays limited.

No rule is dropped silently: `_Scope.skip` reports each one, and `_watched` reports a check that turns out to convert.
"""

import copy
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from raftlog.machine.values import models
from raftlog.machine.values.converter_warning import Place
from raftlog.machine.values.validator_effects import (
    EVERYTHING,
    assigned_by,
    converted_by,
    is_builtin,
    names_in,
)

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
_TEXT_CONVERTERS: Final = ("to_lower", "to_upper", "strip_whitespace")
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
    place: Place
    skipped: list[Place]
    """Where rules have been dropped so far."""
    converted: frozenset[str] = frozenset()
    """The fields of the next class that its enclosing validators may change."""
    has_converted_siblings: bool = False
    """Whether other fields may have changed since a field's validators saw them."""
    is_unconverted: bool = False

    def skip(self) -> None:
        """Report a rule that has no effect here."""
        self.skipped.append(self.place)
        self.place.warn()

    def inside(self, schema: Any, subject: str) -> _Scope:
        """Return the scope of a field or validator of a class. Only pydantic's classes validate when they are built."""
        cls = schema["cls"]
        is_validated = (
            models.is_model(cls)
            or models.is_pydantic_dataclass(cls)
            or schema.get("config", {}).get("revalidate_instances") == "always"
        )
        return self._replace(place=self.place.at(cls, "" if is_validated else subject))


def output_validator(
    schema: Any, config: Mapping[str, Any], place: Place, *, is_unconverted: bool = False
) -> Callable[[Any], Any]:
    """Return a function that raises pydantic's `ValidationError` for a value that the schema cannot have produced.

    With `is_unconverted`, no "after" validator has seen the value, so those validators and their limits apply too.
    """
    return _validator(_rewrite(schema, _Scope(config, {}, place, [], is_unconverted=is_unconverted)), config)


def has_converter(schema: Any, config: Mapping[str, Any]) -> bool:
    """Return whether a schema's output may differ from its input in more than the type."""
    _rewrite(schema, scope := _Scope(config, {}, Place(), []))
    return bool(scope.skipped)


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
    if kind == "json" or (
        kind == "str" and any(schema.get(key, scope.config.get(f"str_{key}")) for key in _TEXT_CONVERTERS)
    ):
        scope.skip()
    match kind:
        case "definitions":
            definitions = {part["ref"]: part for part in schema["definitions"]}
            return _rewrite(schema["schema"], scope._replace(definitions=definitions))
        case "definition-ref":
            return _rewrite(*_resolve(schema, scope))
        case "json":
            return _rewrite(schema.get("schema", _ANYTHING), scope)
        case "function-before" | "function-after" | "function-wrap" | "function-plain":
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
        if is_decoder or _normalizes(function):
            scope.skip()
        return _ANYTHING if is_decoder else _rewrite_parts(schema, scope)
    mode, target = schema["type"].removeprefix("function-"), _innermost(inner, scope)
    cls = target["cls"] if target["type"] in _CLASSES else None
    if mode == "after" and scope.is_unconverted:
        converted = set[str]()
    else:
        is_immutable = target["type"] in _IMMUTABLE
        converted = converted_by(function, cls, is_immutable=is_immutable)
    if cls and mode != "before":
        changed = converted if mode == "after" else assigned_by(function, cls)
        scope = scope._replace(converted=scope.converted | changed)
    count = len(scope.skipped)
    rules = _rewrite(inner, scope)
    if cls and hasattr(cls, name := getattr(function, "__name__", "")):
        scope = scope.inside(target, f"validator '{name}'")
    # Only the caller has a context, the other fields as they were, and the input of the inner converters.
    lacks_info = schema["function"]["type"] != "no-info" and (
        scope.has_converted_siblings or "context" in names_in(function)
    )
    lacks_input = mode != "after" and (len(scope.skipped) > count or not scope.place.subject)
    if converted or scope.converted or lacks_info or lacks_input:
        scope.skip()
        if cls or mode == "before" or (mode == "after" and not converted):
            return rules
        return _sign_schema(schema, target, scope) or _objects_schema(inner, scope)
    if scope.place.subject:
        function = (_watched if mode == "after" else _on_input)(function, scope.place)
    kind = "function-before" if mode == "plain" else schema["type"]
    kept = {"type": kind, "function": schema["function"] | {"function": function}, "schema": rules}
    # An object has the rules of its class, even if a "wrap" validator does not call its handler.
    return {"type": "chain", "steps": [rules, kept]} if cls and mode == "wrap" else kept


def _normalizes(builtin: Any) -> bool:
    """Return whether a function of pydantic may rewrite a text, as that of an email address or a phone number does."""
    function = getattr(builtin, "func", builtin)
    return function.__module__.startswith("pydantic_extra_types") or "EmailStr" in repr(function)


def _watched(check: Callable[..., Any], place: Place) -> Callable[..., Any]:
    """Return a function that runs a presumed check, and warns if the check changes the value after all."""

    def run(value: Any, *more: Any) -> Any:
        before = _content(value)
        try:
            result = check(value, *more)
        except TypeError, AttributeError:
            if not more or getattr(more[-1], "data", {}) is not None:
                raise
            place.warn()  # an annotation is checked without the other fields of its class
            return value
        if (after := _content(result)) is not before and after != before:
            place.warn()
        return result

    return run


def _content(value: Any) -> object:
    """Return what a value holds now, in a form that later changes do not affect."""
    if isinstance(value, int | str | float | bytes):
        return value
    try:
        return msgspec.msgpack.encode(value)
    except TypeError, ValueError, OverflowError:
        return repr(value)


def _on_input(check: Callable[..., Any], place: Place) -> Callable[..., Any]:
    """Return a function that runs a check for raw input on a value that pydantic may have parsed already.

    The check may demand the raw form, such as text for a date. A value is therefore rejected only if no form passes.
    """
    from pydantic_core import to_jsonable_python

    forms: list[Callable[[Any], Any]] = [copy.copy, to_jsonable_python]
    if "str" in (names := names_in(check)) and names & {"isinstance", "type"}:
        forms.append(lambda value: str(value) if isinstance(value, int | float) else value)
    watched = _watched(check, place)

    def run(value: Any, *more: Any) -> Any:
        rejection = None
        for form in forms:
            with suppress(Exception):  # the value has no such form, or the check cannot read that form
                given = form(value)
                try:
                    watched(given, *more)
                except (ValueError, AssertionError) as error:
                    rejection = rejection or error
                    continue
                if rejection is None:
                    return value
                rejection = None
                break
        if rejection:
            raise rejection
        place.warn()
        return value

    return run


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
    scope = _Scope(
        config, scope.definitions, scope.place, scope.skipped, has_converted_siblings=bool(converted)
    )

    def rewrite(name: str, part: Any) -> Any:
        field = scope.inside(schema, f"field '{name}'")
        if not converted & {name, EVERYTHING}:
            return _rewrite(part, field)
        field.skip()
        return _objects_schema(part, field)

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
    # A "before" validator of the whole class reads the raw dict, whose keys an object does not keep.
    outer = schema["schema"]
    while not is_root and outer["type"] == "function-before":
        scope.inside(schema, f"validator '{getattr(outer['function']['function'], '__name__', '')}'").skip()
        outer = outer["schema"]
    is_model, is_dict = models.is_model(cls), issubclass(cls, dict)

    def check(value: Any) -> None:
        if not isinstance(value, dict if is_dict else cls):
            raise ValueError(f"expected {cls.__name__}")
        values = (
            vars(value)
            if is_model
            else value
            if is_dict
            else {name: getattr(value, name) for name in defaults}
        )
        given = {
            name: values[name]
            for name, default in defaults.items()
            if name in values and not is_default(values[name], default)
        }
        validate(values["root"] if is_root else given)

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
