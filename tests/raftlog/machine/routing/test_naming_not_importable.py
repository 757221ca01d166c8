"""Every way to start a node explains why it cannot import a class of the script or of a function."""

from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from raftlog.admin.local_cluster import LocalCluster
from raftlog.client.cluster_file import ClusterFailed
from raftlog.server import BadMachine, load_machine

CAUSES = {
    "__main__:Counter": "in the started script, at the prompt or in a notebook.* app:Counter",
    f"{__name__}:make.<locals>.Counter": "inside a function.* app:Counter",
}


@pytest.mark.parametrize("spec", CAUSES)
def test_a_node_names_the_cause(spec: str) -> None:
    with pytest.raises(BadMachine, match=CAUSES[spec]):
        load_machine(spec)


@pytest.mark.parametrize("spec", CAUSES)
async def test_local_cluster_names_the_cause_before_it_writes_anything(spec: str, tmp_path: Path) -> None:
    with pytest.raises(ClusterFailed, match=CAUSES[spec]):
        await LocalCluster(tmp_path / "nodes", machine=["kv", f"other={spec}"]).__aenter__()
    assert not (tmp_path / "nodes").exists()


@pytest.mark.parametrize("spec", CAUSES)
def test_raft_cluster_names_the_cause(spec: str, tmp_path: Path) -> None:
    with pytest.raises(BadMachine, match=CAUSES[spec]), raft_cluster(tmp_path, machine=f"other={spec}"):
        pass
