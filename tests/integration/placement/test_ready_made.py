"""Clients of the ready-made state machines continue while all replicas move away and back."""

import asyncio

import pytest

from statemachines.held import held
from statemachines.lock import Locks
from statemachines.sql import Sql, Statement
from statemachines.sql.changes import Changes
from tests.raftlog.server.services.gateways import drain
from tests.support.cluster import client_of, cluster_test
from tests.support.placement import add_placed


@pytest.mark.medium
@cluster_test(nodes=4)
async def test_a_lock_stays_held_and_a_subscriber_gets_every_change(world):
    await add_placed(world, "locks", Locks, replicas=2)
    await add_placed(world, "sql", Sql, replicas=2)
    async with client_of(world, "app") as client, held(client, "job") as lock:
        await client.call(Sql.execute, [Statement("create table t (id integer primary key)")])
        await client.call(Sql.follow, "reader", ["t"])
        changes = Changes(client, "t", name="reader")
        for number, hosts in enumerate((world.hosts[:2], world.hosts[2:], world.hosts[:2])):
            waiting = asyncio.create_task(anext(changes))
            await drain(world, *hosts)
            await asyncio.sleep(10)
            await client.call(Sql.execute, [Statement("insert into t values (?)", [number])])
            assert (await waiting).after == {"id": number}
            await client.call(Locks.use, "job", lock.token, b"still held")
