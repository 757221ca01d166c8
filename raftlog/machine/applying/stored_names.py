"""Finds data whose bytes survive a change of code while their meaning does not.

Enum members are stored by value, and parameters and the fields of some objects by position. So a switch lists the name
behind each value and position, and the next code is compared with that list. The list also has the defaults that an
object may not store: those of a struct with `omit_defaults`, and of a dataclass field that is newer than the object.
"""

import gc
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from enum import Enum, Flag
from itertools import cycle
from types import ModuleType
from typing import Any, TypeAlias

import msgspec
import xxhash
from msgspec import inspect as shapes

from raftlog.core.deployment import StoredNames
from raftlog.machine.division import unwrapped_class
from raftlog.machine.handler import handlers_of
from raftlog.machine.saving.plain_data import split_map
from raftlog.machine.serialization import USER_ERRORS, encode_result
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods
from raftlog.machine.values.codec import STATE, TYPE_KEY, codec_of
from raftlog.machine.values.nodes import OBJECT_TYPES, ObjectType, children, classes_of, walk_type
from raftlog.machine.values.type_tree import type_tree

_DEFAULT = "="
"""Begins the key of a default, which continues with the field's name."""
_Search: TypeAlias = Callable[[bytes | msgspec.Raw], str]
"""Describes the first affected object in an encoded value, or returns "". Data of another type has no such object."""
_split_array = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_split_fields = msgspec.msgpack.Decoder(dict[str, msgspec.Raw]).decode


def stored_names(machine: type[StateMachine]) -> StoredNames:
    """Return the names behind the values and positions in a class's attributes, timers and unhandled events."""
    return tuple(sorted((label, names) for label, (_, names) in _types_by_label(machine).items()))


class MovedNames:
    """The names to which a class gives other values or positions than the code `before` did."""

    def __init__(self, before: StoredNames, machine: type[StateMachine]) -> None:
        self._moved: dict[type, dict[str, str]] = {}
        """What each such value or position would turn into, by type."""
        types = _types_by_label(machine)
        for label, old_names in before:
            if label in types:
                kind, now = types[label][0], dict(types[label][1])
                if moved := {
                    key: f"{label}.{name} would turn into {label}.{now.get(key, 'nothing')}"
                    for key, name in old_names
                    if not key.startswith(_DEFAULT) and name in now.values() and now.get(key) != name
                }:
                    self._moved[kind] = moved

    def find(self, values: Iterable[object]) -> str:
        """Describe the first affected object within some restored values, or return ""."""
        waiting, seen = list(values) if self._moved else [], set[int]()
        while waiting:
            value = waiting.pop()
            if (moved := self._moved.get(type(value))) is not None:
                if not isinstance(value, Enum) or (isinstance(value, Flag) and value.value):
                    return next(iter(moved.values()))
                if problem := moved.get(repr(value.value)):
                    return problem
            if id(value) not in seen and not (callable(value) or isinstance(value, Enum | ModuleType)):
                seen.add(id(value))
                waiting += gc.get_referents(value)
        return ""


class ChangedDefaults:
    """Finds stored objects that lack a field whose default has changed since the code `before`.

    The search reads the bytes of the old code. A restored object is no evidence, because an atomic class, `slots=True`,
    a default factory and `Codec` all fill in a missing field.
    """

    def __init__(self, before: StoredNames, machine: type[StateMachine]) -> None:
        now = dict(stored_names(machine))
        self._old_defaults = {
            (label, key.removeprefix(_DEFAULT)): default
            for label, names in before
            for key, default in names
            if key.startswith(_DEFAULT) and (key, default) not in now.get(label, ())
        }
        """The hashes of the defaults that may have changed, by type and field."""
        self._searches: dict[int, tuple[Any, _Search | None]] = {}
        """Each annotation with its search, by id, because an annotation may be unhashable."""

    def __bool__(self) -> bool:
        """Return whether any default may have changed."""
        return bool(self._old_defaults)

    def find(self, annotation: Any, data: bytes | msgspec.Raw) -> str:
        """Describe the first affected object in data that the class decodes as `annotation`, or return ""."""
        if id(annotation) not in self._searches:
            self._searches[id(annotation)] = annotation, self._search_for(type_tree(annotation))
        _, search = self._searches[id(annotation)]
        return "" if search is None else search(data)

    def _search_for(self, node: shapes.Type) -> _Search | None:
        """Return the search in the values of a type, or None if no default within the type has changed."""
        inner = [self._search_for(child) for child in children(node)]
        changed = self._changed_fields(node) if isinstance(node, OBJECT_TYPES) else []
        if not changed and not any(inner):
            return None
        name = codec_of(node, STATE).name

        def search(data: bytes | msgspec.Raw) -> str:
            if isinstance(node, shapes.UnionType | shapes.Metadata):
                return _first_found(inner, [data] * len(inner))
            try:
                parts = _stored_parts(node, name, data)
            except ValueError:  # None, or another alternative of a union
                return ""
            for position, field in changed:
                if parts[position] is None:
                    return (
                        f"{name}.{field} would change to its new default, because the object never "
                        "stored the old one: keep the default, or assign the field in a migration"
                    )
            return _first_found(cycle(inner), parts)

        return search

    def _changed_fields(self, node: ObjectType) -> list[tuple[int, str]]:
        kind = classes_of(node)[0]
        return [
            (position, field.name)
            for label in (kind.__name__, _qualified_label(kind))
            for position, field in enumerate(node.fields)
            if (old := self._old_defaults.get((label, field.name))) is not None
            and _default_hash(field) != old
        ]


def _default_hash(field: shapes.Field) -> str:
    try:
        return _encoded(
            field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
        )
    except USER_ERRORS:
        return ""


def _first_found(searches: Iterable[_Search | None], parts: Iterable[bytes | msgspec.Raw | None]) -> str:
    for search, part in zip(searches, parts, strict=False):
        if search is not None and part is not None and (problem := search(part)):
            return problem
    return ""


def _stored_parts(node: shapes.Type, name: str, data: bytes | msgspec.Raw) -> Sequence[msgspec.Raw | None]:
    """Split an encoded value into items, alternating keys and values, or fields. A missing field is None.

    Raises:
        ValueError: the value does not have the type `node`, which a union's wrapper calls `name`.
    """
    wrapper = b"\x82" + b"".join(map(msgspec.msgpack.encode, (TYPE_KEY, name, "value")))
    content = bytes(data).removeprefix(wrapper)
    if isinstance(node, shapes.DictType):
        return split_map(content) or ()
    if not isinstance(node, OBJECT_TYPES):
        return _split_array(content)
    tags = {node.tag_field: node.tag} if isinstance(node, shapes.StructType) and node.tag_field else {}
    keys = [field.encode_name for field in node.fields]
    if isinstance(node, shapes.NamedTupleType) or getattr(node, "array_like", False):
        items = _split_array(content)
        head, stored = dict(zip(tags, items, strict=False)), dict(zip(keys, items[len(tags) :], strict=False))
    else:
        head = stored = _split_fields(content)
    if (
        (TYPE_KEY in stored and TYPE_KEY not in (*tags, *keys))
        or any(key in head and msgspec.msgpack.decode(head[key]) != tag for key, tag in tags.items())
        or any(field.required and field.encode_name not in stored for field in node.fields)
    ):
        raise ValueError(f"the value is no {name}")
    return [stored.get(key) for key in keys]


def _qualified_label(kind: type) -> str:
    return f"{kind.__module__}.{kind.__qualname__}"


def _types_by_label(machine: type[StateMachine]) -> Mapping[str, tuple[type, tuple[tuple[str, str], ...]]]:
    nodes = (
        node
        for annotation in _annotations(unwrapped_class(machine))
        for node in walk_type(type_tree(annotation))
    )
    found = dict(filter(None, map(_names_in, nodes)))
    counts = Counter(kind.__name__ for kind in found)
    # A class may move to another module, so only namesakes are told apart by theirs.
    return {
        kind.__name__ if counts[kind.__name__] == 1 else _qualified_label(kind): (kind, names)
        for kind, names in found.items()
    }


def _annotations(machine: type[StateMachine]) -> Iterator[Any]:
    for handler in handlers_of(machine).values():
        yield from handler.kinds.values()
    for method in machine_methods(machine).values() if issubclass(machine, Machine) else ():
        yield from () if method.call.is_query else method.call.shapes
    generation: type[StateMachine] | None = machine
    while generation is not None:
        yield from () if generation._state is None else generation._state.saved_types.values()
        generation = generation._predecessor


def _names_in(node: shapes.Type) -> tuple[type, tuple[tuple[str, str], ...]] | None:
    match node:
        case shapes.EnumType(cls=kind):
            return kind, tuple((repr(member.value), member.name) for member in kind)
        case shapes.NamedTupleType() | shapes.StructType(array_like=True) if node.fields:
            return node.cls, tuple((str(position), field.name) for position, field in enumerate(node.fields))
        case shapes.DataclassType() | shapes.StructType() if defaults := _unstored_defaults(node):
            return classes_of(node)[0], defaults
        case _:
            return None


def _unstored_defaults(node: shapes.DataclassType | shapes.StructType) -> tuple[tuple[str, str], ...]:
    cls: Any = classes_of(node)[0]
    omits = isinstance(node, shapes.StructType) and cls.__struct_config__.omit_defaults
    return tuple(
        (_DEFAULT + field.name, _encoded(field.default))
        for field in node.fields
        if field.default is not msgspec.NODEFAULT
        and (omits or getattr(cls, field.name, cls) is field.default)
    )


def _encoded(default: object) -> str:
    try:
        return xxhash.xxh3_64_hexdigest(encode_result(default))
    except (TypeError, ValueError, OverflowError):
        return ""
