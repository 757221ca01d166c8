"""Disks for servers under test, whose syncs are slow or fail on demand, or that never finish reading the log."""

import asyncio
from collections.abc import Sequence

from raftlog.storage import DiskError, LocalDisk
from raftlog.storage.segments.format import SEGMENT_SIZE
from tests.support.cluster import Host


class FailingDisk(LocalDisk):
    """See the module; for `raftlog serve --disk-factory tests.raftlog.server.failing_disks:FailingDisk`."""

    async def write_and_sync(self, name: str, offset: int, pieces: Sequence[bytes]) -> None:
        marks = self.directory / "break"
        if marks.exists() and marks.read_bytes() in b"".join(pieces):
            raise DiskError(f"{name}: the sync failed (EIO); nothing written to it counts any more")
        await super().write_and_sync(name, offset, pieces)


class UnreadableDisk(LocalDisk):
    """A data directory whose log takes for ever to read, while there is a file called `wait`."""

    async def read(self, name: str, offset: int, length: int) -> bytes:
        while length > SEGMENT_SIZE // 2 and (self.directory / "wait").exists():  # noqa: ASYNC110 - no event tells
            await asyncio.sleep(0.01)
        return await super().read(name, offset, length)


def slow_down_syncs(host: Host, seconds: float) -> None:
    """From now on each sync of this disk takes so long."""
    host.disk._latency = lambda operation, size: seconds if operation == "sync" else 0.0
