"""Values survive the JSON form, match its schemas, and bad input names its place."""

import enum
import json
import math
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Literal, TypedDict

import jsonschema
import msgspec
import pydantic
import pytest

from raftlog.machine.as_json.json_form import BadJson, Components, form_of, parse_json
from tests.support.varied import Card, Cash, Line, Mixed, Order, Point, Size


class Rights(enum.Flag):
    READ = 1
    WRITE = 2


@dataclass
class Lax:
    priority: int = None


@dataclass
class Checked:
    low: int

    def __post_init__(self):
        assert self.low < 5, "too high"


ORDER = Order([Line("tea", 2, Size.LARGE)], Cash(Decimal("1.50")), b"\xff", {"text": "é"})
FORMS = [
    (bytes, b"true", "true"),
    (bytes, b"\xff\x00", {"base64": "/wA="}),
    (bytes, b"\xed\xa0\x80", {"base64": "7aCA"}),
    (int, 2**53 - 1, 2**53 - 1),
    (int, -(2**53), "-9007199254740992"),
    (int, 2**64 - 1, "18446744073709551615"),
    (float, -math.inf, "-Infinity"),
    (float, math.nan, "NaN"),
    (float, 0.1, 0.1),
    (Rights, Rights.READ | Rights.WRITE, 3),
    (Lax, Lax(), {"priority": None}),
    (Point, Point(1, 2.5), {"x": 1, "y": 2.5}),
    (Card | Cash, Card("7"), {"type": "card", "number": "7"}),
    (dict[int, str], {2: "a", 10: "b"}, {"2": "a", "10": "b"}),
    (dict[Size, int], {Size.LARGE: 1}, {"large": 1}),
    (dict[bytes, int], {b"\xff": 1}, [{"key": {"base64": "/w=="}, "value": 1}]),
    (Literal["a", 3], 3, 3),
    (int | str, "12", "12"),
    (int | str, 2**60, {"$type": "int", "value": str(2**60)}),
    (int | float, 2.0, 2.0),
    (float | str, math.inf, {"$type": "float", "value": "Infinity"}),
    (Point | dict[str, int], {"x": 1}, {"$type": "dict[str, int]", "value": {"x": 1}}),
    (Point | dict[str, int], {"$type": 1}, {"$type": "dict[str, int]", "value": {"$type": 1}}),
    (bytes | dict[str, str], {"base64": ""}, {"$type": "dict[str, str]", "value": {"base64": ""}}),
    (
        Order,
        ORDER,
        {
            "lines": [{"item": "tea", "count": 2, "size": "large", "tags": []}],
            "payment": {"type": "cash", "amount": "1.50"},
            "receipt": {"base64": "/w=="},
            "notes": {"text": "é"},
        },
    ),
]


def check_round_trip(annotation, value):
    form = form_of(annotation)
    text = msgspec.json.encode(form.write(value))
    assert repr(form.read(parse_json(text))) == repr(value)
    for is_input in (True, False):
        components = Components()
        schema = form.schema(components, is_input=is_input)
        jsonschema.validate(json.loads(text), {**schema, "components": {"schemas": components.schemas}})
    return json.loads(text)


@pytest.mark.parametrize("annotation, value, expected", FORMS, ids=lambda value: repr(value)[:30])
def test_a_value_has_its_form_and_returns_unchanged(annotation, value, expected):
    assert check_round_trip(annotation, value) == expected


def test_dates_and_nested_keys_return_unchanged():
    data = {
        "id": "00000000-0000-0000-0000-000000000001",
        "at": "2030-01-31T12:00:00Z",
        "span": "PT90S",
        "mode": "b",
        "cell": "NaN",
        "pair": [True, "x"],
        "by_number": {"-1": "NaN"},
        "by_point": [{"key": {"x": 1, "y": 0.0}, "value": ""}],
    }
    assert check_round_trip(Mixed, form_of(Mixed).read(parse_json(json.dumps(data).encode()))) == data


@pytest.mark.parametrize(
    "annotation, text, value",
    [
        (int, "1.8e15", 1_800_000_000_000_000),
        (int, "9007199254740993", 2**53 + 1),
        (int, '"7"', 7),
        (Decimal, "0.10000000000000000001", Decimal("0.10000000000000000001")),
        (bytes, '{"base64": "_w\\n"}', b"\xff"),
        (str, '\ufeff"\\ud83d\\ude00"', "\U0001f600"),
        (Card, '{"number": "7"}', Card("7")),
    ],
)
def test_input_may_have_other_spellings(annotation, text, value):
    assert form_of(annotation).read(parse_json(text.encode())) == value


@pytest.mark.parametrize(
    "annotation, text, message",
    [
        (
            Order,
            '{"lines": [{"item": "a", "cont": 1}]}',
            "lines[0].cont: unknown field; expected item, count",
        ),
        (Order, '{"lines": []}', "payment: missing"),
        (Order, '{"lines": [], "payment": {"number": "7"}}', 'payment.type: expected one of "card", "cash"'),
        (Card, '{"type": "cash", "number": "7"}', 'type: expected "card", got "cash"'),
        (Line, '{"item": "a", "count": 100}', "count: expected int <= 99"),
        (Line, '{"item": "a", "size": []}', 'size: expected one of "small", "large", got an array'),
        (Line, '{"item": "a", "item": "b"}', 'the key "item" twice'),
        (Line, '{"\\ud800": 1}', "\\ud800: unknown field"),
        (Checked, '{"low": 9}', "not a valid Checked: AssertionError: too high"),
        (Point, "[1, 2]", "expected an object, got an array"),
        (int, "true", "expected an integer, got true"),
        (int, "1.5", "expected an integer, got 1.5"),
        (int, "1e999999999", "does not fit into 64 bits"),
        (int, "9" * 5000, "too many digits"),
        (float, "NaN", 'write NaN as the string "NaN"'),
        (float, "1e999", "too large"),
        (str, '"\\ud800"', "lone surrogate \\ud800"),
        (bytes, '"\\udc00"', "lone surrogate"),
        (bytes, '{"base64": "a*"}', "base64: not valid base64"),
        (dict[int, int], '{"1": 1, "01": 2}', "two keys are equal"),
        (list[int], "[" * 200_000, "nested too deeply"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_bad_input_names_its_place_and_cause(annotation, text, message):
    with pytest.raises(BadJson) as raised:
        form_of(annotation).read(parse_json(text.encode()))
    assert message in str(raised.value)
    assert str(raised.value).encode()


def test_an_object_keeps_the_order_of_its_keys():
    text = b'{"b":{},"a":{"10":1,"9":2}}'
    for annotation in (dict[str, dict[int, int]], Any, TypedDict("Both", {"a": Any, "b": Any})):
        form = form_of(annotation)
        assert msgspec.json.encode(form.write(form.read(parse_json(text)))) == text


@pytest.mark.parametrize(
    "number, written",
    [(math.nan, "NaN"), (math.inf, "Infinity"), (-math.inf, "-Infinity"), (1.7e308, 1.7e308)],
)
@pytest.mark.parametrize("count", [1, 0xCB7FF0, 2**64])
def test_a_float_that_json_lacks_is_a_string_in_a_model_too(number, written, count):
    class Reading(pydantic.BaseModel):
        count: int
        values: dict[str, list[float]]

    data = form_of(list[Reading]).write([Reading(count=count, values={"a": [0.5, number]})])
    assert data == [{"count": count, "values": {"a": [0.5, written]}}]


@pytest.mark.parametrize("blob, written", [(b"a", "a"), (b"\xff", {"base64": "/w=="})])
def test_a_model_never_writes_such_a_float_as_null(blob, written):
    class Inner(pydantic.BaseModel):
        anything: Any

    class Sample(pydantic.BaseModel):
        typed: float
        untyped: dict[str, Any]
        inner: Inner
        blob: bytes

    sample = Sample(
        typed=math.inf, untyped={"a": [math.nan, 0.5, None]}, inner=Inner(anything=-math.inf), blob=blob
    )
    expected = {
        "typed": "Infinity",
        "untyped": {"a": ["NaN", 0.5, None]},
        "inner": {"anything": "-Infinity"},
        "blob": written,
    }
    assert form_of(Sample).write(sample) == expected
    assert form_of(list[Sample | None]).write([sample]) == [expected]
