"""When a follower's difference from the leader ends."""

import pytest

from raftlog.core.digests import Difference
from raftlog.core.ids import Index, NodeId
from raftlog.core.state.fence import Fence


@pytest.mark.parametrize("matched, ends", [(4, False), (8, False), (9, True), (10, True)])
def test_only_a_match_at_or_after_the_mismatch_ends_a_difference(matched: Index, ends: bool) -> None:
    fence = Fence(differs=(difference := Difference(NodeId(1), 5, 9)))
    fence.end_difference(matched)
    assert fence.differs == (None if ends else difference)
