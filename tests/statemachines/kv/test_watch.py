"""`Watch` on a simulated cluster of three nodes."""

import asyncio

from raftlog import Client
from raftlog.extend import parse_start
from statemachines.kv import KeyValue
from statemachines.kv.watch import Watch
from tests.support.cluster import SimulatedCluster, client_of, cluster_test


async def settings(client: Client) -> dict[str, bytes]:
    await client.call(KeyValue.put, "app/colour", b"red")
    await client.call(KeyValue.put, "other", b"1")
    known: dict[str, bytes] = {}
    async for change in Watch(client, "app/"):
        if change.value is None:
            del known[change.key]
        else:
            known[change.key] = change.value
        if known["app/colour"] == b"green":
            return known
        await client.call(KeyValue.put, "app/colour", b"green")
    return known


@cluster_test(machine=KeyValue)
async def test_a_key_watch_begins_with_the_current_values(world: SimulatedCluster) -> None:
    async with client_of(world, "user") as user:
        assert await settings(user) == {"app/colour": b"green"}


@cluster_test(machine=KeyValue)
async def test_a_key_watch_from_now_has_neither_values_nor_earlier_changes(world: SimulatedCluster) -> None:
    async with client_of(world, "user") as user:
        await user.call(KeyValue.put, "old", b"")
        watch = Watch(user, start=parse_start("now"))
        assert watch.position is None
        first = asyncio.get_running_loop().create_task(anext(watch))
        await asyncio.sleep(1)
        await user.call(KeyValue.put, "new", b"")
        assert (await first).key == "new"
        assert watch.position is not None
