"""A replica that rebuilds its state after a local failure forgets the digests of the discarded state."""

from raftlog.core.ids import META_GROUP
from tests.support.cluster import (
    SimulatedCluster,
    SteppedTally,
    add,
    additions,
    cluster_test,
    leader_of,
    machine_of,
    node_of,
    submit,
)
from tests.support.polling import until


def run_out_of_memory() -> None:
    raise MemoryError


@cluster_test(nodes=1, machine=SteppedTally)
async def test_a_rebuild_replaces_a_wrong_digest(world: SimulatedCluster) -> None:
    """A leader that kept the wrong digest would fence every follower that has the right state."""
    host = leader_of(world)
    await add(world, 2)
    digests = node_of(host).replica(META_GROUP).raft.state.digests
    right = digests.latest
    digests.clear()
    digests.record(right.index, right.digest ^ 1)

    machine_of(host).step = run_out_of_memory
    await submit(node_of(host), additions()).wait()
    await until(lambda: node_of(host).applied(META_GROUP) > right.index)
    assert digests.at(right.index) == right.digest
