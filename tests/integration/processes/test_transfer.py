"""Leadership transferred by real processes under load: on request every second, and by each node that is stopped."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from bench.harness.writers import Writers
from jepsen_like.real.nodes.cluster import ProcessCluster
from raftlog.client import Client
from raftlog.core.ids import META_GROUP, NodeId
from raftlog.core.settings import Settings
from statemachines.kv import KeyValue
from tests.integration.processes.kv_processes import seeded_random

pytestmark = [pytest.mark.real, pytest.mark.slow]

TIMEOUT = Settings().election_timeout / 1e6
CALLERS = 16


async def longest_gap(directory: Path, action: Callable[[ProcessCluster], Awaitable[None]]) -> float:
    """The longest time without an acknowledged write while something is done to the cluster; no call may fail."""
    random = seeded_random()
    async with (
        ProcessCluster(directory, "statemachines.kv:KeyValue", random=random) as cluster,
        Client(cluster.addresses, random=random) as client,
    ):
        async with _writers(client) as writers:
            begun = await writers.first_answer_after(time.monotonic() + 0.5)
            await action(cluster)
            ended = await writers.first_answer_after(time.monotonic() + 0.5)
        await cluster.caught_up()
    return writers.longest_gap(begun, ended)


def _writers(client: Client) -> Writers:
    return Writers(lambda number: client.call(KeyValue.put, f"key-{number % 1_000}", b"value"), CALLERS)


async def transfer_leadership(cluster: ProcessCluster, times: int) -> None:
    """Each time to another node than the one that leads, by name, every second."""
    for _ in range(times):
        begun = time.monotonic()
        statuses = await cluster.statuses()
        leader = await cluster.leader()
        target = next(statuses[name].node_id for name in sorted(statuses) if name != leader)
        reply = await cluster.operator.transfer(cluster.addresses[0], META_GROUP, NodeId(target))
        assert reply.leader == target
        await asyncio.sleep(max(begun + 1.0 - time.monotonic(), 0.0))


async def restart_all(cluster: ProcessCluster, rounds: int) -> None:
    """One after the other, each once the one before is back, the leader among them."""

    async def all_serve() -> bool:
        statuses = await cluster.statuses()
        return len(statuses) == len(cluster.hosts) and all(status.serving for status in statuses.values())

    for _ in range(rounds):
        for host in cluster.hosts.values():
            await host.stop()
            await host.start()
            await cluster.until(f"{host.name} serves again", all_serve)


@pytest.mark.accept
@pytest.mark.parametrize(
    "action",
    [
        pytest.param(lambda cluster: transfer_leadership(cluster, 60), id="a minute of transfers"),
        pytest.param(lambda cluster: restart_all(cluster, 10), id="ten rolling restarts"),
    ],
)
def test_writes_pause_briefly(action: Callable[[ProcessCluster], Awaitable[None]], tmp_path: Path) -> None:
    assert asyncio.run(longest_gap(tmp_path, action)) < 3 * TIMEOUT
