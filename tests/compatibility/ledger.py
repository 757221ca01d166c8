"""A user's state machine, which runs unchanged on this release and on the previous release."""

from dataclasses import dataclass
from decimal import Decimal

import msgspec  # noqa: F401 - release 0.6.0 does not count this library toward the code, and later releases do

from raftlog import Context, Machine, MachineError, command, query


class Overdrawn(MachineError):
    """The account has less than the amount."""


@dataclass(frozen=True)
class Booking:
    number: int
    balance: Decimal
    code: int
    """A random number, which every release must draw alike."""


class Ledger(Machine):
    """Accounts with all their bookings, so that a lost or repeated command shows."""

    accounts: dict[str, list[Booking]]

    def __init__(self) -> None:
        self.accounts = {}

    @command(shard_by="account", errors=(Overdrawn,))
    def book(self, context: Context, account: str, number: int, amount: Decimal) -> Booking:
        earlier = self.accounts.get(account)
        balance = (earlier[-1].balance if earlier else 0) + amount
        if balance < 0:
            raise Overdrawn(account)
        booking = Booking(number, balance, context.random.getrandbits(32))
        self.accounts.setdefault(account, []).append(booking)
        return booking

    @query(shard_by="account")
    def bookings(self, account: str) -> list[Booking]:
        return self.accounts.get(account, [])
