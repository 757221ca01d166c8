"""`SimNodes`: makes the calls of operators to the nodes of a simulated `SimulatedCluster`, for tests of backups."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from pathlib import Path

from raftlog.admin import Operator, SnapshotProgress
from raftlog.core.ids import GroupId
from raftlog.node.snapshots.retention import Retention
from raftlog.recovery.backup.offline_node import OfflineNode, read_offline_node
from raftlog.recovery.backup.online import Backup, BackupOptions, back_up
from raftlog.recovery.backup.reader import check_backup
from raftlog.recovery.backup.restore import restore
from raftlog.storage import LocalDisk
from raftlog.storage.directory.restored import Share
from raftlog.testing.admin_port import SimAdminPort
from raftlog.testing.loop import run
from raftlog.testing.network import NetworkConditions
from raftlog.transport.peer.bulk import PieceWanted
from tests.support.cluster import Host, SimulatedCluster, add
from tests.support.scenarios import simulated
from tests.support.tally import Tally

NO_SNAPSHOTS = Retention(entries=1 << 40, bytes=1 << 50, age=timedelta(days=1_000_000))


class SimNodes(Operator):
    """An admin client of a simulated cluster, which records its requests and can damage pieces."""

    def __init__(self, world: SimulatedCluster) -> None:
        super().__init__(port=SimAdminPort(world.network, "operator"))
        self.world = world
        self.on_piece: Callable[[Host, PieceWanted], Awaitable[None]] | None = None
        """Called before a piece is read."""
        self.spoil: Callable[[Host, bytes], bytes] = lambda host, content: content
        """Changes the content of pieces on the way; tests damage them with it."""
        self.notes: list[str] = []
        self.asked: list[tuple[str, str]] = []
        """Address and call of everything but status and pieces."""

    async def snapshot(self, address, group, **options) -> SnapshotProgress:
        self.asked.append((address, "snapshot"))
        return await super().snapshot(address, group, **options)

    async def manifest(self, address: str, group: GroupId) -> bytes:
        self.asked.append((address, "manifest"))
        return await super().manifest(address, group)

    async def piece(self, address, group, snapshot, part, offset, length) -> bytes:
        wanted = PieceWanted(snapshot, part, offset, length)
        host = self.host(address)
        if self.on_piece is not None:
            await self.on_piece(host, wanted)
        return self.spoil(host, await super().piece(address, group, snapshot, part, offset, length))

    def host(self, address: str) -> Host:
        """The simulated host with this address."""
        return next(host for host in self.world.hosts if address == f"{host.name}:2")


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


async def back_up_to(
    nodes: SimNodes, file: Path, options: BackupOptions | None = None, *, asked: int = 0
) -> Backup:
    """Take a backup through one node."""
    clock, options = nodes.world.clock, options or BackupOptions()
    return await back_up(
        nodes, [f"h{asked + 1}:2"], file, clock=clock, options=options, on_note=nodes.notes.append
    )


def run_scenario(
    scenario: Callable[[SimulatedCluster, SimNodes], Awaitable[None]],
    seed: int,
    retention: Retention = NO_SNAPSHOTS,
    part_size: int = 300,
    level: int = 1,
) -> None:
    """Run a scenario with a cluster that has counted "x" up to 20, and 40 names of different lengths to 1."""

    async def whole() -> None:
        world = SimulatedCluster(
            seed, machine=Tally, weather=NetworkConditions(), retention=retention, level=level
        )
        world.part_size = part_size
        await world.start()
        await asyncio.sleep(4)
        await add(world, 20)
        for n in range(40):
            await add(world, 1, size=n + 2)
        await scenario(world, SimNodes(world))
        await world.stop()

    run(whole(), seed=seed)


backup_test = simulated(run_scenario, provided=2)
"""A test of a cluster and the operators' calls to it; its arguments are those of `run_scenario`."""


async def offline_node_of(directory: Path) -> OfflineNode:
    disk = LocalDisk(directory, read_only=True)
    try:
        return await read_offline_node(disk)
    finally:
        await disk.close()


async def restored(file, nodes, *, in_shares=False, seed=1, machine=Tally):
    """Return a cluster with restored disks and a spare host, before its initialisation."""
    contents = check_backup(file)
    world = SimulatedCluster(
        seed, machine=machine, weather=NetworkConditions(), cluster=contents.header.cluster + 1
    )
    world.hosts = [Host(world, 10 * world.cluster + number) for number in range(nodes + 1)]
    world.founders = world.hosts[:nodes]
    shares = [Share.of(host.id, nodes) for host in world.founders if in_shares]
    identities = await restore(
        file, contents, [host.disk for host in world.founders], clock=world.clock, shares=shares
    )
    assert [Share.of(identity.node, nodes) for identity in identities if in_shares] == shares
    return world
