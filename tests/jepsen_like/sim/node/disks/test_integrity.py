"""`ExpectedDisk` accepts what a crash may leave on a disk, and nothing else."""

import pytest

from jepsen_like.sim.disk_image import DiskImage, Write
from jepsen_like.sim.node.disks.integrity import ExpectedDisk
from jepsen_like.sim.verdict import Violation
from raftlog.core.membership import Membership
from raftlog.core.persistent_state import HardState, empty_log


def test_an_undamaged_log_may_be_impaired_only_after_the_node_has_queued_the_mark():
    base = empty_log(Membership()).base
    expected = ExpectedDisk(DiskImage(base, HardState()))
    recovered = DiskImage(base, HardState(), impaired=True)
    with pytest.raises(Violation, match="reports lost entries"):
        expected.check_recovered("n1", recovered)

    expected.write_queued(Write(None, (), impaired=True))
    expected.check_recovered("n1", recovered)
