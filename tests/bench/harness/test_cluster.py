"""The cluster that the benchmarks measure."""

import asyncio
import os
import pathlib

import pytest

from bench.harness.cluster import RaftlogNodes
from bench.harness.workload import KEYS, VALUE
from bench.peers.wire_client import NotOk, WireClient
from tests.support import ROOT

pytestmark = [pytest.mark.real, pytest.mark.new_interpreters]


@pytest.mark.slow
def test_three_nodes_answer_everything_and_stop_cleanly(tmp_path: pathlib.Path) -> None:
    async def load() -> None:
        client = WireClient(nodes.addresses[0])
        await asyncio.gather(*(client.put(key, VALUE) for key in KEYS[:100]))
        await client.put_many([(key, VALUE) for key in KEYS[:100]])
        with pytest.raises(NotOk):
            await client.put("k" * 2000, VALUE)
        await client.close()

    with RaftlogNodes(tmp_path) as nodes:
        assert list(nodes.processes) == ["leader", "follower-1", "follower-2"]
        with asyncio.Runner() as runner:
            runner.run(load())
        nodes.stop()


@pytest.mark.slow
def test_the_nodes_run_the_code_of_the_checkout(tmp_path: pathlib.Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    for name in ("raftlog", "statemachines"):
        os.symlink(ROOT / name, other / name)
    with RaftlogNodes(tmp_path, count=1, source=other) as nodes:
        (pid,) = nodes.processes.values()
        environment = pathlib.Path(f"/proc/{pid}/environ").read_text().split("\0")
    assert f"PYTHONPATH={other}" in environment
