"""Runs the hosts of a node-tier plan without its clients and faults, so that a test decides each step."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from jepsen_like.sim.node.world import World
from jepsen_like.sim.plan import Plan
from statemachines.kv import KeyValue
from tests.support.polling import until


@asynccontextmanager
async def running(plan: Plan) -> AsyncIterator[World]:
    """Yield a world that has a leader. A violation of an invariant ends the block, and is raised."""
    world = World(plan, (KeyValue,), asyncio.get_running_loop(), None)
    try:
        await world.start()
        await until(lambda: world.leader() is not None)
        yield world
    except asyncio.CancelledError:
        if world.problem is None:
            raise
        asyncio.current_task().uncancel()
    finally:
        await world.end()
    if world.problem is not None:
        raise world.problem
