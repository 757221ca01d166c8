"""Callers that wait for the lock "a" on a simulated cluster."""

import asyncio
from typing import Any

from raftlog import Client
from statemachines.held import held
from statemachines.lock import Locks
from tests.support.cluster import cluster_test
from tests.support.polling import until

locks_test = cluster_test(machine=Locks)


def now() -> float:
    return asyncio.get_running_loop().time()


async def enter(client: Any, **options: Any) -> tuple[int, float]:
    """The token and the time of a block that does nothing."""
    async with held(client, "a", **options) as lock:
        return lock.token, now()


async def until_waiting(client: Client, count: int) -> None:
    async def has_count() -> bool:
        return (await client.call(Locks.holding, "a")).waiting == count

    await until(has_count, what=f"{count} waiters")
