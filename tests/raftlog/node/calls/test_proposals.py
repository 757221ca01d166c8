"""A client is told that its command did not happen when another leader's entry replaced it in the log."""

from raftlog.core.ids import META_GROUP, EntryId
from raftlog.machine.result import Kind
from raftlog.node.calls.batches import batch_size, split_into_batches
from tests.support.cluster import (
    Answers,
    SimulatedCluster,
    additions,
    cluster_test,
    kinds,
    node_of,
    submit,
    wait_for_equal_counters,
    wait_for_leader,
)


@cluster_test()
async def test_c2_overwritten_proposal_is_refused(world: SimulatedCluster) -> None:
    """It takes an office that was handed over to one node and won by another, within an election timeout."""

    leader = await wait_for_leader(world)
    assert kinds(await submit(node_of(leader), additions()).wait()) == {Kind.OK}
    await wait_for_equal_counters(world, 1)
    led_before = next(host for host in world.hosts if host is not leader)
    status, proposed, given = node_of(led_before).status(), additions(5), Answers()
    node_of(led_before).replicas[META_GROUP].proposals._proposals.add(
        EntryId(status.term - 1, status.last + 1),
        proposed,
        split_into_batches(proposed, batch_size(proposed), given, None, 1 << 20),
    )
    assert kinds(await submit(node_of(leader), additions()).wait()) == {Kind.OK}
    (result,) = {result.body for result in await given.wait()}
    assert b"did not happen" in result
    assert kinds(given.results or []) == {Kind.FAILED}
    await wait_for_equal_counters(world, 2)
