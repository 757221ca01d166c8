"""Follows the guides of the key-value store on a real cluster."""

import pytest

from tests.docs.reader import follow


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.parametrize("page, outputs", [("kv", 10), ("kv-history", 6)])
def test_the_guide_prints_the_documented_output(tmp_path, page, outputs):
    assert follow(f"docs/{page}.md", tmp_path) == outputs
