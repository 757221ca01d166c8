"""A front end's calls on a simulated cluster."""

import asyncio

import pytest

from raftlog import CallFailed
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.extend import MemberInfo
from raftlog.machine.result import Kind
from raftlog.node.limits import NodeLimits
from statemachines.counter import Counter
from tests.raftlog.server.services.gateways import outsider, own_node_at
from tests.support.cluster import (
    additions,
    cluster_test,
    follower_of,
    leader_of,
    node_of,
    submit,
    wait_for_equal_counters,
)
from tests.support.placement import add_placed, group_leader, hosts_of
from tests.support.polling import until
from tests.support.tally import Tally


@cluster_test()
async def test_a_query_is_linearizable_unless_the_front_end_asks_for_a_local_read(world):
    leader, lagging = leader_of(world), follower_of(world)
    node = own_node_at(world, lagging, META_GROUP)
    world.network.slow(leader.name, lagging.name, 100_000)
    await own_node_at(world, leader, META_GROUP).call(0, Tally.add, "x", 1)
    local = node.with_local_reads()
    assert await local.call(0, Tally.read, "x") == 0
    assert await local.machine_by_id(META_GROUP).call(0, Tally.read, "x") == 0
    assert await node.call(0, Tally.read, "x") == 1


@cluster_test()
async def test_a_local_query_reflects_the_front_ends_commands_on_every_node(world):
    for host in world.hosts:
        node = own_node_at(world, host, META_GROUP).with_local_reads()
        for _ in range(20):
            written = await node.call(0, Tally.add, "x", 1)
            assert await node.call(0, Tally.read, "x") == written


@cluster_test()
async def test_a_command_that_fits_no_message_fails_alone(world):
    too_large = Command(0, 0, 0, 1, 1, bytes(NodeLimits().command + 1))
    for host in world.hosts:
        with pytest.raises(CallFailed, match="over the limit"):
            await own_node_at(world, host, META_GROUP).call(0, Tally.add, "x" * 13_000_000, 1)
        results = await submit(node_of(host), [*additions(), too_large, *additions()]).wait()
        assert [result.kind for result in results] == [Kind.OK, Kind.FAILED, Kind.OK]
    await wait_for_equal_counters(world, 6)


@cluster_test()
async def test_a_query_reflects_a_command_whose_result_arrived_just_before_it_was_awaited(world):
    node = own_node_at(world, follower_of(world), META_GROUP).with_local_reads()
    dispatcher = node._context.dispatcher
    real_submit, held = dispatcher.submit, []

    def hold_result(group, command, done):
        held[:] = asyncio.Future(), done
        real_submit(group, command, held[0].set_result)

    dispatcher.submit = hold_result
    for total in range(1, 21):
        write = node.call(0, Tally.add, "x", 1)
        held[1](await held[0])
        assert await write == await node.call(0, Tally.read, "x") == total


@cluster_test()
async def test_the_status_needs_no_quorum(world):
    follower = follower_of(world)
    node = own_node_at(world, follower, META_GROUP)
    await node.call(0, Tally.add, "x", 1)
    await node.catch_up(0)
    status, leaders = node.status(0), leader_of(world).node.status()
    assert (status.leader, status.term) == (leaders.node, leaders.term)
    assert status.committed == status.applied == leaders.committed
    assert status.members == tuple(
        MemberInfo(id=n, name=f"h{n}", peer_address=f"h{n}:2", client_address=f"h{n}:2", is_voter=True)
        for n in (1, 2, 3)
    )
    for host in world.hosts:
        if host is not follower:
            await host.crash()
    await until(lambda: node.status(0).leader is None)
    assert node.status(0).members == status.members
    await follower.stop()
    assert node.status(0).members == ()


@cluster_test(nodes=4)
async def test_a_node_without_a_replica_reports_the_holders(world):
    [group] = await add_placed(world, "visits", Counter)
    node = own_node_at(world, await outsider(world, group), group)
    await node.catch_up(0)
    status = node.status(0)
    assert status.leader == group_leader(world, group).id
    assert [member.name for member in status.members] == sorted(host.name for host in hosts_of(world, group))
