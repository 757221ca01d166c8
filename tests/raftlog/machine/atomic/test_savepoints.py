"""`Context.savepoint`, against plain containers that are deep-copied at the start of each block."""

import copy
import random
import weakref
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from itertools import islice
from types import SimpleNamespace

import attrs
import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, PrivateAttr
from sortedcontainers import SortedDict, SortedList

from raftlog import Context, Event, Machine, Table, TableLimitExceeded, command, query
from raftlog.checks.detectors.key_access import watching_keys
from raftlog.core.versions import COMMANDS_ARE_ATOMIC
from raftlog.machine.atomic import limits, savepoints
from raftlog.machine.calls import encode_call
from raftlog.machine.event import EventBuffer
from raftlog.machine.result import Kind
from raftlog.past.levels import RELEASE_0_6


class Undo(Exception):
    pass


class Noted(Event):
    number: int


@dataclass
class Order:
    cents: int
    items: list[int] = field(default_factory=list)


class Program:
    """Random steps, on a state machine or on the model. Both keep references to rows across blocks."""

    def __init__(self, seed, state, context):
        self.rng, self.state, self.context = random.Random(seed), state, context
        self.seen, self.held = [], []
        self.key_count = self.rng.choice((2, 5, 40))

    def run(self, depth=0):
        for _ in range(self.rng.randrange(8 if depth else 30)):
            self.step(self.rng.randrange(15), self.rng.randrange(self.key_count), depth)
            self.seen.append(len(self.state.orders))

    def step(self, choice, key, depth):
        state, rng = self.state, self.rng
        if choice < 2:
            state.orders[key] = Order(key)
        elif choice == 2:
            self.seen.append(repr(state.orders.pop(key, None)))
        elif choice == 3 and key in state.orders:
            del state.orders[key]
        elif choice == 4 and key in state.orders:
            state.orders[key].cents += 1
        elif choice == 5 and key in state.orders:
            self.held.append(state.orders[key].items)
        elif choice == 6 and self.held:
            rng.choice(self.held).append(key)
        elif choice == 7 and key in state.orders:
            state.orders[rng.randrange(self.key_count)] = (
                state.orders[key] if key % 2 else state.orders.pop(key)
            )
        elif choice == 8 and key in state.orders:
            self.held.append(state.orders[key].items)
            state.orders[key].items = state.log if key % 4 == 0 else []
        elif choice == 9:
            state.total += key
            state.log = [key] if key % 3 == 0 else state.log
            state.log.append(key)
        elif choice == 10:
            self.effects(key)
        elif choice == 11:
            for each in islice(self.keys(), key):
                self.seen.append(repr(state.orders[each]))
                if depth < 2 and rng.random() < 0.05:
                    self.block(depth + 1)
        elif choice > 11 and depth < 3:
            self.block(depth + 1)

    def block(self, depth):
        # An object that is no part of the state is not rolled back, so the program lets go of such objects.
        self.held = self.parts_of_state(self.held)
        self.attempt(depth)
        self.held = self.parts_of_state(self.held)

    def body(self, depth):
        self.run(depth)
        if self.rng.random() < 0.5:
            raise Undo


class OnModel(Program):
    def __init__(self, seed, state):
        super().__init__(seed, state, None)
        self.answers = []

    def keys(self):
        return (key for key in sorted(self.state.orders) if key in self.state.orders)

    def effects(self, key):
        self.state.effects.append(key)

    def parts_of_state(self, held):
        parts = {id(self.state.log), *(id(order.items) for order in self.state.orders.values())}
        self.answers.append(flags := [id(each) in parts for each in held])
        return [each for each, flag in zip(held, flags, strict=True) if flag]

    def attempt(self, depth):
        before, held = copy.deepcopy((vars(self.state), self.held))
        try:
            self.body(depth)
        except Undo:
            vars(self.state).update(before)
            self.held = held


class OnMachine(Program):
    def __init__(self, seed, state, context, answers):
        super().__init__(seed, state, context)
        self.answers = iter(answers)

    def keys(self):
        return iter(self.state.orders)

    def effects(self, key):
        self.context.emit(Noted(key))
        self.context.call_after(timedelta(seconds=1), self.state.touch, name=str(key))

    def parts_of_state(self, held):
        """Use the model's answer, because a look at all rows would expose them."""
        return [each for each, flag in zip(held, next(self.answers), strict=True) if flag]

    def attempt(self, depth):
        held = self.held.copy()
        try:
            with self.context.savepoint():
                self.body(depth)
        except Undo:
            self.held = held


WORK = []


class Runner(Machine, emits=[Noted]):
    @command
    def run(self, context: Context) -> None:
        WORK.pop()(context)

    @query
    def dry_run(self) -> None:
        self.run(Context())


def in_command(machine, work, context=None):
    WORK.append(work)
    assert machine.apply(encode_call(type(machine).run), context or Context()).kind is Kind.OK


class Shop(Runner):
    orders: Table[int, Order]
    log: list[int]
    total: int = 0

    def __init__(self) -> None:
        self.log = []

    @command
    def touch(self) -> None:
        pass

    @cached_property
    def revenue(self) -> int:
        return sum(order.cents for order in self.orders.values())


def filled(count):
    (shop := Shop()).orders = {id: Order(id, [id]) for id in range(count)}
    return shop


@pytest.mark.parametrize("min_exposed", [0, 1000])
@pytest.mark.parametrize("seed", range(2))
def test_random_blocks_match_deep_copies(seed, min_exposed, monkeypatch):
    monkeypatch.setattr(savepoints, "MIN_EXPOSED", min_exposed)
    shop, rng = filled(30), random.Random(seed)
    for number in rng.sample(range(1 << 32), 25):
        orders = {id: copy.deepcopy(order) for id, order in shop.orders.items()}
        model = SimpleNamespace(orders=orders, log=shop.log.copy(), total=shop.total, effects=[])
        (expected := OnModel(number, model)).run()
        context = Context(outlet=(events := EventBuffer("Shop", [Noted])))
        program = OnMachine(number, shop, context, expected.answers)
        in_command(shop, lambda _, program=program: program.run(), context)
        assert program.seen == expected.seen, number
        assert (shop.orders, shop.log, shop.total) == (model.orders, model.log, model.total), number
        assert [int(change.name) for change in context.timer_changes] == model.effects, number
        assert [row.n for row in events.rows] == list(range(len(model.effects))), number


def test_objects_from_before_and_within_a_block_stay_part_of_the_state():
    shop = filled(3)

    def work(context):
        first, table = shop.orders[1], shop.orders
        with suppress(Undo), context.savepoint():
            first.cents = 100
            (items := shop.orders[2].items).clear()
            (log := shop.log).append(1)
            shop.orders = {7: Order(7)}
            assert shop.revenue == 7
            raise Undo
        assert shop.orders is table
        assert shop.revenue == 3
        for each in (first.items, items, log):
            each.append(9)

    in_command(shop, work)
    assert (shop.orders, shop.log) == ({0: Order(0, [0]), 1: Order(1, [1, 9]), 2: Order(2, [2, 9])}, [9])


def test_a_cached_property_from_before_a_block_is_restored():
    class Indexed(Shop):
        @cached_property
        def ids(self) -> set[int]:
            return set(self.orders)

    def work(context):
        assert shop.ids == set()
        with suppress(Undo), context.savepoint():
            shop.orders[1] = Order(1)
            shop.ids.add(1)
            raise Undo
        assert shop.ids == set()

    in_command(shop := Indexed(), work)


def touch_others(shop):
    """Use enough rows for the transaction to seal those that the test does not refer to."""
    for id in range(10, 100):
        shop.orders[id].cents += 0


def test_an_object_that_has_moved_between_rows_returns_to_its_oldest_contents():
    shop = filled(100)

    def work(context):
        with context.savepoint():
            pass
        shop.orders[2].items = shop.orders[1].items
        touch_others(shop)
        with suppress(Undo), context.savepoint():
            shop.orders[1].items.append(7)
            shop.orders[2].items.append(8)
            shop.orders[3].items.append(7)
            with context.savepoint():
                shop.orders[4] = shop.orders[3]
            with context.savepoint():
                shop.orders[4] = Order(0)
            raise Undo

    in_command(shop, work)
    assert [shop.orders[id].items for id in (1, 2, 3, 4)] == [[1], [1], [3], [4]]


def test_a_part_that_a_rollback_returns_to_a_sealed_row_is_covered_by_the_next_block():
    shop = filled(100)

    def work(context):
        with suppress(Undo), context.savepoint():
            items, shop.orders[1].items = shop.orders[1].items, []
            touch_others(shop)
            raise Undo
        with suppress(Undo), context.savepoint():
            items.append(7)
            raise Undo

    in_command(shop, work)
    assert shop.orders[1].items == [1]


class Model(BaseModel):
    model_config = ConfigDict(validate_assignment=True, extra="allow")
    number: int = 0
    _private: int = PrivateAttr(0)


class Struct(msgspec.Struct):
    number: int
    data: bytearray


@attrs.define
class Slotted:
    number: int
    members: set[int]


class Kinds(Runner):
    rows: Table[int, tuple[Model, Struct, Slotted]]
    groups: dict[str, list[int]]
    counts: dict[str, int]
    ordered: dict[str, int]
    by_key: dict[str, int]
    recent: list[int]
    ranked: list[int]

    def __init__(self) -> None:
        self.rows[1] = Model(), Struct(0, bytearray(b"a")), Slotted(0, {1})
        self.groups, self.counts, self.recent = defaultdict(list, a=[1]), Counter("ab"), deque([1, 2], 2)
        self.ordered, self.by_key = OrderedDict(b=1, a=2), SortedDict(b=1, c=2)
        self.ranked = SortedList([1, 3])


def test_every_kind_of_value_is_restored():
    machine = Kinds()
    before = list(machine.write(machine.capture()))

    def work(context):
        with suppress(Undo), context.savepoint():
            model, struct, slotted = machine.rows[1]
            model.number = model._private = model.extra = struct.number = slotted.number = 1
            struct.data += b"b"
            slotted.members ^= {1, 2}
            del slotted.number
            machine.groups["a"].append(machine.groups["b"])
            machine.counts.update("bc")
            machine.ordered.move_to_end("b")
            machine.by_key["a"] = machine.by_key.pop("c")
            machine.recent.append(3)
            machine.ranked.add(2)
            raise Undo
        assert (model.model_fields_set, model._private, list(machine.by_key)) == (set(), 0, ["b", "c"])

    in_command(machine, work)
    assert list(machine.write(machine.capture())) == before


def test_a_rollback_does_not_disturb_a_loop_over_a_dict():
    machine, visited = Kinds(), []

    def work(context):
        machine.counts.update("cd")
        del machine.counts["a"]
        for key in machine.counts:
            visited.append(key)
            with suppress(Undo), context.savepoint():
                machine.counts[key] += 1
                raise Undo

    WORK.append(work)
    machine.run(Context())
    assert (visited, machine.counts) == (["b", "c", "d"], Counter("bcd"))


def test_the_check_of_a_split_sees_no_scan():
    machine = Kinds()
    machine.capture()

    def work(context):
        with suppress(Undo), context.savepoint():
            machine.groups["z"].append(1)
            raise Undo

    with watching_keys(machine, ["groups"]) as access:
        in_command(machine, work)
    assert (access.keys, access.scanned) == ([("groups", "z")], {})


@pytest.mark.parametrize("change", ["assign", "edit", "pop"])
def test_a_command_goes_on_after_a_block_has_met_a_limit(change, monkeypatch):
    (shop := Shop()).orders = dict.fromkeys(range(200), order := Order(1, list(range(100)) * 9))
    shop.capture()
    # Removed rows would fit into the limit, but for their old values, which the block must keep.
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 60_000)

    def change_all():
        for id in range(200):
            if change == "assign":
                shop.orders[id] = Order(2, order.items.copy())
            elif change == "edit":
                shop.orders[id].cents = 2
            else:
                shop.orders.pop(id)

    def work(context):
        with pytest.raises(TableLimitExceeded), context.savepoint():
            change_all()
        shop.orders[199].cents = 3

    in_command(shop, work)
    assert [each.cents for each in shop.orders.values()] == [1] * 199 + [3]


def test_a_scan_within_a_block_forgets_the_rows_that_it_has_passed():
    shop = filled(600)

    def work(context):
        with context.savepoint():
            references = [weakref.ref(order) for order in shop.orders.values()]
            assert sum(reference() is not None for reference in references) < 200

    in_command(shop, work)


def test_a_loop_of_blocks_does_linear_work(monkeypatch):
    shop, imaged, image = filled(300), [], savepoints.ObjectImage
    monkeypatch.setattr(
        savepoints, "ObjectImage", lambda values: imaged.append(len(each := list(values))) or image(each)
    )

    def work(context):
        with context.savepoint():
            for id in range(300):
                with context.savepoint():
                    (order := shop.orders[id]).cents += 1
                    shop.orders[id] = order

    in_command(shop, work)
    assert sum(imaged) < 300 * 2 * savepoints.MIN_EXPOSED


def test_a_query_may_run_a_command_with_a_block():
    shop = filled(1)

    def work(context):
        shop.orders[0].cents = 1
        with suppress(Undo), context.savepoint():
            shop.orders[0].cents = 2
            raise Undo
        assert shop.orders[0].cents == 1

    WORK.append(work)
    shop.dry_run()
    assert shop.orders[0].cents == 0


def test_a_block_that_cannot_roll_back_does_not_start():
    def work(context):
        with context.savepoint():
            pytest.fail("the block has started")

    class Migrated(Shop, predecessor=Shop):
        version = 2

        def migrate(self, old):
            self.run(Context())

    class SavesItself(Machine):
        run = Runner.run

        def capture(self): ...

        def write(self, view): ...

        def restore(self, chunks, version): ...

    in_command(Shop(), lambda context: None, reused := Context())
    with pytest.raises(TypeError, match="its own capture, write and restore"):
        in_command(SavesItself(), work, reused)
    in_command(Shop(), lambda context: None, reused := Context(level=COMMANDS_ARE_ATOMIC - 1))
    with pytest.raises(TypeError, match=f"need feature level {COMMANDS_ARE_ATOMIC}"):
        in_command(Runner(), work, reused)
    with pytest.raises(RuntimeError, match="upgrade all its members"):
        in_command(Shop(), work, Context(level=RELEASE_0_6 - 1))
    WORK.append(work)
    with pytest.raises(RuntimeError, match="migration"):
        Migrated()._succeed(Shop())


def test_an_abandoned_generator_cannot_undo_a_later_command():
    shop, context, generators = Shop(), Context(), []

    def block():
        with context.savepoint():
            yield

    def later(context):
        context.emit(Noted(1))
        shop.total = 1
        generators.pop().close()

    generators.append(block())
    in_command(shop, lambda _: next(generators[0]), context)
    in_command(shop, later, context)
    assert (shop.total, context.emitted) == (1, [Noted(1)])
