"""What clients without addresses find under the fixtures."""

import os
import sys

import pytest

from tests.support.processes import TIMEOUT, run_program

pytestmark = [pytest.mark.real, pytest.mark.slow]

NOTES = """
from raftlog import BlockingClient, Machine, command

client = BlockingClient()

class Notes(Machine):
    count: int = 0

    @command
    def add(self) -> int:
        self.count += 1
        return self.count
"""
TESTS = """
import os, subprocess, sys
import pytest
from notes import Notes, client

os.environ["RAFTLOG_NODES"] = "127.0.0.1:1"  # as load_dotenv() would

@pytest.mark.raft_cluster(nodes=1)
def test_first(raft_cluster):
    assert client.call(Notes.add) == 1
    assert subprocess.check_output([sys.executable, "-m", "raftlog", "call", "add"]) == b"2\\n"

def test_none():
    with pytest.raises(ValueError, match="must not reach your own"):
        client.call(Notes.add)

@pytest.mark.raft_cluster(nodes=1, tls=True)
def test_second(raft_cluster):
    assert client.call(Notes.add) == 1

@pytest.fixture(scope="session")
def nodes(shared_raft_cluster):
    return shared_raft_cluster(nodes=1)

@pytest.mark.parametrize("count", [1, 2])
def test_shared(nodes, count):
    assert client.call(Notes.add) == count

def test_several(nodes, shared_raft_cluster):
    shared_raft_cluster(nodes=1, disk="volatile")
    client.close()
    with pytest.raises(ValueError, match="give the client its addresses"):
        client.call(Notes.add)
"""


def test_a_modules_client_follows_the_tests_clusters(tmp_path):
    (tmp_path / "pyproject.toml").write_text('[tool.raftlog]\nmachine = "notes:Notes"\n')
    (tmp_path / "notes.py").write_text(NOTES)
    (tmp_path / "test_notes.py").write_text(TESTS)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider"]
    done = run_program(command, cwd=tmp_path, timeout=4 * TIMEOUT, env={**os.environ, "COLUMNS": "300"})
    assert "6 passed" in done.stdout, done.stdout
