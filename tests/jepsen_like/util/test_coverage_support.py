"""coverage.py counts the code that ran on killed nodes and in simulations."""

import json
import subprocess
import sys

import pytest

SHOP = """
from raftlog import Machine, command


class Shop(Machine):
    sold: int = 0

    @command
    def before_a_kill(self) -> None:
        self.sold += 1

    @command
    def before_the_end(self) -> None:
        self.sold += 2

    @command
    def simulated(self) -> None:
        self.sold += 3

    @command
    def never(self) -> None:
        self.sold += 4
"""
TESTS = """
import pytest
from jepsen_like import simulate
from shop import Shop


@pytest.fixture(autouse=True)
def elsewhere(monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)


@pytest.mark.raft_cluster(machine=Shop, nodes=1)
def test_real(raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        client.call(Shop.before_a_kill)
        raft_cluster.pause()
        raft_cluster.kill().end()
        client.call(Shop.before_the_end)


async def workload(client, random):
    await client.call(Shop.simulated)


def test_simulated():
    simulate(Shop, workload, seeds=1, span="2s", faults=(), workers=2, another_process=False, slow=None)
"""


@pytest.mark.real
@pytest.mark.slow
@pytest.mark.new_interpreters
def test_only_the_command_that_never_ran_is_missing(tmp_path):
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(TESTS)
    (tmp_path / ".coveragerc").write_text("[run]\nbranch = true\nsource = .\nrelative_files = true\n")
    for words in ("run", "-m", "pytest", "-Werror", "-pno:asyncio"), ("json",):
        subprocess.run([sys.executable, "-m", "coverage", *words], cwd=tmp_path, check=True)
    files = json.loads((tmp_path / "coverage.json").read_text())["files"]
    assert sorted(files) == ["shop.py", "test_shop.py"]
    assert files["shop.py"]["missing_lines"] == [len(SHOP.splitlines())]
