"""What a command may leave in the state, and how it fails otherwise."""

import copy
import dataclasses
import enum
import re
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from sortedcontainers import SortedList

from raftlog import ByKey
from raftlog.machine.applying.snapshot_check import verify_snapshot
from raftlog.machine.result import Kind
from raftlog.machine.shard_key import ShardNumbers, shard_of_key
from raftlog.machine.tracking.state import tracked_state
from statemachines.kv import KeyValue
from tests.raftlog.machine.tracking.generated import describe
from tests.raftlog.machine.tracking.support import Node, machine_with, then_reject
from tests.support.logs import snapshot

T = TypeVar("T")
OSLO = ZoneInfo("Europe/Oslo")
NAIVE = datetime(2030, 1, 1)  # noqa: DTZ001


@dataclass
class Order:
    count: int = 0
    lines: list[str] = field(default_factory=list)


@dataclass
class RushOrder(Order):
    pass


@dataclass
class Sloppy:
    count: int = None


@dataclass
class Box(Generic[T]):
    item: T


class User(pydantic.BaseModel):
    name: str


class Address(TypedDict):
    city: str
    floor: NotRequired[int]


class Cat(TypedDict):
    kind: Literal["cat"]
    born: date


class Dog(TypedDict):
    kind: Literal["dog"]
    born: str


class Size(enum.StrEnum):
    SMALL = "small"


class Summer(tzinfo):
    def utcoffset(self, moment):
        return None if moment is None else timedelta(hours=1 + (3 < moment.month < 11))

    def dst(self, moment):
        return None


def holding(hint, make):
    return Node(machine_with(value=(hint, make)))


def assign(value):
    return lambda shop: setattr(shop, "value", value)


def nested(depth):
    return [nested(depth - 1)] if depth else 0


MISTYPED = [
    (int, int, assign(0.5), "Shop.value cannot hold 0.5"),
    (int, int, assign(None), "Shop.value cannot hold None"),
    (int, int, assign(2**64), "at most 64 bits"),
    (int, int, assign(-(2**63) - 1), "at most 64 bits"),
    (str, str, assign("\ud800"), "Shop.value cannot hold"),
    (date, lambda: date.min, assign(NAIVE), "Shop.value cannot hold"),
    (Literal["on"], lambda: "on", assign("off"), "cannot hold 'off'"),
    (Annotated[int, msgspec.Meta(ge=0)], int, assign(-1), "cannot hold -1"),
    (list[int], list, assign([0, 2**64, 1]), "Shop.value[1] cannot hold"),
    (list[int], list, assign([0, -(2**63) - 1, 1]), "Shop.value[1] cannot hold"),
    (list[Annotated[int, msgspec.Meta(multiple_of=2)]], list, assign([0, 1, 2]), "Shop.value[1] cannot hold"),
    (list[int], list, assign(["a"]), "Shop.value[0] cannot hold"),
    (list[str], list, assign(["a", "\ud800"]), "Shop.value[1] cannot hold"),
    (list[bytes], list, assign([b"a", 0.5]), "Shop.value[1] cannot hold"),
    (
        Annotated[list[int], msgspec.Meta(max_length=1)],
        lambda: [1],
        lambda s: s.value.append(2),
        "at most 1 items",
    ),
    (
        Annotated[set[int], msgspec.Meta(min_length=1)],
        lambda: {1},
        lambda s: s.value.clear(),
        "at least 1 items",
    ),
    (dict[str, int], dict, lambda s: s.value.update(tea="two"), "Shop.value['tea'] cannot hold 'two'"),
    (dict[str, int], dict, lambda s: s.value.update({1: 1}), "Shop.value cannot have the key 1"),
    (dict[str, int], dict, lambda s: s.value.update({UUID(int=1): 1}), "which would come back as '0000"),
    (set[int], set, lambda s: s.value.add("a"), "Shop.value cannot have the key 'a'"),
    (
        list[int],
        lambda: [1, 2],
        lambda s: (s.value.insert(1, "a"), s.value.reverse(), s.value.append(3)),
        "[1] cannot",
    ),
    (tuple[int, int], lambda: (1, 2), assign((1, 2, 3)), "cannot hold (1, 2, 3)"),
    (
        list[Order],
        lambda: [Order()],
        lambda s: s.value[0].lines.append(1),
        "Shop.value[0].lines[0] cannot hold 1",
    ),
    (list[Order], list, lambda s: s.value.append(Order(lines=[1])), "Shop.value[0].lines[0] cannot hold 1"),
    (Order, Order, lambda s: setattr(s.value, "count", "1"), "Shop.value.count cannot hold '1'"),
    (Order, Order, lambda s: setattr(s.value, "cuont", 1), "Shop.value.cuont is no field of Order"),
    (Order, Order, lambda s: delattr(s.value, "count"), "must keep its field count"),
    (Order, Order, lambda s: vars(s.value).update(count="1"), "Shop.value.count cannot hold '1'"),
    (Order, Order, lambda s: s.value.__dict__.update(cuont=1), "Shop.value.cuont is no field of Order"),
    (Order, Order, assign(RushOrder()), "annotate a union of both"),
    (Box[int], lambda: Box(1), lambda s: setattr(s.value, "item", "a"), "Shop.value.item cannot hold 'a'"),
    (
        User,
        lambda: User(name="a"),
        lambda s: setattr(s.value, "name", None),
        "Shop.value.name cannot hold None",
    ),
    (User, lambda: User(name="a"), assign(User.model_construct()), "Shop.value.name has no value"),
    (Address, lambda: {"city": "a"}, lambda s: s.value.pop("city"), "lacks the required key 'city'"),
    (Address, lambda: {"city": "a"}, lambda s: s.value.update(zip=1), "key 'zip', which is not declared"),
    (list[int] | list[str], lambda: [1], lambda s: s.value.append("a"), "Shop.value cannot hold [1, 'a']"),
    (Cat | Dog, lambda: {"kind": "dog", "born": "May"}, lambda s: s.value.update(kind="cat"), "cannot hold"),
    (dict[str, Any], dict, lambda s: s.value.update(a=[b"x"]), "Shop.value['a'][0] cannot hold b'x'"),
    (Any, lambda: nested(128), lambda s: setattr(s, "value", [s.value]), "cannot hold [0]"),
    (dict[str, int], dict, assign(Counter("ab")), "would come back as a dict, and not as this Counter"),
    (list[dict[str, int]], list, lambda s: s.value.append(defaultdict(int)), "not as this defaultdict"),
    (deque[int], lambda: deque(maxlen=2), assign([1, 2, 3]), "maxlen=2"),
    (deque[int], deque, assign(deque(maxlen=2)), "maxlen=None"),
    (
        dict[str, int],
        lambda: defaultdict(int),
        lambda s: setattr(s.value, "default_factory", None),
        "set the factory",
    ),
    (datetime, lambda: NAIVE, assign(datetime(2030, 1, 1, tzinfo=Summer())), "use zoneinfo.ZoneInfo"),
    (dict[str, int], lambda: defaultdict(lambda: 42), assign(defaultdict(int)), "with the default 42"),
    (float, float, assign(Decimal(1)), "Expected `float`, got `Decimal`"),
    (int, int, lambda s: setattr(s, "valeu", 1), "Shop.valeu is set but not annotated"),
    (int, int, lambda s: delattr(s, "value"), "Shop.value is part of the state"),
]


@pytest.mark.parametrize("hint, make, step, message", MISTYPED, ids=range(len(MISTYPED)))
@pytest.mark.parametrize("restarts", [False, True])
def test_a_value_that_a_restart_would_not_bring_back_fails_the_command(hint, make, step, message, restarts):
    node = holding(hint, make)
    if restarts:
        node.restart()
    node.fails(step, re.escape(message))


@pytest.mark.parametrize(
    "hint, make, given, stored",
    [
        (list[int], list, (1, 2), [1, 2]),
        (tuple[int, ...], tuple, [1], (1,)),
        (float, float, 1, 1),
        (int, int, True, True),
        (int, lambda: None, None, None),
        (Decimal, Decimal, 5, Decimal(5)),
        (Size, lambda: Size.SMALL, "small", Size.SMALL),
        (dict[str, int], dict, {"a": 1, Size.SMALL: 2}, {"a": 1, "small": 2}),
        (Order | None, lambda: None, {"count": 2}, Order(2)),
        (Order, Order, Order(True), Order(True)),
        (list[Sloppy], list, [Sloppy()], [Sloppy()]),
        (Any, dict, {"a": (1, Size.SMALL)}, {"a": [1, "small"]}),
        (dict[str, list[int]], lambda: defaultdict(list), {"a": [1]}, defaultdict(list, a=[1])),
        (list[datetime], list, *[[datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=OSLO), NAIVE]] * 2),
        (dict[datetime, time], dict, *[{datetime(2030, 7, 1, tzinfo=OSLO): time(9, tzinfo=OSLO)}] * 2),
        (Box[datetime], lambda: Box(NAIVE), *[Box(datetime(2030, 7, 1, tzinfo=OSLO))] * 2),
        (datetime, lambda: None, *[datetime(2030, 1, 1, tzinfo=timezone(timedelta(hours=2)))] * 2),
        (datetime, lambda: None, datetime(2030, 1, 1, fold=1, tzinfo=UTC), datetime(2030, 1, 1, tzinfo=UTC)),
    ],
)
def test_the_state_holds_at_once_what_a_restart_gives(hint, make, given, stored):
    node = holding(hint, make)
    node.commit(assign(given))
    assert describe(node.state.value) == describe(stored)
    node.restart()
    assert describe(node.state.value) == describe(stored)


def test_attributes_that_change_places_or_names_are_rolled_back():
    def swap(shop):
        del shop.a
        shop.a, shop.b = 2, 1

    node = Node(machine_with(a=(int, lambda: 1), b=(int, lambda: 2)))
    node.run(then_reject(swap))
    node.fails(lambda shop: vars(shop).update(c=vars(shop).pop("b")), "Shop.c is set")
    assert vars(node.state) == {"a": 1, "b": 2}


@pytest.mark.parametrize(
    "hint, factory, change",
    [
        (defaultdict[str, deque[int]], lambda: deque(maxlen=2), lambda item: item.extend([1, 2, 3])),
        (dict[str, list[int]], SortedList, lambda item: item.update([2, 1])),
        (defaultdict[str, Counter[str]], Counter, lambda item: item.update("aba")),
        (
            defaultdict[str, OrderedDict[int, int]],
            OrderedDict,
            lambda item: (item.update({1: 1, 2: 2}), item.move_to_end(1)),
        ),
        (
            defaultdict[str, defaultdict[str, deque[int]]],
            lambda: defaultdict(deque),
            lambda item: item["b"].append(1),
        ),
    ],
    ids=["deque", "SortedList", "Counter", "OrderedDict", "defaultdict"],
)
def test_the_special_containers_in_a_defaultdict_survive_a_restart(hint, factory, change):
    node, expected = holding(hint, lambda: defaultdict(factory)), defaultdict(factory)
    change(expected["a"])
    node.commit(lambda shop: change(shop.value["a"]))
    verify_snapshot(node.applier.rebuild, lambda: snapshot(node.applier), node.state)
    node.restart()
    assert describe(node.state.value) == describe(expected)


class Visits(pydantic.BaseModel):
    count: int = 0
    _seen: int = 0
    _pages: list[int] = pydantic.PrivateAttr(default_factory=list)
    _last: str = ""


def test_a_model_that_is_reset_by_its_constructor_is_rolled_back():
    node = holding(Visits, Visits)
    node.commit(lambda shop: (setattr(shop.value, "count", 1), shop.value._pages.append(1)))
    node.run(then_reject(lambda shop: shop.value.__init__()))
    assert (node.state.value.count, node.state.value._pages) == (1, [1])
    verify_snapshot(node.applier.rebuild, lambda: snapshot(node.applier), node.state)
    node.commit(lambda shop: shop.value.__init__(count=2))
    node.run(then_reject(lambda shop: shop.value._pages.append(1)))
    assert node.state.value == Visits(count=2)


def test_a_converted_key_keeps_its_place():
    node = holding(dict[str, int], lambda: {"first": 0})
    node.commit(lambda shop: shop.value.update({Size.SMALL: 1, "last": 2}))
    assert describe(node.state.value) == describe({"first": 0, "small": 1, "last": 2})


def test_only_what_remains_is_checked():
    def detour(shop):
        order = shop.value.pop()
        order.count = "removed"
        shop.value.append(Order())
        shop.value[0].lines.append(1)
        shop.value[0].lines[0] = "one"

    node = holding(list[Order], lambda: [Order(), Order()])
    node.commit(detour)
    assert node.state.value == [Order(lines=["one"]), Order()]


@pytest.mark.parametrize(
    "hint, make, put",
    [
        (list[int], list, lambda holder, item: holder.append(item)),
        (deque[int], deque, lambda holder, item: holder.appendleft(item)),
        (dict[str, int], dict, lambda holder, item: holder.update(a=item)),
        (Address, lambda: {"city": "a"}, lambda holder, item: holder.update(floor=item)),
        (Order, Order, lambda holder, item: setattr(holder, "count", item)),
        (list[Order], list, lambda holder, item: holder.append(item)),
    ],
    ids=["list", "deque", "dict", "typed dict", "object", "list of objects"],
)
def test_an_object_that_passes_through_a_discarded_value_stays_in_one_place(hint, make, put):
    def detour(shop):
        put(shop.value, shop.order)
        shop.value = make()

    node = Node(machine_with(value=(hint, make), order=(Order, Order)))
    node.commit(detour)
    node.fails(lambda shop: setattr(shop.order, "count", "1"), "Shop.order.count cannot hold '1'")


def orders():
    return Node(machine_with(open=(dict[int, Order], lambda: {1: Order()}), done=(list[Order], list)))


@pytest.mark.parametrize(
    "step, places",
    [
        (lambda s: s.done.append(s.open[1]), r"Order would be both in Shop.open\[1\] and in Shop.done\[0\]"),
        (lambda s: s.done.extend([Order()] * 2), r"both in Shop.done\[0\] and in Shop.done\[1\]"),
        (lambda s: s.open.update(dict.fromkeys([2, 3], Order())), r"Shop.open\[2\] and in Shop.open\[3\]"),
        (
            lambda s: s.done.append(dataclasses.replace(s.open[1])),
            r"list would be both in Shop.open\[1\].lines and in Shop.done\[0\].lines.*copy.deepcopy",
        ),
    ],
)
def test_one_object_in_two_places_fails_the_command(step, places):
    orders().fails(step, places)


def test_a_value_that_contains_itself_fails_the_command():
    holding(Any, list).fails(lambda shop: shop.value.append(shop.value), "one list would be both in")


def test_a_moved_object_stays_the_same_object_and_a_removed_object_is_forgotten():
    node = orders()
    order = node.state.open[1]
    node.commit(lambda shop: (shop.done.append(shop.open[1]), shop.open.clear()))
    assert node.state.done[0] is order
    node.commit(lambda shop: shop.done.append(copy.deepcopy(order)))
    node.commit(lambda shop: shop.done.clear())
    assert not tracked_state(node.state).nodes.objects
    order.lines.append(1)
    assert not tracked_state(node.state).log.writes


def test_a_container_that_moves_to_another_type_follows_that_type():
    def move(shop):
        shop.numbers[0] = "one"
        shop.texts, shop.numbers = shop.numbers, []

    node = Node(machine_with(numbers=(list[int], lambda: [1]), texts=(list[str], list)))
    node.commit(move)
    node.fails(lambda shop: shop.texts.append(2), r"texts\[1\] cannot hold 2")


def test_objects_of_one_generic_class_follow_their_own_types():
    node = Node(machine_with(number=(Box[int], lambda: Box(1)), text=(Box[str], lambda: Box("a"))))
    node.commit(lambda shop: (setattr(shop.text, "item", "b"), setattr(shop.number, "item", 2)))
    node.fails(lambda shop: setattr(shop.text, "item", 3), "cannot hold 3")


def test_a_constant_of_a_module_is_copied_into_the_state():
    constant, node = Order(), orders()
    for _ in range(2):
        node.commit(lambda shop: shop.done.append(constant))
    node.commit(lambda shop: shop.done[0].lines.append("tea"))
    assert (constant, node.state.done) == (Order(), [Order(lines=["tea"]), Order()])


# -- hooks that a restore runs


@dataclass
class Basket:
    prices: list[int]
    total: int = 0

    def __post_init__(self):
        if any(price < 0 for price in self.prices):
            raise ValueError("a negative price")
        self.total = sum(self.prices)


@dataclass
class Sorted:
    items: list[int]

    def __post_init__(self):
        self.items.sort()


@dataclass
class Counted:
    name: str

    def __post_init__(self):
        self.name = self.name.strip()
        self.hits, self.seen = 0, []


@attrs.define(on_setattr=attrs.setters.NO_OP)
class Stock:
    count: int = attrs.field(validator=attrs.validators.ge(0))


@pytest.mark.parametrize(
    "make, step, message",
    [
        (lambda: Basket([1]), lambda item: item.prices.append(2), "total is 1, and would come back as 3"),
        (lambda: Basket([1]), lambda item: setattr(item, "total", 5), "total is 5, and would come back as 1"),
        (lambda: Basket([1]), lambda item: item.prices.extend([1, -1]), "ValueError.'a negative price'"),
        (
            lambda: Sorted([2]),
            lambda item: item.items.append(1),
            "items is .2, 1., and would come back in another",
        ),
        (lambda: Counted("a"), lambda item: setattr(item, "name", " a"), "name is ' a'"),
        (lambda: Counted("a"), lambda item: setattr(item, "hits", 1), "hits is 1, and would come back as 0"),
        (lambda: Counted("a"), lambda item: item.seen.append(1), r"seen is \[1\]"),
        (lambda: Counted("a"), lambda item: setattr(item, "other", 1), "other is no field"),
        (lambda: Stock(1), lambda item: setattr(item, "count", -1), "a restart would fail"),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_an_object_that_its_hook_would_change_or_reject_fails_the_command(make, step, message, restarts):
    node = holding(list[type(make())], lambda: [make()])
    if restarts:
        node.restart()
    node.fails(lambda shop: step(shop.value[0]), message)
    node.fails(lambda shop: (shop.value.append(new := make()), step(new)), message)
    assert node.run(then_reject(lambda shop: step(shop.value[0]))) is Kind.ERROR
    assert attrs.has(type(make())) or vars(node.state.value[0]) == vars(make())


def test_a_list_that_moves_under_a_hook_is_checked_by_that_hook():
    def move(shop):
        shop.basket, shop.spare = Basket(shop.spare), shop.basket.prices

    node = Node(machine_with(basket=(Basket, lambda: Basket([1])), spare=(list[int], lambda: [2])))
    node.commit(move)
    node.commit(lambda shop: shop.spare.append(-5))
    node.fails(lambda shop: shop.basket.prices.append(1), "total is 2")
    node.commit(lambda shop: (shop.basket.prices.append(1), setattr(shop.basket, "total", 3)))


@pytest.mark.parametrize(
    "hint, make, spoil",
    [
        (list[int], lambda: [1], lambda item: item.append(-1)),
        (set[int], lambda: {1}, lambda item: item.add(-1)),
        (dict[str, int], dict, lambda item: item.update(a=-1)),
        (Order, Order, lambda item: setattr(item, "count", -1)),
        (Order, Order, lambda item: item.lines.append("-1")),
        (list[Order], lambda: [Order()], lambda item: setattr(item[0], "count", -1)),
        (User, lambda: User(name="a"), lambda item: setattr(item, "name", "-1")),
        (Sorted, lambda: Sorted([]), lambda item: item.items.append(-1)),
    ],
    ids=["list", "set", "dict", "object", "list in object", "object in list", "model", "object with hook"],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_a_hook_checks_the_value_that_moves_in_and_not_the_value_that_moves_out(hint, make, spoil, restarts):
    def reject_minus(self):
        if "-1" in repr(self.item):
            raise ValueError("a minus")

    def swap(shop):
        shop.checked.item, shop.spare = shop.spare, shop.checked.item

    checked = dataclasses.make_dataclass(
        "Checked", [("item", hint)], namespace={"__post_init__": reject_minus}
    )
    node = Node(machine_with(checked=(checked, lambda: checked(make())), spare=(hint, make)))
    if restarts:
        node.restart()
    node.commit(swap)
    node.fails(lambda shop: spoil(shop.checked.item), "a minus")
    node.commit(lambda shop: spoil(shop.spare))
    node.fails(swap, "a minus")


@dataclass
class Trolley:
    baskets: list[Basket]
    notes: list[str]

    def __post_init__(self):
        if any(basket.total < 0 for basket in self.baskets):
            raise ValueError("a negative total")


@pytest.mark.parametrize("order", [1, -1], ids=["outer first", "inner first"])
def test_inner_hooks_run_before_outer_hooks_as_in_a_restore(order):
    steps = [lambda item: item.notes.append("a"), lambda item: setattr(item.baskets[0], "total", -1)]
    node = holding(Trolley, lambda: Trolley([Basket([1])], []))
    node.fails(
        lambda shop: [step(shop.value) for step in steps[::order]], r"Shop.value.baskets\[0\].total is -1"
    )


# -- shards

OWN, FOREIGN = (next(key for key in "abcdefgh" if shard_of_key(key, 2) == shard) for shard in (0, 1))


def in_first_shard(node):
    node.applier.tables.shard_identity.numbers = node.applier._runner.context._shard = ShardNumbers(0, 2)
    return node


@pytest.mark.parametrize(
    "hint, make, add",
    [
        (dict[str, int], dict, lambda shop, key: shop.value.update({key: 1})),
        (dict[str, list[int]], lambda: defaultdict(list), lambda shop, key: shop.value[key].append(1)),
        (dict[str, int], dict, lambda shop, key: setattr(shop, "value", shop.value | {key: 1})),
        (set[str], set, lambda shop, key: shop.value.add(key)),
        (frozenset[str], frozenset, lambda shop, key: setattr(shop, "value", shop.value | {key})),
    ],
    ids=["item", "defaultdict", "new dict", "set", "frozenset"],
)
def test_a_key_of_another_shard_fails_the_command(hint, make, add):
    node = in_first_shard(holding(Annotated[hint, ByKey], make))
    node.commit(lambda shop: add(shop, OWN))
    node.fails(lambda shop: add(shop, FOREIGN), f"Shop.value .* '{FOREIGN}' belongs to shard 1")


def test_a_misplaced_key_of_old_data_may_stay_or_go_but_not_change():
    node = in_first_shard(holding(Annotated[dict[str, int], ByKey], lambda: {FOREIGN: 1}))
    node.fails(lambda shop: shop.value.update({FOREIGN: 2}), "belongs to shard 1")
    node.fails(assign({FOREIGN: 2}), "belongs to shard 1")
    node.commit(assign({FOREIGN: 1, OWN: 1}))
    node.commit(lambda shop: shop.value.pop(FOREIGN))


@pytest.mark.parametrize("has_backlog", [False, True])
def test_a_subclass_of_the_key_value_store_cannot_write_a_key_of_another_shard(has_backlog):
    node = Node(machine_with(type("Small", (KeyValue,), {"_reclaimed_per_command": 1})))
    node.commit(lambda shop, context: [shop.put(context, f"old {number}", b"") for number in range(3)])
    if has_backlog:
        node.commit(lambda shop, context: shop.delete_prefix(context, "old"))
    in_first_shard(node).commit(lambda shop, context: shop.put(context, OWN, b"1"))
    node.fails(lambda shop, context: shop.put(context, FOREIGN, b"1"), "belongs to shard 1")
