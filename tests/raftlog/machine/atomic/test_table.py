"""`Table` within commands, against a dict."""

import copy
import itertools
import random
import weakref
from collections import ChainMap, Counter
from dataclasses import dataclass, field

import pytest

from raftlog import Context, Machine, Table, TableLimitExceeded, command, query
from raftlog.machine.atomic import limits
from raftlog.machine.calls import decode_result, encode_call
from raftlog.past.levels import RELEASE_0_6


@dataclass
class Order:
    cents: int
    items: list[int] = field(default_factory=list)


class SortedModel(dict):
    def range(self, start=None, stop=None, reverse=False):
        for key in sorted(self, reverse=reverse):
            if key in self and (start or 0) <= key < (1000 if stop is None else stop):
                yield key, self[key]

    def popitem(self):
        return (key := max(self)), self.pop(key)


def random_steps(orders, rng, seen, held, *, shares, depth=0):
    for _ in range(rng.randrange(3 if depth else 14)):
        key, choice = rng.randrange(60), rng.randrange(10)
        if choice < 3:
            orders[key] = Order(rng.randrange(100))
        elif choice == 3:
            seen.append(repr(orders.pop(key, None)))
        elif choice == 4 and key in orders:
            orders[key].cents += 1
            held.append(orders[key].items)
        elif choice == 5 and held:
            rng.choice(held).append(key)
        elif choice == 6 and key in orders and shares:
            orders[rng.randrange(60)] = orders[key]
        elif choice == 7 and orders:
            seen.append(repr(orders.popitem() if key % 2 else orders.pop(next(orders.range())[0])))
        elif choice == 8 and depth < 2:
            rows = orders.range(
                rng.choice((None, key)), rng.choice((None, key + 20)), reverse=rng.random() < 0.5
            )
            for row in itertools.islice(rows, rng.choice((2, 100))):
                seen.append(repr(row))
                if rng.random() < 0.1:
                    held.append(row[1].items)
                if rng.random() < 0.3:
                    random_steps(orders, rng, seen, held, shares=shares, depth=depth + 1)
        seen.append(len(orders))


class Shop(Machine):
    orders: Table[int, Order]
    files: Table[str, bytes]

    @command
    def play(self, seed: int, fails: bool) -> str:
        random_steps(self.orders, random.Random(seed), seen := [], [], shares=True)
        if fails:
            raise ArithmeticError
        return repr(seen)

    @command
    def upload(self, name: str, size: int, count: int) -> None:
        self.files.update({f"{name}{number}": bytes(size) for number in range(count)})

    @command
    def pay(self, id: int) -> None:
        self.orders[id].cents = 0

    @command
    def count_survivors(self) -> int:
        references = [weakref.ref(order) for order in self.orders.values()]
        return sum(reference() is not None for reference in references)

    @query
    def survivors(self) -> int:
        return self.count_survivors()


@pytest.mark.parametrize("seed", range(4))
def test_random_commands_match_a_dict(seed, tmp_path):
    shop, model, rng = Shop(), SortedModel(), random.Random(seed)
    shop.use_scratch_folder(tmp_path)
    for step in range(250):
        number, kind = rng.getrandbits(32), rng.choice(("direct", "applied", "outside", "failing"))
        if kind == "failing":
            with pytest.raises(ArithmeticError):
                shop.play(number, True)
        else:
            random_steps(model, random.Random(number), expected := [], [], shares=kind != "outside")
            model = SortedModel({key: copy.deepcopy(order) for key, order in model.items()})
            if kind == "outside":
                random_steps(shop.orders, random.Random(number), seen := [], [], shares=False)
                assert seen == expected
            elif kind == "direct":
                assert shop.play(number, False) == repr(expected)
            else:
                result = shop.apply(encode_call(Shop.play, number, False), Context())
                assert decode_result(Shop.play, result) == repr(expected)
        assert list(shop.orders.items()) == sorted(model.items())
        if step == 150:
            shop = copy.deepcopy(shop)


def test_a_scan_forgets_the_rows_that_it_has_passed(monkeypatch):
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 2000)
    shop = Shop()
    shop.orders = {id: Order(id, [id]) for id in range(500)}
    assert shop.count_survivors() < 20
    assert shop.survivors() < 20


def test_a_unit_test_may_call_commands_within_its_loop():
    shop = Shop()
    shop.orders = Table({id: Order(1) for id in range(50)})
    for id, order in shop.orders.items():
        assert order.cents == (id == 0)
        shop.pay((id + 1) % 50)


@pytest.mark.parametrize(
    "part, arguments", [("key", ("é" * 2048, 1, 1)), ("row", ("a", 3001, 1)), ("changes", ("a", 1, 100))]
)
def test_a_limit_is_a_typed_error_that_changes_nothing(part, arguments, monkeypatch):
    monkeypatch.setattr(limits, "MAX_ROW_BYTES", 3000)
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 10_000)
    shop = Shop()
    with pytest.raises(TableLimitExceeded, match=r"Shop\.files") as sent:
        decode_result(Shop.upload, shop.apply(encode_call(Shop.upload, *arguments), Context()))
    with pytest.raises(TableLimitExceeded) as direct:
        shop.upload(*arguments)
    assert sent.value.part == direct.value.part == part
    assert shop.files == {}
    shop.upload("k" * 4095, 2900, 1)
    assert len(shop.files) == 1


class Batches(Machine):
    pending: Table[int, int]

    @command
    def assign(self, way: str) -> list[int]:
        match way:
            case "swap":
                batch, self.pending = self.pending, Table()
            case "iterator":
                batch, self.pending = iter(self.pending), {}
            case "counter":
                batch = self.pending = Counter()
            case _:
                batch = self.pending = {} if way == "dict" else Table()
                batch[2] = 2
        return list(batch)


@pytest.mark.parametrize("way", ["swap", "iterator", "counter", "dict"])
def test_an_assignment_that_would_differ_from_a_dicts_fails(way):
    machine = Batches()
    machine.pending[1] = 1
    with pytest.raises(TypeError, match=r"copy|Counter"):
        machine.assign(way)
    assert machine.pending == {1: 1}
    assert machine.assign("table") == list(machine.pending) == [2]


MERGES = {
    "copy": lambda rows: rows.copy(),
    "or": lambda rows: rows | {1: Order(5), 9: Order(9)},
    "reflected": lambda rows: {1: Order(5), 9: Order(9)} | rows,
    "itself": lambda rows: rows | rows,
}


class Merger(Shop):
    @command
    def merge(self, way: str) -> dict[int, Order]:
        merged = MERGES[way](self.orders)
        merged.pop(2).cents += 1
        return merged

    @command
    def extend(self) -> None:
        self.orders |= {3: Order(3)}
        self.orders = self.orders | {4: Order(4)}


def merger():
    (shop := Merger()).orders = {1: Order(1), 2: Order(2)}
    return shop


@pytest.mark.parametrize("way", MERGES)
def test_a_copy_is_a_shallow_dict(way):
    shop, model = merger(), {1: Order(1), 2: Order(2)}
    (expected := MERGES[way](model)).pop(2).cents += 1
    assert list(shop.merge(way).items()) == list(expected.items())
    assert shop.orders == model
    assert MERGES[way](Table(model)) == MERGES[way](Table[int, Order](model)) == MERGES[way](model)


def test_merged_rows_can_be_assigned():
    (shop := merger()).extend()
    assert shop.orders == {id: Order(id) for id in (1, 2, 3, 4)}
    assert isinstance(shop.orders | ChainMap(), ChainMap)
    with pytest.raises(TypeError, match="unsupported operand"):
        shop.orders | [(5, Order(5))]


@pytest.mark.parametrize("way", MERGES)
def test_a_copy_has_a_limit_and_needs_its_feature_level(way, monkeypatch):
    shop = merger()
    with pytest.raises(AttributeError if way == "copy" else TypeError):
        shop.apply(encode_call(Merger.merge, way), Context(level=RELEASE_0_6 - 1))
    monkeypatch.setattr(limits, "MAX_CHANGED_BYTES", 400)
    with pytest.raises(TableLimitExceeded, match=r"a copy of Merger\.orders .* loop over"):
        decode_result(Merger.merge, shop.apply(encode_call(Merger.merge, way), Context()))


def test_a_comparison_with_another_length_decodes_no_row(monkeypatch):
    shop = copy.deepcopy(merger())
    monkeypatch.setattr(Merger._state.tables["orders"].values, "decode", None)
    assert shop.orders != {}
