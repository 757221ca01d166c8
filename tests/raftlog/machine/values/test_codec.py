"""Generated values of generated types survive calls, JSON, snapshots, a new process, and the addition of a field."""

import dataclasses
import datetime as dt
import enum
import ipaddress
import subprocess
import sys
from contextlib import suppress
from decimal import Decimal
from itertools import count
from pathlib import Path
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import jsonschema
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from raftlog import (
    Context,
    Event,
    Kind,
    Machine,
    MachineError,
    Result,
    command,
    decode_result,
    encode_call,
    query,
)
from raftlog.checks.generate.calls import CallGenerator
from raftlog.machine.command_catalog import decode_catalog, encode_catalog, unknown_part
from raftlog.machine.event import EventBuffer
from raftlog.machine.invalid_defaults import lenient_decoder
from raftlog.machine.json_calls import arguments_form, read_arguments
from raftlog.machine.json_form import Components, form_of
from raftlog.machine.older_json import decode_arguments
from raftlog.machine.values.object_fields import field_names
from raftlog.machine.values.ordered_sets import PLAIN, in_order
from raftlog.server.console.machine_page import forms_of

Size = enum.Enum("Size", "SMALL LARGE")
Season = enum.Enum("Season", {"ÉTÉ": "été", "冬": "冬"})
Feature = enum.Flag("Feature", "SCREEN WHITEBOARD")
MOMENT = dt.datetime(2030, 1, 31, 12, tzinfo=dt.UTC)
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
    (dt.datetime, [MOMENT, MOMENT.replace(tzinfo=None)]),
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
                    (str, lambda _: "k") if in_model else inner(is_key=True),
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
        parts = [(exact(key), exact(value[key])) for key in in_order(value)]
    elif isinstance(value, list | tuple | set | frozenset):
        parts = [*map(exact, in_order(value) if isinstance(value, set | frozenset) else value)]
    else:
        parts = value
    return PLAIN.get(type(value), type(value)).__name__, parts


def snapshot(machine):
    return list(machine.write(machine.capture()))


def check_seed(seed):
    annotation, make = Types(seed).any(3)
    box, value = machine_for(annotation)(), make(Random(seed))
    kind = type(box)

    body = encode_call(kind.add, value)
    assert box.check(body) is None
    assert unknown_part(decode_catalog(encode_catalog(kind)), body) is None
    assert exact(decode_result(kind.add, box.apply(body, Context()))) == exact(value)
    with pytest.raises(MachineError) as rejected:
        decode_result(kind.reject, box.query(encode_call(kind.reject, value)))
    assert exact(rejected.value.value) == exact(value)
    events = EventBuffer("box", kind.emits)
    events.add_event(kind.emits[0](value), "", 1, 0, Context().level)
    assert exact(lenient_decoder(kind.emits[0])(events.rows[0].body).value) == exact(value)

    form, components = form_of(annotation), Components()
    text = msgspec.json.encode({"value": form.write(value)})
    assert exact(read_arguments(kind.add, text)[0]) == exact(value)
    for is_input in (True, False):
        schema = {**form.schema(components, is_input=is_input), "components": {"schemas": components.schemas}}
        jsonschema.Draft202012Validator(schema).validate(msgspec.json.decode(text)["value"])

    assert box.check(CallGenerator(kind, Random(seed)).generate()) is None

    assert forms_of(kind)["add"].fields

    restored = kind()
    restored.restore(snapshot(box), 1)
    assert snapshot(restored) == snapshot(box)
    assert kind._attributes.difference(box, restored) is None

    annotation, make = Types(seed, added=True).any(3)
    upgraded = machine_for(annotation)()
    upgraded.restore(snapshot(box), 1)
    upgraded.apply(body, Context())
    assert exact(upgraded.values) == exact([make(Random(seed))] * 2)


@pytest.mark.parametrize("seed", range(120))
def test_a_value_survives(seed):
    check_seed(seed)


def unusual_machine(seed):
    """Return a class with unusual names, those names, and a value for its argument, state, result, error and event.

    Each place has a type of its own, because defining a command already encodes the names in its arguments.
    """
    types = Types(seed)
    annotations, makers = zip(*(types.any(2, only="record") for _ in range(5)), strict=True)
    values = [make(Random(seed)) for make in makers]
    names = method, alias, parameter, attribute, error, reason, event, field = [
        types.name() for _ in range(8)
    ]
    scope = {**globals(), "types": annotations, "values": values}
    source = f"""
class {error}(MachineError):
    {reason}: types[3]

@dataclasses.dataclass
class {event}:
    {field}: types[4] | None = None

class Caja(Machine, emits=[{event}]):
    {attribute}: tuple[types[1], ...] = ()

    @command(aliases=["{alias}"], errors=[{error}])
    def {method}(self, {parameter}: types[0]) -> types[2]:
        if self.{attribute}:
            raise {error}(values[3])
        self.{attribute} = (values[1],)
        return values[2]
"""
    exec(source, scope)  # noqa: S102 - parameters get their names only from source
    return scope["Caja"], names, values


def write_everything(seed):
    kind, (name, alias, parameter, *_), values = unusual_machine(seed)
    box, method, events = kind(), getattr(kind, name), EventBuffer("box", kind.emits)
    body = encode_call(method, values[0])
    former = body.replace(msgspec.msgpack.encode(name), msgspec.msgpack.encode(alias), 1)
    result, error = (box.apply(body, Context()).body for _ in range(2))
    events.add_event(kind.emits[0](values[4]), "", 1, 0, Context().level)
    text = msgspec.json.encode({parameter: arguments_form(method).members[parameter].form.write(values[0])})
    older = None
    with suppress(TypeError):  # the older JSON form lacks some types
        older = msgspec.json.encode(values[:1]) if method.call.is_native else text
    return seed, (body, former, result, error, events.rows[0].body, snapshot(box), text, older)


def read_everything(seed, encoded):
    body, former, result, error, event, chunks, text, older = encoded
    kind, (name, _, parameter, attribute, _, reason, _, field), values = unusual_machine(seed)
    box, method = kind(), getattr(kind, name)
    box.restore(chunks, 1)
    arrived = [
        getattr(method.call.decode(body), parameter),
        *getattr(box, attribute),
        decode_result(method, Result(Kind.OK, result)),
        getattr(method.call.decode_error(error), reason),
        getattr(lenient_decoder(kind.emits[0])(event), field),
        getattr(method.call.decode_any_name(former), parameter),
        decode_arguments(method, older)[0] if older else values[0],
        *read_arguments(method, text),
    ]
    assert exact(arrived) == exact(values + values[:1] * 3)


@pytest.mark.medium
def test_a_value_survives_in_a_process_that_has_never_encoded_it():
    seeds = range(40)
    batch = msgspec.msgpack.encode([write_everything(seed) for seed in seeds])
    child = subprocess.run([sys.executable, __file__], input=batch, capture_output=True, check=False)
    assert child.stdout.split() == [b"%d" % seed for seed in seeds], child.stderr.decode()


if __name__ == "__main__":
    for row in msgspec.msgpack.decode(sys.stdin.buffer.read()):
        read_everything(*row)
        sys.stdout.write(f"{row[0]}\n")
