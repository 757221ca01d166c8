"""Damaged log files are detected and reported with their place, never cut like a torn write."""

from collections.abc import Callable

import pytest

from raftlog.core.ids import EntryId, Index, Term
from raftlog.core.membership import MembershipAt
from raftlog.core.persistent_state import HardState, SnapshotMeta, TermRun
from raftlog.storage import DiskError, LogDamaged, StorageRefused
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import BATCH_HEADER, LogPosition, segment_name
from raftlog.storage.segments.records import (
    BatchBody,
    RecordKind,
    encode_entry,
    encode_hard_state,
    encode_truncation,
)
from raftlog.storage.wal.recovery import examine
from tests.raftlog.storage.directory_model import Logs
from tests.raftlog.storage.disks import changed, disk_with, open_log, states_after_crashes
from tests.raftlog.storage.tracked_storage import (
    G0,
    SEGMENT,
    TrackedStorage,
    entries_in_term,
    entry,
    membership,
    write,
)

ONE = segment_name(1)


async def damage_of(files: dict[str, bytes]) -> LogDamaged:
    with pytest.raises(LogDamaged) as caught:
        await open_log(disk_with(files))
    assert caught.value.damage.file in str(caught.value)
    return caught.value


async def small_log(*, close: bool = True) -> tuple[dict[str, bytes], Logs, list[LogPosition]]:
    """A log of three batches; where each of them, and the mark after them, begins."""
    storage = TrackedStorage(11)
    wal = await storage.start()
    starts = []
    for step in (
        write(*entries_in_term(1, 2, 1), term=1, vote=2),
        write(entry(3, 1)),
        write(entry(2, 2), entry(3, 2), term=2),
    ):
        starts.append(wal.end)
        await storage.append(step)
    starts.append(wal.end)
    await wal.make_room()
    if close:
        await storage.close()
    return storage.disk.platter.contents(), storage.expected.logs, starts


async def test_w4_damage_below_a_sync_is_refused_and_named() -> None:
    files, _, starts = await small_log()
    for start, affected in zip(starts[:3], ("entries 1 to 1", "entries 3 on", "entries 4 on"), strict=True):
        for at in (0, 8, 20, 33, 60, BATCH_HEADER, BATCH_HEADER + 30):
            byte = files[ONE][start.offset + at]
            error = await damage_of(changed(files, ONE, start.offset + at, bytes([byte ^ 4])))
            assert (error.damage.file, error.damage.offset) == (ONE, start.offset)
            assert affected in error.damage.affected
            assert "durable up to" in error.damage.reason


async def test_w4_a_lost_sector_in_the_middle_is_not_taken_for_the_end_of_the_log() -> None:
    storage = TrackedStorage(12)
    await storage.start()
    for index in range(1, 9):
        await storage.append(write(entry(index, 1, size=900), term=1))
    await storage.close()
    files = storage.disk.platter.contents()
    segments = sorted(name for name in files if name.endswith(".seg"))
    assert len(segments) >= 4
    for name in segments[:-2]:
        used = len(files[name].rstrip(b"\0"))
        for sector in range(SECTOR, used - used % SECTOR, SECTOR):
            error = await damage_of(changed(files, name, sector, bytes(SECTOR)))
            assert error.damage.file == name
            assert error.damage.offset <= sector


@pytest.mark.slow
async def test_w11_every_bit_of_a_small_log_is_covered() -> None:
    files, logs, starts = await small_log()
    mark = starts[-1].offset
    content = files[ONE]
    for bit in range((mark + 2 * SECTOR) * 8):
        if bit % 8 and not content[bit // 8]:
            continue  # of a zero byte one bit is enough
        flipped = bytes([content[bit // 8] ^ 1 << bit % 8])
        disk = disk_with(changed(files, ONE, bit // 8, flipped))
        try:
            found = await examine(disk)
        except LogDamaged, StorageRefused:
            assert bit // 8 < mark, f"bit {bit} carries nothing, and the log was refused"
            continue
        assert bit // 8 >= mark, f"bit {bit} was flipped and nobody noticed"
        expected, log = logs[G0], found.groups[G0]
        assert (log.hard_state, log.last) == (expected.hard_state, expected.entries[-1].id), (
            f"bit {bit} changed the log"
        )


async def test_a_flipped_bit_in_an_unmarked_last_batch_looks_like_a_torn_write() -> None:
    """What the format does not promise, and why marks are written."""
    files, logs, starts = await small_log(close=False)
    wal = await open_log(disk_with(changed(files, ONE, starts[2].offset + 70, b"\xff")))
    assert wal.recovered(G0).hard_state.term == 1
    assert wal.recovered(G0).last == 3
    assert logs[G0].hard_state.term == 2
    await wal.close()


@pytest.mark.medium
@pytest.mark.parametrize(
    "bits", [pytest.param(range(64), id="magic"), pytest.param(range(128, 640), id="fields")]
)
async def test_a_flip_in_any_segment_header_is_refused(bits: range) -> None:
    files, _, _ = await small_log()
    for name in (ONE, segment_name(2)):
        for bit in bits:
            flipped = bytes([files[name][bit // 8] ^ 1 << bit % 8])
            error = await damage_of(changed(files, name, bit // 8, flipped))
            assert (error.damage.file, error.damage.offset) == (name, 0)


async def test_w17_swapped_records_are_detected() -> None:
    storage = TrackedStorage(13)
    wal = await storage.start()
    starts = []
    await storage.append(write(*entries_in_term(1, 2, 1, size=100), term=1))
    for index in (3, 4):
        starts.append(wal.end.offset)
        await storage.append(write(entry(index, 1, size=100)))
    await storage.close()
    files = storage.disk.platter.contents()
    content = files[ONE]
    first, second = (content[start : start + SECTOR] for start in starts)
    # Two batches swapped: each is whole, and in the wrong place.
    swapped = changed(changed(files, ONE, starts[0], second), ONE, starts[1], first)
    assert (await damage_of(swapped)).damage.offset == starts[0]
    # One batch written to another place as well.
    assert (await damage_of(changed(files, ONE, starts[1], first))).damage.offset == starts[1]
    # Two entries of one batch swapped.
    one, two = (b"".join(encode_entry(each)) for each in entries_in_term(1, 2, 1, size=100))
    at, after = content.index(one), content.index(two)
    both = changed(changed(files, ONE, at, two), ONE, after, one)
    assert (await damage_of(both)).damage.file == ONE
    # A whole segment under another's name.
    renamed = {**files, ONE: files[segment_name(2)], segment_name(2): files[ONE]}
    assert "not what its name says" in str(await damage_of(renamed))


async def test_w17_a_misdirected_or_flipped_read_is_detected_and_remembered() -> None:
    storage = TrackedStorage(14)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 4, 1, size=100), term=1))
    content = storage.disk.platter.contents()[ONE]
    records = [b"".join(encode_entry(each)) for each in entries_in_term(1, 4, 1, size=100)]
    at = [content.index(record) for record in records]
    storage.disk.platter.replace(ONE, at[1], records[2])  # whole, and another entry
    storage.disk.platter.flip(ONE, (at[3] + 80) * 8)
    assert await wal.read(G0, 1, 1, max_bytes=1) == entries_in_term(1, 1, 1, size=100)
    assert await wal.read(G0, 3, 3, max_bytes=1) == entries_in_term(3, 3, 1, size=100)
    for index in (2, 4):
        with pytest.raises(LogDamaged, match=f"entry {index}"):
            await wal.read(G0, index, 4, max_bytes=1 << 20)
    assert [(hole.file, hole.offset) for hole in wal.damage] == [(ONE, at[1]), (ONE, at[3])]
    storage.disk.fail_once("read")
    with pytest.raises(DiskError, match="Input/output"):
        await wal.read(G0, 1, 1, max_bytes=1)
    await wal.close()


async def test_missing_segments_are_refused() -> None:
    storage = TrackedStorage(12)
    await storage.start()
    for index in range(1, 9):
        await storage.append(write(entry(index, 1, size=900), term=1))
    await storage.close()
    files = storage.disk.platter.contents()
    segments = sorted(name for name in files if name.endswith(".seg"))
    for missing in segments[:-1]:
        error = await damage_of({name: content for name, content in files.items() if name != missing})
        assert "missing" in error.damage.reason
    # The last one with a batch and the empty one ahead of it.
    error = await damage_of({name: content for name, content in files.items() if name not in segments[-2:]})
    assert "the next segment is missing" in error.damage.reason


async def log_with_records(
    *bodies: Callable[[BatchBody], object], segment_size: int = 8 * SEGMENT
) -> TrackedStorage:
    """A log into which these records were written, whatever they say."""
    storage = TrackedStorage(15, segment_size=segment_size)
    wal = await storage.start()
    for fill in bodies:
        body = BatchBody()
        fill(body)
        await wal._writer.write_batch(body, "append", keeps_room=True, groups=1)
        await wal.make_room()
        if segment_size == SEGMENT:  # the next segment opens with what these records say
            wal._groups |= (await examine(storage.disk)).groups
    return storage


def entries_of(first: Index, last: Index, term: Term, *, size: int = 20) -> Callable[[BatchBody], object]:
    def fill(body: BatchBody) -> None:
        body.add_record(encode_hard_state(G0, HardState(term)))
        for each in entries_in_term(first, last, term, size=size):
            body.add_record(*encode_entry(each))

    return fill


def truncation(index: Index, term: Term) -> Callable[[BatchBody], object]:
    base = SnapshotMeta(EntryId(term, index), MembershipAt(0, membership(1, 2, 3)), index)
    return lambda body: body.add_record(encode_truncation(G0, base))


def hard_state(value: HardState) -> Callable[[BatchBody], object]:
    return lambda body: body.add_record(encode_hard_state(G0, value))


@pytest.mark.parametrize(
    "bodies, words",
    [
        pytest.param(
            [hard_state(HardState(1, None, 1))], "are committed and the log ends at 0", id="r6-commit"
        ),
        pytest.param([hard_state(HardState(2)), hard_state(HardState(1))], "term goes back", id="term"),
        pytest.param([entries_of(1, 2, 1), entries_of(4, 4, 1)], "4@1 .* cannot follow 2@1", id="gap"),
        pytest.param([entries_of(1, 2, 2), hard_state(HardState(1))], "term goes back", id="lower-term"),
        pytest.param(
            [entries_of(1, 3, 1), truncation(2, 1), entries_of(2, 2, 1)], "entry 2 .* anew", id="below-base"
        ),
        pytest.param(
            [
                entries_of(1, 3, 1),
                hard_state(HardState(1, None, 2)),
                lambda body: body.add_record(*encode_entry(entry(2, 1))),
            ],
            "entry 2 .* although 2 is committed",
            id="committed",
        ),
        pytest.param(
            [lambda body: body.add_record(*encode_entry(entry(1, 3)))], "in term 0", id="term-ahead"
        ),
        pytest.param(
            [lambda body: body.add_record(*encode_entry(entry(1, 0, group=5)))], "not exist", id="group"
        ),
    ],
)
async def test_records_that_contradict_earlier_ones_are_refused(
    bodies: list[Callable[[BatchBody], object]], words: str
) -> None:
    storage = await log_with_records(*bodies)
    with pytest.raises(LogDamaged, match=words):
        await examine(storage.disk)


async def test_a_record_of_a_later_version_is_refused_by_its_kind() -> None:
    later = max(RecordKind) + 1
    storage = await log_with_records(lambda body: body.add_record(bytes([later]) + bytes(15)))
    with pytest.raises(StorageRefused, match=f"kind {later}"):
        await examine(storage.disk)


async def test_s10_no_overwritten_entry_comes_back_below_a_snapshot() -> None:
    for base in (4, 3, 2):
        storage = await log_with_records(
            entries_of(1, 6, 1, size=300), entries_of(3, 4, 2), truncation(base, 2 if base > 2 else 1)
        )
        log = (await examine(storage.disk)).groups[G0]
        assert log.last == EntryId(2, 4)
        runs = log.recovered().runs
        assert runs == ((TermRun(base + 1, 2),) if base < 4 else ())


async def test_s2_a_snapshot_from_another_log_leaves_nothing_of_this_one() -> None:
    storage = await log_with_records(entries_of(1, 6, 1), truncation(4, 3), entries_of(5, 5, 3))
    log = (await examine(storage.disk)).groups[G0]
    assert (log.base.last, log.last) == (EntryId(3, 4), EntryId(3, 5))
    assert log.recovered().runs == (TermRun(5, 3),)
    storage = await log_with_records(entries_of(1, 6, 1), truncation(4, 3))
    log = (await examine(storage.disk)).groups[G0]
    assert (log.last, log.recovered().runs) == (EntryId(3, 4), ())
    storage = await log_with_records(entries_of(1, 6, 1), truncation(9, 3))
    log = (await examine(storage.disk)).groups[G0]
    assert (log.last, log.recovered().runs) == (EntryId(3, 9), ())


async def test_s18_a_log_that_begins_after_a_snapshot_is_refused_without_it() -> None:
    storage = await log_with_records(entries_of(1, 6, 1), truncation(4, 1))
    with pytest.raises(StorageRefused, match="begins after a snapshot at 4@1"):
        await open_log(disk_with(storage.disk.platter.contents()))


async def test_w12_a_removed_segment_that_reappears_is_ignored() -> None:
    storage = await log_with_records(
        entries_of(1, 1, 1, size=1800),
        entries_of(2, 2, 1, size=1800),
        entries_of(3, 3, 1, size=1800),
        truncation(3, 1),
        entries_of(4, 5, 1),
        entries_of(6, 6, 1, size=1800),
        segment_size=SEGMENT,
    )
    files = storage.disk.platter.contents()
    assert storage.wal.end.segment == 4

    async def without(*names: str) -> tuple[EntryId, EntryId]:
        kept = {name: content for name, content in files.items() if name not in names}
        log = (await examine(disk_with(kept))).groups[G0]
        return log.base.last, log.last

    whole = await without()
    assert whole == (EntryId(1, 3), EntryId(1, 6))
    assert await without(ONE, segment_name(2)) == whole
    assert await without(segment_name(2)) == whole
    with pytest.raises(LogDamaged, match="missing"):
        await without(segment_name(4))


@pytest.mark.medium
async def test_w12_the_log_is_the_same_if_removed_segments_reappear() -> None:
    """Some of them began with entries that were replaced since: the log must not seem to begin with one of those."""
    storage = TrackedStorage(17)
    wal = await storage.start()
    for index in range(1, 8):
        await storage.append(write(entry(index, 1, size=1500), term=1))
    for index in range(3, 10):
        await storage.append(write(entry(index, 2, size=1500), term=2, commit=index - 1))
    await storage.snapshot(6)
    await storage.compact(6)
    files, before = storage.disk.platter.contents(), len(storage.disk.trace)
    assert await wal.purge() >= 3
    came_back = set()
    for _, state in states_after_crashes(files, storage.disk.trace[before:], most=100):
        came_back.add(tuple(name for name in state.names if name.endswith(".seg")))
        try:
            again = await open_log(disk_with(state.contents()))
        except LogDamaged as error:
            raise AssertionError(f"with {sorted(state.names)}: {error}") from error
        found = again.recovered(G0)
        assert (found.base.last, found.last, found.hard_state.commit) == (EntryId(2, 6), 9, 8)
        assert await again.read(G0, 7, 9, max_bytes=1 << 20) == entries_in_term(7, 9, 2, size=1500)
        await again.close()
    assert len(came_back) >= 4, f"few segments came back: {sorted(came_back)}"
    await wal.close()
