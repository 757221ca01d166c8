"""Lists the classes whose instances make up the state of a `Machine`, as far as its annotations declare them."""

from collections.abc import Collection, Iterator
from typing import NamedTuple

from msgspec import inspect as shapes

from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.nodes import OBJECT_TYPES, ModelType, children, classes_of
from raftlog.machine.values.type_tree import type_tree


class StateClass(NamedTuple):
    """A state machine, or a class of its values."""

    cls: type
    fields: tuple[shapes.Field, ...]
    is_in_model: bool = False
    """Whether the class is a model of pydantic, or is nested in a model."""


def state_classes(machine: type) -> Iterator[StateClass]:
    """Yield a class, its predecessors and the classes of their values, except for a class that saves itself."""
    generation: type | None = machine
    while generation is not None and issubclass(generation, Machine):
        if generation._state is not None or generation._saving_bases:
            hints = {} if generation._state is None else generation._state.saved_types
            fields = tuple(shapes.Field(name, name, type_tree(hint)) for name, hint in hints.items())
            yield StateClass(generation, fields)
            for field in fields:
                yield from _value_classes(field.type, is_in_model=False)
        generation = generation._predecessor


def with_bases(classes: Iterator[StateClass]) -> dict[type, Collection[str]]:
    """Return the classes and their bases, with the names of their fields. Skip a base that saves its own state."""
    names: dict[type, set[str]] = {}
    for cls, fields, _ in classes:
        saving = {base for saving in getattr(cls, "_saving_bases", ()) for base in saving.__mro__}
        for base in cls.__mro__:
            if base not in saving and base not in Machine.__mro__:
                names.setdefault(base, set()).update(field.name for field in fields)
    return {**names}


def _value_classes(node: shapes.Type, *, is_in_model: bool) -> Iterator[StateClass]:
    is_in_model |= isinstance(node, ModelType)
    if isinstance(node, OBJECT_TYPES) and not isinstance(node, shapes.TypedDictType):
        yield StateClass(classes_of(node)[0], node.fields, is_in_model)
    for child in children(node):
        yield from _value_classes(child, is_in_model=is_in_model)
