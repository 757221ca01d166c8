"""A catalog of the commands that a state machine's class knows, for rolling upgrades.

Nodes send their catalog with their status, so that the leader can check a command against members that run another
version of the class. Clients use catalogs to downgrade a call for older nodes.

A catalog is a MessagePack map from each wire id to the shapes of its parameters. A shape describes only what a
later version can extend: it is a map for an object's fields, a one-element array for a container's items, and nil
for anything else. A union with wrappers has the shapes of its members under `$type`.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any, TypeAlias

import msgspec
from msgspec import inspect as types

from raftlog.machine.method import Call, CommandMethod
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, is_nested_deeper, machine_methods, method_name_in
from raftlog.machine.values.codec import ARGUMENTS, EXTRA_KEY, TYPE_KEY, UNSET_KEY, UnionCodec, decoder
from raftlog.machine.values.conversions import Converted
from raftlog.machine.values.nodes import OBJECT_TYPES, JsonType, MixedUnion, ModelType, has_node, unwrapped
from raftlog.machine.values.serialization import split_call
from raftlog.machine.values.type_tree import type_tree

Shape: TypeAlias = Any
"""None, a map of field shapes, or a list with the items' shape. Typed `Any`: msgspec has no recursive aliases."""

_MAX_DEPTH = 200
_TAGS: set[str] = set()
"""The names of the tag fields of all tagged structs seen in this process. Shapes do not include tag fields."""


@cache
def encode_catalog(machine: type[StateMachine]) -> bytes:
    """Return the encoded catalog of a class's commands; empty for a class that takes raw bytes."""
    if not issubclass(machine, Machine):
        return b""
    calls = [method.call for method in machine_methods(machine).values() if isinstance(method, CommandMethod)]
    known = {wire_id: _parameters(call.shapes[0]) for call in calls for wire_id in call.ids}
    return msgspec.msgpack.encode(known, order="deterministic")


def decode_catalog(encoded: bytes) -> dict[str, list[Shape]]:
    """Decode the result of `encode_catalog`. Raises ValueError if the bytes are no catalog."""
    return msgspec.msgpack.decode(encoded, type=dict[str, list[Shape]])


def is_catalog(encoded: bytes) -> bool:
    """Return whether every node can decode these bytes as a catalog, however deep its stack is at that moment."""
    try:
        decode_catalog(encoded)
    except ValueError, RecursionError:
        return False
    return not is_nested_deeper(encoded, _MAX_DEPTH)


def known_parameters(machine: StateMachine, body: bytes) -> dict[str, list[Shape]]:
    """Return the catalog entry for the method that `body` calls; empty if the state machine has no such method."""
    method = machine.method_in(body) if isinstance(machine, Machine) else None
    return {} if method is None else {method_name_in(body): _parameters(method.call.shapes[0])}


def _parameters(shape: type[msgspec.Struct]) -> list[Shape]:
    info = type_tree(shape)
    assert isinstance(info, types.StructType), f"{shape} is no struct"
    return [_shape(field.type) for field in info.fields]


def _shape(node: types.Type) -> Shape:
    match node:
        case Converted():  # the value has either of two shapes
            return None
        case types.Metadata(type=inner):
            return _shape(inner)
        case ModelType():
            own_keys = (UNSET_KEY, EXTRA_KEY) if node.extra else (UNSET_KEY,)
            return {
                field.encode_name: _shape(field.type) for field in (*node.fields, *node.private)
            } | dict.fromkeys(own_keys)
        case MixedUnion() if wrapped := (union := UnionCodec(node, ARGUMENTS)).wrapped:
            pairs = zip(union.alternatives, node.types, strict=True)
            # A client with an older class may send the only class that it knows without a wrapper.
            bare = _bare_shape(node)
            by_name = {codec.name: _shape(part) for codec, part in pairs if codec in wrapped}
            return (bare if isinstance(bare, dict) else {}) | {TYPE_KEY: by_name}
        case MixedUnion():
            return _bare_shape(node)
        case types.StructType(fields=fields, array_like=False) | types.DataclassType(fields=fields):
            if (tag := getattr(node, "tag_field", None)) is not None:
                _TAGS.add(tag)
            return {field.encode_name: _shape(field.type) for field in fields}
        case types.TypedDictType(fields=fields):
            return {field.encode_name: _shape(field.type) for field in fields}
        case types.CollectionType(item_type=item):
            return _shape_of_items(_shape(item))
        case types.DictType(value_type=value):
            return _shape_of_items(_shape(value))
        case types.TupleType(item_types=parts) | types.UnionType(types=parts):
            return _union_of([_shape(part) for part in parts])
        case _:
            return None


def _bare_shape(union: MixedUnion) -> Shape:
    """Return the shape of a union's values without a wrapper. A dict's keys must not be taken for unknown fields."""
    containers = [part for part in union.types if has_node(part, (*OBJECT_TYPES, types.DictType, JsonType))]
    are_objects = all(isinstance(unwrapped(part), OBJECT_TYPES) for part in containers)
    return _union_of(list(map(_shape, containers))) if are_objects or len(containers) == 1 else None


def _shape_of_items(shape: Shape) -> Shape:
    return None if shape is None else [shape]


def _union_of(shapes: list[Shape]) -> Shape:
    """Merge the shapes of alternative types into one shape that has the fields of all of them."""
    maps = [shape for shape in shapes if isinstance(shape, dict)]
    if maps:
        return {name: shape for fields in maps for name, shape in fields.items()}
    return next((shape for shape in shapes if shape is not None), None)


def downgrade_call(call: Call, body: bytes, known: Mapping[str, list[Shape]]) -> bytes | None:
    """Rewrite a call for nodes with the catalog `known`: use an older alias, or omit unknown default values.

    Returns None if the call cannot be rewritten without changing its meaning, or if there is nothing to omit.
    """
    _parameters(call.shapes[0])  # finds the tags
    wire_id, *arguments = split_call(body)
    alias_index = call.ids.index(wire_id)
    if wire_id not in known:
        earlier = call.ids[alias_index + 1 : alias_index + 2]
        return msgspec.msgpack.encode([*earlier, *arguments]) if earlier else None
    reduced = msgspec.msgpack.encode([wire_id, *map(_known_part, known[wire_id], arguments)])
    decode = decoder(call.shapes[alias_index], ARGUMENTS)
    try:
        return reduced if reduced != body and decode(reduced) == decode(body) else None
    except ValueError:  # a required argument or field was dropped
        return None


def unknown_part(calls: Mapping[str, list[Shape]], body: bytes) -> str | None:
    """Describe the first part of a command that the catalog lacks. Return None if there is none.

    A malformed `body` also gives None.
    """
    try:
        wire_id, *arguments = split_call(body)
    except ValueError, RecursionError:
        return None
    shapes = calls.get(wire_id) if isinstance(wire_id, str) else None
    if shapes is None:
        return f"the command {wire_id!r}"
    if len(arguments) > len(shapes):
        return f"argument {len(shapes) + 1} of {wire_id}"
    unknown_fields = (_first_unknown(shape, value) for shape, value in zip(shapes, arguments, strict=False))
    field = next((name for name in unknown_fields if name is not None), None)
    return None if field is None else f"the field {field!r} in an argument of {wire_id}"


def _known_part(shape: Shape, value: object) -> object:
    """Return a copy of a value without the fields that its shape lacks."""
    match shape, value:
        case {"$type": dict(members)}, {"$type": str(name), "value": member}:
            return {TYPE_KEY: name, "value": _known_part(members.get(name), member)}
        case dict(), {"$type": str(), "value": member} if TYPE_KEY not in _TAGS:
            return _known_part(shape, member)
        case dict(), dict():
            return {
                name: _known_part(shape.get(name), child)
                for name, child in value.items()
                if name in shape or _is_tag(name, value)
            }
        case [item], list():
            return [_known_part(item, child) for child in value]
        case [item], dict():
            return {key: _known_part(item, child) for key, child in value.items()}
        case _:
            return value


def _first_unknown(shape: Shape, value: object) -> str | None:
    """Return the name of the first field in a value that its shape lacks, or None."""
    match shape, value:
        case {"$type": dict(members)}, {"$type": str(name), "value": member}:
            return _first_unknown(members[name], member) if name in members else name
        case dict(), dict():
            if new := [name for name in value if name not in shape and not _is_tag(name, value)]:
                return str(new[0])
            return _first([(shape.get(name), child) for name, child in value.items()])
        case [item], list():
            return _first([(item, child) for child in value])
        case [item], dict():
            return _first([(item, child) for child in value.values()])
        case _:
            return None


def _is_tag(name: object, value: dict[object, object]) -> bool:
    """Return whether `name` is the tag field of an encoded object. The tag is always the first key."""
    return name in _TAGS and name == next(iter(value))


def _first(pairs: list[tuple[Shape, object]]) -> str | None:
    unknown_fields = (_first_unknown(shape, value) for shape, value in pairs)
    return next((name for name in unknown_fields if name is not None), None)
