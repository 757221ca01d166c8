"""`LocalCluster` with real processes: starts again from its directory, restarts nodes, leaves none behind."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from raftlog.admin import StatusReply
from raftlog.admin.local_cluster import LocalCluster, refuse_foreign_nodes
from raftlog.cli.commands.develop.cluster import until_serving
from raftlog.client.cluster_file import ClusterFailed, ClusterFile
from statemachines.counter import Counter
from tests.support import ROOT
from tests.support.polling import until
from tests.support.processes import TIMEOUT

pytestmark = pytest.mark.real


def alive(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except FileNotFoundError:
        return False
    return state != "Z"


async def until_dead(pids: list[int]) -> None:
    await until(lambda: not any(map(alive, pids)), TIMEOUT, interval=0.02)


def test_a_machine_class_instead_of_its_name_is_refused(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match="write 'module:Class' as a text"):
        LocalCluster(tmp_path, machine=Counter)


@pytest.mark.medium
async def test_a_directory_starts_the_same_cluster_again(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path / "c", nodes=1) as cluster:
        await cluster.until_serving()
        (before,) = await cluster.statuses()
    async with LocalCluster(tmp_path / "c") as cluster:
        await cluster.until_serving()
        (after,) = await cluster.statuses()
    assert (before.node_id, before.cluster_id, before.client_address) == (
        after.node_id,
        after.cluster_id,
        after.client_address,
    )
    assert before.boot != after.boot
    assert after.groups[0].term > before.groups[0].term
    with pytest.raises(ClusterFailed, match="runs the key-value store, not counter:Counter"):
        async with LocalCluster(tmp_path / "c", machine="counter:Counter"):
            pass


@pytest.mark.slow
async def test_another_class_needs_a_fresh_start_which_spares_a_running_cluster(tmp_path: Path) -> None:
    counter = "statemachines.counter:Counter"
    async with LocalCluster(tmp_path, nodes=1) as cluster:
        (before,) = await cluster.statuses()
        with pytest.raises(ClusterFailed, match="nothing was deleted, because n1 runs"):
            async with LocalCluster(tmp_path, fresh=True):
                pass
        cluster.kill(0)
        await cluster.gone(0)
        with pytest.raises(ClusterFailed, match="is in use: stop its cluster first"):
            async with LocalCluster(tmp_path, fresh=True):
                pass
    (tmp_path / "notes.txt").write_text("mine")
    with pytest.raises(ClusterFailed, match=r"applied by the state machine 'KeyValue'.* with --fresh"):
        async with LocalCluster(tmp_path, machine=counter):
            pass
    assert ClusterFile.read(tmp_path).machine is None
    async with LocalCluster(tmp_path, machine=counter, fresh=True) as cluster:
        (after,) = await cluster.statuses()
    assert after.client_address == before.client_address
    assert after.cluster_id != before.cluster_id
    assert (ClusterFile.read(tmp_path).machine, (tmp_path / "notes.txt").read_text()) == (counter, "mine")


async def test_a_directory_with_other_files_is_refused(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("")
    with pytest.raises(ClusterFailed, match=r"is not empty and holds no cluster\.json"):
        async with LocalCluster(tmp_path):
            pass
    (tmp_path / "cluster.json").write_text("{}")
    with pytest.raises(ClusterFailed, match="is not a valid cluster file"):
        async with LocalCluster(tmp_path):
            pass
    assert sorted(os.listdir(tmp_path)) == ["cluster.json", "thesis.txt"]


@pytest.mark.slow
async def test_a_failed_start_quotes_the_error_of_the_node(tmp_path: Path) -> None:
    with pytest.raises(ClusterFailed, match=r"n1 ended: .*there is no module 'absent'"):
        async with LocalCluster(tmp_path / "c", nodes=1, machine="absent:Machine"):
            pass
    with pytest.raises(
        ClusterFailed, match="no 'Absent'"
    ):  # and its directory does not hold on to the mistake
        async with LocalCluster(tmp_path / "c", machine="statemachines.kv:Absent"):
            pass


@pytest.mark.slow
async def test_a_cluster_that_runs_already_is_not_started_again(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path / "c", nodes=1) as cluster:
        for supervised in (False, True):
            with pytest.raises(ClusterFailed, match=r"n1 ended: .* is in use by process"):
                async with LocalCluster(tmp_path / "c", supervised=supervised):
                    pass
        await cluster.until_serving()


@pytest.mark.medium
async def test_only_nodes_that_end_by_themselves_are_restarted(tmp_path: Path) -> None:
    messages: list[str] = []
    async with LocalCluster(
        str(tmp_path / "c"), nodes=1, http_port=0, supervised=True, on_event=messages.append
    ) as cluster:
        await cluster.until_serving()
        (first,), (console,) = cluster.pids, cluster.urls
        os.kill(first, signal.SIGKILL)
        await cluster.until_serving()
        assert (await cluster.statuses())[0].http_url == console, "a browser finds it again"
        (second,) = cluster.pids
        assert second not in (None, first)
        assert any("was ended by SIGKILL; starting it again" in text for text in messages)
        cluster.kill(0)
        assert await cluster.gone(0) == -signal.SIGKILL
        assert cluster.pids == (None,)
        await cluster.restart(0)
        await cluster.until_serving()


@pytest.mark.medium
@pytest.mark.linux
async def test_nodes_end_with_a_killed_parent_even_stopped_ones(tmp_path: Path) -> None:
    program = (
        "import asyncio, signal, sys\n"
        "from pathlib import Path\n"
        "from raftlog.admin.local_cluster import LocalCluster\n"
        "async def main():\n"
        "    async with LocalCluster(Path(sys.argv[1]), nodes=2) as cluster:\n"
        "        cluster.kill(1, signal.SIGSTOP)\n"
        "        print(*cluster.pids, flush=True)\n"
        "        await asyncio.Event().wait()\n"
        "asyncio.run(main())\n"
    )
    parent = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, str(tmp_path / "c"), cwd=ROOT, stdout=subprocess.PIPE, process_group=0
    )
    pids = [int(word) for word in (await parent.stdout.readline()).split()]
    assert len(pids) == 2
    assert all(map(alive, pids))
    parent.kill()
    await parent.wait()
    await until_dead(pids)


@pytest.mark.medium
async def test_a_stopped_node_ends_with_the_block(tmp_path: Path) -> None:
    async with LocalCluster(tmp_path / "c", nodes=1) as cluster:
        cluster.kill(0, signal.SIGSTOP)
        pids = [pid for pid in cluster.pids if pid is not None]
    assert len(pids) == 1
    await until_dead(pids)
    assert cluster.pids == (None,)


@pytest.mark.linux
def test_the_cluster_file_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The nodes' logs are synced, and without this file no command finds them."""
    directory, steps = tmp_path / "made", list[str]()
    fsync, replace = os.fsync, os.replace

    def note_sync(descriptor: int) -> None:
        steps.append("sync " + Path(f"/proc/self/fd/{descriptor}").readlink().name)
        fsync(descriptor)

    def note_replace(old: Path, new: Path) -> None:
        steps.append(f"name {Path(new).name}")
        replace(old, new)

    monkeypatch.setattr(os, "fsync", note_sync)
    monkeypatch.setattr(os, "replace", note_replace)
    ClusterFile.make(directory, 3, None).write(directory)
    assert steps == [f"sync {tmp_path.name}", "sync cluster.json.new", "name cluster.json", "sync made"]


def test_the_cluster_file_is_read_back(tmp_path: Path) -> None:
    assert ClusterFile.read(tmp_path) is None
    file = ClusterFile(1, (), "m:C")
    file.write(tmp_path)
    assert ClusterFile.read(tmp_path) == file
    assert (tmp_path / "cluster.json").read_text().endswith("}\n")
    (tmp_path / "cluster.json").write_text('{"version": 2, "nodes": []}')
    with pytest.raises(ClusterFailed, match="of version 2"):
        ClusterFile.read(tmp_path)


@pytest.mark.slow
async def test_an_existing_cluster_is_resized(tmp_path: Path) -> None:
    for nodes, names in ((1, {"n1"}), (2, {"n1", "n2"}), (1, {"n1"})):
        async with LocalCluster(tmp_path / "c", nodes=nodes) as cluster:
            await cluster.until_serving()
            assert {cluster.names[node] for node in cluster.members} == names
        found = ClusterFile.read(tmp_path / "c")
        assert {node.name for node in found.nodes} == names


def test_the_cluster_command_waits_on_for_slow_nodes(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """It was stopped after a minute, with the nodes that served already."""

    class Slow:
        tries = 0

        async def until_serving(self) -> None:
            self.tries += 1
            if self.tries < 3:
                raise ClusterFailed("n3 did not start serving within 60 s")

    slow = Slow()
    asyncio.run(until_serving(slow))
    assert slow.tries == 3
    assert "n3 did not start serving within 60 s; still waiting" in capsys.readouterr().err


def test_foreign_and_copied_node_directories_are_refused() -> None:
    ours, other = StatusReply(node_id=1, cluster_id=5), StatusReply(node_id=2, cluster_id=6)
    refuse_foreign_nodes({"n1": ours, "n2": StatusReply(node_id=3, cluster_id=5), "n3": None})
    with pytest.raises(
        ClusterFailed, match="different clusters, n1 to 0000000000000005, n2 to 0000000000000006"
    ):
        refuse_foreign_nodes({"n1": ours, "n2": other})
    with pytest.raises(ClusterFailed, match="n2 is a copy of n1"):
        refuse_foreign_nodes({"n1": ours, "n2": ours})
