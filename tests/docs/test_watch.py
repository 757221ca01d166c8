"""Follows docs/watch.md on a real cluster."""

import shutil

import pytest

from tests.docs.reader import follow


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_guide_prints_the_documented_output(tmp_path):
    assert follow("docs/watch.md", tmp_path) == 4
