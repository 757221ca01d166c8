"""Inspects the fields of structs, dataclasses and attrs classes, and detects objects that encoding would truncate.

The encoders of arguments, errors and snapshots use this module to reject values that would lose data.
"""

import dataclasses
from collections.abc import Collection, Iterable, Iterator
from functools import cached_property
from inspect import ismemberdescriptor
from itertools import chain
from typing import Any, Final, Self, get_origin

import msgspec
from msgspec import inspect as shapes

from raftlog.machine.values.models import is_model

SCALAR_TYPES = frozenset((int, float, str, bytes, bool, type(None)))

MASK: Final = "**********"
"""The text that pydantic shows for a secret."""


def field_names(kind: Any) -> tuple[str, ...]:
    """Return the field names of a `msgspec.Struct`, dataclass, model or attrs class; empty for other types."""
    if issubclass(kind, msgspec.Struct):
        return tuple(kind.__struct_fields__)
    if is_model(kind):
        return tuple(kind.model_fields)
    if dataclasses.is_dataclass(kind):
        return tuple(field.name for field in dataclasses.fields(kind))
    return tuple(field.name for field in getattr(kind, "__attrs_attrs__", ()))


def set_field(value: object, name: str, item: object) -> None:
    """Set a field of a struct, dataclass or attrs instance, even if the class is frozen."""
    if isinstance(value, msgspec.Struct):
        msgspec.structs.force_setattr(value, name, item)
    else:
        object.__setattr__(value, name, item)


class ObjectChecker:
    """Checks values against the types declared at one position in an argument. Nested checkers form a tree.

    An object is sent as its fields, and the receiver builds the declared class from them. So an instance of a
    subclass with more fields or attributes would silently lose those.
    """

    def __init__(self, declared: Iterable[shapes.Type]) -> None:
        """Build the checker for a position where a value may have any of the `declared` types."""
        self._classes: dict[type, list[tuple[str, ObjectChecker]]] = {}
        """The declared classes, each with those of its fields that may contain further objects."""
        self._fields: dict[str, ObjectChecker] = {}
        """The checker for each field name, for objects that are passed as dicts."""
        self._parts: tuple[ObjectChecker, ...] = ()
        """The checker for each item of a fixed-length tuple."""
        item_types: list[shapes.Type] = []
        key_types: list[shapes.Type] = []
        value_types: list[shapes.Type] = []
        for node in _alternatives(declared):
            match node:
                case shapes.CollectionType(item_type=item):
                    item_types.append(item)
                case shapes.TupleType(item_types=part_types):
                    self._parts = tuple(ObjectChecker([part]) for part in part_types)
                case shapes.DictType(key_type=key, value_type=value):
                    key_types.append(key)
                    value_types.append(value)
                case shapes.StructType() | shapes.DataclassType() | shapes.NamedTupleType():
                    self._classes[get_origin(node.cls) or node.cls] = self._add_fields(node.fields)
                    if (tag := getattr(node, "tag_field", None)) is not None:
                        self._fields[tag] = ObjectChecker([])
                case shapes.TypedDictType():
                    self._add_fields(node.fields)
                case _:
                    pass
        self._items, self._keys, self._values = (
            ObjectChecker(types) if types else None for types in (item_types, key_types, value_types)
        )
        self._plain_types = SCALAR_TYPES | {
            kind for kind, inner in self._classes.items() if not (inner or has_own_init(kind))
        }
        """The types whose values need no further checks."""

    def _add_fields(self, fields: Iterable[shapes.Field]) -> list[tuple[str, ObjectChecker]]:
        """Register the fields of a class, and return those that may contain objects."""
        checkers = [(field, ObjectChecker([field.type])) for field in fields]
        self._fields |= {
            name: checker for field, checker in checkers for name in (field.name, field.encode_name)
        }
        return [(field.name, checker) for field, checker in checkers if checker]

    @classmethod
    def of(cls, annotation: Any) -> Self:
        """Return the checker for a parameter's annotation."""
        return cls([shapes.type_info(annotation)])

    def __bool__(self) -> bool:
        """Return whether values at this position may contain objects."""
        return bool(self._fields or any(self._parts) or self._items or self._keys or self._values)

    def find_data_loss(self, value: Any) -> str | None:
        """Describe the first part of a value that would not arrive intact, or return None."""
        kind = type(value)
        if kind in self._plain_types:
            return None
        if (inner := self._classes.get(kind)) is not None:
            for name, checker in inner:
                if (loss := checker.find_data_loss(getattr(value, name, None))) is not None:
                    return loss
            return undeclared_attribute(value)
        if (kind is tuple or kind is list) and self._items is not None and not self._parts:
            return self._items._loss_in_items(value)
        if kind is dict:
            return self._loss_in_dict(value)
        if self._classes and (field_names(kind) or issubclass(kind, tuple(self._classes))):
            return self._loss_in_object(value)
        if not isinstance(value, list | tuple | set | frozenset):
            return None
        if len(self._parts) == len(value):
            return _first(
                checker.find_data_loss(item) for checker, item in zip(self._parts, value, strict=True)
            )
        return self._items._loss_in_items(value) if self._items else None

    def _loss_in_items(self, values: Collection[Any]) -> str | None:
        return None if self._are_plain(values) else _first(map(self.find_data_loss, values))

    def _are_plain(self, values: Collection[Any]) -> bool:
        """Return whether the classes of the values, or of the items of rows, show that nothing can be lost."""
        if (kinds := set(map(type, values))) <= self._plain_types:
            return True
        if kinds <= {list, tuple} and self._items is not None and not self._parts:
            return self._items._are_plain(list(chain.from_iterable(values)))
        if kinds != {tuple} or not self._parts or set(map(len, values)) != {len(self._parts)}:
            return False
        return all(part._are_plain([row[at] for row in values]) for at, part in enumerate(self._parts))

    def _loss_in_dict(self, value: dict[Any, Any]) -> str | None:
        if self._keys is not None and self._values is not None:
            return self._keys._loss_in_items(value) or self._values._loss_in_items(value.values())
        if self._fields and (unknown := [key for key in value if key not in self._fields]):
            return f"has the key {unknown[0]!r}, which is not declared and would be dropped"
        return _first(
            self._fields[key].find_data_loss(item) for key, item in value.items() if key in self._fields
        )

    def _loss_in_object(self, value: object) -> str | None:
        kind = type(value)
        declared_bases = [ancestor for ancestor in kind.__mro__ if ancestor in self._classes]
        for base in declared_bases:
            if _has_same_encoding(kind, base) and not _has_more_attributes(value, base):
                return _first(
                    checker.find_data_loss(getattr(value, name, None))
                    for name, checker in self._classes[base]
                )
        if not declared_bases and self._fields.keys() >= set(field_names(kind)):
            return None  # one class that was imported under two names, say
        declared = " or ".join(cls.__name__ for cls in declared_bases or self._classes)
        return (
            f"is a {kind.__name__} and would arrive as {declared}, without what that does not have: annotate "
            f"{kind.__name__}, or several classes as a union"
        )


def _has_same_encoding(kind: type, base: type) -> bool:
    """Return whether an instance of a subclass is encoded exactly like an instance of `base` with the same values."""
    if not (issubclass(kind, msgspec.Struct) and issubclass(base, msgspec.Struct)):
        return field_names(kind) == field_names(base)
    own, declared = kind.__struct_config__, base.__struct_config__
    return (
        kind.__struct_encode_fields__ == base.__struct_encode_fields__
        and (own.tag, own.tag_field, own.array_like)
        == (declared.tag, declared.tag_field, declared.array_like)
        and (not own.omit_defaults or kind.__struct_defaults__ == base.__struct_defaults__)
    )


def _has_more_attributes(value: object, base: type) -> bool:
    """Return whether an instance of a subclass has attributes that it would lose by arriving as `base`."""
    extra = _extra_attributes(value)
    if not extra:
        return False
    try:  # the `__post_init__` of `base` may set the same attributes
        arrived: object = msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=base)
    except TypeError, ValueError:
        return True
    return not extra <= _extra_attributes(arrived)


def _extra_attributes(value: object) -> set[str]:
    """Return the names of an object's attributes, except for its fields and cached properties."""
    kind = type(value)
    slots = (
        name for base in kind.__mro__ for name, member in vars(base).items() if ismemberdescriptor(member)
    )
    return {
        name
        for name in (*getattr(value, "__dict__", ()), *slots)
        if hasattr(value, name)
        and not name.startswith("__")
        and not isinstance(getattr(kind, name, None), cached_property)
    } - set(field_names(kind))


def has_own_init(kind: type) -> bool:
    """Return whether a class has a handwritten `__init__`, as opposed to one generated from its fields."""
    code = getattr(kind.__init__, "__code__", None)  # type: ignore[misc]
    return code is not None and not code.co_filename.startswith("<")


def undeclared_attribute(value: object) -> str | None:
    """Describe an attribute that a handwritten `__init__` set and that is not a field, or return None.

    Such an attribute would be lost, because the receiver does not run `__init__`.
    """
    kind = type(value)
    if not has_own_init(kind) or hasattr(kind, "__post_init__") or hasattr(kind, "__attrs_post_init__"):
        return None
    known = field_names(kind)
    for name in getattr(value, "__dict__", ()):
        if name not in known and not hasattr(kind, name):
            return f"has the attribute '{name}', which would be dropped: annotate it in {kind.__name__}"
    return None


def _first(problems: Iterable[str | None]) -> str | None:
    return next(filter(None, problems), None)


def _alternatives(nodes: Iterable[shapes.Type]) -> Iterator[shapes.Type]:
    for node in nodes:
        match node:
            case shapes.Metadata(type=inner):
                yield from _alternatives([inner])
            case shapes.UnionType(types=types):
                yield from _alternatives(types)
            case _:
                yield node


def is_left_out_of_repr(cls: Any, name: str) -> bool:
    """Return whether a dataclass, a model or an attrs class declares a field with `repr=False`."""
    declarations = (
        getattr(cls, "__pydantic_fields__", {}).get(name),
        getattr(cls, "__dataclass_fields__", {}).get(name),
        getattr(getattr(cls, "__attrs_attrs__", None), name, None),
    )
    # attrs also takes a function, which may mask the value.
    return any(getattr(each, "repr", True) is not True for each in declarations)
