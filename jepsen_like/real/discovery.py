"""Makes a test's cluster the one that `Client()` and `raftlog` commands find, and the project's class its default."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from jepsen_like.real.in_process import InProcessCluster
from jepsen_like.real.raft_cluster import RaftCluster
from raftlog.client.discovery import TEST_CLUSTER_VARIABLE, FoundCluster, find_project
from raftlog.client.loop_thread import close_discovering_clients

_last_announced = ""


def project_options(folder: Path) -> dict[str, Any]:
    """Return the options of `raft_cluster` that the project around a folder sets."""
    project = find_project(folder)
    if project is None or "machine" not in project.settings:
        return {}
    if str(project.root) not in sys.path:  # as for `raftlog cluster`
        sys.path.append(str(project.root))
    return {"machine": project.settings["machine"]}


def announce(cluster: RaftCluster | InProcessCluster | None) -> None:
    """Let clients without addresses find this cluster, or none. Those that are open on another cluster close."""
    global _last_announced  # noqa: PLW0603
    if cluster is None:
        if os.environ.get(TEST_CLUSTER_VARIABLE) == _last_announced:  # a user's own value stays
            del os.environ[TEST_CLUSTER_VARIABLE]
        return
    tls = {}
    if isinstance(cluster, RaftCluster) and cluster._cluster.credentials is not None:
        files = cluster.tls()
        tls = {"ca": str(files.ca), "cert": str(files.cert), "key": str(files.key)}
    described = msgspec.json.encode(FoundCluster(",".join(cluster.addresses), tls=tls)).decode()
    os.environ[TEST_CLUSTER_VARIABLE] = described
    if described != _last_announced:
        _last_announced = described
        close_discovering_clients()


@contextmanager
def announced[C: (RaftCluster, InProcessCluster)](cluster: C, *, ends: bool) -> Iterator[C]:
    """Announce a cluster during a block. `ends` says whether the cluster stops afterwards."""
    announce(cluster)
    try:
        yield cluster
    finally:
        announce(None)
        if ends:  # now, while their sessions can still be closed
            close_discovering_clients()
