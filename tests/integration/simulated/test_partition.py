"""The minority side of a partition answers no linearizable read and accepts no write, and says why.

One node is on that side, the old leader or a follower, with a client that reaches no other node.
"""

import asyncio
from collections.abc import Callable

import pytest

from raftlog.client import Level
from raftlog.machine.call_errors import CallFailed, CallUnknown
from statemachines.kv import KeyValue, Versioned
from tests.support.cluster import (
    Host,
    SimulatedCluster,
    client_of,
    cluster_test,
    follower_of,
    leader_of,
    wait_for_equal_states,
    wait_for_leader,
)
from tests.support.seeds import few

NO_MAJORITY = "a majority of the nodes cannot be reached"


@pytest.mark.medium
@pytest.mark.parametrize("alone", [leader_of, follower_of])
@pytest.mark.parametrize("seed", few(range(12), 2, sample=4))
@cluster_test(machine=KeyValue)
async def test_an_isolated_node_answers_no_read_and_accepts_no_write(
    world: SimulatedCluster, seed: int, alone: Callable[[SimulatedCluster], Host]
) -> None:
    old = alone(world)
    others = [host for host in world.hosts if host is not old]
    async with (
        client_of(world, "minority", [old], deadline=8.0) as isolated,
        client_of(world, "majority", others, deadline=8.0) as connected,
    ):
        await isolated.call(KeyValue.put, "key", b"old")
        await connected.call(KeyValue.put, "other", b"old")
        await wait_for_equal_states(world)
        world.network.partition([old.name, "minority"], [*(host.name for host in others), "majority"])
        # At once, while it still believes that it leads: no other node confirms it.
        calls = [
            asyncio.create_task(isolated.outcome(KeyValue.get, "key")),
            asyncio.create_task(isolated.outcome(KeyValue.put, "key", b"minority")),
        ]
        await wait_for_leader(world, among=others)
        await connected.call(KeyValue.put, "key", b"new")
        read, write = await asyncio.gather(*calls)
        assert isinstance(read, CallFailed), f"the minority answered a read: {read}"
        assert isinstance(write, CallFailed | CallUnknown), f"the minority accepted a write: {write}"
        late = await isolated.outcome(KeyValue.put, "late", b"minority")
        assert isinstance(late, CallFailed), f"a node that knows it is isolated accepted a write: {late}"
        for error in (read, write, late):
            assert NO_MAJORITY in str(error), error
        stale = await isolated.options(level=Level.LOCAL).call(KeyValue.get, "key")
        assert stale == Versioned(b"old", 1), "a local read is answered"
        world.network.heal()
        found = await isolated.call(KeyValue.get, "key")
        assert found.value == b"new"
        assert await connected.call(KeyValue.get, "late") is None
