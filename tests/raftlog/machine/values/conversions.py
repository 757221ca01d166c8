"""Converters, the classes that hold them, and calls that store their values."""

from decimal import Decimal
from typing import Annotated

import msgspec
import pydantic
from pydantic import (
    AfterValidator,
    BeforeValidator,
    Field,
    Json,
    PlainValidator,
    PositiveInt,
    StringConstraints,
    WrapValidator,
)

from raftlog import Context, encode_call
from raftlog.extend import decode_result
from raftlog.machine.as_json.json_calls import read_arguments
from tests.raftlog.machine.values.support import Types, machine_for
from tests.support.logs import snapshot


def to_cents(euros):
    if Decimal(euros) > 100:
        raise ValueError("too much")
    return round(Decimal(euros) * 100)


Cents = Annotated[int, BeforeValidator(to_cents)]
Small = Annotated[int, Field(gt=0, le=20), AfterValidator(to_cents)]
CONVERSIONS = [
    (Cents, "12.50", 1250),
    (Small, 12, 1200),
    (Annotated[PositiveInt, AfterValidator(lambda debit: -100 * debit)], 12, -1200),
    (Annotated[int, Field(ge=1), AfterValidator(lambda page: page - 1)], 1, 0),
    (Annotated[int, PlainValidator(to_cents)], 12, 1200),
    (Annotated[int, Field(le=20), WrapValidator(lambda value, inner: inner(value) * 100)], 12, 1200),
    (Annotated[str, StringConstraints(to_lower=True, pattern="^[A-Z][a-z]+$")], "Ann", "ann"),
    (Annotated[str, StringConstraints(to_lower=True, pattern="^[^a-z]+$")], "ANN", "ann"),
    (Json[list[int]], "[1]", [1]),
    (pydantic.Base64Str, "WVE9PQ==", "YQ=="),
    (Annotated[list[int], Field(max_length=1), AfterValidator(lambda items: items * 2)], [1], [1, 1]),
]
PLAIN = ["dataclass", "struct", "attrs", "named", "typed dict"]


def holder(kind, annotation, name="Holder"):
    return Types(0).record(kind, name, {"x": annotation})


def content(value):
    return value["x"] if isinstance(value, dict) else value.x


def stored(kind, body):
    """Return a call's argument after the node's check and a snapshot. The result must be equal."""
    box, restored = kind(), kind()
    assert box.check(body) is None
    result = decode_result(kind.add, box.apply(body, Context()))
    restored.restore(snapshot(box), 1)
    assert restored.values == [result]
    return result


def from_python(annotation, value):
    kind = machine_for(annotation)
    return stored(kind, encode_call(kind.add, value))


def from_json(annotation, data):
    kind = machine_for(annotation)
    return stored(kind, kind.add.call.encode(*read_arguments(kind.add, msgspec.json.encode({"value": data}))))
