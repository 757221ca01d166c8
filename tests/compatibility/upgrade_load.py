"""A client program that checks every result, and runs on this release and on the previous release.

    python -m tests.compatibility.upgrade_load NAME ADDRESS...

The program prints `ROUND` after each round of calls. For each byte on its standard input, it verifies all
acknowledged writes and prints `VERIFIED`; at the end of the input it exits. A failed call, an unknown outcome or a
wrong result ends the program with a traceback. No command faults: `Overdrawn` is a declared error.
"""

import asyncio
import os
import select
import sys
from collections import defaultdict
from decimal import Decimal

from raftlog import Client
from statemachines.kv import KeyValue
from tests.compatibility.ledger import Booking, Ledger, Overdrawn

LEDGER, SHARDED_LEDGER = "ledger", "sharded"
ROUND, VERIFIED = "round completed\n", "writes verified\n"
DEADLINE = 240.0
"""So long that only a hung cluster reaches it: a retry that is in flight at the deadline has an unknown outcome."""

_ACCOUNTS = 8
_AMOUNT = Decimal("1.19")
_PAUSE = 0.1
"""The seconds between rounds, which leave the processors to nodes that are starting."""


class CheckedLoad:
    """Writes to keys and accounts of its own, and so knows the one correct result of each call."""

    def __init__(self, client: Client, name: str) -> None:
        self._client = client
        self._name = name
        self._rounds = 0
        self._bookings: dict[tuple[str, str], list[Booking]] = defaultdict(list)
        """The acknowledged bookings, by state machine and account."""

    async def run_round(self) -> None:
        """Write to every state machine concurrently."""
        self._rounds += 1
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._write_keys())
            for machine in (LEDGER, SHARDED_LEDGER):
                tasks.create_task(self._book(machine))

    async def verify(self) -> None:
        """Assert that the cluster has every acknowledged write exactly once."""
        stored, after = {}, None
        while True:
            page = await self._client.call(KeyValue.scan, f"{self._name}/", after=after)
            stored |= {item.key: item.value for item in page.items}
            if (after := page.after) is None:
                break
        expected = {f"{self._name}/{number}": b"%d" % number for number in range(1, self._rounds + 1)}
        assert stored == {**expected, f"{self._name}/count": b"%d" % self._rounds}
        for (machine, account), bookings in self._bookings.items():
            found = await self._client.machine(machine).call(Ledger.bookings, account)
            assert found == bookings, f"{account} in {machine} has {found} instead of {bookings}"

    async def _write_keys(self) -> None:
        number, key = self._rounds, f"{self._name}/{self._rounds}"
        await self._client.call(KeyValue.put, key, b"%d" % number)
        count = await self._client.call(KeyValue.increment, f"{self._name}/count")
        assert count == number, f"increment {number} returned {count}"
        stored = await self._client.call(KeyValue.get, key)
        assert stored is not None, f"{key} is lost"
        assert stored.value == b"%d" % number

    async def _book(self, machine: str) -> None:
        ledger, account = self._client.machine(machine), f"{self._name}/{self._rounds % _ACCOUNTS}"
        bookings = self._bookings[machine, account]

        async def book_once(number: int) -> Booking:
            keyed = ledger.options(idempotency_key=f"{self._name} {number}")
            return await keyed.call(Ledger.book, account, number, _AMOUNT)

        booking = await book_once(self._rounds)
        bookings.append(booking)
        assert (booking.number, booking.balance) == (self._rounds, _AMOUNT * len(bookings)), booking
        # Repeat an early command, whose idempotency key the previous release has stored.
        repeated = await book_once(bookings[0].number)
        assert repeated == bookings[0], f"{repeated} instead of {bookings[0]}"
        rejected = await ledger.outcome(Ledger.book, account, 0, -booking.balance - 1)
        assert isinstance(rejected, Overdrawn), rejected


async def main(name: str, addresses: list[str]) -> None:
    async with Client(addresses, deadline=DEADLINE) as client:
        load = CheckedLoad(client, name)
        while True:
            await load.run_round()
            os.write(sys.stdout.fileno(), ROUND.encode())
            await asyncio.sleep(_PAUSE)
            if select.select([sys.stdin], [], [], 0)[0]:
                if not os.read(sys.stdin.fileno(), 1):
                    return
                await load.verify()
                os.write(sys.stdout.fileno(), VERIFIED.encode())


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2:]))
