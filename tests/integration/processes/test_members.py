"""A cluster of real processes grows, shrinks to one node and grows again under load, while nodes are killed."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from raftlog import Client
from raftlog.admin.local_cluster import LocalCluster
from statemachines.kv import KeyValue
from tests.integration.processes.load import Load, missing
from tests.integration.processes.store import open_store

pytestmark = [pytest.mark.real, pytest.mark.slow]

CALLERS = 8
ELECTION = 1.0
"""Seconds; as nodes have it by themselves."""


@asynccontextmanager
async def under_load(cluster: LocalCluster) -> AsyncIterator[Load]:
    """Writes run while the block does; none that was acknowledged is missing afterwards."""
    async with open_store(cluster.addresses) as store:
        async with Load(store, lambda n: b"%d" % n, lambda n: f"key{n}", CALLERS, pause=0.1) as load:
            yield load
            await load.until(lambda: len(load.answers) > 100 or bool(load.failures))
        assert len(load.answers) > 100, (
            f"only {len(load.answers)} writes were acknowledged: that shows nothing"
        )
        assert not load.failed, f"{load.failed} writes failed"
        assert not await missing(store, load.acknowledged)


async def kill_and_restart(cluster: LocalCluster, node: int) -> None:
    """One node dies and comes back; the others are a majority."""
    cluster.kill(node)
    await asyncio.sleep(2 * ELECTION)
    await cluster.restart(node)
    await cluster.until_serving()


async def wait_for_leader(cluster: LocalCluster) -> int:
    while (leader := await cluster.leader()) is None:  # noqa: ASYNC110 - processes send no notification
        await asyncio.sleep(0.05)
    return leader


async def change_members(directory: Path, *, kills: bool) -> float:
    """3 -> 5 -> 3 -> 1 -> 3 nodes; all three founders are gone in the end. The longest time without a write."""
    async with LocalCluster(directory, nodes=3) as cluster:
        await cluster.until_serving()
        async with under_load(cluster) as load:
            await cluster.add()
            await cluster.add()
            if kills:
                await kill_and_restart(cluster, await wait_for_leader(cluster))
                await kill_and_restart(cluster, 4)
            await cluster.remove(await _founder(cluster, leads=True))
            await cluster.remove(await _founder(cluster, leads=False))
            if kills:
                await kill_and_restart(cluster, await wait_for_leader(cluster))
            await cluster.remove(await _founder(cluster, leads=False))
            await cluster.remove(3)
            await cluster.add()
            await cluster.add()
            if kills:
                await kill_and_restart(cluster, await wait_for_leader(cluster))
        return load.longest_gap(load.answers[0].at, load.answers[-1].at)


async def _founder(cluster: LocalCluster, *, leads: bool) -> int:
    """One of the first three that is still there; the leader if that is one and it is wanted."""
    leader = await wait_for_leader(cluster)
    there = [node for node in range(3) if node in cluster.members]
    return leader if leads and leader in there else there[0]


@pytest.mark.parametrize("kills", [False, pytest.param(True, marks=pytest.mark.accept)])
async def test_a_cluster_grows_and_shrinks_under_load(kills: bool, tmp_path: Path) -> None:
    gap = await change_members(tmp_path / "c", kills=kills)
    assert not kills or gap < 3 * ELECTION, f"{gap:.2f} s without an acknowledged write"


async def test_a_local_cluster_replaces_a_node_that_was_wiped_between_two_runs(tmp_path):
    async with LocalCluster(tmp_path) as cluster, Client(cluster.addresses, deadline=60) as client:
        await client.call(KeyValue.put, "k", b"v")
    shutil.rmtree(tmp_path / "n3")
    async with LocalCluster(tmp_path) as cluster, Client(cluster.addresses[2], deadline=60) as client:
        await cluster.until_serving()
        assert (await client.call(KeyValue.get, "k")).value == b"v"
