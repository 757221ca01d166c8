"""The drafts and shortcuts of codecs change no bytes, values or errors, also for wrong values and damaged data."""

import copy
import dataclasses
import datetime as dt
import re
from random import Random
from typing import Annotated, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from msgspec.msgpack import decode, encode

from raftlog.machine.values import codec
from raftlog.machine.values.object_fields import field_names, set_field
from raftlog.machine.values.type_tree import UnsupportedType, type_tree
from tests.raftlog.machine.values.support import KATHMANDU, MOMENT, Types

USES = [
    codec.ARGUMENTS,
    codec.RESULTS,
    codec.SORTED_RESULTS,
    codec.STATE,
    codec.STATE._replace(takes_fields=True),
    codec.ARGUMENTS._replace(takes_any_default=False, is_like_msgspec=True),
]
PARIS = MOMENT.astimezone(ZoneInfo("Europe/Paris"))
STRAYS = [None, True, 0, 1.0, -(2**63), 2**64, "", "a", "\ud800", b"a", (), (1,), [], {}, MOMENT, PARIS]
STRAYS += [float("nan"), "2030-01-31T12:00:00Z", ["a", "c"], {"a": 1}, msgspec.UNSET]
USUAL = [
    (int, [0, 2**63 - 1]),
    (float, [0, 0.0, 1.5]),
    (str, ["", "a"]),
    (dt.datetime, [MOMENT, MOMENT.replace(tzinfo=None), MOMENT.astimezone(KATHMANDU), PARIS]),
    (dt.time, [MOMENT.timetz(), PARIS.timetz()]),
    (int | float | str | None, [None, 0, 1.0, "a"]),
    (float | bool, [0, 0.5, True]),
    (Literal["a", 1] | None, ["a", 1]),
    (tuple[float, ...], [(), (1,)]),
    (Annotated[list[int], msgspec.Meta(max_length=1)], [[], [0]]),
    (Annotated[dict[str, float], msgspec.Meta(min_length=1)], [{"a": 1}]),
]


class TypesWithDefaults(Types):
    """Also generates classes with defaults, which may break their annotations, and unions of tagged structs."""

    def any(self, depth, **options):
        if options.get("is_key") or self.random.random() < 0.4:
            return super().any(depth, **options)
        if not depth or self.random.random() < 0.2:
            annotation, values = self.random.choice(USUAL)
            return annotation, lambda random: copy.copy(random.choice(values))
        if options.get("in_model") or self.random.random() < 0.8:
            return self.with_defaults(depth, self.random.choice(["model", "model", "dataclass"]), True)
        kind = self.random.choice(["named", "struct", "array"])
        (first, make_first), (second, make) = (self.with_defaults(depth, kind, False) for _ in range(2))
        return first | second | None, lambda random: random.choice([make_first, make])(random)

    def with_defaults(self, depth, kind, in_model):
        parts = {name: self.any(depth - 1, in_model=in_model) for name in "abc"}
        defaults = {}
        for name in "abc"[self.random.randrange(4) :]:
            default = (
                parts[name][1](self.random) if self.random.random() < 0.8 else self.random.choice(STRAYS[:8])
            )
            defaults[name] = default if isinstance(default, str | int | float | tuple | dt.date) else None
        body = {"__annotations__": {name: part[0] for name, part in parts.items()}, "__module__": __name__}
        base = {"model": pydantic.BaseModel, "dataclass": object}.get(kind, msgspec.Struct)
        options = {"tag": True, "array_like": kind == "array"} if base is msgspec.Struct else {}
        if kind == "named":
            cls = NamedTuple(self.name(), body["__annotations__"].items())
        else:
            cls = type(base)(self.name(), (base,), body | defaults, **options)
        cls = dataclasses.dataclass(cls) if kind == "dataclass" else cls

        def make(random):
            given = [
                name for name in parts if name not in defaults or kind == "named" or random.random() < 0.5
            ]
            return getattr(cls, "model_construct", cls)(**{name: parts[name][1](random) for name in given})

        return cls, make


def damaged(value, random):
    """Return a copy of a value or of untyped data, in which one part is replaced, added or left out."""
    names = field_names(type(value))
    if random.random() < 0.15 or not (names or (isinstance(value, list | dict) and value)):
        return random.choice(STRAYS)
    value = copy.copy(value)
    if names:
        name = random.choice(names)
        set_field(value, name, damaged(getattr(value, name), random))
        return value
    key = random.choice(list(value) if isinstance(value, dict) else range(len(value)))
    match random.randrange(6):
        case 0:
            del value[key]
        case 1 if isinstance(value, dict):
            value[random.choice(["z", "$type", "$defaulted"])] = random.choice([["a", "b", "c"], "a", None])
        case 1:
            value.append(value[key])
        case _:
            value[key] = damaged(value[key], random)
    return value


def described(value):
    """Return everything that can be observed of a decoded value."""
    if isinstance(value, pydantic.BaseModel):
        parts = [vars(value), value.model_fields_set, value.__pydantic_extra__, value.__pydantic_private__]
    elif names := field_names(type(value)):
        parts = [getattr(value, name) for name in names]
    elif isinstance(value, dict | list | tuple | set | frozenset):
        parts = value.items() if isinstance(value, dict) else value
    else:
        return repr(value)
    return type(value), [*map(described, parts)]


def outcome(function, value):
    try:
        return function(value)
    except Exception as error:  # noqa: BLE001 - errors are compared too
        return re.sub(r"at 0x\w*", "", f"{type(error).__name__}: {error}")


def outcomes(module, tree, make, seed):
    """Return what the codecs of a type make of right and wrong values, and of right and damaged data."""
    random, found = Random(seed), []
    for use in USES:
        each = module.codec_of(tree, use)
        for value in [make(random), make(random), *(damaged(make(random), random) for _ in range(4))]:
            found.append(data := outcome(each.encode, value))
            if isinstance(data, bytes):
                others = [outcome(lambda data: encode(damaged(decode(data), random)), data) for _ in range(3)]
                inputs = [data, data[:-1], *(other for other in others if isinstance(other, bytes))]
                found += [described(outcome(each.decode, data)) for data in inputs]
    return found


def generate(seed):
    """Return a supported annotation, and a function that makes its values."""
    types = TypesWithDefaults(seed)
    while True:
        try:
            annotation, make = types.any(3)
            type_tree(annotation), make(Random(seed))
        except UnsupportedType, pydantic.ValidationError:
            continue
        return annotation, make


@pytest.mark.parametrize("seed", range(60))
def test_the_rules_alone_give_the_same_outcomes(seed, monkeypatch):
    annotation, make = generate(seed)
    monkeypatch.setattr(codec, "_SKIPS_AFTER_FAILURE", 0)
    fast = outcomes(codec, type_tree(annotation), make, seed)

    monkeypatch.setattr(codec._Compound, "_reader", (None, None))
    monkeypatch.setattr(codec._Field, "shortcuts", ())
    monkeypatch.setattr(codec, "_unchanged_classes", lambda codecs: frozenset())
    assert fast == outcomes(codec, type_tree(annotation), make, seed)


@dataclasses.dataclass(frozen=True)
class Point:
    x: int


@pytest.mark.parametrize("container", [list, tuple, frozenset, dict])
@pytest.mark.parametrize(
    "item, make", [(int, int), (Point, Point), (tuple[Point, int], lambda x: (Point(x), x))]
)
def test_a_draft_keeps_the_length_limits_of_every_container(container, item, make):
    annotation = container[{tuple: (item, ...), dict: (int, item)}.get(container, item)]
    limited = Annotated[annotation, msgspec.Meta(min_length=1, max_length=2)]
    for length in range(4):
        items = [make(number) for number in range(length)]
        value = dict(enumerate(items)) if container is dict else container(items)
        data = codec.codec_of(type_tree(annotation), codec.ARGUMENTS).encode(value)
        found = outcome(codec.codec_of(type_tree(limited), codec.ARGUMENTS).decode, data)
        assert found == value if length in (1, 2) else "length" in found, length


def test_usual_rows_need_no_call_for_each_field(monkeypatch):
    class Part(pydantic.BaseModel):
        name: str
        made: dt.datetime
        weight: float | None = None

    @dataclasses.dataclass
    class Order:
        number: int
        parts: list[tuple[str, Part | None]]

    monkeypatch.setattr(codec._Record, "_split", None)
    rows = [Order(1, [("a", Part(name="a", made=MOMENT)), ("b", None)])]
    encoded, plain = [], codec._Field.plain
    monkeypatch.setattr(
        codec._Field, "plain", lambda self, value: encoded.append(self.name) or plain(self, value)
    )
    each = codec.codec_of(type_tree(list[Order]), codec.STATE)
    assert each.decode(each.encode(rows)) == rows
    assert encoded == ["parts"]


def test_a_hook_runs_once_if_a_later_field_is_unusual():
    runs = []

    @dataclasses.dataclass
    class Hooked:
        def __post_init__(self):
            runs.append(1)

    @dataclasses.dataclass
    class Row:
        first: Hooked
        labels: dict[str, set[int]] = None

    each = codec.codec_of(type_tree(Row), codec.STATE)
    assert each.decode(encode({"first": {}, "labels": None})).labels is None
    assert runs == [1]
