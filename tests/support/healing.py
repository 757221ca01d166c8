"""Simulated nodes that start with empty disks and only `--cluster`, for tests of self-healing and readiness."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

from raftlog.admin import Operator
from raftlog.admin.bootstrap import InitialCluster
from raftlog.admin.members import Members
from raftlog.admin.reports.redundancy import Redundancy
from raftlog.admin.reports.status import cluster_statuses
from raftlog.client import Client
from raftlog.machine.call_errors import CallError
from raftlog.server import Address
from raftlog.shards.extension import Shards
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.client_link import SimDialer
from raftlog.testing.clock import SimClock
from raftlog.testing.codes import SimCodes
from raftlog.testing.disk import SimDisk
from raftlog.testing.loop import run
from raftlog.testing.network import SimNetwork
from raftlog.testing.server import SimOptions, SimPorts, SimServer
from statemachines.kv import KeyValue
from tests.support.cluster import SEGMENT
from tests.support.polling import until
from tests.support.scenarios import simulated
from tests.support.tally import Tally

FIRST_THREE = ("a", "b", "c")
LISTED = InitialCluster(("a:1", "b:1", "c:1"), 3)


class HealingCluster:
    """Hosts by name. A host's node has the host's name unless a test gives it another."""

    def __init__(self, seed: int) -> None:
        loop = asyncio.get_running_loop()
        self.random = Random(seed)
        self.network = SimNetwork(Random(seed), loop)
        self.clock = SimClock(loop, Random(seed))
        self.operator = Operator(port=SimAdminPort(self.network, "operator"))
        self.servers: dict[str, SimServer] = {}
        self.lives: dict[str, asyncio.Task[None]] = {}
        self.disks: dict[str, SimDisk] = {}
        self.codes: dict[str, SimCodes] = {}
        self.sync_seconds: dict[str, float] = {}
        """The duration of a sync, for hosts with a slow disk."""
        self.files: Path | None = None
        """The folder in which each process gets a real scratch folder."""
        self.log: list[str] = []

    async def start(self, *hosts: str, cluster: InitialCluster | None = LISTED, **options: Any) -> None:
        """Start nodes, and wait until they listen."""
        for host in hosts:
            disk = self.disks.setdefault(host, SimDisk(self.random, latency=partial(self._latency, host)))
            served = SimOptions(
                **{"name": host, "listen": Address(host, 1), "machine": Tally, "cluster": cluster, **options}
            )
            ports = SimPorts(self.network, host, disk)
            ports.segment_size, ports.declared_codes = SEGMENT, self.codes.setdefault(host, SimCodes())
            if self.files is not None:
                ports.scratch_folder = self.files / f"{host}-{len(list(self.files.iterdir()))}"
                ports.scratch_folder.mkdir()
            server = SimServer(served, ports, clock=self.clock, on_event=partial(self._note, host))
            listens = asyncio.Event()
            self.lives[host] = asyncio.create_task(_live(server, listens))
            await listens.wait()
            self.servers[host] = server

    def _latency(self, host: str, operation: str, size: int) -> float:
        return self.sync_seconds.get(host, 0.001) if operation == "sync" else 0.0

    def _note(self, host: str, text: str, fields: object) -> None:
        self.log.append(f"{asyncio.get_running_loop().time():.3f} {host} {text} {fields}")

    async def kill(self, *hosts: str, wipe: bool = False) -> None:
        for host in hosts:
            self.network.crash(host)
            disk = self.disks.pop(host).after_crash()
            if wipe:
                del self.codes[host]
            else:
                self.disks[host] = disk
            self.lives[host].cancel()
            self.servers.pop(host).abort()
        await asyncio.gather(*(self.lives.pop(host) for host in hosts), return_exceptions=True)

    def why_not_ready(self, host: str) -> str:
        if self.lives[host].done():
            self.lives[host].result()
        return self.servers[host].status().why_not_ready

    async def until_ready(self, *hosts: str, timeout: float = 30.0) -> None:
        await until(lambda: not any(map(self.why_not_ready, hosts)), timeout, what=f"{hosts} are ready")

    async def form(self, *hosts: str, shards: int = 0, **options: Any) -> None:
        """Start `hosts`, by default the first three, wait until they are ready, and add a sharded store."""
        await self.start(*hosts or FIRST_THREE, **options)
        await self.until_ready(*self.servers)

        async def is_added() -> bool:
            try:
                node = next(iter(self.servers.values())).node
                return await node.extension(Shards).placer.add(
                    "kv", "statemachines.kv:KeyValue", KeyValue, shards=shards
                )
            except CallError:
                return False

        if shards:
            await until(is_added, interval=0.2)
        await self.until_complete()

    async def until_complete(self) -> None:
        async def is_complete() -> bool:
            return not (await self.redundancy()).why_incomplete()

        await until(is_complete, 60, interval=0.1)

    async def redundancy(self) -> Redundancy:
        return Redundancy(await cluster_statuses(self.operator, self.addresses))

    @property
    def addresses(self) -> list[str]:
        return [f"{host}:1" for host in self.servers]

    @property
    def members(self) -> Members:
        return Members(self.operator, self.addresses)

    async def voters(self) -> set[int]:
        return set((await self.members.wait_for_leader()).membership.voters)

    def ids(self, *hosts: str) -> set[int]:
        return {self.servers[host].node_id for host in hosts}

    @asynccontextmanager
    async def client(self) -> AsyncIterator[Client]:
        dialer = SimDialer(self.network, "app")
        async with Client(self.addresses, dialer=dialer, random=Random(1), deadline=30) as client:
            yield client
        await dialer.close()


async def _live(server: SimServer, listens: asyncio.Event) -> None:
    async with server:
        listens.set()
        await asyncio.Event().wait()


def run_healing(scenario: Callable[[HealingCluster], Any], *, seed: int = 1) -> Any:
    """Run a scenario in virtual time, with no node started yet."""
    last_events: list[str] = []

    async def main() -> Any:
        world = HealingCluster(seed)
        try:
            return await scenario(world)
        finally:
            last_events.extend(line for line in world.log[-200:] if " role: " not in line)
            await world.kill(*world.servers)

    try:
        return run(main(), seed=seed)
    except BaseException as error:
        error.add_note("\n".join(last_events))
        raise


healing_test = simulated(run_healing, provided=1)
