"""The cost of reading a damaged log: time in proportion to its size, memory of one segment."""

import asyncio
import tracemalloc
from random import Random

import pytest

from raftlog.recovery.backup.offline_node import read_offline_node
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import segment_name, segment_sequence
from raftlog.storage.wal.inspection import verify
from raftlog.storage.wal.repair import scan_damage
from raftlog.testing.disk import SimDisk
from raftlog.testing.disk_contents import DiskContents
from tests.raftlog.storage.scenarios import broken
from tests.raftlog.storage.tracked_storage import TrackedStorage, entries_in_term, write

SIZE = 1 << 16


class Counted(SimDisk):
    """A disk that counts the bytes read from segments."""

    bytes_read = 0

    async def read(self, name: str, offset: int, length: int) -> bytes:
        found = await super().read(name, offset, length)
        self.bytes_read += len(found) if segment_sequence(name) is not None else 0
        return found


async def damaged(segments: int) -> tuple[Counted, int]:
    """A log whose first segment has an unreadable batch in its middle; and its size."""
    storage = TrackedStorage(1, segment_size=SIZE)
    await storage.start()
    last = 0
    while len([name for name in await storage.disk.names() if segment_sequence(name)]) < segments:
        await storage.append(
            write(*entries_in_term(last + 1, last + 20, 1, size=400), term=1, vote=2, commit=last)
        )
        last += 20
    await storage.close()
    files = broken(segment_name(1), SIZE // 2 // SECTOR * SECTOR)(storage.disk.platter.contents())
    return Counted(Random(1), platter=DiskContents(files)), segments * SIZE


@pytest.mark.medium
@pytest.mark.parametrize("reading", [read_offline_node, verify])
def test_a_damaged_log_is_read_a_few_times_whatever_its_length(reading: object) -> None:
    async def times(segments: int) -> float:
        disk, size = await damaged(segments)
        assert callable(reading)
        await reading(disk)
        return disk.bytes_read / size

    assert asyncio.run(times(40)) < asyncio.run(times(4)) * 1.5


@pytest.mark.medium
def test_the_scan_of_a_damaged_log_holds_one_segment_at_a_time() -> None:
    async def peak(segments: int) -> int:
        disk, _ = await damaged(segments)
        tracemalloc.start()
        try:
            await scan_damage(disk)
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert asyncio.run(peak(40)) < asyncio.run(peak(4)) * 2
