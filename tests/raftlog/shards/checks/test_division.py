"""The dry run of a split finds wrong divisions, and accepts unusual correct ones."""

from datetime import timedelta
from typing import Annotated

import msgspec
import pytest

from raftlog import (
    ByKey,
    CheckFailed,
    Context,
    Copied,
    Machine,
    MachineError,
    check_machine,
    command,
    encode_call,
    query,
)
from raftlog.checks.command_log import CommandLog
from raftlog.checks.generate.logs import generate_log
from raftlog.machine.applying.applier import Applier
from raftlog.shards.checks.division import DivisionWarning, dry_run_division, find_division_problem
from statemachines.kv import KeyValue


class Order(msgspec.Struct):
    user: str
    item: str


class Shop(Machine):
    spent: Annotated[dict[str, float], ByKey]
    prices: Annotated[dict[str, float], Copied]
    orders: dict[int, Order]
    last_id: Annotated[int, Copied] = 0
    sales: int = 0
    varies_with_shards = ("last_id",)

    def __init__(self) -> None:
        self.spent, self.prices, self.orders = {}, {}, {}

    @command(shard_by="user")
    def buy(self, user: str, item: str) -> None:
        self.spent[user] = self.spent.get(user, 0.0) + self.prices.get(item, 0.1)
        self.last_id += 1
        self.sales += 1
        self.orders[self.last_id] = Order(user, item)

    @command
    def discount(self, context: Context, product: str) -> None:
        self.prices[product] = 0.07
        context.call_after(timedelta(seconds=1000), self.end_discounts)

    @command
    def end_discounts(self) -> None:
        self.prices.clear()

    @command(shard_by=("user", "friend"))
    def greet(self, user: str, friend: str) -> None: ...

    @query(shard_by="item")
    def price(self, item: str) -> float:
        return self.prices.get(item, 0.1)

    @query(shard_by="user")
    def order(self, user: str, id: int) -> Order | None:
        return self.orders.get(id)

    @query(shard_by="user")
    def items(self, user: str) -> list[str]:
        return [order.item for order in self.orders.values() if order.user == user]

    @query(merge=lambda call, parts: sum(parts))
    def revenue(self) -> float:
        return sum(self.spent.values())

    @query(merge=lambda call, parts: sum(parts))
    def count(self) -> int:
        return self.sales

    @query(merge=lambda call, parts: [user for part in parts for user in part])
    def users(self) -> list[str]:
        return list(self.spent)

    @query(merge=lambda call, parts: max(parts, key=lambda pair: pair[1]))
    def best(self) -> tuple[str, float]:
        return max(self.spent.items(), key=lambda pair: pair[1], default=("", 0.0))

    def keep_keys(self, owns) -> None:
        self.orders = {id: order for id, order in self.orders.items() if owns(order.user)}
        self.sales = self.sales if owns.is_first else 0


class KeyedById(Shop):
    orders: Annotated[dict[int, Order], ByKey]


class CopiesTotal(Shop):
    def keep_keys(self, owns) -> None:
        self.orders = {id: order for id, order in self.orders.items() if owns(order.user)}


class Loses(Shop):
    def keep_keys(self, owns) -> None:
        super().keep_keys(owns)
        self.orders.clear()


class KeepsAll(Shop):
    def keep_keys(self, owns) -> None:
        self.sales = self.sales if owns.is_first else 0


class Raises(Shop):
    def keep_keys(self, owns) -> None:
        raise KeyError("ada")


class Unmarked(Shop):
    visits: int = 0


PURCHASES = [encode_call(Shop.buy, f"user{number}", "tea") for number in range(30)]
WRONG = {
    KeyedById: "KeyedById.orders is marked ByKey",
    CopiesTotal: "count() returns",
    Loses: "before the split and",
    KeepsAll: "other shards also keep",
    Raises: "raised KeyError",
    Unmarked: "mark 'visits'",
}


def dry_run(machine, commands=PURCHASES, recent=None):
    parent = Applier(machine)
    for entry in CommandLog(commands).entries():
        parent.apply(entry)
    return dry_run_division(parent, {0: 1, 1: 2, 2: 3}, 3, commands if recent is None else recent)


def test_a_correct_division_passes_despite_order_ties_rounding_and_copied_tables():
    report = dry_run(Shop)
    assert (report.problem, report.warnings, len(report.sizes)) == ("", (), 3)


@pytest.mark.parametrize("machine", WRONG)
def test_a_wrong_division_is_found(machine):
    assert WRONG[machine] in dry_run(machine).problem
    assert WRONG[machine] in find_division_problem(machine, [CommandLog(PURCHASES)], ())


def test_keys_are_taken_from_the_state_if_no_command_is_recent():
    assert "before the split and" in dry_run(KeyedById, recent=()).problem


def test_a_class_may_declare_that_a_result_varies():
    class Intended(CopiesTotal):
        varies_with_shards = ("count",)

    assert not dry_run(Intended).problem


def test_timers_and_commands_without_one_shard_cause_warnings():
    commands = [*PURCHASES, encode_call(Shop.discount, "tea"), encode_call(Shop.greet, "ada", "Zoë"), b"junk"]
    report = dry_run(Shop, commands)
    keyless, spanning, timer = report.warnings
    assert not report.problem
    assert "Shop.discount has no shard key" in keyless
    assert "Shop.greet would be rejected" in spanning
    assert "Shop.end_discounts (1 pending)" in timer


def test_a_subclass_of_kv_that_says_nothing_is_not_divided():
    class Counting(KeyValue):
        writes: int = 0

    commands = [encode_call(KeyValue.put, "ada", b"1")]
    check_machine(Counting, commands, hash_seeds=())
    assert "mark 'writes'" in dry_run(Counting, commands).problem


@pytest.mark.medium
def test_check_machine_divides_generated_states():
    with pytest.raises(CheckFailed, match=r"in a split into 6 shards .*count\(\) returns"):
        check_machine(CopiesTotal, hash_seeds=())


@pytest.mark.medium
@pytest.mark.parametrize("machine", [Shop, KeyValue])
def test_generated_states_of_correct_classes_pass(machine):
    assert find_division_problem(machine, [generate_log(machine, seed).log for seed in "ab"], ()) == ""


class Club(Machine):
    members: Annotated[set[str], ByKey]
    total: Annotated[int, Copied] = 0

    def __init__(self) -> None:
        self.members = set()

    @command(shard_by="user")
    def join(self, user: str) -> None:
        self.total += user not in self.members
        self.members.add(user)


def test_a_copied_total_that_no_query_reads_causes_a_warning():
    commands = [encode_call(Club.join, "ada")]
    assert "Club.total is marked Copied" in dry_run(Club, commands).warnings[-1]
    with pytest.warns(DivisionWarning, match=r"Club\.total is marked Copied"):
        check_machine(Club, commands, hash_seeds=())


def test_a_repeated_command_that_cannot_finish_is_reported(monkeypatch):
    class Greedy(Club):
        @command(shard_by="user")
        def grow(self, user: str) -> None:
            while user == "endless":
                self.members.add(user)
            raise MemoryError

    monkeypatch.setattr("raftlog.shards.checks.division._MAX_STEPS", 1000)
    assert "MemoryError" in dry_run(Greedy, [], [encode_call(Greedy.grow, "ada")]).problem
    report = dry_run(Greedy, [], [encode_call(Greedy.grow, "endless")])
    assert not report.problem
    assert any("were not checked" in warning for warning in report.warnings)


def test_a_command_counts_as_checked_only_if_it_succeeds_on_some_copy():
    class Closing(Shop):
        @command(shard_by="user")
        def close(self, user: str) -> None:
            del self.spent[user]

    closings = [encode_call(Closing.close, user) for user in ("user1", "user2")]
    none, some, every = (
        dry_run(Closing, PURCHASES + closings, PURCHASES[:count] + closings) for count in (0, 2, 3)
    )
    assert "Closing.close" in none.unseen
    assert "in 2 recent calls, with KeyError" in none.failed[0]
    assert "in 1 recent call, with KeyError: 'user2'" in some.faults[0]
    assert (some.failed, every.faults) == ((), ())


@pytest.mark.parametrize("users", [["nobody"], ["nobody", "user1"]])
def test_a_declared_error_is_neither_a_check_nor_a_fault(users):
    class NoAccount(MachineError):
        pass

    class Reminding(Shop):
        @command(shard_by="user", errors=[NoAccount])
        def remind(self, user: str) -> None:
            if user not in self.spent:
                raise NoAccount

    report = dry_run(Reminding, PURCHASES, [encode_call(Reminding.remind, user) for user in users])
    assert ("Reminding.remind" in report.unseen, report.faults) == ("user1" not in users, ())
