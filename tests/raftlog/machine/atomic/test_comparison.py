"""A row may be forgotten only if nothing tells it from a new copy, and nothing else refers to it."""

import datetime as dt
import itertools
import logging
import re
import threading
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from types import SimpleNamespace

import pytest

from raftlog.machine.atomic.comparison import compare
from raftlog.machine.atomic.value_codec import ValueCodec
from tests.raftlog.machine.values.support import Types


class Helper:
    __slots__ = ("note", "owner")


@dataclass
class Row:
    def __post_init__(self):
        self.first, self.second, self.pair, self.point = [], [], ([], 1), tuple(range(2))
        self.current, self.other = self.first, self.second
        self.helper = Helper()
        self.helper.owner, self.callback = self, self.__post_init__
        self.zero, self.price, self.time = 0.0, Decimal("1.0"), dt.time(1)
        self.sums, self.recent, self.queue = defaultdict(lambda: 0), OrderedDict(a=1, b=1), deque()
        self.buffer, self.ids, self.pairs = bytearray(), {1}, {(1, 2)}
        self.random, self.counter, self.lock = Random(1), itertools.count(), threading.Lock()
        self.logger, self.pattern = logging.getLogger(), re.compile("a")


def findings_after(statement):
    holders, kept = [SimpleNamespace(value=Row()) for _ in range(3)], []
    exec(statement, globals(), {"row": holders[1].value, "keep": kept.append})  # noqa: S102
    return compare(holders, [Row() for _ in holders])


@pytest.mark.parametrize("statement", ["pass", "keep(row.point)", "keep(row.price)", "row.ids = {1}"])
def test_an_unchanged_row_can_be_forgotten(statement):
    assert findings_after(statement) == (set(), set())


@pytest.mark.parametrize(
    "statement",
    [
        *("row.zero = -0.0", "row.zero = 0", "row.price = Decimal('1.00')", "row.time = dt.time(1, fold=1)"),
        *("row.current, row.other = row.other, row.current", "row.current = []", "row.pair[0].append(1)"),
        *("row.helper.note = None", "del row.zero", "row.more = None", "row.recent.move_to_end('a')"),
        *("row.recent['a'] = 2", "row.sums.default_factory = int", "row.queue = deque(maxlen=1)"),
        *("row.buffer.append(1)", "row.ids.add(2)", "row.ids = {True}", "row.pairs = {(1, 3)}"),
        *("row.random.random()", "next(row.counter)", "row.lock.acquire()"),
    ],
)
def test_any_difference_is_found(statement):
    assert findings_after(statement) == ({1}, set())


@pytest.mark.parametrize(
    "part",
    ["row", "vars(row)", "row.first", "row.pair", "row.pair[0]", "row.callback", "row.buffer", "row.ids"],
)
def test_any_reference_to_a_mutable_part_is_found(part):
    assert findings_after(f"keep({part})") == (set(), {1})


def test_an_alias_within_a_row_is_a_reference():
    assert compare([SimpleNamespace(value=[[]] * 2)], [[[], []]]) == (set(), {0})


def test_an_object_with_a_hidden_state_differs():
    assert compare([SimpleNamespace(value=(each for each in "a"))], [(each for each in "a")]).different == {0}


@pytest.mark.parametrize("seed", range(60))
def test_a_value_of_any_type_can_be_forgotten(seed):
    hint, make = Types(seed).any(3)
    codec, rng = ValueCodec("rows", hint), Random(seed)
    stored = [codec.to_store(make(rng)) for _ in range(4)]
    holders = [SimpleNamespace(value=codec.decode(data)) for data in stored]
    assert compare(holders, list(map(codec.decode, stored))) == (set(), set())
