"""Recognizes the values that certainly come back as they are, so that storing them needs no trial decoding."""

import dataclasses
import datetime as dt
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, Flag
from inspect import getattr_static, ismemberdescriptor
from operator import attrgetter, contains, itemgetter
from typing import Any, Final, NamedTuple

from msgspec import inspect as shapes

from raftlog.machine.values.conversions import conversion_of
from raftlog.machine.values.nodes import ModelType, ObjectType, children, classes_of, unwrapped

_SCALARS: Final = (
    shapes.NoneType, shapes.BoolType, shapes.IntType, shapes.FloatType, shapes.StrType, shapes.BytesType,
    shapes.DateType, shapes.UUIDType, shapes.DecimalType,
)  # fmt: skip
_LIMITS: Final = ("gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "tz")


class Exact(NamedTuple):
    """The values of a type that have exactly the annotated classes at every depth."""

    classes: frozenset[type]
    check: Callable[[Any], bool] | None = None
    """The further condition for a value of these classes, unless that value is None."""

    def includes(self, value: Any) -> bool:
        return type(value) in self.classes and (self.check is None or value is None or self.check(value))

    def includes_all(self, values: Iterable[Any]) -> bool:
        if self.check is None:
            return self.classes.issuperset(map(type, values))
        return all(map(self.includes, values))


def exact_values(node: shapes.Type) -> Exact | None:
    """Return the values whose bytes decode and then encode to the same bytes, given that decoding runs no hook.

    Returns None for a type with limits, a conversion, or any part whose encoding is not simple.
    """
    if conversion_of(node) is not None:
        return None
    node = unwrapped(node)
    found = list(map(exact_values, children(node)))
    parts = [part for part in found if part is not None]
    if len(parts) < len(found) or any(getattr(node, name, None) is not None for name in _LIMITS):
        return None
    classes = frozenset(classes_of(node))
    match node:
        case _ if type(node) in _SCALARS:
            return Exact(classes)
        case shapes.DateTimeType():
            return Exact(classes, lambda moment: moment.tzinfo is dt.UTC or moment.tzinfo is None)
        case shapes.LiteralType(values=values) if classes == {str}:
            return Exact(classes, frozenset(values).__contains__)
        case shapes.EnumType(cls=cls) if _is_simple_enum(cls):
            return Exact(classes)
        case shapes.UnionType() if len(parts) == 2 and type(None) in classes:
            return Exact(classes, parts[0].check or parts[1].check)
        case shapes.ListType() | shapes.VarTupleType():
            return Exact(classes, parts[0].includes_all)
        case shapes.DictType() if parts[0].classes in (frozenset([str]), frozenset([int])):
            keys, items = parts
            return Exact(
                classes, lambda value: keys.includes_all(value) and items.includes_all(value.values())
            )
        case shapes.DataclassType() | shapes.StructType() if _is_simple_record(node):
            return Exact(classes, _record_check(node, parts))
        case _:
            return None


def _is_simple_enum(cls: type[Enum]) -> bool:
    is_closed = not issubclass(cls, Flag) and getattr_static(cls, "_missing_") is getattr_static(
        Enum, "_missing_"
    )
    return is_closed and {type(member.value) for member in cls} in ({str}, {int})


def _is_simple_record(node: ObjectType) -> bool:
    """Return whether all fields of a class are always encoded, and are read and set without any of its own code."""
    cls: Any = classes_of(node)[0]
    if isinstance(node, ModelType):
        return not node.private and node.extra is None and bool(node.fields)
    members = [getattr_static(cls, field.name, None) for field in node.fields]
    if not members or any(
        hasattr(type(each), "__get__") and not ismemberdescriptor(each) for each in members
    ):
        return False
    if isinstance(node, shapes.StructType):
        return not cls.__struct_config__.omit_defaults
    return dataclasses.is_dataclass(cls) and cls.__getattribute__ is object.__getattribute__


def _record_check(node: ObjectType, parts: Sequence[Exact]) -> Callable[[Any], bool]:
    names = [field.name for field in node.fields]
    allowed = [part.classes for part in parts]
    checks = [(at, part.check) for at, part in enumerate(parts) if part.check is not None]
    is_model = isinstance(node, ModelType)
    # The repeated name always gives a tuple. An attribute of a model's deprecated field would warn.
    getter: Any = itemgetter if is_model else attrgetter
    read = getter(*names, names[0])

    def check_record(value: Any) -> bool:
        try:
            fields = read(value.__dict__ if is_model else value)
        except AttributeError, KeyError:
            return False
        if not all(map(contains, allowed, map(type, fields))):
            return False
        for at, check in checks:  # noqa: SIM110 - a generator is slow
            if fields[at] is not None and not check(fields[at]):
                return False
        return True

    return check_record
