"""An operator's tools during deployments to a local cluster."""

import asyncio
import importlib
import json
import sys

import pytest

from raftlog import Client, LocalCluster
from raftlog.admin import Operator
from raftlog.admin.local_cluster import ACCEPT_FILE, CodeRejected
from raftlog.admin.members import Members
from raftlog.admin.state_comparison import compare
from tests.support.processes import process

pytestmark = [pytest.mark.real, pytest.mark.accept]

TILL = """
from raftlog import Machine, command

class Till(Machine):
    total: int = 0

    @command
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total
"""
DOUBLING = TILL.replace("+= amount", "+= 2 * amount")
UNABLE = (
    TILL.replace("int = 0", "str = ''").replace("+= amount", "+= str(amount)").replace("n self.total", "n 0")
)
"""A class that cannot read the state. Without a snapshot, the comparison at a node's start does not notice that."""


@pytest.fixture
def till(tmp_path, monkeypatch):
    (tmp_path / "till.py").write_text(TILL)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("till").Till
    del sys.modules["till"]


async def test_restart_deploys_and_says_why_it_cannot(till, tmp_path):
    async def run(*words):
        return await asyncio.to_thread(process, *words, "--dir", cluster.directory)

    cluster = LocalCluster(tmp_path / "c", machine="till:Till", supervised=True)
    async with cluster, Client(cluster.addresses, deadline=60) as client, Operator() as operator:
        await cluster.until_serving()
        assert await client.call(till.add, 1) == 1

        (tmp_path / "till.py").write_text(UNABLE)
        pids = cluster.pids
        assert "cannot take over the state" in (await run("restart", "--accept-code", "results")).error
        assert len(set(cluster.pids) & set(pids)) == 2
        with pytest.raises(CodeRejected, match="total"):
            await cluster.until_serving()
        (code,) = json.loads((await run("status", "--json")).out)["code"]
        assert [standby["stage"] for standby in code["standbys"]] == ["failed"]
        result = await compare(Members(operator, cluster.addresses), timeout=600)
        assert "was not compared, because its code is not in force" in result.lines()[1]
        assert len(result.same) == 2
        assert await client.call(till.add, 1) == 2

        (tmp_path / "till.py").write_text(DOUBLING)
        assert "--accept-code results" in (await run("restart")).error
        assert "code in force: till:Till" in (await run("restart", "--accept-code", "results")).out
        assert await client.call(till.add, 1) == 4
        assert not (cluster.directory / ACCEPT_FILE).exists()


@pytest.mark.parametrize("nodes", [1, 2, 3])
async def test_a_local_cluster_of_any_size_deploys(nodes, till, tmp_path):
    cluster = LocalCluster(tmp_path / "c", nodes=nodes, machine="till:Till", accept_code="results")
    async with cluster, Client(cluster.addresses, deadline=60) as client:
        await cluster.until_serving()
        assert await client.call(till.add, 1) == 1
        (tmp_path / "till.py").write_text(DOUBLING)
        await cluster.deploy()
        assert await client.call(till.add, 1) == 3


@pytest.mark.raft_cluster(machine="till:Till")
def test_the_fixture_deploys_the_files_as_they_are(till, tmp_path, raft_cluster):
    with raft_cluster.client(deadline=60) as client:
        assert client.call(till.add, 1) == 1
        (tmp_path / "till.py").write_text(DOUBLING)
        raft_cluster.deploy()
        assert client.call(till.add, 1) == 3
    raft_cluster.check()
