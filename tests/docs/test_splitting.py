"""Runs the examples of docs/splitting.md on real nodes."""

import pytest

from tests.docs.reader import follow

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_reader_gets_what_the_page_promises(tmp_path):
    assert follow("docs/splitting.md", tmp_path) == 1
