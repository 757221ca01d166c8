"""Each test begins with the same outside world."""

import pytest

from tests.raftlog.node.state.support import OUTSIDE


@pytest.fixture(autouse=True)
def _outside():
    OUTSIDE.clear()
    OUTSIDE["rate"] = 2
