"""A copy of a running cluster that has the same ids, accepts its own writes, and starts an archiver.

This happens when virtual machines or volumes are copied for a test environment together with their configuration.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from contextvars import Context
from dataclasses import dataclass

from jepsen_like.faults import Skipped
from jepsen_like.sim.node.archiving.calls import ArchiverCalls
from jepsen_like.sim.node.hosts.host import Host
from jepsen_like.sim.node.world import World
from raftlog.core.entry import Command
from raftlog.core.group_list import ListedGroup
from raftlog.core.ids import META_GROUP, Boot, NodeId
from raftlog.core.state.state import State
from raftlog.machine.state_machine import MACHINE, StateMachine
from raftlog.node import Node
from raftlog.node.snapshots.retention import Retention
from raftlog.server.archive_registry import ArchiveRegistry
from raftlog.storage import Wal, load_or_create
from raftlog.testing.clock import SimClock
from raftlog.testing.disk import SimDisk
from raftlog.testing.disk_contents import DiskContents
from raftlog.testing.network import SimNetwork
from raftlog.testing.offload import InlineOffload
from raftlog.testing.transport import SimBulk, SimTransport
from raftlog.transport.peer.handshake import WireIdentity

_WRITE_SECONDS = 0.02


@dataclass
class _ClonedHost:
    id: NodeId
    name: str
    peer_address: str
    client_address: str
    disk: SimDisk
    new_context: Callable[[], Context]
    node: Node | None = None
    archives: ArchiveRegistry | None = None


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
            host.integrity.damaged or host.class_index or not host.node for host in members
        ):
            raise Skipped("the cluster is in the middle of an operator's work")
        if any(_is_removing_member(node.core.state) for host in members if (node := host.node)):
            raise Skipped("the clone would finish the removal of a member, which then stops")
        self._world = world
        self._hosts = [self._copy(host) for host in members]
        self.addresses = [host.client_address for host in self._hosts]
        self.calls = ArchiverCalls(world.cluster, self._hosts)
        self.forked_at = max(node.core.state.log.last.index for host in members if (node := host.node))
        """The highest index of group 0 on any copied disk."""

    def _copy(self, host: Host) -> _ClonedHost:
        name = f"clone of {host.name}"
        disk = SimDisk(self._world.random_for(name), platter=DiskContents(host.drive.disk.platter.contents()))
        return _ClonedHost(
            host.id,
            host.name,
            host.peer_address,
            host.client_address,
            disk,
            lambda: self._world.loop.context_of(name),
        )

    @property
    def applied(self) -> int:
        """The last entry of group 0 that all nodes of the clone have applied."""
        return min(0 if host.node is None else host.node.applied(META_GROUP) for host in self._hosts)

    async def run(self, *, compacts: bool) -> None:
        """Run the clone's nodes and write to group 0 until cancelled. With `compacts`, keep almost no log."""
        network = SimNetwork(self._world.random_for("network of the clone"), self._world.loop)
        retention = Retention(entries=5, keep_entries=0) if compacts else Retention()
        async with AsyncExitStack() as stack:
            nodes: Sequence[Node] = [
                await self._start(host, network, retention, stack) for host in self._hosts
            ]
            while True:
                await asyncio.sleep(_WRITE_SECONDS)
                if self.applied <= len(self._world.checker.log):  # the clone stays just ahead of the original
                    nodes[0].submit(META_GROUP, [Command(0, 0, 0, MACHINE, 0, b"")], lambda results: None)

    async def _start(
        self, host: _ClonedHost, network: SimNetwork, retention: Retention, stack: AsyncExitStack
    ) -> Node:
        world = self._world
        assert world.files is not None, "a run with an archive needs a temporary folder"
        clock = SimClock(
            world.loop, world.random_for(f"clock of the clone of {host.name}"), wall=world.true_time
        )
        identity = await load_or_create(host.disk, clock)
        boot = Boot(clock.entropy())
        wal = await Wal.open(host.disk, identity=identity, entropy=clock.entropy, repair=True)
        transport = SimTransport(network, WireIdentity(identity.node, world.cluster, boot), host.peer_address)
        scratch = world.files / f"clone-{host.name}"
        scratch.mkdir()
        host.archives = ArchiveRegistry(host.disk, clock)
        node = Node(
            identity=identity,
            boot=boot,
            wal=wal,
            transport=transport,
            bulk=SimBulk(network, transport.admission, host.peer_address),
            offload=InlineOffload(),
            scratch=scratch,
            clock=clock,
            retention=retention,
            machines={META_GROUP: world.machines.classes[0]},
            load_machine=self._load_machine,
            settings=world.plan.settings,
        )
        host.node = await stack.enter_async_context(node)
        return node

    def _load_machine(self, listed: ListedGroup) -> Callable[[], StateMachine]:
        return self._world.groups[listed.id].machines.classes[0]


def _is_removing_member(state: State) -> bool:
    newest = state.membership
    return (
        len({at.membership.ids for at in state.possible_memberships}) > 1
        or bool(newest.outgoing)
        or any(member.replaces is not None for member in newest.members)
    )
