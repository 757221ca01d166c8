"""Draws values of an annotated type, from so few that two calls often mean the same thing."""

import datetime as dt
from collections.abc import Callable, Sequence
from decimal import Decimal
from random import Random
from typing import Any, Final
from uuid import UUID

from msgspec import inspect as types

from raftlog.machine.checking.drawn.known import KnownValues

_NAMES: Final = ("ann", "bob", "eve", "tea", "milk", "a", "b")
_ODD_TEXTS: Final = ("", "Zoë 茶", "x" * 300, "O'Neil", "1")
_TEXTS_FOR: Final = {
    "mail": ("ann@example.org", "bob@example.org"),
    "url": ("https://example.org/a", "https://example.org/b"),
    "date": ("2024-02-29", "2025-01-31"),
    "day": ("2024-02-29", "2025-01-31"),
    "currency": ("EUR", "USD"),
}
"""Texts for parameters with such a name, which commands may want to parse."""
_SMALL: Final = (0, 1, 2, 3, 4, 5, 7, 10)
_AMOUNTS: Final = (25, 60, 99, 100, 250, 300, 999, 1500)
_ODD_NUMBERS: Final = (0, -1, -1000, 256, 257)
_MOMENT: Final = dt.datetime(2023, 11, 14, 22, 13, 20, tzinfo=dt.UTC)
_UNUSUAL: Final = (0.03, 0.06, 0.25)
"""Shares of values at an edge, such as an empty text, zero or a negative number. Each generator has one of them."""

_LATEST: Final = 0.15
"""The share of values that are the latest answer of their type."""
_WIDE_UNITS: Final = frozenset(("ns", "nanos", "nanoseconds", "wei"))
"""In the name of a parameter: usual values have 19 digits."""


class CannotDraw(ValueError):
    """There is no way to draw such a value. The sentence names the annotation."""


class ValueGenerator:
    """Draws arguments. Numbers are mostly small and positive; none is so large that a loop over it would take long."""

    def __init__(self, random: Random, known: KnownValues, *, wide: bool = False, ties: bool = False) -> None:
        """`wide`: with integers above 2**53, too, where the limit or the name of a parameter says that they occur.

        `ties`: texts hardly ever repeat and numbers nearly always, so that many names have equal counts and sums.
        """
        self._ties = ties
        self._wide = wide
        self._random = random
        self._known = known
        self._names = random.sample(_NAMES, 3)
        """So few that calls meet."""
        self._small = random.sample(_SMALL, 4)
        self._unusual = random.choice(_UNUSUAL)

    def draw(self, node: types.Type, name: str = "") -> Any:
        """A value of this type, for a parameter or field of this name.

        Raises:
            CannotDraw: the type has a condition that no drawn value is likely to meet, or is unknown.
        """
        random = self._random
        match node:
            case types.Metadata(type=inner):
                return self.draw(inner, name)
            case types.UnionType(types=some):
                return self.draw(random.choice(some), name)
            case types.NoneType():
                return None
            case types.BoolType():
                return random.random() < 0.5
            case types.EnumType(cls=cls):
                return random.choice(list(cls))
            case types.LiteralType(values=values):
                return random.choice(values)
            case types.IntType() if (
                self._wide and (most := _wide_limit(node, name)) and random.random() < 0.5
            ):
                return self._number(node, int, lambda: most - random.choice(self._small))
            case types.IntType():
                return self._number(node, int, self._integer)
            case types.StrType(pattern=None) if self._ties:
                return self._sized(node, self._new_text(name), "x")
            case types.FloatType():
                return self._number(node, float, lambda: self._integer() / random.choice((1, 1, 2, 4, 10)))
            case types.DecimalType():
                return self._known_or(Decimal, lambda: Decimal(self._integer()) / random.choice((1, 100)))
            case types.StrType(pattern=None):
                return self._sized(node, self._known_or(str, lambda: self._text(name)), "x")
            case types.BytesType() | types.ByteArrayType():
                text = random.choice((b"a", b"b", b"\x00\xff")) if random.random() > self._unusual else b""
                return self._sized(node, self._known_or(bytes, lambda: text), b"x")
            case types.UUIDType():
                return self._known_or(UUID, lambda: UUID(int=random.randrange(1, 4)))
            case types.DateTimeType() | types.DateType() | types.TimeType() | types.TimeDeltaType():
                return self._time(node)
            case _:
                return self._compound(node, name)

    def _compound(self, node: types.Type, name: str) -> Any:
        match node:
            case types.TupleType(item_types=items):
                return tuple(self.draw(each, name) for each in items)
            case types.DictType(key_type=key, value_type=value):
                return {self.draw(key, name): self.draw(value, name) for _ in range(self._length(node))}
            case types.CollectionType(item_type=item):
                values = [self.draw(item, name) for _ in range(self._length(node))]
                return tuple(values) if isinstance(node, types.VarTupleType) else values
            case types.NamedTupleType(cls=cls, fields=fields):
                return cls(*(self.draw(each.type, each.name) for each in fields))
            case types.TypedDictType(fields=fields):
                return self._fields(fields)
            case types.StructType(cls=cls, fields=fields) | types.DataclassType(cls=cls, fields=fields):
                hidden = hasattr(cls, "__attrs_attrs__")  # whose __init__ takes `_name` as `name`
                drawn = self._fields(fields)
                return cls(**{(each.lstrip("_") if hidden else each): drawn[each] for each in drawn})
            case types.StrType(pattern=pattern):
                raise CannotDraw(f"a text with the pattern {pattern!r}")
            case _:
                raise CannotDraw(f"a value of type {type(node).__name__.removesuffix('Type')}")

    def _fields(self, fields: Sequence[types.Field]) -> dict[str, Any]:
        """Most fields; some are left to their defaults."""
        return {
            each.name: self.draw(each.type, each.name)
            for each in fields
            if each.required or self._random.random() < 0.8
        }

    def _known_or(self, kind: type, other: Callable[[], Any]) -> Any:
        """Now and then a value that means something to the machine."""
        known, random = self._known, self._random
        if self._ties and kind in (int, float):
            return other()
        if random.random() < _LATEST and kind in known.answers:
            return known.answers[kind][-1]
        for share, values in ((0.2, known.answers), (0.35, known.keys), (0.15, known.constants)):
            if random.random() < share and kind in values:
                return random.choice(values[kind])
        return other()

    def _integer(self) -> int:
        if self._ties:
            return 1
        chance, random = self._random.random(), self._random
        if chance < self._unusual:
            return random.choice(_ODD_NUMBERS)
        return random.choice(self._small if chance < 0.7 else _AMOUNTS)

    def _number(self, node: types.IntType | types.FloatType, kind: type, usual: Callable[[], Any]) -> Any:
        """A number within the limits of an annotation, where it has some."""
        value, step = self._known_or(kind, usual), node.multiple_of or 1
        least = node.ge if node.ge is not None else None if node.gt is None else node.gt + step
        most = node.le if node.le is not None else None if node.lt is None else node.lt - step
        if (least is not None and value < least) or (most is not None and value > most):
            value = least if most is None or (least is not None and self._random.random() < 0.5) else most
        return kind(value if node.multiple_of is None else value // step * step)

    def _text(self, name: str) -> str:
        if self._random.random() < self._unusual:
            return self._random.choice(_ODD_TEXTS)
        fitting = next((texts for part, texts in _TEXTS_FOR.items() if part in name.lower()), self._names)
        return self._random.choice(fitting)

    def _new_text(self, name: str) -> str:
        text = self._text(name)
        return f"{text}{self._random.randrange(1000)}" if text in self._names else text

    def _sized(
        self, node: types.StrType | types.BytesType | types.ByteArrayType, value: Any, fill: Any
    ) -> Any:
        return (value + fill * ((node.min_length or 0) - len(value)))[: node.max_length]

    def _length(self, node: types.CollectionType | types.DictType) -> int:
        usual = self._random.choice((1, 1, 2, 2, 3, 4)) if self._random.random() > self._unusual else 0
        return min(max(usual, node.min_length or 0), usual if node.max_length is None else node.max_length)

    def _time(self, node: types.Type) -> Any:
        random = self._random
        if isinstance(node, types.TimeDeltaType):
            return dt.timedelta(seconds=random.choice((1, 60, 3600, 86_400)))
        moment = _MOMENT + dt.timedelta(days=random.choice((0, 0, 1, 108)), hours=random.choice((0, 0, 2)))
        match node:
            case types.DateType():
                return moment.date()
            case types.TimeType(tz=tz):
                return moment.time() if tz is False else moment.timetz()
            case types.DateTimeType(tz=False):
                return moment.replace(tzinfo=None)
            case _:
                return moment


def _wide_limit(node: types.IntType, name: str) -> int | None:
    """The largest value of a parameter that takes integers which no float can hold; None for all others."""
    most = node.le if node.lt is None else node.lt - 1
    if most is None:
        return 2**62 if _WIDE_UNITS.intersection(name.lower().split("_")) else None
    return most if most > 2**53 else None
