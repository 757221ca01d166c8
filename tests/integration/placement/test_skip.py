"""A command that operators have skipped stays skipped when its group moves."""

import pytest

from raftlog.admin.snapshots import take_snapshot
from raftlog.core.entry import CommandId
from tests.support.cluster import cluster_test
from tests.support.placement import (
    add_placed,
    change_placement,
    group_leader,
    hosts_of,
    increment,
    wait_until_balanced,
)
from tests.support.tally import Tally


@pytest.mark.parametrize("replicas, has_older_snapshot", [(1, True), (2, False)])
@cluster_test(nodes=4)
async def test_new_replicas_never_replay_a_skipped_command(world, replicas, has_older_snapshot):
    [group] = await add_placed(world, "t", Tally, replicas=replicas)
    hosts = hosts_of(world, group)
    await increment(world, group)
    if has_older_snapshot:
        await take_snapshot(world.operator(), f"{hosts[0].name}:2", group, stall_timeout=5)
    await increment(world, group)
    entry = group_leader(world, group).node.replica(group).raft.state.log.last
    for host in hosts:
        await host.crash()
    for host in hosts:
        host.skipped = {group: [CommandId(entry, 0)]}
        await host.start()
    await change_placement(world, drain=tuple(host.id for host in hosts))
    await wait_until_balanced(world)
    assert await increment(world, group) == 2
    for host in set(hosts_of(world, group)) - set(hosts):
        assert host.node.status(group).first > entry.index
