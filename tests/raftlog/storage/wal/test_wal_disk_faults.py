"""Disk errors while the log is written: failed syncs, short and torn writes, a full or hanging disk."""

import asyncio
from random import Random
from unittest.mock import patch

import pytest

from raftlog.core.ids import Index
from raftlog.storage import DiskError, GroupWrite, Wal
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import segment_name
from raftlog.testing.disk import SimDisk
from raftlog.testing.disk_contents import DiskContents
from tests.raftlog.storage.directory_model import Logs
from tests.raftlog.storage.disks import open_log, states_after_crashes
from tests.raftlog.storage.tracked_storage import (
    G0,
    SEGMENT,
    TrackedStorage,
    entries_in_term,
    entry,
    read_all,
    write,
)

LIMIT = 1 << 20


async def recover_logs(platter: DiskContents) -> Logs:
    return await read_all(await open_log(SimDisk(Random(8), platter=platter)))


async def test_w2_a_torn_tail_is_cut_to_zeros_before_anything_follows() -> None:
    storage = TrackedStorage(2)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 2, 1), term=1))
    end = wal.end.offset
    await storage.append_cut_short(write(*entries_in_term(3, 5, 1, size=500)))
    # The first sector of the batch is lost, the others are not.
    platter = DiskContents({**storage.disk.platter.contents()})
    platter.replace(segment_name(1), end, bytes(SECTOR))
    await storage.power_failure(platter)
    content = storage.disk.platter.contents()[segment_name(1)]
    assert content[end:] == bytes(SEGMENT - end), "the tail was left behind"
    for index in range(3, 6):
        await storage.append(write(entry(index, 1)))
        await storage.power_failure()
    await storage.close()


async def test_w5_no_zeroed_sector_of_an_unsynced_write_is_taken_for_records() -> None:
    storage = TrackedStorage(3)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 2, 1), term=1))
    end = wal.end.offset
    await storage.append_cut_short(write(entry(3, 1, size=1800, filler=0), entry(4, 1)))
    contents = storage.disk.platter.contents()
    acknowledged = storage.expected.logs
    every = acknowledged | storage.expected.after([write(entry(3, 1, size=1800, filler=0), entry(4, 1))]).logs
    content = contents[segment_name(1)]
    sectors = range(end, SEGMENT, SECTOR)
    for sector in sectors:
        zeroed = content[:sector] + bytes(SECTOR) + content[sector + SECTOR :]
        found = await recover_logs(DiskContents({**contents, segment_name(1): zeroed}))
        assert found == (every if zeroed == content else acknowledged), f"sector at {sector}"
    assert len(sectors) >= 4, "the write has too few sectors to tell"


@pytest.mark.slow
async def test_w6_a_write_that_stops_at_any_byte_is_never_counted() -> None:
    storage = TrackedStorage(4)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 2, 1), term=1))
    base = storage.disk.platter.contents()
    before, new = storage.expected.logs, write(entry(3, 1, size=300), term=2)
    after, outcomes = storage.expected.after([new]).logs, list[bool]()
    for size in range(SECTOR):
        disk = SimDisk(Random(size), platter=DiskContents(base))
        wal = await open_log(disk)
        disk.fail_write_after(size)
        with pytest.raises(DiskError, match="No space"):
            await wal.append([new])
        assert wal.recovered(G0).last == 2, "a partial record was counted"
        with pytest.raises(DiskError, match="no more writes"):
            await wal.append([new])
        disk = disk.after_kill()
        wal = await open_log(disk)
        found = await read_all(wal)
        # Stopped within the padding the batch is whole all the same; then it may stay.
        assert found in (before, after), f"stopped after {size} bytes"
        outcomes.append(found == before)
        next_write = write(*entries_in_term(3, 4, 3), term=3)
        await wal.append([next_write])
        assert await recover_logs(disk.after_crash().platter) == storage.expected.after([next_write]).logs
    assert outcomes == sorted(outcomes, reverse=True), "a longer part was worth less"
    assert 300 < sum(outcomes) < SECTOR, "the fault was not exercised"


@pytest.mark.parametrize("seed", range(20))
async def test_w7_a_failed_sync_is_final_and_a_restart_loses_nothing_acknowledged(seed: int) -> None:
    storage = TrackedStorage(seed)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 2, 1), term=1))
    storage.disk.fail_once("sync")
    with pytest.raises(DiskError, match="sync failed"):
        await wal.append([write(entry(3, 1))])
    events = len(storage.disk.trace)
    with pytest.raises(DiskError, match="reopen"):
        await wal.append([write(entry(3, 1))])
    with pytest.raises(DiskError, match="reopen"):
        await wal.mark_synced()
    assert len(storage.disk.trace) == events, "the log wrote on after a failed sync"
    assert wal.recovered(G0).last == 2
    # The process starts again; its page cache still shows the entry that never reached the disk.
    disk = storage.disk.after_kill()
    wal = await open_log(disk)
    promised = await read_all(wal)
    assert await recover_logs(disk.after_crash().platter) == promised, (
        f"seed {seed}: what it promised was in the cache only"
    )


async def test_w7_the_disk_itself_refuses_a_file_after_its_failed_sync() -> None:
    disk = SimDisk(Random(1))
    await disk.allocate("f", SECTOR)
    disk.fail_once("sync")
    with pytest.raises(DiskError, match="sync failed"):
        await disk.write_and_sync("f", 0, [b"x"])
    for again in (disk.sync("f"), disk.write("f", 0, [b"x"]), disk.write_and_sync("f", 0, [b"x"])):
        with pytest.raises(DiskError, match="earlier sync failed"):
            await again


async def test_w8_an_append_returns_after_its_sync_and_not_before() -> None:
    storage = TrackedStorage(5)
    wal = await storage.start()
    storage.disk.hold("sync")
    append = asyncio.create_task(wal.append([write(entry(1, 1), term=1)]))
    for _ in range(100):
        await asyncio.sleep(0)
    assert not append.done(), "acknowledged before the sync"
    assert wal.recovered(G0).last == 0, "visible before the sync"
    storage.disk.release("sync")
    await append
    assert wal.recovered(G0).last == 1
    assert not storage.disk.platter.volatile, "acknowledged and not durable"
    await storage.close()


async def test_w13_no_second_write_starts_while_one_is_in_flight() -> None:
    storage = TrackedStorage(6)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 4, 1), term=1))
    storage.disk.hold("sync")
    replacing = asyncio.create_task(wal.append([write(*entries_in_term(3, 6, 2), term=2)]))
    await asyncio.sleep(0)
    with pytest.raises(AssertionError, match="two tasks append"):
        await wal.append([write(entry(5, 1))])
    with pytest.raises(AssertionError, match="another task"):
        await wal.mark_synced()
    assert await wal.read(G0, 1, 4, max_bytes=LIMIT) == entries_in_term(1, 4, 1)
    storage.disk.release("sync")
    await replacing
    assert await wal.read(G0, 1, 6, max_bytes=LIMIT) == entries_in_term(1, 2, 1) + entries_in_term(3, 6, 2)
    await storage.close()


async def test_w13_a_read_under_way_sees_the_old_tail_or_the_new_one() -> None:
    storage = TrackedStorage(6, segment_size=4 * SEGMENT)
    wal = await storage.start()
    old, new = (
        entries_in_term(1, 6, 1, size=400),
        entries_in_term(1, 2, 1, size=400) + entries_in_term(3, 8, 2, size=400),
    )
    await storage.append(write(*old, term=1))
    storage.disk.hold("read")
    reading = asyncio.create_task(wal.read(G0, 1, 6, max_bytes=LIMIT))
    await asyncio.sleep(0)
    await wal.append([write(*new[2:], term=2)])
    storage.disk.release("read")
    assert await reading in (old, new[:6])
    assert await wal.read(G0, 1, 8, max_bytes=LIMIT) == new
    await storage.close()


async def test_w16_hard_state_and_entries_of_an_append_are_one_step() -> None:
    storage = TrackedStorage(7)
    await storage.start()
    await storage.append(write(*entries_in_term(1, 3, 1, size=600), term=1, vote=1))
    base = storage.disk.platter.contents()
    step: GroupWrite = write(*entries_in_term(2, 4, 5, size=600), term=5, vote=3, commit=1)
    before, after = storage.expected.logs, storage.expected.after([step]).logs
    events = len(storage.disk.trace)
    await storage.append(step)
    seen = set[Index]()
    for _, state in states_after_crashes(base, storage.disk.trace[events:], most=150):
        found = await recover_logs(state)
        assert found in (before, after), "a part of the step"
        seen.add(found[G0].hard_state.term)
    assert seen == {1, 5}, "the fault was not exercised"
    await storage.close()


async def test_a_cancelled_append_leaves_the_log_closed_to_writes() -> None:
    storage = TrackedStorage(8)
    wal = await storage.start()
    await storage.append_cut_short(write(entry(1, 1), term=1))
    with pytest.raises(DiskError, match="reopen"):
        await wal.append([write(entry(1, 1), term=1)])
    await wal.close()


async def test_w10_a_hung_disk_delays_only_appends() -> None:
    storage = TrackedStorage(9)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 3, 1), term=1))
    storage.disk.hold("sync")
    append = asyncio.create_task(wal.append([write(entry(4, 1))]))
    await asyncio.sleep(0)
    assert await wal.read(G0, 1, 3, max_bytes=LIMIT) == entries_in_term(1, 3, 1)
    assert not append.done()
    storage.disk.power_off()
    with pytest.raises(DiskError):
        await append
    await wal.close()


async def test_a_log_that_fails_to_open_leaves_no_task_behind() -> None:
    """Nobody closes such a log, so a task would go on writing to a directory that the next start owns."""
    storage = TrackedStorage(1)
    await storage.bootstrap()
    tasks = asyncio.all_tasks()
    with patch.object(Wal, "purge", side_effect=DiskError("Input/output error")), pytest.raises(DiskError):
        await storage.open()
    assert asyncio.all_tasks() == tasks
