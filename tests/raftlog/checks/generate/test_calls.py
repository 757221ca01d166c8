"""Random calls that `check_machine` makes of a state machine: their arguments fit the annotations."""

import datetime as dt
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from random import Random
from typing import Annotated, Literal, NamedTuple
from uuid import UUID

import msgspec
import pytest

from raftlog import Machine, StateMachine, command, encode_call, query
from raftlog.checks.generate.calls import CallGenerator
from raftlog.checks.generate.values import CannotGenerate
from raftlog.machine.result import Kind, Result
from raftlog.machine.values.serialization import encode_result, split_call


class Colour(Enum):
    RED = "red"
    BLUE = "blue"


class Point(NamedTuple):
    x: int
    y: float


@dataclass
class Line:
    item: str
    count: int = 1

    def __post_init__(self) -> None:
        if self.count < 0:
            raise ValueError("a negative count")


class Card(msgspec.Struct, tag=True):
    number: str


class Cash(msgspec.Struct, tag=True):
    coins: list[int]


class Everything(Machine):
    calls: int = 0

    @command
    def plain(self, a: int, b: float, c: str, d: bytes, e: bool, f: None, g: int | None = None) -> None: ...

    @command
    def times(self, a: dt.datetime, b: dt.date, c: dt.time, d: dt.timedelta, e: Decimal, f: UUID) -> None: ...

    @command
    def chosen(self, a: Colour, b: Literal["x", 3], c: Annotated[int, msgspec.Meta(ge=5, le=6)]) -> None: ...

    @command
    def nested(self, a: Line, b: Point, c: Card | Cash, d: list[Line], e: tuple[str, ...]) -> None: ...

    @command
    def keyed(self, a: dict[str, list[int]], b: tuple[int, str], c: dict[UUID, Line]) -> None: ...

    @query
    def find(self, a: str) -> int:
        return self.calls


def test_every_kind_of_argument_is_drawn_and_fits() -> None:
    calls, machine = CallGenerator(Everything, Random(1)), Everything()
    bodies = [calls.generate() for _ in range(500)]
    assert {split_call(each)[0] for each in bodies} == {"plain", "times", "chosen", "nested", "keyed"}
    assert [machine.check(each) for each in bodies] == [None] * 500
    assert {method.name for method, _ in (calls.generate_any() for _ in range(100))} >= {"find", "plain"}


def test_equal_seeds_draw_equal_calls() -> None:
    one, two, other = (CallGenerator(Everything, Random(seed)) for seed in (5, 5, 6))
    first = [one.generate() for _ in range(50)]
    assert first == [two.generate() for _ in range(50)]
    assert first != [other.generate() for _ in range(50)]


class Vouchers(Machine):
    left: dict[str, int]

    def __init__(self) -> None:
        self.left = {"first": 90}

    @command
    def issue(self, cents: int) -> str:
        return "V-1" if cents > 5000 else "V-2"

    @command
    def redeem(self, code: str) -> bool:
        return code in self.left


def test_answers_keys_and_constants_are_used_again() -> None:
    calls = CallGenerator(Vouchers, Random(1))
    calls.add_result(encode_call(Vouchers.issue, 1), Result(Kind.OK, encode_result("answered")))
    drawn = {split_call(calls.generate())[1] for _ in range(500)}
    assert {"answered", "first", 5000, 5001} <= drawn


def test_a_type_that_cannot_be_drawn_is_named() -> None:
    class Codes(Machine):
        @command
        def use(self, code: Annotated[str, msgspec.Meta(pattern="(?=a)b")]) -> None: ...

    with pytest.raises(
        CannotGenerate, match=r"'code' of Codes.use cannot be drawn, as it is a text with the patt"
    ):
        CallGenerator(Codes, Random(1))


def test_a_machine_that_takes_bytes_has_nothing_to_draw() -> None:
    with pytest.raises(CannotGenerate, match=r"StateMachine takes bytes.*write the calls yourself"):
        CallGenerator(StateMachine, Random(1))
