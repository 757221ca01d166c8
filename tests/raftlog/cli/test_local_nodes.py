"""`raftlog kill` and `raftlog restart` where they must not go on; the tutorial has them where they do."""

import asyncio
import shutil

import pytest

from raftlog import Client, LocalCluster
from raftlog.cli.exit_codes import Exit
from tests.support.developer import Developer
from tests.support.processes import process

pytestmark = [pytest.mark.real, pytest.mark.slow]

COUNTER = """
from raftlog import Machine, command

class Counter(Machine):
    value: int = 0

    @command
    def add(self, amount: int) -> int:
        self.value += amount
        return self.value
"""


async def test_no_further_node_is_stopped_and_no_other_process(tmp_path, monkeypatch):
    async def run(*words, directory="c"):
        return await asyncio.to_thread(process, *words, "--dir", tmp_path / directory)

    (tmp_path / "changing.py").write_text(COUNTER)
    monkeypatch.syspath_prepend(tmp_path)
    async with LocalCluster(tmp_path / "c", machine="changing:Counter", supervised=True) as cluster:
        await cluster.until_serving()
        async with Client(cluster.addresses, deadline=60) as client:
            await client.call(__import__("changing").Counter.add, 1)
        pids = cluster.pids
        (tmp_path / "other").mkdir()
        shutil.copy(tmp_path / "c" / "cluster.json", tmp_path / "other")
        assert "does not run in" in (await run("kill", "N2", directory="other")).error
        assert "running nodes: n1, n2, n3" in (await run("kill", "n4")).error
        assert cluster.pids == pids

        (tmp_path / "changing.py").write_text(COUNTER.replace("+= amount", "+= 2 * amount"))
        assert "does not start" in (await run("restart")).error
        assert "none was stopped" in (await run("restart")).error
        assert len(set(cluster.pids) & set(pids)) == 2
    assert (await run("kill")).code == Exit.UNREACHABLE


@pytest.mark.slow
@pytest.mark.real
def test_a_restart_names_a_syntax_error(tmp_path) -> None:
    (tmp_path / "app.py").write_text("from raftlog import Machine\nclass App(Machine): ...\n")
    with Developer(tmp_path, "--machine", "app:App", "--nodes", "1") as developer:
        developer.edit("app.py", "(Machine):", "(Machine)")
        assert (
            "SyntaxError: invalid syntax (app.py, line 2)"
            in process("restart", "--dir", tmp_path / "data").error
        )
