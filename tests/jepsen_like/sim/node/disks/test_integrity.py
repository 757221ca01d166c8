"""`ExpectedDisk` accepts what a crash may leave on a disk, and a damaged disk counts as such until it is repaired."""

from unittest.mock import patch

import pytest

from jepsen_like.sim.disk_image import DiskImage, Write
from jepsen_like.sim.node.disks.integrity import ExpectedDisk
from jepsen_like.sim.verdict import Violation
from raftlog.core.membership import Membership
from raftlog.core.persistent_state import HardState, empty_log
from raftlog.core.versions import LEVEL
from raftlog.shards.extension import Shards
from raftlog.shards.splitting.builder import ChildBuilder
from raftlog.shards.splitting.driver import SplitDriver
from tests.jepsen_like.sim.node.hosts.worlds import running
from tests.jepsen_like.sim.node.plan_builders import plan
from tests.support.polling import until


def test_an_undamaged_log_may_be_impaired_only_after_the_node_has_queued_the_mark():
    base = empty_log(Membership()).base
    expected = ExpectedDisk(DiskImage(base, HardState()))
    recovered = DiskImage(base, HardState(), impaired=True)
    with pytest.raises(Violation, match="reports lost entries"):
        expected.check_recovered("n1", recovered)

    expected.write_queued(Write(None, (), impaired=True))
    expected.check_recovered("n1", recovered)


@pytest.mark.virtual_time
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_disk_stays_damaged_while_a_split_may_count_its_lost_snapshot_of_a_child(is_cancelled):
    async with running(plan()) as world:
        leader = world.leader()
        host = next(host for host in world.hosts if host is not leader)
        await until(lambda: leader.node.core.state.membership.versions.level == LEVEL)
        with patch.object(SplitDriver, "_decide_attempt"):
            leader.run_in_background(lambda: leader.node.extension(Shards).splits.begin("kv", 2))
            await until(lambda: all(each.node.wal.snapshots.newest(2) for each in world.hosts))
            lost = host.node.wal.snapshots.newest(2).name
            host.lose_power()
            host.drive.disk.platter.lose(lost)
            host.integrity.damage([lost])
            with patch.object(ChildBuilder, "run") as build:
                host.start()
                await until(lambda: build.called)
            assert host.integrity.damaged
            if is_cancelled:
                leader.run_in_background(lambda: leader.node.extension(Shards).splits.cancel("kv"))
                await until(lambda: not world.listed.splits)
        await until(lambda: not host.integrity.damaged)
        assert (host.node.wal.snapshots.newest(2) is None) == is_cancelled
