"""Runs the examples of docs/sharding.md on real nodes."""

import pytest

from tests.docs.pages import BLOCK
from tests.docs.reader import follow
from tests.jepsen_like.user.pytest_subprocess import run_pytest
from tests.support import ROOT

pytestmark = [pytest.mark.real, pytest.mark.slow]

PAGE = "docs/sharding.md"


def test_a_reader_gets_what_the_page_promises(tmp_path):
    assert follow(PAGE, tmp_path, ["shard-a-class", "placement"]) == 3


def test_the_tests_of_the_page_pass(tmp_path):
    for name, text in BLOCK.findall((ROOT / PAGE).read_text(encoding="utf-8")):
        (tmp_path / name).write_text(text, encoding="utf-8")
    output = run_pytest(tmp_path, "-q", "--strict-markers")
    assert "2 passed" in output, output
