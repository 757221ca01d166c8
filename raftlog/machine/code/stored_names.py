"""Finds stored data that changed code would decode without an error, but with another meaning.

The bytes omit two things:

- Names. Enum members are stored by value, and parameters and the fields of some objects by position.
- Defaults. An object lacks a field that is newer than the object, is `UNSET`, or falls under `omit_defaults`.

A switch records both by their place in the data: below an attribute, a command or an event, along the stored keys and
positions. The next code decodes by the same places, so the names and modules of its classes do not matter. The record
also has the initial value of each attribute and the declared type at each place, as hashes.
"""

import copy
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from enum import Enum, Flag
from functools import lru_cache, partial
from itertools import cycle
from typing import Any, NamedTuple, TypeAlias

import msgspec
from msgspec import NODEFAULT, Raw
from msgspec import inspect as shapes
from xxhash import xxh3_64_hexdigest, xxh32_hexdigest

from raftlog.core.deployment import StoredNames
from raftlog.machine.atomic.value_codec import describe_type, runs_user_code
from raftlog.machine.errors import TAG_FIELD
from raftlog.machine.handler import handlers_of
from raftlog.machine.masking import has_secrets
from raftlog.machine.saving.plain_data import split_map
from raftlog.machine.state_kinds import discard_machine, unwrapped_class
from raftlog.machine.state_machine import StateMachine
from raftlog.machine.typed_machine import Machine, machine_methods, method_name_in
from raftlog.machine.values.codec import (
    EXTRA_KEY,
    STATE,
    TYPE_KEY,
    UnionCodec,
    codec_of,
    conversion_in,
    map_head,
)
from raftlog.machine.values.conversions import conversion_of, function_in
from raftlog.machine.values.models import is_constant_factory
from raftlog.machine.values.nodes import OBJECT_TYPES, ModelType, classes_of, unwrapped
from raftlog.machine.values.renames import StoredKeys, first_name
from raftlog.machine.values.serialization import USER_ERRORS
from raftlog.machine.values.type_tree import type_tree

_LABEL = "places"
"""The entry of `StoredNames` that holds the record."""
ITEMS, KEYS = "*", "key"
"""The steps to any item or value of a container, and to any key. Other steps are a position, or "." and a key."""
_UNKNOWN = "unknown"
"""Stands for the hash of a default that only its factory knows. No later default is known to be equal."""
_Search: TypeAlias = Callable[[bytes | Raw], str]
"""Describes the first affected object in an encoded value, or returns "". Data of another type has no such object."""
_Layout: TypeAlias = tuple[str, ...]
"""The ids of the shapes of a type's alternatives. Alternatives that contain no name or default are left out."""
_encode = msgspec.msgpack.encode
_split_array = msgspec.msgpack.Decoder(list[Raw]).decode
_split_fields = msgspec.msgpack.Decoder(dict[str, Raw]).decode
WRAPPER_START = map_head(2) + _encode(TYPE_KEY)


class _Shape(msgspec.Struct, array_like=True):
    """How an object, a container or an enum is stored. All dicts except `members` are by step."""

    name: str
    """The type's name in a union's wrapper."""
    is_array: bool
    tags: dict[str, str | int]
    defaults: dict[str, str]
    """The hashes of the fields' defaults."""
    parts: dict[str, _Layout]
    positions: dict[str, str]
    """The names of the fields that are stored by position."""
    members: dict[str, str]
    """The names of an enum's members, by the `repr` of their values."""

    def unwrap(self, data: bytes | Raw) -> bytes:
        """Return an encoded value without the wrapper that a union adds to this type."""
        return bytes(data).removeprefix(WRAPPER_START + _encode(self.name) + _encode("value"))

    def may_hold(self, data: bytes | Raw) -> bool:
        """Return whether a value's wrapper and tag, if it has any, are those of this type."""
        if not self.tags and memoryview(data)[: len(WRAPPER_START)] != WRAPPER_START:
            return True
        return self.split(data) is not None

    def split(self, data: bytes | Raw) -> Sequence[tuple[str, Raw]] | None:
        """Return the parts of an encoded value with their steps, or None if the value has another type."""
        content = bytes(data)
        if content.startswith(WRAPPER_START):
            content = self.unwrap(content)
            is_dict = ITEMS in self.parts or KEYS in self.parts
            if len(content) == len(data) and not is_dict and f".{TYPE_KEY}" not in self.tags:
                return None
        try:
            if self.is_array:
                parts = [(str(position), item) for position, item in enumerate(_split_array(content))]
            else:
                parts = [(f".{key}", item) for key, item in _split_fields(content).items()]
        except ValueError:
            if self.is_array or (items := split_map(content)) is None:
                return None
            return list(zip(cycle((KEYS, ITEMS)), items))
        if any(step in self.tags and bytes(part) != _encode(self.tags[step]) for step, part in parts):
            return None
        if KEYS in self.parts:
            parts += [(KEYS, Raw(_encode(step.removeprefix(".")))) for step, _ in parts]
        return parts


class _Record(msgspec.Struct):
    """The names and defaults of one code."""

    attributes: dict[int, dict[str, _Layout]] = {}
    """The attributes of the class and of each predecessor, by version."""
    messages: dict[str, _Layout] = {}
    shapes: dict[str, _Shape] = {}
    """The shapes by the hash of their content, so that equal layouts mean the same at every depth."""
    signatures: dict[str, str] = {}
    """A hash of each message's type."""
    has_secrets: bool = True
    """Whether the code may declare a secret. A stored record may not say."""
    initial: dict[int, dict[str, str]] = {}
    """The hash of each attribute's initial value, by version. A stored record may lack these and `declared`."""
    declared: dict[int, dict[str, list[str]]] = {}
    """For each attribute, a hash of every place within it together with the type there, by version."""


class StoredPlace(NamedTuple):
    """What the earlier code has recorded about the objects at one place in its data."""

    layout: _Layout
    shapes: Mapping[str, _Shape]

    def of(self, data: bytes | Raw) -> StoredPlace:
        """Return the place without the alternatives of a union to which an encoded value does not belong."""
        layout = tuple(each for each in self.layout if self.shapes[each].may_hold(data))
        return self if layout == self.layout else StoredPlace(layout, self.shapes)

    def at(self, step: str) -> StoredPlace:
        layouts = (_at_step(self.shapes[each].parts, step) or () for each in self.layout)
        return StoredPlace(tuple(each for layout in layouts for each in layout), self.shapes)

    def had_default(self, step: str) -> bool:
        """Return whether the old class had a field with a constant default, which a stored object may lack."""
        return any(step in self.shapes[each].defaults for each in self.layout)

    def is_default(self, step: str, data: bytes | Raw) -> bool:
        """Return whether an encoded field is known to hold its old default, or the tag of its class."""
        found, digest = [self.shapes[each] for each in self.layout], xxh3_64_hexdigest(data)
        return any(shape.defaults.get(step) == digest or step in shape.tags for shape in found)


def stored_names(machine: type[StateMachine]) -> StoredNames:
    """Return the names and defaults in a class's attributes, timers and unhandled events, for `ChangedMeanings`."""
    record = _Record(has_secrets=has_secrets(unwrapped_class(machine)))

    def layouts(annotations: Mapping[str, Any], *, all_defaults: bool = False) -> dict[str, _Layout]:
        found = {
            place: _layout_of(type_tree(annotations[place]), record.shapes, all_defaults=all_defaults)
            for place in sorted(annotations)
        }
        return {place: layout for place, layout in found.items() if layout}

    keys = _stored_keys(machine)
    record.attributes = {
        version: layouts(keys[version].by_key(types)) for version, types in _attribute_types(machine).items()
    }
    # An attribute stores a factory's result as soon as it is restored. Timers and events keep their first bytes.
    record.messages = layouts(messages := _message_types(machine), all_defaults=True)
    record.signatures = {place: _signature(messages[place]) for place in sorted(messages)}
    for cls in _with_predecessors(machine):
        record.initial[cls.version] = keys[cls.version].by_key(_initial_hashes(cls))
        types = {} if cls._state is None else keys[cls.version].by_key(cls._state.saved_types)
        record.declared[cls.version] = {
            name: sorted(set(_declared("", type_tree(types[name])))) for name in types
        }
    is_needed = record.shapes or messages or record.has_secrets or any(record.declared.values())
    return ((_LABEL, (("", msgspec.json.encode(record).decode()),)),) if is_needed else ()


def differing_defaults(first: StoredNames, second: StoredNames) -> list[str]:
    """Return the fields and parameters, such as `Order.token`, whose constant defaults differ between two records."""

    def defaults(names: StoredNames) -> dict[str, set[str]]:
        found = defaultdict[str, set[str]](set)
        for shape in _record_in(names).shapes.values():
            for step, digest in shape.defaults.items():
                if digest != _UNKNOWN:
                    found[f"{shape.name}.{shape.positions.get(step, step[1:])}"].add(digest)
        return found

    before, now = defaults(first), defaults(second)
    return sorted(field for field in before.keys() & now.keys() if before[field] != now[field])


def _record_in(names: StoredNames) -> _Record:
    entry = dict(names).get(_LABEL)
    return msgspec.json.decode(entry[0][1], type=_Record) if entry else _Record(has_secrets=False)


class ChangedMeanings:
    """Searches the data that the code `before` has stored at a class `version` for objects that would change.

    The search reads the bytes of the old code. A restored object is no evidence, because an atomic class, `slots=True`,
    a default factory and `Codec` all fill in a missing field. Each `find_in` method describes the first affected
    object, or returns "". The constructor may run default factories of `machine`.
    """

    def __init__(self, before: StoredNames, machine: type[StateMachine], version: int) -> None:
        record = _record_in(before)
        self._renames: dict[str, str] = {}
        self.had_secrets = record.has_secrets
        self._shapes = record.shapes
        keys = _stored_keys(machine)
        by_name = keys[max((each for each in keys if each <= version), default=min(keys))].by_name
        attributes = by_name(_at_version(record.attributes, version))
        self._layouts = {**attributes, **record.messages}
        self._initial = by_name(_at_version(record.initial, version))
        self._declared = by_name(_at_version(record.declared, version))
        self._types = _at_version(_attribute_types(machine), version)
        self._attributes = self._searches(attributes, self._types)
        self.renames = dict(self._renames)
        """The new name of each enum member or positional field in the attributes that counts as renamed."""
        self._messages = self._searches(record.messages, messages := _message_types(machine))
        self._retyped = {
            place
            for place, kind in messages.items()
            if record.signatures.get(place) != _signature(kind) or runs_user_code(kind)
        }

    def stored_place(self, name: str) -> StoredPlace:
        """Return the record of an attribute, of "command NAME" or of "event KIND"."""
        return StoredPlace(self._layouts.get(name, ()), self._shapes)

    def is_initial(self, attribute: str, data: bytes | Raw) -> bool | None:
        """Return whether an attribute, or the totals of a table, had its initial value. None if that is unknown."""
        known = self._initial.get(attribute)
        return None if known is None else known == xxh3_64_hexdigest(data)

    def has_same_type(self, attribute: str, steps: str, node: shapes.Type) -> bool | None:
        """Return whether the old code has declared this type at these steps of an attribute. None if unknown."""
        known = self._declared.get(attribute)
        return None if known is None else _place_hash(steps, node) in known

    def lost_conversion(self, attribute: str) -> str:
        """Return the name of a function that has converted values in an attribute, and that the new code omits."""
        kept = dict[str, _Shape]()
        if attribute in self._types:
            _layout_of(type_tree(self._types[attribute]), kept)
        layout, names = [*self._layouts.get(attribute, ())], {shape.name for shape in kept.values()}
        for shape in map(self._shapes.__getitem__, layout):
            if function_in(shape.name) and shape.name not in names:
                return function_in(shape.name)
            layout += (each for part in shape.parts.values() for each in part)
        return ""

    def affects(self, attribute: str) -> bool:
        """Return whether a name or default within an attribute or table has changed."""
        return attribute in self._attributes

    def may_convert_call(self, body: bytes) -> bool:
        """Return whether a timer's arguments may decode to other values than under the old code."""
        return f"command {method_name_in(body)}" in self._retyped

    def may_convert_event(self, kind: str) -> bool:
        """Return whether an event may decode to other values than under the old code."""
        return f"event {kind}" in self._retyped

    def find_in_attribute(self, name: str, data: bytes | Raw) -> str:
        return search(data) if (search := self._attributes.get(name)) else ""

    def find_in_row(self, table: str, key: object, row: bytes) -> str:
        if not self.affects(table):
            return ""
        return self.find_in_attribute(table, map_head(1) + _encode_key(key) + row)

    def find_in_call(self, body: bytes) -> str:
        return search(body) if (search := self._messages.get(f"command {method_name_in(body)}")) else ""

    def find_in_event(self, kind: str, body: bytes) -> str:
        return search(body) if (search := self._messages.get(f"event {kind}")) else ""

    def _searches(self, old: Mapping[str, _Layout], new: Mapping[str, Any]) -> dict[str, _Search]:
        return {
            place: search
            for place, layout in old.items()
            if place in new and (search := self._search_for(layout, type_tree(new[place])))
        }

    def _search_for(self, old: _Layout | None, new: shapes.Type | None) -> _Search | None:
        """Return the search in data that was written as `old` and is read as `new`, or None if both mean the same."""
        if not old or new is None or old == _layout_of(new, {}):
            return None
        # The content of a conversion's wrapper is read only by the same conversion.
        pairs = [
            (self._shapes[shape], node)
            for shape in old
            for node in _alternatives(new)
            if function_in(self._shapes[shape].name) == function_in(codec_of(node, STATE).name)
        ]
        for shape, node in pairs:
            if len(pairs) == 1 or shape.name == codec_of(node, STATE).name:
                self._renames |= _renamed(shape, _shape_of(node, {}))
        searches = [search for pair in pairs if (search := self._search_for_pair(*pair))]
        unread = {self._shapes[shape].name for shape in old} - {shape.name for shape, _ in pairs}
        if lost := set(filter(function_in, unread)):
            searches.append(partial(_find_converted, lost))
        if not searches:
            return None
        return lambda data: next(filter(None, (search(data) for search in searches)), "")

    def _search_for_pair(self, old: _Shape, node: shapes.Type) -> _Search | None:
        new, types = _shape_of(node, {}), part_types(node)
        if old.members or new.members:
            return _search_for_members(old, new, is_flag=issubclass(classes_of(node)[0], Flag))
        moved = _moved_names(old, new)
        changed = {
            step: f"{new.name}.{field.name} {problem}"
            for step, field in fields_of(node).items()
            if step in old.defaults and (problem := _why_other_default(old.defaults[step], field))
        }
        inner = {
            step: self._search_for(_at_step(old.parts, step), _at_step(types, step))
            for step in sorted({*old.parts, *types})
        }
        if not moved and not changed and not any(inner.values()):
            return None

        def search(data: bytes | Raw) -> str:
            if old.split(data) is None or (parts := new.split(data)) is None:
                return ""
            if moved:
                return next(iter(moved.values()))
            if changed and (missing := changed.keys() - dict(parts).keys()):
                return changed[min(missing)]
            for step, part in parts:
                if (search_part := _at_step(inner, step)) and (problem := search_part(part)):
                    return str(problem)
            return ""

        return search


def _find_converted(names: Collection[str], data: bytes | Raw) -> str:
    if (name := conversion_in(data)) not in names:
        return ""
    return f"result of {function_in(name)}() would be read as another type: keep its ConvertedFrom"


def _search_for_members(old: _Shape, new: _Shape, *, is_flag: bool) -> _Search | None:
    if not (old.members and new.members and (moved := _moved_names(old, new))):
        return None

    def search(data: bytes | Raw) -> str:
        if (content := old.unwrap(data)) != new.unwrap(data):  # the wrapper of another alternative
            return ""
        try:
            value = msgspec.msgpack.decode(content)
        except ValueError, TypeError:
            return ""
        values = [value]
        if is_flag and type(value) is int:
            values += [1 << bit for bit in range(value.bit_length()) if value >> bit & 1]
        return next((moved[key] for key in map(repr, values) if key in moved), "")

    return search


def _moved_names(old: _Shape, new: _Shape) -> dict[str, str]:
    """Describe each old value or position that would, or might, get another meaning.

    Nothing tells two renames from two renames and a swap. So a new name at an old number counts as a rename only if
    the type has no other change. Text values do not depend on the order of the members.
    """
    before, now = (old.members, new.members) if old.members else (old.positions, new.positions)
    changed = [key for key in before | now if before.get(key) != now.get(key)]
    moved = {}
    for key in filter(before.__contains__, changed):
        problem = f"{old.name}.{before[key]} would turn into {new.name}.{now.get(key, 'nothing')}"
        if before[key] in now.values() or now.get(key) in before.values():
            moved[key] = problem
        elif key in now and key.isdigit() and len(changed) > 1:
            moved[key] = f"{problem}: to rename it, deploy that as the only change of {new.name}"
    return moved


def _renamed(old: _Shape, new: _Shape) -> dict[str, str]:
    """Return the numbers or positions that have only changed their names. A replacement looks the same."""
    before, now = (old.members, new.members) if old.members else (old.positions, new.positions)
    moved = _moved_names(old, new)
    return {
        f"{old.name}.{name}": f"{new.name}.{now[key]}"
        for key, name in before.items()
        if key.isdigit() and key not in moved and now.get(key, name) != name
    }


def _why_other_default(old_hash: str, field: shapes.Field) -> str:
    """Say what would happen to a field that an object lacks, or return "" if the field would keep its value."""
    if field.required:  # the object does not decode, which is reported elsewhere
        return ""
    if old_hash == _UNKNOWN:
        return (
            "would get its value from a default factory that may have changed, because the timer or event is older "
            "than the field: wait until the timer has ended or the event is handled"
        )
    if old_hash == _default_hash(field):
        return ""
    return (
        "would change to its new default, because the object never stored the old one: keep the default, or assign "
        "the field in a migration"
    )


def _encode_key(key: object) -> bytes:
    """Encode a table's key as a dict stores it, with nil for a part that MessagePack cannot hold."""
    if isinstance(key, tuple):
        return _encode([Raw(_encode_key(part)) for part in key])
    try:
        return _encode(key)
    except OverflowError, ValueError:  # a wide integer or a lone surrogate
        return _encode(None)


def _attribute_types(machine: type[StateMachine]) -> dict[int, Mapping[str, Any]]:
    return {
        cls.version: {} if cls._state is None else cls._state.saved_types
        for cls in _with_predecessors(machine)
    }


def _stored_keys(machine: type[StateMachine]) -> dict[int, StoredKeys]:
    classes = _with_predecessors(machine)
    return {cls.version: StoredKeys() if cls._state is None else cls._state.keys for cls in classes}


def _with_predecessors(machine: type[StateMachine]) -> list[type[StateMachine]]:
    machine = unwrapped_class(machine)
    return [*(() if machine._predecessor is None else _with_predecessors(machine._predecessor)), machine]


@lru_cache(maxsize=16)  # every shard asks, and `__init__` may be expensive
def _initial_hashes(cls: type[StateMachine]) -> dict[str, str]:
    if (state := cls._state) is None or not state.names:
        return {}
    try:
        machine = cls()
        hashes = {name: xxh3_64_hexdigest(state.encode_attribute(machine, name)) for name in state.names}
    except USER_ERRORS:  # such as a constructor that needs arguments
        return {}
    discard_machine(machine)
    return hashes


def _declared(steps: str, node: shapes.Type) -> Iterator[str]:
    yield _place_hash(steps, node)
    for alternative in alternatives_of(node):
        for step, part in part_types(alternative).items():
            yield from _declared(f"{steps}/{step}", part)


def _place_hash(steps: str, node: shapes.Type) -> str:
    return xxh32_hexdigest(f"{steps} {describe_type(node)}".encode())


def _message_types(machine: type[StateMachine]) -> dict[str, Any]:
    machine, types = unwrapped_class(machine), dict[str, Any]()
    for handler in handlers_of(machine).values():
        types |= {f"event {kind}": event for kind, event in handler.kinds.items()}
    for method in machine_methods(machine).values() if issubclass(machine, Machine) else ():
        if not (call := method.call).is_query:
            types |= {f"command {name}": shape for name, shape in zip(call.ids, call.shapes, strict=True)}
    return types


def _signature(kind: Any) -> str:
    # Stored records give the tag of a call msgspec's default name.
    return xxh3_64_hexdigest(describe_type(type_tree(kind)).replace(repr(TAG_FIELD), "'type'", 1).encode())


def _at_version(classes: Mapping[int, Mapping[str, Any]], version: int) -> Mapping[str, Any]:
    """Return the attributes of the class that `ClassVersions.class_at` chooses."""
    return (
        classes[max((each for each in classes if each <= version), default=min(classes))] if classes else {}
    )


def _at_step(parts: Mapping[str, Any], step: str) -> Any:
    return parts.get(step, None if step == KEYS else parts.get(ITEMS))


def _layout_of(node: shapes.Type, known: dict[str, _Shape], *, all_defaults: bool = False) -> _Layout:
    """Return the layout of a type, and add its shapes to `known`. `all_defaults` includes those that are unknown."""
    found = (_shape_of(alternative, known, all_defaults=all_defaults) for alternative in _alternatives(node))
    by_id = {
        xxh3_64_hexdigest(_encode(shape)): shape
        for shape in found
        if shape.defaults or shape.parts or shape.positions or shape.members
    }
    known |= by_id
    return tuple(sorted(by_id))


def _shape_of(node: shapes.Type, known: dict[str, _Shape], *, all_defaults: bool = False) -> _Shape:
    tags = {}
    if isinstance(node, shapes.StructType) and node.tag is not None:
        tags["0" if node.array_like else f".{node.tag_field}"] = node.tag
    defaults = {
        step: _default_hash(field) if _has_constant_default(field) else _UNKNOWN
        for step, field in fields_of(node).items()
        if _has_constant_default(field) or (all_defaults and not field.required)
    }
    parts = {
        step: layout
        for step, part in part_types(node).items()
        if (layout := _layout_of(part, known, all_defaults=all_defaults))
    }
    positions = {step: first_name(field) for step, field in fields_of(node).items() if is_array(node)}
    return _Shape(
        codec_of(node, STATE).name, is_array(node), tags, defaults, parts, positions, _members(node)
    )


def alternatives_of(node: shapes.Type) -> Iterator[shapes.Type]:
    """Yield the members of a union, the encodings of a converted type, or else the type itself, without metadata."""
    if (converted := conversion_of(node)) is not None:
        yield from alternatives_of(converted.former)
        yield converted.wrapped
    elif isinstance(node := unwrapped(node), shapes.UnionType):
        for part in node.types:
            yield from alternatives_of(part)
    else:
        yield node


def _alternatives(node: shapes.Type) -> Iterator[shapes.Type]:
    """Yield the objects, containers and enums that a value of a type may be."""
    return (each for each in alternatives_of(node) if part_types(each) or _members(each))


def is_array(node: shapes.Type) -> bool:
    """Return whether the values of a type are stored as arrays."""
    if isinstance(node, shapes.StructType):
        return node.array_like
    return isinstance(node, shapes.CollectionType | shapes.TupleType | shapes.NamedTupleType)


def _members(node: shapes.Type) -> dict[str, str]:
    """Return the names by value of an enum's members, also if a `Literal` lists some of them."""
    enums = (cls for cls in classes_of(node) if issubclass(cls, Enum))
    return {repr(member.value): member.name for cls in enums for member in cls}


def fields_of(node: shapes.Type) -> dict[str, shapes.Field]:
    """Return the fields of an object by step. A container has no fields."""
    if not isinstance(node, OBJECT_TYPES):
        return {}
    if not is_array(node):
        private = node.private if isinstance(node, ModelType) else ()
        return {f".{field.encode_name}": field for field in (*node.fields, *private)}
    first = int(getattr(node, "tag", None) is not None)
    return {str(position): field for position, field in enumerate(node.fields, first)}


def part_types(node: shapes.Type) -> dict[str, shapes.Type]:
    """Return the types within an object or a container by step."""
    match node:
        case shapes.DictType():
            return {KEYS: node.key_type, ITEMS: node.value_type}
        case shapes.CollectionType():
            return {ITEMS: node.item_type}
        case shapes.TupleType():
            return {str(position): item for position, item in enumerate(node.item_types)}
        case _:
            extra = {f".{EXTRA_KEY}": node.extra} if isinstance(node, ModelType) and node.extra else {}
            return {step: field.type for step, field in fields_of(node).items()} | extra


def _has_constant_default(field: shapes.Field) -> bool:
    """Return whether a default can be recorded. A factory such as `uuid4` would differ in every deployment."""
    factory = field.default_factory
    if isinstance(factory, partial):
        return factory.func is copy.deepcopy  # the mutable default of a parameter
    return not field.required and (factory in (NODEFAULT, bytearray) or is_constant_factory(factory))


def _default_hash(field: shapes.Field) -> str:
    """Return the hash of a field's default, or "" if the default has no encoding, like `UNSET`."""
    try:
        default = field.default if field.default_factory is NODEFAULT else field.default_factory()
        codec = codec_of(field.type, STATE)
        if isinstance(codec, UnionCodec) and default is not None:
            codec = codec.choose(default)  # a new alternative may add a wrapper to the same default
        return xxh3_64_hexdigest(codec.encode(default))
    except USER_ERRORS:
        return ""
