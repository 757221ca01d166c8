"""Static types of calls and tables, as mypy checks them: under its strict mode an unused ignore is an error."""

# pyright: strict, reportUnnecessaryTypeIgnoreComment=true

from collections.abc import Iterator, MutableMapping, Sequence
from dataclasses import dataclass
from typing import Annotated, NamedTuple, assert_type

from jepsen_like.user.client import SimulatedClient
from jepsen_like.user.user_code import UserCode
from raftlog import BlockingClient, ByKey, Client, Index, Table, check_machine
from raftlog.core.ids import META_GROUP
from raftlog.machine.calls import decode_result, encode_call
from raftlog.machine.errors import MachineError
from raftlog.machine.method import command, query
from raftlog.machine.result import Kind, Result
from raftlog.machine.state_machine import Context
from raftlog.machine.typed_machine import Machine


class Spent(MachineError):
    left: int


class Purse(Machine):
    """Has one method of every form."""

    coins: int = 0

    @command
    def add(self, coins: int) -> int:
        self.coins += coins
        return self.coins

    @command(errors=[Spent])
    def spend(self, coins: int, *, reason: str = "") -> list[str]:
        if coins > self.coins:
            raise Spent(self.coins)
        self.coins -= coins
        return [reason]

    @command
    def toss(self, context: Context, times: int) -> tuple[bool, ...]:
        return tuple(context.random.random() < 0.5 for _ in range(times))

    @command(aliases=("zero",))
    def empty(self, context: Context) -> None:
        self.coins = 0

    @query
    def count(self) -> int:
        return self.coins

    @query
    def covers(self, price: int) -> bool:
        return price <= self.coins

    @query(errors=[Spent])
    def left_after(self, price: int) -> int:
        if price > self.coins:
            raise Spent(self.coins)
        return self.coins - price


def test_a_call_takes_exactly_the_parameters_of_its_method() -> None:
    assert encode_call(Purse.add, 3) == encode_call(Purse.add, coins=3) == b"\x92\xa3add\x03"
    encode_call(Purse.spend, 1, reason="tea")
    encode_call(Purse.toss, 2)
    encode_call(Purse.empty)


def wrong_calls_are_refused_by_the_type_checker() -> None:
    """Never run: every line is an error that mypy must report, or the ignore would be unused."""
    encode_call(Purse.add, "3")  # type: ignore[arg-type]
    encode_call(Purse.add)  # type: ignore[call-arg]
    encode_call(Purse.add, 1, 2)  # type: ignore[call-arg]
    encode_call(Purse.toss, "a")  # type: ignore[arg-type]
    encode_call(Purse.toss, Context(group=META_GROUP), 2)  # type: ignore[arg-type, call-arg]
    encode_call(Purse.restore)  # type: ignore[arg-type]
    Purse().toss(2)  # type: ignore[arg-type, call-arg]


def test_a_result_has_exactly_the_type_of_its_method() -> None:
    assert_type(decode_result(Purse.add, Result(Kind.OK, b"\x03")), int)
    assert_type(decode_result(Purse.spend, Result(Kind.OK, b"\x91\xa0")), list[str])
    assert_type(decode_result(Purse.toss, Result(Kind.OK, b"\x90")), tuple[bool, ...])
    assert_type(decode_result(Purse.count, Result(Kind.OK, b"\x00")), int)
    decode_result(Purse.empty, Result(Kind.OK, b"\xc0"))


async def a_watch_has_the_types_of_its_query(
    client: Client, blocking: BlockingClient, simulated: SimulatedClient
) -> None:
    """Never run. Only a watch yields declared errors; a call raises them."""
    async for result in client.watch(Purse.covers, 3):
        assert_type(result, bool)
    assert_type(next(blocking.watch(Purse.covers, price=3)), bool)
    assert_type(await simulated.watch(Purse.covers, 3).get(), bool)
    assert_type(await client.watch(Purse.left_after, 3).get(), int | MachineError)
    assert_type(blocking.watch(Purse.left_after, 3).get(), int | MachineError)
    assert_type(await simulated.watch(Purse.left_after, 3).get(), int | MachineError)
    assert_type(await client.call(Purse.left_after, 3), int)
    client.watch(Purse.covers, "3")  # type: ignore[call-overload]
    client.watch(Purse.left_after)  # type: ignore[call-overload]
    blocking.watch(Purse.covers)  # type: ignore[call-overload]
    blocking.watch(Purse.left_after, "3")  # type: ignore[call-overload]


def test_on_an_instance_methods_are_called_as_written() -> None:
    purse = Purse()
    assert_type(purse.add(3), int)
    assert_type(purse.spend(1, reason="tea"), list[str])
    assert len(assert_type(purse.toss(Context(group=META_GROUP), 2), tuple[bool, ...])) == 2
    assert assert_type(purse.count(), int) == 2
    assert_type(Spent(3).left, int)


def test_an_invariant_may_take_a_list_or_a_sequence() -> None:
    def of_list(purses: list[Purse]) -> bool:
        return type(purses) is list

    def of_sequence(purses: Sequence[Purse]) -> bool:
        return len(purses) == 1

    for invariant in (of_list, of_sequence):
        assert UserCode(Purse, invariant=invariant).broken_invariant(Purse()) is None
    check_machine(Purse, [encode_call(Purse.add, 3)], hash_seeds=(), invariant=of_list)
    check_machine(Purse, [encode_call(Purse.add, 3)], hash_seeds=(), invariant=of_sequence)


@dataclass
class Order:
    paid: bool = False


class Seat(NamedTuple):
    row: str
    number: int


class Till(Purse, atomic=True):
    pass


class Shop(Machine):
    orders: Annotated[Table[str, Order], ByKey]
    lines: Table[tuple[str, int], float]
    seats: Table[Seat, str]
    by_paid = Index[bool, str, Order]("orders", "paid")
    by_number = Index[tuple[int, str], Seat, str]("seats", 1, 0, unique=True)

    def __init__(self) -> None:
        self.orders = Table()
        assert_type(self.orders, Table[str, Order])
        self.lines = Table({("a", 1): 0.5})


def test_an_atomic_class_keeps_its_types() -> None:
    till = Till()
    assert assert_type(till.add(3), int) == assert_type(till.coins, int) == 3


def test_a_table_has_the_types_of_its_keys_and_values() -> None:
    orders = Shop().orders
    orders |= {"a": Order()}
    mapping: MutableMapping[str, Order] = orders
    assert assert_type(orders["a"], Order) is mapping["a"]
    assert_type(orders.get("b"), Order | None)
    assert_type(list(orders), list[str])
    assert_type(list(orders.values()), list[Order])
    assert_type(dict(orders.items()), dict[str, Order])
    assert_type(next(reversed(orders)), str)
    assert_type(next(reversed(orders.keys())), str)
    assert_type(next(reversed(orders.values())), Order)
    assert_type(next(reversed(orders.items())), tuple[str, Order])
    assert_type(orders.popitem(), tuple[str, Order])
    assert_type(Table[int, str]().setdefault(1, "a"), str)


def test_a_range_yields_whole_keys() -> None:
    shop = Shop()
    assert_type(shop.orders.range(), Iterator[tuple[str, Order]])
    assert_type(shop.orders.range("a", "b", prefix="a", reverse=True), Iterator[tuple[str, Order]])
    assert_type(shop.lines.range(("a",), ("a", 9)), Iterator[tuple[tuple[str, int], float]])
    assert_type(shop.seats.range(prefix=("a",)), Iterator[tuple[Seat, str]])
    assert assert_type(dict(shop.lines.range(prefix=("a",))), dict[tuple[str, int], float]) == {("a", 1): 0.5}


def test_an_index_has_the_types_of_its_values_keys_and_rows() -> None:
    shop = Shop()
    assert_type(shop.by_paid.find(True, after="a"), Iterator[tuple[str, Order]])
    assert_type(shop.by_paid.range(True, after=(True, "a")), Iterator[tuple[str, Order]])
    assert_type(shop.by_number.range(prefix=(1,), after=((1, "a"), Seat("a", 1))), Iterator[tuple[Seat, str]])
    assert assert_type(shop.by_number.get((1, "a")), str | None) is None
    assert assert_type(shop.by_number.key_of((1, "a")), Seat | None) is None
    assert assert_type(shop.by_number.count_range((1,)), int) == shop.by_paid.count(True) == 0


def wrong_searches_are_refused_by_the_type_checker(shop: Shop) -> None:
    shop.by_paid.find("yes")  # type: ignore[arg-type]
    shop.by_paid.find(True, after=1)  # type: ignore[arg-type]
    shop.by_number.get((1,))  # type: ignore[arg-type]
    shop.by_number.range(prefix=1)  # type: ignore[call-overload]
    _ = "yes" in shop.by_paid  # type: ignore[operator]


def wrong_keys_and_values_are_refused_by_the_type_checker(shop: Shop) -> None:
    """Never run, like the wrong calls above."""
    shop.orders[1] = Order()  # type: ignore[index]
    shop.orders["a"] = "paid"  # type: ignore[assignment]
    shop.orders["a"].payed = True  # type: ignore[attr-defined]
    del shop.orders[1]  # type: ignore[arg-type]
    shop.lines["a", "b"] = 0.5  # type: ignore[index]
    shop.orders.range(1)  # type: ignore[arg-type]
    shop.orders.range(prefix=("a",))  # type: ignore[arg-type]
    shop.lines.range(prefix="a")  # type: ignore[call-overload]
    shop.orders = Table[str, int]()  # type: ignore[assignment]

    class Wrong(Machine, atomic="yes"):  # type: ignore[arg-type]
        pass

    Wrong()
