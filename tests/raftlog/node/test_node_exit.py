"""A node exits cleanly, whatever its replicas do while its transport closes."""

import asyncio

import pytest

from raftlog.core.ids import META_GROUP, NodeId
from raftlog.core.membership import Member
from raftlog.core.membership_change import AddLearner
from tests.support.cluster import SimulatedCluster, cluster_test, leader_of, node_of


async def add_learner(node) -> None:
    """Append a change as the stopping leader of a ready-made class can. That of a user's class holds its log."""
    node.replica(META_GROUP).raft.constrain(holds_log=False)
    learner = AddLearner(Member(NodeId(9), "h9", "h9:1", "h9:2"))
    await node.request(META_GROUP, lambda raft, now: raft.propose_membership([learner], now))


@cluster_test(nodes=1)
async def test_a_membership_change_does_not_use_the_closed_transport(world: SimulatedCluster) -> None:
    host = leader_of(world)
    node = node_of(host)
    close = node.transport.close

    async def close_slowly() -> None:
        await close()
        await add_learner(node)
        await asyncio.sleep(0.1)

    node.transport.close = close_slowly
    await host.stop()
    assert len(node.status().membership.members) == 2


@cluster_test(nodes=1)
async def test_a_failure_during_the_exit_does_not_close_the_log_under_a_write(
    world: SimulatedCluster,
) -> None:
    host = leader_of(world)
    node = node_of(host)
    close = node.transport.close

    async def fail_during_a_write() -> None:
        node.transport.close = close
        await close()
        await add_learner(node)
        for _ in range(100):  # no virtual time passes, so the sync cannot end
            await asyncio.sleep(0)
        assert node.wal._writer.busy
        raise ConnectionError

    node.transport.close = fail_during_a_write
    host._stop.set()
    error = await host.death()
    assert pytest.RaisesGroup(ConnectionError, flatten_subgroups=True, allow_unwrapped=True).matches(error)
