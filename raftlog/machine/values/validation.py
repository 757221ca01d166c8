"""Runs pydantic's limits and validators on arguments, before a call enters the log. Replay never validates.

A value is *converted* once, where it enters: pydantic fills in defaults, and validators may change the value. A node
then *checks* the result, because a model may have been changed after its validation, or by a client with other rules.
The check changes nothing, and skips the validators that expect raw input.
"""

import copy
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from typing import Annotated, Any, TypeAlias, get_args

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values import models
from raftlog.machine.values.codec import ARGUMENTS, UnionCodec
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    ObjectType,
    PydanticClass,
    Validated,
    children,
    classes_of,
    has_node,
)
from raftlog.util.picklable_error import Portable
from raftlog.util.text import printable

Step: TypeAlias = Callable[[Any], Any]

_MAX_QUOTED = 60
_MAX_REASON = 500


class InvalidValue(Portable, ValueError):
    """A value does not match its annotation, or breaks a limit or validator."""

    def __init__(self, reason: str, path: str = "") -> None:
        super().__init__(f"{path}: {reason}" if path else reason)
        self.reason = reason
        self.path = path
        """The place of the offending value, such as `order.lines[2].count`; empty for the whole value."""

    def within(self, step: str | int) -> "InvalidValue":
        """Return this error as the enclosing value reports it. `step` is a field name, a key or an index."""
        head = f"[{step}]" if isinstance(step, int) else shorten(step)
        return InvalidValue(self.reason, head + ("." if self.path[:1] not in ("", "[") else "") + self.path)


def shorten(text: str) -> str:
    """Return the printable start of a caller's text, for a message."""
    return printable(text[:_MAX_QUOTED]) + ("..." if len(text) > _MAX_QUOTED else "")


def has_rules(node: shapes.Type) -> bool:
    """Return whether pydantic has anything to validate in a type."""
    return has_node(node, (PydanticClass, Validated))


def converter(node: shapes.Type) -> Step:
    """Return a function that converts a caller's value, or raises `InvalidValue`. Models are already converted."""
    return _step(node, is_check=False)


def checker(node: shapes.Type) -> Step:
    """Return a function that raises `InvalidValue` for a decoded value that breaks a rule. It may change the value."""
    return _step(node, is_check=True)


def run_validator(validate: Step, value: Any, *, skipped_steps: int = 0) -> Any:
    """Call a validator of pydantic, and raise its first error as `InvalidValue`, which omits the input."""
    from pydantic_core import ValidationError

    try:
        return validate(value)
    except ValidationError as errors:
        first = errors.errors(include_url=False)[0]
    error = InvalidValue(printable(first["msg"][:_MAX_REASON]))
    # pydantic also lists which validator of a union has failed.
    for step in reversed(first["loc"][skipped_steps:]):
        error = error if str(step).startswith("function-") else error.within(step)
    raise error


@cache
def adapter_of(annotation: Any) -> Any:
    """Return pydantic's `TypeAdapter` for a class of pydantic, or for a union of such classes."""
    from pydantic import TypeAdapter

    adapter = TypeAdapter[Any](annotation)
    if not isinstance(getattr(adapter, "core_schema", None), dict):  # `defer_build`
        adapter.rebuild()
    return adapter


def build_from_fields(node: PydanticClass, fields: Mapping[str, Any]) -> Any:
    """Validate a model or pydantic dataclass that is given as a dict, by names or aliases."""
    keys = models.input_keys(cls := classes_of(node)[0])
    aliases = {alias for names in keys.values() for alias in names}
    if not models.is_model(cls) and (unknown := fields.keys() - keys.keys() - aliases):
        raise InvalidValue(f"unknown field; expected {', '.join(keys)}").within(min(map(str, unknown)))
    data = {key if key in aliases else keys.get(key, [key])[0]: value for key, value in fields.items()}
    for name, path in models.input_paths(cls).items():
        if name in data and name != path[0]:
            data = _with_item(data, path, data.pop(name))
    if getattr(cls, "__pydantic_config__", {}).get("strict"):  # a strict dataclass takes no dict
        return run_validator(lambda arguments: cls(**arguments), data)
    return run_validator(adapter_of(node.cls).validate_python, data)


def _with_item(container: Any, path: Sequence[str | int], item: Any) -> Any:
    """Return a copy of nested input with an item at a path. pydantic finds an index in a dict as in a list."""
    if not path:
        return item
    items = dict(enumerate(container) if isinstance(container, list | tuple) else container or {})
    return items | {path[0]: _with_item(items.get(path[0]), path[1:], item)}


def _step(node: shapes.Type, *, is_check: bool) -> Step:
    if not has_rules(node):
        return _unchanged
    if isinstance(node, PydanticClass):
        if is_check:
            return partial(run_validator, _checking_validator(adapter_of(node.cls).core_schema))
        return lambda value: build_from_fields(node, value) if isinstance(value, dict) else value
    steps = [_step(child, is_check=is_check) for child in children(node)]
    match node:
        case Validated():
            return _validated_step(node, steps[0], is_check=is_check)
        case shapes.Metadata():
            return steps[0]
        case shapes.UnionType():
            return partial(_in_union, UnionCodec(node, ARGUMENTS), steps)
        case shapes.DictType():
            return partial(_in_dict, *steps)
        case _ if isinstance(node, OBJECT_TYPES):
            return partial(_in_object, node, steps)
        case _:
            return partial(_in_array, steps)


def _unchanged(value: Any) -> Any:
    return value


def _validated_step(node: Validated, inner: Step, *, is_check: bool) -> Step:
    from pydantic import TypeAdapter

    annotation = node.annotation
    if has_node(node, OBJECT_TYPES):
        # pydantic knows no structs, and would run a model's own validators again. Leave the objects to `inner`.
        rules = [rule for rule in models.rules_of(annotation) if not hasattr(rule, "discriminator")]
        classes = classes_of(node)
        base: Any = (
            classes[0] if classes[0] in (list, dict, set, frozenset, tuple) and len(classes) == 1 else Any
        )
        annotation = Annotated[(base, None, *rules)]
    else:
        inner = _unchanged
    # Within a tuple, pydantic accepts a configuration for any type.
    adapter = TypeAdapter[Any](tuple[annotation], config={"arbitrary_types_allowed": True})  # type: ignore[valid-type]
    validate = _checking_validator(adapter.core_schema) if is_check else adapter.validate_python
    is_optional = type(None) in classes_of(node) and get_args(annotation)[:1] == (Any,)

    def step(value: Any) -> Any:
        return (
            None
            if value is None and is_optional
            else run_validator(validate, (inner(value),), skipped_steps=1)[0]
        )

    return step


def _at(place: str | int, step: Step, value: Any) -> Any:
    try:
        return step(value)
    except InvalidValue as error:
        raise error.within(place) from None


def _in_union(union: UnionCodec, steps: list[Step], value: Any) -> Any:
    pairs = list(zip(union.alternatives, steps, strict=True))
    candidates = [step for codec, step in pairs if isinstance(value, codec.classes)]
    if len(candidates) > 1:  # `list[PositiveInt] | list[str]` must not take -1 as a list of strings
        with suppress(TypeError):
            name = union.choose(value).name
            candidates = [step for codec, step in pairs if codec.name == name]
    errors = []
    for step in candidates or [step for step in steps if step is not _unchanged]:
        try:
            return step(value)
        except InvalidValue as error:
            errors.append(error)
    raise errors[0]


def _in_array(steps: list[Step], value: Any) -> Any:
    # Here and below, the encoder reports a value of the wrong type.
    for cls in (list, tuple, set, frozenset):
        if isinstance(value, cls):
            return cls(_at(at, steps[at % len(steps)], item) for at, item in enumerate(value))
    return value


def _in_dict(key_step: Step, value_step: Step, value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {_at(str(key), key_step, key): _at(str(key), value_step, item) for key, item in value.items()}


def _in_object(node: ObjectType, steps: list[Step], value: Any) -> Any:
    changes = {}
    for field, step in zip(node.fields, steps, strict=True):
        get = value.get if isinstance(value, dict) else partial(getattr, value)
        item = get(field.name, msgspec.UNSET)
        if step is not _unchanged and item is not msgspec.UNSET and not _is_same(item, field.default):
            changes[field.name] = _at(field.name, step, item)
    if not changes:
        return value
    if isinstance(value, dict):
        return value | changes
    if hasattr(value, "_replace"):
        return value._replace(**changes)
    value = copy.copy(value)
    for name, item in changes.items():
        (msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__)(
            value, name, item
        )
    return value


def _is_same(value: object, default: object) -> bool:
    """Return whether a value is its field's default, which pydantic does not validate."""
    return value is default or value == default


# -- the check of converted values


def _checking_validator(schema: Any) -> Step:
    from pydantic_core import SchemaValidator

    return partial(SchemaValidator(_checking_schema(schema, {})).validate_python, strict=False)


def _checking_schema(schema: Any, definitions: Mapping[str, Any]) -> Any:
    """Rewrite a core schema of pydantic so that it takes its own output: instances, without aliases or raw input."""
    if isinstance(schema, list | tuple):
        return type(schema)(_checking_schema(part, definitions) for part in schema)
    if not isinstance(schema, dict):
        return schema
    if not isinstance(kind := schema.get("type"), str):  # the fields of a class, or the choices of a union
        return {key: _checking_schema(part, definitions) for key, part in schema.items()}
    if kind == "definitions":
        return _checking_schema(schema["schema"], {part["ref"]: part for part in schema["definitions"]})
    if kind == "definition-ref":  # only `JsonValue` is recursive
        others = dict(definitions)
        return _checking_schema(others.pop(schema["schema_ref"], {"type": "any"}), others)
    if (replacement := _without_raw_input(schema)) is not None:
        return _checking_schema(replacement, definitions)
    rewritten = {
        key: _checking_schema(part, definitions)
        if key.endswith(("schema", "fields", "choices", "steps"))
        else part
        for key, part in schema.items()
        if key
        not in (
            "ref",
            "validation_alias",
            "validate_default",
            "serialization",
            "metadata",
            "computed_fields",
            "init",
        )
    }
    return _instance_schema(rewritten) if kind in ("model", "dataclass") else rewritten


def _without_raw_input(schema: Any) -> Any:
    """Return what replaces a schema that expects a caller's raw input, or None for any other schema."""
    kind, anything = schema["type"], {"type": "any"}
    if kind == "json":
        return schema.get("schema", anything)
    if kind == "str" and "pattern" in schema and (schema.get("to_lower") or schema.get("to_upper")):
        return {key: part for key, part in schema.items() if key != "pattern"}
    if not kind.startswith("function-"):
        return None
    function = schema["function"]["function"]
    if models.is_of_pydantic(function := getattr(function, "func", function)):
        return anything if getattr(function, "__name__", "").startswith("decode") else None  # base64
    if "context" in getattr(getattr(function, "__code__", None), "co_names", ()):  # only the caller has one
        return schema.get("schema", anything)
    if kind == "function-wrap":  # it may return a value that the wrapped schema rejects
        return schema["schema"] if "cls" in schema["schema"] else anything
    return {"function-before": schema.get("schema"), "function-plain": anything}.get(kind)


def _instance_schema(schema: Any) -> Any:
    """Return a schema that validates the fields of an instance, without building another instance."""
    from pydantic_core import SchemaValidator, core_schema

    cls, is_root = schema["cls"], schema.get("root_model")
    config: Any = {**schema.get("config", {}), "validate_default": False}
    validate = SchemaValidator(schema["schema"], config).validate_python
    fields = {} if is_root else schema["schema"]["fields"]
    fields = fields if isinstance(fields, dict) else {field["name"]: field for field in fields}
    defaults = {name: _constant_default(field["schema"]) for name, field in fields.items()}

    def check(value: Any) -> Any:
        if not isinstance(value, cls):
            raise ValueError(f"expected {cls.__name__}")
        values = vars(value) if models.is_model(cls) else {name: getattr(value, name) for name in defaults}
        given = {
            name: values[name] for name, default in defaults.items() if not _is_same(values[name], default)
        }
        validate(value.root if is_root else given, strict=False)
        return value

    return core_schema.no_info_plain_validator_function(check)


def _constant_default(schema: Any) -> Any:
    factory = schema.get("default_factory")
    return (
        factory()
        if factory and models.is_constant_factory(factory)
        else schema.get("default", msgspec.NODEFAULT)
    )
