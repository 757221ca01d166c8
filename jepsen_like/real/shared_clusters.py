"""`SharedClusters`: clusters of real processes that several tests use in turn."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from jepsen_like.real.raft_cluster import RaftCluster, raft_cluster


class SharedClusters:
    """One cluster for each set of options, from its first use until `close`."""

    def __init__(self, make_directory: Callable[[], Path]) -> None:
        self._make_directory = make_directory
        self._running: list[tuple[dict[str, Any], RaftCluster]] = []
        self._stack = ExitStack()

    def __call__(self, **options: Any) -> RaftCluster:
        """The cluster with these options, which are those of `raft_cluster`; it is started if there is none."""
        whole = inspect.signature(raft_cluster).bind(None, **options)
        whole.apply_defaults()
        for known, cluster in self._running:
            if known == whole.arguments:
                return cluster
        cluster = self._stack.enter_context(raft_cluster(self._make_directory(), **options))
        self._running.append((whole.arguments, cluster))
        return cluster

    def __iter__(self) -> Iterator[RaftCluster]:
        return (cluster for _, cluster in self._running)

    def heal(self) -> None:
        """End the faults that a test has left. Raises as `RaftCluster.heal` does."""
        for options, cluster in list(self._running):
            if cluster.has_faults:
                # One that is beyond repair fails one test, and the next gets a new one.
                self._running.remove((options, cluster))
                cluster.heal()
                self._running.append((options, cluster))

    def close(self) -> None:
        """End all nodes."""
        self._running.clear()
        self._stack.close()
