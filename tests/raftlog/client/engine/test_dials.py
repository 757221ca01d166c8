"""A link that is dialed in the background is either used or closed."""

import asyncio

from raftlog.client import Client
from tests.raftlog.client.fake_cluster import FakeCluster, Register, client_test


@client_test("a", "b", addresses=["a"], session=False)
async def test_a_cancelled_move_closes_its_link(cluster: FakeCluster, client: Client) -> None:
    """A slow command without a session cannot be resent, so each move to the leader ends at the drain timeout."""
    cluster.nodes["a"].named = "b"
    cluster.nodes["a"].delay = lambda: 3.0
    assert await client.call(Register.add, "slow") == 1
    await asyncio.sleep(1)
    assert cluster.dialed.count("b") > 1, "no move was cancelled"
    *abandoned, current = (connection.client for connection in cluster.connections)
    assert all(link._closed for link in abandoned)
    assert not current._closed
