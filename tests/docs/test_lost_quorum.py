"""The commands of docs/lost-quorum.md work. Those of troubleshooting.md share the cluster."""

from pathlib import Path

import pytest

from jepsen_like.real.raft_cluster import raft_cluster
from tests.docs.placeholders import run_section

pytestmark = [pytest.mark.real, pytest.mark.slow]


def test_a_cluster_is_compared_stopped_verified_and_salvaged(tmp_path: Path) -> None:
    with raft_cluster(tmp_path / "nodes") as cluster:
        (compared,) = run_section("troubleshooting", "divergence", {"10.0.0.1:7001": cluster.addresses[0]})
        survivor = cluster.directory / cluster.leader()
    assert "the same state is on: " in compared

    values = {
        "/var/lib/raftlog/node": survivor,
        "/var/lib/raftlog/restored": tmp_path / "new",
        "saved.backup": tmp_path / "saved.backup",
    }
    (verified,) = run_section("troubleshooting", "disks", values)
    assert verified.split()[-1] == "sound"
    (shown,) = run_section("lost-quorum", "2-choose-the-best-survivor", values)
    assert "group 0: last entry " in shown
    _, restored = run_section("lost-quorum", "3-create-a-new-cluster", values)
    assert restored.startswith("made a node")
