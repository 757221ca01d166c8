"""A cache in the state never makes a replica that has served queries differ from one that has just restarted."""

from dataclasses import dataclass
from functools import cache, cached_property, lru_cache

import msgspec
import pytest
from pydantic import BaseModel

from raftlog import Context, Machine, check_machine, command, encode_call, query
from raftlog.machine.applying.applier import Applier
from raftlog.machine.applying.snapshot_check import live_difference
from raftlog.machine.calls import decode_result
from raftlog.past.levels import RELEASE_0_5
from statemachines.kv import KeyValue
from tests.support.logs import Log, Replica, sessionless

COMPUTED: list[int] = []


@dataclass
class Basket:
    prices: list[int]

    @cached_property
    def total(self) -> int:
        return sum(self.prices)


class Bill(BaseModel):
    prices: list[int]

    @cached_property
    def total(self) -> int:
        return sum(self.prices)


class Totals:
    prices: list[int]

    @cached_property
    def total(self) -> int:
        return sum(self.prices)

    @lru_cache(maxsize=8)  # noqa: B019 - users write this
    def above(self, price: int) -> int:
        return sum(each for each in self.prices if each > price)

    @property
    @cache  # noqa: B019
    def amount(self) -> int:
        return sum(self.prices)


class Shop(Totals, Machine):
    basket: Basket
    bill: Bill

    def __init__(self) -> None:
        self.prices, self.basket, self.bill = [], Basket([]), Bill(prices=[])

    @command
    def add(self, price: int) -> list[int]:
        self.prices.append(price)
        self.basket.prices.append(price)
        self.bill = self.bill.model_copy(
            update={"prices": [*self.bill.prices, price] if self.bill.total >= 0 else []}
        )
        return self.totals()

    @command
    def add_twice(self, price: int) -> list[int]:
        """Invalidates in each of the usual ways."""
        del self.total
        self.add(price)
        del self.total
        vars(self.basket).pop("total")
        self.above.cache_clear()
        self.totals_once.cache_clear()
        Totals.amount.fget.cache_clear()
        return self.add(price)

    @query
    def totals(self) -> list[int]:
        return [
            self.total,
            self.above(0),
            self.amount,
            self.basket.total,
            self.bill.total,
            self.totals_once(),
        ]

    @query
    @cache  # noqa: B019
    def totals_once(self) -> int:
        return sum(self.prices)


class Counted(KeyValue):
    @cached_property
    def size(self) -> int:
        COMPUTED.append(len(self._items))
        return len(self._items)

    @query
    def twice(self) -> int:
        return self.size + self.size

    @command
    def fill(self, context: Context, key: str) -> int:
        self.put(context, key, b"")
        return self.size


class OwnSnapshots(Machine):
    @cached_property
    def names(self) -> list[str]:
        return []

    @command
    def add(self, name: str) -> int:
        self.names.append(name)
        return len(self.names)

    def capture(self):
        return list(self.names)

    def write(self, view):
        yield msgspec.msgpack.encode(view)

    def restore(self, chunks, version):
        self.names = msgspec.msgpack.decode(b"".join(chunks))


def ask(replica, method):
    return decode_result(method, replica.applier.query(encode_call(method)))


def call(replica, method, *args):
    return decode_result(method, replica.call(method, *args))


def test_every_replica_computes_from_the_present_state():
    queried, restarted = Replica(Shop), Applier(Shop)
    for total, price in ((1, 1), (3, 2), (7, 4)):
        restarted.restore(queried.applier.write(queried.applier.capture()))
        assert call(queried, Shop.add, price) == ask(queried, Shop.totals) == [total] * 6
        restarted.apply(queried.log.entries[-1])
        assert restarted.digest == queried.applier.digest
        assert live_difference(queried.applier, queried.applier.capture()) is None


def test_a_command_invalidates_as_usual():
    assert call(Replica(Shop), Shop.add_twice, 2) == [4] * 6


def test_check_machine_accepts_caches():
    check_machine(Shop, [encode_call(Shop.add, price) for price in (1, 2, 3)])


def test_queries_share_a_value_until_the_next_command():
    replica = Replica(Counted)
    COMPUTED.clear()
    assert [ask(replica, Counted.twice) for _ in range(3)] == [0, 0, 0]
    assert call(replica, Counted.fill, "a") == 1
    assert ask(replica, Counted.twice) == 2
    assert COMPUTED == [0, 1, 1]


def test_commands_of_earlier_levels_keep_their_results():
    replica = Replica(Counted, level=RELEASE_0_5 - 1)
    assert [call(replica, Counted.fill, key) for key in "ab"] == [1, 1]
    replica.applier.apply(replica.log.rise())
    assert call(replica, Counted.fill, "c") == 3


def test_a_class_with_its_own_snapshots_may_keep_state_in_a_cached_property():
    replica = Replica(OwnSnapshots)
    assert [call(replica, OwnSnapshots.add, name) for name in "ab"] == [1, 2]


def test_outside_a_state_machine_nothing_changes():
    Replica(Shop)
    basket = Basket([1])
    with pytest.raises(AttributeError):
        del basket.total
    assert basket.total == 1
    basket.prices.append(2)
    assert basket.total == 1
    del basket.total
    assert basket.total == 3


class Till(Machine):
    bill: Bill

    def __init__(self) -> None:
        self.bill = Bill(prices=[1])

    @command
    def override(self, total: int) -> list[int]:
        self.bill.total = total
        return [self.bill.total]

    @command
    def read(self) -> int:
        return self.bill.total


def test_a_value_that_is_assigned_to_the_property_of_a_model_lasts_for_its_command() -> None:
    applier, log = Applier(Till), Log()
    [assigned] = applier.apply(log.entry(sessionless(encode_call(Till.override, 7))))
    [later] = applier.apply(log.entry(sessionless(encode_call(Till.read))))
    assert (decode_result(Till.override, assigned), decode_result(Till.read, later)) == ([7], 1)
