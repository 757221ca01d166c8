"""The repair of a damaged log: which entries are given up, and which nodes must not vote afterwards."""

from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from raftlog.core.ids import EntryId, GroupId, NodeId
from raftlog.core.persistent_state import HardState
from raftlog.storage import DiskFull, GroupWrite, LogDamaged, StorageRefused, Wal
from raftlog.storage.disk import SECTOR
from raftlog.storage.segments.format import LogPosition, segment_name
from raftlog.storage.snapshots import SnapshotDamaged
from raftlog.testing.disk import SimDisk
from tests.raftlog.storage.directory_model import Log, Logs
from tests.raftlog.storage.disks import disk_with, open_log, states_after_crashes
from tests.raftlog.storage.scenarios import QUIET_ACTIONS, broken, missing, run_random_steps, some_segments
from tests.raftlog.storage.tracked_storage import (
    G0,
    SEGMENT,
    TrackedStorage,
    entries_in_term,
    entry,
    membership,
    meta,
    read_all,
    write,
)

Files = dict[str, bytes]


async def stop_and_read_files(storage: TrackedStorage) -> Files:
    """The files after a clean stop."""
    await storage.close()
    return storage.disk.platter.contents()


def with_flipped_byte(files: Files, at: LogPosition, offset: int = 100) -> Files:
    return broken(segment_name(at.segment), at.offset + offset)(files)


async def refused_repair(files: Files) -> LogDamaged:
    """Mending was tried, and nothing was changed."""
    disk = disk_with(files)
    with pytest.raises(LogDamaged, match="cannot be repaired") as caught:
        await open_log(disk, repair=True)
    assert disk.platter.contents() == files, "the directory was changed"
    return caught.value


async def test_w4_a_damaged_batch_costs_only_itself_and_later_entries() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    log, files = storage.expected.logs[G0], await stop_and_read_files(storage)
    for index in range(1, 7):
        for offset in (0, 20, 60, 70):
            disk = disk_with(with_flipped_byte(files, starts[index], offset))
            wal = await open_log(disk, repair=True)
            # The batch before it says what was known to be decided there.
            assert await read_all(wal) == {G0: log.cut(index - 1, max(index - 3, 0))}
            (damage,) = wal.damage
            assert (damage.file, damage.offset) == (
                segment_name(starts[index].segment),
                starts[index].offset,
            )
            assert str(damage) == wal.impairment(G0)
            await wal.close()


async def test_segments_that_a_repair_removes_are_set_aside() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    files = with_flipped_byte(await stop_and_read_files(storage), starts[3])
    disk = disk_with(files)
    wal = await open_log(disk, repair=True)
    await wal.close()
    after = disk.platter.contents()
    for name in files:
        if name.endswith(".seg") and int(name[:16]) > starts[3].segment:
            assert after[f"{name}.bad"] == files[name]
            assert name not in after
        else:
            assert after[name] == files[name], f"{name} was changed"


async def test_an_impaired_log_stays_so_until_it_is_healed() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    disk = disk_with(with_flipped_byte(await stop_and_read_files(storage), starts[3]))
    wal = await open_log(disk, repair=True)
    why = wal.impairment(G0)
    for index in range(3, 20):  # through several segments, and each restart
        await wal.append([write(entry(index, 5, size=1300), term=5, commit=index - 1)])
        await wal.close()
        wal = await open_log(disk)
        assert wal.recovered(G0).impaired
        assert wal.impairment(G0) == why
    await wal.append([GroupWrite(G0, healed=True)])
    assert not wal.recovered(G0).impaired
    for index in range(20, 24):
        await wal.append([write(entry(index, 5, size=1300))])
        await wal.close()
        wal = await open_log(disk)
        assert not wal.recovered(G0).impaired
    await wal.close()


async def test_w4_a_node_whose_newest_vote_may_be_lost_stays_out() -> None:
    """Only entries follow the damaged vote: the newest one that can be read is an older one."""
    storage = TrackedStorage(2, segment_size=1 << 16)
    wal = await storage.start()
    await storage.append(write(entry(1, 5), term=6, vote=2))
    vote = wal.end
    await storage.append(write(term=7, vote=3))
    await storage.append(write(*entries_in_term(2, 3, 6)))
    files = with_flipped_byte(await stop_and_read_files(storage), vote, 70)
    error = await refused_repair(files)
    assert "may have held the newest vote of group 0" in str(error)
    with pytest.raises(LogDamaged, match="durable up to") as caught:
        await open_log(disk_with(files))
    assert "repaired" not in str(caught.value)


async def test_a_later_hard_state_or_standing_makes_the_vote_certain() -> None:
    for size, later in ((1 << 16, write(term=7, vote=3)), (SEGMENT, write(entry(2, 6, size=3000)))):
        storage = TrackedStorage(2, segment_size=size)
        wal = await storage.start()
        await storage.append(write(entry(1, 5), term=6, vote=2))
        vote = wal.end
        await storage.append(write(term=7, vote=3))
        await storage.append(later)  # says it again, or a segment begins with it
        wal = await open_log(
            disk_with(with_flipped_byte(await stop_and_read_files(storage), vote, 70)), repair=True
        )
        assert wal.recovered(G0).hard_state == HardState(7, NodeId(3), 0)
        assert wal.recovered(G0).impaired


async def test_w4_damage_behind_the_last_standing_of_another_group_keeps_the_node_out() -> None:
    """A certain vote in one group does not make up for an uncertain one in another."""
    storage = TrackedStorage(2, groups=2, segment_size=1 << 16)
    wal = await storage.start()
    hole = wal.end
    await storage.append(write(entry(1, 1), term=1), write(entry(1, 1, group=1), term=1))
    await storage.append(write(term=2))
    error = await refused_repair(with_flipped_byte(await stop_and_read_files(storage), hole, 70))
    assert "group 1" in str(error)


async def test_a_commit_index_found_after_the_damage_is_not_used() -> None:
    """The damaged batch replaced entries, and then they were committed: those that it replaced never were."""
    storage = TrackedStorage(3, segment_size=1 << 16)
    wal = await storage.start()
    await storage.append(write(*entries_in_term(1, 10, 1), term=1, commit=6))
    hole = wal.end
    await storage.append(write(*entries_in_term(8, 10, 2), term=2, commit=6))
    await storage.append(write(entry(11, 2), term=2, commit=10))
    wal = await open_log(disk_with(with_flipped_byte(await stop_and_read_files(storage), hole)), repair=True)
    found = wal.recovered(G0)
    assert found.hard_state == HardState(2, None, 6)
    assert (found.last, found.runs[0].term) == (10, 1)


async def test_the_only_voter_stays_out() -> None:
    storage = TrackedStorage(4)
    identity = await storage.create()
    storage.groups = {G0: membership(identity.node)}
    starts = await some_segments(storage)
    error = await refused_repair(with_flipped_byte(await stop_and_read_files(storage), starts[3]))
    assert "only voter of group 0" in str(error)


async def test_the_only_voter_does_not_start_empty_when_its_state_is_lost() -> None:
    storage = TrackedStorage(4)
    identity = await storage.create()
    storage.groups = {G0: membership(identity.node)}
    await storage.start()
    await storage.append(write(*entries_in_term(1, 4, 1), term=1, commit=4))
    await storage.snapshot(4)
    await storage.append(GroupWrite(G0, base=meta(EntryId(1, 4), identity.node)))
    (manifest,) = storage.wal.snapshots.all(G0)
    await storage.wal.snapshots.quarantine(manifest)
    with pytest.raises(StorageRefused, match="begins after a snapshot at 4@1"):
        await open_log(disk_with(await stop_and_read_files(storage)), repair=True)


@pytest.mark.parametrize("repair", [False, True])
async def test_s18_a_log_whose_state_is_gone(repair: bool) -> None:
    """Refused, or given up as a whole; never applied to an empty machine."""
    storage = TrackedStorage(5)
    await storage.start()
    await storage.append(write(*entries_in_term(1, 8, 1), term=1, vote=2, commit=7))
    await storage.snapshot(6)
    await storage.compact(6)
    (manifest,) = storage.wal.snapshots.all(G0)
    disk = disk_with(missing(manifest.name, *manifest.part_names)(await stop_and_read_files(storage)))
    if not repair:
        with pytest.raises(StorageRefused, match="begins after a snapshot at 6@1"):
            await open_log(disk)
        return
    wal = await open_log(disk, repair=True)
    assert await read_all(wal) == {G0: Log(HardState(1, NodeId(2), 0), impaired=True)}
    assert wal.recovered(G0).base.membership.membership == membership(1, 2, 3)
    assert "6@1" in str(wal.damage[0])
    assert (await read_all(await open_log(disk)))[G0].impaired


@pytest.mark.medium
@pytest.mark.parametrize("number", [1, 2, 3, 4, 5])
@pytest.mark.parametrize("size", [0, SECTOR - 1, SECTOR, 1100, SEGMENT - 1])
async def test_a_segment_that_is_cut_off_or_has_no_header(number: int, size: int) -> None:
    """Whichever segment it is: mended, harmless, or refused, and what is found is true."""
    storage = TrackedStorage(1)
    await some_segments(storage)
    truth, files = storage.expected.logs, await stop_and_read_files(storage)
    name = segment_name(number)
    for damaged in ({**files, name: files[name][:size]}, broken(name, 40)(files)):
        await check_damaged_directory(damaged, truth)


async def test_the_segment_that_mends_is_guarded_like_the_first() -> None:
    """Its first batch was synced before it had its name: unreadable, it is no torn tail."""
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    disk = disk_with(with_flipped_byte(await stop_and_read_files(storage), starts[3]))
    wal = await open_log(disk, repair=True)
    mending = wal.end.segment
    await wal.append([write(term=6, vote=1)])
    await wal.close()
    files = disk.platter.contents()
    with pytest.raises(LogDamaged, match="its first batch is unreadable"):
        await open_log(disk_with(broken(segment_name(mending), 600)(files)))
    wal = await open_log(disk_with(broken(segment_name(mending), 600)(files)), repair=True)
    assert wal.recovered(G0).hard_state == HardState(6, NodeId(1), 0)
    assert wal.recovered(G0).last == 2
    assert wal.recovered(G0).impaired


async def test_damage_before_the_break_is_seen() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    disk = disk_with(with_flipped_byte(await stop_and_read_files(storage), starts[4]))
    await (await open_log(disk, repair=True)).close()
    files = disk.platter.contents()
    with pytest.raises(LogDamaged, match="no batch begins here"):
        await open_log(disk_with(with_flipped_byte(files, starts[3])))


async def test_no_space_to_mend_leaves_the_damage_as_it_is() -> None:
    storage = TrackedStorage(1)
    starts = await some_segments(storage)
    files = with_flipped_byte(await stop_and_read_files(storage), starts[4])
    disk = disk_with(files)
    disk.capacity = sum(map(len, files.values()))
    with pytest.raises(DiskFull):
        await open_log(disk, repair=True)
    assert disk.platter.contents() == files
    disk.capacity = None
    assert (await open_log(disk, repair=True)).recovered(G0).impaired


async def test_batches_that_contradict_each_other_are_not_mended() -> None:
    """No disk does that: a defect wrote it."""
    storage = TrackedStorage(1)
    wal = await storage.start()
    await storage.append(write(entry(1, 1, size=1800), term=1))
    wal._groups[G0].hard_state = HardState(1, NodeId(3))
    await wal.append([write(entry(2, 1, size=1800))])
    await storage.wal.make_room()
    files = storage.disk.platter.contents()
    disk = disk_with(files)
    with pytest.raises(LogDamaged, match="the segment opens with"):
        await open_log(disk, repair=True)
    assert disk.platter.contents() == files


# -- any damage to any log


async def check_damaged_directory(files: Files, truth: Logs) -> str:
    """Open a damaged directory: what is found is the truth, or the part of it that an impaired node may go on from."""
    disk = disk_with(files)
    try:
        wal = await open_log(disk, repair=True)
        named = list(wal.damage)
        if lost := await unreadable(wal):
            await wal.close()
            wal = await open_log(disk, repair=True)
    except LogDamaged, StorageRefused:
        return "refused"
    found = await read_all(wal)
    assert found.keys() == truth.keys(), f"groups {sorted(truth)} became {sorted(found)}"
    for group, log in found.items():
        check_log(log, truth[group], wal)
    kept = disk.platter.contents()
    for name, content in files.items():
        aside = [kept[each] for each in kept if each.startswith(f"{name}.bad")]
        assert not aside or content in aside, f"{name} was changed before it was set aside"
    impaired = any(log.impaired for log in found.values())
    assert not impaired or named or lost, "entries were given up in silence"
    await write_and_restart(disk, wal, found)
    return "impaired" if impaired else "harmless" if named or lost else "sound"


async def unreadable(wal: Wal) -> int:
    """Read every snapshot; how many had to be set aside."""
    aside = 0
    for manifest in [each for group in wal.groups() for each in wal.snapshots.all(group)]:
        try:
            await wal.snapshots.verify(manifest)
        except SnapshotDamaged:
            await wal.snapshots.quarantine(manifest)
            aside += 1
    return aside


def check_log(found: Log, truth: Log, wal: Wal) -> None:
    voted = (found.hard_state.term, found.hard_state.vote)
    assert voted == (truth.hard_state.term, truth.hard_state.vote), f"{voted} of {truth.hard_state}"
    if not found.impaired:
        assert found.entries == truth.entries, f"{found} for {truth}, and nobody is told"
        assert (found.hard_state, found.base) == (truth.hard_state, truth.base)
        assert found.snapshot == truth.snapshot or wal.snapshots.damage or found.snapshot == found.base
    assert found.hard_state.commit <= truth.hard_state.commit
    assert found.hard_state.commit <= found.last
    assert found.base.index <= max(truth.snapshot.index, truth.base.index)
    for each in found.entries:
        if truth.base.index < each.index <= found.hard_state.commit:
            assert each == truth.entries[each.index - truth.base.index - 1], f"{each.id} was never decided"


async def write_and_restart(disk: SimDisk, wal: Wal, found: Logs) -> None:
    """The node lives on, heals, and starts again without any repair."""
    writes = []
    for group, log in sorted(found.items()):
        term = max(log.hard_state.term, log.base.term) + 1
        new = entries_in_term(log.last + 1, log.last + 2, term, 700, group)
        writes.append(
            GroupWrite(group, HardState(term, None, log.hard_state.commit), new, None, log.impaired)
        )
    await wal.append(writes)
    await wal.close()
    again = await open_log(disk)
    assert await read_all(again) == {write.group: found[write.group].after(write) for write in writes}
    await again.close()


async def files_after_random_steps(seed: int) -> tuple[Files, Logs]:
    storage = TrackedStorage(seed, groups=1 + (seed % 3 == 2))
    await run_random_steps(storage, seed=seed, steps=5 + seed % 20, actions=QUIET_ACTIONS)
    return await stop_and_read_files(storage), storage.expected.logs


def damage(files: Files, random: Random) -> tuple[str, Files]:
    segments = [name for name in sorted(files) if name.endswith(".seg")]
    others = [name for name in sorted(files) if name.endswith((".snap", ".part"))]
    name = random.choice(others if others and random.random() < 0.2 else segments)
    content = files[name]
    used = max(len(content.rstrip(b"\0")), 1)
    match random.choices(("flip", "zeros", "cut", "gone", "two"), (6, 3, 1, 1, 1))[0]:
        case "flip":
            return f"a flip in {name}", broken(name, random.randrange(used))(files)
        case "zeros":
            at = random.randrange(used) // SECTOR * SECTOR
            changed = content[:at] + bytes(len(content[at : at + SECTOR])) + content[at + SECTOR :]
            return f"zeros in {name} at {at}", {**files, name: changed}
        case "cut":
            return f"{name} cut off", {**files, name: content[: random.randrange(len(content))]}
        case "gone":
            return f"{name} gone", missing(name)(files)
        case _:
            other = random.choice(segments)
            at = random.randrange(max(len(files[other].rstrip(b"\0")), 1))
            return f"flips in {name} and {other}", broken(other, at)(
                broken(name, random.randrange(used))(files)
            )


@pytest.mark.slow
async def test_after_random_damage_the_repaired_log_is_correct_and_the_damage_reported() -> None:
    """All seeds are in one test, because workers would divide the counts of a parametrized test."""
    outcomes = Counter[str]()
    for seed in range(25):
        files, truth = await files_after_random_steps(seed)
        for number in range(12):
            what, damaged = damage(files, Random(f"{seed}/{number}"))
            try:
                outcomes[await check_damaged_directory(damaged, truth)] += 1
            except Exception as error:
                raise AssertionError(f"seed {seed}, {number}, {what}: {error}") from error
    for outcome in ("sound", "impaired", "refused", "harmless"):
        assert outcomes[outcome] >= 3, f"{outcome} was hardly met: {outcomes}"
    assert outcomes["impaired"] > outcomes["refused"], f"little is mended: {outcomes}"


async def test_a_crash_at_any_step_of_mending_leaves_the_damage_or_the_mended_log() -> None:
    """Only with `repair` is it gone on from; without, a half-mended directory is as damaged as before or mended."""
    storage = TrackedStorage(1, groups=2)
    await storage.start()
    hole = storage.wal.end
    for index in range(1, 6):
        hole = storage.wal.end if index == 3 else hole
        await storage.append(*(write(entry(index, 1, 600, group), term=1) for group in range(2)))
    await storage.append(*(GroupWrite(GroupId(group), HardState(2, NodeId(1), 0)) for group in range(2)))
    files = with_flipped_byte(await stop_and_read_files(storage), hole)
    disk = disk_with(files)
    mended = await read_all(await open_log(disk, repair=True))
    outcomes = Counter[str]()
    for _, state in states_after_crashes(files, disk.trace, most=40):
        with suppress(LogDamaged):
            assert await read_all(await open_log(SimDisk(Random(1), platter=state))) == mended
            outcomes["mended"] += 1
            continue
        outcomes["damaged"] += 1
        assert await read_all(await open_log(SimDisk(Random(1), platter=state), repair=True)) == mended
    assert min(outcomes["damaged"], outcomes["mended"]) >= 5, f"the crash was not exercised: {outcomes}"


async def test_a_lost_part_of_a_snapshot_is_reported_when_it_is_read() -> None:
    storage = TrackedStorage(1)
    await storage.start()
    await storage.append(write(*entries_in_term(1, 6, 1), term=1, commit=6))
    for index in (3, 5):
        await storage.snapshot(index)
    older, newest = storage.wal.snapshots.all(G0)
    await storage.wal.snapshots.quarantine(newest)
    recovered = storage.wal.recovered(G0)
    assert (recovered.snapshot, recovered.impaired, recovered.last) == (EntryId(1, 3), False, 6)
    await storage.wal.snapshots.quarantine(older)
    recovered = storage.wal.recovered(G0)
    assert (recovered.snapshot, recovered.impaired, recovered.last) == (None, False, 6)
    assert len([name for name in await storage.disk.names() if ".bad" in name]) == 8
    await storage.wal.close()
