"""Runs PySyncObj for the benchmarks: two followers as processes; the load generator is the leader."""

import importlib.util

from bench.harness.process_group import ProcessGroup
from bench.harness.processes import Child, python
from raftlog.client.cluster_file import reserve_addresses


def missing_packages() -> str | None:
    """Return the command that installs PySyncObj, or None if it is installed."""
    return None if importlib.util.find_spec("pysyncobj") else "pip install pysyncobj"


class SyncObjFollowers(ProcessGroup):
    """Two follower processes. The first of `addresses` is reserved for the leader, which runs in the load generator."""

    def start(self) -> None:
        self.addresses = tuple(reserve_addresses(3))
        for number, address in enumerate(self.addresses[1:], 1):
            others = [peer for peer in self.addresses if peer != address]
            name = f"follower-{number}"
            command = python("bench.peers.syncobj_node", str(self._directory / name), address, *others)
            self._nodes[address] = Child(name, command, self._directory / f"{name}.stderr")
        for node in self._nodes.values():
            node.expect("ready")

    @property
    def processes(self) -> dict[str, int]:
        """Process ids by name."""
        return {node.name: node.pid for node in self._nodes.values()}
