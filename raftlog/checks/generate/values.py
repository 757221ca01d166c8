"""`ValueGenerator`: generates values of an annotated type, from small pools so that calls often share a key.

It prefers `KnownValues`: keys of the initial state, constants in the code, and results of earlier calls. Such
values reach more of the state machine's code than arbitrary ones.
"""

import copy
import datetime as dt
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from enum import Enum
from random import Random
from types import CodeType, FunctionType
from typing import Any, Final
from uuid import UUID

import msgspec
from msgspec import inspect as types

from raftlog.checks.generate.patterns import matching_text
from raftlog.machine.inheritance import as_written
from raftlog.machine.state_kinds import access_to
from raftlog.machine.typed_machine import Machine
from raftlog.machine.values.models import fields_of_class, is_root_model, rules_of
from raftlog.machine.values.nodes import JsonType, PydanticClass, TextType, Validated, classes_of
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import in_order
from raftlog.machine.values.validation import ConvertedValue, InvalidValue, build_from_fields, input_converter

_LIBRARY_PACKAGES: Final = sys.stdlib_module_names | {"raftlog"}
_MAX_KEPT: Final = 12
"""The number of recent result values remembered per type."""
MAX_CONSTANT: Final = 10_000
"""The largest integer constant taken from code, since a command may use it as a loop count."""
_MAX_CONSTANT_LENGTH: Final = 24
"""Max length of a string constant taken from code. Longer strings are messages or SQL statements."""

_NAMES: Final = ("ann", "bob", "eve", "tea", "milk", "a", "b")
_ODD_TEXTS: Final = ("", "Zoë 茶", "x" * 300, "O'Neil", "1")
_TEXTS_FOR: Final = {
    "mail": ("ann@example.org", "bob@example.org"),
    "url": ("https://example.org/a", "https://example.org/b"),
    "date": ("2024-02-29", "2025-01-31"),
    "day": ("2024-02-29", "2025-01-31"),
    "currency": ("EUR", "USD"),
}
"""Well-formed strings for parameters whose name contains the key, since commands may parse them."""
_SMALL: Final = (0, 1, 2, 3, 4, 5, 7, 10)
_AMOUNTS: Final = (25, 60, 99, 100, 250, 300, 999, 1500)
_ODD_NUMBERS: Final = (0, -1, -1000, 256, 257)
_MOMENT: Final = dt.datetime(2023, 11, 14, 22, 13, 20, tzinfo=dt.UTC)
_EDGE_PROBABILITIES: Final = (0.03, 0.06, 0.25)
"""Probabilities of an edge value, such as "", zero or a negative number. Each generator picks one probability."""

_LATEST_PROBABILITY: Final = 0.15
"""The probability that a value is the most recent result of its type."""
_WIDE_UNITS: Final = frozenset(("ns", "nanos", "nanoseconds", "wei"))
"""Words in a parameter's name which suggest that its usual values have 19 digits."""

_ATTEMPTS: Final = 1000
"""Max attempts to generate a value that a pattern or validator accepts."""
_CLEAR_INTERVAL: Final = 100
"""The number of rejections after which a model is tried with fewer optional fields."""
_MEAN_REJECTIONS: Final = 20
"""The mean number of rejections that a model may cost. Rarer values are reused, as nested searches would multiply."""
_LIMITS: Final = (
    "gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "uuid_version", "examples",
)  # fmt: skip
_NEVER_VALID: Final = "rejected by its validators every time"
_WEST: Final = dt.timezone(dt.timedelta(hours=-5))
_FAR_FUTURE: Final = _MOMENT.replace(year=2200)
_USUAL_VALUES: Final[Mapping[type, Sequence[Any]]] = {
    types.StrType: (
        *(texts[0] for texts in _TEXTS_FOR.values()), "Ann Lee", "Secret-123!xyZ", "US", "12345", "+12025550100",
        "YWJj", "[]", "{}",
    ),
    types.IntType: (*_SMALL, *_AMOUNTS, 2024),
    types.DateType: (_FAR_FUTURE.date(), dt.date(1990, 1, 31)),
    types.DateTimeType: (_FAR_FUTURE, _MOMENT.replace(tzinfo=None)),
}  # fmt: skip
"""Values that validators often ask for."""


class CannotGenerate(ValueError):
    """No value can be generated for an annotation. The message names the annotation."""


class KnownValues:
    """Values that are meaningful to a state machine, by type: initial keys, code constants and recent results."""

    def __init__(self, machine: type[Machine], first: Machine | None = None) -> None:
        """Collect keys and constants. `first` is a fresh instance of the class; None creates one."""
        self.keys = _by_type(_initial_keys(first or machine()))
        self.constants = _by_type(_constants(machine))
        self.results: dict[type, deque[Any]] = {}

    def add_result(self, answer: object) -> None:
        """Remember the values in a result, for later arguments of the same type."""
        for value in leaves_of(answer):
            recent = self.results.setdefault(type(value), deque(maxlen=_MAX_KEPT))
            if value not in recent:
                recent.append(value)


class ValueGenerator:
    """Generates arguments. Numbers are mostly small and positive, and never so large that a loop over them is slow."""

    def __init__(self, random: Random, known: KnownValues, *, wide: bool = False, ties: bool = False) -> None:
        """Pick this generator's pools of values.

        Args:
            wide: also generate integers above 2**53, where a parameter's limit or name suggests them.
            ties: make strings mostly distinct and numbers mostly equal, so that many keys have equal counts and
                sums.
        """
        self._ties = ties
        self._wide = wide
        self._converters: dict[int, tuple[Validated, Callable[[Any], Any]]] = {}
        self._rejections = 0
        self._last_objects: dict[type, tuple[Any, int]] = {}
        """The last rare value of each model, with the number of rejections that its search took."""
        self._random = random
        self._known = known
        self._names = random.sample(_NAMES, 3)
        """A pool of names, small enough that calls often use the same name."""
        self._small = random.sample(_SMALL, 4)
        self._edge_probability = random.choice(_EDGE_PROBABILITIES)

    def generate(self, node: types.Type, name: str = "") -> Any:
        """Generate a value of type `node` for a parameter or field called `name`.

        Raises:
            CannotGenerate: the type is unsupported, or has a constraint that a random value is unlikely to meet.
        """
        random = self._random
        match node:
            case Validated():
                return self._valid_value(node, name)
            case types.Metadata(type=inner):
                return self.generate(inner, name)
            case types.UnionType(types=alternatives):
                return self.generate(random.choice(alternatives), name)
            case types.NoneType():
                return None
            case types.BoolType():
                return random.random() < 0.5
            case types.EnumType(cls=cls):
                return random.choice(list(cls))
            case types.LiteralType(values=values):
                return random.choice(values)
            case types.IntType() if (
                self._wide and (limit := _wide_limit(node, name)) and random.random() < 0.5
            ):
                return self._number(node, int, lambda: limit - random.choice(self._small))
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
                text = (
                    random.choice((b"a", b"b", b"\x00\xff"))
                    if random.random() > self._edge_probability
                    else b""
                )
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
                return tuple(self.generate(item_type, name) for item_type in items)
            case types.DictType(key_type=key, value_type=value):
                return {
                    self.generate(key, name): self.generate(value, name) for _ in range(self._length(node))
                }
            case types.CollectionType(item_type=item):
                values = [self.generate(item, name) for _ in range(self._length(node))]
                return classes_of(node)[0](values)
            case PydanticClass():
                return self._valid_object(node)
            case TextType():
                return node.parse(
                    node.example[:-1] + self._random.choice("123")
                    if node.example[-1] == "1"
                    else node.example
                )
            case JsonType():
                text, number = self._text(name), self._integer()
                return self._random.choice((None, True, text, number, [text], {text: number}))
            case types.NamedTupleType(cls=cls, fields=fields):
                return cls(*(self.generate(field.type, field.name) for field in fields))
            case types.TypedDictType(fields=fields):
                return self._fields(fields)
            case types.StructType(cls=cls, fields=fields) | types.DataclassType(cls=cls, fields=fields):
                is_attrs_class = hasattr(cls, "__attrs_attrs__")  # whose __init__ takes `_name` as `name`
                arguments = self._fields(fields)
                return cls(
                    **{
                        (field_name.lstrip("_") if is_attrs_class else field_name): arguments[field_name]
                        for field_name in arguments
                    }
                )
            case types.StrType(pattern=str(pattern)):
                for _ in range(_ATTEMPTS):
                    text = matching_text(pattern, self._random, repeats=3 + (node.min_length or 0))
                    if re.search(pattern, text) and text == self._sized(node, text, "x"):
                        return text
                raise CannotGenerate(f"a text with the pattern {pattern!r}")
            case _:
                raise CannotGenerate(f"a value of type {type(node).__name__.removesuffix('Type')}")

    def _valid_value(self, node: Validated, name: str) -> Any:
        """Generate an input that pydantic's limits and validators accept."""
        if id(node) not in self._converters:
            self._converters[id(node)] = node, input_converter(node)
        problem = None
        for attempt in range(_ATTEMPTS):
            value = self._candidate(node, name, is_retry=attempt > 0)
            try:
                self._converters[id(node)][1](value)
            except ConvertedValue as error:  # other values may pass, but real calls would fail
                raise error.within(name) from None
            except (InvalidValue, TypeError) as error:
                problem = error
            else:
                return value
        raise CannotGenerate(f"{_NEVER_VALID} ({name}: {problem})")

    def _valid_object(self, node: PydanticClass) -> Any:
        """Generate a model or pydantic dataclass, or reuse a value that was hard to find."""
        cls = classes_of(node)[0]
        value, cost = self._last_objects.get(cls, (None, 0))
        if not cost or self._random.randrange(cost) < _MEAN_REJECTIONS:
            before = self._rejections
            value = self._search_object(node)
            if (cost := self._rejections - before) <= _MEAN_REJECTIONS:
                return value
            self._last_objects[cls] = value, cost
        return copy.deepcopy(value)  # an enclosing validator may change the value

    def _search_object(self, node: PydanticClass) -> Any:
        """Search for a valid object. After a rejection, generate only the rejected field again."""
        infos, random = fields_of_class(cls := classes_of(node)[0]), self._random
        fields = [field for field in node.fields if field.name in infos]
        values, rejected, problem = dict[str, Any](), fields, None
        for attempt in range(_ATTEMPTS):
            for field in rejected:
                values.pop(field.name, None)
                # A default factory such as `uuid4` would keep the seed from repeating.
                if field.default is not msgspec.NODEFAULT and random.random() < 0.2:
                    continue
                if (examples := infos[field.name].examples) and random.random() < 0.5:
                    values[field.name] = random.choice(examples)
                elif attempt and values and random.random() < 0.1:  # such as a repeated password
                    values[field.name] = random.choice(list(values.values()))
                else:
                    values[field.name] = self._candidate(field.type, field.name, is_retry=attempt > 0)
            try:
                return _build_object(node, values)
            except Exception as error:  # noqa: BLE001 - a validator may expect another type
                self._rejections += 1
                problem, key = error, re.split(r"[.\[]", getattr(error, "path", ""))[0]
                rejected = [
                    field for field in fields if key in (field.name, infos[field.name].validation_alias)
                ]
                rejected = (attempt % 10 < 9 and rejected) or random.sample(fields, min(1, len(fields)))
            if (attempt + 1) % _CLEAR_INTERVAL == 0:
                # A model validator names no field, so the search rarely gets many fields right at once.
                for fewer in _clear_optional(values, random.sample(fields, len(fields))):
                    with suppress(Exception):
                        return _build_object(node, fewer)
        raise CannotGenerate(f"{_NEVER_VALID} ({cls.__name__}: {problem}); `Field(examples=[...])` helps")

    def _candidate(self, node: types.Type, name: str, *, is_retry: bool) -> Any:
        """Generate a value within the limits that pydantic has for a type. A retry may be one of the usual formats."""
        limits, random = dict[str, Any](), self._random
        while isinstance(node, types.Metadata | types.UnionType):
            for rule in rules_of(node.annotation) if isinstance(node, Validated) else ():
                limits |= {key: value for key in _LIMITS if (value := getattr(rule, key, None)) is not None}
            node = node.type if isinstance(node, types.Metadata) else random.choice(node.types)
        low, high = limits.get("ge", limits.get("gt")), limits.get("le", limits.get("lt"))
        if is_retry and random.random() < 0.5:
            return random.choice(
                limits.get("examples") or _USUAL_VALUES.get(type(node), _USUAL_VALUES[types.StrType])
            )
        if "uuid_version" in limits:
            return UUID(int=limits["uuid_version"] << 76 | 2 << 62 | random.randrange(1, 4))
        if is_retry and (low, high) != (None, None) and not isinstance(node, types.IntType | types.NoneType):
            return _between(low, high)
        if pattern := limits.pop("pattern", None):
            return matching_text(
                getattr(pattern, "pattern", pattern), random, repeats=3 + limits.get("min_length", 0)
            )
        known = {key: value for key, value in limits.items() if hasattr(node, key)}
        return self.generate(msgspec.structs.replace(node, **known) if known else node, name)

    def _fields(self, fields: Sequence[types.Field]) -> dict[str, Any]:
        """Generate values for all required fields and most optional ones."""
        return {
            field.name: self.generate(field.type, field.name)
            for field in fields
            if field.required or self._random.random() < 0.8
        }

    def _known_or(self, kind: type, generate_new: Callable[[], Any]) -> Any:
        """Return a known value of type `kind` some of the time, and otherwise `other()`."""
        known, random = self._known, self._random
        if self._ties and kind in (int, float):
            return generate_new()
        if random.random() < _LATEST_PROBABILITY and kind in known.results:
            return known.results[kind][-1]
        for share, values in ((0.2, known.results), (0.35, known.keys), (0.15, known.constants)):
            if random.random() < share and kind in values:
                return random.choice(values[kind])
        return generate_new()

    def _integer(self) -> int:
        if self._ties:
            return 1
        chance, random = self._random.random(), self._random
        if chance < self._edge_probability:
            return random.choice(_ODD_NUMBERS)
        return random.choice(self._small if chance < 0.7 else _AMOUNTS)

    def _number(
        self, node: types.IntType | types.FloatType, kind: type, generate_default: Callable[[], Any]
    ) -> Any:
        """Generate a number within the bounds of its annotation."""
        value, step = self._known_or(kind, generate_default), node.multiple_of or 1
        minimum = node.ge if node.ge is not None else None if node.gt is None else node.gt + step
        maximum = node.le if node.le is not None else None if node.lt is None else node.lt - step
        if (minimum is not None and value < minimum) or (maximum is not None and value > maximum):
            value = (
                minimum
                if maximum is None or (minimum is not None and self._random.random() < 0.5)
                else maximum
            )
        return kind(value if node.multiple_of is None else value // step * step)

    def _text(self, name: str) -> str:
        if self._random.random() < self._edge_probability:
            return self._random.choice(_ODD_TEXTS)
        candidates = next((texts for part, texts in _TEXTS_FOR.items() if part in name.lower()), self._names)
        return self._random.choice(candidates)

    def _new_text(self, name: str) -> str:
        text = self._text(name)
        return f"{text}{self._random.randrange(1000)}" if text in self._names else text

    def _sized(
        self, node: types.StrType | types.BytesType | types.ByteArrayType, value: Any, fill: Any
    ) -> Any:
        """Pad or truncate a string to the length limits of its annotation."""
        return (value + fill * ((node.min_length or 0) - len(value)))[: node.max_length]

    def _length(self, node: types.CollectionType | types.DictType) -> int:
        length = (
            self._random.choice((1, 1, 2, 2, 3, 4)) if self._random.random() > self._edge_probability else 0
        )
        return min(max(length, node.min_length or 0), length if node.max_length is None else node.max_length)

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
            case _:  # a class that saves itself may lose an offset
                return moment if moment.hour == _MOMENT.hour else moment.astimezone(_WEST)


def _build_object(node: PydanticClass, values: Mapping[str, Any]) -> Any:
    cls = classes_of(node)[0]
    return cls(*values.values()) if is_root_model(cls) else build_from_fields(node, values)


def _clear_optional(values: dict[str, Any], fields: Iterable[types.Field]) -> Iterator[dict[str, Any]]:
    """Yield copies of `values`, each with one more field left to its default or set to None."""
    for field in fields:
        if field.default is not msgspec.NODEFAULT or field.default_factory in (list, dict, set):
            values = {name: value for name, value in values.items() if name != field.name}
            yield values
        elif type(None) in classes_of(field.type):
            values = values | {field.name: None}
            yield values


def _between(low: Any, high: Any) -> Any:
    """Return a number, date or duration between two limits, of which one may be None."""
    step = dt.timedelta(days=1) if isinstance(high if low is None else low, dt.date | dt.timedelta) else 1
    return high - step if low is None else low + step if high is None else low + (high - low) / 2


def _wide_limit(node: types.IntType, name: str) -> int | None:
    """Return the max value of a parameter that takes integers above 2**53, or None for other parameters."""
    maximum = node.le if node.lt is None else node.lt - 1
    if maximum is None:
        return 2**62 if _WIDE_UNITS.intersection(name.lower().split("_")) else None
    return maximum if maximum > 2**53 else None


def _by_type(values: Iterable[object]) -> dict[type, list[Any]]:
    by_type: dict[type, list[Any]] = {}
    for value in values:
        same_type = by_type.setdefault(type(value), [])
        if value not in same_type:
            same_type.append(value)
    return by_type


def _constants(machine: type[Machine]) -> Iterator[object]:
    """Yield the short strings and small integers in a class's methods, and in the globals that the methods use."""
    for cls in machine.__mro__:
        if cls.__module__.partition(".")[0] in _LIBRARY_PACKAGES:
            continue
        # A class has a function whose constants are the names of its annotations.
        members = [member for name, member in vars(cls).items() if not name.startswith("__annotate")]
        functions = [as_written(getattr(member, "function", member)) for member in members]
        for function in functions:
            # A class with tables also has functions of raftlog.
            if isinstance(function, FunctionType) and not str(function.__module__).startswith("raftlog."):
                names = [function.__globals__.get(name) for name in function.__code__.co_names]
                yield from _usable([*_constants_of(function.__code__, function.__doc__), *names])


def _constants_of(code: CodeType, doc: str | None) -> Iterator[object]:
    for value in code.co_consts:
        if isinstance(value, CodeType):
            yield from _constants_of(value, None)
        elif isinstance(value, tuple | frozenset):
            yield from sorted(value, key=repr)
        elif value != doc:
            yield value


def _usable(values: Iterable[object]) -> Iterator[object]:
    """Yield the constants that make plausible arguments, each integer together with its two neighbors."""
    for value in values:
        if type(value) is int and 1 < abs(value) <= MAX_CONSTANT:
            yield from (value - 1, value, value + 1)
        elif (
            type(value) is str
            and 0 < len(value) <= _MAX_CONSTANT_LENGTH
            and value.isprintable()
            and " " not in value
        ):
            yield value


def _initial_keys(machine: Machine) -> Iterator[object]:
    """Yield a few keys of each dict and table, and the parts of a table's compound keys."""
    state = access_to(machine)
    yield from _keys(state.values())
    for keys in state.sample_row_keys():
        yield from leaves_of([key for key in keys if not isinstance(key, str | int | bytes)])


def _keys(state: Mapping[str, object]) -> Iterator[object]:
    """Yield a few keys of each dict in a state, such as account names."""
    for value in state.values():
        if isinstance(value, dict):
            yield from (key for key in list(value)[:_MAX_KEPT] if isinstance(key, str | int | bytes))
            yield from _keys({str(key): inner for key, inner in list(value.items())[:3]})


def leaves_of(value: Any) -> Iterator[object]:
    """Yield the scalars in a result or state, except None, booleans and enums. Only a collection's last items count."""
    match value:
        case None | bool() | Enum():
            return
        case dict():
            for key, inner in list(value.items())[-_MAX_KEPT:]:
                yield from (*leaves_of(key), *leaves_of(inner))
        case list() | tuple():
            for inner in value[-_MAX_KEPT:]:
                yield from leaves_of(inner)
        case set() | frozenset():
            yield from leaves_of(in_order(value))
        case _ if (names := field_names(type(value))) or isinstance(value, msgspec.Struct):
            yield from leaves_of([getattr(value, name) for name in names])
        case _:
            yield value
