"""Follows docs/own-store.md on a real cluster."""

import pytest

from jepsen_like.user.outcome import MAX_SEEDS_VARIABLE
from tests.docs.reader import follow


@pytest.mark.real
@pytest.mark.slow
def test_the_guide_prints_the_documented_output(tmp_path, monkeypatch):
    monkeypatch.setenv(MAX_SEEDS_VARIABLE, "1")
    assert follow("docs/own-store.md", tmp_path) == 5
