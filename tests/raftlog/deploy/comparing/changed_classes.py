"""Changes of a machine's class, as edits of its source: some give recorded commands another meaning."""

import importlib.util
import sys
from pathlib import Path
from types import ModuleType
from typing import NamedTuple

HEAD = """
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, auto
from typing import Annotated
from msgspec import Meta
from raftlog import Context, Event, Machine, MachineError, SqlMachine, command, encode_call, query
"""
SHOP = """
FEE = 2

def earned(cents):
    return cents // 50

class Billed(Event):
    number: int
    of: int

@dataclass
class Item:
    name: str
    price: int = 0

class State(Enum):
    OPEN = auto()
    PAID = auto()

class Overdrawn(MachineError):
    missing: int

class Shop(Machine, emits=[Billed]):
    income: int = 0
    sold: int = 0
    given: int = 0
    limit: int = 100
    accounts: dict[str, int]
    bills: dict[int, State]

    def __init__(self) -> None:
        self.accounts, self.bills = {}, {}

    @command
    def sell(self, item: Item) -> int:
        self.income += item.price
        self.sold += 1
        return self.income

    @command
    def bill(self, context: Context, number: int, state: State) -> None:
        self.bills[number] = state
        context.emit(Billed(number=number, of=len(self.bills) + 5))

    @command
    def give(self, cents: int, points: int = 1) -> int:
        self.given += FEE + points * earned(cents)
        return self.given

    @command
    def deposit(self, name: str, cents: int) -> None:
        self.accounts[name] = self.accounts.get(name, 0) + round(cents / 7)

    @command(errors=[Overdrawn])
    def move(self, giver: str, taker: str, cents: int) -> None:
        if self.accounts.get(giver, 0) < cents:
            raise Overdrawn(cents)
        self.accounts[giver] -= cents
        self.accounts[taker] = self.accounts.get(taker, 0) + cents

    @query
    def total(self) -> float:
        return self.income

    @query
    def balance(self, name: str) -> int:
        return self.accounts.get(name, 0)
"""
MIGRATED = """
class Shop(Machine, predecessor=OldShop, drops=["income", "sold", "given", "bills", "limit"]):
    version = 2
    accounts: dict[str, Decimal]

    def __init__(self) -> None:
        self.accounts = {}

    def migrate(self, old: OldShop) -> None:
        self.accounts = {name: Decimal(cents) / 100 for name, cents in old.accounts.items()}
"""
SQL = """
class Shop(SqlMachine):
    migrations = ["create table stock (item text primary key, count integer not null)"]

    @command
    def add(self, item: str, count: int) -> None:
        self.db.execute("insert into stock (item, count) values (?, ?)", (item, count))
"""
SHOP_CALLS = """[
    encode_call(Shop.sell, Item("tea", 250)), encode_call(Shop.bill, 1, State.OPEN),
    encode_call(Shop.deposit, "ann", 1503), encode_call(Shop.move, "ann", "bob", 14),
    encode_call(Shop.move, "eve", "bob", 1), encode_call(Shop.give, 350),
]"""
SQL_CALLS = '[encode_call(Shop.add, "tea", 5)]'


class Change(NamedTuple):
    """Texts to replace in the source."""

    edits: dict[str, str]
    found: str = ""
    """A part of the message; empty: the change is fine."""
    source: str = SHOP
    calls: str = SHOP_CALLS


REWRITES = {
    "a renamed field": Change({"price": "cents"}, "returned 250, and now returns 0. Item.price is gone"),
    "a reordered enum": Change(
        {"    OPEN =": "    DRAFT = auto()\n    OPEN ="}, "State was renumbered: 1 was OPEN and is DRAFT"
    ),
    "another unit": Change(
        {"name: str, cents: int": "name: str, euros: int", "round(cents / 7)": "round(100 * euros / 7)"},
        "Argument 2 of deposit was `cents` and is `euros`",
    ),
    "another unit in a query": Change(
        {"float:\n        return self.income": "float:\n        return self.income / 100"},
        "Shop.total() returned 250, and now returns 2.5",
    ),
    "a renamed attribute": Change({"income": "turnover"}, "Shop.income would be lost: it holds"),
    "one attribute for another": Change(
        {"sold: int": "largest: int", "self.sold += 1": "self.largest = item.price"},
        "Shop has largest instead",
    ),
    "another initial value": Change(
        {"limit: int = 100": "limit: int = 10"}, "Shop.limit was 100 before the change, and is 10"
    ),
    "swapped arguments": Change({"giver: str, taker: str": "taker: str, giver: str"}, "keep the order"),
    "another rounding": Change(
        {"round(cents / 7)": "cents // 7"},
        "Shop.accounts['ann'] was 215, and is 214 now. Shop.deposit (",
    ),
    "another rounding beside a default that no such call has": Change(
        {"price: int = 0": "price: int = 1", "round(cents / 7)": "cents // 7"},
        "approve it with `@command(revision=2)`",
    ),
    "swapped fields of a named tuple": Change(
        {"    name: str\n    price: int = 0": "    price: int = 0\n    name: str = ''"},
        "Item is encoded by position, and its fields name, price have become price, name",
        "from typing import NamedTuple\n"
        + SHOP.replace("@dataclass\nclass Item:", "class Item(NamedTuple):"),
    ),
    "an error less": Change(
        {"raise Overdrawn(cents)": "return"}, "returned the error Overdrawn, and now returns None"
    ),
    "a renamed command": Change({"def sell": "def buy"}, "@command(aliases=['sell'])"),
    "another type without a migration": Change(
        {"accounts: dict[str, int]": "accounts: dict[str, float]", "round(cents / 7)": "cents / 7"},
        "The type of Shop.accounts has changed: name the `predecessor`",
    ),
    "another default in a migration that has run": Change(
        {"count integer not null": "count integer not null default 1"}, "append another one", SQL, SQL_CALLS
    ),
    "another fee": Change(
        {"FEE = 2": "FEE = 3"}, "uses FEE, which was 2 and is 3, also for earlier commands"
    ),
    "another function": Change(
        {"return cents // 50": "return cents // 100"},
        "uses earned (after.py:11), which does something else now",
    ),
    "another condition": Change(
        {"number: int,": "number: Annotated[int, Meta(ge=2)],"},
        "a rejection (Shop.bill(number, state): Expected `int` >= 2",
    ),
    "fields of an event in another order": Change(
        {"    number: int\n    of: int": "    of: int\n    number: int"},
        "Billed is encoded by position, and its fields number, of have become of, number",
    ),
    "another unit in SQL": Change(
        {"(item, count))": "(item, 12 * count))"}, "Shop.stock[0].count was 5, and is 60", SQL, SQL_CALLS
    ),
}
ALLOWED = {
    "nothing": Change({}),
    "a new field, attribute, parameter and command": Change(
        {
            "price: int = 0": "price: int = 0\n    note: str = ''",
            "limit: int = 100": "version = 2\n    limit: int = 100\n    moved: int = 0",
            "taker: str, cents: int": "taker: str, cents: int, note: str = ''",
            "self.accounts[giver] -=": "self.moved += 1\n        self.accounts[giver] -=",
            "    @query\n    def total": "    @command\n    def close(self) -> None: ...\n\n    @query\n    def total",
        },
    ),
    "a new field of an event": Change({"    of: int\n": "    of: int\n    late: bool = False\n"}),
    "a removed attribute": Change({"    limit: int = 100\n": ""}),
    "a renamed command with its old name": Change(
        {
            "    @command\n    def sell": "    @command(aliases=['sell'])\n    def buy",
            "limit: int": "version = 2\n    limit: int",
        }
    ),
    "other names for parameters and members": Change({"giver": "payer", "taker": "payee", "PAID": "SETTLED"}),
    "a new member at the end": Change({"PAID = auto()": "PAID = auto()\n    VOID = auto()"}),
    "an approved correction": Change(
        {"[Overdrawn])": "[Overdrawn], revision=2)", "raise Overdrawn(cents)": "return"}
    ),
    "a correction from a version on": Change(
        {
            "limit: int": "version = 2\n    limit: int",
            "def deposit(self, ": "def deposit(self, context: Context, ",
            "round(cents / 7)": "(round(cents / 7) if context.version < 2 else cents // 7)",
        }
    ),
    "a migration": Change(
        {
            "class Shop(Machine": "class OldShop(Machine",
            "return self.accounts.get(name, 0)\n": "return self.accounts.get(name, 0)\n" + MIGRATED,
        }
    ),
    "a migration with other spaces and capitals": Change(
        {"(item text primary key, count integer": "(\\n  item TEXT PRIMARY KEY,\\n  count INTEGER"},
        "",
        SQL,
        SQL_CALLS,
    ),
    "a table with a new column": Change(
        {'not null)"]': 'not null)", "alter table stock add column price integer"]'}, "", SQL, SQL_CALLS
    ),
}


def classes(change: Change, folder: Path) -> tuple[ModuleType, ModuleType, list[bytes]]:
    """The module before and after the change, and calls recorded before it."""
    after = change.source
    for was, now in change.edits.items():
        assert was in after, f"{was!r} is not in the source"
        after = after.replace(was, now)
    before = load(folder / "before.py", HEAD + change.source)
    calls = eval(change.calls, vars(before))  # noqa: S307 - one of the texts above
    return before, load(folder / "after.py", HEAD + after), calls


def load(file: Path, source: str) -> ModuleType:
    """Write the source there, and import it."""
    file.write_text(source, encoding="utf-8")
    spec = importlib.util.spec_from_file_location(f"changed_classes_{file.stem}", file)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module
