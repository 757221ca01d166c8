"""Runs pydantic's limits and validators on arguments, before a call enters the log. Replay never validates.

Every entrance *converts* what it gets: pydantic builds its classes from JSON or dicts, and parses types such as
`HttpUrl`. The client and a node then *check* a decoded copy, because nothing may have validated an object, or it may
have changed since. `limits` says which rules apply where.
"""

import copy
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Enum, auto
from functools import cache, partial
from itertools import cycle
from typing import Annotated, Any, TypeAlias, get_args, get_origin

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values import models
from raftlog.machine.values.codec import ARGUMENTS, Codec, UnionCodec
from raftlog.machine.values.limits import ChangedValue, input_validator, is_default, output_validator
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    ObjectType,
    PydanticClass,
    Validated,
    children,
    classes_of,
    has_node,
    walk_type,
)
from raftlog.machine.values.object_fields import field_names, set_field
from raftlog.machine.values.validator_methods import schema_of_methods, validator_methods
from raftlog.util.picklable_error import Portable
from raftlog.util.text import printable


class _Mode(Enum):
    """Whether validation converts a value to its declared type, or only checks it."""

    CONVERT = auto()
    """Convert everything except the instances of pydantic's classes."""
    FOR_PYDANTIC = auto()
    """Convert only the fields of dataclasses and structs. pydantic gets the value next, and trusts such instances."""
    CHECK = auto()


Step: TypeAlias = Callable[[Any], Any]
_Visit: TypeAlias = Callable[[_Mode, Any], Any]

_MAX_QUOTED = 60
_MAX_REASON = 500


class InvalidValue(Portable, ValueError):
    """A value does not match its annotation, or breaks a limit or validator."""

    def __init__(self, reason: str, path: str = "") -> None:
        super().__init__(f"{path}: {reason}" if path else reason)
        self.reason = reason
        self.path = path
        """The place of the offending value, such as `order.lines[2].count`; empty for the whole value."""

    def within(self, step: str | int) -> InvalidValue:
        """Return this error as the enclosing value reports it. `step` is a field name, a key or an index."""
        head = f"[{step}]" if isinstance(step, int) else shorten(step)
        return type(self)(self.reason, head + ("." if self.path[:1] not in ("", "[") else "") + self.path)


class ConvertedValue(InvalidValue):
    """A validator has converted a value where it may only check. That is a mistake of the class, not of its caller."""


def shorten(text: str) -> str:
    """Return the printable start of a caller's text, for a message."""
    return printable(text[:_MAX_QUOTED]) + ("..." if len(text) > _MAX_QUOTED else "")


def has_rules(node: shapes.Type) -> bool:
    """Return whether pydantic has anything to validate in a type."""
    return any(
        isinstance(part, PydanticClass | Validated)
        or (isinstance(part, OBJECT_TYPES) and validator_methods(get_origin(part.cls) or part.cls))
        for part in walk_type(node)
    )


class ArgumentRules:
    """The rules for a method's arguments. Methods take a call's struct, and raise `InvalidValue`."""

    def __init__(self, call: shapes.StructType) -> None:
        self._fields = _Fields(call)

    def convert(self, call: Any) -> tuple[Any, ...]:
        """Return the converted arguments of a call."""
        return msgspec.structs.astuple(self._fields.visit(_Mode.CONVERT, call))

    def convert_named(self, arguments: dict[str, Any]) -> dict[str, Any]:
        """Convert some of a call's arguments."""
        return dict(self._fields.visit(_Mode.CONVERT, arguments))

    def check(self, call: Any) -> None:
        """Check converted arguments. Pass a decoded copy, which validators may change."""
        self._fields.visit(_Mode.CHECK, call)


def input_converter(node: shapes.Type) -> Step:
    """Return a function that converts raw input of a type, or raises `InvalidValue`."""
    return partial(_visitor(node), _Mode.CONVERT)


_fields_by_class: dict[Any, _Fields] = {}


def build_from_input(node: PydanticClass, fields: dict[str, Any]) -> Any:
    """Build a pydantic dataclass from fields that were read from JSON, whose plain objects are not yet converted."""
    if node.cls not in _fields_by_class:
        with_objects = tuple(field for field in node.fields if has_node(field.type, OBJECT_TYPES))
        _fields_by_class[node.cls] = _Fields(msgspec.structs.replace(node, fields=with_objects))
    revalidates = (
        getattr(classes_of(node)[0], "__pydantic_config__", {}).get("revalidate_instances") == "always"
    )
    return build_from_fields(
        node, fields if revalidates else _fields_by_class[node.cls].visit(_Mode.FOR_PYDANTIC, fields)
    )


def run_validator(validate: Step, value: Any, *, skipped_steps: int = 0) -> Any:
    """Call a validator of pydantic, and raise its first error as `InvalidValue`, which omits the input."""
    try:
        return validate(value)
    except ValueError as errors:
        from pydantic_core import ValidationError

        if not isinstance(errors, ValidationError):
            raise
        first = errors.errors(include_url=False)[0]
    cause = first.get("ctx", {}).get("error")
    is_converted = isinstance(cause, ChangedValue)
    error = (
        ConvertedValue(str(cause)) if is_converted else InvalidValue(printable(first["msg"][:_MAX_REASON]))
    )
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


def _visitor(node: shapes.Type) -> _Visit:
    if not has_rules(node):
        return _unchanged
    if isinstance(node, PydanticClass):
        check = output_validator(adapter_of(node.cls).core_schema, {})
        if opaque := {classes_of(part)[0]: _visitor(part) for part in _opaque_objects(node)}:
            check = partial(_check_opaque, opaque, check)
        return partial(_in_pydantic_class, node, check)
    if isinstance(node, OBJECT_TYPES):
        return partial(_in_object, node, _Fields(node))
    visits = [_visitor(child) for child in children(node)]
    match node:
        case Validated():
            return _Annotation(node, visits[0]).visit
        case shapes.Metadata():
            return visits[0]
        case shapes.UnionType():
            return partial(
                _in_union,
                union := UnionCodec(node, ARGUMENTS),
                [*zip(union.alternatives, visits, strict=True)],
            )
        case shapes.DictType():
            return partial(_in_dict, visits[0], visits[1])
        case _:
            return partial(_in_array, visits)


def _unchanged(mode: _Mode, value: Any) -> Any:
    return value


class _Annotation:
    """The rules of one `Annotated` type, or of a special type of pydantic."""

    def __init__(self, node: Validated, inner: _Visit) -> None:
        from pydantic_core import SchemaError

        annotation, classes = node.annotation, classes_of(node)
        self._inner: _Visit = _unchanged
        if has_node(node, OBJECT_TYPES):
            # pydantic knows no structs, and would run a model's own validators again. Leave the objects to `inner`.
            rules = [rule for rule in models.rules_of(annotation) if not hasattr(rule, "discriminator")]
            is_container = classes[0] in (list, dict, set, frozenset, tuple) and len(classes) == 1
            annotation = Annotated[(classes[0] if is_container else Any, None, *rules)]
            self._inner = inner
        parts = get_args(annotation)
        self._is_optional = type(None) in classes and parts[:1] == (Any,)
        config: dict[str, Any] = {"arbitrary_types_allowed": True}
        if not any(map(_limits_decimal, walk_type(node))):
            config["allow_inf_nan"] = True
        try:
            adapter = _adapter(annotation, config)
        except SchemaError:  # pydantic's default engine has no look-around or backreferences
            config["regex_engine"] = "python-re"
            adapter = _adapter(annotation, config)
        self._convert = input_validator(adapter.core_schema, config)
        self._check = output_validator(adapter.core_schema, config)

    def visit(self, mode: _Mode, value: Any) -> Any:
        if value is None and self._is_optional:
            if mode is _Mode.CHECK:
                with suppress(TypeError, ConvertedValue):  # a limit, or a check that expects an object
                    _run(self._check, None)
            return None
        value = self._inner(mode, value)
        if mode is _Mode.FOR_PYDANTIC:
            return value
        return _run(self._check if mode is _Mode.CHECK else self._convert, value)


def _adapter(annotation: Any, config: Any) -> Any:
    from pydantic import TypeAdapter

    # Within a tuple, pydantic accepts a configuration for any type.
    return TypeAdapter[Any](tuple[annotation], config=config)


def _run(validate: Step, value: Any) -> Any:
    return run_validator(validate, (value,), skipped_steps=1)[0]


def _limits_decimal(node: shapes.Type) -> bool:
    """Return whether a type is a `Decimal` with a limit or validator. A description must not make it finite."""
    rules = (
        models.rules_of(node.annotation)
        if isinstance(node, Validated) and Decimal in classes_of(node)
        else ()
    )
    return any(
        models.is_rule(rule)
        and not models.is_field_info(rule)
        and type(rule).__name__ not in ("PlainSerializer", "WrapSerializer", "WithJsonSchema", "Examples")
        for rule in rules
    )


class _Fields:
    """The rules for the fields of one class."""

    def __init__(self, node: ObjectType) -> None:
        cls = get_origin(node.cls) or node.cls
        self._visits = [(field, _visitor(field.type)) for field in node.fields if has_rules(field.type)]
        self.check_methods: Step | None = None
        """Runs the class's `field_validator` and `model_validator` methods."""
        if validator_methods(cls):
            self.check_methods = output_validator(schema_of_methods(cls, node.fields), {})

    def visit(self, mode: _Mode, value: Any) -> Any:
        """Visit the fields of an object or dict. Return a copy if any has changed."""
        changes = {}
        get = value.get if isinstance(value, dict) else partial(getattr, value)
        for field, visit in self._visits:
            item = get(field.name, msgspec.UNSET)
            if item is msgspec.UNSET or is_default(item, field.default):
                continue
            if (result := _at(field.name, visit, mode, item)) is not item:
                changes[field.name] = result
        if not changes:
            return value
        if isinstance(value, dict):
            return value | changes
        if hasattr(value, "_replace"):
            return value._replace(**changes)
        value = copy.copy(value)
        for name, item in changes.items():
            set_field(value, name, item)
        return value


def _opaque_objects(node: shapes.Type) -> Iterator[shapes.Type]:
    """Yield the outermost structs and attrs classes with rules. pydantic does not look inside these classes."""
    for child in filter(has_rules, children(node)):
        if isinstance(child, shapes.StructType) or hasattr(getattr(child, "cls", None), "__attrs_attrs__"):
            yield child
        else:
            yield from _opaque_objects(child)


def _check_opaque(visits: Mapping[type, _Visit], check: Step, value: Any) -> Any:
    """Check an instance of pydantic's class, after the objects of `_opaque_objects` in it."""

    def search(mode: _Mode, part: Any) -> None:
        if visit := visits.get(type(part)):
            visit(mode, part)
        elif isinstance(part, dict | list | tuple | set | frozenset):
            for item in part.items() if isinstance(part, dict) else part:
                search(mode, item)
        else:
            for name in field_names(type(part)) or ():
                _at(name, search, mode, getattr(part, name, None))

    search(_Mode.CHECK, value)
    return check(value)


def _at(place: str | int, visit: _Visit, mode: _Mode, value: Any) -> Any:
    try:
        return visit(mode, value)
    except InvalidValue as error:
        raise error.within(place) from None


def _in_pydantic_class(node: PydanticClass, check: Step, mode: _Mode, value: Any) -> Any:
    if mode is _Mode.CHECK:
        return run_validator(check, value)
    return build_from_fields(node, value) if isinstance(value, dict) else value


def _in_object(node: ObjectType, fields: _Fields, mode: _Mode, value: Any) -> Any:
    if mode is _Mode.FOR_PYDANTIC and isinstance(node, shapes.DataclassType | shapes.StructType):
        mode = _Mode.CONVERT
    value = fields.visit(mode, value)
    if fields.check_methods and mode is _Mode.CHECK:
        run_validator(fields.check_methods, value)
    return value


def _in_union(union: UnionCodec, pairs: list[tuple[Codec, _Visit]], mode: _Mode, value: Any) -> Any:
    candidates = [visit for codec, visit in pairs if isinstance(value, codec.classes)]
    if len(candidates) > 1:  # `list[PositiveInt] | list[str]` must not take -1 as a list of strings
        with suppress(TypeError):
            name = union.choose(value).name
            candidates = [visit for codec, visit in pairs if codec.name == name]
    errors = []
    for visit in candidates or [visit for _, visit in pairs if visit is not _unchanged]:
        try:
            return visit(mode, value)
        except InvalidValue as error:
            errors.append(error)
    raise errors[0]


def _in_array(visits: list[_Visit], mode: _Mode, value: Any) -> Any:
    # Here and below, the encoder reports a value of the wrong type.
    for cls in (list, tuple, set, frozenset):
        if isinstance(value, cls):
            break
    else:
        return value
    items: list[Any] = []
    try:
        for visit, item in zip(cycle(visits), value):
            items.append(item if visit is _unchanged else visit(mode, item))
    except InvalidValue as error:
        raise error.within(len(items)) from None
    return cls(items)


def _in_dict(visit_key: _Visit, visit_item: _Visit, mode: _Mode, value: Any) -> Any:
    if not isinstance(value, dict):
        return value
    return {
        _at(str(key), visit_key, mode, key): _at(str(key), visit_item, mode, item)
        for key, item in value.items()
    }
