"""The first nodes of `raftlog cluster` are forks for ready-made classes only, and behave like any other nodes."""

import json
from pathlib import Path

import pytest

from tests.support.developer import Developer
from tests.support.polling import wait_until
from tests.support.processes import raftlog

pytestmark = [pytest.mark.real, pytest.mark.slow, pytest.mark.linux, pytest.mark.new_interpreters]


def command_lines(folder):
    nodes = json.loads(raftlog("status", "--dir", folder / "data", "--json").out)["nodes"]
    return [Path(f"/proc/{node['pid']}/cmdline").read_text().split("\0") for node in nodes]


def test_forks_are_restarted_and_end_with_a_killed_parent(tmp_path) -> None:
    with Developer(tmp_path) as developer:
        assert ["cluster" in words for words in command_lines(tmp_path)] == [True] * 3
        assert developer.call("put", key="k", value="v") == 1
        assert raftlog("kill", "n3", "--dir", tmp_path / "data").code == 0
        developer.expect("n3 was ended by SIGKILL")
        developer.expect("n3 runs again")
        developer.process.kill()
        wait_until(lambda: "none of the nodes responds" in raftlog("status", "--dir", tmp_path / "data").err)


def test_a_class_of_the_user_gets_its_own_interpreter(tmp_path) -> None:
    (tmp_path / "app.py").write_text("from raftlog import Machine\nclass App(Machine): ...\n")
    with Developer(tmp_path, "--machine", "app:App", "--nodes", "1"):
        assert ["serve" in words for words in command_lines(tmp_path)] == [True]
