"""A simulated process may report damage at its start only if the state of its disk explains the report."""

import pytest

from jepsen_like.sim.plan import Snapshotting
from jepsen_like.sim.verdict import Violation
from tests.jepsen_like.sim.node.hosts.worlds import running
from tests.jepsen_like.sim.node.plan_builders import plan
from tests.support.polling import until

pytestmark = pytest.mark.virtual_time


async def restart_with_renamed_part(suffix: str) -> list[str]:
    """Rename a part of a node's newest snapshot, restart the node, and return the damage that the node reports."""
    async with running(plan(voters=1, snapshot=Snapshotting(entries=1, keep=100, takes=(1_000,)))) as world:
        (host,) = world.hosts
        await until(lambda: host.node.wal.snapshots.newest(0) is not None)
        part = host.node.wal.snapshots.newest(0).part_name(1)
        host.integrity.groups[0].set_snapshot(None)  # the node has given up its state
        host.kill()
        await host.wait_unwound()
        await host.drive.disk.rename(part, part + suffix)
        await host.drive.disk.sync_names()
        host.start()
        await until(lambda: host.node is not None)
        return [damage.reason for damage in host.node.wal.damage]


async def test_a_crash_during_the_quarantine_of_a_snapshot_is_no_violation() -> None:
    """A quarantine renames the parts before the manifest."""
    assert await restart_with_renamed_part(".bad") == ["the file is missing"]


async def test_a_part_that_is_missing_for_another_reason_is_a_violation() -> None:
    with pytest.raises(Violation, match="reports damage on an intact disk"):
        await restart_with_renamed_part(".lost")
