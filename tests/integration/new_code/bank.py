"""The sources of a user's package `bank`, in any number of versions that differ in what a payment does."""

from pathlib import Path
from typing import NamedTuple

SPEC = "bank.ledger:Ledger"

_LEDGER = """
from datetime import timedelta

from bank import fees
from bank.rates import RATE
from raftlog import Context, Delivery, Event, Machine, command, handler, query


class Paid(Event):
    account: str
    payment: int
    balance: int
    terms: tuple[int, int, int, int]


class Ledger(Machine, emits=[Paid]):
    payments: dict[str, list[Paid]]
    settled: dict[str, list[int]]
    mailed: dict[str, list[int]]

    def __init__(self) -> None:
        self.payments, self.settled, self.mailed = {{}}, {{}}, {{}}

    @command(shard_by="account")
    def pay(self, context: Context, account: str, payment: int) -> Paid:
        from bank.bonuses import bonus

        terms = {tax}, RATE, fees.fee(), bonus()
        history = self.payments.setdefault(account, [])
        paid = Paid(account, payment, (history[-1].balance if history else 0) + sum(terms), terms)
        history.append(paid)
        context.emit(paid, key=account)
        context.call_after(timedelta(milliseconds=payment % 7 * 500), self.settle, account, payment)
        return paid

    @command(shard_by="account")
    def pay_by_card(self, context: Context, account: str, payment: int) -> Paid:
        return self.{card_method}(context, account, payment)

    @command(shard_by="account")
    def settle(self, account: str, payment: int) -> None:
        self.settled.setdefault(account, []).append(payment)

    @command(shard_by="account")
    def note_mail(self, account: str, payment: int) -> None:
        self.mailed.setdefault(account, []).append(payment)

    @query(shard_by="account")
    def statement(self, account: str) -> tuple[list[Paid], list[int], list[int]]:
        return self.payments.get(account, []), self.settled.get(account, []), self.mailed.get(account, [])


@handler(Ledger)
async def mail(paid: Paid, delivery: Delivery) -> None:
    await delivery.call(Ledger.note_mail, paid.account, paid.payment)
"""


class Version(NamedTuple):
    """One version of the package. Each of the four terms of a payment comes from another module."""

    tax: int = 0
    """A literal in the class."""
    rate: int = 0
    """A constant of a module."""
    fee: int = 0
    """The result of a function in a helper module."""
    bonus: int = 0
    """The result of a function in a module that the command imports lazily."""
    has_typo: bool = False
    """Whether `pay_by_card` always raises."""

    @property
    def terms(self) -> tuple[int, int, int, int]:
        return self.tax, self.rate, self.fee, self.bonus

    def write(self, directory: Path) -> None:
        """Install this version in `directory`, in place of any other."""
        package = directory / "bank"
        package.mkdir(parents=True, exist_ok=True)
        for name, source in {
            "__init__": "",
            "ledger": _LEDGER.format(tax=self.tax, card_method="pya" if self.has_typo else "pay"),
            "rates": f"RATE = {self.rate}\n",
            "fees": f"def fee() -> int:\n    return {self.fee}\n",
            "bonuses": f"def bonus() -> int:\n    return {self.bonus}\n",
        }.items():
            (package / f"{name}.py").write_text(source)
