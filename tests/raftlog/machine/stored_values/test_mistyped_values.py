"""A value that has never fitted its annotation is named, and every way out of the message works."""

import re
from dataclasses import dataclass
from decimal import Decimal

import pytest
from pydantic import BaseModel

from raftlog import Machine, Table
from raftlog.core.versions import COMMANDS_ARE_ATOMIC, LEVEL, REPAIRS_FIELDS
from raftlog.deploy.taking_over.losses import StateLost
from raftlog.machine.applying.applier import Applier
from raftlog.machine.saving.stream_format import SnapshotRefused
from statemachines.kv import KeyValue
from tests.raftlog.deploy.taking_over.support import Row, WiderRow, deployed, shop, take_over
from tests.support.codes import code_named
from tests.support.logs import Log, snapshot


@dataclass
class Basket:
    counts: list[int]


class Model(BaseModel):
    count: int


MANY = {key: key for key in range(3000)}
REPAIRS = {
    "a whole float": (
        dict[str, int],
        {"a": 500.0, "b": 1},
        {"a": 500, "b": 1},
        "500.0, which is no valid int",
    ),
    "a fraction": (dict[int, int], MANY | {1500: 0.5}, MANY | {1500: 0}, "would become 0"),
    "a Decimal": (list[int], [Decimal(5), True], [5, True], "would become 5"),
    "a key": (dict[str, int], {7: 1}, {"7": 1}, "would become '7'"),
    "None": (dict[str, int], {"a": None, "b": 1}, {"b": 1}, "would lose the key 'a'"),
    "no object": (list[Row], [None, Row("tea", 1)], [Row("tea", 1)], "would lose that item"),
    "a field": (list[Row], [Row("tea", 2.0)], [Row("tea", 2)], "value[...].count holds 2.0"),
    "a default": (list[WiderRow], [WiderRow("tea", 2, None)], [WiderRow("tea", 2)], "would get its default"),
    "nested": (dict[str, Basket], {"a": Basket([1, 2.5])}, {"a": Basket([1, 2])}, "counts[...] holds 2.5"),
    "a model": (list[Model], [Model.model_construct(count=1.5)], [Model(count=1)], "count holds 1.5"),
    "an attribute": (list[str], "tea", None, "would get its initial value"),
}


def holding(hint: object, value: object, level: int = LEVEL) -> Applier:
    old = deployed(shop(value=(hint, type(None))), Log(), level)
    old.machine.value = value
    return old


def test_a_bool_in_a_field_for_an_int_needs_a_repair_only_at_old_levels():
    hint, stored = list[Row], [Row("tea", True)]
    test_an_approval_repairs_the_value_and_a_restart_does_the_same(
        hint, stored, [Row("tea", 1)], "count holds True", COMMANDS_ARE_ATOMIC - 1
    )
    taken = take_over(holding(hint, stored), shop(value=(hint, type(None)), added=(int, int)))
    assert (repr(taken.state.machine.value), taken.dropped) == (repr(stored), [])


@pytest.mark.parametrize("level", [COMMANDS_ARE_ATOMIC - 1, LEVEL])
@pytest.mark.parametrize("hint, stored, repaired, text", REPAIRS.values(), ids=REPAIRS)
def test_an_approval_repairs_the_value_and_a_restart_does_the_same(hint, stored, repaired, text, level):
    old, new = holding(hint, stored, level), shop(value=(hint, type(None)), added=(int, int))
    with pytest.raises(StateLost, match=re.escape(text)):
        take_over(old, new)
    taken = take_over(old, new, accepts_loss=True)
    restarted = Applier(new, code=code_named("New")).rebuild(snapshot(old))
    assert repr(taken.state.machine.value) == repr(restarted.machine.value) == repr(repaired)
    assert taken.dropped


@pytest.mark.parametrize("form", ["table", "atomic", "composed"])
def test_the_repair_works_for_every_form_of_state(form):
    def make(mapping: type, **options: bool) -> type:
        def initialise(self) -> None:
            base.__init__(self)
            self.value = {}

        base = KeyValue if form == "composed" else Machine
        body = {"__annotations__": {"value": mapping[str, int]}, "__init__": initialise}
        return type("Shop", (base,), body, **options)

    old = deployed(make(dict), Log())
    old.machine.value = {"a": 2.0}
    new = make(Table if form == "table" else dict, atomic=form == "atomic")
    with pytest.raises(StateLost, match="would become 2"):
        take_over(old, new)
    for state in (
        take_over(old, new, accepts_loss=True).state,
        Applier(new, code=code_named("New")).rebuild(snapshot(old)),
    ):
        assert repr(dict(state.machine.value)) == "{'a': 2}"


@dataclass
class Shelf:
    best: Row
    size: tuple[int, int]
    stock: dict[str, int]


@pytest.mark.parametrize("level", [REPAIRS_FIELDS - 1, LEVEL])
def test_a_field_without_a_default_is_reset_alone_except_at_old_levels(level):
    def initial() -> Shelf:
        return Shelf(Row("none", 0), (1, 1), {})

    old = holding(Shelf, Shelf(Row(None, 7), (None, 9), {"tea": 3}), level)
    new = shop(value=(Shelf, initial), added=(int, int))
    lost, repaired = "Shop.value", initial()
    if level == LEVEL:
        lost, repaired = "Shop.value.size[...]", Shelf(Row("none", 7), (1, 9), {"tea": 3})
    with pytest.raises(StateLost, match=re.escape(f"so {lost} would get its initial value")):
        take_over(old, new)
    restarted = Applier(new, code=code_named("New")).rebuild(snapshot(old))
    assert take_over(old, new, accepts_loss=True).state.machine.value == restarted.machine.value == repaired


def test_a_wider_annotation_keeps_the_value_without_approval():
    taken = take_over(holding(list[int], [0.5]), shop(value=(list[int | float], list)))
    assert (taken.state.machine.value, taken.dropped) == ([0.5], [])


@pytest.mark.parametrize("hint", [list[str], list[Row], dict[str, int]], ids=str)
def test_a_changed_annotation_is_never_repaired(hint):
    old, new = holding(list[int], [1]), shop(value=(hint, list))
    with pytest.raises(SnapshotRefused, match="cannot be undone"):
        take_over(old, new, accepts_loss=True)
    with pytest.raises(SnapshotRefused):
        Applier(new, code=code_named("New")).rebuild(snapshot(old))


def test_a_code_never_repairs_its_own_snapshot():
    old = holding(list[int], [0.5])
    with pytest.raises(SnapshotRefused):
        old.rebuild(snapshot(old))
