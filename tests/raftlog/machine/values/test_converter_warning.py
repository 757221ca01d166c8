"""A check runs wherever it stands. A converter outside pydantic's classes gets one warning, and runs at most once."""

# ruff: noqa: RET504 - how a validator is written is the subject

import dataclasses
import datetime as dt
import heapq
import warnings
from collections import Counter
from functools import partial, wraps
from itertools import count
from random import Random
from typing import Annotated, NamedTuple, TypedDict

import attrs
import msgspec
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    Field,
    PlainValidator,
    PositiveInt,
    StringConstraints,
    WrapValidator,
    field_validator,
    model_validator,
)

from raftlog import ConverterWarning, InvalidArgument, encode_call
from raftlog.checks.generate.calls import CallGenerator
from raftlog.machine.json_calls import read_arguments
from tests.raftlog.machine.values.conversions import (
    CONVERSIONS,
    PLAIN,
    Small,
    content,
    from_json,
    from_python,
    holder,
    stored,
)
from tests.raftlog.machine.values.support import machine_for

SIZES = set()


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


def define(annotation):
    """Return a state machine for a type, and the subjects of the warnings for its command."""
    with warnings.catch_warnings(record=True, action="always") as caught:
        kind = machine_for(annotation)
    assert all(each.category is ConverterWarning and each.filename.endswith("support.py") for each in caught)
    subjects = [str(each.message).partition(" may convert")[0] for each in caught]
    return kind, [subject for subject in subjects if "Box.reject" not in subject]


def assert_enforced(annotation, valid, *invalid):
    kind, subjects = define(annotation)
    assert subjects == []
    assert stored(kind, encode_call(kind.add, valid)) == valid
    for value in invalid:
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
    plain, model = holder("dataclass", annotation), holder("model", annotation)
    for cls, build in (plain, plain), (model, model.model_construct):
        assert_enforced(cls, build(x=[1, 2]), build(x=[7, 7]), build(x=[1, 2, 3]))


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


def only_text(value):
    assert isinstance(value, str)
    return value


@pytest.mark.parametrize(
    "annotation,raw,converted",
    [
        *CONVERSIONS,
        *(
            (Annotated[list[int], Field(max_length=1), AfterValidator(function)], [1], function([1]))
            for function in (
                extended,
                replaced,
                doubled,
                decorated(extended),
                lambda items: distinct([*items, 0]),
            )
        ),
        (Annotated[list[int], AfterValidator(decorated(distinct))], [1], [1]),
        (Annotated[str, AfterValidator(str.lower)], "A", "a"),
        (Annotated[str, StringConstraints(strip_whitespace=True)], " a", "a"),
        (Annotated[str | None, AfterValidator(lambda text: None if text == "" else text)], "", None),
        (Annotated[int, BeforeValidator(len), BeforeValidator(only_text)], "abc", 3),
    ],
    ids=count(),
)
def test_a_converter_gets_one_warning_and_the_remedy_ends_it(annotation, raw, converted):
    assert define(list[annotation])[1] == ["parameter 'value' of Box.add"]
    kind, subjects = define(cls := holder("dataclass", annotation))
    assert subjects == ["field 'x' of Holder"]
    assert stored(kind, encode_call(kind.add, cls(converted))).x == converted
    for remedy in "pydantic", "model":
        kind, subjects = define(cls := holder(remedy, annotation))
        assert subjects == []
        [from_http] = read_arguments(kind.add, msgspec.json.encode({"value": {"x": raw}}))
        for body in (
            encode_call(kind.add, cls(x=raw)),
            kind.add.call.encode(cls(x=raw)),
            kind.add.call.encode(from_http),
        ):
            assert stored(kind, body).x == converted


@pytest.mark.parametrize("kind", PLAIN)
def test_the_warning_names_a_nested_field_and_its_remedy(kind):
    cls = holder(kind, Small)
    remedy = "@pydantic.dataclasses.dataclass" if kind == "dataclass" else "Make Holder a pydantic.BaseModel"
    with pytest.warns(ConverterWarning, match=f"field 'x' of Holder .*{remedy}") as caught:
        machine_for(tuple[cls, holder("struct", cls | None, "Outer")])
    assert len(caught) == 1
    if kind != "typed dict":
        assert define(in_model(cls))[1] == ([] if kind == "named" else ["field 'x' of Holder"])


def test_the_methods_that_do_not_run_are_named():
    @dataclasses.dataclass
    class User:
        name: str
        age: int
        role: str

        @field_validator("name")
        @classmethod
        def lower(cls, name):
            return name.lower()

        @field_validator("role")
        @classmethod
        def allowed(cls, role, info):
            assert role in info.context
            return role

        @model_validator(mode="before")
        @classmethod
        def confirmed(cls, data):
            assert "confirm" in data
            return data

    kind, subjects = define(User)
    assert subjects == ["field 'name' of User", "field 'role' of User", "validator 'confirmed' of User"]
    assert define(in_model(User))[1] == subjects
    assert stored(kind, encode_call(kind.add, User("Ann", 1, ""))).name == "Ann"


def has_start(end, info):
    assert info.data["start"]
    return end


def as_heap(items):
    heapq.heapify(items)
    return items


@pytest.mark.parametrize(
    "annotation,value",
    [
        (Annotated[list[int], AfterValidator(as_heap)], [2, 1]),
        (Annotated[dt.date, BeforeValidator(only_text)], dt.date(2030, 1, 31)),
        (Annotated[int, BeforeValidator(only_text)], 1),
        (Annotated[int, BeforeValidator(partial(checked_by, lambda text: text.isdigit()))], 1),
        (Annotated[int, AfterValidator(has_start)], 1),
    ],
    ids=count(),
)
def test_a_presumed_check_that_converts_or_needs_raw_input_warns_at_the_call(annotation, value):
    cls = holder("dataclass", annotation)
    with pytest.warns(ConverterWarning, match="field 'x' of Holder") as caught:
        assert from_python(cls, cls(value)).x == value
    assert len(caught) == 1
