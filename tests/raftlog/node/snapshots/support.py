"""A snapshot builder that tests control, and a state machine with shared files."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from raftlog import SharedFile
from raftlog.core.ids import Index
from raftlog.node.replay import SnapshotBuildFailed, SnapshotJob
from raftlog.storage.snapshots import Manifest
from raftlog.storage.snapshots.manifest import SnapshotPart
from tests.support.cluster import SMALL, Host, SimulatedCluster, run_cluster
from tests.support.scenarios import simulated
from tests.support.tally import Tally


class ControlledBuilder:
    """A `SnapshotBuilder` that waits until it is told what becomes of the snapshot; it keeps what it was asked for."""

    def __init__(self) -> None:
        self.asked: list[Index] = []
        self.urgent: list[bool] = []
        self.told: asyncio.Queue[str] = asyncio.Queue()
        self.ended = 0

    async def make(self, job: SnapshotJob, stretches: object) -> Manifest:
        self.asked.append(job.meta.last.index)
        self.urgent.append(job.urgent)
        try:
            reason = await self.told.get()
        except asyncio.CancelledError:
            self.ended += 1
            raise
        if reason:
            raise SnapshotBuildFailed(reason)
        return Manifest(
            id=job.id,
            cluster=job.cluster,
            group=job.group,
            meta=job.meta,
            digest=4711,
            parts=(SnapshotPart(1, 1),),
        )

    def close(self) -> None:
        """See `SnapshotBuilder.close`."""


def run_scenario(scenario: Callable[[SimulatedCluster, Host], Awaitable[None]], **options: Any) -> None:
    """Run a scenario on a cluster of one node."""

    async def with_host(world: SimulatedCluster) -> None:
        await scenario(world, world.hosts[0])

    run_cluster(with_host, nodes=1, **{"retention": SMALL, **options})


def run_with_controlled_builder(
    scenario: Callable[[SimulatedCluster, Host, ControlledBuilder], Awaitable[None]], **options: Any
) -> None:
    """Run a scenario on one node whose snapshots the scenario makes or fails."""
    builder = ControlledBuilder()
    run_scenario(lambda world, host: scenario(world, host, builder), snapshot_builder=builder, **options)


controlled_builder_test = simulated(run_with_controlled_builder, provided=3)


BLOCK = 200


class Journal(Tally):
    """Notes every new value, and shares what is noted in blocks."""

    dropped_bytes = 0

    def __init__(self) -> None:
        super().__init__()
        self._notes = b""

    def use_scratch_folder(self, folder): ...

    def remove_scratch_files(self): ...

    def apply(self, command, context):
        result = super().apply(command, context)
        self._notes += result.body.rjust(8, b".")
        return result

    def capture(self):
        return msgspec.msgpack.encode(self.counts), self._notes

    def write(self, view):
        yield from view

    def restore(self, chunks, version):
        counts, self._notes = chunks
        self.counts = msgspec.msgpack.decode(counts, type=dict[str, int])

    def write_shared(self, view):
        counts, notes = view
        whole = len(notes) - len(notes) % BLOCK
        yield counts
        yield notes[whole:]
        for at in range(0, whole, BLOCK):
            yield SharedFile(notes[at : at + BLOCK], BLOCK)

    def restore_shared(self, chunks, version):
        counts, rest, *files = chunks
        self.restore([counts, b"".join(b"".join(file.pieces()) for file in files) + rest], version)
