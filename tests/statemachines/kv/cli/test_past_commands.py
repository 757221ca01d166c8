"""Runs the commands for past versions, and a program that reads the past, on a real cluster."""

from pathlib import Path

import pytest

from tests.docs.reader import follow


@pytest.mark.real
@pytest.mark.slow
def test_rollbacks_and_reads_of_the_past_print_the_expected_values(tmp_path: Path) -> None:
    assert follow(str(Path(__file__).with_name("past_session.md")), tmp_path) == 6
