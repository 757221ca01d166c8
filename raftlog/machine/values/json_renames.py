"""Lets the JSON of an object have the former names of its renamed fields.

`json_form` reads and writes most objects itself, and needs only `without_former_keys`. pydantic reads and writes a
model with everything in it, and knows no former names. So its input is translated before, and its output afterwards.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import cycle
from typing import Any, NamedTuple, get_origin

from msgspec import inspect as shapes

from raftlog.machine.values import models
from raftlog.machine.values.codec import RESULTS, UnionCodec
from raftlog.machine.values.nodes import (
    OBJECT_TYPES,
    ObjectType,
    PydanticClass,
    children,
    classes_of,
    has_node,
    unwrapped,
    walk_type,
)
from raftlog.machine.values.renames import RenamedField, json_names
from raftlog.machine.values.validation import InvalidValue

type _Config = Mapping[str, Any]


class _Keys(NamedTuple):
    """The keys of a field in pydantic's JSON."""

    field: shapes.Field
    present: Sequence[str]
    former: Sequence[str]


def without_former_keys(data: Mapping[str, Any], present: Mapping[str, str]) -> dict[str, Any]:
    """Return a JSON object with the `present` key in place of each former key.

    Raises:
        InvalidValue: two names of one field have different values, as when a client has changed only one of them.
    """
    result, given_as = dict[str, Any](), dict[str, str]()
    for key, item in data.items():
        if (first := given_as.setdefault(own := present.get(key, key), key)) != key and result[own] != item:
            raise InvalidValue(f"differs from {first}, which names the same field: send only one").within(key)
        result[own] = item
    return result


def has_former_names(root: shapes.Type) -> bool:
    """Return whether the JSON of a type may have a former name, even one that is no longer accepted."""
    objects = (node for node in walk_type(root) if isinstance(node, OBJECT_TYPES))
    return any(isinstance(field, RenamedField) for node in objects for field in node.fields)


def translate_input(node: shapes.Type, data: Any, config: _Config) -> Any:
    """Return input for pydantic without former names. Data of another type stays as it is. Raises InvalidValue."""
    if not isinstance(data, dict | list) or not has_node(node := unwrapped(node), OBJECT_TYPES):
        return data
    if isinstance(node, shapes.UnionType):
        return _translate_union(node, data, config)
    if isinstance(node, OBJECT_TYPES):
        config = config_within(node, config)
        if models.is_root_model(classes_of(node)[0]):
            return translate_input(node.fields[0].type, data, config)
        if isinstance(data, dict):
            fields = keys_of(node, config, is_input=True)
            data = without_former_keys(data, {key: each.present[0] for each in fields for key in each.former})
            types = {key: each.field.type for each in fields for key in (each.field.name, *each.present)}
            if unknown := [key for key in data if key not in types]:
                _require_renamed_fields(fields, data, unknown[0])
            return {
                key: _translate_at(key, types[key], item, config) if key in types else item
                for key, item in data.items()
            }
    if isinstance(data, list):
        items = enumerate(zip(cycle(children(node)), data))
        return [_translate_at(at, part, item, config) for at, (part, item) in items] or data
    if isinstance(node, shapes.DictType):
        return {key: _translate_at(key, node.value_type, item, config) for key, item in data.items()}
    return data


def _require_renamed_fields(fields: Sequence[_Keys], data: Mapping[str, Any], unknown: str) -> None:
    """Raise InvalidValue if an unknown key, which pydantic ignores, may be a former name of an absent field."""
    for field, present, _ in fields:
        if isinstance(field, RenamedField) and data.keys().isdisjoint((field.name, *present)):
            raise InvalidValue(
                f"is unknown, and may be a former name of {present[0]}: send that field"
            ).within(unknown)


def _translate_at(step: str | int, node: shapes.Type, data: Any, config: _Config) -> Any:
    try:
        return translate_input(node, data, config)
    except InvalidValue as error:
        raise error.within(step) from None


def _translate_union(node: shapes.UnionType, data: Any, config: _Config) -> Any:
    """Translate for the members that the data may be. pydantic chooses the member, so they must agree."""
    fitting, errors = list[Any](), list[InvalidValue]()
    for member in node.types:
        try:
            translated = translate_input(member, data, config)
        except InvalidValue as error:
            errors.append(error)
            continue
        if _may_be(unwrapped(member), translated, config) and translated not in fitting:
            fitting.append(translated)
    if len(fitting) > 1:
        raise InvalidValue("has a key that one member of the union has renamed, and fits several members")
    if errors and not fitting:
        raise errors[0]
    return fitting[0] if fitting else data


def _may_be(node: shapes.Type, data: Any, config: _Config) -> bool:
    """Return whether a JSON array or object has the form, the required fields and the literals of a type."""
    if isinstance(node, shapes.UnionType) or models.is_root_model(classes_of(node)[0]):
        return any(_may_be(unwrapped(part), data, config) for part in children(node))
    if isinstance(data, list):
        return isinstance(node, shapes.CollectionType | shapes.TupleType | shapes.NamedTupleType)
    if not isinstance(node, OBJECT_TYPES):
        return dict in classes_of(node)
    for field, present, _ in keys_of(node, config_within(node, config), is_input=True):
        given = [data[key] for key in (*present, field.name) if key in data]
        if field.required and not given:
            return False
        if given and isinstance(kind := unwrapped(field.type), shapes.LiteralType):
            if given[0] not in [getattr(value, "value", value) for value in kind.values]:
                return False
    return True


def extend_output(node: shapes.Type, value: Any, data: Any, config: _Config) -> None:
    """Add the former names to the JSON that pydantic has written for a value. A user's serializer may omit any part."""
    if not isinstance(data, dict | list) or not has_node(node := unwrapped(node), OBJECT_TYPES):
        return
    if isinstance(node, shapes.UnionType):
        with suppress(TypeError):  # pydantic validates no assignment
            extend_output(_member_of(node, value), value, data, config)
    elif models.is_root_model(classes_of(node)[0]):
        extend_output(next(children(node)), value.root, data, config)
    elif isinstance(node, OBJECT_TYPES) and isinstance(data, dict):
        config = config_within(node, config)
        for field, [key], former in keys_of(node, config, is_input=False):
            if key in data:
                item = value.get(field.name) if isinstance(value, dict) else getattr(value, field.name, None)
                extend_output(field.type, item, data[key], config)
                data.update({name: data[key] for name in former if name not in data})
    elif isinstance(node, shapes.DictType) and isinstance(value, dict) and isinstance(data, dict):
        for item, written in zip(value.values(), data.values(), strict=False):
            extend_output(node.value_type, item, written, config)
    elif isinstance(value, list | tuple | set | frozenset) and isinstance(data, list):
        for part, item, written in zip(cycle(children(node)), value, data):
            extend_output(part, item, written, config)


def _member_of(node: shapes.UnionType, value: Any) -> shapes.Type:
    if len(members := [each for each in node.types if isinstance(value, classes_of(each))]) == 1:
        return members[0]
    union = UnionCodec(node, RESULTS)
    return node.types[union.alternatives.index(union.choose(value))]


def config_within(node: ObjectType, outer: _Config) -> _Config:
    """Return the pydantic configuration that applies to the fields of an object."""
    cls = get_origin(node.cls) or node.cls
    config: _Config = getattr(cls, "model_config" if models.is_model(cls) else "__pydantic_config__", outer)
    return config


def keys_of(node: ObjectType, config: _Config, *, is_input: bool) -> list[_Keys]:
    """Return the keys of an object's fields. A former name has the alias that the configuration generates."""

    def alias(name: str) -> str:
        if (generator := config.get("alias_generator")) is None:
            return name
        if callable(generator):
            return str(generator(name))
        both, of_input, of_output = generator.generate_aliases(name)
        key = (of_input if is_input else of_output) or both
        return key if isinstance(key, str) else name

    cls, present = classes_of(node)[0], {field.name: [alias(field.name)] for field in node.fields}
    if isinstance(node, PydanticClass) and is_input:
        present |= models.input_keys(cls)
    elif isinstance(node, PydanticClass):
        infos = models.fields_of_class(cls)
        present |= {name: [info.serialization_alias or name] for name, info in infos.items()}
    taken = {key for keys in present.values() for key in keys}
    takes_names = is_input and bool(config.get("validate_by_name") or config.get("populate_by_name"))

    def former(field: shapes.Field) -> list[str]:
        names = json_names(field)[1:]
        return [key for key in (*map(alias, names), *names * takes_names) if key not in taken]

    return [_Keys(field, present[field.name], former(field)) for field in node.fields]
