"""Versions of one class whose commands do different things, and ways to deploy them to a simulated cluster."""

import asyncio
from datetime import timedelta
from typing import ClassVar

from raftlog import Context, Event, Machine, command, query
from raftlog.core.ids import META_GROUP
from raftlog.deploy.deployer import deployer_of as deployer_of_replica
from raftlog.past.levels import RELEASE_0_5
from tests.support.cluster import client_of, node_of, run_cluster
from tests.support.polling import until
from tests.support.scenarios import simulated

ENVIRONMENT = {"tax": 0}
"""Stands for a variable or library that commands depend on."""


class Paid(Event):
    fee: int


class Till(Machine, emits=[Paid]):
    fee: ClassVar[int] = 1
    fees: list[int]
    taxes: int = 0

    def __init__(self) -> None:
        self.fees = []

    @command
    def pay(self, context: Context) -> int:
        self.fees.append(self.fee)
        self.taxes += ENVIRONMENT["tax"]
        context.emit(Paid(self.fee))
        return self.fee

    @command
    def pay_later(self, context: Context, delay: int) -> None:
        context.call_after(timedelta(microseconds=delay), self.pay)

    @query
    def read(self) -> list[int]:
        return self.fees


class Dearer(Till):
    name = "Till"
    fee = 2


class Dearest(Till):
    name = "Till"
    fee = 3


class Reworded(Till):
    """Other code that does the same."""

    name = "Till"


def _run_till(scenario, **options) -> None:
    async def begin(world) -> None:
        if world.level >= RELEASE_0_5:
            await until(lambda: all(deployer_of(host).deployment for host in world.founders), 30)
        await scenario(world)

    run_cluster(begin, machine=Till, **options)


till_test = simulated(_run_till, provided=1)
"""Like `cluster_test`, on a cluster whose log has named `Till`."""


def deployer_of(host):
    return deployer_of_replica(node_of(host).replica(META_GROUP))


def own_fees(host) -> list[int]:
    return node_of(host).replica(META_GROUP).applier.machine.fees


async def pay(world, count: int = 1) -> list[int]:
    async with client_of(world, "payer", deadline=30) as client:
        return [await client.call(Till.pay) for _ in range(count)]


async def fees(world) -> list[int]:
    async with client_of(world, "reader", deadline=30) as client:
        return await client.call(Till.read)


async def wait_until_ready(*hosts) -> None:
    await until(lambda: not any(node_of(host).why_not_ready() for host in hosts), 30, interval=0.02)


async def wait_until_in_force(*hosts) -> None:
    await until(lambda: all(deployer_of(host).standby is None for host in hosts), 30, interval=0.02)
    await wait_until_ready(*hosts)


async def restart(world, machine, *hosts) -> None:
    """Restart the hosts one after the other with a class, as an operator does."""
    world.machine = machine
    for host in hosts:
        await host.stop()
        await host.start()
        await wait_until_ready(host)


async def crash_all(world, machine, *, keeps_sources: bool = True) -> None:
    """Cut the power of all running hosts at once, and start them with a class."""
    hosts = [host for host in world.hosts if host.node is not None]
    await asyncio.gather(*(host.crash() for host in hosts))
    world.machine = machine
    for host in hosts:
        if not keeps_sources:
            host.codes.stored.clear()
        await host.start()
