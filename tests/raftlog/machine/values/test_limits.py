"""pydantic's classes convert a value once, wherever it enters. Only the limits on the output apply afterwards."""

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
    PlainValidator,
    PositiveInt,
    StringConstraints,
    TypeAdapter,
)

from raftlog import InvalidArgument, Kind, Result, encode_call
from raftlog.checks.call_source import call_source
from raftlog.checks.generate.calls import CallGenerator
from raftlog.extend import decode_result
from raftlog.machine.as_json.json_form import BadJson
from raftlog.server.console.machine_page import _arguments, forms_of
from raftlog.server.console.page import ConsolePage
from tests.raftlog.machine.values.conversions import (
    CONVERSIONS,
    Small,
    content,
    from_json,
    from_python,
    holder,
    stored,
    to_cents,
)
from tests.raftlog.machine.values.support import machine_for


def not_multiple(factor, number):
    if number % factor == 0:
        raise ValueError("a multiple")
    return number


@pytest.mark.parametrize("kind", ["model", "pydantic"])
@pytest.mark.parametrize("annotation,raw,converted", CONVERSIONS, ids=count())
def test_a_field_is_converted_when_its_class_is_built(kind, annotation, raw, converted):
    cls = holder(kind, annotation)
    assert from_python(dict[str, list[cls | None]], {"k": [cls(x=raw)]})["k"][0].x == converted
    assert from_python(cls, {"x": raw}).x == from_json(cls, {"x": raw}).x == converted
    assert machine_for(cls)().add(cls(x=raw)).x == converted


@pytest.mark.parametrize("outer", ["pydantic", "model"])
@pytest.mark.parametrize("inner", ["pydantic", "typed dict"])
def test_nested_json_is_converted_once(outer, inner):
    cls = holder(outer, list[holder(inner, Small, "Inner")])
    assert content(from_json(cls, {"x": [{"x": 12}]}).x[0]) == 1200
    with pytest.raises(ValueError, match="less than or equal to 20"):
        from_json(cls, {"x": [{"x": 21}]})


@pytest.mark.parametrize(
    "annotation,invalid",
    [
        (PositiveInt, 0),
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


@pytest.mark.parametrize("place", ["key", "value", "nested"])
def test_the_objects_in_a_converted_dict_keep_their_limits(place):
    cls = holder("dataclass", PositiveInt)
    annotation, make = {
        "key": (dict[cls, int], lambda item: {item: 0}),
        "value": (dict[str, cls], lambda item: {"k": item}),
        "nested": (list[dict[str, tuple[cls, ...]]], lambda item: [{"k": (item,)}]),
    }[place]
    outer = holder("model", Annotated[annotation, AfterValidator(lambda items: items.copy())], "Outer")
    assert from_python(outer, outer(x=make(cls(1)))).x == make(cls(1))
    with pytest.raises(InvalidArgument, match="greater than 0"):
        from_python(outer, outer(x=make(cls(0))))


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


@pytest.mark.parametrize(
    "annotation",
    [
        PositiveInt,
        Annotated[PositiveInt, BeforeValidator(to_cents)],
        Annotated[int, AfterValidator(to_cents), Field(gt=0)],
    ],
    ids=count(),
)
def test_a_changed_model_keeps_the_limits_that_no_validator_follows(annotation):
    class Price(BaseModel):
        x: annotation
        _seen: int = 0

    with pytest.raises(InvalidArgument, match="greater than 0") as raised:
        from_python(Price, Price(x=1).model_copy(update={"x": -1}))
    assert raised.value.path == "value.x"


@pytest.mark.parametrize("rule", [AfterValidator, BeforeValidator, PlainValidator])
def test_no_entrance_runs_a_validator_of_a_built_object_again(rule):
    runs = []

    def note(value):
        runs.append(value)
        return value

    class Order(BaseModel):
        x: Annotated[int, rule(note)]
        noted = pydantic.model_validator(mode="after")(note)

    order = Order(x=1)
    assert from_python(Order, order) == machine_for(Order)().add(order) == order
    assert len(runs) == 2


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


@pytest.mark.parametrize("base", [ByField, ByModel, ByHook])
def test_a_converting_method_lifts_the_limits_that_it_may_have_broken(base):
    decorate = pydantic.dataclasses.dataclass
    hints = {
        "password": Annotated[str, Field(max_length=4)],
        "age": pydantic.create_model("Age", x=PositiveInt),
    }
    methods = {name: member for name, member in vars(base).items() if name not in ("__dict__", "__weakref__")}
    cls = decorate(type("SignUp", (), methods | {"__annotations__": hints}))
    value = TypeAdapter(cls).validate_python({"password": "abc", "age": {"x": 1}})
    assert from_python(cls, value).password == "abc".ljust(9, "#")
    with pytest.raises(BadJson, match="at most 4"):
        from_json(cls, {"password": "abcde", "age": {"x": 1}})
    value.age.x = 0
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


@pytest.mark.parametrize("kind", ["model", "pydantic"])
def test_a_generated_call_is_converted_once_and_its_source_repeats_it(kind):
    cls = holder(kind, Small)
    box = machine_for(cls)
    body = CallGenerator(box, Random(1)).generate()
    value = stored(box, body)
    assert getattr(value, "x", value) in range(100, 2001, 100)
    assert encode_call(box.add.without_conversion(), value) == body
    assert eval(call_source(box, body), {"encode_call": encode_call, "Box": box, "Holder": cls}) == body  # noqa: S307


@pytest.mark.parametrize("kind", ["pydantic", "model"])
def test_a_button_of_the_console_does_not_convert_its_object_again(kind):
    box = machine_for(cls := holder(kind, Small))
    value = TypeAdapter(cls).validate_python({"x": 12})
    button = ConsolePage(None, {}, may_write=True).action("Add", "Add it?", box.add, {"value": value})
    assert _arguments(box.add, forms_of(box)["add"], button.action.given, {}) == (value,)
