"""A node exits cleanly, whatever its replicas do while its transport closes."""

import asyncio

from raftlog.core.ids import META_GROUP, NodeId
from raftlog.core.membership import Member
from raftlog.core.membership_change import AddLearner
from tests.support.cluster import SimulatedCluster, cluster_test, leader_of, node_of


@cluster_test(nodes=1)
async def test_a_membership_change_does_not_use_the_closed_transport(world: SimulatedCluster) -> None:
    host = leader_of(world)
    node = node_of(host)
    close = node._transport.close

    async def close_slowly() -> None:
        await close()
        learner = AddLearner(Member(NodeId(9), "h9", "h9:1", "h9:2"))
        await node.request(META_GROUP, lambda raft, now: raft.propose_membership([learner], now))
        await asyncio.sleep(0.1)

    node._transport.close = close_slowly
    await host.stop()
    assert len(node.status().membership.members) == 2
