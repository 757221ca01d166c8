"""Streaming the rows of dicts and lists, and the records of release 0.5.0."""

import tracemalloc
from collections import deque
from contextlib import nullcontext
from dataclasses import dataclass
from decimal import Decimal
from random import Random

import msgspec
import pytest

from raftlog.deploy.taking_over.takeover import NameReplaced, StateLost, Takeover
from raftlog.machine.applying.applier import Applier
from raftlog.machine.code.stored_names import stored_names
from tests.raftlog.deploy.taking_over.support import NarrowerRow, Row, WiderRow, shop, take_over
from tests.support.logs import snapshot


def holding(hint: object, value: object) -> Applier:
    old = Applier(shop(rows=(hint, type(value))))
    old.machine.rows = value
    return old


@pytest.mark.medium
@pytest.mark.parametrize("row", [Row, WiderRow, NarrowerRow])
def test_a_rehearsal_and_a_crossing_take_less_than_two_copies(row):
    pieces = list(snapshot(holding(dict[int, Row], {key: Row("tea", key) for key in range(20_000)})))
    applier = Applier(shop(rows=(dict[int, row], dict)))
    tracemalloc.start()
    try:
        state = applier.rebuild(pieces)
        one_copy = tracemalloc.get_traced_memory()[0]
        del state
        tracemalloc.reset_peak()
        (takeover := Takeover(applier, accepts_loss=False)).rehearse(pieces)
        takeover.restore(pieces)
        assert tracemalloc.get_traced_memory()[1] < 2 * one_copy
    finally:
        tracemalloc.stop()


def test_a_crossing_decodes_only_the_rows_near_a_change():
    decoded = []

    @dataclass
    class Counted(Row):
        def __post_init__(self) -> None:
            decoded.append(self.count)

    old = holding(dict[int, Row], {key: Row("tea", key) for key in range(5000)})
    (takeover := Takeover(Applier(shop(rows=(dict[int, Counted], dict))), accepts_loss=False)).rehearse(
        snapshot(old)
    )
    del old.machine.rows[0]
    old.machine.rows[2500].count = -1
    decoded.clear()
    rows = takeover.restore(snapshot(old)).state.machine.rows
    assert [(key, row.count) for key, row in rows.items()] == [
        (key, row.count) for key, row in old.machine.rows.items()
    ]
    assert -1 in decoded
    assert len(decoded) < 600


@pytest.mark.parametrize("seed", range(6))
def test_each_round_gives_the_rows_of_its_snapshot_in_their_order(seed):
    random, kind = Random(seed), (int, str, Decimal)[seed % 3]
    old = holding(dict[kind, int], {kind(key): 0 for key in range(600)})
    takeover, rows = Takeover(Applier(type(old.machine)), accepts_loss=False), old.machine.rows
    for number in range(25):
        for _ in range(random.choice((0, 1, 3, 30))):
            key, action = random.choice((kind(random.randrange(700)), *list(rows)[-1:])), random.random()
            if action < 0.6:
                rows.pop(key, None)
            if action > 0.3:
                rows[key + Decimal("0.0") if kind is Decimal else key] = number
        assert repr(takeover.restore(snapshot(old)).state.machine.rows) == repr(rows)


def test_a_crossing_patches_the_rehearsed_dict():
    old = holding(dict[int, int], dict.fromkeys(range(600), 0))
    takeover = Takeover(Applier(type(old.machine)), accepts_loss=False)
    rehearsed = takeover.rehearse(snapshot(old)).state.machine.rows
    del old.machine.rows[5]
    old.machine.rows |= {300: 1, 5: 2, 700: 3}
    assert takeover.restore(snapshot(old)).state.machine.rows is rehearsed
    assert list(rehearsed.items()) == list(old.machine.rows.items())


def test_equal_rows_of_a_list_stay_separate_objects():
    old = holding(list[list[int]], [[key % 100] for key in range(3000)])
    (takeover := Takeover(Applier(type(old.machine)), accepts_loss=False)).rehearse(snapshot(old))
    old.machine.rows += [[key % 100] for key in range(1000)]
    rows = takeover.restore(snapshot(old)).state.machine.rows
    assert (rows, len(set(map(id, rows)))) == (old.machine.rows, 4000)


def test_a_bounded_container_must_not_drop_items():
    with pytest.raises(StateLost, match=r"Shop\.rows would keep only 2,999 of its 3,000 items"):
        take_over(holding(list[int], list(range(3000))), shop(rows=(list[int], lambda: deque(maxlen=2999))))


@pytest.mark.parametrize("stored, initial, is_lost", [(0, 0, False), (5, 0, True), (0, 5, True)])
def test_without_a_recorded_initial_value_only_a_harmless_rename_passes(stored, initial, is_lost):
    old = holding(int, stored)
    [(label, [(_, text)])] = stored_names(type(old.machine))
    record = {
        key: value for key, value in msgspec.json.decode(text).items() if key not in ("initial", "declared")
    }
    names = ((label, (("", msgspec.json.encode(record).decode()),)),)
    takeover = Takeover(Applier(shop(other=(int, lambda: initial))), accepts_loss=False, names=names)
    with pytest.raises(NameReplaced) if is_lost else nullcontext():
        assert takeover.restore(snapshot(old)).dropped == ["Shop.rows"]
