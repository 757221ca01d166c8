"""A command may hold mistyped values as in plain Python, and fails only if it leaves one in the state.

`MistypedFields` judges that at the feature level `RELEASE_0_6`, and the commit does at later levels.
"""

import copy
import linecache
import re
import weakref
from collections import deque
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from random import Random
from typing import Any, NamedTuple

import attrs
import msgspec
import pytest
from pydantic import BaseModel

from jepsen_like.user.monitored_machine import monitored_machines
from raftlog import Context, Machine, Table, check_machine, command, encode_call
from raftlog.core.versions import LEVEL
from raftlog.machine.result import Kind
from raftlog.past import mistyped_fields
from raftlog.past.levels import RELEASE_0_6
from tests.raftlog.machine.applying.records import CheckedReplica, Declined, Line, Order, Price, Row
from tests.support.logs import sessionless

GARBAGE: list[object] = []
"""Stands for reference cycles that one replica has not collected yet."""


class Record(msgspec.Struct):
    cents: int = 1000
    tax: int = 0


@attrs.define
class Item:
    cents: int = 1000
    tax: int = 0


class Pair(NamedTuple):
    cents: int = 1000
    tax: int = 0
    line: Line | None = None


class Drawer(BaseModel):
    _pairs: list[Pair] = []


KINDS = {"orders": Order, "rows": Row, "records": Record, "items": Item, "prices": Price, "pairs": Pair}


def changed(value, **changes):
    match value:
        case Order():
            return value.model_copy(update=changes)
        case Record():
            return msgspec.structs.replace(value, **changes)
        case Item():
            return attrs.evolve(value, **changes)
        case Pair():
            return value._replace(**changes)
    return replace(value, **changes)


def assign(value, name, item):
    setattr(value, name, item)


class Shop(Machine):
    orders: dict[int, Order]
    rows: dict[int, Row]
    records: dict[int, Record]
    items: dict[int, Item]
    prices: dict[int, Price]
    pairs: dict[int, Pair]
    offers: set[Price]
    history: list[tuple[int, Pair]]
    drawer: Drawer
    total: int = 0

    def __init__(self):
        for name, kind in KINDS.items():
            setattr(self, name, {0: kind(), 1: kind()})
        self.offers, self.history, self.drawer = set(), deque(maxlen=5), Drawer()

    @command(errors=[Declined])
    def shuffle(self, kind: str, seed: int) -> str:
        random, stored = Random(seed), getattr(self, kind)
        value = stored[0]
        for _ in range(random.randrange(1, 9)):
            name = random.choice(["cents", "tax"])
            item = random.choice([getattr(value, name) + 0.25, round(getattr(value, name)) + 1])
            match random.randrange(6):
                case 0 | 1 if kind not in ("prices", "pairs"):
                    assign(value, name, item)
                case 0 | 1 | 2:
                    value = changed(value, **{name: item})
                case 3:
                    value = copy.copy(value)
                case _:
                    value = stored[random.randrange(2)] = copy.deepcopy(value)
            if GARBAGE:
                GARBAGE.append(value)
        if random.random() < 0.2:
            raise Declined
        return repr(value)

    @command(errors=[Declined])
    def run(self, name: str) -> Any:
        return globals()[name](self)

    @command
    def later(self, context: Context, name: str) -> None:
        context.call_after(timedelta(seconds=1), self.run, name)


class AtomicShop(Shop, atomic=True):
    table: Table[int, Order]


class Node(CheckedReplica):
    def __init__(self, machine=Shop, level=RELEASE_0_6):
        super().__init__(machine, level)

    def run(self, script):
        return self.call(Shop.run, script.__name__).kind


def blamed_line(error):
    return linecache.getline(
        __file__, int(re.findall(r"test_mistyped_fields.py line (\d+)", str(error))[0])
    ).strip()


each_level = pytest.mark.parametrize("level", [RELEASE_0_6, LEVEL])


@each_level
@pytest.mark.parametrize("machine", [Shop, AtomicShop])
@pytest.mark.parametrize("kind", KINDS)
def test_a_command_acts_as_in_plain_python_unless_it_leaves_a_mistyped_value(machine, kind, level):
    node, littered, seen = Node(machine, level), Node(machine, level), set()
    is_atomic = machine is AtomicShop or level == LEVEL
    for seed in range(50):
        plain, body = Shop(), encode_call(Shop.shuffle, kind, seed)
        setattr(plain, kind, copy.deepcopy(before := copy.deepcopy(getattr(node.state, kind))))
        # At this level, nothing checks or undoes the changes of a plain instance.
        expected = plain.apply(body, Context(level=RELEASE_0_6))
        result = node.call(Shop.shuffle, kind, seed)
        left = before if is_atomic and expected.kind is Kind.ERROR else getattr(plain, kind)
        if all(type(each.cents + each.tax) is int for each in left.values()):
            assert (result, getattr(node.state, kind)) == (expected, left), seed
        elif level == LEVEL:
            assert (result.kind, getattr(node.state, kind)) == (Kind.FAULT, before), seed
            assert re.search(rf"Shop\.{kind}\[\d\]\.(cents|tax) cannot hold", str(node.faults[-1].cause)), (
                seed
            )
        else:
            assert result.kind is Kind.FAULT, seed
            assert re.search(r"setattr|changes", blamed_line(node.faults[-1].cause)), seed
        GARBAGE.append(None)
        other = littered.call(Shop.shuffle, kind, seed)
        GARBAGE.clear()
        assert (other, b"".join(littered.state.write(littered.state.capture()))) == (
            result,
            node.snapshot(),
        ), seed
        seen.add(result.kind)
    assert seen == {Kind.OK, Kind.ERROR, Kind.FAULT}


def unrounded(shop):
    shop.orders[0].cents *= 0.85


def rounded(shop):
    shop.run("unrounded")
    shop.orders[0].cents = round(shop.orders[0].cents)


def previewed(shop):
    line = replace(Line("a", 1), count=0.5)
    scratch = changed(changed(shop.rows[0], cents=0.5, lines=[line]), tax=0.5)
    assert scratch.__reduce_ex__(4) == object.__reduce_ex__(scratch, 4)
    assign(shop.rows[0], "note", "temporary")
    del shop.rows[0].note
    assign(shop, "total", 0.5)
    shop.total = 1
    raise Declined


@each_level
def test_corrected_values_and_scratch_copies_need_no_search(level, monkeypatch):
    monkeypatch.delattr(mistyped_fields, "StateSearch")
    node = Node(level=level)
    assert [node.run(rounded), node.run(previewed)] == [Kind.OK, Kind.ERROR]
    assert node.state.orders[0].cents == 850


@each_level
def test_earlier_levels_fail_in_the_line(level):
    node = Node(level=RELEASE_0_6 - 1)
    assert [node.run(rounded), node.run(previewed)] == [Kind.FAULT] * 2
    node.applier.apply(node.log.rise(level=level))
    assert node.run(rounded) is Kind.OK


def is_blamed(error, level):
    """Return whether an error names the line of `unrounded`, or at the highest level the place of its value."""
    if level == LEVEL:
        return re.search(r"(orders|sales)\[(0|\.\.\.)\].* cannot hold", str(error)) is not None
    return blamed_line(error) == "shop.orders[0].cents *= 0.85"


@each_level
def test_each_command_of_a_batch_and_each_timer_is_judged(level):
    node, names = Node(level=level), ["unrounded", "rounded", "unrounded"]
    results = node.applier.apply(
        node.log.entry(*(sessionless(encode_call(Shop.run, name)) for name in names))
    )
    assert [result.kind for result in results] == [Kind.FAULT, Kind.OK, Kind.FAULT]
    node.applier.apply(node.log.entry(*(sessionless(encode_call(Shop.later, name)) for name in names)))
    assert [change.ordinal for change in node.applier.timer_changes] == [0, 1, 2]
    node.pass_time(2_000_000)
    assert node.state.orders[0].cents == round(850 * 0.85)
    assert [is_blamed(fault.cause, level) for fault in node.faults] == [True] * 4


def crashing(shop):
    unrounded(shop)
    unrounded(shop)
    raise KeyError


def patched(shop):
    shop.orders[0] = changed(shop.orders[0], tax=7, cents="many")


def rejected_by_hook(shop):
    shop.orders[0].lines = [{"item": "a", "count": -1}]


def caught(shop):
    with suppress(TypeError):
        patched(shop)
    try:
        unrounded(shop)
    except KeyError, TypeError:
        raise Declined from None


def halved_around_a_handler(shop, place):
    def halve_at(own):
        if own == place:
            shop.orders[0].tax = 0.5
            shop.orders[0].tax = 0

    halve_at("before")
    try:
        halve_at("first")
        if place:
            halve_at("middle")
            halve_at("last")
    except TypeError:
        raise Declined from None
    else:
        halve_at("else")
    with suppress(KeyError):
        halve_at("other handler")


@pytest.mark.parametrize("place", ["before", "first", "middle", "last", "else", "other handler"])
def test_exactly_the_lines_under_a_handler_of_type_errors_raise_at_once(place, monkeypatch):
    def script(shop):
        halved_around_a_handler(shop, place)

    monkeypatch.setitem(globals(), "script", script)
    assert Node().run(script) is (Kind.ERROR if place in ("first", "middle", "last") else Kind.OK)


@pytest.mark.parametrize("place", ["first", "middle", "last"])
def test_a_commit_lets_no_line_raise_at_once(place, monkeypatch):
    def script(shop):
        halved_around_a_handler(shop, place)

    monkeypatch.setitem(globals(), "script", script)
    assert Node(level=LEVEL).run(script) is Kind.OK


def without_earlier_value(shop):
    assign(line := object.__new__(Line), "count", 0.5)
    shop.rows[0].lines.append(line)


@pytest.mark.parametrize(
    "script, errors",
    [
        (crashing, [KeyError]),
        (patched, [TypeError]),
        (without_earlier_value, [TypeError]),
        (rejected_by_hook, []),
        (caught, []),
    ],
)
def test_a_failed_update_leaves_no_trace(script, errors):
    node = Node()
    before = node.snapshot()
    assert node.run(script) is (Kind.FAULT if errors else Kind.ERROR)
    assert [type(fault.cause) for fault in node.faults] == errors
    assert (node.snapshot(), node.state.orders[0].model_fields_set) == (before, set())


@pytest.mark.parametrize(
    "script, errors",
    [
        ("crashing", [KeyError]),
        ("patched", [TypeError]),
        ("without_earlier_value", [TypeError]),
        ("rejected_by_hook", []),
        ("caught", []),
        ("scattered", [TypeError]),
    ],
)
def test_a_failed_commit_leaves_no_trace(script, errors):
    node = Node(level=LEVEL)
    before = node.snapshot()
    assert node.call(Shop.run, script).kind is (Kind.FAULT if errors else Kind.ERROR)
    assert [type(fault.cause) for fault in node.faults] == errors
    assert (node.snapshot(), node.state.orders[0].model_fields_set) == (before, set())


def scattered(shop):
    shop.offers |= {changed(Price(1), tax=0.5), Price(2)}
    shop.history.append((1, changed(Pair(3), tax=0.5)))
    shop.drawer._pairs.append(changed(Pair(4), tax=0.5))
    shop.orders[0].lines = [replace(Line("a", 5), count=0.5)]
    shop.orders[0].lines = "none"
    shop.rows[1] = changed(shop.rows[0], tax=0.5)
    rounded(shop)
    unrounded(shop)


def test_updates_are_undone_wherever_their_objects_are():
    node = Node()
    assert node.run(scattered) is Kind.FAULT
    assert "Price.tax cannot hold" in str(node.faults[0].cause)
    assert node.state.offers == {Price(1), Price(2)}
    assert (node.state.history, node.state.drawer._pairs) == (deque([(1, Pair(3))]), [Pair(4)])
    assert node.state.orders[0] == Order(cents=850, lines=[Line("a", 5)])
    assert node.state.rows[0].lines is not node.state.rows[1].lines
    node.snapshot()


class Tip(BaseModel):
    cents: int


class Jar(Machine):
    tip: Tip | None = None

    @command
    def add(self, cents: Any) -> None:
        self.tip = Tip.model_construct(cents=cents)


def test_a_constructed_model_gets_none_for_a_field_without_a_default():
    node = Node(Jar)
    assert (node.call(Jar.add, 0.5).kind, node.state.tip.cents) == (Kind.FAULT, None)
    node.snapshot()


def completed(shop):
    shop.orders[0].lines = [line := {"item": "a"}]
    shop.pairs[0] = changed(Pair(), line=line)
    line["count"] = 2


def test_a_dict_that_is_completed_later_is_converted():
    node = Node()
    assert node.run(completed) is Kind.OK
    assert node.state.orders[0].lines == [node.state.pairs[0].line] == [Line("a", 2)]


def completed_apart(shop):
    shop.orders[0].lines = [first := {"item": "a"}]
    shop.pairs[0] = changed(Pair(), line=(second := {"item": "a"}))
    first["count"] = second["count"] = 2


def test_a_commit_converts_a_completed_dict_that_is_in_one_place():
    node = Node(level=LEVEL)
    assert [node.run(completed), node.run(completed_apart)] == [Kind.FAULT, Kind.OK]
    assert "one dict would be" in str(node.faults[0].cause)
    assert node.state.orders[0].lines == [node.state.pairs[0].line] == [Line("a", 2)]


def long_loop(shop):
    unrounded(shop)
    first = weakref.ref(changed(Row(), tax=0.5))
    for _ in range(10):
        changed(Row(), tax=0.5)
    assert first() is None


@pytest.mark.parametrize("machine", [Shop, AtomicShop])
def test_a_long_command_frees_its_scratch_copies_and_nothing_else(machine, monkeypatch):
    monkeypatch.setattr(mistyped_fields, "_SWEEP_INTERVAL", 4)
    node = Node(machine)
    node.run(long_loop)
    assert "0.85" in blamed_line(node.faults[0].cause)


@pytest.mark.parametrize("container", [dict[int, Order], Table[int, Order]])
@pytest.mark.parametrize("correct", [round, float])
@each_level
def test_a_migration_is_judged_by_the_new_state(container, correct, level):
    class Next(Machine, predecessor=Shop):
        name, version = "Shop", 2
        sales: container

        def __init__(self):
            self.sales = {}

        def migrate(self, old):
            unrounded(old)
            self.sales[0] = sale = copy.copy(old.orders[0])
            sale.cents = correct(sale.cents)

    node = Node(Next, level=RELEASE_0_6 - 1)
    node.applier.apply(node.log.rise(level=level, version=2))
    if correct is round:
        assert node.state.sales[0].cents == 850
    else:
        assert is_blamed(node.applier.migrations.failed, level)
        assert node.state.orders[0].cents == 1000


@each_level
def test_simulations_report_what_a_command_leaves(level):
    violations = []
    node = Node(monitored_machines(Shop, violations.append), level)
    assert [node.run(rounded), node.run(unrounded)] == [Kind.OK, Kind.FAULT]
    assert [is_blamed(each, level) for each in violations] == [True]


@pytest.mark.medium
def test_check_machine_reports_what_a_command_leaves():
    check_machine(Shop, [encode_call(Shop.run, "rounded")])
    with pytest.raises(AssertionError, match=r"Shop.orders\[0\].cents cannot hold 850.0"):
        check_machine(Shop, [encode_call(Shop.run, "unrounded")])


@pytest.mark.parametrize("machine", [Shop, AtomicShop])
@each_level
def test_in_old_logs_only_an_atomic_class_reports_a_rollback(machine, level):
    (node := Node(machine, level)).run(patched)
    assert node.faults[0].is_rolled_back is (machine is AtomicShop or level == LEVEL)
