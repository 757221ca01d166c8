"""Lists the classes whose instances make up the state of a `Machine`, as far as its annotations declare them.

`ClassFields` converts values for the fields of such a class.
"""

from collections.abc import Collection, Iterator
from enum import Enum
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.codec import Mismatch
from raftlog.machine.values.field_values import FieldType
from raftlog.machine.values.models import is_model
from raftlog.machine.values.nodes import OBJECT_TYPES, ModelType, children, classes_of
from raftlog.machine.values.object_fields import set_field
from raftlog.machine.values.type_tree import type_tree


class _Missing(Enum):
    MISSING = 0


MISSING: Final[Any] = _Missing.MISSING
"""The value of an attribute that is not set. An enum member keeps its identity in a deep copy."""


class StateClass(NamedTuple):
    """A state machine, or a class of its values."""

    cls: type
    fields: tuple[shapes.Field, ...]
    is_in_model: bool = False
    """Whether the class is a model of pydantic, or is nested in a model."""


class ClassFields:
    """The fields of one class."""

    def __init__(self, declared: StateClass) -> None:
        cls: Any = declared.cls
        self._cls = cls
        self._is_model = is_model(cls)
        takes_none = declared.is_in_model or issubclass(cls, Machine)  # snapshots do
        self.types = {
            field.name: FieldType(field, is_in_model=declared.is_in_model, takes_none=takes_none)
            for field in declared.fields
        }
        self.defaults = {
            field.name: field.default for field in declared.fields if field.default is not msgspec.NODEFAULT
        }
        self._takes_any_name: bool
        if is_model(cls):
            self._takes_any_name = cls.model_config.get("extra") == "allow"
        elif issubclass(cls, Machine):
            self._takes_any_name = bool(cls._saving_bases)
        else:  # a restore runs the hook, which may set further attributes
            self._takes_any_name = hasattr(cls, "__post_init__") or hasattr(cls, "__attrs_post_init__")

    def read(self, value: object, name: str) -> Any:
        """Return a field or an undeclared attribute of an object, or `MISSING`."""
        if self._is_model or name not in self.types:
            return getattr(value, "__dict__", {}).get(name, MISSING)
        return getattr(value, name, MISSING)

    def convert(self, value: Any, name: str) -> Any:
        """Convert a field in place, and return the object, or a copy of a named tuple. Raises like `converted`."""
        item = self.read(value, name)
        if (converted := self.converted(name, item)) is item:
            return value
        if isinstance(value, tuple):
            return self._cls._make(
                converted if key == name else old for key, old in zip(self.types, value, strict=True)
            )
        set_field(value, name, converted)
        return value

    def converted(self, name: str, item: Any) -> Any:
        """Return a value as the type of a field.

        Raises:
            TypeError: the field is undeclared, or the value is missing or cannot be converted.
        """
        if name not in self.types:
            is_known = hasattr(self._cls, name) or name in getattr(self._cls, "__private_attributes__", ())
            if item is MISSING or is_known or self._takes_any_name:
                return item
            raise TypeError(
                f"{self._cls.__name__} has no field {name!r}, so no snapshot could save it: annotate it, or use one "
                f"of {', '.join(self.types)}"
            )
        if item is MISSING:
            raise TypeError(f"{self._cls.__name__}.{name} has no value, and no default: pass one")
        try:
            return item if item is msgspec.UNSET else self.types[name].convert(item)
        except Mismatch as error:
            raise TypeError(
                f"{self._cls.__name__}{error.path} cannot hold this value, so no snapshot could save it: "
                f"{error.reason}. Pass a complete value of the annotated type"
            ) from None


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
