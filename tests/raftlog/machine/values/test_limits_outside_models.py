"""Outside pydantic's classes, a validator runs as a check. Every entrance rejects a call that it would change."""

# ruff: noqa: RET504 - how a validator is written is the subject

import copy
import dataclasses
import heapq
from collections import Counter
from datetime import UTC, datetime
from functools import partial, wraps
from itertools import count
from random import Random
from typing import Annotated, NamedTuple, TypedDict

import attrs
import msgspec
import pytest
from pydantic import (
    AfterValidator,
    Base64Str,
    BaseModel,
    BeforeValidator,
    Field,
    HttpUrl,
    Json,
    PlainValidator,
    PositiveInt,
    SecretStr,
    StringConstraints,
    WrapValidator,
    field_validator,
    model_validator,
)

from raftlog import InvalidArgument, Machine, MachineRefused, check_machine, command, encode_call
from raftlog.checks.generate.calls import CallGenerator
from raftlog.machine.as_json.json_form import BadJson
from tests.raftlog.machine.values.conversions import (
    PLAIN,
    Cents,
    Small,
    content,
    from_json,
    from_python,
    holder,
    stored,
    to_cents,
)
from tests.raftlog.machine.values.support import machine_for

SIZES = set()
LIMA = datetime.fromisoformat("2030-01-31T22:00-05:00")


def fail():
    raise ValueError("twice")


def distinct(items):
    seen = set()
    for item in items:
        if item in seen:
            fail()
        seen.add(item)
    return items


def counted(items):
    counts = Counter()
    for item in items:
        counts[item] += 1
    assert len(counts) == len(items)
    return items


def collected(items):
    problems, places = [], {}
    for at, item in enumerate(items):
        if item in places:
            problems.append(f"{item} in {items}")
        places[item] = at
    assert not problems
    return items


def optional(items):
    if items is None:
        return None
    distinct(items)
    return items


def recorded(items):
    SIZES.add(len(items))
    for _ in range(len(set(items)) == len(items)):
        return items
    raise ValueError("twice")


def decorated(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


class Distinct:
    def __call__(self, items):
        self.check(items)
        return items

    def check(self, items):
        distinct(items)
        return items


def checked_by(check, value):
    assert check(value)
    return None if value is None else value


CHECKS = [
    distinct,
    counted,
    collected,
    optional,
    recorded,
    Distinct(),
    Distinct().check,
    partial(checked_by, distinct),
]


def around(items, handler):
    distinct(handler(items))
    return items


def assert_enforced(annotation, valid, *invalid):
    kind = machine_for(annotation)
    assert stored(kind, encode_call(kind.add, valid)) == valid
    for value in invalid:
        with pytest.raises(InvalidArgument):
            kind().add(value)
        with pytest.raises(InvalidArgument):
            encode_call(kind.add, value)
        assert kind().check(kind.add.call.encode(value)).startswith("invalid argument value")


def in_model(cls):
    class Outer(BaseModel, arbitrary_types_allowed=True):
        x: dict[str, list[cls]]

    return Outer


@pytest.mark.parametrize("check", CHECKS, ids=count())
def test_a_check_runs_with_its_limits_however_it_is_written(check):
    annotation = Annotated[list[int], Field(max_length=2), AfterValidator(check)]
    cls = holder("dataclass", annotation)
    assert_enforced(cls, cls([1, 2]), cls([7, 7]), cls([1, 2, 3]))
    assert_enforced(annotation, [1, 2], [7, 7], [1, 2, 3])


@pytest.mark.parametrize("kind", PLAIN)
@pytest.mark.parametrize(
    "rule",
    [AfterValidator(distinct), BeforeValidator(distinct), PlainValidator(distinct), WrapValidator(around)],
    ids=count(),
)
def test_a_check_runs_wherever_it_stands(kind, rule):
    cls = holder(kind, Annotated[list[int], rule])
    valid, invalid = [cls(x=[1, 2])], [cls(x=[7, 7])]
    assert_enforced(list[cls | None], valid, invalid)
    if kind not in ("named", "typed dict"):  # pydantic validates those itself
        outer = in_model(cls)
        assert_enforced(outer, outer(x={"k": valid}), outer(x={"k": invalid}))


def test_validator_methods_are_inherited_unless_overridden():
    class Ordered:
        @model_validator(mode="after")
        def ordered(self):
            assert self.low <= self.high
            return self

    @dataclasses.dataclass
    class Base:
        low: int
        high: int

        @field_validator("low")
        @classmethod
        def limit(cls, value):
            assert value > 0
            return value

    @dataclasses.dataclass
    class Child(Base, Ordered):
        pass

    @dataclasses.dataclass
    class Grandchild(Child):
        @field_validator("high")
        @classmethod
        def limit(cls, value):
            assert value < 9
            return value

    assert_enforced(Child, Child(1, 9), Child(0, 1), Child(2, 1))
    assert_enforced(Grandchild, Grandchild(0, 1), Grandchild(1, 9), Grandchild(2, 1))


def test_a_check_of_an_optional_object_sees_none():
    cls = holder("dataclass", int)
    assert_enforced(
        Annotated[cls | None, AfterValidator(partial(checked_by, lambda item: item is not None))],
        cls(1),
        None,
    )
    assert_enforced(
        Annotated[cls | None, AfterValidator(partial(checked_by, lambda item: item.x))], None, cls(0)
    )
    assert_enforced(Annotated[list[cls] | None, Field(min_length=1)], None, [])


def test_a_wrap_validator_decides_whether_the_limits_apply():
    def unless_unknown(number, inner):
        assert number == -1 or inner(number)
        return number

    cls = holder("dataclass", Annotated[PositiveInt, WrapValidator(unless_unknown)])
    assert_enforced(cls, cls(-1), cls(-2))


@pytest.mark.parametrize(
    "base,decorate",
    [
        (object, dataclasses.dataclass),
        (object, attrs.define),
        (msgspec.Struct, None),
        (NamedTuple, None),
        (TypedDict, None),
    ],
    ids=count(),
)
def test_the_checking_methods_of_a_plain_class_run(base, decorate):
    class Span(base):
        x: int
        end: int

        @field_validator("end")
        @classmethod
        def ordered(cls, end, info):
            assert info.field_name == "end"
            assert info.data["x"] <= end
            return end

        @field_validator("*", mode="before")
        @classmethod
        def lucky(cls, number):
            assert number != 13
            return number

        @model_validator(mode="after")
        def started(self):
            assert content(self)
            return self

    cls = decorate(Span) if decorate else Span
    assert_enforced(cls, cls(x=1, end=2), cls(x=2, end=1), cls(x=1, end=13), cls(x=0, end=1))
    assert from_json(cls, {"x": 1, "end": 2}) == cls(x=1, end=2)
    kind = machine_for(cls)
    assert content(stored(kind, CallGenerator(kind, Random(1)).generate()))


def test_a_method_does_not_check_a_default():
    @dataclasses.dataclass
    class Note:
        text: str | None = None
        tags: list[str] = dataclasses.field(default_factory=list)

        @field_validator("text", "tags")
        @classmethod
        def filled(cls, value):
            assert len(value) > 0
            return value

    assert_enforced(Note, Note(), Note(""))


def extended(items):
    extra = [0]
    items.extend(extra)
    return items


def replaced(items):
    extra = [0]
    items[:] = items + extra
    return items


def doubled(items):
    items = distinct(items) * 2
    return items


def has_start(end, info):
    assert info.data["start"]
    return end


def as_heap(items):
    heapq.heapify(items)
    return items


def assert_rejected(annotation, value, path):
    kind = machine_for(annotation)
    for call in kind().add, partial(encode_call, kind.add):
        with pytest.raises(
            MachineRefused, match=rf"Box.add: {path}: a validator converts .* pydantic.BaseModel"
        ):
            call(value)
    assert "a validator converts" in kind().check(kind.add.call.encode(value))


@pytest.mark.parametrize(
    "annotation,raw",
    [
        (Cents, 12),
        (Small, 12),
        (Annotated[int, PlainValidator(to_cents)], 12),
        (Annotated[int, WrapValidator(lambda value, inner: inner(value) * 100)], 12),
        *(
            (Annotated[list[int], AfterValidator(function)], [2, 1])
            for function in (extended, replaced, doubled, decorated(extended), as_heap)
        ),
        (Annotated[str, AfterValidator(str.lower)], "A"),
        (Annotated[str | None, AfterValidator(lambda text: text or None)], ""),
        (Annotated[int, BeforeValidator(partial(checked_by, lambda text: text.isdigit()))], 1),
        (Annotated[int, AfterValidator(has_start)], 1),
        (Json[str], '"a"'),
        (Base64Str, "WVE9PQ=="),
    ],
    ids=count(),
)
def test_every_entrance_rejects_a_conversion(annotation, raw):
    kind = machine_for(annotation)
    with pytest.raises(MachineRefused, match="value: a validator converts"):
        encode_call(kind.add, copy.copy(raw))
    with pytest.raises(BadJson, match="value: a validator converts"):
        from_json(annotation, raw)
    assert "a validator converts" in kind().check(kind.add.call.encode(raw))
    for name in PLAIN:
        cls = holder(name, annotation)
        with pytest.raises(MachineRefused, match=r"value\.x: a validator converts"):
            machine_for(cls)().add(cls(x=copy.copy(raw)))
        with pytest.raises(BadJson, match=r"value\.x: a validator converts"):
            from_json(cls, {"x": raw})


@pytest.mark.parametrize("kind", ["dataclass", "struct", "attrs"])
def test_a_model_does_not_build_the_plain_objects_in_it(kind):
    outer = in_model(cls := holder(kind, Small))
    assert_rejected(outer, outer(x={"k": [cls(x=1)]}), r"value\.x.*")


@pytest.mark.parametrize(
    "annotation,convert,raw",
    [
        (dict[str, int], lambda ranks: dict(sorted(ranks.items())), {"b": 1, "a": 2}),
        (datetime, lambda at: at.astimezone(UTC), LIMA),
        (list[datetime], lambda times: [at.astimezone(UTC) for at in times], [LIMA]),
    ],
    ids=count(),
)
def test_another_order_or_offset_is_a_conversion(annotation, convert, raw):
    """JSON would store the converted value, and a Python caller's plain object in a model would stay as it is."""
    annotation = Annotated[annotation, AfterValidator(convert)]
    assert from_python(annotation, convert(raw)) == raw
    assert_rejected(annotation, raw, "value")
    outer = in_model(cls := holder("dataclass", annotation))
    assert_rejected(outer, outer(x={"k": [cls(x=raw)]}), r"value\.x.*")


@pytest.mark.parametrize("mode", ["field", "before", "after"])
def test_a_method_of_a_plain_class_must_not_convert(mode):
    @dataclasses.dataclass
    class User:
        name: str

        @field_validator("name")
        @classmethod
        def lower(cls, name):
            return name.lower() if mode == "field" else name

        @model_validator(mode="before")
        @classmethod
        def lower_before(cls, data):
            return {"name": data["name"].lower()} if mode == "before" else data

        @model_validator(mode="after")
        def lower_after(self):
            self.name = self.name.lower() if mode == "after" else self.name
            return self

    assert_enforced(User, User("ann"))
    assert_rejected(User, User("Ann"), "value.*")
    outer = in_model(User)
    assert_rejected(outer, outer.model_construct(x={"k": [User("Ann")]}), "value.*")


def test_check_machine_finds_a_conversion():
    class Till(Machine):
        @command
        def pay(self, amount: Annotated[int, AfterValidator(lambda euros: euros * 100)]) -> None: ...

    with pytest.raises(MachineRefused, match=r"Till\.pay: amount: a validator converts"):
        check_machine(Till)


@pytest.mark.parametrize(
    "annotation,raw,converted",
    [
        (Annotated[str, StringConstraints(strip_whitespace=True, to_lower=True)], " Ann", "ann"),
        (HttpUrl, "HTTPS://example.org", HttpUrl("https://example.org")),
        (SecretStr, "a", SecretStr("a")),
        (PositiveInt, "5", 5),
    ],
    ids=count(),
)
def test_the_types_of_pydantic_convert_alike_in_every_entrance(annotation, raw, converted):
    cls = holder("dataclass", annotation)
    for value in raw, converted:
        assert from_python(annotation, value) == machine_for(annotation)().add(value) == converted
        assert from_python(cls, cls(value)).x == converted
    assert from_json(annotation, raw) == from_json(cls, {"x": raw}).x == converted
