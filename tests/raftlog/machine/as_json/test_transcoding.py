"""A result that is converted without its models has the JSON that its form writes."""

import datetime as dt
import enum
import math
from random import Random
from typing import Annotated, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import Field

from raftlog import RenamedFrom
from raftlog.machine.as_json.json_form import form_of
from raftlog.machine.as_json.transcoding import transcoder_of
from raftlog.machine.values.codec import RESULTS, codec_of
from raftlog.machine.values.type_tree import type_tree
from tests.raftlog.machine.values.support import KATHMANDU, MOMENT, Season

Tone = enum.StrEnum("Tone", "LOW HIGH")
MOMENTS = [
    MOMENT,
    MOMENT.replace(tzinfo=None),
    MOMENT.replace(year=33, microsecond=120_000, tzinfo=KATHMANDU),
]
MOMENTS += [MOMENT.replace(microsecond=1, tzinfo=dt.timezone(-dt.timedelta(minutes=30)))]
PLAIN = [
    (int, [0, -(2**53) + 1]),
    (pydantic.PositiveInt, [7]),
    (Annotated[str, pydantic.AfterValidator(str.lower)], ["a"]),
    (float, [-0.0, 2.0, 1e-7, 1e300]),
    (bool, [True]),
    (str, ["", '茶"\n']),
    (dt.datetime, MOMENTS),
    (dt.date, [dt.date(33, 1, 2)]),
    (UUID, [UUID(int=2**127 + 10)]),
    (Literal["sí", "no"], ["sí"]),
    (Season, list(Season)),
    (Tone, list(Tone)),
]
UNUSUAL = [
    (int, [2**53, True]),
    (float, [0, math.nan, -math.inf]),
    (str, [None]),
    (dt.datetime, [MOMENT.astimezone(ZoneInfo("Europe/Paris")), "2030-01-31T12:00:00+00:00"]),
    (tuple[float, ...], [(1,)]),
    (bytes, [b"a", b"\xff"]),
    (Annotated[int, msgspec.Meta(extra={"unit": "ms"})], [5000]),
    (Annotated[int, pydantic.PlainSerializer(str)], [1]),
    (pydantic.SecretStr, [pydantic.SecretStr("a")]),
]
CUSTOMS = [
    lambda: {"a": Field(serialization_alias="A")},
    lambda: {"a": Field(exclude=True)},
    lambda: {"a": Field(exclude_if=lambda _: True)},
    lambda: {"model_config": {"ser_json_temporal": "seconds"}},
    lambda: {"model_config": {"extra": "allow", "use_enum_values": True}},
    lambda: {"mask": pydantic.field_serializer("a")(lambda self, value: "***")},
    lambda: {"whole": pydantic.model_serializer(lambda self: "***")},
    lambda: {"more": pydantic.computed_field(property(lambda self: 1), return_type=int)},
    lambda: {"_hidden": 1},
]


def generate(random, depth, unusual):
    """Return an annotation and a value. `unusual` is the share of parts whose JSON msgspec does not write."""
    if not depth:
        annotation, values = random.choice(UNUSUAL if random.random() < unusual else PLAIN)
        return annotation, random.choice(values)
    (first, one), (second, other) = generate(random, depth - 1, unusual), generate(random, 0, unusual)
    match random.randrange(8) if depth != 1 else None:
        case 0:
            return list[first], [one, one]
        case 1:
            return tuple[first, second], (one, other)
        case 2:
            return dict[str, first], {"z": one, "a": one}
        case 3:
            return first | None, random.choice([one, None])
    body = {"__annotations__": {"a": first, "größe": second}, "größe": other, "__module__": __name__}
    if random.random() < unusual:
        body |= random.choice(CUSTOMS)()
    if random.random() < unusual / 4:
        body["__annotations__"]["a"] = Annotated[first, RenamedFrom("former")]
    cls = type(pydantic.BaseModel)("Row", (pydantic.BaseModel,), body)
    return cls, cls.model_construct(a=one, **random.choice([{}, {"größe": other}]))


@pytest.mark.parametrize("unusual", [0, 0.2])
@pytest.mark.parametrize("seed", range(4))
def test_the_json_is_that_of_the_form(seed, unusual):
    random = Random(seed)
    for _ in range(50):
        annotation, value = generate(random, random.randint(1, 3), unusual)
        codec = codec_of(tree := type_tree(annotation), RESULTS)
        text = transcoder_of(tree)(body := codec.encode(value))
        if text is not None or not unusual:
            assert text == msgspec.json.encode(form_of(annotation).write(codec.decode(body))), annotation


@pytest.mark.parametrize("custom", range(len(CUSTOMS)))
@pytest.mark.parametrize("is_nested", [False, True])
def test_each_customization_holds_for_each_type_of_field(custom, is_nested):
    for annotation, values in PLAIN:
        body = {"__annotations__": {"a": annotation}, "__module__": __name__} | CUSTOMS[custom]()
        value = type(pydantic.BaseModel)("Row", (pydantic.BaseModel,), body)(a=values[0])
        if is_nested:
            value = pydantic.create_model("Page", rows=list[type(value)])(rows=[value])
        codec = codec_of(tree := type_tree(type(value)), RESULTS)
        expected = msgspec.json.encode(form_of(type(value)).write(codec.decode(data := codec.encode(value))))
        assert transcoder_of(tree)(data) in (None, expected), annotation


def test_a_wrapper_is_not_read_as_a_field():
    class Box(pydantic.BaseModel):
        value: dict[str, dict[str, int]]

    body = msgspec.msgpack.encode({"$type": "Box", "value": {"value": {}}})
    assert transcoder_of(type_tree(Box))(body) is None
