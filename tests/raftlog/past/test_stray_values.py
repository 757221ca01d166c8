"""A mistyped value that spreads from a checked update does not stay in the state."""

from typing import TypedDict

import pytest

from raftlog import Machine, command
from raftlog.core.versions import LEVEL
from raftlog.machine.result import Kind
from raftlog.past.levels import RELEASE_0_6
from raftlog.past.stray_values import StrayValues
from tests.raftlog.machine.applying.records import CheckedReplica, Order, Price, Row


class Totals(TypedDict):
    cents: int


class Ledger(Machine):
    order: Order
    total: int = 7
    price: Price | None = None
    totals: Totals
    few: dict[int, int]
    many: dict[int, Row]
    short: list[int]
    long: list[int]
    members: set[int]

    def __init__(self):
        self.order, self.totals, self.few, self.members = Order(), {"cents": 1}, {1: 1, 2: 2}, {1}
        self.many, self.short, self.long = {key: Row() for key in range(40)}, [1, 2], list(range(40))

    @command
    def spread(self, statement: str, ending: str, key: int = 5) -> None:
        draft = self.order.model_copy(update={"cents": 2.75})
        exec(statement, globals(), {"self": self, "x": draft.cents, "key": key})  # noqa: S102
        if ending == "stored":
            self.order = draft
        elif ending == "corrected":
            draft.cents = 3
        elif ending == "crash":
            raise KeyError


@pytest.mark.parametrize("ending", ["stored", "corrected", "scratch", "crash"])
@pytest.mark.parametrize(
    "statement",
    [
        "self.total += x",
        "self.price = Price(x)",
        "self.totals['cents'] += x",
        "self.few[1] += x",
        "self.few[3] = x",
        "self.few[x] = 1",
        "self.many[key].cents += x",
        "self.many[key] = Row(x, tax=1)",
        "self.many[99] = Row(x)",
        "self.short.insert(0, x)",
        "self.short[0] = x",
        "self.long += [x, x]",
        "self.members.add(x)",
    ],
)
@pytest.mark.parametrize("level", [RELEASE_0_6, LEVEL])
def test_a_stray_value_fails_the_command_and_is_undone(statement, ending, level):
    before = (node := CheckedReplica(Ledger, level)).snapshot()
    assert node.call(Ledger.spread, statement, ending).kind is Kind.FAULT
    assert node.snapshot() == before


@pytest.mark.parametrize("ending", ["stored", "crash"])
@pytest.mark.parametrize(
    "value, left, text", [("x", 2.75, "has no known earlier"), ("str(x)", "2.75", "has no known earlier")]
)
def test_a_fault_reports_values_outside_the_sample(ending, value, left, text):
    (node := CheckedReplica(Ledger, RELEASE_0_6)).call(
        Ledger.spread, f"self.many[20].tax = {value}; self.total = 8", ending
    )
    assert (node.state.many[20].tax, node.state.total) == (left, 8)
    with pytest.raises((TypeError, KeyError), match=rf"Ledger.many\[20\].tax {text}"):
        raise node.faults[0].cause


@pytest.mark.parametrize("value", ["x", "str(x)"])
def test_a_commit_needs_no_sample(value):
    before = (node := CheckedReplica(Ledger)).snapshot()
    node.call(Ledger.spread, f"self.many[20].tax = {value}; self.total = 8", "scratch")
    assert "Ledger.many[20].tax cannot hold" in str(node.faults[0].cause)
    assert node.snapshot() == before


def test_each_command_has_its_own_sample():
    node = CheckedReplica(Ledger, RELEASE_0_6)
    node.call(Ledger.spread, "self.total = 8", "scratch")
    node.call(Ledger.spread, "self.total = x; self.long += [x, 1]", "scratch")
    assert (node.state.total, node.state.long[39:]) == (8, [39, 1])


def test_a_correct_command_needs_no_search_and_is_not_blamed_for_older_values(monkeypatch):
    monkeypatch.delattr(StrayValues, "remove")
    node = CheckedReplica(Ledger, RELEASE_0_6)
    node.state.total = node.state.many[20].tax = 0.5
    assert node.call(Ledger.spread, "self.long.append(round(x))", "scratch").kind is Kind.OK


def test_a_fault_keeps_what_earlier_commands_have_stored():
    state = (node := CheckedReplica(Ledger, RELEASE_0_6)).state
    state.many, state.members = {0.5: Row(), **state.many}, {0.5, *range(40)}
    state.many[20].tax = 0.5
    assert node.call(Ledger.spread, "pass", "crash").kind is Kind.FAULT
    assert (0.5 in state.many, 0.5 in state.members, state.many[20].tax) == (True, True, 0.5)
