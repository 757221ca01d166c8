"""The form of `RaftCluster` for asyncio, which implements the pytest fixture `async_raft_cluster`."""

import asyncio
from collections.abc import Generator, Sequence
from typing import Any, Self

from jepsen_like.faults import FixtureFault
from jepsen_like.injection.methods import ApplicationFaults, ClusterFaults
from jepsen_like.injection.targets import named_nodes
from jepsen_like.injection.timeline import Timeline
from jepsen_like.real.handles import ActiveFault, Application, Chaos, Endpoints, Handles
from jepsen_like.real.raft_cluster import Given, RaftCluster
from raftlog import Client
from raftlog.extend import Duration
from raftlog.machine.shard_key import ShardKey


class AsyncFault:
    """A fault that is beginning. Await it, or use it in `async with`, to wait until it is in effect.

    Example:
        async with async_raft_cluster.kill("leader") as fault:
            assert await async_raft_cluster.leader() not in fault.nodes
    """

    def __init__(self, handles: Handles, faults: Sequence[FixtureFault]) -> None:
        self._handles = handles
        self._begun = handles.begin(faults)
        self._was_awaited = False
        if faults:
            handles.watch.add(faults[0], self._why_not_begun)

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the fault's nodes."""
        return named_nodes(*self._begun.result().faults)

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        try:
            await self._active()
        except asyncio.CancelledError:  # no `__aexit__` follows
            await self.end()
            raise
        return self

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await asyncio.to_thread((await self._active()).__exit__, kind)

    async def end(self) -> None:
        """End the fault, like `ActiveFault.end`."""
        await asyncio.to_thread((await self._active()).end)

    async def wait(self, timeout: Duration = "30s") -> None:
        """Wait until a call is lost, like `ActiveFault.wait`."""
        await asyncio.to_thread((await self._active()).wait, timeout)

    def _why_not_begun(self) -> str:
        error = None if self._was_awaited or not self._begun.done() else self._begun.exception()
        return "" if error is None else f"nothing awaited it, and it has failed: {error}"

    async def _active(self) -> ActiveFault:
        self._was_awaited = True
        # A fault that was cancelled halfway could not be healed.
        return ActiveFault(self._handles, await asyncio.shield(asyncio.wrap_future(self._begun)))


class _AsyncEndpoints(Endpoints):
    def __init__(self, blocking: RaftCluster | Application) -> None:
        super().__init__(blocking._cluster, blocking._routes, blocking._client_name)
        self._handles = blocking._handles

    def client(self, **options: Any) -> Client:
        """Return a `raftlog.Client` for `addresses`, created with these options, for `async with`."""
        return Client(self.addresses, **self._client_options(options))

    def _inject(self, *faults: FixtureFault) -> AsyncFault:
        return AsyncFault(self._handles, faults)


class AsyncApplication(_AsyncEndpoints, ApplicationFaults[AsyncFault]):
    """An `Application` whose faults are awaited."""

    def __init__(self, blocking: Application) -> None:
        super().__init__(blocking)
        self.name = blocking.name


class AsyncRaftCluster(_AsyncEndpoints, ClusterFaults[AsyncFault]):
    """A `RaftCluster` whose methods do not block the event loop. `RaftCluster` documents them.

    Example:
        async def test_failover(async_raft_cluster: AsyncRaftCluster) -> None:
            async with async_raft_cluster.client() as client, async_raft_cluster.kill("leader"):
                await client.call(KeyValue.put, "k", b"v")
    """

    def __init__(self, blocking: RaftCluster) -> None:
        super().__init__(blocking)
        self.blocking = blocking
        """The `RaftCluster` that this object wraps, for code outside the event loop."""
        self.names = blocking.names
        self.timeline: Timeline = blocking.timeline

    def application(self, name: str = "app") -> AsyncApplication:
        return AsyncApplication(self.blocking.application(name))

    def chaos(self, *faults: str, seed: int | None = None, interval: Duration = "2s") -> Chaos:
        return self.blocking.chaos(*faults, seed=seed, interval=interval)

    async def leader(self, machine: str = "", *, key: ShardKey | None = None) -> str:
        return await asyncio.to_thread(self.blocking.leader, machine, key=key)

    async def nodes_of(self, machine: str = "", *, key: ShardKey | None = None) -> tuple[str, ...]:
        return await asyncio.to_thread(self.blocking.nodes_of, machine, key=key)

    async def split(self, shards: int, *, machine: str = "", replicas: int = 0) -> None:
        await asyncio.to_thread(self.blocking.split, shards, machine=machine, replicas=replicas)

    async def deploy(self, to: Given | None = None, *, accept_code: str = "results") -> None:
        await asyncio.to_thread(self.blocking.deploy, to, accept_code=accept_code)

    async def advance_time(self, by: Duration) -> None:
        await asyncio.to_thread(self.blocking.advance_time, by)

    async def remove_node(self, node: str) -> str:
        return await asyncio.to_thread(self.blocking.remove_node, node)

    async def add_node(self, node: str) -> None:
        await asyncio.to_thread(self.blocking.add_node, node)

    async def start(self, *nodes: str) -> tuple[str, ...]:
        return await asyncio.to_thread(self.blocking.start, *nodes)

    async def resume(self, *nodes: str) -> tuple[str, ...]:
        return await asyncio.to_thread(self.blocking.resume, *nodes)

    async def heal(self) -> None:
        await asyncio.to_thread(self.blocking.heal)

    async def check(self) -> None:
        await asyncio.to_thread(self.blocking.check)

    def _members(self) -> Sequence[str]:
        return self.blocking._members()
