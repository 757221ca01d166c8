"""A driver can cancel only the request for a snapshot that the core does not need."""

import pytest

from raftlog.core.state.fence_transitions import fence_state
from raftlog.core.state.snapshot_install import wanted_snapshot
from tests.raftlog.core.core_factory import node


@pytest.mark.parametrize("is_wrong", [False, True])
def test_a_wrong_state_still_needs_a_snapshot_from_after_its_divergence(is_wrong):
    core = node()
    core.request_snapshot(2)
    if is_wrong:
        fence_state(core.state, 1, 2)
    core.cancel_snapshot_request()
    assert wanted_snapshot(core.state).index == (2 if is_wrong else 0)
