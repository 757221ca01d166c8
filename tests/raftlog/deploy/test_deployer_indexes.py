"""Whole nodes add, change and remove indexes under writes, in virtual time."""

import asyncio
from dataclasses import dataclass
from itertools import count
from typing import Annotated

import pytest

from raftlog import (
    ByKey,
    CheckFailed,
    Index,
    Machine,
    Table,
    UniqueViolation,
    check_upgrade,
    command,
    encode_call,
    query,
)
from raftlog.shards.admin.splits import split_machine
from tests.raftlog.deploy.support import deployer_of, restart, wait_until_in_force
from tests.raftlog.machine.atomic.conftest import _small_buffers  # noqa: F401
from tests.raftlog.recovery.backup.sim_nodes import SimNodes, back_up_to
from tests.support.cluster import client_of, cluster_test, node_of, run_cluster, wait_for_equal_states
from tests.support.polling import until
from tests.support.splitting import operator_of

pytestmark = pytest.mark.medium


@dataclass
class Ticket:
    customer: str
    email: str


class Plain(Machine):
    name = "Desk"
    tickets: Annotated[Table[int, Ticket], ByKey]

    @command(shard_by="id")
    def put(self, id: int, customer: str, email: str) -> None:
        self.tickets[id] = Ticket(customer, email)

    @query(merge=lambda call, results: sorted(id for ids in results for id in ids))
    def of(self, customer: str) -> list[int]:
        return self._search(customer)

    def _search(self, customer):
        return [id for id, ticket in self.tickets.items() if ticket.customer == customer]


class Added(Plain):
    name = "Desk"
    index = Index[str, int, Ticket]("tickets", "customer")

    def _search(self, customer):
        return [id for id, _ in self.index.find(customer)]


class Changed(Plain):
    name = "Desk"
    index = Index[tuple[str, str], int, Ticket]("tickets", "customer", "email")

    def _search(self, customer):
        return sorted(id for id, _ in self.index.range(prefix=(customer,)))


class Unique(Added):
    name = "Desk"
    by_email = Index[str, int, Ticket]("tickets", "email", unique=True)


async def write_and_check(world):
    """Move tickets between customers, and compare each query with the acknowledged writes."""
    customers = {}
    async with client_of(world, "writer", deadline=60) as client:
        for number in count():
            customers[id := number * 7 % 60] = customer = f"c{number % 11}"
            await client.call(Plain.put, id, customer, f"m{number}")
            assert await client.call(Plain.of, customer) == sorted(
                id for id, each in customers.items() if each == customer
            )
            await asyncio.sleep(0.05)


async def wait_for_first_code(world):
    await until(lambda: all(deployer_of(host).deployment for host in world.hosts), 30)


@cluster_test(machine=Plain)
async def test_an_index_is_added_changed_removed_added_again_and_split_under_writes(world):
    await wait_for_first_code(world)
    async with asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write_and_check(world))
        for machine in (Added, Changed, Plain, Added):
            await asyncio.sleep(2)
            await restart(world, machine, *world.hosts)
            await wait_until_in_force(*world.hosts)
        await split_machine(await operator_of(world), "desk", 2)
        await asyncio.sleep(2)
        writer.cancel()


def test_only_the_duplicates_that_remain_fail_the_check_of_an_upgrade():
    commands = [encode_call(Plain.put, id, "ann", email) for id, email in ((1, "a"), (2, "a"), (2, "b"))]
    with pytest.raises(CheckFailed, match="the keys 1 and 2"):
        check_upgrade(Added, Unique, commands[:2])
    check_upgrade(Added, Unique, commands)
    check_upgrade(Unique, Added, commands)
    check_upgrade(Added, Unique)


def test_duplicates_keep_the_old_release_serving_until_they_are_corrected(tmp_path):
    async def scenario(world):
        await wait_for_first_code(world)
        async with client_of(world, "c", deadline=60) as client:
            await client.call_many(Plain.put, [(id, "ann", f"m{id % 40}") for id in range(41)])
            await back_up_to(SimNodes(world), tmp_path / "backup")
            world.machine, host = Unique, world.hosts[0]
            await host.stop()
            await host.start()
            await until(lambda: "cannot take over" in (node_of(host).why_not_ready() or ""), 30)
            assert "the keys 0 and 40" in deployer_of(host).standby._failure
            await client.call(Plain.put, 41, "bob", "m1")
            assert await client.call(Plain.of, "bob") == [41]
            await client.call_many(Plain.put, [(id, "ann", f"m{id}") for id in (40, 41)])
            await restart(world, Unique, *world.hosts)
            await wait_until_in_force(*world.hosts)
            with pytest.raises(UniqueViolation, match="by_email"):
                await client.call(Unique.put, 42, "bob", "m1")
            assert await client.call(Plain.of, "ann") == list(range(42))
            await back_up_to(SimNodes(world), tmp_path / "indexed")
        await wait_for_equal_states(world)

    run_cluster(scenario, machine=Added)
    with pytest.raises(CheckFailed, match="the keys 0 and 40"):
        check_upgrade(Added, Unique, backup=tmp_path / "backup")
    check_upgrade(Unique, Changed, backup=tmp_path / "indexed")
