"""`Place`: a position in stored data, such as `Shop.orders[...].total`, with the type that the new code has there."""

from contextlib import suppress
from functools import cached_property
from typing import Any

import msgspec
from msgspec import NODEFAULT, Raw
from msgspec import inspect as shapes

from raftlog.machine.code.stored_names import (
    ITEMS,
    KEYS,
    WRAPPER_START,
    alternatives_of,
    fields_of,
    is_array,
    part_types,
)
from raftlog.machine.saving.encoded_values import Container, Data, container_in, values_in
from raftlog.machine.values.codec import STATE, TYPE_KEY, Codec, codec_of
from raftlog.machine.values.conversions import conversion_of, function_in
from raftlog.machine.values.nodes import OBJECT_TYPES, JsonType, children
from raftlog.machine.values.serialization import USER_ERRORS

split_fields = msgspec.msgpack.Decoder(dict[str, Raw]).decode


class Place:
    """The values at one place of an attribute, a call or an event. Places within it are built on demand."""

    def __init__(self, path: str, node: shapes.Type, steps: str = "") -> None:
        self.path = path
        """The name of the place in messages."""
        self.node = node
        self.steps = steps
        """The name of the place in `StoredNames`."""
        self.forms = [Form(self, each) for each in alternatives_of(node)]
        """The alternatives of the type."""
        members = children(node) if isinstance(node, shapes.UnionType) else (node,)
        self.converted = next(filter(None, map(conversion_of, members)), None)

    @cached_property
    def former(self) -> Place:
        """A place with this path, and with the former type that the function of `ConvertedFrom` takes."""
        assert self.converted is not None, "the place has a conversion"
        return Place(self.path, self.converted.former, self.steps)

    @cached_property
    def codec(self) -> Codec:
        return codec_of(self.node, STATE)

    def form_of(self, data: Data) -> tuple[Form, Container, Data] | None:
        """Return the object or container that a value is, its header, and the value without a union's wrapper."""
        name, content = unwrap(data)
        if name is None or not any(form.codec.name == name for form in self.forms):
            name, content = None, data
        if (container := container_in(content)) is not None:
            for form in self.forms:
                is_bare = name is None and not function_in(form.codec.name)
                if form.is_map is container.is_map and (is_bare or name == form.codec.name):
                    if len(self.forms) == 1 or form.has_tag_of(content, container):
                        return form, container, content
        return None


class Form:
    """One alternative of the type at a place."""

    def __init__(self, place: Place, node: shapes.Type) -> None:
        self.place, self.node = place, node
        self.fields = fields_of(node)
        self.is_object = isinstance(node, OBJECT_TYPES)
        self._types = part_types(node)
        self.is_map = not is_array(node) if self.is_object or self._types else None
        """None for a type whose values have no parts."""
        self.steps = tuple(self._types)
        self._parts: dict[str, Place] = {}
        self._defaults: dict[str, bytes | None] = {}

    @cached_property
    def codec(self) -> Codec:
        return codec_of(self.node, STATE)

    def part(self, step: str) -> Place:
        """Return the place at a step. What the type does not declare, such as a tag, is untyped."""
        if (place := self._parts.get(step)) is None:
            name = (
                f".{self.fields[step].name}" if step in self.fields else step if step[0] == "." else "[...]"
            )
            path = self.place.path + ("" if step == KEYS else name)
            place = self._parts[step] = Place(
                path, self._types.get(step, JsonType()), f"{self.place.steps}/{step}"
            )
        return place

    def encoded_default(self, step: str) -> bytes | None:
        """Return the default of a field as it is stored, or None if there is no such default."""
        if step not in self._defaults:
            field, self._defaults[step] = self.fields[step], None
            with suppress(*USER_ERRORS):
                default = field.default if field.default_factory is NODEFAULT else field.default_factory()
                self._defaults[step] = self.part(step).codec.encode(default)
        return self._defaults[step]

    def step_at(self, position: int) -> str:
        """Return the step to the value at a position of an array, or of a dict's keys and values."""
        if self.is_map:
            return ITEMS if position % 2 else KEYS
        return ITEMS if ITEMS in self._types else str(position)

    def has_tag_of(self, data: Data, container: Container) -> bool:
        if not isinstance(node := self.node, shapes.StructType) or node.tag is None:
            return True
        if node.array_like:
            tag = next(iter(values_in(data, container)), None)
        else:
            tag = split_fields(data).get(str(node.tag_field))
        return tag is not None and bool(decode_untyped(tag) == node.tag)


def unwrap(data: Data) -> tuple[str | None, Data]:
    """Return the name of the type in a union's wrapper, if a value has one, and the value without the wrapper."""
    if memoryview(data)[: len(WRAPPER_START)] == WRAPPER_START:
        parts = split_fields(data)
        if "value" in parts and isinstance(name := decode_untyped(parts[TYPE_KEY]), str):
            return name, parts["value"]
    return None, data


def decode_untyped(data: Data) -> Any:
    """Decode MessagePack without types. A map whose keys are objects becomes a flat list of keys and values."""
    try:
        return msgspec.msgpack.decode(data)
    except ValueError, TypeError:
        container = container_in(data)
    return bytes(data) if container is None else list(map(decode_untyped, values_in(data, container)))
