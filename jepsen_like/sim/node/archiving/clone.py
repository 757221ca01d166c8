"""A copy of a running cluster that has the same ids, accepts its own writes, and starts an archiver.

This happens when virtual machines or volumes are copied for a test environment together with their configuration.
"""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack

from jepsen_like.faults import Skipped
from jepsen_like.sim.machines.library import FIRST_VERSION
from jepsen_like.sim.node.hosts.codes import DeclaredCodes
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.hosts.ports import new_scratch_folder
from jepsen_like.sim.node.world import World
from raftlog.admin import Operator
from raftlog.core.entry import Command
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP
from raftlog.core.state.state import State
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.node import Node
from raftlog.node.snapshots.retention import Retention
from raftlog.server.address import Address
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.clock import SimClock
from raftlog.testing.disk import SimDisk
from raftlog.testing.disk_contents import DiskContents
from raftlog.testing.network import SimNetwork
from raftlog.testing.server import SimOptions, SimPorts, SimServer

_WRITE_SECONDS = 0.02


class Clone:
    """A cloned cluster. Its nodes run without faults or checkers: only their effect on the archive matters."""

    def __init__(self, world: World) -> None:
        """Copy the disks of all members.

        Raises:
            Skipped: a member is down or damaged, or the copies could not start without an operator's help.
        """
        members = world.members(world.hosts)
        is_plain = not (world.moves or world.skipped or world.needed_release)
        if not (members and is_plain) or any(
            host.integrity.damaged or host.class_index or host.library != FIRST_VERSION or not host.node
            for host in members
        ):
            raise Skipped("the cluster is in the middle of an operator's work")
        if any(_is_removing_member(node.core.state) for host in members if (node := host.node)):
            raise Skipped("the clone would finish the removal of a member, which then stops")
        self._world = world
        self._network = SimNetwork(world.random_for("network of the clone"), world.loop)
        self._disks = {host.name: self._copy_disk(host) for host in members}
        self._nodes: list[Node] = []
        self.addresses = [host.client_address for host in members]
        self.operator = Operator(port=SimAdminPort(self._network, "operator"))
        self.forked_at = max(node.core.state.log.last.index for host in members if (node := host.node))
        """The highest index of group 0 on any copied disk."""

    def _copy_disk(self, host: Host) -> SimDisk:
        random = self._world.random_for(f"clone of {host.name}")
        return SimDisk(random, platter=DiskContents(host.drive.disk.platter.contents()))

    @property
    def applied(self) -> int:
        """The last entry of group 0 that all nodes of the clone have applied."""
        is_up = len(self._nodes) == len(self._disks)
        return min(node.applied(META_GROUP) for node in self._nodes) if is_up else 0

    async def run(self, *, compacts: bool) -> None:
        """Run the clone's nodes and write to group 0 until cancelled. With `compacts`, keep almost no log."""
        retention = Retention(entries=5, keep_entries=0) if compacts else Retention()
        async with AsyncExitStack() as stack:
            for name, address in zip(self._disks, self.addresses, strict=True):
                server = await stack.enter_async_context(self._create_server(name, address, retention))
                assert server.node is not None, "a copied member starts at once"
                self._nodes.append(server.node)
            while True:
                await asyncio.sleep(_WRITE_SECONDS)
                if self.applied <= len(self._world.checker.log):  # the clone stays just ahead of the original
                    self._nodes[0].submit(
                        META_GROUP, [Command(0, 0, 0, MACHINE, 0, b"")], lambda results: None
                    )

    def _create_server(self, name: str, address: str, retention: Retention) -> SimServer:
        world = self._world
        clock = SimClock(world.loop, world.random_for(f"clock of the clone of {name}"), wall=world.true_time)
        ports = SimPorts(self._network, name, self._disks[name])
        ports.segment_size, ports.scratch_folder = (
            world.plan.segment,
            new_scratch_folder(world, f"clone-{name}"),
        )
        ports.declared_codes = DeclaredCodes(world)
        options = SimOptions(
            name=name,
            listen=Address.parse(address),
            machine=world.machines.class_at(0),
            load_class=self._load_machine,
            settings=world.plan.settings,
            retention=retention,
        )
        return SimServer(options, ports, clock=clock)

    def _load_machine(self, listed: ListedGroup) -> Callable[[], StateMachine]:
        return self._world.groups[listed.id].machines.classes[0]


def _is_removing_member(state: State) -> bool:
    newest = state.membership
    return (
        len({at.membership.ids for at in state.possible_memberships}) > 1
        or bool(newest.outgoing)
        or any(member.replaces is not None for member in newest.members)
    )
