"""Generated types and values, and state machines that store them."""

import dataclasses
import datetime as dt
import enum
import ipaddress
from decimal import Decimal
from itertools import count
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
from typing_extensions import TypedDict

from raftlog import Event, Machine, MachineError, command, query
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import PLAIN, in_order

Size = enum.Enum("Size", "SMALL LARGE")
Season = enum.Enum("Season", {"ÉTÉ": "été", "冬": "冬"})
Feature = enum.Flag("Feature", "SCREEN WHITEBOARD")
MOMENT = dt.datetime(2030, 1, 31, 12, tzinfo=dt.UTC)
KATHMANDU = dt.timezone(dt.timedelta(hours=5, minutes=45))
LEAVES = [
    (int, [0, -1, 2**62]),
    (pydantic.PositiveInt, [1, 7]),
    (float, [0.5, 2.0]),
    (bool, [True, False]),
    (str, ["", "1", "2030-01-31", "$type", "茶"]),
    (bytes, [b"", b"a"]),
    (Decimal, [Decimal("1.50")]),
    (UUID, [UUID(int=3)]),
    (Size, list(Size)),
    (Feature, [Feature(0), Feature.SCREEN, Feature(3)]),
    (Literal["a", "b"], ["a", "b"]),
    (Literal["sí", "いいえ"], ["sí", "いいえ"]),
    (Season, list(Season)),
    (dt.date, [MOMENT.date()]),
    (dt.datetime, [MOMENT, MOMENT.replace(tzinfo=None), MOMENT.replace(year=2031, tzinfo=KATHMANDU)]),
    (dt.timedelta, [dt.timedelta(seconds=90)]),
    (Path, [Path("a/b"), Path("/")]),
    (ZoneInfo, [ZoneInfo("Europe/Paris")]),
    (ipaddress.IPv4Address, [ipaddress.IPv4Address("192.0.2.1")]),
    (ipaddress.IPv6Network, [ipaddress.IPv6Network("2001:db8::/32")]),
    (pydantic.HttpUrl, [pydantic.HttpUrl("https://example.org/a")]),
    (Annotated[str, msgspec.Meta(max_length=3)], ["abc"]),
]
JSON = [None, 1, 1.5, "a", [True, {}], {"$type": "int", "value": 1}, {"b": [], "a": None}]
STEMS = ["c", "crédito", "größe", "цена", "数量", "𠮷"]
"""The beginnings of names, in each of CPython's representations of a string."""


class Types:
    """Generates pairs of an annotation and a function that makes its values. `added` gives each class a new field."""

    def __init__(self, seed, *, added=False):
        self.random, self.numbers, self.added = Random(seed), count(), added
        self.seed = seed

    def name(self):
        """Return a name that no other seed has, so that handling one type prepares nothing for another."""
        return f"{self.random.choice(STEMS)}{self.seed}_{next(self.numbers)}"

    def any(self, depth, *, is_key=False, in_model=False, only=None):
        def inner(**options):
            return self.any(depth - 1, **{"is_key": is_key, "in_model": in_model, **options})

        kinds = ["leaf", "tuple", "frozenset", "record", "record", "optional"]
        kinds += ["list", "set", "dict", "json"] * (not is_key)
        # pydantic's own JSON cannot tell all alternatives apart, and has only simple keys.
        kinds += ["union", "union"] * (not in_model)
        match (only or self.random.choice(kinds)) if depth else "leaf":
            case "leaf":
                leaf, values = self.random.choice(LEAVES)
                return leaf, lambda random: random.choice(values)
            case "json":
                return Any, lambda random: msgspec.to_builtins(random.choice(JSON))
            case "list" | "set" | "frozenset" as name:
                cls = {"list": list, "set": set, "frozenset": frozenset}[name]
                item, make = inner(is_key=cls is not list)
                return cls[item], lambda random: cls(make(random) for _ in range(random.randrange(3)))
            case "dict":
                (key, make_key), (item, make) = (
                    (str, lambda random: random.choice("kza")) if in_model else inner(is_key=True),
                    inner(),
                )
                return dict[key, item], lambda random: {make_key(random): make(random) for _ in range(2)}
            case "tuple":
                (first, make_first), (second, make) = inner(), inner()
                return tuple[first, second], lambda random: (make_first(random), make(random))
            case "optional" | "union" as name:
                parts = [inner(), inner() if name == "union" else (None, lambda _: None)]
                return parts[0][0] | parts[1][0], lambda random: random.choice(parts)[1](random)
            case _:
                kinds = ["dataclass", "model", "pydantic"] + ["typed dict"] * (not is_key)
                kind = self.random.choice(kinds + ["struct", "attrs", "named"] * (not in_model))
                name = self.name()
                is_pydantic = in_model or kind in ("model", "pydantic")
                second = name if is_pydantic or self.random.random() < 0.7 else "b"
                second += " -.$" * (kind == "typed dict")
                parts = {field: inner(in_model=is_pydantic) for field in ("a", second)}
                cls = self.record(kind, name.title(), {field: hint for field, (hint, _) in parts.items()})
                return cls, lambda random: cls(**{field: make(random) for field, (_, make) in parts.items()})

    def record(self, kind, name, hints):
        if kind in ("typed dict", "named"):
            return TypedDict(name, hints) if kind == "typed dict" else NamedTuple(name, hints.items())
        body = {"__annotations__": hints, "__module__": __name__}
        if self.added:
            hints["new"] = frozenset[str]
            body["new"] = (
                pydantic.Field(default_factory=frozenset) if kind in ("model", "pydantic") else frozenset()
            )
        if base := {"model": pydantic.BaseModel, "struct": msgspec.Struct}.get(kind):
            renamed = {"a": self.name()}
            if kind == "struct":
                options = [{"rename": renamed}, {"tag": self.name(), "tag_field": f"género{self.seed}"}]
            else:
                options = [{"alias_generator": lambda key: renamed.get(key, key), "populate_by_name": True}]
            return type(base)(name, (base,), body, frozen=True, **self.random.choice([{}, *options]))
        decorators = {"dataclass": dataclasses.dataclass, "pydantic": pydantic.dataclasses.dataclass}
        return decorators.get(kind, attrs.define)(type(name, (), body), frozen=True)


def machine_for(annotation):
    class Stored(Event):
        value: annotation

    class Rejected(MachineError):
        value: annotation

    class Box(Machine, emits=[Stored]):
        values: list[annotation]

        def __init__(self):
            self.values = []

        @command
        def add(self, value: annotation) -> annotation:
            self.values.append(value)
            return value

        @query(errors=[Rejected])
        def reject(self, value: annotation) -> None:
            raise Rejected(value)

    return Box


def exact(value):
    """Return a form of a value that is equal only if all nested types are equal too."""
    if names := field_names(type(value)):
        parts = [exact(getattr(value, name)) for name in names]
    elif isinstance(value, dict):
        parts = [(exact(key), exact(value[key])) for key in value]
    elif isinstance(value, list | tuple | set | frozenset):
        parts = [*map(exact, in_order(value) if isinstance(value, set | frozenset) else value)]
    else:
        parts = (value, value.utcoffset()) if isinstance(value, dt.datetime) else value
    return PLAIN.get(type(value), type(value)).__name__, parts
