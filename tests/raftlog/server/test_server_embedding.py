"""Nodes inside a program: that of docs/frameworks.md, and `single_node`."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftlog import Client
from raftlog.admin import Joining
from raftlog.admin.bootstrap import InitialCluster
from raftlog.server import BadOptions, Server
from statemachines.counter import Counter
from statemachines.kv import KeyValue
from tests.docs.pages import blocks
from tests.support import ROOT
from tests.support.processes import TIMEOUT, raftlog
from tests.support.servers import options


@pytest.mark.medium
@pytest.mark.real
@pytest.mark.parametrize("single", [True, False])
def test_the_documented_program_runs_and_waits_for_init_unless_it_is_single(
    tmp_path: Path, single: bool
) -> None:
    (program,) = blocks("frameworks#embed-a-node", "python")
    assert "127.0.0.1:7001" in program
    program = program.replace("127.0.0.1:7001", "127.0.0.1:0").replace("node=True", f"node={single}")
    (tmp_path / "embedded.py").write_text(program)
    for answer in ("3", "6"):
        running = subprocess.Popen(
            [sys.executable, "embedded.py"],
            cwd=tmp_path,
            env={"PYTHONPATH": str(ROOT)},
            stdout=subprocess.PIPE,
            text=True,
        )
        with running:
            try:
                address = running.stdout.readline().split()[-1]
                if not single and answer == "3":
                    assert raftlog("init", address).code == 0
                assert running.stdout.readline().strip() == answer
                assert running.wait(TIMEOUT) == 0
            finally:
                running.kill()


@pytest.mark.real
async def test_a_node_waits_until_it_is_told_to_be_single_and_then_runs_all_its_machines(
    tmp_path: Path,
) -> None:
    async with Server(options(tmp_path)) as server:
        assert server.waiting
    async with Server(options(tmp_path, single_node=True, further_machines={"kv": KeyValue})) as server:
        assert not server.waiting
        async with Client([server.advertised], deadline=TIMEOUT) as client:
            await client.call(KeyValue.put, "k", b"1")
            assert (await client.machine("kv").call(KeyValue.get, "k")).value == b"1"


@pytest.mark.parametrize("other", [{"join": Joining(via=("a:1",))}, {"initial": InitialCluster(("a:1",), 3)}])
def test_a_node_that_is_to_be_one_of_several_cannot_be_single(tmp_path: Path, other: dict) -> None:
    with pytest.raises(BadOptions, match="give one of them"):
        options(tmp_path, Counter, single_node=True, **other)
