"""Rejects JSON input that a client may have sent in the former type of a value with `ConvertedFrom`.

JSON does not say which type its sender has meant: `1250` may be cents or euros. So a value is rejected if a former type
reads it too, unless the conversion gives the same value. A new client sends such a value in the wrapper
`{"$type": "#function", "value": ...}`. A `Check` runs before the forms and pydantic, and removes those wrappers.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec import inspect as shapes

from raftlog.machine.as_json.json_form import BadJson, as_json, form_of_node
from raftlog.machine.values import models
from raftlog.machine.values.codec import TYPE_KEY
from raftlog.machine.values.conversions import Converted, conversion_of, former_type, function_in
from raftlog.machine.values.json_renames import config_within, keys_of
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    ObjectType,
    PydanticClass,
    Validated,
    children,
    classes_of,
    has_node,
    unwrapped,
)
from raftlog.machine.values.renames import json_names
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.validation import adapter_of

type Check = Callable[[Any], Any]
"""Returns a JSON value without its wrappers, or raises BadJson. A value of another type stays as it is."""
type _Config = Mapping[str, Any] | None
"""The configuration of the enclosing pydantic class, if there is one."""
type _Path = Sequence[str | int]


def check_of(node: shapes.Type, config: _Config = None) -> Check:
    """Return the check for the JSON input of a type."""
    if not has_node(node, Converted):
        return lambda data: data
    if (converted := conversion_of(node)) is not None:
        return _ConvertedCheck(converted, config)
    if isinstance(node := unwrapped(node), OBJECT_TYPES):
        return _object_check(node, config)
    checks = [check_of(child, config) for child in children(node)]
    match node:
        case shapes.UnionType():
            return partial(_check_union, checks)
        case shapes.TupleType():
            return partial(_check_paths, [((at,), check) for at, check in enumerate(checks)])
        case shapes.DictType():
            return partial(_check_dict, checks[1])
        case _:
            return partial(_check_items, checks[0])


class _ConvertedCheck:
    """Checks the values of one type with `ConvertedFrom`."""

    def __init__(self, node: Converted, config: _Config) -> None:
        self._name = node.name
        self._check_parts = check_of(node.type, config)
        self._read_new = form_of_node(node.type).read
        self._formers = list[tuple[Callable[[Any], Any], list[Callable[[Any], Any]]]]()
        """The readers of the former types, each with the functions that lead from that type to the new type."""
        step, functions = conversion_of(node), list[Callable[[Any], Any]]()
        while step is not None:
            functions = [step.convert, *functions]
            if step.in_json:
                self._formers += ((read, functions) for read in _former_readers(step, config))
            step = conversion_of(step.former)

    def __call__(self, data: Any) -> Any:
        if _is_wrapper(data) and data[TYPE_KEY] == self._name:
            return self._check_parts(data["value"])
        plain = self._check_parts(data)
        for read, functions in self._formers if data is not None else ():
            try:
                former = read(data)
            except USER_ERRORS:
                continue
            if not self._means_the_same(former, functions, plain):
                raise BadJson(
                    f"also fits the former type, which {functions[0].__name__}() converts. If you mean the new type, "
                    f'send {{"{TYPE_KEY}": "{self._name}", "value": ...}}. Once no JSON client sends the former type, '
                    "the class can declare that with ConvertedFrom(..., in_json=False)"
                )
        return plain

    def _means_the_same(self, value: Any, functions: Sequence[Callable[[Any], Any]], data: Any) -> bool:
        with suppress(*USER_ERRORS):
            for function in functions:
                value = function(value)
            return bool(value == self._read_new(data))
        return False


def _former_readers(node: Converted, config: _Config) -> Iterator[Callable[[Any], Any]]:
    yield form_of_node(node.former).read
    # pydantic has accepted more, such as "12.00" for an integer.
    if config is not None or has_node(node.former, Validated):
        with suppress(*USER_ERRORS):  # pydantic has no schema for some types
            adapter = adapter_of(former_type(node.convert))
            yield lambda data: adapter.validate_json(as_json(data))


def _object_check(node: ObjectType, config: _Config) -> Check:
    cls = classes_of(node)[0]
    if config is not None or isinstance(node, PydanticClass):
        config = config_within(node, config or {})
    if models.is_root_model(cls):
        return check_of(node.fields[0].type, config)
    checks, tags = list[tuple[_Path, Check]](), dict[str, list[Any]]()
    if isinstance(node, shapes.StructType) and node.tag_field is not None:
        tags[node.tag_field] = [node.tag]
    for at, (field, present, former) in enumerate(keys_of(node, config or {}, is_input=True)):
        keys = json_names(field) if config is None else (*present, *former, field.name)
        if isinstance(kind := unwrapped(field.type), shapes.LiteralType) and not conversion_of(field.type):
            tags[keys[0]] = [getattr(value, "value", value) for value in kind.values]
        if has_node(field.type, Converted):
            paths: list[_Path] = [(key,) for key in keys]
            if isinstance(node, shapes.NamedTupleType):  # pydantic also reads an array
                paths.append((at,))
            if isinstance(node, PydanticClass):
                alias = models.fields_of_class(cls)[field.name].validation_alias
                paths += (
                    tuple(each.path) for each in getattr(alias, "choices", [alias]) if hasattr(each, "path")
                )
            check = check_of(field.type, config)
            checks += ((path, check) for path in dict.fromkeys(paths))
    return partial(_check_object, tags, checks)


def _check_object(tags: Mapping[str, list[Any]], checks: Sequence[tuple[_Path, Check]], data: Any) -> Any:
    """Check an object, unless its tag or a literal shows that it is another member of a union."""
    if isinstance(data, dict) and any(key in data and data[key] not in tags[key] for key in tags):
        return data
    return _check_paths(checks, data)


def _check_union(checks: Sequence[Check], data: Any) -> Any:
    """Check a value as each member, because the reader may choose any member that fits."""
    if _is_wrapper(data) and not function_in(str(data[TYPE_KEY])):
        return {**data, "value": _check_union(checks, data["value"])}
    results = [check(data) for check in checks]
    return next((result for result in results if result != data), data)


def _check_dict(check: Check, data: Any) -> Any:
    if isinstance(data, dict):
        return {key: _check_at(key, check, item) for key, item in data.items()}
    return _check_items(partial(_check_path, ("value",), check), data)


def _check_items(check: Check, data: Any) -> Any:
    return [_check_at(at, check, item) for at, item in enumerate(data)] if isinstance(data, list) else data


def _check_paths(checks: Sequence[tuple[_Path, Check]], data: Any) -> Any:
    for path, check in checks:
        data = _check_path(path, check, data)
    return data


def _check_path(path: _Path, check: Check, data: Any) -> Any:
    """Return a copy of a JSON value in which the part at `path`, if there is such a part, is checked."""
    if not path:
        return check(data)
    step = path[0]
    is_index = isinstance(data, list) and isinstance(step, int) and -len(data) <= step < len(data)
    if is_index or (isinstance(data, dict) and step in data):
        data = data.copy()
        data[step] = _check_at(step, partial(_check_path, path[1:], check), data[step])
    return data


def _check_at(step: str | int, check: Check, data: Any) -> Any:
    try:
        return check(data)
    except BadJson as error:
        raise error.within(step) from None


def _is_wrapper(data: Any) -> bool:
    return isinstance(data, dict) and data.keys() == {TYPE_KEY, "value"}
