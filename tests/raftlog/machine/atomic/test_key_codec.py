"""Encoded keys sort as Python sorts the keys."""

import datetime as dt
import enum
import itertools
from decimal import Decimal
from typing import NamedTuple
from uuid import UUID

import pytest

from raftlog import Table
from raftlog.machine.atomic.key_codec import key_codec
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


@pytest.mark.parametrize(
    "kind", [float, Decimal, int | str, str | None, tuple[str, float], frozenset[int]], ids=str
)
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
