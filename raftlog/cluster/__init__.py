"""Runs a cluster on this machine: a process per node on loopback, and a file that lists them.

`raftlog cluster`, the demonstration and tests use it.
"""

from raftlog.client.cluster_file import (
    FILE,
    FORMAT,
    LOCALHOST,
    ClusterFailed,
    ClusterFile,
    NodeEntry,
    free_ports,
    reserve_ports,
)
from raftlog.cluster.local import LocalCluster

__all__ = [
    "FILE",
    "FORMAT",
    "LOCALHOST",
    "ClusterFailed",
    "ClusterFile",
    "LocalCluster",
    "NodeEntry",
    "free_ports",
    "reserve_ports",
]
