"""The inspection of a stopped node's log: lists records and damage, and changes no file."""

from raftlog.core.entry import Entry
from raftlog.core.ids import NOTHING, EntryId, GroupId
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import segment_name
from raftlog.storage.segments.records import (
    BatchBody,
    EntryRecord,
    GroupCheckpoint,
    Impairment,
    SyncMark,
    encode_entry,
)
from raftlog.storage.wal.inspection import (
    BatchRow,
    GroupReport,
    LogReport,
    LogRow,
    SegmentRow,
    SnapshotRow,
    UnreadableRow,
    dump,
    verify,
)
from tests.raftlog.storage.disks import disk_with
from tests.raftlog.storage.scenarios import broken, some_segments
from tests.raftlog.storage.tracked_storage import G0, TrackedStorage, entries_in_term, entry, write

ONE = segment_name(1)


async def inspect_files(files: dict[str, bytes]) -> tuple[list[LogRow], LogReport]:
    """Rows and verdict; the disk must not change."""
    disk = disk_with(files)
    rows = [row async for row in dump(disk)]
    report = await verify(disk)
    assert disk.platter.contents() == files
    assert disk.trace == [], "something was written"
    return rows, report


async def files_of_a_log() -> tuple[dict[str, bytes], tuple[Entry, ...]]:
    storage = TrackedStorage(1)
    await storage.start()
    entries = entries_in_term(1, 6, 1, size=700)
    await storage.append(write(*entries[:2], term=1, vote=2))
    for each in entries[2:]:
        await storage.append(write(each, term=1, vote=2, commit=each.index - 1))
    await storage.close()
    return storage.disk.platter.contents(), entries


def entries_in(rows: list[LogRow]) -> list[Entry]:
    records = [record for row in rows if isinstance(row, BatchRow) for record in row.records]
    return [record.entry for record in records if isinstance(record, EntryRecord)]


async def test_every_record_of_an_undamaged_log_is_listed() -> None:
    files, entries = await files_of_a_log()
    rows, report = await inspect_files(files)
    assert entries_in(rows) == list(entries)
    assert [row.file for row in rows if isinstance(row, SegmentRow)] == sorted(files)[:-1]
    batches = [row for row in rows if isinstance(row, BatchRow)]
    assert isinstance(batches[0].records[0], GroupCheckpoint)
    assert isinstance(batches[-1].records[-1], SyncMark)
    assert not [row for row in rows if isinstance(row, UnreadableRow)]
    assert report.sound
    assert report.groups == (GroupReport(G0, 1, 2, 5, 1, 6, NOTHING, ""),)
    assert report.torn == ()


async def test_a_torn_tail_is_not_reported_as_damage() -> None:
    storage = TrackedStorage(2)
    wal = await storage.start()
    await storage.append(write(entry(1, 1), term=1))
    end = wal.end.offset
    await storage.append_cut_short(write(*entries_in_term(2, 4, 1, size=400)))
    files = storage.disk.platter.contents()
    content = files[ONE]
    files[ONE] = content[:end] + bytes(SECTOR) + content[end + SECTOR :]
    rows, report = await inspect_files(files)
    assert report.sound
    (torn,) = report.torn
    assert (torn.file, torn.offset) == (ONE, end)
    (unreadable,) = [row for row in rows if isinstance(row, UnreadableRow)]
    assert (unreadable.file, unreadable.offset) == (ONE, end)


async def test_damage_is_reported_and_the_records_after_it_are_listed() -> None:
    files, entries = await files_of_a_log()
    record = b"".join(encode_entry(entries[2]))
    name, at = next(
        (name, content.index(record)) for name, content in sorted(files.items()) if record in content
    )
    content = files[name]
    files[name] = content[: at + 100] + b"\xff" + content[at + 101 :]
    rows, report = await inspect_files(files)
    assert not report.sound
    assert name in report.problems[0]
    assert report.end is None
    (hole,) = [row for row in rows if isinstance(row, UnreadableRow)]
    assert hole.file == name
    assert hole.offset <= at < hole.offset + hole.length
    assert entries_in(rows) == [each for each in entries if each.index != 3]


async def test_every_kind_of_broken_directory_is_reported() -> None:
    files, _ = await files_of_a_log()
    identity = files["identity"]
    for directory, words in (
        ({}, "no log"),
        ({"identity": identity}, "no log in this directory, and its node is a member"),
        ({name: content for name, content in files.items() if name != "identity"}, "no identity file"),
        ({**files, "identity": identity[:9]}, "cut off"),
        ({**files, ONE: files[ONE][:100]}, "cut off"),
        ({**files, ONE: b"x" + files[ONE][1:]}, "header is unreadable"),
        ({**files, ONE: files[ONE][:-1]}, "its header says"),
    ):
        _, report = await inspect_files(directory)
        assert not report.sound
        assert any(words in problem for problem in report.problems), (words, report.problems)


async def test_an_entry_that_was_corrupt_before_it_was_written_is_reported() -> None:
    storage = TrackedStorage(3, groups=2)
    wal = await storage.start()
    await storage.append(write(entry(1, 1), term=1))
    good = entry(2, 1)
    body = BatchBody()
    body.add_record(
        *encode_entry(Entry(good.group, good.index, good.term, good.kind, good.log_time, 5, good.payload))
    )
    await wal._writer.write_batch(body, "append", keeps_room=True, groups=1)
    _, report = await inspect_files(storage.disk.platter.contents())
    assert len(report.problems) == 1
    assert "entry 2@1 does not match its own checksum" in report.problems[0]
    assert [group.group for group in report.groups] == [G0, GroupId(1)]


async def test_snapshots_are_listed_and_their_parts_verified() -> None:
    storage = TrackedStorage(4)
    await storage.start()
    await storage.append(write(*entries_in_term(1, 9, 1), term=1, commit=9))
    await storage.snapshot(3)
    await storage.snapshot(7)
    await storage.compact(5)
    newest = storage.wal.snapshots.newest(G0)
    assert newest is not None
    await storage.close()
    files = storage.disk.platter.contents()
    rows, report = await inspect_files(files)
    assert [row.manifest.meta.last.index for row in rows if isinstance(row, SnapshotRow)] == [3, 7]
    assert report.sound
    assert [(each.at.index, each.parts, each.problem) for each in report.snapshots] == [
        (3, 3, ""),
        (7, 3, ""),
    ]
    assert (report.groups[0].base, report.groups[0].first) == (EntryId(1, 5), 6)
    name = newest.part_names[1]
    flipped = {**files, name: b"?" + files[name][1:]}
    _, report = await inspect_files(flipped)
    assert not report.sound
    assert name in report.problems[0]
    assert "sets damaged snapshots aside" in report.way_to_start
    assert "begins after a snapshot at 5@1" in report.problems[1], "the older one does not reach the log"
    rows, report = await inspect_files({**files, newest.name: b"?" + files[newest.name][1:]})
    assert [row.file for row in rows if isinstance(row, UnreadableRow)] == [newest.name]
    assert "not a snapshot manifest" in report.problems[0]


async def test_an_impaired_log_is_reported_with_the_files_set_aside() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    log = storage.expected.logs[G0]
    place = starts[4]
    damaged = broken(segment_name(place.segment), place.offset + 100)
    await storage.damaged(damaged, {G0: log.cut(3, 1)})
    await storage.append(write(entry(4, 5), term=5, commit=2))
    await storage.close()
    rows, report = await inspect_files(storage.disk.platter.contents())
    assert report.sound
    (group,) = report.groups
    assert group.impairment.startswith(f"{segment_name(place.segment)} at byte {place.offset}")
    assert (group.last, report.way_to_start) == (4, "")
    assert report.aside
    assert all(name.endswith(".bad") for name in report.aside)
    records = [record for row in rows if isinstance(row, BatchRow) for record in row.records]
    (impairment,) = [record for record in records if isinstance(record, Impairment)]
    assert impairment.reason == group.impairment
    (mending,) = [row.header for row in rows if isinstance(row, SegmentRow) and row.header.cut_point]
    assert mending.cut_point == place


async def test_the_report_of_a_damaged_log_says_what_a_start_would_do() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    last = storage.wal.end
    await storage.append(write(entry(7, 4)))
    await storage.close()
    files = storage.disk.platter.contents()
    _, report = await inspect_files(broken(segment_name(starts[4].segment), starts[4].offset + 100)(files))
    assert (
        report.way_to_start
        == "the log can be cut before it (group 0 would end at 3@1), and other nodes have the rest"
    )
    _, report = await inspect_files(broken(segment_name(last.segment), last.offset - 3 * SECTOR + 70)(files))
    assert not report.sound
    assert "cannot be repaired" in report.way_to_start or "can be cut" in report.way_to_start
