"""A raftlog cluster of local processes, connected by a network with injectable faults.

The nemesis can also change the cluster's membership, through the same admin API that an operator uses.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Self

import msgspec

from jepsen_like.faults import How
from jepsen_like.injection.time_advance import TimeStandsStill, advance_time
from jepsen_like.real.control import Setting
from jepsen_like.real.network.network import Network
from jepsen_like.real.network.proxy import Proxies
from jepsen_like.real.network.switch import DirectPortSwitch, Switch, free_addresses
from jepsen_like.real.nodes.cluster_base import TIMEOUT, RaftlogCluster
from jepsen_like.real.nodes.credentials import Credentials
from jepsen_like.real.nodes.host import Host
from jepsen_like.real.system import HostFailed
from raftlog.admin import Operator, Unreachable
from raftlog.admin.bootstrap import initialise
from raftlog.admin.machines import add_machine, list_machines
from raftlog.admin.members import (
    ChangeNotDone,
    ChangeUnknown,
    Members,
    MembersView,
    NoSuchMember,
    Unled,
    commands,
)
from raftlog.client.cluster_file import reserve_addresses, reserve_ports
from raftlog.core.ids import Micros
from raftlog.core.membership import Member
from raftlog.core.membership_change import Demote, Describe, Remove
from raftlog.core.placement import DEFAULT_REPLICAS
from raftlog.machine.routing.naming import MachineFlag
from raftlog.server import load_machine
from raftlog.shards.admin.splits import split_machine
from raftlog.transport.tls import TlsFiles
from raftlog.util.process.process_limits import raise_file_limit

MOVE_TIMEOUT = 120.0
"""The seconds within which the replicas of a test's state machines have moved."""
_ADMIN_ERRORS = (ChangeNotDone, ChangeUnknown, NoSuchMember, Unled, Unreachable)


class ProcessCluster(RaftlogCluster[Host]):
    """Raftlog nodes named `n1`, `n2` and so on, each a local process. Implements `Nodes` and `Changeable`."""

    def __init__(
        self,
        directory: Path,
        machine: str,
        *,
        random: Random,
        nodes: int = 3,
        disk: str = "local",
        packets: bool = False,
        direct: bool = False,
        cut_direct_only: bool = False,
        old_release: str = "",
        environment: Mapping[str, str] | None = None,
        broken: str = "",
        existing: Mapping[str, str] | None = None,
    ) -> None:
        """Describe a cluster without starting it.

        `machine`, `disk`, `direct` and `broken` go into each node's `Setting`, and `environment` is the environment
        of the node processes. The network is a `Switch` if `packets` is true, and `Proxies` otherwise.
        `Trial` describes `cut_direct_only` and `old_release`. `existing` has the addresses, by name, of the nodes of a
        cluster that `directory` already holds.
        """
        super().__init__()
        names = [f"n{number}" for number in range(1, nodes + 1)]
        addresses = existing or (free_addresses(names) if packets else _loopback_addresses(names))
        self._is_new = not existing
        self.credentials: Credentials | None = None
        """The certificates of the nodes and their clients, after `enable_tls`."""
        self.machines: dict[str, str] = {}
        """The `module:Class` of each state machine by name, after `set_machines`."""
        switch = DirectPortSwitch if cut_direct_only else Switch
        self.network = Network(addresses, random, switch if packets else Proxies)
        self.hosts = {
            name: Host(
                Setting(
                    directory=str(directory / name),
                    name=name,
                    listen=address,
                    machine=machine,
                    disk=disk,
                    direct=direct,
                    broken=broken,
                ),
                environment=environment,
            )
            for name, address in addresses.items()
        }
        if old_release:
            for host in list(self.hosts.values())[1::2]:
                # PYTHONSAFEPATH keeps the working directory, which may hold this build, off the module path.
                host.command = ("env", f"PYTHONPATH={old_release}", "PYTHONSAFEPATH=1", *host.command)
        self._stack = AsyncExitStack()

    def set_machines(self, machines: Mapping[str, str], placed: Collection[str] = ()) -> None:
        """Name the state machines, and open a port for a front end. Call this method before the cluster starts.

        The nodes add all but the `placed` state machines themselves.
        """
        self.machines = dict(machines)
        (first, _), *further = ((name, spec) for name, spec in machines.items() if name not in placed)
        has_front_end = bool(self.front_end)
        for host in self.hosts.values():
            front_end = reserve_addresses(1)[0] if has_front_end else ""
            host.setting = msgspec.structs.replace(
                host.setting,
                machine_name=first,
                further_machines=dict(further),
                front_end=front_end,
                checks_classes=True,
            )

    @property
    def front_end(self) -> str:
        """The first `tcp_front_end` among the state machines, or ""."""
        front_ends = (getattr(load_machine(spec), "tcp_front_end", "") for spec in self.machines.values())
        return next(filter(None, front_ends), "")

    def enable_http(self) -> None:
        """Give each node an HTTP port. Call this method before the cluster starts."""
        for host, port in zip(self.hosts.values(), reserve_ports(len(self.hosts)), strict=True):
            address = f"{host.address.rpartition(':')[0]}:{port}"
            host.setting = msgspec.structs.replace(host.setting, http=address)

    def enable_tls(self, credentials: Credentials) -> None:
        """Make the nodes require mutual TLS and enforce an access list. Call this method before the cluster starts."""
        self.credentials = credentials
        self.operator = Operator(self.tls or False)
        for host in self.hosts.values():
            host.setting = msgspec.structs.replace(host.setting, credentials=str(credentials.folder))

    @property
    def tls(self) -> TlsFiles | None:
        """The files of an administrator, or None without TLS."""
        return None if self.credentials is None else self.credentials.client()

    @property
    def http_urls(self) -> tuple[str, ...]:
        """The URL of each node's HTTP port, or an empty tuple without `enable_http`."""
        return tuple(f"http://{host.setting.http}" for host in self.hosts.values() if host.setting.http)

    async def __aenter__(self) -> Self:
        raise_file_limit()  # the proxies need more than the 256 files of a shell on macOS
        async with AsyncExitStack() as stack:
            await stack.enter_async_context(self.operator)
            await stack.enter_async_context(self.network)
            stack.push_async_callback(self.kill_all)
            # The proxy addresses and namespaces are known only after the network has started.
            for host in self.hosts.values():
                host.setting = msgspec.structs.replace(host.setting, routes=self.network.routes(host.name))
                host.within = self.network.within(host.name)
            await self.start_all()
            await self.wait_until_started(self.names)
            for host in self.hosts.values():
                if not host.runs:
                    raise HostFailed(f"{host.name} exited while it was starting\n{host.last_words()}")
            if self._is_new:
                await initialise(self.operator, self.addresses)
            await self.until("a leader is known", self.has_leader)
            # Startup succeeded, so defer the cleanup to `__aexit__`.
            self._stack = stack.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    async def start_all(self) -> None:
        """Start all nodes that are down, without waiting for them to respond."""
        await asyncio.gather(*(host.start() for host in self.hosts.values()))

    async def kill_all(self) -> None:
        """Kill all nodes at the same time."""
        await asyncio.gather(*(host.kill() for host in self.hosts.values()))

    async def advance_time(self, by: Micros) -> None:
        """Advance log time and the wall clocks, and wait for the timers that become due. Raises HostFailed."""
        hosts = self.hosts.values()
        try:
            await advance_time(
                by,
                lambda targets: asyncio.gather(*(host.reach_times(targets) for host in hosts)),
                lambda offset: asyncio.gather(*(host.move_wall_clock(offset) for host in hosts)),
            )
        except TimeStandsStill as problem:
            raise HostFailed(str(problem)) from None

    # -- placement

    async def add_placed(self, flag: MachineFlag, *, shards: int, replicas: int) -> None:
        """Add a placed state machine, as `raftlog machine add` does. Raises HostFailed."""
        members = Members(self.operator, self.addresses)

        async def is_added() -> bool:
            try:
                await add_machine(
                    members,
                    flag,
                    timeout=TIMEOUT,
                    shards=shards,
                    replicas=replicas or min(DEFAULT_REPLICAS, len(self.addresses)),
                )
            except ChangeUnknown, Unled, Unreachable:
                return False
            except ChangeNotDone as problem:
                raise HostFailed(f"{flag.name} cannot be added: {problem}") from None
            return True

        await self.until(f"{flag.name} is added", is_added, MOVE_TIMEOUT)

    async def split(self, name: str, shards: int, replicas: int) -> None:
        """Split a state machine, as `raftlog machine split` does. Raises ValueError if it cannot, or HostFailed."""
        members = Members(self.operator, self.addresses)

        async def is_split() -> bool:
            try:
                is_placed = any(row.name == name and row.replicas for row in await list_machines(members))
                default = 0 if is_placed else min(DEFAULT_REPLICAS, len(self.members))
                # A test wants to see what its calls do afterwards.
                await split_machine(
                    members, name, shards, replicas=replicas or default, accept_findings="all"
                )
            except Unled, Unreachable:
                return False
            except ChangeUnknown as problem:
                raise HostFailed(str(problem)) from None
            except ChangeNotDone as problem:
                raise ValueError(str(problem)) from None
            return True

        await self.until(f"{name} is split", is_split, MOVE_TIMEOUT)

    async def wait_until_balanced(self) -> None:
        """Wait until no replica is moving or about to move. Raises HostFailed after two minutes."""

        async def is_balanced() -> bool:
            try:
                view = await Members(self.operator, self.addresses).view()
            except _ADMIN_ERRORS:
                return False
            if (status := view.placement) is None:
                return not view.has_placed_groups
            # The plan leaves out a node that runs but has not reported yet.
            silent = {node.name for node in status.nodes if node.health != "up"}
            if any(host.name in silent and host.runs and not host.paused for host in self.members):
                return False
            return not (status.outdated or status.moving or (status.planned and not status.paused))

        await self.until("all replicas are in place", is_balanced, MOVE_TIMEOUT)

    # -- membership changes

    async def remove_member(self, name: str) -> None:
        """Remove a node as `raftlog member remove` does, and delete its data. Raises HostFailed."""
        members = Members(self.operator, self.addresses)
        await self.until("a leader is known", self.has_leader)
        try:
            await commands.remove(members, [name], force=False, timeout=TIMEOUT, patience=MOVE_TIMEOUT)
        except _ADMIN_ERRORS as problem:
            raise HostFailed(f"{name} was not removed: {problem}") from None
        await self.hosts[name].wipe()

    async def change_member(self, name: str, how: How) -> None:
        """Change the membership of one node, and wait until the change is committed.

        Raises:
            HostFailed: the cluster rejected the change, or the change timed out.
        """
        try:
            await self._change_member(name, how)
        except _ADMIN_ERRORS as problem:
            raise HostFailed(f"{how} of {name}: {problem}") from None

    async def _change_member(self, name: str, how: How) -> None:
        members, host = Members(self.operator, self.addresses), self.hosts[name]
        match how:
            case "grow":
                await self._add_member(host, members)
            case "shrink":
                await members.change([Remove((await members.view()).member(name).id)], patience=TIMEOUT)
                await host.wipe()
            case "demote":
                await members.change([Demote((await members.view()).member(name).id)], patience=TIMEOUT)
            case "promote":
                member = (await members.view()).member(name)
                promoted = msgspec.structs.replace(member, promote_when_ready=True)
                await members.change([Describe(promoted)], patience=TIMEOUT)
                await members.until_voter(member.id, patience=TIMEOUT)
            case _:
                raise HostFailed(f"the membership change {how} is supported only in simulations")

    async def _add_member(self, host: Host, members: Members) -> None:
        """Start a wiped node so that it joins the cluster as a new member, and wait until the node is a voter."""
        others = tuple(address for address in self.addresses if address != host.address)
        host.setting = msgspec.structs.replace(host.setting, join=others, cluster=())
        host.wiped = False
        await host.start()
        await self.wait_until_started([host.name])

        async def votes() -> bool:
            try:
                view = await members.view()
            except _ADMIN_ERRORS:
                return False
            member = _find_member(view, host.name)
            return member is not None and member.id in view.membership.voters

        await self.until(f"{host.name} is a voter", votes)

    async def restore_members(self) -> None:
        """Make all nodes voters again, except those that lost their disk without being removed first."""
        await self.until("a leader is known", self.has_leader)
        view = await Members(self.operator, self.addresses).view()
        for host in self.hosts.values():
            member = _find_member(view, host.name)
            if member is None:
                await self.change_member(host.name, "grow")
            elif member.id not in view.membership.voters and not host.wiped:
                await self.change_member(host.name, "promote")


def _loopback_addresses(names: Sequence[str]) -> dict[str, str]:
    return dict(zip(names, reserve_addresses(len(names)), strict=True))


def _find_member(view: MembersView, name: str) -> Member | None:
    return next((member for member in view.membership.members if member.name == name), None)
