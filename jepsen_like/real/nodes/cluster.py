"""A raftlog cluster of processes on this machine, with a network between them that can fail."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Self

import msgspec

from jepsen_like.real.control import Setting
from jepsen_like.real.network.network import Network
from jepsen_like.real.network.proxies import Proxies
from jepsen_like.real.network.switch import Switch, free_addresses
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.nodes.membership import MemberChanges
from jepsen_like.real.nodes.raftlog_cluster import RaftlogCluster
from jepsen_like.sim.faults import How
from raftlog.cluster import reserve_ports
from raftlog.operations.bootstrap import initialise


class ProcessCluster(RaftlogCluster[Host]):
    """`Nodes` of raftlog whose membership is `Changeable`. They are named `n1`, `n2` and so on."""

    def __init__(
        self,
        directory: Path,
        machine: str,
        *,
        random: Random,
        nodes: int = 3,
        disk: str = "local",
        packets: bool = False,
        environment: Mapping[str, str] | None = None,
        broken: str = "",
    ) -> None:
        """`machine`, `disk` and `broken` are those of `Setting`; `environment` is that of the processes.

        With `packets` the network is a `Switch`, else `Proxies`.
        """
        super().__init__()
        names = [f"n{number}" for number in range(1, nodes + 1)]
        addresses = free_addresses(names) if packets else _loopback_addresses(names)
        self.network = Network(addresses, random, Switch if packets else Proxies)
        self.hosts = {
            name: Host(
                Setting(
                    directory=str(directory / name),
                    name=name,
                    listen=address,
                    machine=machine,
                    disk=disk,
                    broken=broken,
                ),
                environment=environment,
            )
            for name, address in addresses.items()
        }
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.operator)
            await stack.enter_async_context(self.network)
            stack.push_async_callback(self.kill_all)
            for host in self.hosts.values():
                host.setting = msgspec.structs.replace(host.setting, routes=self.network.routes(host.name))
                host.within = self.network.within(host.name)
            await self.start_all()
            await self.until("all nodes answer", self.all_answer)
            await initialise(self.operator, self.addresses)
            await self.until("a leader is known", self.has_leader)
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def start_all(self) -> None:
        """Start all nodes that do not run. Returns before they answer."""
        await asyncio.gather(*(host.start() for host in self.hosts.values()))

    async def kill_all(self) -> None:
        """Kill all nodes at the same time."""
        await asyncio.gather(*(host.kill() for host in self.hosts.values()))

    async def change_member(self, name: str, how: How) -> None:
        await MemberChanges(self).change(name, how)

    async def restore_members(self) -> None:
        await MemberChanges(self).restore()


def _loopback_addresses(names: Sequence[str]) -> dict[str, str]:
    return {name: f"127.0.0.1:{port}" for name, port in zip(names, reserve_ports(len(names)), strict=True)}
