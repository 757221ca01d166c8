"""`ResultLog` returns the records of the current epoch, whatever happens to its files."""

import asyncio
from random import Random

import pytest

from raftlog.core.ids import ClusterId, GroupId, NodeId
from raftlog.storage import DirectoryIdentity, DiskError, LocalDisk, StorageRefused, result_log
from raftlog.storage.result_log import Header, ResultLog, ResultRecord
from raftlog.testing.journal import MemoryJournal
from raftlog.testing.loop import run

IDENTITY = DirectoryIdentity(NodeId(1), ClusterId(7))
GROUPS = GroupId(0), GroupId(5)


async def opened(journal, identity=IDENTITY):
    log = ResultLog(journal, identity)
    await log.load()
    return log


def write_some(log):
    log.write_header(Header(GROUPS[0], log.new_epoch()))
    log.write_entries(GROUPS[0], [ResultRecord(1, 1, 2**64 - 1, b"abcd")])


@pytest.mark.parametrize("seed", range(20))
def test_synced_records_survive_and_void_ones_never_return(seed, monkeypatch):
    monkeypatch.setattr(result_log, "FILE_SIZE", 400)

    async def main():
        random, journal = Random(seed), MemoryJournal()
        written, durable, needed = {}, {}, dict.fromkeys(GROUPS, 0)
        last = dict.fromkeys(GROUPS, 0)
        for _ in range(12):
            log, epochs = await opened(journal), {}
            for group in GROUPS:
                records = log.records_of(group)
                epoch, found = records.header.epoch, list(records.pop_entries())
                assert set(found) <= set(written.get(epoch, ()))
                if group in durable:
                    assert epoch >= durable[group][0]
                    kept = {record for record in durable[group][1] if record.index > needed[group]}
                    assert epoch > durable[group][0] or kept <= set(found)
                epochs[group] = epoch or log.new_epoch()
                written[epochs[group]] = found
                log.write_header(Header(group, epochs[group]))
            background = asyncio.create_task(log.run(needed.get))
            for _ in range(random.randrange(60)):
                group, step = random.choice(GROUPS), random.random()
                if not 0.8 < step < 0.85:
                    last[group] += 1
                    written[epochs[group]].append(record := ResultRecord(last[group], 1, epochs[group], b""))
                    log.write_entries(group, [record])
                else:
                    epochs[group] = log.new_epoch()
                    written[epochs[group]] = []
                    log.write_header(Header(group, epochs[group]))
                if step > 0.85:
                    needed[group] = random.randint(needed[group], last[group])
                    await asyncio.sleep(1.01)
                    durable = {each: (epochs[each], list(written[epochs[each]])) for each in GROUPS}
            background.cancel()
            journal = random.choice((journal.after_crash, journal.after_kill))()
        log = await opened(journal)
        background = asyncio.create_task(log.run(last.get))
        write_some(log)
        await asyncio.sleep(1)
        background.cancel()
        assert len(journal.files) == 1, "files that no replay needs are removed"

    run(main(), seed=seed)


@pytest.mark.real
async def test_records_on_a_real_disk_are_read_by_their_own_node_only(tmp_path):
    for identity, count in ((IDENTITY, 0), (IDENTITY, 1), (DirectoryIdentity(NodeId(2), ClusterId(7)), 0)):
        disk = LocalDisk(tmp_path)
        log = await opened(disk.journal, identity)
        assert len(list(log.records_of(GROUPS[0]).pop_entries())) == count
        write_some(log)
        await log.sync()
        assert log.warnings == []
        await disk.close()
    assert len(list((tmp_path / "results").iterdir())) == 2, "a restart continues an intact file"


async def test_no_damaged_byte_revives_a_void_record_or_stops_the_start():
    journal = MemoryJournal()
    write_some(log := await opened(journal))
    log.write_header(Header(GROUPS[0], log.new_epoch()))
    log.write_entries(GROUPS[0], [current := ResultRecord(1, 1, 5, b"")])
    [content] = journal.files.values()
    for at in range(len(content)):
        damaged = bytes(content[:at]) + bytes([content[at] ^ 1]) + content[at + 1 :]
        log = await opened(MemoryJournal({1: damaged}))
        assert current not in list(log.records_of(GROUPS[0]).pop_entries())
        assert log.records_of(GROUPS[0]).header.epoch == 2 or (
            log.warnings and not log.records_of(GROUPS[0]).header.epoch
        )


def test_a_full_disk_does_not_fill_the_folder_with_empty_files():
    class Full(MemoryJournal):
        def append(self, number, content):
            super().append(number, b"")
            raise DiskError("No space left on device")

    async def main():
        write_some(await opened(intact := MemoryJournal()))
        log = await opened(journal := Full(intact.files))
        write_some(log)
        background = asyncio.create_task(log.run(lambda group: 5))
        await asyncio.sleep(60.2)
        background.cancel()
        assert journal.files == intact.files
        assert "No space left" in log.warnings[0]

    run(main(), seed=1)


async def test_a_later_format_is_rejected():
    with pytest.raises(StorageRefused, match="format version 2"):
        await opened(MemoryJournal({1: result_log.file_head(2, IDENTITY)}))
