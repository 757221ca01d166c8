"""A handler's command applies once, also if a release between two attempts has changed its arguments."""

from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Annotated, NamedTuple

import pydantic
import pytest

from raftlog import BadCommand, Context, ConvertedFrom, Delivery, Event, Machine, command, handler
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force
from tests.support.cluster import client_of, followers_of, leader_of, machine_of, run_cluster
from tests.support.polling import until


class Sold(Event):
    cents: int


@dataclass
class Line:
    cents: int


WiderLine = make_dataclass("Line", [("cents", int), ("tags", list[str], field(default_factory=list))])
Model = pydantic.create_model("Model", cents=int)
WiderModel = pydantic.create_model("Model", cents=int, note=(str, ""))
Pair = NamedTuple("Pair", [("cents", int)])  # noqa: UP014


class WiderPair(NamedTuple):
    cents: int
    note: str = ""


def shop(line: type, attempts: list[str], *, age: str, has_option: bool = False) -> type[Machine]:
    class Shop(Machine, emits=[Sold]):
        name = "Shop"
        booked: int = 0

        @command
        def sell(self, context: Context) -> None:
            context.emit(Sold(1250))

        if has_option:

            @command
            def book(self, lines: dict[str, list[line | None]], is_urgent: bool = False) -> None:
                self.booked += lines["a"][0].cents

        else:

            @command
            def book(self, lines: dict[str, list[line | None]]) -> None:
                self.booked += lines["a"][0].cents

    @handler(Shop)
    async def confirm(sold: Sold, delivery: Delivery) -> None:
        await delivery.call(Shop.book, {"a": [line(cents=sold.cents), None]})
        attempts.append(age)
        if age != "new":
            raise OSError("the mail server is down")

    Shop.__qualname__ = f"{age}Shop"
    return Shop


@pytest.mark.parametrize(
    "old, new",
    [(Line, WiderLine), (Model, WiderModel), (Pair, WiderPair)],
    ids=["dataclass", "model", "tuple"],
)
def test_a_command_applies_once_across_releases_that_add_defaults(old, new) -> None:
    attempts = []
    releases = {
        "middle": shop(new, attempts, age="middle"),
        "new": shop(new, attempts, age="new", has_option=True),
    }

    async def scenario(world) -> None:
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        async with client_of(world, "caller") as client:
            await client.call(first.sell)
        await until(lambda: "old" in attempts)
        for age, machine in releases.items():
            await restart(world, machine, *followers_of(world), leader_of(world))
            await wait_until_in_force(*world.hosts)
            await until(lambda age=age: age in attempts, 60)
        assert machine_of(leader_of(world)).booked == 1250

    run_cluster(scenario, machine=(first := shop(old, attempts, age="old")))


def from_cents(cents: int) -> Decimal:
    return Decimal(cents) / 100


def till(release: str, attempts: list[str], *, age: str) -> type[Machine]:
    """The old handler books twice before it fails. The new handler books three times."""

    class Till(Machine, emits=[Sold]):
        name = "Till"
        bookings: int = 0

        @command
        def sell(self, context: Context) -> None:
            context.emit(Sold(1250))

        if release == "converted":

            @command
            def book(self, clerk: str, price: Annotated[Decimal, ConvertedFrom(from_cents)]) -> None:
                self.bookings += 1

        elif release == "removed":

            @command
            def book(self, price: int) -> None:
                self.bookings += 1

        elif release == "renamed":

            @command(aliases=["book"])
            def enter(self, clerk: str, price: int) -> None:
                self.bookings += 1

        elif release == "retyped":

            @command
            def book(self, clerk: str, price: list[int]) -> None:
                self.bookings += 1

        else:

            @command
            def book(self, clerk: str, price: int) -> None:
                self.bookings += 1

    @handler(Till)
    async def confirm(sold: Sold, delivery: Delivery) -> None:
        special = {"converted": ("ann", from_cents(1250)), "removed": (1250,), "retyped": ("ann", [1250])}
        method = Till.enter if release == "renamed" else Till.book
        try:
            for _ in range(2 if age == "old" else 3):
                await delivery.call(method, *special.get(release, ("ann", 1250)))
        except BadCommand as error:
            attempts.append(str(error))
            raise
        attempts.append(age)
        if age == "old":
            raise OSError("the mail server is down")

    Till.__qualname__ = f"{age}Till"
    return Till


@pytest.mark.parametrize("release", ["converted", "removed", "renamed", "retyped"])
def test_equal_commands_keep_their_count_across_a_release_or_are_rejected(release) -> None:
    attempts = []
    outcome, bookings = ("under another release", 2) if release == "retyped" else ("new", 3)

    async def scenario(world) -> None:
        await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)
        async with client_of(world, "caller") as client:
            await client.call(first.sell)
        await until(lambda: "old" in attempts)
        await restart(world, till(release, attempts, age="new"), *followers_of(world), leader_of(world))
        await wait_until_in_force(*world.hosts)
        await until(lambda: outcome in attempts[-1], 60)
        assert machine_of(leader_of(world)).bookings == bookings

    run_cluster(scenario, machine=(first := till("first", attempts, age="old")))
