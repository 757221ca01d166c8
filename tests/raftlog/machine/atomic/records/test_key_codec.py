"""Encoded keys sort as Python sorts the keys."""

import datetime as dt
import enum
import itertools
import math
import random
import struct
from decimal import Decimal, localcontext
from typing import NamedTuple
from uuid import UUID

import pytest

from raftlog import Machine, Table, check_machine, command, query
from raftlog.machine.atomic.records.key_codec import key_codec
from raftlog.machine.values.type_tree import UnsupportedType, type_tree


class Size(enum.IntEnum):
    LARGE = 300
    SMALL = -1


class Seat(NamedTuple):
    row: str
    number: int


TEXTS = ["", "\0", "\0\0", "\0\1", "\1", "a", "a\0", "ab", "b", "ÿ", "\ud800", "\uffff", "\U0010ffff"]
BLOBS = [b"", b"\0", b"\0\1", b"\0\xff", b"a", b"a\xff", b"a\xff\0", b"b", b"\xff", b"\xff\xff"]
NUMBERS = sorted(
    {sign * 2**bits + step for sign in (1, -1) for bits in (0, 7, 8, 16, 63, 200) for step in (-1, 0, 1)}
)
NOON = dt.datetime(2030, 1, 1, 12, tzinfo=dt.UTC)
NAIVE_EDGES = [dt.datetime.min, dt.datetime.max]  # noqa: DTZ901
EDGES = [
    edge.replace(tzinfo=dt.timezone(sign * dt.timedelta(seconds=seconds)))
    for edge in NAIVE_EDGES
    for sign in (1, -1)
    for seconds in (1, 19_800, 86_340, 86_399.999999)
]
KEYS = {
    str: TEXTS,
    bytes: BLOBS,
    int: [*NUMBERS, 2**1016 - 1, 1 - 2**1016],
    bool: [True, False],
    UUID: [UUID(int=n) for n in (2**128 - 1, 2**127, 0, 255, 256)],
    dt.date: [dt.date.max, dt.date.min, NOON.date()],
    dt.datetime: [
        NOON,
        NOON.replace(hour=13, tzinfo=dt.timezone(dt.timedelta(hours=5))),
        NOON.replace(year=1900),
        *EDGES,
    ],
    tuple[dt.datetime, bool]: [(edge, True) for edge in NAIVE_EDGES],
    Size: list(Size),
    Seat: list(itertools.starmap(Seat, itertools.product(TEXTS, (-1, 0, 256)))),
    tuple[bytes, ...]: [key for length in range(3) for key in itertools.product(BLOBS, repeat=length)],
    tuple[tuple[bytes, int], str]: list(itertools.product(itertools.product(BLOBS, (0, 1)), TEXTS[:3])),
}


@pytest.mark.parametrize("kind", KEYS, ids=str)
def test_keys_come_back_in_pythons_order(kind):
    table = Table[kind, int](dict.fromkeys(KEYS[kind], 0))
    assert list(table) == sorted(KEYS[kind])
    assert {type(key) for key in table} == {type(KEYS[kind][0])}


@pytest.mark.parametrize("kind", [str, bytes, Seat, tuple[bytes, ...]], ids=str)
def test_prefixes_and_partial_bounds(kind):
    table, keys = Table[kind, int](dict.fromkeys(KEYS[kind], 0)), sorted(KEYS[kind])
    for part in {key[:length] for key in keys for length in range(3)}:
        assert list(dict(table.range(prefix=part))) == [key for key in keys if key[: len(part)] == part]
        assert list(dict(table.range(part))) == [key for key in keys if key >= part]


@pytest.mark.parametrize("kind", [int | str, str | None, tuple[str, float | None], frozenset[int]], ids=str)
def test_other_keys_are_rejected(kind):
    with pytest.raises(UnsupportedType, match="cannot sort"):
        key_codec(type_tree(kind))


def test_a_lookup_finds_what_a_dict_finds():
    table = Table[Size, str](model := {Size.LARGE: "large"})
    numbers = Table[int, str](model)
    for key in (300, 300.0, Decimal(300), 300.5, float("nan"), "300", None, Size.SMALL):
        assert table.get(key) == numbers.get(key) == model.get(key)
    with pytest.raises(TypeError, match="not '300'"):
        numbers["300"] = ""


@pytest.mark.parametrize("stored, other", list(itertools.permutations((NOON, NOON.replace(tzinfo=None)))))
def test_a_range_does_not_compare_naive_and_aware_datetimes(stored, other):
    for kind, key, bound in (
        (dt.datetime, stored, other),
        (tuple[str, dt.datetime], ("a", stored), ("a", other)),
    ):
        table = Table[kind, int]({key: 1})
        assert list(table.range(key)) == [(key, 1)]
        with pytest.raises(TypeError, match="time zone"):
            table.range(bound)


def random_float(rng):
    number = struct.unpack(">d", rng.randbytes(8))[0]
    edges = 0.0, -0.0, math.inf, -math.inf, 5e-324, -5e-324, rng.randrange(-8, 8) / 4
    return rng.choice(edges) if math.isnan(number) or rng.random() < 0.3 else number


def random_decimal(rng):
    digits = "".join(rng.choices("0019", k=rng.choice((1, 2, 3, 40))))
    exponent = rng.choice((0, 1, 27, 255, 10**15)) * rng.choice((1, -1)) + rng.randrange(-2, 3)
    return Decimal(rng.choice("+-") + ("inf" if rng.random() < 0.02 else f"{digits}e{exponent}"))


@pytest.mark.parametrize(
    "kind, generate",
    [
        (float, random_float),
        (Decimal, random_decimal),
        (tuple[Decimal, float], lambda rng: (random_decimal(rng), random_float(rng))),
    ],
)
def test_numbers_have_the_order_and_the_equality_of_a_sorted_dict(kind, generate):
    rng = random.Random(1)
    rows = [(generate(rng), number) for number in range(600)]
    model, table = dict(rows), Table[kind, int]()
    assert len(model) < len(rows)
    with localcontext(prec=2):  # must not round a key
        table.update(rows)
        assert list(table.items()) == sorted(model.items())
    for start, stop in ((generate(rng), generate(rng)) for _ in range(10)):
        assert list(dict(table.range(start, stop))) == sorted(key for key in model if start <= key < stop)


def test_a_number_comes_back_in_its_shortest_form():
    table = Table[Decimal, int](dict.fromkeys(map(Decimal, ("-0.00", "19.90", "1E+2", "1.0e40")), 0))
    assert list(map(str, table)) == ["0", "19.9", "100", "1E+40"]
    assert repr(list(Table[float, int]({-0.0: 0, 2: 0}))) == "[0.0, 2.0]"


@pytest.mark.parametrize("kind", [float, Decimal])
def test_a_lookup_of_another_kind_of_number_finds_what_a_dict_finds(kind):
    table = Table[kind, int](model := {kind(text): 1 for text in ("1", "0.5", "0.1", "inf", 2**53)})
    for key in (1, True, 0.5, Decimal("0.50"), 0.1, Decimal("0.1"), math.inf, 2**53 + 1, 10**400, "1", None):
        assert table.get(key) == model.get(key), key


@pytest.mark.parametrize("kind", [float, Decimal])
def test_nan_is_no_key(kind):
    table, nan = Table[tuple[str, kind], int](), kind("nan")
    assert ("a", nan) not in table
    with pytest.raises(TypeError, match="NaN cannot be a key"):
        table["a", nan] = 1
    with pytest.raises(TypeError, match="NaN cannot be a key"):
        table.range(("a", nan))


class Book(Machine):
    bids: Table[Decimal, int]
    scores: Table[float, str]

    @command
    def bid(self, price: Decimal, score: float) -> None:
        if price.is_finite() and math.isfinite(score):
            self.bids[price] = self.bids.get(price, 0) + 1
            self.scores[score] = str(price)

    @query
    def read(self) -> tuple[dict[Decimal, int], dict[float, str]]:
        return self.bids.copy(), self.scores.copy()


def test_numbers_move_between_tables_and_dicts():
    class InMemory(Machine):
        bids: dict[Decimal, int]
        scores: dict[float, str]

        def __init__(self) -> None:
            self.bids, self.scores = {}, {}

    (book := Book()).bid(Decimal("-1.50"), 0.1)
    (plain := InMemory()).restore(book.write(book.capture()), 1)
    (again := Book()).restore(plain.write(plain.capture()), 1)
    assert again.read() == (plain.bids, plain.scores) == ({Decimal("-1.5"): 1}, {0.1: "-1.50"})


@pytest.mark.medium
def test_generated_calls_agree_on_number_keys(monkeypatch):
    monkeypatch.undo()  # the check's other process has the usual buffers
    check_machine(Book)
