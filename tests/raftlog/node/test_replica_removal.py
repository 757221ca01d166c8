"""A removed replica starts no further write, because its group is about to leave the log."""

import asyncio

from raftlog.core.ids import META_GROUP, GroupId
from tests.support.cluster import SimulatedCluster, additions, cluster_test, node_of, submit
from tests.support.polling import until

GROUP = GroupId(1)


@cluster_test(groups=(META_GROUP, GROUP))
async def test_a_write_that_ends_after_the_removal_starts_no_other_write(world: SimulatedCluster) -> None:
    await until(lambda: all(node_of(host).applied(GROUP) for host in world.hosts))
    follower, _, leader = sorted(world.hosts, key=lambda host: node_of(host).replica(GROUP).raft.leads)
    node = node_of(follower)
    replica = node.replica(GROUP)
    await asyncio.sleep(0.5)  # for the entries that a new leader appends by itself
    follower.disk.hold("sync")
    await submit(node_of(leader), additions(), GROUP).wait()
    await until(lambda: follower.disk.hanging_operations("sync"))
    in_flight = replica.raft.status().last

    # The core accepts a further entry just before the removal, so the writer has not received that entry.
    delayed = []
    replica.receive = delayed.append
    await submit(node_of(leader), additions(), GROUP).wait()
    await asyncio.sleep(0.05)
    for message in delayed:
        replica.raft.step(message, world.clock.monotonic())
    assert replica.raft.status().last == in_flight + 1

    await node.close_group(GROUP)
    follower.disk.release("sync")
    await asyncio.sleep(0.1)
    assert node.wal.recovered(GROUP).last == in_flight
