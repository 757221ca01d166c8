"""Runs raftlog with the callers inside the leader's process, for a fair comparison with PySyncObj."""

import pathlib
from collections.abc import Sequence
from contextlib import AsyncExitStack

from bench.harness.cluster import RaftlogNodes, initialise_cluster
from bench.harness.raftlog_target import RaftlogTarget
from raftlog.admin import Operator
from raftlog.client.cluster_file import reserve_addresses
from raftlog.core.ids import META_GROUP
from raftlog.node.gc_tuning import GcTuner
from raftlog.server import Address, ServeOptions, Server
from statemachines.kv import KeyValue


class EmbeddedFollowers(RaftlogNodes):
    """Two follower processes. The first of `addresses` is reserved for the leader, which runs in the load generator."""

    def start(self) -> None:
        self.addresses = tuple(reserve_addresses(3))
        for number, address in enumerate(self.addresses[1:], 1):
            self._start(f"follower-{number}", address)

    @property
    def processes(self) -> dict[str, int]:
        """Process ids by name."""
        return {node.name: node.pid for node in self._nodes.values()}


class EmbeddedTarget(RaftlogTarget):
    """A `Target` that runs the leader in this process, on the first address, and uses its in-process client."""

    def __init__(self, addresses: Sequence[str], home: pathlib.Path) -> None:
        self._addresses = tuple(addresses)
        options = ServeOptions(data_dir=home, listen=Address.parse(addresses[0]), machine=KeyValue)
        self._server = Server(options)
        self._stack = AsyncExitStack()

    async def open(self) -> None:
        """Start the node, initialise the cluster, and transfer leadership to this node."""
        server = await self._stack.enter_async_context(self._server)
        await self._stack.enter_async_context(GcTuner())
        leader = await initialise_cluster(self._addresses)
        self._client = await self._stack.enter_async_context(server.client())
        self._call = self._client.call
        await self.put("bench/first", b"")
        if leader != server.advertised:
            async with Operator() as operator:
                await operator.transfer(leader, META_GROUP, server.node_id)

    async def close(self) -> None:
        await self._stack.aclose()
