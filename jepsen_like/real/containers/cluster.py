"""A raftlog cluster in containers: a Docker Compose project that exists as long as its run. `Containers` makes it."""

import asyncio
import os
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random

from jepsen_like.real.containers.attachments import Attachments
from jepsen_like.real.containers.container import Container
from jepsen_like.real.containers.engine import compose_command, docker, run_command
from jepsen_like.real.network.network import Network
from jepsen_like.real.nodes.raftlog_cluster import RaftlogCluster
from jepsen_like.real.system import HostFailed
from raftlog.cluster import reserve_ports
from raftlog.core.ids import Index

NODES = ("n1", "n2", "n3")
"""The services that are nodes. Their published ports are set by `RAFTLOG_PORT_1` and so on."""
PREFIX = "raftlog-jepsen-"
"""The start of each project's name; the id of the process that made it follows."""
TIMEOUT = 180.0
"""Seconds until three containers must be a cluster, without the time to build a missing image."""


class ContainerCluster(RaftlogCluster[Container]):
    """The `Nodes` of raftlog in containers. Its name, ports and volumes are its own."""

    def __init__(self, file: Path, machine: str, directory: Path, random: Random) -> None:
        super().__init__()
        self._file = file
        self._directory = directory
        self._project = f"{PREFIX}{os.getpid()}-{random.randrange(1 << 16):04x}"
        ports = reserve_ports(len(NODES))
        self._environment = {"RAFTLOG_MACHINE": machine}
        self._environment |= {f"RAFTLOG_PORT_{number}": str(port) for number, port in enumerate(ports, 1)}
        self._compose: Sequence[str] = ()
        self.hosts = {
            name: Container(name, f"127.0.0.1:{port}", directory / name, self._create)
            for name, port in zip(NODES, ports, strict=True)
        }
        self.network = Network(
            dict(zip(NODES, self.addresses, strict=True)),
            random,
            lambda addresses, paths, random: Attachments(f"{self._project}_default", self.hosts, paths),
        )
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> "ContainerCluster":
        self._directory.mkdir(parents=True, exist_ok=True)
        command = await compose_command()
        self._compose = (*command, "--file", str(self._file), "--project-name", self._project)
        await self._remove_orphans(command)
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.operator)
            stack.push_async_callback(self._remove)
            await self._run_compose("up", "--detach")
            for name, host in self.hosts.items():
                host.identity = await self._identity(name)
                host.runs = True
            await stack.enter_async_context(self.network)
            await self.until("all nodes answer", self.all_answer, TIMEOUT)
            await self.until("a leader is known", self.has_leader, TIMEOUT)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def settled(self) -> Index:
        """See `Nodes.settled`. Copies the nodes' directories out of their containers."""
        committed = await super().settled()
        await asyncio.gather(*(host.copy_out() for host in self.hosts.values()))
        return committed

    async def _create(self, name: str) -> str:
        await self._run_compose("up", "--detach", "--no-deps", name)
        return await self._identity(name)

    async def _identity(self, name: str) -> str:
        return (await self._run_compose("ps", "--quiet", name)).split()[-1]

    async def _remove_orphans(self, command: Sequence[str]) -> None:
        """Remove projects of runs that were killed: the engine keeps them running."""
        label = '{{.Label "com.docker.compose.project"}}'
        for project in sorted(set((await docker("ps", "--all", "--format", label)).split())):
            if project.startswith(PREFIX) and not _has_process(project):
                down = ("--file", str(self._file), "--project-name", project, "down", "--volumes")
                await run_command((*command, *down), self._environment)

    async def _remove(self) -> None:
        with suppress(HostFailed):  # without an engine there are no containers left
            await self._run_compose("down", "--volumes", "--timeout", "5")

    async def _run_compose(self, *words: str) -> str:
        return await run_command((*self._compose, *words), self._environment)


def _has_process(project: str) -> bool:
    """Whether the process that made a project still runs."""
    try:
        os.kill(int(project.removeprefix(PREFIX).partition("-")[0]), 0)
    except ProcessLookupError:
        return False
    except (PermissionError, ValueError):
        return True  # of another user, or not made by this program: it is left alone
    return True
