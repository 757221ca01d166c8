"""An event stream on a simulated disk."""

import asyncio
from random import Random

from raftlog.machine.event import Emitted
from raftlog.node.applying.event_stream import EventStream
from raftlog.storage.events import EventRing
from raftlog.testing.disk import SimDisk
from tests.raftlog.storage.tracked_storage import CLUSTER, G0, FixedClock

RING_BYTES = 256 << 10


def events_of_entry(index: int, size: int = 100) -> list[Emitted]:
    """What this entry emits."""
    return [Emitted(index, n, 0, "Happened", "", bytes([index % 251]) * size) for n in range(index % 4)]


class StreamProcess:
    """The stream of one process after the other on one disk."""

    def __init__(
        self,
        seed: int,
        *,
        disk: SimDisk | None = None,
        most: int = 64 << 10,
    ) -> None:
        self.disk = disk or SimDisk(Random(seed))
        entropy = FixedClock(Random(seed)).entropy
        ring = EventRing(self.disk, CLUSTER, G0, max_bytes=RING_BYTES, entropy=entropy)
        self.said: list[str] = []
        self.events = EventStream(
            ring, group=G0, max_bytes=most, on_event=lambda text, fields: self.said.append(text)
        )
        self.task = asyncio.get_running_loop().create_task(self.events.run())

    def apply(self, first: int, last: int, size: int = 100) -> None:
        for index in range(first, last + 1):
            rows = events_of_entry(index, size)
            self.events.add_events(index, rows, len(rows) * (size + 30))

    async def snapshot(self) -> None:
        """What must be done before one is taken."""
        await self.events.flush()

    async def end(self) -> None:
        self.task.cancel()
        await asyncio.wait([self.task])

    async def killed(self, seed: int) -> "StreamProcess":
        """The next process."""
        await self.end()
        return StreamProcess(seed, disk=self.disk.after_kill())
