"""A front end's calls on a simulated cluster."""

import pytest

from raftlog import CallFailed
from raftlog.core.entry import Command
from raftlog.core.ids import META_GROUP
from raftlog.machine.result import Kind
from raftlog.node.limits import NodeLimits
from tests.raftlog.server.services.test_gateway import own_node_at
from tests.support.cluster import additions, cluster_test, node_of, submit, wait_for_equal_counters
from tests.support.tally import Tally


@cluster_test()
async def test_a_local_query_reflects_the_front_ends_commands_on_every_node(world):
    for host in world.hosts:
        node = own_node_at(world, host, META_GROUP)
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
