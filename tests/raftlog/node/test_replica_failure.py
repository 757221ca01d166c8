"""An internal error stops a node, but not instantly. The replica must promise nothing meanwhile."""

import asyncio

import pytest

from raftlog.core.ids import META_GROUP
from raftlog.core.message import VoteRequest, VoteResponse
from raftlog.util.failpoints import FailpointError
from tests.support.cluster import SimulatedCluster, follower_of, leader_of, node_of, run_cluster


@pytest.mark.parametrize("failpoint", ["replica.before_perform", "replica.before_submit"])
def test_a_vote_that_an_error_kept_from_the_disk_is_not_granted(failpoint, monkeypatch):
    async def scenario(world: SimulatedCluster) -> None:
        voter = follower_of(world)
        node = node_of(voter)
        replica = node.replica(META_GROUP)
        state = replica.raft.state
        request = VoteRequest(
            group=META_GROUP,
            sender=leader_of(world).id,
            to=voter.id,
            term=state.term + 1,
            last=state.log.last,
            transfer=True,
        )
        sent = []
        monkeypatch.setattr(replica.context, "send", lambda message, to: sent.append(message))
        node.failpoints.arm(f"{failpoint}=1st:error")
        replica.receive(request)
        with pytest.raises(FailpointError):
            replica.run_once(node.clock.monotonic(), full=False)
        assert state.vote == request.sender

        replica.receive(request)  # a duplicate
        replica.run_once(node.clock.monotonic(), full=False)
        await asyncio.sleep(0.1)
        assert not [message for message in sent if isinstance(message, VoteResponse)]

    run_cluster(scenario)
