"""A value is converted once, whatever holds it and wherever it enters. Only the rules for output apply afterwards."""

import dataclasses
from decimal import Decimal
from functools import partial
from itertools import count
from random import Random
from typing import Annotated

import msgspec
import pydantic
import pytest
from pydantic import (
    AfterValidator,
    BaseModel,
    BeforeValidator,
    Field,
    Json,
    PositiveInt,
    StringConstraints,
    TypeAdapter,
    WrapValidator,
)

from raftlog import InvalidArgument, Kind, Result, decode_result, encode_call
from raftlog.checks.call_source import call_source
from raftlog.checks.generate.calls import CallGenerator
from raftlog.machine.json_calls import read_arguments
from raftlog.machine.json_form import BadJson
from raftlog.machine.older_json import decode_arguments
from raftlog.server.console.machine_page import _arguments, forms_of
from raftlog.server.console.page import ConsolePage
from tests.raftlog.machine.values.conversions import (
    CONVERSIONS,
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

pytestmark = pytest.mark.filterwarnings("ignore::raftlog.ConverterWarning")


def not_multiple(factor, number):
    if number % factor == 0:
        raise ValueError("a multiple")
    return number


@pytest.mark.parametrize("kind", [*PLAIN, "model", "pydantic"])
@pytest.mark.parametrize("annotation,raw,converted", CONVERSIONS, ids=count())
def test_a_field_is_converted_from_json_but_not_in_a_built_object(kind, annotation, raw, converted):
    cls = holder(kind, annotation)
    built = cls(x=converted if kind in PLAIN else raw)
    if kind == "typed dict":  # a dict is raw input, unless a built object holds it
        outer = holder("dataclass", cls, "Outer")
        assert from_python(outer, outer(built)).x == built
        built = cls(x=raw)
    assert content(from_python(dict[str, list[cls | None]], {"k": [built]})["k"][0]) == converted
    assert content(from_json(cls, {"x": raw})) == converted


@pytest.mark.parametrize("annotation,raw,converted", CONVERSIONS, ids=count())
def test_a_bare_argument_is_raw_input(annotation, raw, converted):
    assert from_python(list[annotation], [raw]) == [from_json(annotation, raw)] == [converted]


@pytest.mark.parametrize("read", [read_arguments, decode_arguments])
@pytest.mark.parametrize("outer", ["dataclass", "pydantic", "model"])
@pytest.mark.parametrize("inner", ["dataclass", "pydantic", "typed dict"])
def test_nested_json_is_converted_once(read, outer, inner):
    cls = holder(outer, list[holder(inner, Small, "Inner")])
    assert content(from_json(cls, {"x": [{"x": 12}]}, read).x[0]) == 1200
    with pytest.raises(ValueError, match="less than or equal to 20"):
        from_json(cls, {"x": [{"x": 21}]}, read)


def test_a_value_that_only_one_side_of_a_converter_can_have_is_recognized():
    cls = holder("dataclass", Cents)
    assert from_python(cls, cls("12.50")) == cls(1250)
    assert from_python(cls, {"x": 12}) == cls(1200)
    assert from_python(Json[list[int]], [1]) == [1]
    assert from_python(Annotated[list[str], BeforeValidator(lambda text: text.split())], ["a"]) == ["a"]
    with pytest.raises(InvalidArgument):
        from_python(Json[list[PositiveInt]], [0])


@pytest.mark.parametrize(
    "annotation,invalid",
    [
        (PositiveInt, 0),
        (Small, -5),
        (Annotated[float, Field(gt=0), AfterValidator(partial(round, ndigits=2))], 0.0),
        (Annotated[int | None, Field(ge=1), WrapValidator(lambda value, inner: inner(value))], -1),
        (Annotated[PositiveInt, BeforeValidator(to_cents)], 0),
        (Annotated[int, AfterValidator(to_cents), Field(gt=0)], 0),
        (Annotated[PositiveInt, AfterValidator(partial(not_multiple, 2))], -1),
        (Annotated[PositiveInt, AfterValidator(partial(not_multiple, 2))], 2),
        (Annotated[str, StringConstraints(to_lower=True, pattern="^[A-Z]+$")], "a b"),
        (Annotated[str, Field(pattern=r"^(?=.*\d)")], "abc"),
        (Annotated[Decimal, Field(gt=0)], Decimal("Infinity")),
    ],
    ids=count(),
)
def test_the_limits_of_an_object_that_nothing_has_validated_are_enforced(annotation, invalid):
    cls = holder("dataclass", annotation)

    class Outer(BaseModel, regex_engine="python-re"):
        items: Annotated[list[cls], AfterValidator(lambda items: items[::-1])]

    for value in (cls(invalid), Outer(items=[cls(invalid)])):
        with pytest.raises(InvalidArgument):
            from_python(type(value), value)


@pytest.mark.parametrize(
    "annotation,value",
    [
        (Annotated[Decimal, Field(description="A limit")], Decimal("Infinity")),
        (Annotated[list[Decimal], Field(max_length=1)], [Decimal("-Infinity")]),
        (Annotated[str, Field(pattern=r"^(?=.*\d)")], "abc1"),
    ],
)
def test_a_valid_value_is_accepted(annotation, value):
    cls = holder("dataclass", annotation)
    assert from_python(annotation, value) == from_json(annotation, value) == value
    assert from_python(cls, cls(value)).x == value


def test_a_changed_model_keeps_the_sign_of_a_converted_field():
    cls = holder("model", Small)
    with pytest.raises(InvalidArgument, match="greater than 0") as raised:
        from_python(cls, cls(x=1).model_copy(update={"x": -1}))
    assert raised.value.path == "value.x"


class ByField:
    @pydantic.field_validator("password")
    @classmethod
    def hashed(cls, password):
        return password.ljust(9, "#")


class ByModel:
    @pydantic.model_validator(mode="after")
    def hashed(self):
        assert "#" not in self.password
        self.hash()
        return self

    def hash(self):
        self.password = self.password.ljust(9, "#")


class ByHook:
    def __post_init__(self):
        self.password = self.password.ljust(9, "#")


@pytest.mark.parametrize(
    "decorate,base",
    [
        *((pydantic.dataclasses.dataclass, base) for base in (ByField, ByModel, ByHook)),
        *((dataclasses.dataclass, base) for base in (ByField, ByModel)),
    ],
    ids=count(),
)
def test_a_converting_method_lifts_only_the_limits_of_its_field(decorate, base):
    hints = {"password": Annotated[str, Field(max_length=4)], "age": PositiveInt}
    methods = {name: member for name, member in vars(base).items() if name not in ("__dict__", "__weakref__")}
    cls = decorate(type("SignUp", (), methods | {"__annotations__": hints}))
    value = TypeAdapter(cls).validate_python({"password": "abc", "age": 1})
    assert from_python(cls, value).password == "abc".ljust(9, "#")
    with pytest.raises(BadJson, match="at most 4"):
        from_json(cls, {"password": "abcde", "age": 1})
    value.age = 0
    with pytest.raises(InvalidArgument, match="age"):
        from_python(cls, value)


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_a_validator_in_the_style_of_pydantic_1_is_a_converter():
    class Price(BaseModel):
        cents: int = Field(le=20)
        convert = pydantic.validator("cents")(to_cents)

    assert from_python(Price, Price(cents=12)).cents == 1200


@pytest.mark.parametrize("base", [object, msgspec.Struct])
def test_a_hook_does_not_convert_a_result_again(base):
    class Receipt(base):
        cents: int
        notes: list[str]

        def __post_init__(self):
            self.cents *= 100
            self.notes.append("paid")

    add = machine_for(dataclasses.dataclass(Receipt) if base is object else Receipt).add
    assert decode_result(add, Result(Kind.OK, add.call.encode_result(Receipt(12, [])))) == Receipt(12, [])


@pytest.mark.parametrize("kind", ["bare", "dataclass", "pydantic"])
def test_a_generated_call_is_converted_once_and_its_source_repeats_it(kind):
    cls = Small if kind == "bare" else holder(kind, Small)
    box = machine_for(cls)
    body = CallGenerator(box, Random(1)).generate()
    value = stored(box, body)
    assert getattr(value, "x", value) in range(100, 2001, 100)
    assert encode_call(box.add.without_conversion(), value) == body
    assert eval(call_source(box, body), {"encode_call": encode_call, "Box": box, "Holder": cls}) == body  # noqa: S307


@pytest.mark.parametrize("kind", ["dataclass", "pydantic", "model"])
def test_a_button_of_the_console_does_not_convert_its_object_again(kind):
    box = machine_for(cls := holder(kind, Small))
    value = TypeAdapter(cls).validate_python({"x": 12})
    button = ConsolePage(None, {}, may_write=True).action("Add", "Add it?", box.add, {"value": value})
    assert _arguments(box.add, forms_of(box)["add"], button.action.given, {}) == (value,)
