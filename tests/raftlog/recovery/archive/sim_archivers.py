"""Archivers beside a simulated cluster, with a store that tests can break."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from raftlog import Archive
from raftlog.archive import StoreFailed
from raftlog.recovery.archive.files.encryption import Keys
from raftlog.recovery.archive.files.store import DirectoryStore
from raftlog.recovery.archive.moments import Moment
from raftlog.recovery.archive.reading.inspection import find_problems
from raftlog.recovery.archive.writing.archiver import run_archiver
from raftlog.recovery.archive.writing.context import ArchiverOptions
from tests.support.cluster import SimulatedCluster, add, leader_of
from tests.support.tally import Tally

SECOND = 1_000_000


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
            self.world.operator(),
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


async def run_once(world, place, **options):
    return await Archiver(world, place, once=True, **options).start().task


def gaps(world):
    return [gap for archive in leader_of(world).archives.statuses() for gap in archive.gaps]
