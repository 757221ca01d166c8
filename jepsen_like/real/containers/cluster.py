"""A raftlog cluster in Docker containers, for `python -m jepsen_like real --compose FILE`.

`Containers` is the system under test. For each run it creates a `ContainerCluster`, a Docker Compose project that
is removed when the run ends. `DockerCarrier` implements partitions by disconnecting containers from the project's
network.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

from jepsen_like.faults import AnyFault, Kill, Partition, Pause, Stop, Transfer, Wipe
from jepsen_like.faults.links import Link
from jepsen_like.real.containers.container import Container, compose_command, docker, run_command
from jepsen_like.real.network.network import Network
from jepsen_like.real.network.path import LinkPath
from jepsen_like.real.nodes.broken_builds import CLIENTS
from jepsen_like.real.nodes.cluster_base import RaftlogCluster
from jepsen_like.real.nodes.system import RAFTLOG
from jepsen_like.real.system import HostFailed
from jepsen_like.real.trial import Trial
from raftlog.client.cluster_file import reserve_ports
from raftlog.core.ids import Index

NODES = ("n1", "n2", "n3")
"""The Compose services that are nodes. `RAFTLOG_PORT_1` to `RAFTLOG_PORT_3` set their published ports."""
PROJECT_PREFIX = "raftlog-jepsen-"
"""The prefix of Compose project names. The id of the process that created the project follows the prefix."""
SCHEDULES = ("none", "kill", "pause", "partition", "wipe", "transfer", "mix")
"""The fault schedules that containers support. Unsupported faults in these schedules are skipped."""
TIMEOUT = 180.0
"""The max seconds for the containers to form a cluster, excluding the time to build a missing image."""
ATTACH_TIMEOUT = 10.0
"""The max seconds to wait for Docker to connect or disconnect containers."""
_POLL = 0.05


class Containers:
    """Raftlog in containers as a `System` under test. The only network fault is to disconnect a whole container."""

    def __init__(self, file: Path) -> None:
        """Use the Compose file `file`, which must define the services n1, n2 and n3."""
        self._file = file

    def nodes(self, trial: Trial, machine: str, directory: Path, random: Random) -> ContainerCluster:
        return ContainerCluster(self._file, machine, directory, random)

    def client(
        self, trial: Trial, addresses: Sequence[str], random: Random
    ) -> AbstractAsyncContextManager[Any]:
        return RAFTLOG.client(trial, addresses, random)

    def can(self, fault: AnyFault) -> bool:
        match fault:
            case Kill() | Stop() | Pause() | Wipe() | Transfer():
                return True
            case Partition(sides=sides):
                return any(len(side) == 1 for side in sides)
            case _:
                return False


def unsupported_reason(schedules: Sequence[str], nodes: int, network: str, broken: str | None) -> str:
    """Return the reason why containers do not support these run options, or an empty string if they do."""
    if unsupported := [name for name in schedules if name not in SCHEDULES]:
        return f"there is no schedule {unsupported[0]}, only {', '.join(SCHEDULES)}"
    if nodes != len(NODES):
        return f"there are {len(NODES)} nodes, not {nodes}"
    if network != "streams":
        return "Docker provides the network: leave out --network"
    if broken is not None and broken not in CLIENTS:
        return f"the planted bug {broken} cannot be patched into a container image"
    return ""


class ContainerCluster(RaftlogCluster[Container]):
    """Three raftlog nodes in a Docker Compose project with a unique name, ports and volumes. Implements `Nodes`."""

    def __init__(self, file: Path, machine: str, directory: Path, random: Random) -> None:
        super().__init__()
        self._file = file
        self._directory = directory
        self._project = f"{PROJECT_PREFIX}{os.getpid()}-{random.randrange(1 << 16):04x}"
        reserved = reserve_ports(2 * len(NODES))
        ports, http_ports = reserved[: len(NODES)], reserved[len(NODES) :]
        self._environment = {"RAFTLOG_MACHINE": machine}
        self._environment |= {f"RAFTLOG_PORT_{number}": str(port) for number, port in enumerate(ports, 1)}
        self._environment |= {
            f"RAFTLOG_HTTP_PORT_{number}": str(port) for number, port in enumerate(http_ports, 1)
        }
        self._compose: Sequence[str] = ()
        self.hosts = {
            name: Container(name, f"127.0.0.1:{port}", directory / name, self._create)
            for name, port in zip(NODES, ports, strict=True)
        }
        self.network = Network(
            dict(zip(NODES, self.addresses, strict=True)),
            random,
            lambda addresses, paths, random: DockerCarrier(f"{self._project}_default", self.hosts, paths),
        )
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> ContainerCluster:
        self._directory.mkdir(parents=True, exist_ok=True)
        command = await compose_command()
        self._compose = (*command, "--file", str(self._file), "--project-name", self._project)
        await self._remove_orphans(command)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.operator)
            stack.push_async_callback(self._remove)
            await self._run_compose("up", "--detach")
            for name, host in self.hosts.items():
                host.container_id = await self._container_id(name)
                host.runs = True
            await stack.enter_async_context(self.network)
            await self.until("all nodes respond", self.all_respond, TIMEOUT)
            await self.until("a leader is known", self.has_leader, TIMEOUT)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def settled(self) -> Index:
        """Wait for the nodes to converge, stop them, and copy their data directories out of the containers."""
        committed = await super().settled()
        await asyncio.gather(*(host.copy_out() for host in self.hosts.values()))
        return committed

    async def _create(self, name: str) -> str:
        await self._run_compose("up", "--detach", "--no-deps", name)
        return await self._container_id(name)

    async def _container_id(self, name: str) -> str:
        return (await self._run_compose("ps", "--quiet", name)).split()[-1]

    async def _remove_orphans(self, command: Sequence[str]) -> None:
        """Remove the Compose projects of killed runs, which Docker would keep running forever."""
        label = '{{.Label "com.docker.compose.project"}}'
        for project in sorted(set((await docker("ps", "--all", "--format", label)).split())):
            if project.startswith(PROJECT_PREFIX) and not _has_process(project):
                down = ("--file", str(self._file), "--project-name", project, "down", "--volumes")
                await run_command((*command, *down), self._environment)

    async def _remove(self) -> None:
        with suppress(HostFailed):  # without an engine there are no containers left
            await self._run_compose("down", "--volumes", "--timeout", "5")

    async def _run_compose(self, *words: str) -> str:
        return await run_command((*self._compose, *words), self._environment)


class DockerCarrier:
    """A `Carrier` that disconnects a container from the Docker network while all its links are cut.

    Docker cannot cut single links. Clients cannot reach a disconnected container either.
    """

    def __init__(self, network: str, hosts: Mapping[str, Container], paths: Mapping[Link, LinkPath]) -> None:
        """Create a carrier for the Docker network named `network`."""
        self._network = network
        self._hosts = hosts
        self._paths = paths
        self._disconnected: set[str] = set()
        self._updating: asyncio.Task[None]

    async def __aenter__(self) -> DockerCarrier:
        self._updating = asyncio.create_task(self._update(), name="attachments")
        return self

    async def __aexit__(self, *_: object) -> None:
        self._updating.cancel()
        with suppress(asyncio.CancelledError):
            await self._updating

    def routes(self, origin: str) -> dict[str, str]:
        """Return no routes: containers dial each other by name."""
        return {}

    def within(self, host: str) -> Sequence[str]:
        """Return no command prefix: Docker starts containers in their network."""
        return ()

    async def settled(self) -> None:
        """Wait until Docker has applied all changes, or give up after `ATTACH_TIMEOUT`.

        The timeout can expire while a container is being created.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(ATTACH_TIMEOUT):
                while any(map(self._needs_update, self._hosts)):  # noqa: ASYNC110 - the engine sends no notification
                    await asyncio.sleep(_POLL)

    def _paths_of(self, name: str) -> Sequence[LinkPath]:
        return [path for link, path in self._paths.items() if name in link]

    def _needs_update(self, name: str) -> bool:
        """Return whether a container must be connected or disconnected to match the state of its links."""
        return all(path.cut for path in self._paths_of(name)) != (name in self._disconnected)

    async def _update(self) -> None:
        while True:
            for name, host in self._hosts.items():
                if self._needs_update(name):
                    with suppress(HostFailed):  # the container is just being created: try again later
                        await self._toggle_connection(host)
            await asyncio.sleep(_POLL)

    async def _toggle_connection(self, host: Container) -> None:
        if host.name in self._disconnected:
            await docker("network", "connect", "--alias", host.name, self._network, host.container_id)
            self._disconnected.remove(host.name)
            return
        await docker("network", "disconnect", self._network, host.container_id)
        self._disconnected.add(host.name)
        for path in self._paths_of(host.name):
            path.blocked_count += 1


def _has_process(project: str) -> bool:
    """Return whether the process that created a Compose project may still be running."""
    try:
        os.kill(int(project.removeprefix(PROJECT_PREFIX).partition("-")[0]), 0)
    except ProcessLookupError:
        return False
    except PermissionError, ValueError:
        return True  # another user's process, or a project that this program did not create
    return True
