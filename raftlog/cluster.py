"""The former path of `raftlog.admin.local_cluster`, for type checkers.

At run time, `raftlog.util.aliases` serves this path instead.
"""

from raftlog.admin.local_cluster import LocalCluster
from raftlog.client.cluster_file import (
    FILE,
    FORMAT,
    LOCALHOST,
    ClusterFailed,
    ClusterFile,
    NodeEntry,
    free_ports,
)

__all__ = [
    "FILE",
    "FORMAT",
    "LOCALHOST",
    "ClusterFailed",
    "ClusterFile",
    "LocalCluster",
    "NodeEntry",
    "free_ports",
]
