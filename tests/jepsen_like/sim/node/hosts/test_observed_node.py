"""The checkers learn what a node has done before its peers do."""

from unittest.mock import patch

import pytest
from msgspec.structs import replace

from raftlog.core.placement import NodeReport
from tests.jepsen_like.sim.node.hosts.worlds import running
from tests.jepsen_like.sim.node.plan_builders import plan

pytestmark = pytest.mark.virtual_time


async def test_the_checkers_learn_of_a_durable_list_before_the_placer_does() -> None:
    """Otherwise the placer may return a deleted replica that the checkers believe to be still stored (G7)."""
    async with running(plan(voters=2)) as world:
        leader = world.leader()
        (host,) = (host for host in world.hosts if host is not leader)
        node = host.node
        newer = replace(node.wal.listed, changes=node.wal.listed.changes + 1)
        # The list becomes durable, and the report leaves before the scheduler's next round.
        with (
            patch.object(type(node.wal), "listed", newer),
            patch.object(host.integrity, "list_durable") as list_durable,
        ):
            node.send(NodeReport(zone="", list_changes=newer.changes, can_receive=True), leader.id)
        list_durable.assert_called_once_with(newer)
