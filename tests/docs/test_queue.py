"""Follows the queue's section of docs/locks.md on a real cluster."""

import pytest

from tests.docs.reader import follow


@pytest.mark.real
@pytest.mark.slow
def test_the_guide_prints_the_documented_output(tmp_path):
    assert follow("docs/locks.md", tmp_path, ["queue"]) == 1
