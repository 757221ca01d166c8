"""Savepoints in a command that has stored many new values."""

import copy
import heapq
import random
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from types import SimpleNamespace

import pytest

from raftlog.machine.tracking import new_values, tripwires
from raftlog.machine.tracking.object_image import ObjectImage
from tests.raftlog.machine.tracking.generated import describe
from tests.raftlog.machine.tracking.scripts import contents, generate_class, run_script
from tests.raftlog.machine.tracking.support import Node, Rejected, machine_with, then_reject
from tests.support.seeds import few


@dataclass
class Order:
    lines: list[int] = field(default_factory=list)
    tags: set[int] = field(default_factory=set)
    notes: dict[str, list[int]] = field(default_factory=dict)


@pytest.fixture
def arms_at_once(monkeypatch):
    monkeypatch.setattr(new_values, "MIN_EXPOSED", -(10**9))
    yield
    assert not tripwires._armed


def shop():
    return Node(machine_with(orders=(dict[int, Order], dict), rows=(list[dict[str, int]], list)))


@pytest.mark.parametrize("seed", few(range(1000), 15, sample=80))
def test_many_nested_blocks_match_a_reference(seed, arms_at_once):
    _, types, initialize = generate_class(random.Random(seed))
    initialize(reference := SimpleNamespace())
    makers = {name: lambda name=name: types[name].make(random.Random(name)) for name in types}
    node = Node(machine_with(**{name: (types[name].hint, makers[name]) for name in types}))

    @contextmanager
    def copying():
        before = copy.deepcopy(vars(reference))
        try:
            yield
        except Rejected:
            vars(reference).update(before)
            raise

    def run(state, savepoint):
        rng = random.Random(seed)
        for _ in range(8):
            with suppress(Rejected), savepoint():
                for _ in range(3):
                    with suppress(Rejected), savepoint():
                        run_script(state, types, rng, savepoint)
                        if rng.random() < 0.4:
                            raise Rejected
                if rng.random() < 0.3:
                    raise Rejected

    run(reference, copying)
    node.commit(lambda state, context: run(state, context.savepoint))
    assert contents(node.state, types) == contents(reference, types)


@pytest.mark.parametrize(
    "change",
    [
        "order.lines = []",
        "vars(order).update(lines=[])",
        "heapq.heappush(order.lines, 0)",
        "order.lines.sort(reverse=True)",
        "order.lines += [1]",
        "order.tags |= {2}",
        "order.notes['a'].clear()",
        "order.notes.setdefault('b', [])",
        "append(3)",
    ],
)
def test_a_block_restores_a_value_that_was_stored_long_before(change, arms_at_once):
    def make():
        return Order([1, 2], {1}, {"a": [1]})

    def step(state, context):
        state.orders.update({1: make(), 2: make()})
        names = {"order": state.orders[1], "append": state.orders[2].lines.append, "heapq": heapq}
        for _ in range(2):
            with suppress(Rejected), context.savepoint():
                assert tripwires._armed
                exec(change, names)  # noqa: S102
                raise Rejected
        with context.savepoint():
            assert describe([asdict(names["order"]), copy.deepcopy(names["order"])]) == describe(
                [asdict(make()), make()]
            )
            assert repr(state.orders[2]) == repr(make())

    node = shop()
    node.run(then_reject(step))
    node.commit(step)
    assert node.state.orders == {1: make(), 2: make()}


def test_a_stored_object_within_a_new_value_goes_back_to_the_start_of_the_block(arms_at_once):
    def step(state, context):
        state.lists.append([state.lists.pop()[0]])
        with suppress(Rejected), context.savepoint():
            state.lists[0][0].lines = [1]
            state.lists[0].append(Order())
            raise Rejected

    node = Node(machine_with(lists=(list[list[Order]], lambda: [[Order()]])))
    node.commit(step)
    assert node.state.lists == [[Order()]]


def test_an_armed_container_reports_all_methods_that_could_change_it():
    for plain, wired in tripwires.WIRED.items():
        reads = {
            *dir({list: (), dict: type(vars(int)), set: frozenset()}[plain]),
            "copy",
            "fromkeys",
            "__reversed__",
        }
        assert set(dir(plain)) - set(vars(wired)) - reads == set()


@pytest.mark.parametrize(
    "store",
    [
        lambda state, key: state.orders.update({key: Order([key], notes={"a": []})}),
        lambda state, key: state.rows.append({"key": key}),
    ],
    ids=["objects in a dict", "dicts in a list"],
)
def test_the_images_of_a_loop_of_blocks_grow_only_with_its_length(store, monkeypatch):
    sizes = []

    class Counted(ObjectImage):
        def __init__(self, *args, **kwargs):
            super().__init__(*args, **kwargs)
            sizes.append(len(self))

    def step(state, context):
        with context.savepoint():
            for key in range(500):
                with context.savepoint():
                    store(state, key)

    monkeypatch.setattr(new_values, "ObjectImage", Counted)
    shop().commit(step)
    assert sum(sizes) < 500 * 2 * new_values.MIN_EXPOSED
