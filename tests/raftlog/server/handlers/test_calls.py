"""A handler's command applies once, also if a release between two attempts has added to its arguments."""

from dataclasses import dataclass, field, make_dataclass
from typing import NamedTuple

import pydantic
import pytest

from raftlog import Context, Delivery, Event, Machine, command, handler
from tests.raftlog.node.deploying.support import deployer_of, restart, wait_until_in_force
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
