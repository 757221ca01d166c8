"""Archivers beside a simulated cluster, with a store that tests can break."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from raftlog import Archive
from raftlog.admin import StatusReply, Unreachable, codec
from raftlog.admin.values import ArchiveStatus
from raftlog.archive import StoreFailed
from raftlog.archive.files.encryption import Keys
from raftlog.archive.files.store import DirectoryStore
from raftlog.archive.moments import Moment
from raftlog.archive.reading.inspection import find_problems
from raftlog.archive.writing.archiver import run_archiver
from raftlog.archive.writing.context import ArchiverOptions
from raftlog.server.archive_registry import ArchiveRegistry
from raftlog.server.archive_service import ArchiveService
from raftlog.testing.disk import SimDisk
from raftlog.transport.struct_codec import StructCodec
from tests.raftlog.admin.backup.sim_nodes import SimNodes
from tests.support.cluster import SimulatedCluster, add
from tests.support.tally import Tally

SECOND = 1_000_000
_STATUS = StructCodec(ArchiveStatus, codec.ArchiveStatus)


class ArchiveNodes(SimNodes):
    """An `ArchiveSource`. What a node knows of archives outlasts its restarts, as if it were always stored."""

    def __init__(self, world: SimulatedCluster) -> None:
        super().__init__(world)
        for host in world.hosts:
            host.archives = host.archives or ArchiveRegistry(SimDisk(world.random), world.clock)

    async def statuses(self, addresses):
        answers = await super().statuses(addresses)
        for address, reply in answers.items():
            if isinstance(reply, StatusReply):
                reply.archives.extend(map(_STATUS.message, self.host(address).archives.statuses()))
        return answers

    async def read_log(self, address, wanted, timeout):
        try:
            async with asyncio.timeout(timeout):
                return await self._archiving(address, lambda service: service.read_log(wanted))
        except TimeoutError:
            raise Unreachable(address, "no response in time") from None

    async def read_class(self, address, group):
        return await self._archiving(address, lambda service: service.read_class(group))

    async def report_archive(self, address, report, timeout):
        async def note(service):
            return service.report(report)

        return await self._archiving(address, note)

    async def _archiving(self, address, call):
        archives = self.host(address).archives
        return await self._call(address, lambda service: call(ArchiveService(service._node, archives, None)))


class BreakableStore(DirectoryStore):
    """`broken`: it refuses everything. `lies`: it says that a write has failed which has not."""

    broken = lies = False
    created = 0

    def create(self, name, content):
        if self.broken:
            raise StoreFailed("the store is broken")
        self.created += 1
        done = super().create(name, content)
        if self.lies:
            raise StoreFailed("the answer was lost")
        return done


class Archiver:
    """One process, which can be killed and started again."""

    def __init__(self, world: SimulatedCluster, place: Path, keys: Keys | None = None, **options) -> None:
        self.world, self.place, self.keys, self.options = world, place, keys, options
        self.store, self.events, self.task = BreakableStore(place), [], None

    def start(self) -> "Archiver":
        async def offload(work, *arguments):
            await asyncio.sleep(self.world.random.choice((0.0, 0.001, 0.03)))  # where it can be killed
            return work(*arguments)

        work = run_archiver(
            ArchiveNodes(self.world),
            [f"{host.name}:2" for host in self.world.hosts],
            self.store,
            clock=self.world.clock,
            keys=self.keys,
            options=ArchiverOptions(**self.options),
            on_event=self.events.append,
            offload=offload,
        )
        self.task = asyncio.get_running_loop().create_task(work)
        return self

    async def kill(self) -> None:
        self.task.cancel()
        await asyncio.wait([self.task])
        assert self.task.cancelled(), self.task.result()


@asynccontextmanager
async def archiving(world: SimulatedCluster, place: Path, keys: Keys | None = None, **options):
    """An archiver that has begun when the block does, and has archived all of it after its end."""
    archiver = Archiver(world, place, keys, **options).start()
    try:
        await asyncio.sleep(2)
        yield archiver
        await asyncio.sleep(7)
    finally:
        await archiver.kill()


async def count(world: SimulatedCluster, times: int, every: float = 1.0) -> list[tuple[Moment, int]]:
    """Add to the counter "x" so often; returns a moment after each time, with how much was added by then."""
    moments = []
    for number in range(1, times + 1):
        await add(world, 1)
        await asyncio.sleep(every / 2)
        moments.append((now(world), number))
        await asyncio.sleep(every / 2)
    return moments


def now(world: SimulatedCluster) -> Moment:
    return Moment(world.clock.wall())


def counted(archive: Archive, moment: Moment | str) -> int:
    with archive.at(moment, Tally) as past:
        return past.call(Tally.read, "x")


def damage_in(place: Path, **options) -> list[str]:
    return list(find_problems(Archive(place, on_note=lambda text: None, **options).history))
