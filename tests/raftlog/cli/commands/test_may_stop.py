"""The value of `raftlog may-stop --wait` is optional."""

import pytest

from raftlog.cli.commands.may_stop import command


@pytest.mark.parametrize(
    "words, wait", [("n2", None), ("n2 --wait", 600), ("--wait 2min n2", 120), ("--wait n2", "n2")]
)
def test_wait_takes_a_duration_or_passes_a_name_on(words, wait):
    assert command.make_context("may-stop", words.split()).params["wait"] == wait
