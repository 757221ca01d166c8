import pytest

from tests.raftlog.node.results.support import OUTSIDE


@pytest.fixture(autouse=True)
def _outside():
    OUTSIDE.clear()
    OUTSIDE["rate"] = 2
